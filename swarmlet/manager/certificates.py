"""Decides which hosts get a certificate from which issuer, and when. Pure.

Each host of a route has one HostCertificate, unless a user's own certificate covers it. It comes
from the ACME CA if that is enabled and can validate the host. The swarm's CA signs for the others,
and for those whose order has failed while they have no valid certificate. daemon/certifier.py
carries the steps out.

The dashboard has one certificate of the swarm's CA for all managers, so that a browser sees the
same one when a floating IP moves. Names that the root does not permit are left out (webroots.py).
"""

from __future__ import annotations

import dataclasses
import enum
import zlib
from collections.abc import Collection, Iterator, Mapping
from functools import lru_cache
from typing import Final, NamedTuple

from swarmlet.cluster.state import ClusterState, Draft
from swarmlet.identity import siteca
from swarmlet.manager import levels, webroots
from swarmlet.manager.errors import BadRequest
from swarmlet.manager.routing import is_served, routed_hosts
from swarmlet.manager.view import View
from swarmlet.model import CERTIFICATE, HostCertificate, IssuerKey, Proxy, Table
from swarmlet.model.issuers import SWARM_CA, is_address, is_host, is_too_wide, why_not_by_acme
from swarmlet.model.proxies import DASHBOARD, INGRESS, runs_on
from swarmlet.model.servercertificates import Validity, read_validity
from swarmlet.util.texts import printable

MINUTE, HOUR, DAY = 60.0, 3600.0, 86400.0
#: The part of its lifetime after which a certificate is renewed, as Let's Encrypt advises.
RENEW_AFTER: Final = 2 / 3
#: The latest that a CA's advice is followed, so that time is left for failures.
RENEW_AFTER_MAX: Final = 0.9
#: After each failure in a row. Let's Encrypt allows a host five failed validations in an hour, and
#: in the long run one a day.
PAUSES: Final = 2 * MINUTE, 5 * MINUTE, 15 * MINUTE, 45 * MINUTE, 2 * HOUR, 6 * HOUR, 12 * HOUR, DAY
#: After a rate limit: if the CA names no time, and at most.
LIMITED_PAUSE, LIMITED_PAUSE_MAX = HOUR, 7 * DAY
#: After a success, so that a clock which is far ahead does not order again and again.
ISSUED_PAUSE_MAX: Final = 2 * DAY
#: How long before a user's certificate ends another one is got, to take over then.
TAKE_OVER: Final = 3 * HOUR
ERROR_CHARACTERS_MAX: Final = 500
ADDRESSES_MAX: Final = 100
#: The id of the dashboard's HostCertificate. No host has a blank in its name.
OF_DASHBOARD: Final = "the dashboard"


class Action(enum.Enum):
    ORDER = enum.auto()  # take the next step with the ACME CA
    SIGN = enum.auto()  # with the swarm's CA
    FORGET = enum.auto()


class Step(NamedTuple):
    due: float
    host: str
    action: Action


def plan(state: ClusterState, now: float) -> list[Step]:
    """Return what is to be done if nothing changes, the earliest first."""
    proxy: Proxy | None = state.find(Table.PROXY, INGRESS)
    rows: Mapping[str, HostCertificate] = state.rows(Table.CERTIFICATE)
    steps: list[Step] = []
    if proxy is not None and proxy.issuers.has_any:
        is_running = any(runs_on(proxy, node) for node in state.nodes.values())
        for host, needed_from in _needs(state).items():
            row = rows.get(host) or HostCertificate(id=host)
            steps += (
                Step(max(due, needed_from), host, action)
                for due, action in _steps(state, proxy, row, now)
                if is_running or action is Action.SIGN
            )
    if needs_swarm_ca(state.find(Table.PROXY, DASHBOARD)):
        steps.append(Step(_dashboard_due(state, now), OF_DASHBOARD, Action.SIGN))
    # The others stay while they are valid, so that a route which comes back needs no new order.
    wanted = {step.host for step in steps if step.due <= max(now, _end_of(rows.get(step.host)))}
    steps += (
        Step(0.0 if _is_orphaned(state, row) else _end_of(row), host, Action.FORGET)
        for host, row in rows.items()
        if host not in wanted
    )
    return sorted(steps, key=lambda step: step.due)


