"""Waiting for the first of several things, for a value that changes and for long work in a thread;
and why a wait failed."""

from __future__ import annotations

import resource
import threading
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from contextlib import asynccontextmanager
from functools import partial
from weakref import WeakValueDictionary

import trio

#: Threads for long work: as many as begin at once, the seconds after which one more does if none
#: has ended, and the most.
LONG_AT_ONCE, LONG_TIMEOUT, LONG_MAX = 8, 0.05, 256
#: Tasks of a crowd that go on in one round of the loop.
CROWD_AT_ONCE = 16
#: Of tcp(7).
TCP_NOTSENT_LOWAT = 25


class Stopped(Exception):
    """The caller does not wait for this work any more."""


async def run_long[T](work: Callable[[], T]) -> T:
    """Run *work* in a thread. It may take minutes, as to copy or remove what a container wrote.

    Forty such jobs would fill trio's own pool, which every start of a container needs.
    """
    return await _long.run(work)


async def run_stoppable[T](
    work: Callable[[Callable[[], None]], T], limiter: trio.CapacityLimiter | None = None
) -> T:
    """Run *work* in a thread, which ends soon after a cancellation.

    It is given a function to call now and then, from any thread, that raises Stopped. With a
    *limiter* of its threads the caller does not wait for that: *work* may hang where it does not
    call the function.
    """
    stopped = threading.Event()
    results: list[T] = []
    failures: list[Exception] = []

    def go_on() -> None:
        if stopped.is_set():
            raise Stopped

    async def watch() -> None:
        try:
            await trio.sleep_forever()
        finally:
            stopped.set()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch)
        try:
            run: Callable[[Callable[[], T]], Awaitable[T]] = run_long
            if limiter is not None:
                run = partial(trio.to_thread.run_sync, limiter=limiter, abandon_on_cancel=True)
            results.append(await run(partial(work, go_on)))
        except Exception as exc:
            failures.append(exc)
        nursery.cancel_scope.cancel()
    if failures:
        raise failures[0]
    return results[0]


async def wait_any(waits: Iterable[Callable[[], Awaitable[object]]]) -> None:
    """Return as soon as one of *waits* does; the others are cancelled."""
    async with trio.open_nursery() as nursery:

        async def wait(one: Callable[[], Awaitable[object]]) -> None:
            await one()
            nursery.cancel_scope.cancel()

        for one in waits:
            nursery.start_soon(wait, one)


async def run_unless[T](
    work: Callable[[], Awaitable[T]],
    is_pointless: Callable[[], bool],
    *,
    every: float,
    after: float = 0.0,
) -> T:
    """Return what *work* does, or cancel it and raise Stopped once it *is_pointless*.

    That is checked *every* so many seconds, but not in the first *after*.
    """

    async def poll() -> None:
        await trio.sleep(max(after, every))
        while not is_pointless():  # noqa: ASYNC110
            await trio.sleep(every)

    return await run_until(work, poll)


async def run_until[T](
    work: Callable[[], Awaitable[T]], wait: Callable[[], Awaitable[object]]
) -> T:
    """Return what *work* does, or cancel it and raise Stopped once *wait* returns."""
    failure: Exception = Stopped()

    async def watch() -> None:
        await wait()
        nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch)
        try:
            return await work()
        except Exception as exc:
            failure = exc  # raised outside, so that it is not in a group
        finally:
            nursery.cancel_scope.cancel()
    raise failure


async def for_each[T](
    items: Iterable[T], work: Callable[[T], Awaitable[object]], *, at_once: int
) -> None:
    """Do *work* for each item, *at_once* of them at a time, in their order.

    The first failure ends all and is raised by itself, not in a group.
    """
    failures: list[Exception] = []
    free = trio.Semaphore(at_once)

    async def do(item: T) -> None:
        try:
            await work(item)
        except Exception as exc:
            failures.append(exc)
            nursery.cancel_scope.cancel()
        finally:
            free.release()

    async with trio.open_nursery() as nursery:
        for item in items:
            await free.acquire()
            nursery.start_soon(do, item)
    if failures:
        raise failures[0]


async def sleep_about(seconds: float) -> None:
    """Sleep between two polls, until a whole second of Trio's clock; *seconds* is at least one.

    Waking an idle process costs more than most polls do. So they all wake it at the same moment.
    """
    await trio.sleep_until(round(trio.current_time() + seconds))


def leaf_of(failure: BaseException) -> BaseException:
    """Return the failure that a group is about."""
    while isinstance(failure, BaseExceptionGroup):
        failure = failure.exceptions[0]
    return failure


def limit_unsent() -> None:
    """Keep the kernel's queue of each TCP stream short that this process makes from now on.

    On a slow link a heartbeat waits behind all that is in it. Trio sees to that in SocketStream,
    but only where Python knows the option's name, and conda's does not.
    """
    vars(trio.socket).setdefault("TCP_NOTSENT_LOWAT", TCP_NOTSENT_LOWAT)


def run_program(work: Callable[..., Awaitable[None]], *arguments: object) -> None:
    """Run *work* as trio.run does; what it raises is the failure, and no group around it.

    The limit on open files is raised: a shell or systemd gives 1,024, and each client takes two.
    """
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    limit_unsent()
    try:
        trio.run(work, *arguments)
    except BaseExceptionGroup as group:
        raise leaf_of(group) from None


