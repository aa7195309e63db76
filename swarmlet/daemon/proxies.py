"""Runs the ingress, the function gateway and the dashboard. Loaded only where one is used.

Each is a helper process (runtime/helperprocess.py), so it outlives the daemon. All that the first
two need is in the stored assignment, so they start again after a boot without a manager.
dashboard.py says what the third needs.
"""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from pathlib import Path
from typing import Any

import trio

from swarmlet.agent.agent import Agent
from swarmlet.cluster.session import ClusterView, Kind, ProxySecret
from swarmlet.cluster.store import Store
from swarmlet.daemon.dashboard import NodeDashboard, remove_files
from swarmlet.daemon.gossip import NodeGossip
from swarmlet.daemon.proxyfeed import Follower
from swarmlet.daemon.proxytable import write_secrets, write_services
from swarmlet.http.exchange import ApiError
from swarmlet.model import Issuers, Proxy, Table
from swarmlet.model.proxies import DASHBOARD, FUNCTIONS, INGRESS, NO_HTTP2, PROXIES, write_proxy
from swarmlet.model.requestcounts import RequestCounts
from swarmlet.runtime.helperprocess import Program, stop_helper, supervise
from swarmlet.util.waiting import Notifier, wait_any
lazy from swarmlet.manager.routing import SECRET_TABLES, proxy_secrets

#: As the daemon's own: the kernel is to kill a container before the way to all of them.
OOM_SCORE_ADJ = -500


async def end_proxies(run_dir: Path) -> None:
    """After the node has ended for good."""
    for name in PROXIES:
        await _stop(run_dir, name)


async def _stop(run_dir: Path, name: str) -> None:
    await stop_helper(run_dir, name)
    if name == DASHBOARD:
        remove_files(run_dir)


