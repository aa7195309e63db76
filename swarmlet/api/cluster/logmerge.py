"""Merges the lines of many logs by their timestamps. Trio.

A line costs the same however many sources are silent: those that have news say so. Hundreds
of sources wait with a piece each, so a piece stays the bytes that it came as until its turn.
"""

from __future__ import annotations

import heapq
import math
from collections import OrderedDict, deque
from collections.abc import Callable, Iterable
from typing import TypeAlias

import trio

from swarmlet.docker.multiplexing import LogPlace
from swarmlet.model import Task
from swarmlet.runtime.logs.entries import Entries
from swarmlet.util.waiting import wait_in_crowd

#: Makes the lines of a part of a piece, when the merge has none left of their source.
Part: TypeAlias = Callable[[], Iterable[Entries]]

#: Parts that are made in one round of the loop, at most.
PARTS_AT_ONCE = 32


class Source:
    """What one container of a task wrote, in its order; it comes in pieces.

    Its node knows what is asked for as *id_*: the task, or one of the containers that it had. With
    a *name* it is the sidecar of that name.
    """

    def __init__(self, task: Task, id_: str, name: str = "") -> None:
        self.task = task
        self.id = id_
        self.name = name
        self.is_over = False
        self.sent_at = math.inf  # when its last piece came; infinite while one does
        self.on_news: Callable[[Source], None] = lambda _: None
        self.write: Callable[[Entries], bytes] = lambda entries: b"".join(entries[2])
        self.lines: deque[Entries] = deque()  # that were not merged yet
        self.place = LogPlace()  # what its node has sent
        self._parts: deque[Part] = deque()
        self._sender = trio.lowlevel.ParkingLot()
        self._is_closed = False

    async def send(self, *parts: Part) -> None:
        """Return when the merge has made the last of *parts*: then it is worth reading on."""
        self.sent_at = math.inf
        self._parts.extend(parts)
        self.on_news(self)  # which is looked into no sooner than this task waits
        await self._sender.park()
        self.sent_at = trio.current_time()

    def close(self) -> None:
        self._is_closed = True
        self.on_news(self)

    def take_ready(self) -> None:
        """Take the next lines if they are here already, or learn that there are none."""
        while self._parts and not self.lines:
            self.lines.extend(self._parts.popleft()())
        if not self._parts:
            self._sender.unpark()
        self.is_over = self._is_closed and not self.lines


class Merge:
    """The lines of many sources by time; used by one task: take() all there is, then wait().

    With infinite *time_limit* a line is given out when no source can have an older one; else when
    the sources that have none have sent none for so long.
    """

    def __init__(self, *, time_limit: float) -> None:
        self._time_limit = time_limit
        #: A heap of the sources that have lines, by the time of those and the order of add().
        self._heads: list[tuple[str, int, Source]] = []
        #: The others that are not over, with that order.
        self._empty: dict[Source, int] = {}
        #: Those of them that may still have the oldest line, and until when.
        self._awaited: OrderedDict[Source, float] = OrderedDict()
        #: Those of them that are worth a look.
        self._news: set[Source] = set()
        self._added = 0
        self._more = trio.Event()
        self._closed = False

    def __len__(self) -> int:
        """How many sources are not over, as far as take() saw."""
        return len(self._heads) + len(self._empty)

    def add(self, source: Source) -> None:
        source.on_news = self._note
        self._empty[source] = self._added
        self._added += 1
        self._awaited[source] = trio.current_time() + self._time_limit
        self._note(source)

    def close(self) -> None:
        """No source will be added any more."""
        self._closed = True
        self._more.set()

    def _note(self, source: Source) -> None:
        if source in self._empty:
            self._news.add(source)
            self._more.set()

    def take(self, bytes_max: int) -> list[bytes]:
        """Return the oldest lines as far as it is certain that they are, about *bytes_max*."""
        heads, taken, parts = self._heads, [], PARTS_AT_ONCE
        while bytes_max > 0:
            if self._news or self._awaited:
                parts = self._look(parts)
            if self._news or self._awaited or not heads:
                break
            while bytes_max > 0:  # all that is done for each line
                _, place, source = heads[0]
                lines = source.lines
                text = source.write(lines.popleft())
                taken.append(text)
                bytes_max -= len(text)
                if not lines:
                    heapq.heappop(heads)
                    self._await(source, place)
                    break
                heapq.heapreplace(heads, (lines[0][1], place, source))
        return taken

    def _await(self, source: Source, place: int) -> None:
        self._empty[source] = place
        self._awaited[source] = min(source.sent_at, trio.current_time()) + self._time_limit
        self._news.add(source)

    def _look(self, parts: int) -> int:
        """Take the news of so many sources at most; return how many more it could have been."""
        while self._news and parts:
            parts -= 1
            source = self._news.pop()
            source.take_ready()
            if source.lines or source.is_over:
                place = self._empty.pop(source)
                self._awaited.pop(source, None)
                if source.lines:
                    heapq.heappush(self._heads, (source.lines[0][1], place, source))
        now = trio.current_time()
        while self._awaited and next(iter(self._awaited.values())) <= now:
            self._awaited.popitem(last=False)
        return parts

    async def wait(self) -> bool:
        """Wait until take() may have more; False when all sources are over and none can come."""
        if not self and self._closed:
            return False
        if self._news:
            await trio.lowlevel.checkpoint()
        else:
            self._more = trio.Event()
            until = next(iter(self._awaited.values()), -math.inf) if self._heads else math.inf
            with trio.move_on_at(until):
                await self._more.wait()
            await wait_in_crowd()
        return True
