"""Life of one task on its host: the next operation, from what is wanted and what is there.

Pure. One function decides; the worker (worker.py) performs and looks again. A container that
ends is started again here, on its host, by the service's restart policy, so a crash loop writes
nothing to the log and works with no manager in reach; after LOCAL_ATTEMPTS in a row the task is
given back to the managers, if there are any to be reached.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable
from typing import TypeAlias

from swarmlet.model import (
    Desired,
    RestartCondition,
    RestartPolicy,
    Sidecar,
    TaskState,
    TaskTemplate,
)
from swarmlet.util.records import dataclass

#: Restarts of one task on its host, within the window, before the managers decide again.
LOCAL_ATTEMPTS = 3
LOCAL_WINDOW = 300.0
#: Seconds from the moment a task is to stop until its signal, where the leader does not say that
#: no load balancer sends to it any more: they take it out meanwhile.
DRAIN_SECONDS = 0.5
#: The same for a task that has no virtual IP or drains its connections: clients may keep its
#: address until they next ask for the name. Docker waits as long.
LINGER_SECONDS = 2.0
#: How a sidecar that ended is started again: soon, and with longer and longer pauses.
SIDECAR_RESTARTS = RestartPolicy(delay=1.0)


class Phase(enum.Enum):
    """How far a task has come on this host."""

    NEW = "new"
    PREPARED = "prepared"  # its image is unpacked and its network stands
    CREATED = "created"  # its container waits for the start
    RUNNING = "running"
    EXITED = "exited"
    ENDED = "ended"  # for good; only the managers make another task


@dataclass(frozen=True, slots=True, kw_only=True)
class Exit:
    """How the container's process ended."""

    code: int | None
    signal: int | None = None
    oom_killed: bool = False
    at: float = 0.0
    lost: bool = False  # it was not observed, or went with its host: the code says nothing
    unseen: bool = False  # it is lost though its host stayed up
    by_user: bool = False  # a user ended it, as with `docker stop`
    fault: str = ""  # for which it was stopped. Many programs end with 0 at their signal
    with_host: bool = False  # it was stopped because its host shut down

    @property
    def succeeded(self) -> bool:
        return self.code == 0 and not (self.fault or self.lost)

    @property
    def text(self) -> str:
        if self.fault:
            return f"task: {self.fault}"
        if self.with_host:
            return "its host was shut down while it ran"
        if self.unseen:
            return "it ended while swarmlet was not watching, so its exit code is not known"
        if self.lost:
            return "its host went down while it ran"
        if self.oom_killed and self.code == 0:
            return (
                "task: exited with 0, but the kernel had killed one of its processes because "
                "memory ran out (OOM); raise --limit-memory or make it use less"
            )
        if self.oom_killed:
            return (
                "task: killed by the kernel because its memory ran out (OOM): it used more than "
                "its memory limit; raise --limit-memory or make it use less"
            )
        if self.code == 0:
            return ""
        return f"task: non-zero exit ({self.code})"


@dataclass(frozen=True, slots=True, kw_only=True)
class Progress:
    """What is known of a task on this host. *attempt* counts the restarts since it is here."""

    phase: Phase = Phase.NEW
    attempt: int = 0
    recent: tuple[float, ...] = ()  # when the restarts of the current window were decided
    exit: Exit | None = None


# Operations: what the worker must do next.


@dataclass(frozen=True, slots=True)
class Prepare:
    """Get the image and the network."""


@dataclass(frozen=True, slots=True)
class Create:
    """Make the container."""


@dataclass(frozen=True, slots=True)
class Start:
    """Let it run."""


@dataclass(frozen=True, slots=True)
class Stop:
    """Take it out of the load balancers, then signal, then kill."""


@dataclass(frozen=True, slots=True)
class Restart:
    """Make a new container at *at*, as attempt number *attempt*."""

    at: float
    attempt: int


@dataclass(frozen=True, slots=True)
class Finish:
    """The task is over on this host."""

    state: TaskState
    error: str = ""


Operation: TypeAlias = Prepare | Create | Start | Stop | Restart | Finish


def next_operation(
    desired: Desired, local: Progress, policy: RestartPolicy, *, now: float, connected: bool
) -> Operation | None:
    """Return what to do next; None: wait until something changes."""
    if local.phase is Phase.ENDED:
        return None
    if desired > Desired.RUNNING:
        return Stop() if local.phase is Phase.RUNNING else Finish(TaskState.SHUTDOWN)
    match local.phase:
        case Phase.NEW:
            return Prepare()
        case Phase.PREPARED:
            return Create()
        case Phase.CREATED:
            return Start() if desired is Desired.RUNNING else None
        case Phase.EXITED:
            return _after_exit(local, policy, now, connected)
    return None


def _after_exit(
    progress: Progress, policy: RestartPolicy, now: float, connected: bool
) -> Operation:
    exited = progress.exit
    assert exited is not None, "an exited container has an exit"
    end = TaskState.COMPLETE if exited.succeeded else TaskState.FAILED
    if policy.condition is RestartCondition.NONE:
        return Finish(end, exited.text)
    if policy.condition is RestartCondition.ON_FAILURE and exited.succeeded:
        return Finish(end)
    recent = () if exited.by_user else _within_window(progress.recent, now)
    if connected:  # the managers count those that are limited: so there are no more than asked for
        most = 0 if policy.max_attempts and not exited.by_user else LOCAL_ATTEMPTS
    else:
        most = policy.max_attempts or len(recent) + 1
    if len(recent) >= most:
        return Finish(end, exited.text)
    # A clock that was set back meanwhile must not make it wait for the old time to come again.
    at = min(exited.at, now) + policy.delay_after(len(recent))
    return Restart(at, progress.attempt + 1)


def restarted(local: Progress, attempt: int, now: float) -> Progress:
    """The task after its container was cleared away for another try.

    An end that a user brought about does not count as a failure: it delays no later restart.
    """
    recent = _within_window(local.recent, now)
    if local.exit is None or not local.exit.by_user:
        recent = (*recent, now)
    return Progress(phase=Phase.PREPARED, attempt=attempt, recent=recent)


def restarts_sidecar(template: TaskTemplate, sidecar: Sidecar, exited: Exit) -> bool:
    """Whether a *sidecar* is started again by itself. One that its task waits for is not."""
    if sidecar in template.awaited:
        return False
    if sidecar.restart is RestartCondition.ON_FAILURE:
        return not exited.succeeded
    return sidecar.restart is RestartCondition.ANY


def keeps_files(policy: RestartPolicy) -> bool:
    """Whether the files of a container stay when it has ended, until its task goes.

    Those of a job do: they may be what it was run for.
    """
    return policy.condition is not RestartCondition.ANY


def _within_window(times: Iterable[float], now: float) -> tuple[float, ...]:
    """Those of the last minutes; one that is yet to come is of a clock that was set back."""
    return tuple(at for at in times if 0 <= now - at < LOCAL_WINDOW)