def needs_swarm_ca(proxy: Proxy | None) -> bool:
    if proxy is None:
        return False
    return not proxy.certificate if proxy.id == DASHBOARD else proxy.issuers.swarm_ca


def _dashboard_due(state: ClusterState, now: float) -> float:
    row: HostCertificate | None = state.find(Table.CERTIFICATE, OF_DASHBOARD)
    if row is None or row.valid_from > now or not has_dashboard_names(state, row.pem):
        return 0.0
    if not _is_of_signer(state, row):
        return 0.0
    return row.valid_from + RENEW_AFTER * (row.valid_until - row.valid_from)


def has_dashboard_names(state: ClusterState, pem: bytes) -> bool:
    validity = _read(pem)
    return validity is not None and set(names_for(state, OF_DASHBOARD)) <= set(validity.hosts)


def dashboard_certificate(state: ClusterState, proxy: Proxy) -> bytes:
    """Return its chain and key; b"" until it is signed. Raises ValueError with what is wrong."""
    if not proxy.certificate:
        row: HostCertificate | None = state.find(Table.CERTIFICATE, OF_DASHBOARD)
        return row.pem if row else b""
    for secret in state.rows(Table.SECRET).values():
        if secret.name == proxy.certificate and not secret.removed:
            return bytes(secret.data)
    raise ValueError(f"there is no secret {proxy.certificate[:70]}")


def _end_of(row: HostCertificate | None) -> float:
    """Until when the row is of any use. Its count of failures is, for a day after the pause."""
    if row is None:
        return 0.0
    return max(row.valid_until, max(row.completed_at, row.updated_at) + row.pause + DAY)


def _steps(
    state: ClusterState, proxy: Proxy, row: HostCertificate, now: float
) -> Iterator[tuple[float, Action]]:
    issuers = proxy.issuers
    renewal = row.valid_from + RENEW_AFTER * (row.valid_until - row.valid_from)
    renewal = 0.0 if row.is_forced else row.renew_from or renewal
    if _can_order(proxy, row.id):
        due = renewal if row.issuer == issuers.directory else 0.0
        yield max(due, next_try(proxy, row)), Action.ORDER
    if _needs_signing(proxy, row) and _can_sign(state, row.id, row.id):
        if row.issuer == SWARM_CA:  # also if it was signed while the clock was ahead
            is_good = row.valid_from <= now and _is_of_signer(state, row)
            yield (renewal if is_good else 0.0), Action.SIGN
        else:
            yield (row.valid_until if is_served(issuers, row) else 0.0), Action.SIGN


def _can_order(proxy: Proxy, host: str) -> bool:
    return bool(proxy.issuers.directory) and not why_not_by_acme(host, proxy.issuers)


def _needs_signing(proxy: Proxy, row: HostCertificate) -> bool:
    return proxy.issuers.swarm_ca and (bool(row.error) or not _can_order(proxy, row.id))


def signer(state: ClusterState, host: str) -> IssuerKey | None:
    """Return the root that signs the certificate of *host*; None until there is one.

    While the root is being replaced, that is the previous one, since all clients accept it. Only a
    host that it does not permit, and that shares its certificate with no other, needs the new one.
    """
    old = webroots.previous(state)
    if old is not None and (
        host == OF_DASHBOARD or is_address(host) or webroots.permits(old, host)
    ):
        return old
    return webroots.current(state)


def _can_sign(state: ClusterState, host: str, name: str) -> bool:
    """Whether the certificate of *host* can have *name*."""
    roots = signer(state, host), webroots.current(state)
    return not is_too_wide(name) and all(webroots.permits(root, name) for root in roots)


def _is_of_signer(state: ClusterState, row: HostCertificate) -> bool:
    root = signer(state, row.id)
    return root is None or siteca.is_from(row.pem, root.certificate, root.cross_signed)


def _is_orphaned(state: ClusterState, row: HostCertificate) -> bool:
    """Whether it is from a root that was replaced, and the new root does not permit its host."""
    is_of_host = row.issuer == SWARM_CA and row.id != OF_DASHBOARD
    return is_of_host and not _can_sign(state, row.id, row.id)


