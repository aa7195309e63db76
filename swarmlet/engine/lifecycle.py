"""Life of one container of this host: its stages, what is done next, and what follows an end.

Pure. The engine keeps a `Stage` for each container, which only the holder of its lock changes, and
`next_operation` says what its loop does. Whether the process lives is not part of the stage: that
is the runtime's to say, at any moment. So an end that comes while something else is done to the
container is noted before anything more is done.

Docker's rules (restartmanager.go): the pause before a restart doubles from PAUSE_MIN to
PAUSE_MAX and begins again after a run of STEADY seconds; `on-failure:3` counts since the last start
by a user or at boot; what a person stopped stays stopped until the daemon starts again, and
`unless-stopped` also then.
"""

from __future__ import annotations

import enum
from collections.abc import Mapping
from typing import TypeAlias

from swarmlet.engine.records import OF_CONTAINER, ContainerRecord, Restart, RestartPolicy
from swarmlet.util.records import dataclass

PAUSE_MIN, PAUSE_MAX = 0.1, 60.0
#: A run of so many seconds was no crash at the start.
STEADY = 10.0
#: The first process of a PID namespace takes the others with it: their ends are so close in time.
#: The kernel takes its namespaces down in between, for which a busy host needs seconds.
TOGETHER = 10.0
#: The exit code of a process that SIGKILL has ended.
KILLED = 137


class Stage(enum.Enum):
    """How far a container is in its life."""

    FOUND = "found"  # on the disk, without a process: what becomes of it is not decided yet
    RESTING = "resting"  # nothing happens by itself
    STARTING = "starting"
    RUNNING = "running"  # it was started; its process may have ended a moment ago
    WAITING = "waiting"  # for its next start by itself
    REMOVING = "removing"
    GONE = "gone"


#: The stages that may follow each stage.
FOLLOWING: Mapping[Stage, frozenset[Stage]] = {
    Stage.FOUND: frozenset({Stage.RUNNING, Stage.WAITING, Stage.RESTING, Stage.REMOVING}),
    Stage.RESTING: frozenset({Stage.STARTING, Stage.WAITING, Stage.RESTING, Stage.REMOVING}),
    Stage.STARTING: frozenset({Stage.RUNNING, Stage.RESTING}),
    Stage.RUNNING: frozenset({Stage.WAITING, Stage.RESTING, Stage.REMOVING}),
    Stage.WAITING: frozenset({Stage.STARTING, Stage.RESTING, Stage.REMOVING}),
    Stage.REMOVING: frozenset({Stage.REMOVING, Stage.GONE}),
    Stage.GONE: frozenset(),
}


class Dependency(enum.Enum):
    """How a container stands to those whose namespaces it shares, or that it links to."""

    NONE = "none"  # it shares none, or has what they have
    AWAITED = "awaited"  # one of them is to start first
    CUT = "cut"  # it runs in namespaces of a run that is over: the other one was started again
    LOST = "lost"  # it ended with the run of another one, which runs again


class Operation(enum.Enum):
    """What the container's loop does next."""

    WAIT = "wait"
    SETTLE = "settle"  # note what became of it, and do what follows
    WATCH = "watch"  # ask after its health
    START = "start"  # when it is due
    REJOIN = "rejoin"  # end it, to be started in the namespaces that the others have now


def next_operation(
    stage: Stage, *, runs: bool, dependency: Dependency = Dependency.NONE
) -> Operation:
    """Return what to do with a container at *stage*, whose process lives if it *runs*."""
    match stage:
        case Stage.FOUND:
            return Operation.SETTLE
        case Stage.RUNNING if not runs:
            return Operation.SETTLE
        case Stage.RUNNING:
            return Operation.REJOIN if dependency is Dependency.CUT else Operation.WATCH
        case Stage.WAITING if dependency is not Dependency.AWAITED:
            return Operation.START
        case Stage.RESTING if dependency is Dependency.LOST:
            return Operation.START
    return Operation.WAIT


def ended_with(record: ContainerRecord, other: ContainerRecord) -> bool:
    """Whether the container was killed by the end of *other*, in whose PID namespace it was.

    *other* has been started again since.
    """
    ended = record.ended
    return (
        record.config.pid == f"{OF_CONTAINER}{other.id}"
        and ended is not None
        and ended.code == KILLED
        and not (ended.oom_killed or record.stopped)
        and abs(ended.at - other.ended_before) < TOGETHER
    )


@dataclass(frozen=True, slots=True)
class Streak:
    """Restarts since the last start by a user or at boot, and the last pause before one."""

    restarts: int = 0
    pause: float = 0.0


# What follows.


@dataclass(frozen=True, slots=True)
class Again:
    """Start it after *streak*'s pause."""

    streak: Streak


@dataclass(frozen=True, slots=True)
class Rest:
    """Leave it as it is."""


@dataclass(frozen=True, slots=True)
class Remove:
    """Take it away, with its anonymous volumes (--rm)."""


Follows: TypeAlias = Again | Rest | Remove


def after_exit(
    policy: RestartPolicy,
    streak: Streak,
    *,
    code: int,
    ran_seconds: float,
    stopped: bool,
    auto_remove: bool,
    returns: bool = False,
) -> Follows:
    """Return what follows the end of a run; *stopped*: a user ended it.

    *returns*: it was ended only to be started again; by a user's call, if that stopped it.
    """
    if returns:
        return Rest() if stopped else Again(Streak(streak.restarts))
    if stopped or not _wants_again(policy, streak.restarts, code):
        return Remove() if auto_remove else Rest()
    steady = ran_seconds >= STEADY or not streak.pause
    pause = PAUSE_MIN if steady else min(2 * streak.pause, PAUSE_MAX)
    return Again(Streak(streak.restarts + 1, pause))


def after_boot(
    policy: RestartPolicy,
    *,
    code: int,
    restarts: int,
    was_running: bool,
    was_started: bool,
    stopped: bool,
    auto_remove: bool,
) -> Follows:
    """Return what becomes of a container that no process is left of when the daemon starts.

    *was_running*: it ran when the host went down, or waited for its next restart.
    """
    if auto_remove and was_started:
        return Remove()
    if not was_started:
        return Rest()
    match policy.name:
        case Restart.ALWAYS:
            return Again(Streak())
        case Restart.UNLESS_STOPPED if not stopped:
            return Again(Streak())
        case Restart.ON_FAILURE if was_running and _wants_again(policy, restarts, code):
            return Again(Streak())
    return Rest()


def _wants_again(policy: RestartPolicy, restarts: int, code: int) -> bool:
    match policy.name:
        case Restart.ALWAYS | Restart.UNLESS_STOPPED:
            return True
        case Restart.ON_FAILURE:
            within = not policy.attempts_max or restarts < policy.attempts_max
            return code != 0 and within
    return False
