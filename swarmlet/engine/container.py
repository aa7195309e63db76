"""One container of this host alone, as it is in memory: its record, and what is only observed."""

from __future__ import annotations

import enum
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import field

import trio

from swarmlet.engine.errors import Conflict, NoSuch
from swarmlet.engine.health.checker import HealthLog
from swarmlet.engine.lifecycle import FOLLOWING, Stage, Streak
from swarmlet.engine.records import ContainerRecord, PublishedPort
from swarmlet.engine.run import Run
from swarmlet.runtime.sessions import Session
from swarmlet.runtime.spec import File
from swarmlet.runtime.state import ContainerState
from swarmlet.util.records import dataclass
from swarmlet.util.waiting import Notifier

#: Seconds that a stop waits for a start, before it ends that start.
START_TIMEOUT = 5.0


class Phase(enum.StrEnum):
    """Docker's words for how a container is."""

    CREATED = "created"
    RUNNING = "running"
    PAUSED = "paused"
    RESTARTING = "restarting"
    REMOVING = "removing"
    EXITED = "exited"

    @property
    def runs(self) -> bool:
        return self in (Phase.RUNNING, Phase.PAUSED)


class Attacher:
    """A client that wants the streams of the next run; from now on, also before it waits.

    One that is *for_one_start* gets none if that start fails: its input is for no later run.
    """

    def __init__(self, container: Container, *, for_one_start: bool = False) -> None:
        self.for_one_start = for_one_start
        self._container = container
        self._session: Session | None = None
        self._ready = trio.Event()
        container.attachers.append(self)

    def give(self, session: Session | None) -> None:
        """None: no run will come."""
        self._session = session
        self._ready.set()

    async def wait(self) -> Session:
        """Raises NoSuch when the container is removed before it runs, or its one start fails."""
        await self._ready.wait()
        if self._session is None:
            raise NoSuch("container", self._container.name)
        return self._session

    async def aclose(self) -> None:
        """Give up the streams, or the place in line."""
        if self in self._container.attachers:
            self._container.attachers.remove(self)
        if self._session is not None:
            await self._session.aclose()


@dataclass(slots=True)
class Exit:
    """The end of one run, for those who wait for it: the record has only that of the last."""

    code: int | None = None


