"""The way out when a majority of the managers is lost for good: one of them goes on alone.

A shell: it asks the other managers what they have, and lets the daemon end this node's life,
rewrite its log, and begin another life. What that changes in the state: manager/forcenewcluster.py.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path

import trio

from raft import boot, repair
from raft.scan import LogMissing
from raft.walframes import Keys
from swarmlet.api.backend import ELECTION_SECONDS
from swarmlet.api.cluster.recovery import read_state
from swarmlet.api.raftstate import OtherManager, RaftPeer, RaftState, Survey
from swarmlet.cluster.session import ManagerView
from swarmlet.daemon.config import SUPERSEDED_NOTE
from swarmlet.daemon.manager import Manager, new_epoch
from swarmlet.daemon.node import Node
from swarmlet.daemon.quorum import raft_peers
from swarmlet.daemon.raftlog import cluster_bytes
from swarmlet.daemon.removal import removed_text
from swarmlet.daemon.splitbrain import own_epoch
from swarmlet.http.upstream import CALL_ROUND_TRIPS, Broken, fetch
from swarmlet.identity import format_unlock_key
from swarmlet.manager.errors import Conflicting, ControlError, Unavailable
from swarmlet.model import NodeId, Role
from swarmlet.streams.addresses import format_address
from swarmlet.util.codec import pack

logger = logging.getLogger(__name__)

#: For another manager to say what it has.
ASK_SECONDS = 5.0
ANSWER_BYTES_MAX = 64 * 1024
#: Between two looks whether a leader was elected.
ELECTION_PAUSE = 0.25

Restart = Callable[[Callable[[], None]], Awaitable[None]]


class NodeRecovery:
    """swarmlet.api.raftstate.Recovery of this host.

    Args:
        node: None while this host belongs to no cluster.
        directory: where Raft's log is.
        keys: returns what it is sealed with.
        restart: ends the node's life, does something on its disk, begins another life.
    """

    def __init__(
        self, node: Node | None, *, folder: Path, keys: Callable[[], Keys], restart: Restart
    ) -> None:
        self._node = node
        self._folder = folder
        self._keys = keys
        self._restart = restart

    def _manager(self) -> tuple[Node, Manager]:
        node = self._node
        if node is not None and node.lock:
            raise Unavailable(f"this manager cannot be asked: {node.lock}")
        if node is None or node.manager is None:
            raise Unavailable("this node is not a manager: it has no copy of the cluster's state")
        return node, node.manager

    def state(self) -> RaftState:
        _, manager = self._manager()
        status = manager.status
        if status is None:
            return RaftState(fault=manager.fault or "it is still starting")
        return RaftState(
            server=status.server,
            role=status.role.value,
            leader=status.leader is not None,
            term=status.term,
            commit_index=status.commit_index,
            last_index=status.last_index,
            last_term=status.last_term,
            voters=len(status.configuration.all_voters()),
            recovering=status.recovering,
            disk_full=status.disk_full,
            diverged=status.diverged,
            log_key=manager.log_key.number,
            log_key_changing=manager.log_key.changing,
        )

    def epoch(self) -> int:
        return own_epoch(self._node) if self._node is not None else 0

    def recovery_key(self) -> str:
        cluster = self._manager()[1].store.state.cluster
        return format_unlock_key(cluster.recovery_key) if cluster and cluster.recovery_key else ""

    def peers(self) -> Mapping[int, RaftPeer]:
        return raft_peers(self._node.manager if self._node is not None else None)

    async def survey(self) -> Survey:
        node, manager = self._manager()
        here, damage = self.state(), ""
        if manager.status is None:
            here, damage = await self._look(node, here.fault)
        others: list[OtherManager] = []
        async with trio.open_nursery() as nursery:
            for view in self._views(node, manager):
                nursery.start_soon(self._ask, node, view, others)
        return Survey(here=here, others=tuple(sorted(others, key=_name_of)), damage=damage)

    async def _look(self, node: Node, fault: str) -> tuple[RaftState, str]:
        """Look at a log that no server runs on; its text says what is wrong with it."""
        cluster = cluster_bytes(node.cluster_id)
        try:
            found = await trio.to_thread.run_sync(repair.look, self._folder, self._keys(), cluster)
        except (OSError, LogMissing, ValueError) as exc:
            return RaftState(fault=fault), str(exc)
        state = RaftState(
            server=found.server,
            term=found.term,
            commit_index=found.commit_index,
            last_index=found.last_index,
            last_term=found.last_term,
            voters=len(found.configuration.all_voters()) if found.configuration else 0,
            fault=fault,
        )
        return state, found.damage or ""

    def _views(self, node: Node, manager: Manager) -> list[tuple[NodeId, str, str]]:
        """Id, name and address of the other managers, as the state has them, or the agent."""
        rows = manager.store.state.nodes.values()
        found = {
            row.id: (
                row.id,
                row.facts.hostname,
                format_address((row.facts.address, row.facts.port)),
            )
            for row in rows
            if Role.MANAGER in (row.role, row.spec.role)
        }
        names = {row.id: row.name for row in node.agent.nodes().values()}
        for view in node.managers():
            name = names.get(view.node, view.node)
            found.setdefault(
                view.node, (view.node, name, format_address((view.address, view.port)))
            )
        return [view for id_, view in found.items() if id_ != node.id]

    async def _ask(
        self, node: Node, view: tuple[NodeId, str, str], into: list[OtherManager]
    ) -> None:
        id_, name, address = view
        try:
            state = await self._fetch(node, id_)
        except (ControlError, OSError, Broken, ValueError, KeyError, TypeError) as exc:
            reason = str(exc) or type(exc).__name__
            into.append(OtherManager(name=name, address=address, error=reason))
        else:
            into.append(OtherManager(name=name, address=address, state=state))

    async def _fetch(self, node: Node, id_: NodeId) -> RaftState:
        with trio.move_on_after(ASK_SECONDS + CALL_ROUND_TRIPS * node.calls.round_trip(id_)):
            stream = await node.calls.dial(id_, looks=True)
            status, document = await fetch(stream, "/swarmlet/raft", bytes_max=ANSWER_BYTES_MAX)
            if status != 200:
                raise ValueError(str(document.get("message", status)))
            return read_state(document)
        raise Unavailable(f"it did not answer within {ASK_SECONDS:g} s")

    async def _has_majority(self, manager: Manager) -> bool:
        """Whether one leads, or will after an election that is under way."""
        if await manager.has_leader():
            return True
        if (status := manager.status) is None:
            return False
        found = await self.survey()
        able = [other for other in found.others if not other.error and not other.state.fault]
        voters = status.configuration.all_voters()
        stands_by = voters and status.server not in voters
        if len(able) + (not stands_by) <= found.here.voters // 2:
            return False
        # They may answer and still have no votes to give, as after the loss of their logs.
        deadline = trio.current_time() + ELECTION_SECONDS
        while trio.current_time() < deadline:
            if await manager.has_leader():
                return True
            await trio.sleep(ELECTION_PAUSE)
        return False

    async def recover(self, *, force: bool) -> None:
        node, manager = self._manager()
        if removed := removed_text(node.agent, node.id):
            raise Conflicting(removed)
        if not force and manager.superseded is not None:
            raise Conflicting(manager.fault)
        if not force and await self._has_majority(manager):
            raise Conflicting(
                "a majority of the managers is there and has a leader, so nothing is lost: take "
                "dead managers out with `swarmlet node demote` and `swarmlet node rm --force`"
            )
        keys, cluster, folder = self._keys(), cluster_bytes(node.cluster_id), self._folder
        server = boot.random_server()
        context = pack(
            ManagerView(
                node=node.id,
                address=node.address,
                port=node.port,
                raft_server=server,
                epoch=new_epoch(),
            )
        )

        def rewrite() -> None:
            repair.recover_alone(folder, keys, cluster, context=context, new_id=server)
            (folder.parent / SUPERSEDED_NOTE).unlink(missing_ok=True)

        logger.warning("recovering alone node=%s", node.id)
        try:
            await self._restart(rewrite)
        except LogMissing as exc:
            raise Unavailable(f"there is nothing to recover from: {exc}") from exc


def _name_of(other: OtherManager) -> str:
    return other.name
