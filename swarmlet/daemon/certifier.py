"""Gets and renews the certificates of the ingress and the dashboard. It runs on the leader.

manager/certificates.py decides what is due. Each step with an ACME CA is a process of its own
(addons/acme), and its result is stored before the next one. A leader that was deposed can store
nothing, so the next leader finishes the stored order and the swarm gets one certificate.
"""

from __future__ import annotations

import dataclasses
import json
import logging
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Any

import trio

from swarmlet.api.cluster.dns01 import change_record
from swarmlet.api.fleet.processclient import ask_hub
from swarmlet.api.fleet.records import credentials_of
from swarmlet.cluster.state import ClusterState, Draft
from swarmlet.http.exchange import ApiError
from swarmlet.identity import siteca
from swarmlet.manager import certificates, webroots
from swarmlet.manager.certificates import Action
from swarmlet.manager.errors import ControlError
from swarmlet.manager.leadership import Leadership
from swarmlet.manager.writer import Writer
from swarmlet.model import AcmeOrder, HostCertificate, IssuerKey, Proxy, Table
from swarmlet.model.acmesecrets import read_binding
from swarmlet.model.issuers import ACME, STEP_SECONDS_MAX, SWARM_CA, uses_dns
from swarmlet.model.proxies import INGRESS, parse_listen, runs_on
from swarmlet.util.modules import ModuleFailed, run_module
from swarmlet.util.waiting import Notifier, Stopped, run_until, wait_any

logger = logging.getLogger(__name__)

#: Each is a process of about 50 MB.
ORDERS_AT_ONCE = 2
#: Certificates that are signed or forgotten in one change.
BATCH = 16
#: Of a certificate's chain, so that it fits into a change.
CHAIN_BYTES_MAX = 24 * 1024
#: The longest sleep, since the clock may be set; and the pause after a write that failed.
LOOK_SECONDS, WRITE_PAUSE = 60.0, 5.0
#: Seconds for one change of a DNS record, and for the zone's name servers to have it. After that
#: the CA is asked anyway, since it may reach name servers that this node does not.
RECORD_SECONDS, SPREAD_SECONDS, SPREAD_PAUSE = 90.0, 180.0, 5.0
#: Seconds until the CA is asked again when to renew: at least, unless it says, and at most.
ADVICE_SECONDS_MIN, ADVICE_SECONDS, ADVICE_SECONDS_MAX = 60.0, 6 * 3600.0, 12 * 3600.0
#: So many answers fit into CHAIN_BYTES_MAX.
ADVICE_AT_ONCE = 50
#: What the plan depends on.
TABLES = (
    *(Table.PROXY, Table.CERTIFICATE, Table.ISSUER_KEY),
    *(Table.SERVICE, Table.SECRET, Table.NODE, Table.FLOATING_IP),
)