class NodeProxies:
    """*store* returns the replicated state's, on a manager that has it."""

    def __init__(
        self,
        agent: Agent,
        gossip: NodeGossip,
        *,
        store: Callable[[], Store | None],
        run_dir: Path,
        socket_path: Path,
    ) -> None:
        self._agent, self._gossip, self._store = agent, gossip, store
        self._run_dir, self._socket_path = run_dir, socket_path
        self._changed = Notifier()
        self._dashboard = NodeDashboard(agent, store, run_dir)
        self._followers: dict[Follower, trio.CancelScope] = {}
        self._has_ended = False
        #: A manager's, and the tables that they were read from.
        self._secrets: tuple[list[object], Mapping[str, ProxySecret]] = [], {}

    def assigned(self) -> None:
        for follower in self._followers:
            follower.note_change(self._agent.network.applied)
        self._changed.ring()

    def poke(self) -> None:
        """Gossip has another verdict on a node."""
        self._changed.ring()

    def limit(self, applied: int) -> int:
        """Return up to which index the proxies have followed too, of those that are *applied*."""
        return min((one.limit(applied) or applied for one in self._followers), default=applied)

    # The processes.

    async def run(self) -> None:
        """Until cancelled, which leaves the processes running."""
        self._has_ended = False
        try:
            async with trio.open_nursery() as nursery:
                for name in PROXIES:
                    nursery.start_soon(self._supervise, name)
        finally:
            self._has_ended = True
            for scope in self._followers.values():
                scope.cancel()

    def _settings(self, name: str) -> Proxy | None:
        return self._agent.assignment.find(Kind.PROXY, name, Proxy)

    def _arguments(self, name: str) -> tuple[str, ...] | None:
        """Return () if it is not to run, and None if that is not known yet."""
        if self._agent.cluster() is None:  # there is no journal, and no manager has spoken
            return None
        if (settings := self._settings(name)) is None:
            return ()
        if name == DASHBOARD:
            return self._dashboard.arguments(settings)
        # Another choice of nodes or of issuers does not restart it.
        document = write_proxy(dataclasses.replace(settings, node_label="", issuers=Issuers()))
        return f"unix://{self._socket_path}", json.dumps(document)

    async def _supervise(self, name: str) -> None:
        # Two gateways would both work on the queue of calls, so only the ingress hands over.
        module = f"swarmlet.addons.{name}"
        program = Program(name, module, oom_score_adj=OOM_SCORE_ADJ, hands_over=name == INGRESS)
        arguments, changed = partial(self._arguments, name), partial(self._wait_changed, name)
        await supervise(
            self._run_dir, program, arguments, changed, partial(_stop, self._run_dir, name)
        )

    async def _wait_changed(self, name: str) -> None:
        waits = self._dashboard.waits() if name == DASHBOARD and self._settings(name) else []
        await wait_any([partial(self._changed.wait_beyond, self._changed.rung), *waits])

    def state_of(self, name: str) -> tuple[Proxy | None, str | None]:
        """Return its settings here; and why it does not serve, "" if it does, None if it starts."""
        arguments = self._arguments(name)
        if name == DASHBOARD:
            return self._settings(name), self._dashboard.error(arguments)
        errors = (
            one.error or "" for one in self._active() if arguments and one.name == arguments[1]
        )
        return self._settings(name), max(errors, default=None)

    def _active(self) -> list[Follower]:
        """Without those that are starting, or that are replaced and finish their requests."""
        return [one for one in self._followers if one.error is not None]

    def request_counts(self) -> list[tuple[str, RequestCounts]]:
        return [pair for follower in self._active() for pair in follower.counts.items()]

    def has_ingress(self) -> bool:
        return any(one.is_ingress and one.error in ("", NO_HTTP2) for one in self._followers)

    def recent_errors(self) -> dict[str, list[tuple[int, int]]]:
        now = trio.current_time()
        recent = (pair for follower in self._active() for pair in follower.recent.items())
        return {service: one.windows(now) for service, one in recent}

    # What they follow.

    def _check_told(self) -> None:
        if self._store() is None and not any(map(self._settings, (INGRESS, FUNCTIONS))):
            raise ApiError(
                503,
                "this node does not know the routes: only managers do, and the nodes on which "
                "`swarmlet ingress enable` or `swarmlet function enable` runs a proxy",
            )

    def table(self, *, with_secrets: bool) -> dict[str, Any]:
        """Raises ApiError."""
        self._check_told()
        network, gossip = self._agent.network, self._gossip
        services = write_services(
            self._agent.assignment,
            own=network.node,
            own_address=str(network.gateway[1]),
            serving=network.serving,
            alive=gossip.serving,
        )
        return {
            "Services": services,
            "Secrets": write_secrets(self._secrets_here().values()) if with_secrets else [],
            "Suspect": sorted(gossip.suspects),
            "Lost": sorted(gossip.silent),
        }

    def _secrets_here(self) -> Mapping[str, ProxySecret]:
        """A manager is assigned none unless it runs the ingress, so that autolock protects them."""
        store = self._store()
        if store is None or self._settings(INGRESS) is not None:
            records = self._agent.assignment.records.items()
            return {key.id: one for key, one in records if key.kind is Kind.PROXY_SECRET}
        names = Table.SERVICE, Table.PROXY, *SECRET_TABLES
        tables: list[object] = [store.state.tables.get(name) for name in names]
        if list(map(id, tables)) != list(map(id, self._secrets[0])):
            self._secrets = tables, proxy_secrets(store.state)
        return self._secrets[1]

    def follow(
        self, name: str, *, with_secrets: bool
    ) -> Callable[[trio.abc.Stream], Awaitable[None]]:
        """Return what serves a follower. An enabled one has its settings as *name*.

        Raises ApiError.
        """
        self._check_told()
        # The function gateway needs no secrets.
        follower = Follower(name, self._agent.link.poke, is_ingress=with_secrets)
        return partial(self._serve, follower, with_secrets)

    async def _serve(self, follower: Follower, with_secrets: bool, stream: trio.abc.Stream) -> None:
        if self._has_ended:
            return
        try:
            with trio.CancelScope() as self._followers[follower]:
                # Before the tasks of this node are adopted, none of them would count as ready.
                await self._agent.network.wait_open()
                await follower.serve(stream, partial(self._look, with_secrets))
        finally:
            del self._followers[follower]
            self._agent.link.poke()

    def _look(
        self, with_secrets: bool
    ) -> tuple[dict[str, Any] | None, Callable[[], Awaitable[None]]]:
        network, store, gossip = self._agent.network, self._store(), self._gossip
        waits = [
            partial(self._changed.wait_beyond, self._changed.rung),
            partial(gossip.changed.wait_beyond, gossip.changed.rung),
        ]
        if self._agent.assignment.remembered:
            waits.append(partial(network.wait_requested, network.generation))
        if store is not None and with_secrets and self._settings(INGRESS) is None:
            waits.append(partial(store.wait_beyond, store.state.index))
        is_told = next(self._agent.assignment.all(Kind.CLUSTER, ClusterView), None) is not None
        try:
            table = self.table(with_secrets=with_secrets) if is_told else None
        except ApiError:  # it was just disabled, and serves what it knows until it has stopped
            table = None
        return table, partial(wait_any, waits)
