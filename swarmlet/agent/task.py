"""What a node knows about one of its tasks: how far it has come, and what was observed."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import field, replace

import trio

from swarmlet.agent.images import UnpackedImage
from swarmlet.agent.lifecycle import Exit, Phase, Progress
from swarmlet.agent.readyports import ReadyPorts
from swarmlet.cluster.session import TaskAssignment
from swarmlet.engine.records import NO_CAUSE, Cause, ContainerConfig, Limits, MountPoint
from swarmlet.engine.run import Run
from swarmlet.model import Desired, End, Observation, TaskId, TaskState
from swarmlet.runtime.state import ContainerState
from swarmlet.util.records import dataclass
from swarmlet.util.waiting import Notifier, wait_in_crowd


@dataclass(slots=True, kw_only=True)
class LocalContainer(Run):
    """One of the containers that a task consists of: its main one, or a sidecar."""

    config: ContainerConfig | None = None  # None: not made yet, or not known
    # A sidecar is started again by itself, the main container only with the whole task.
    made: tuple[str, ...] = ()  # the ids of all its runs, oldest first
    restarts: int = 0
    partner: int = 0  # the process whose namespaces it has; 0: none


@dataclass(slots=True)
class LocalTask:
    """One task of this host. Owned by its loop; assign() only sets *task* and *gone*."""

    id: TaskId
    task: TaskAssignment | None
    progress: Progress = field(default_factory=Progress)
    reached: TaskState = TaskState.ACCEPTED
    notifier: Notifier = field(default_factory=Notifier)
    interrupt: trio.CancelScope | None = None
    image: UnpackedImage | None = None
    refused: Limits | None = None  # limits that the kernel would not change to
    netns: str = ""
    main: LocalContainer = field(default_factory=LocalContainer)
    sidecars: dict[str, LocalContainer] = field(default_factory=dict)  # by name
    cause_of: Callable[[str], Cause] = lambda _: NO_CAUSE  # why a container was ended, by its id
    message: str = "accepted"
    error: str = ""
    exit_code: int | None = None
    log_tail: tuple[str, ...] = ()
    ends: tuple[End, ...] = ()  # of the containers before this one
    restarts_at: float = 0.0
    pid: int = 0
    awaits: ReadyPorts | None = None  # not listened on yet, so no client is sent to it
    listens: int | None = None  # as in Observation
    held: float | None = None  # as in Observation
    ready_since: float | None = None  # by Trio's clock
    changed_at: float = 0.0
    stopping: bool = False
    is_told: bool = False  # to the managers
    gone: TaskAssignment | None = None  # what *task* was before it left the assignment
    has_files: bool = False  # it has ended, and more than its log was kept
    data: frozenset[str] = frozenset()  # the node-local volumes that it writes to
    #: The same of the host's directories; None until it has a container, when its disks are there.
    directories: frozenset[str] | None = None
    written: frozenset[str] = frozenset()  # *data*, and the replicated volumes that it writes to

    @property
    def key(self) -> str:
        """What the boundary calls it."""
        return f"task/{self.id}"

    @property
    def container(self) -> str:
        """The id of its main container; "" while there is none."""
        return self.main.container

    @property
    def members(self) -> list[LocalContainer]:
        return [self.main, *self.sidecars.values()]

    @property
    def containers(self) -> list[str]:
        """The ids of the latest runs of its members, as far as they are made."""
        return [one.container for one in self.members if one.container]

    @property
    def mounts(self) -> list[MountPoint]:
        """Of its members, as far as they are made."""
        return [point for one in self.members if one.config for point in one.config.mounts]

    @property
    def is_log_only(self) -> bool:
        """Whether it has ended and keeps no files, nor an image under them."""
        return self.progress.phase is Phase.ENDED and not self.has_files

    @property
    def ready(self) -> bool:
        return self._is_open and self._is_well

    @property
    def _is_open(self) -> bool:
        return self.awaits is None and not any(one.owes_hooks for one in self.members)

    @property
    def _is_well(self) -> bool:
        return (
            self.progress.phase is Phase.RUNNING
            and not self.stopping
            and all(
                one.is_passing and not self.cause_of(one.container).fault for one in self.members
            )
        )

    def precedes(self, other: LocalTask) -> bool:
        """Whether this task is being stopped, and *other* takes its place and writes to its data.

        That is the next task of its slot, or any task if its service was removed: the service may
        have come back under another name.
        """
        own, next_ = self.task or self.gone, other.task
        if own is None or next_ is None:
            return False
        is_removed = self.task is None or own.desired is Desired.REMOVE
        if own.slot != next_.slot and not (is_removed and own.service != next_.service):
            return False
        is_stopped = self.task is None or own.desired > Desired.RUNNING
        is_alive = self.progress.phase is not Phase.ENDED
        written = other.written.union(other.directories or ())
        return is_stopped and is_alive and any(one.source in written for one in self.mounts)

    def is_news(self, task: TaskAssignment | None) -> bool:
        """Whether its loop has to look at *task*, which is to take the place of the one here.

        A look starts its checks again, and labels are only read when a container is made.
        """
        runs = self.progress.phase is Phase.RUNNING
        if not runs or task is None or self.task is None or task.template.sidecars:
            return True
        return replace(self.task, service_labels=task.service_labels) != task

    async def wait_news(self, since: int) -> None:
        """Return when the notifier is beyond *since*. A change of a service wakes all its tasks."""
        await self.notifier.wait_beyond(since)
        await wait_in_crowd()

    def exit_of(self, state: ContainerState | None) -> Exit:
        """How one of its containers has ended; None: it has vanished."""
        if state is None or state.exit is None:
            return Exit(code=255, at=time.time())
        exited, cause = state.exit, self.cause_of(state.id)
        return Exit(
            code=exited.code,
            signal=exited.signal,
            oom_killed=exited.oom_killed,
            at=exited.finished_at,
            lost=exited.lost or cause.with_host,
            unseen=exited.unseen,
            by_user=cause.by_user,
            fault=cause.fault,
            with_host=cause.with_host,
        )

    def _time_readiness(self, ready: bool, now: float) -> None:
        """Keep for how long it was ready: a new leader judges a crash by that."""
        if ready and self.ready_since is None:
            self.ready_since = now
        elif not ready and self.ready_since is not None and self.held is not None:
            self.held, self.ready_since = max(self.held, now - self.ready_since), None

    def observation(self, now: float | None = None) -> Observation:
        """With *now*, by Trio's clock, a change of its readiness is timed first."""
        is_well = self._is_well
        ready = is_well and self._is_open
        if now is not None:
            self._time_readiness(ready, now)
        return Observation(
            state=self.reached,
            at=self.changed_at,
            message=self.message,
            error=self.error,
            exit_code=self.exit_code,
            container=self.container,
            pid=self.pid,
            ready=ready,
            attempt=self.progress.attempt,
            log_tail=self.log_tail,
            ends=self.ends,
            restarts_at=self.restarts_at,
            opening=is_well and not ready,
            listens=self.listens,
            held=self.held,
            ready_at=self.ready_since if ready and self.held is not None else None,
        )


def newer() -> Observation:
    """What becomes of a task that this release cannot read."""
    error = "task: it needs a newer release of swarmlet than this node has; update the node"
    return Observation(state=TaskState.REJECTED, at=time.time(), error=error)
