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

from swarmlet.cluster.state import ClusterState, Draft
from swarmlet.identity import siteca
from swarmlet.manager import certificates, webroots
from swarmlet.manager.certificates import Action
from swarmlet.manager.errors import ControlError
from swarmlet.manager.leadership import Leadership
from swarmlet.manager.writer import Writer
from swarmlet.model import AcmeOrder, HostCertificate, IssuerKey, Proxy, Table
from swarmlet.model.issuers import ACME, STEP_SECONDS_MAX, SWARM_CA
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
        if order is None or order.directory != issuers.directory:
            order = AcmeOrder(directory=issuers.directory, key=siteca.new_key())
        result = await _run_step(
            {
                "Directory": issuers.directory,
                "CA": issuers.roots,
                "Email": issuers.email,
                "AccountKey": self._store.state.rows(Table.ISSUER_KEY)[ACME].key.decode(),
                "Host": host,
                "Key": order.key.decode(),
                "Order": order.url,
                "Ingresses": self._ingresses(proxy),
            }
        )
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

    def _ingresses(self, proxy: Proxy) -> list[tuple[str, int]]:
        """Where the nodes that are up answer challenges."""
        view, (address, port) = self._leadership.view, parse_listen(proxy.listen, "")
        if address not in ("", "0.0.0.0", "::"):
            return [(address, port)]
        nodes = (one for one in view.state.nodes.values() if runs_on(proxy, one))
        return [(one.facts.address, port) for one in nodes if view.is_up(one.id)]


async def _run_step(request: dict[str, Any]) -> dict[str, Any]:
    order = json.dumps(request).encode()
    try:
        done = await run_module("swarmlet.addons.acme", stdin=order, seconds=STEP_SECONDS_MAX)
    except ModuleFailed as exc:
        return {"Error": f"the CA was not reached: {exc}"}
    if len(done.stdout) > CHAIN_BYTES_MAX:
        return {"Error": f"the CA's answer has more than {CHAIN_BYTES_MAX} bytes", "IsOver": True}
    try:
        return dict(json.loads(done.stdout))
    except ValueError:
        return {"Error": f"the ACME client has ended with code {done.code}: {done.last_error}"}