class Batcher[K, V]:
    """Does in one batch what several ask for at the same time.

    A caller that comes while *work* runs is in the next batch, with all that came meanwhile.
    """

    def __init__(self, work: Callable[[set[K]], Awaitable[Mapping[K, V]]]) -> None:
        self._work = work
        self._lock = trio.Lock()
        self._next = _Batch[K, V]()

    async def ask(self, keys: Iterable[K]) -> Mapping[K, V]:
        """Return what *work* has found, for all keys of that batch."""
        mine = self._next
        mine.keys |= set(keys)
        async with self._lock:
            if mine.found is None:  # not done yet, or the task that began was cancelled
                if self._next is mine:
                    self._next = _Batch()
                mine.found = await self._work(mine.keys)
        return mine.found


class _Batch[K, V]:
    def __init__(self) -> None:
        self.keys: set[K] = set()
        self.found: Mapping[K, V] | None = None


class Turns:
    """One at a time for each key. A lock that no task holds or waits for is dropped."""

    def __init__(self) -> None:
        self._locks = WeakValueDictionary[str, trio.Lock]()
        #: How many turns have ended, of any key.
        self.ended = 0

    def is_taken(self, key: str) -> bool:
        lock = self._locks.get(key)
        return lock is not None and lock.locked()

    @asynccontextmanager
    async def take(self, key: str) -> AsyncIterator[None]:
        async with self._locks.setdefault(key, trio.Lock()):
            try:
                yield
            finally:
                self.ended += 1


class FairSemaphore:
    """Lets *count* tasks in at a time. The groups that wait take turns, however large each is."""

    def __init__(self, count: int) -> None:
        self._free = count
        self._lines: dict[str, deque[trio.Event]] = {}  # the next group first

    @property
    def is_crowded(self) -> bool:
        return bool(self._lines)

    @asynccontextmanager
    async def take(self, group: str) -> AsyncIterator[None]:
        mine = trio.Event()
        if self._free:
            self._free -= 1
            mine.set()
        else:
            self._lines.setdefault(group, deque()).append(mine)
        try:
            await mine.wait()
            yield
        finally:
            if not mine.is_set():  # cancelled in the line
                self._lines[group].remove(mine)
                if not self._lines[group]:
                    del self._lines[group]
            elif self._lines:
                first = next(iter(self._lines))
                line = self._lines.pop(first)
                line.popleft().set()
                if line:
                    self._lines[first] = line
            else:
                self._free += 1

    async def begin(self, group: str, work: Callable[[], Awaitable[object]], held: float) -> None:
        """Do *work* in a turn. If it takes more than *held* seconds, it goes on without one."""

        async def hold(task_status: trio.TaskStatus[None]) -> None:
            async with self.take(group):
                task_status.started()
                await trio.sleep(held)

        async with trio.open_nursery() as nursery:
            await nursery.start(hold)
            await work()
            nursery.cancel_scope.cancel()


class Rounds:
    """Spreads work over the rounds of the loop: each lets in about *room* of it, in order."""

    def __init__(self, room: int) -> None:
        self._room = room
        self._lines = trio.lowlevel.RunVar[_Line | None]("line for a round", None)

    async def wait(self, size: int = 1) -> None:
        """Return when it is the turn of work of *size*. Small ones share a place in the line."""
        if (line := self._lines.get()) is None:
            self._lines.set(line := _Line())
        if size <= line.room and not line.last.is_set():
            line.room -= size
            await line.last.wait()
            return
        line.last = mine = trio.Event()
        line.room = self._room - size
        try:
            async with line.places:  # a checkpoint; the next in line wakes in the round after this
                pass
        finally:
            mine.set()


class _Line:
    def __init__(self) -> None:
        self.places = trio.Lock()
        self.last = trio.Event()  # set when the last place has its turn
        self.room = 0  # in that place


_crowd = Rounds(CROWD_AT_ONCE)


async def wait_in_crowd() -> None:
    """For a task that may have woken with thousands of others: a few go on in each round.

    Each step of another request waits for a whole round, and so do the heartbeats of a leader.
    """
    await _crowd.wait()


class Notifier:
    """Wakes all waiting tasks. *rung* counts, so that a ring between look and wait is not lost."""

    def __init__(self) -> None:
        self.rung = 0
        self._event = trio.Event()

    def ring(self) -> None:
        self.rung += 1
        self._event.set()
        self._event = trio.Event()

    async def wait_beyond(self, rung: int) -> None:
        """Return once it has been rung more often than *rung* times."""
        if self.rung > rung:
            await trio.lowlevel.checkpoint()
        while self.rung <= rung:
            await self._event.wait()

    async def wait(self) -> None:
        """Return at the next ring: for a task that has just looked, with no checkpoint since."""
        await self._event.wait()


class _GrowingPool:
    """Few threads while jobs are short; when they are long, a short one still gets its own soon."""

    def __init__(self) -> None:
        self._threads = trio.CapacityLimiter(LONG_MAX)
        self._line = trio.lowlevel.ParkingLot()
        self._running = 0

    async def run[T](self, work: Callable[[], T]) -> T:
        if self._running >= LONG_AT_ONCE:
            # Each has a deadline of its own: to pass one on along the line would take a turn of the
            # loop for each, and turns are long when hundreds wait.
            with trio.move_on_after(LONG_TIMEOUT * (len(self._line) + 1)):
                await self._line.park()
        self._running += 1
        try:
            return await trio.to_thread.run_sync(work, limiter=self._threads)
        finally:
            self._running -= 1
            self._line.unpark()


_long = _GrowingPool()
