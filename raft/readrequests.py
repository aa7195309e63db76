"""The linearizable reads of this server's callers, and the rounds that confirm them.

Reads that come in one turn share a round. A request or its answer may get lost with a message or a
leader, so it is repeated until no caller waits for it any more.
"""

from __future__ import annotations

import math
import struct
from dataclasses import dataclass, field
from typing import Final

import trio

from raft.core import Raft

#: Rounds under way at a time. Reads that come meanwhile gather for the next one and share its cost;
#: two rounds keep all servers busy.
ROUNDS_MAX: Final = 2
#: Seconds that the quickest followers may take to confirm a read before all others are asked, too.
HURRY: Final = 0.01
_NUMBER: Final = struct.Struct("<Q")


@dataclass(slots=True)
class Read:
    """Callers whose reads one round confirms; *index* is 0 until it has."""

    asked_at: float = 0.0
    waiting: set[trio.Event] = field(default_factory=set)
    index: int = 0
    hurry_at: float = math.inf


class ReadRequests:
    """Owns the reads that are under way, and the one that gathers.

    Args:
        number: the first read's number. Those of an earlier run must not be used again: an old
            answer would match.
    """

    def __init__(self, core: Raft, number: int) -> None:
        self._core = core
        self._number = number
        self._under_way: dict[int, Read] = {}
        self._next: Read | None = None

    def __bool__(self) -> bool:
        """Something is under way."""
        return bool(self._under_way)

    def join(self) -> Read:
        """Return the read that is asked next."""
        if self._next is None:
            self._next = Read()
        return self._next

    @property
    def may_begin(self) -> bool:
        return self._next is not None and len(self._under_way) < ROUNDS_MAX

    def begin(self) -> None:
        read, self._next = self._next, None
        assert read is not None
        self._number += 1
        self._under_way[self._number] = read
        self._ask(self._number, read)

    def _ask(self, number: int, read: Read) -> None:
        read.asked_at = trio.current_time()
        read.hurry_at = read.asked_at + HURRY
        self._core.read_index(_NUMBER.pack(number))

    def answer(self, context: bytes, index: int) -> None:
        """Wake the callers whose read has *context*, if it is one of this server's."""
        if len(context) != _NUMBER.size:
            return
        read = self._under_way.pop(_NUMBER.unpack(context)[0], None)
        if read is not None:
            read.index = index
            for event in read.waiting:
                event.set()

    def ask_again(self, *, asked_before: float) -> None:
        """Under the same numbers: on a long line each answer comes after the next request.

        Any of them will do, since no caller joins a read that has been asked.
        """
        for number in [n for n, read in self._under_way.items() if read.asked_at < asked_before]:
            if (read := self._under_way[number]).waiting:
                self._ask(number, read)
            else:
                del self._under_way[number]

    @property
    def hurry_at(self) -> float:
        """When hurry() is due."""
        return min([read.hurry_at for read in self._under_way.values()], default=math.inf)

    def hurry(self, now: float) -> None:
        """Ask all followers about reads that the quickest have not confirmed in time."""
        late = [read for read in self._under_way.values() if read.hurry_at <= now]
        if late:
            self._core.hurry_reads()
        for read in late:
            read.hurry_at = math.inf