def left_out(state: ClusterState, now: float) -> list[str]:
    """Return the names that need a certificate of the swarm's CA, and that it cannot sign."""
    names: list[str] = []
    if needs_swarm_ca(state.find(Table.PROXY, DASHBOARD)):
        wanted = webroots.dashboard_names(state)
        names += (name for name in wanted if not _can_sign(state, OF_DASHBOARD, name))
    if needs_swarm_ca(proxy := state.find(Table.PROXY, INGRESS)):
        assert proxy is not None
        for host, needed_from in _needs(state).items():
            row = state.find(Table.CERTIFICATE, host) or HostCertificate(id=host)
            if (
                needed_from <= now
                and _needs_signing(proxy, row)
                and not _can_sign(state, host, host)
            ):
                names.append(host)
    return [name for name in dict.fromkeys(names) if not is_too_wide(name)]  # no root would help


def next_try(proxy: Proxy, row: HostCertificate) -> float:
    """Running `ingress enable` again ends a pause, unless that CA has asked for it."""
    if row.limited_by != proxy.issuers.directory and proxy.version > row.settings_version:
        return 0.0
    return row.completed_at + row.pause


def _needs(state: ClusterState) -> dict[str, float]:
    """Return the hosts, each with the time from which it needs a certificate of an issuer."""
    return {host: end - TAKE_OVER for host, end in _covered_until(state).items()}


def expiries(state: ClusterState) -> dict[str, float]:
    """Return when the last certificate of each routed host ends, for those that have one."""
    rows: Mapping[str, HostCertificate] = state.rows(Table.CERTIFICATE)
    ends = {
        host: max(end, rows[host].valid_until if host in rows else 0.0)
        for host, end in _covered_until(state).items()
    }
    return {host: end for host, end in ends.items() if end}


def _covered_until(state: ClusterState) -> dict[str, float]:
    """Return the hosts, each with the time from which no user's certificate covers it."""
    covered: dict[str, float] = {}
    for secret in state.rows(Table.SECRET).values():
        if CERTIFICATE in secret.labels and not secret.removed and (own := _read(secret.data)):
            covered |= {host: max(own.end, covered.get(host, 0.0)) for host in own.hosts}
    return {
        host: max(covered.get(name, 0.0) for name in (host, f"*.{host.partition('.')[2]}"))
        for host in sorted(routed_hosts(state))
        if is_host(host)
    }


@lru_cache(1024)
def _read(pem: bytes) -> Validity | None:
    try:
        return read_validity(pem)
    except ValueError:
        return None


def names_for(state: ClusterState, host: str) -> list[str]:
    """A client that uses an address names no host, so the newest of their certificates has all."""
    if host == OF_DASHBOARD:
        names = webroots.dashboard_names(state)
    elif is_address(host):
        others = {*routed_hosts(state), *state.rows(Table.CERTIFICATE)} - {host}
        names = [host, *sorted(filter(is_address, others))]
    else:
        return [host]
    return [name for name in names if _can_sign(state, host, name)][:ADDRESSES_MAX]


def signed(row: HostCertificate, pem: bytes) -> HostCertificate:
    """The swarm's CA has signed one. Attempts with the ACME CA go on as before."""
    _, start, end = read_validity(pem)
    row = dataclasses.replace(row, renew_from=0.0, is_forced=False)
    return dataclasses.replace(row, issuer=SWARM_CA, pem=pem, valid_from=start, valid_until=end)


def issued(proxy: Proxy, row: HostCertificate, pem: bytes, now: float) -> HostCertificate:
    """The ACME CA has issued one. Raises ValueError if it is of no use."""
    hosts, start, end = read_validity(pem)
    if row.id not in hosts:
        raise ValueError("is for another host")
    return HostCertificate(
        id=row.id,
        issuer=proxy.issuers.directory,
        pem=pem,
        valid_from=start,
        valid_until=end,
        completed_at=now,
        pause=min((end - start) / 3, ISSUED_PAUSE_MAX),
        settings_version=proxy.version,
    )