class Certifier:
    def __init__(self, leadership: Leadership) -> None:
        self._leadership, self._store = leadership, leadership.store
        self._ordering: set[str] = set()  # hosts
        self._step_ended = Notifier()

    async def run(self) -> None:
        """Until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._follow_advice)
            while True:
                state, since = self._store.state, self._step_ended.rung
                try:
                    seconds = await self._look(nursery)
                except ControlError as exc:
                    logger.warning("certificates not stored reason=%s", exc)
                    await trio.sleep(WRITE_PAUSE)
                    continue
                with trio.move_on_after(seconds):
                    ended = partial(self._step_ended.wait_beyond, since)
                    await wait_any([partial(self._wait_changed, state), ended])

    async def _wait_changed(self, old: ClusterState) -> None:
        while all(self._store.state.tables.get(one) is old.tables.get(one) for one in TABLES):
            await self._store.wait_beyond(self._store.state.index)

    async def _look(self, nursery: trio.Nursery) -> float:
        """Do or start what is due, and return the seconds until the next look."""
        if await self._make_keys():
            return 0.0
        state, now = self._store.state, self._leadership.now()
        if (old := webroots.previous(state)) is not None and old.valid_until <= now:
            await self._delete([old])
            logger.info("the previous root for web sites is retired")
            return 0.0
        steps = [one for one in certificates.plan(state, now) if one.host not in self._ordering]
        due = {one: [s.host for s in steps if s.due <= now and s.action is one] for one in Action}
        if hosts := due[Action.SIGN][:BATCH]:
            await self._put([self._signed(host, now) for host in hosts])
            logger.info("certificates signed hosts=%s", ",".join(hosts))
            return 0.0
        if hosts := due[Action.FORGET][:BATCH]:
            await self._delete([self._row(host) for host in hosts])
            return 0.0
        for host in due[Action.ORDER][: ORDERS_AT_ONCE - len(self._ordering)]:
            self._ordering.add(host)
            nursery.start_soon(self._order, state.rows(Table.PROXY)[INGRESS], host)
        times = [*(step.due for step in steps), old.valid_until if old else 0.0]
        return min([LOOK_SECONDS, *(at - now for at in times if at > now)])

    async def _make_keys(self) -> bool:
        """Return whether one was missing. They stay when unused, since clients trust the root."""
        state = self._store.state
        proxies, keys, new = state.rows(Table.PROXY).values(), state.rows(Table.ISSUER_KEY), []
        if any(proxy.issuers.directory for proxy in proxies) and ACME not in keys:
            new.append(IssuerKey(id=ACME, key=siteca.new_key()))
        if any(map(certificates.needs_swarm_ca, proxies)) and SWARM_CA not in keys:
            new.append(webroots.new_root(state))
        if new:
            await self._put(new)
        return bool(new)

    def _row(self, host: str) -> HostCertificate:
        return self._store.state.find(Table.CERTIFICATE, host) or HostCertificate(id=host)

    def _signed(self, host: str, now: float) -> HostCertificate:
        state = self._store.state
        root, names = certificates.signer(state, host), certificates.names_for(state, host)
        assert root is not None
        pem = siteca.sign(root.certificate, root.key, names, now, root.cross_signed)
        return certificates.signed(self._row(host), pem)

    async def _put(self, rows: Sequence[HostCertificate | IssuerKey]) -> None:
        def write(state: ClusterState, draft: Draft) -> None:
            now = self._leadership.now()
            for row in rows:
                old = state.find(row.table, row.id)
                if old is None or isinstance(row, HostCertificate):
                    created_at = old.created_at if old else now
                    draft.put(dataclasses.replace(row, created_at=created_at, updated_at=now))

        await Writer(self._leadership).write(write)

    async def _delete(self, rows: Sequence[HostCertificate | IssuerKey]) -> None:
        def write(state: ClusterState, draft: Draft) -> None:
            for row in rows:
                if state.find(row.table, row.id) == row:
                    draft.delete(row)

        await Writer(self._leadership).write(write)

    # The CA's advice when to renew.

    async def _follow_advice(self) -> None:
        """When to ask next is not stored, so that an idle swarm writes nothing."""
        due: dict[bytes, float] = {}  # by certificate
        while True:
            state, now = self._store.state, trio.current_time()
            rows = certificates.advisable(state, self._leadership.now())
            due = {row.pem: due.get(row.pem, now) for row in rows}
            if not (asked := [row for row in rows if due[row.pem] <= now][:ADVICE_AT_ONCE]):
                with trio.move_on_at(min([now + LOOK_SECONDS, *due.values()])):
                    await self._wait_changed(state)
                continue
            request = self._account(state.rows(Table.PROXY)[INGRESS])
            request["Certificates"] = {row.id: _leaf_of(row) for row in asked}
            found = (await _run_step(request, "renewals")).get("Hosts", {})
            for row in asked:
                wait = found.get(row.id, {}).get("RetryAfter") or ADVICE_SECONDS
                due[row.pem] = now + min(max(wait, ADVICE_SECONDS_MIN), ADVICE_SECONDS_MAX)
                if row.id in found:
                    try:
                        await self._note_advice(row, *found[row.id]["Window"])
                    except ControlError:
                        due[row.pem] = trio.current_time() + ADVICE_SECONDS_MIN

    async def _note_advice(self, asked: HostCertificate, start: float, end: float) -> None:
        def write(state: ClusterState, draft: Draft) -> None:
            row = state.find(Table.CERTIFICATE, asked.id)
            if (
                row
                and row.pem == asked.pem
                and (new := certificates.advised(row, start, end)) != row
            ):
                draft.put(dataclasses.replace(new, updated_at=self._leadership.now()))

        write(self._store.state, trial := Draft(self._store.state))
        if not trial.is_empty:
            await Writer(self._leadership).write(write)

    # Orders.

    async def _order(self, proxy: Proxy, host: str) -> None:
        """Place an order or take up the stored one, and finish it."""
        try:
            with suppress(Stopped):
                revoked = partial(self._wait_revoked, proxy)
                while (row := await run_until(partial(self._step, proxy, host), revoked)).order:
                    if row.failures > self._row(host).failures:
                        break
                    await self._insist(row)
                await self._insist(row)
        finally:
            self._ordering.remove(host)
            self._step_ended.ring()

    async def _wait_revoked(self, proxy: Proxy) -> None:
        while (now := self._store.state.find(Table.PROXY, INGRESS)) and (
            now.issuers == proxy.issuers
        ):
            await self._store.wait_beyond(self._store.state.index)

    async def _insist(self, row: HostCertificate) -> None:
        """To drop the result would repeat the step without a pause, against the CA's limits."""
        while True:
            try:
                return await self._put([row])
            except ControlError as exc:
                logger.warning("certificate not stored host=%s reason=%s", row.id, exc)
                await trio.sleep(WRITE_PAUSE)

    async def _step(self, proxy: Proxy, host: str) -> HostCertificate:
        """Return the host's row as it is after the next step."""
        row, issuers = self._row(host), proxy.issuers
        order = row.order
        is_other_kind = order and order.answer and bool(order.token) == uses_dns(issuers)
        if order is None or order.directory != issuers.directory or is_other_kind:
            order = AcmeOrder(directory=issuers.directory, key=siteca.new_key())
        result = await self._ask_ca(proxy, row, order)
        now = self._leadership.now()
        if result.get("Order"):
            logger.info("certificate ordered host=%s order=%s", host, result["Order"])
            placed = {"url": result["Order"], "token": result["Token"], "answer": result["Answer"]}
            return dataclasses.replace(row, order=dataclasses.replace(order, **placed))
        if "Chain" in result:
            try:
                pem = f"{result['Chain']}\n".encode() + order.key
                row = certificates.issued(proxy, row, pem, now)
            except ValueError as exc:
                result = {"Error": f"the CA's certificate {exc}", "IsOver": True}
            else:
                logger.info("certificate issued host=%s", host)
                return row
        row = certificates.failed(
            proxy,
            row,
            result.get("Error") or "the CA has named no order",
            now,
            is_over=result.get("IsOver", False),
            is_limited=result.get("IsLimited", False),
            retry_after=result.get("RetryAfter", 0.0),
        )
        logger.warning("no certificate host=%s pause=%ds reason=%s", host, row.pause, row.error)
        return row

    def _account(self, proxy: Proxy) -> dict[str, Any]:
        issuers, key = proxy.issuers, self._store.state.rows(Table.ISSUER_KEY)[ACME].key
        request = {"Directory": issuers.directory, "CA": issuers.roots, "Email": issuers.email}
        return request | {"AccountKey": key.decode()}

    async def _ask_ca(self, proxy: Proxy, row: HostCertificate, order: AcmeOrder) -> dict[str, Any]:
        issuers, by_dns = proxy.issuers, uses_dns(proxy.issuers)
        request = self._account(proxy) | {
            "Host": row.id,
            "Key": order.key.decode(),
            "Order": order.url,
            "ByDNS": by_dns,
            "Ingresses": [] if by_dns else self._ingresses(proxy),
            "Replaces": _leaf_of(row) if row.issuer == issuers.directory else "",
        }
        if name := issuers.binding_secret:
            try:
                request["Binding"] = read_binding(
                    self._store.state.rows(Table.SECRET).values(), name
                )
            except ValueError as exc:
                return {"Error": f"the secret {name} of --acme-eab {exc}"}
        if not (by_dns and order.answer):
            return await _run_step(request)
        change = partial(self._change_record, proxy, row.id.removeprefix("*."), order.answer)
        if "Error" in (record := await change("add")):  # which a new leader does once more
            return record
        with trio.move_on_after(SPREAD_SECONDS):
            while not record.get("IsVisible"):
                await trio.sleep(SPREAD_PAUSE)
                record = await change("look")
        result = await _run_step(request)
        if ("Chain" in result or result.get("IsOver")) and "Error" in (
            left := await change("remove")
        ):
            logger.warning("DNS record not removed host=%s reason=%s", row.id, left["Error"])
        return result

    async def _change_record(
        self, proxy: Proxy, domain: str, value: str, action: str
    ) -> dict[str, Any]:
        state, change = self._store.state, {"Action": action, "Domain": domain, "Value": value}
        if not proxy.issuers.dns_by_hub:
            return await change_record(state, proxy.issuers.dns_secret, change, RECORD_SECONDS)
        fleet = state.find(Table.FLEET, "fleet")
        if fleet is None or not fleet.site or state.cluster is None:
            return {"Error": "--acme-dns-hub is set, but this swarm is not a site of a fleet"}
        request = {"Action": "dns", "Change": change, "Takeover": state.cluster.takeover}
        try:
            return await ask_hub(credentials_of(fleet), request, RECORD_SECONDS)
        except ApiError as exc:
            return {"Error": str(exc)}

    def _ingresses(self, proxy: Proxy) -> list[tuple[str, int]]:
        """Where the nodes that are up answer challenges."""
        view, (address, port) = self._leadership.view, parse_listen(proxy.listen, "")
        if address not in ("", "0.0.0.0", "::"):
            return [(address, port)]
        nodes = (one for one in view.state.nodes.values() if runs_on(proxy, one))
        return [(one.facts.address, port) for one in nodes if view.is_up(one.id)]


def _leaf_of(row: HostCertificate) -> str:
    return "".join(row.pem.decode().partition("-----END CERTIFICATE-----")[:2])


async def _run_step(request: dict[str, Any], *arguments: str) -> dict[str, Any]:
    order = json.dumps(request).encode()
    try:
        done = await run_module(
            "swarmlet.addons.acme", *arguments, stdin=order, seconds=STEP_SECONDS_MAX
        )
    except ModuleFailed as exc:
        return {"Error": f"the CA was not reached: {exc}"}
    if len(done.stdout) > CHAIN_BYTES_MAX:
        return {"Error": f"the CA's answer has more than {CHAIN_BYTES_MAX} bytes", "IsOver": True}
    try:
        return dict(json.loads(done.stdout))
    except ValueError:
        return {"Error": f"the ACME client has ended with code {done.code}: {done.last_error}"}