@dataclass(slots=True, eq=False)
class Container:
    """Owned by the engine.

    The holder of *lock* may change it and move it from stage to stage. The lock is never held for
    as long as a user takes, such as for an export: a call that works in its files is a visitor.
    """

    record: ContainerRecord
    find_state: Callable[[str], ContainerState | None]  # the supervisor's, as it is now
    stage: Stage = Stage.RESTING
    lock: trio.Lock = field(default_factory=trio.Lock)
    notifier: Notifier = field(default_factory=Notifier)  # notified at each change
    streak: Streak = field(default_factory=Streak)
    kill_at: float = float("inf")  # when the grace of a stop runs out
    stays_until: float = 0.0  # before that its end is noted only for a call that changes it
    is_up: bool = False  # its network is made: for itself, or for another one that shares it
    #: Of a run that only a boot or a restart has cut off. The next has them ahead of the mesh.
    had_ports: tuple[PublishedPort, ...] = ()
    exits: int = 0
    next_exit: Exit = field(default_factory=Exit)
    oom_kills_told: int = 0  # of this run
    error: str = ""
    fault: str = ""  # what went wrong here while it was handled, or why it is held back
    damage: str = ""  # why its record cannot be read: *record* stands in, and is never stored
    run: Run = field(init=False)
    attachers: list[Attacher] = field(default_factory=list)
    #: Secrets of a build's step, as files and as variables: in memory alone.
    files: tuple[File, ...] = ()
    variables: tuple[str, ...] = ()
    #: Calls that work in its files, and whether it rests while they write: then it must not start.
    visitors: dict[trio.CancelScope, bool] = field(default_factory=dict)
    _work: trio.CancelScope | None = None  # of the lock's holder, if it may be cancelled
    _preparation: trio.CancelScope | None = None
    _stops: list[float] = field(default_factory=list)  # the deadline of each stop that waits
    _removers: int = 0
    _restarters: int = 0
    _returners: int = 0
    _held_up: int = 0

    def __post_init__(self) -> None:
        self.run = Run(container=self.record.id)

    @property
    def id(self) -> str:
        return self.record.id

    @property
    def key(self) -> str:
        """What the boundary calls it."""
        return f"container/{self.id}"

    @property
    def name(self) -> str:
        return self.record.name

    @property
    def state(self) -> ContainerState | None:
        """What the supervisor knows of the present or the last run."""
        return self.find_state(self.record.id)

    @property
    def health(self) -> HealthLog:
        return self.run.health

    @property
    def runs(self) -> bool:
        """Whether its process runs, frozen or not."""
        state = self.state
        return self.stage is Stage.RUNNING and state is not None and state.status.running

    @property
    def rests(self) -> bool:
        """Whether nothing of it runs, or will by itself."""
        return self.stage in (Stage.RESTING, Stage.REMOVING, Stage.GONE)

    @property
    def is_starting(self) -> bool:
        return self.stage is Stage.STARTING

    @property
    def is_gone(self) -> bool:
        return self.stage is Stage.GONE

    @property
    def phase(self) -> Phase:
        match self.stage:
            case Stage.REMOVING | Stage.GONE:
                return Phase.REMOVING
            case Stage.RUNNING:
                state = self.state
                if state is not None and state.status.running:
                    return Phase(state.status.value)
                return Phase.RUNNING  # its end is not noted yet, nor what follows
            case Stage.WAITING:
                return Phase.RESTARTING
            case Stage.STARTING if self.streak.restarts:
                return Phase.RESTARTING
            case Stage.RESTING | Stage.STARTING if self._restarters:
                return Phase.RESTARTING
        return Phase.EXITED if self.record.started_at else Phase.CREATED

    @property
    def code(self) -> int:
        """How the last run ended; 0 if none has."""
        return self.record.ended.code if self.record.ended is not None else 0

    @property
    def started_at(self) -> float:
        state = self.state
        if self.runs and state is not None:
            return state.started_at
        return self.record.started_at

    @property
    def pid(self) -> int:
        state = self.state
        return state.pid if self.runs and state is not None else 0

    @property
    def seconds_up(self) -> float:
        state = self.state
        return state.seconds_up if state is not None else 0.0

    # Changing it.

    def require_record(self) -> None:
        """Raises Conflict if that is damaged."""
        if self.damage:
            raise Conflict(f"container {self.name} cannot be used: {self.damage}")

    def move(self, stage: Stage) -> None:
        """Go on to *stage*. The caller has the lock."""
        assert stage in FOLLOWING[self.stage], f"{self.id}: {self.stage} -> {stage}"
        self.stage = stage
        self.notifier.ring()

    def count_exit(self, code: int) -> None:
        self.exits += 1
        self.next_exit.code = code
        self.next_exit = Exit()

    def dismiss_attachers(self) -> None:
        """Its start has failed, or it is gone: tell those who would wait in vain."""
        for attacher in [one for one in self.attachers if one.for_one_start or self.is_gone]:
            self.attachers.remove(attacher)
            attacher.give(None)

    async def wait_until(self, holds: Callable[[], bool]) -> None:
        """Return when *holds*, or when it is gone."""
        while not (holds() or self.stage is Stage.GONE):
            await self.notifier.wait()

    @asynccontextmanager
    async def held(self, *, at_rest: bool = False) -> AsyncIterator[None]:
        """Hold the lock; with *at_rest*, once no visitor writes to the resting container."""
        while True:
            if at_rest:
                await self.wait_for_writer()
            async with self.lock:
                if not (at_rest and any(self.visitors.values())):
                    yield
                    return

    async def wait_for_start(self) -> None:
        """Return once it is not being started. Raises Conflict: a server may keep it for ever."""
        with trio.move_on_after(START_TIMEOUT):
            while self.is_starting:
                await self.notifier.wait_beyond(self.notifier.rung)
            return
        raise Conflict(
            f'cannot remove container "{self.name}": its start is under way: stop the container '
            "before removing or force remove"
        )

    @contextmanager
    def giving_way(self) -> Iterator[None]:
        """The work of the lock's holder. A forced removal cancels it, which raises NoSuch."""
        if self._removers or self.stage in (Stage.REMOVING, Stage.GONE):
            raise NoSuch("container", self.name)
        with trio.CancelScope() as scope:
            self._work = scope
            try:
                yield
            finally:
                self._work = None
        if scope.cancelled_caught:
            raise NoSuch("container", self.name)

    @contextmanager
    def preparing(self) -> Iterator[None]:
        """A part of a start that may wait for a server. A stop ends it, which raises Conflict."""
        with trio.CancelScope() as scope:
            self._preparation = scope
            self._limit_preparation()
            try:
                yield
            finally:
                self._preparation = None
        if scope.cancelled_caught:
            raise Conflict(f"container {self.name} was stopped before its start was done")

    @contextmanager
    def waiting(self) -> Iterator[Callable[[str], None]]:
        """Give a way to show what it waits for, until the block ends."""
        before = self.fault
        try:
            yield lambda text: setattr(self, "fault", text)
        finally:
            self.fault = before

    @contextmanager
    def stopping(self) -> Iterator[None]:
        """Within the block a stop waits for the lock, which starts may have before it."""
        deadline = trio.current_time() + START_TIMEOUT
        self._stops.append(deadline)
        self._limit_preparation()
        try:
            yield
        finally:
            self._stops.remove(deadline)
            self._limit_preparation()

    def _limit_preparation(self) -> None:
        if self._preparation is not None:
            self._preparation.deadline = min(self._stops, default=float("inf"))

    @contextmanager
    def restarted(self) -> Iterator[None]:
        """Within the block it is not shown as exited, or a client that follows it would leave."""
        self._restarters += 1
        try:
            yield
        finally:
            self._restarters -= 1

    @property
    def returns(self) -> bool:
        return self._returners > 0

    @contextmanager
    def returning(self) -> Iterator[None]:
        """Within the block it is ended only to be started again: `--rm` does not remove it."""
        self._returners += 1
        try:
            yield
        finally:
            self._returners -= 1

    @property
    def is_condemned(self) -> bool:
        return self._removers > 0

    @contextmanager
    def condemned(self) -> Iterator[None]:
        """Mark it for removal: calls that work on it are cancelled, and new ones refused."""
        self._removers += 1
        self.turn_out()
        if self._work is not None:
            self._work.cancel()
        try:
            yield
        finally:
            self._removers -= 1

    # Its files.

    def admit(self, *, writes: bool) -> trio.CancelScope:
        """Note a visitor, who enters the scope at once and leaves by `part`. Under the lock."""
        scope = trio.CancelScope()
        self.visitors[scope] = writes and not self.runs
        return scope

    def part(self, visitor: trio.CancelScope) -> None:
        del self.visitors[visitor]
        self.notifier.ring()

    async def wait_for_writer(self) -> None:
        """Return when no visitor writes to the resting container."""
        self._held_up += 1
        try:
            await self.wait_until(lambda: not any(self.visitors.values()))
        finally:
            self._held_up -= 1

    @property
    def is_held_up(self) -> bool:
        """Whether a start, a removal or another copy waits for a visitor that writes."""
        return self._held_up > 0

    def turn_out(self) -> None:
        """Cancel the calls that work in its files."""
        for visitor in self.visitors:
            visitor.cancel()
