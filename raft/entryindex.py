"""The index of the log on disk: which frame has the newest version of which entry.

Pure. 16 bytes for each frame, so that all entries but the newest may leave the memory.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from dataclasses import dataclass, field
from typing import Final, NamedTuple

#: Bytes of a log that are read at a time.
READ_BYTES: Final = 1 << 20


class Stretch(NamedTuple):
    """A part of a segment, and the frames in it that have entries."""

    segment: str
    offset: int
    size: int
    #: Of each frame its offset, and the [first, end) of its entries that count.
    frames: list[tuple[int, int, int]]


def _numbers() -> array[int]:
    return array("Q")


@dataclass(slots=True)
class _Segment:
    """The frames of one segment: the first index of each, and its offset."""

    name: str
    firsts: array[int] = field(default_factory=_numbers)
    offsets: array[int] = field(default_factory=_numbers)
    end: int = 0  # the offset behind them


class EntryIndex:
    """Frames in the order of their entries; together they hold a log without a gap."""

    def __init__(self) -> None:
        self._segments: list[_Segment] = []
        self._end = 0  # the index behind the last entry

    def put(self, segment: str, span: tuple[int, int], first: int, count: int) -> None:
        """Note that the frame at *span* has the newest entries, in place of those from *first*."""
        for older in reversed(self._segments):
            if older.firsts and older.firsts[-1] < first:
                break
            kept = bisect_left(older.firsts, first)
            del older.firsts[kept:], older.offsets[kept:]
        if not self._segments or self._segments[-1].name != segment:
            self._segments.append(_Segment(segment))
        newest, (offset, end) = self._segments[-1], span
        # A frame may hold several writes, of which one goes on where another ended.
        if not newest.offsets or newest.offsets[-1] != offset:
            newest.firsts.append(first)
            newest.offsets.append(offset)
        newest.end, self._end = end, first + count

    def clear(self) -> None:
        """Forget all: a snapshot stands for it."""
        self._segments = []

    def forget(self, segment: str) -> None:
        """Forget a segment that is removed."""
        self._segments = [found for found in self._segments if found.name != segment]

    def find(self, index: int, bytes_max: int = READ_BYTES) -> Stretch | None:
        """Return where entry *index* is, and what follows it, of about *bytes_max*."""
        end = self._end
        for segment in reversed(self._segments):
            firsts, offsets = segment.firsts, segment.offsets
            if firsts and firsts[0] <= index < end:
                start = bisect_right(firsts, index) - 1
                stop = max(start + 1, bisect_right(offsets, offsets[start] + bytes_max))
                ends = [*firsts[start + 1 : stop + 1], end]
                frames = list(zip(offsets[start:stop], firsts[start:stop], ends, strict=False))
                behind = offsets[stop] if stop < len(offsets) else segment.end
                return Stretch(segment.name, offsets[start], behind - offsets[start], frames)
            if firsts:
                end = firsts[0]
        return None

    def index_before(self, index: int, bytes_max: int) -> int:
        """Return the index from which on the log up to *index* takes about *bytes_max*."""
        for segment in reversed(self._segments):
            firsts, offsets = segment.firsts, segment.offsets
            if not firsts or firsts[0] > index:
                continue
            position = bisect_right(firsts, index)
            behind = offsets[position] if position < len(offsets) else segment.end
            if behind - offsets[0] > bytes_max:
                within = min(bisect_left(offsets, behind - bytes_max), position - 1)
                return firsts[within]
            bytes_max -= behind - offsets[0]
            index = firsts[0]
        return index