def failed(
    proxy: Proxy,
    row: HostCertificate,
    error: str,
    now: float,
    *,
    is_over: bool = False,
    is_limited: bool = False,
    retry_after: float = 0.0,
) -> HostCertificate:
    """An attempt has failed. The order is kept unless it *is_over*: the CA may have issued."""
    asked = retry_after or (LIMITED_PAUSE if is_limited else 0.0)
    usual = PAUSES[min(row.failures, len(PAUSES) - 1)]
    return dataclasses.replace(
        row,
        order=None if is_over else row.order,
        error=printable(error)[:ERROR_CHARACTERS_MAX],
        failures=row.failures + 1,
        completed_at=now,
        pause=max(usual, min(asked, LIMITED_PAUSE_MAX)),
        limited_by=proxy.issuers.directory if is_limited else "",
        settings_version=proxy.version,
    )


def advisable(state: ClusterState, now: float) -> list[HostCertificate]:
    """Return the certificates in use of which the ACME CA may say when to renew them."""
    proxy: Proxy | None = state.find(Table.PROXY, INGRESS)
    if proxy is None or not proxy.issuers.directory or not levels.has(state, levels.RELEASE_1_1):
        return []
    hosts, rows = routed_hosts(state), state.rows(Table.CERTIFICATE).values()
    ours = (row for row in rows if row.id in hosts and row.issuer == proxy.issuers.directory)
    return [row for row in ours if now < row.valid_until and row.order is None]


def advised(row: HostCertificate, start: float, end: float) -> HostCertificate:
    """The CA suggests to renew between these times (RFC 9773).

    The certificate itself picks the moment, so the same advice changes nothing.
    """
    latest = row.valid_from + RENEW_AFTER_MAX * (row.valid_until - row.valid_from)
    moment = max(1.0, min(start + (end - start) * zlib.crc32(row.pem) / 2**32, latest))
    if moment == row.renew_from or max(moment, row.renew_from or latest) <= row.updated_at:
        return row  # the window of a revoked certificate may move with each answer
    # The pause after a success stays for the first advice, or a wrong clock would order for ever.
    pause = 0.0 if row.renew_from and not row.failures else row.pause
    return dataclasses.replace(row, renew_from=moment, pause=pause)


def renewable(state: ClusterState, now: float) -> list[str]:
    """Return the hosts whose certificates come from an issuer."""
    needs = _needs(state)
    steps = (step for step in plan(state, now) if step.action is not Action.FORGET)
    return sorted({step.host for step in steps if needs.get(step.host, now + 1) <= now})


def force_renewal(asked: Collection[str], view: View, draft: Draft) -> None:
    """Make new certificates due for the hosts *asked*, or for all. Raises BadRequest."""
    state, hosts = view.state, renewable(view.state, view.now)
    levels.require(state, levels.RELEASE_1_1, "renewals on request")
    if not hosts or not set(asked) <= set(hosts):
        whom = min(set(asked) - set(hosts), default="any host")[:253]
        raise BadRequest(f"neither ACME nor the swarm's CA gives {whom} a certificate")
    directory = state.rows(Table.PROXY)[INGRESS].issuers.directory
    for host in set(asked or hosts):
        row = state.find(Table.CERTIFICATE, host) or HostCertificate(id=host, created_at=view.now)
        if not (
            directory and row.limited_by == directory and view.now < row.completed_at + row.pause
        ):
            row = dataclasses.replace(row, error="", failures=0, pause=0.0)
        draft.put(dataclasses.replace(row, is_forced=True, updated_at=view.now))


def renewing(state: ClusterState, now: float) -> dict[str, bool]:
    """Return the hosts of renewable(), each with whether an attempt is due or under way."""
    rows = (
        state.find(Table.CERTIFICATE, h) or HostCertificate(id=h) for h in renewable(state, now)
    )
    return {row.id: (row.is_forced or row.order is not None) and not row.error for row in rows}


def describe(state: ClusterState, proxy: Proxy, now: float) -> Iterator[tuple[str, str, float]]:
    """Yield each host that needs an issuer, its last error, and the time of the next try or 0."""
    issuers = proxy.issuers
    for host, needed_from in _needs(state).items() if issuers.directory else ():
        row = state.find(Table.CERTIFICATE, host) or HostCertificate(id=host)
        if needed_from > now:
            continue
        if reason := why_not_by_acme(host, issuers):
            if not issuers.swarm_ca:
                advice = (
                    "" if is_too_wide(host) else "; add --swarm-ca, or a certificate of your own"
                )
                yield host, reason + advice, 0.0
        else:
            yield host, row.error, max(next_try(proxy, row), now) if row.error else 0.0
