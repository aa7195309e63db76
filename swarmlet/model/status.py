"""Status: what is seen of a thing, as opposed to what is wanted of it.

Pure. Observations live in the memory of the leader, are reported by the agents and are rebuilt
after a leader change; they never enter the log.
"""

from __future__ import annotations

import enum
from collections.abc import Sequence

from swarmlet.util.records import dataclass


class TaskState(enum.IntEnum):
    """Life of a task; it only ever moves forward. Swarm's names and numbers."""

    NEW = 0
    PENDING = 64
    ASSIGNED = 192
    ACCEPTED = 256
    PREPARING = 320
    READY = 384
    STARTING = 448
    RUNNING = 512
    COMPLETE = 576
    SHUTDOWN = 640
    FAILED = 704
    REJECTED = 768
    REMOVE = 800
    ORPHANED = 832

    @property
    def is_terminal(self) -> bool:
        return self > TaskState.RUNNING


#: How many ends of one task its node remembers, each with the container's log.
ENDS_KEPT = 3


@dataclass(frozen=True, slots=True, kw_only=True)
class End:
    """How a container of a task ended that its node has replaced, or is about to."""

    attempt: int  # which of the task's containers it was, from 0 on
    at: float
    container: str = ""
    exit_code: int | None = None  # None: not known
    error: str = ""
    last_words: str = ""  # the last line that it wrote
    by_hand: bool = False  # a user ended it


@dataclass(frozen=True, slots=True, kw_only=True)
class Observation:
    """What an agent last said of a task.

    *ready* is what load balancers and updates look at: running, and healthy if it has a health
    check. *attempt* counts local restarts; *ends* has the last of them, oldest first. *restarts_at*
    is when the next one is due, while the task waits for it. *opening*: it runs, and is not ready
    only because a hook runs or nothing listens yet on its ports. *listens*: on how many TCP ports,
    where neither its service nor its image names one; None: not counted, or too early to say.
    *ipv6_ports*: at which of its ports, such as "80/tcp", it takes IPv6 clients by the ingress
    network; None: too early to say. *held*: the most seconds for which it was ready, and then no
    longer; None: its node has not watched it from the start, or is of a release before 1.0.0.
    *ready_at*: when it became ready, by its node's monotonic clock (Hello.monotonic); None: it is
    not ready, or its node cannot tell.
    """

    state: TaskState
    at: float = 0.0
    message: str = ""
    error: str = ""
    exit_code: int | None = None
    container: str = ""
    pid: int = 0
    ready: bool = False
    attempt: int = 0
    log_tail: tuple[str, ...] = ()
    ends: tuple[End, ...] = ()
    restarts_at: float = 0.0
    opening: bool = False
    listens: int | None = None
    ipv6_ports: tuple[str, ...] | None = ()
    held: float | None = None
    ready_at: float | None = None

    @property
    def losses(self) -> int:
        """How many of its last containers were lost with their host: those have no exit code."""
        return sum(end.exit_code is None for end in self.ends)


def last_words(log_tail: Sequence[str]) -> str:
    """The last line that says something: most often it says why a program ended."""
    return next((line.strip() for line in reversed(log_tail) if line.strip()), "")


class Connection(enum.StrEnum):
    """How the leader sees a node's session."""

    UNKNOWN = "unknown"  # a new leader has not heard of it yet
    READY = "ready"
    DISCONNECTED = "disconnected"
