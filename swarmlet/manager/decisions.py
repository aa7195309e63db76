"""What the manager's pure roles decide; changes.py turns decisions into guarded changes.

Pure.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator
from itertools import cycle
from typing import Protocol, TypeAlias

from swarmlet.model import (
    Config,
    Desired,
    Node,
    NodeId,
    Object,
    Outcome,
    Secret,
    Service,
    Task,
    UpdateStatus,
)
from swarmlet.util.records import dataclass

#: Work that takes long: it pauses after every few milliseconds, so that others may have their turn.
type Steps[T] = Generator[None, None, T]
#: Tasks that are looked at, or made, in one step.
TASKS_A_STEP = 1000
#: To read a service's spec takes as long as a look at so many tasks.
TASKS_FOR_A_SERVICE = 10
_PAUSES: tuple[tuple[None, ...], ...] = ((),) * (TASKS_A_STEP - 1) + ((None,),)


class Attempt(Protocol):
    """How a role handles one object after the other, so that none stops the others.

    Runs *work*, which concerns *row* alone. If that fails, the answer is None, and the failure is
    the object's own (errorboundary.py).
    """

    def __call__[T](self, row: Object, work: Callable[[], T]) -> T | None: ...


def straight[T](row: Object, work: Callable[[], T]) -> T:
    """An Attempt without a boundary: a failure goes to the caller."""
    return work()


def paced[T](items: Iterable[T]) -> Iterator[tuple[T, Iterable[None]]]:
    """Give each item with what to `yield from` before it: a pause for one in TASKS_A_STEP."""
    return zip(items, cycle(_PAUSES))


def at_once[T](steps: Steps[T]) -> T:
    """Return what *steps* return, without the pauses in which others may have their turn."""
    while True:
        try:
            next(steps)
        except StopIteration as end:
            result: T = end.value
            return result


def attempt_steps[T](attempt: Attempt, row: Object, steps: Steps[T]) -> Steps[T | None]:
    """Attempt each of the *steps*, which concern *row* alone; None if one fails."""

    def step() -> list[T]:
        try:
            next(steps)
        except StopIteration as end:
            return [end.value]
        return []

    while (results := attempt(row, step)) == []:
        yield
    return results[0] if results else None


@dataclass(frozen=True, slots=True, kw_only=True)
class NewTask:
    """Create a task of *service* in *slot*, or of a global service for *only_node*."""

    service: Service
    slot: int = 0
    only_node: NodeId = NodeId("")
    desired: Desired = Desired.RUNNING
    not_before: float = 0.0
    attempt: int = 0
    spec_version: int = 0  # 0: the service's


@dataclass(frozen=True, slots=True)
class SetDesired:
    task: Task
    desired: Desired


@dataclass(frozen=True, slots=True)
class Adopt:
    """The task is what the present version of *service* would make: it counts as one of that."""

    task: Task
    service: Service


@dataclass(frozen=True, slots=True)
class Place:
    task: Task
    node: NodeId
    host_ports: tuple[int, ...] = ()


@dataclass(frozen=True, slots=True)
class End:
    """The task ended for good: what its agent reported becomes part of the log."""

    task: Task
    outcome: Outcome


@dataclass(frozen=True, slots=True)
class SetUpdate:
    service: Service
    status: UpdateStatus


@dataclass(frozen=True, slots=True)
class RollBack:
    """Go back to the spec before this one."""

    service: Service
    reason: str
    blames_hosts: bool = False  # this version has taken some down


@dataclass(frozen=True, slots=True)
class Run:
    """Run the job, whose schedule says so, once more."""

    service: Service
    due_at: float


@dataclass(frozen=True, slots=True)
class Connect:
    """Give the node its address on the ingress network."""

    node: Node


@dataclass(frozen=True, slots=True)
class Attach:
    """Give the task, which is placed already, an address on the ingress network."""

    task: Task


@dataclass(frozen=True, slots=True)
class Relist:
    """Let users see a secret or config again that they had removed."""

    row: Secret | Config


@dataclass(frozen=True, slots=True)
class Store:
    """Write *row* as it is."""

    row: Object


@dataclass(frozen=True, slots=True)
class Forget:
    row: Object


Decision: TypeAlias = (
    NewTask
    | SetDesired
    | Adopt
    | Place
    | Attach
    | End
    | SetUpdate
    | RollBack
    | Run
    | Connect
    | Relist
    | Store
    | Forget
)


class Decisions(list[Decision]):
    """Decisions in order, and when to look again though nothing has happened."""

    def __init__(self, decisions: Iterable[Decision] = ()) -> None:
        super().__init__(decisions)
        self.wake_at: float | None = None

    def wake(self, at: float) -> None:
        self.wake_at = at if self.wake_at is None else min(at, self.wake_at)

    def add(self, other: Decisions | None) -> None:
        """Add what was decided of one object; None: that failed."""
        if other is None:
            return
        self.extend(other)
        if other.wake_at is not None:
            self.wake(other.wake_at)
