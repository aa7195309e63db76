"""What every node does for replicated volumes, also one that has no copy.

It tells the engine their names and the leader how much room it has. The rest is in storage/, which
is loaded when this node has a copy.
"""

from __future__ import annotations

import math
import os
from collections.abc import Callable
from contextlib import suppress
from importlib import import_module

import trio

from swarmlet.cluster.assignment import Assignment
from swarmlet.cluster.session import ClusterView, Kind, NodeView
from swarmlet.engine.executor import Executor
from swarmlet.engine.volumes.replicated import FOLDER, missing_requirements, rounded
from swarmlet.identity import Credentials
from swarmlet.model import NodeId, ReplicatedVolume
from swarmlet.model.replicatedvolumes import StorageReport
from swarmlet.util.boundary import Boundary
from swarmlet.util.records import dataclass
from swarmlet.util.waiting import Notifier
lazy from swarmlet.agent.storage.controller import StorageController, end_storage

#: Seconds for which a look at the disk and at the host's programs is used.
LOOK_EVERY = 10.0


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeAccess:
    """What the storage process needs of the node."""

    listen: tuple[str, int]
    credentials: Callable[[], Credentials]
    floor: Callable[[], float]  # a time that has surely passed
    is_dead: Callable[[NodeId], bool]  # by gossip
    has_leader: Callable[[], bool] = lambda: False


class NodeStorage:
    """*tell* has the leader told of a new report."""

    def __init__(
        self,
        node: NodeId,
        access: NodeAccess,
        executor: Executor,
        tell: Callable[[], None],
        boundary: Boundary,
    ) -> None:
        self._node, self._access, self._executor = node, access, executor
        self._tell, self._boundary = tell, boundary
        self._table = executor.volumes.replicated
        self._assignment = Assignment()
        self._changed = Notifier()
        self._controller: StorageController | None = None
        self._has_files = (executor.supervisor.state_dir / FOLDER).exists() or _has_run(executor)
        self._looked_at, self._free_bytes, self._unable = -math.inf, 0, ""

    def assign(self, assignment: Assignment) -> None:
        """Before the tasks are told: they must know which of their volumes are replicated."""
        self._assignment = assignment
        self._table.assign(assignment.all(Kind.VOLUME, ReplicatedVolume), self._node, self._name_of)
        self._changed.ring()

    def poke(self) -> None:
        """Something of NodeAccess has changed."""
        self._changed.ring()

    def _name_of(self, node: str) -> str:
        view = self._assignment.find(Kind.NODE, node, NodeView)
        return view.name if view is not None else node

    def _is_needed(self) -> bool:
        # Without a journal nothing is known, and what is mounted stays until a manager speaks.
        if next(self._assignment.all(Kind.CLUSTER, ClusterView), None) is None:
            return False
        return self._has_files or any(self._node in one.nodes for one in self._table.by_id.values())

    async def run(self) -> None:
        while not self._is_needed():
            await self._changed.wait()
        await trio.to_thread.run_sync(import_module, "swarmlet.agent.storage.controller")
        self._controller = StorageController(
            node=self._node,
            access=self._access,
            assignment=lambda: self._assignment,
            executor=self._executor,
            changed=self._changed,
            report=self._tell,
            boundary=self._boundary,
        )
        await self._controller.run()

    def report(self) -> StorageReport | None:
        """Return None while the copies on the disk are not known yet."""
        controller = self._controller
        if self._has_files and (controller is None or controller.leftovers is None):
            return None
        if trio.current_time() >= self._looked_at + LOOK_EVERY:
            self._look()
        if controller is None:
            return StorageReport(free_bytes=rounded(self._free_bytes), unable=self._unable)
        return StorageReport(
            copies=controller.reports(),
            free_bytes=rounded(max(0, self._free_bytes - controller.reserved_bytes)),
            unable=self._unable or controller.error,
            displaced=frozendict(controller.displaced.kept),
            leftovers=controller.leftovers or (),
        )

    def _look(self) -> None:
        self._looked_at = trio.current_time()
        with suppress(OSError):
            found = os.statvfs(self._executor.supervisor.state_dir)
            self._free_bytes = found.f_bavail * found.f_frsize
        missing = missing_requirements()
        self._unable = f"it lacks {' and '.join(missing)}" if missing else ""

    def unmount_when_unused(self) -> None:
        """The host shuts down: a volume must not wait for the tasks that do not use it."""
        if self._controller is not None:
            self._controller.unmount_when_unused()

    async def hand_over(self) -> None:
        if self._controller is not None:
            await self._controller.hand_over()

    async def close(self) -> None:
        """The host shuts down or leaves the swarm: unmount the volumes in order."""
        if self._controller is not None:
            await self._controller.close()


def _has_run(executor: Executor) -> bool:
    return (executor.supervisor.run_dir / FOLDER).exists()


async def leave_storage(executor: Executor) -> None:
    """After the node has ended for good."""
    executor.volumes.replicated.assign((), "", str)
    if _has_run(executor):
        await end_storage(executor)
