"""What log agents count on in Docker's answers: each line has its own chunk and its own time.

Our files, nodes and clients keep lines together that were written at once, which is much cheaper.
So they are only taken apart here, on their way to other programs.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Iterable
from contextlib import aclosing
from dataclasses import replace
from io import BytesIO
from itertools import dropwhile, takewhile

from swarmlet.api.calls.exchange import Request
from swarmlet.api.containers.logoptions import LAST_MOMENT, LogOptions
from swarmlet.docker.multiplexing import split_frames
from swarmlet.docker.times import parse_nanoseconds
from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import NANOSECONDS
from swarmlet.runtime.logentries import Entries
from swarmlet.runtime.logfile import timestamp

#: No line is moved so far from its time in the file: one read of a pipe has 16,384 lines at most.
SPREAD_SECONDS = 0.001


def chunks_for(request: Request, *, terminal: bool) -> Callable[[bytes], Iterable[bytes]] | None:
    """How a piece of a log is cut into HTTP chunks: rsyslog drops all but the first frame of each.

    None for those who are known to read a stream of bytes, and for a log that is not followed:
    agents follow, and the chunks cost several times as much as the lines.
    """
    is_known = request.peer or request.is_of_own_cli or request.is_of_docker_cli
    if is_known or not request.query.flag("follow"):
        return None
    return BytesIO if terminal else split_frames


class LineTimes:
    """Sets the lines of one write a nanosecond apart, and holds `since` and `until` to those times.

    Stores such as InfluxDB keep one line for each time, and a reader goes on at the nanosecond
    after its last line. Lines are counted from the first that is read, so a tail that begins within
    a write has earlier times for it. Our own clients count lines instead (LogPlace).
    """

    def __init__(self, request: Request, options: LogOptions) -> None:
        edges = [request.query.nanoseconds(name) for name in ("since", "until")]
        self._since, self._until = (
            timestamp(min(at, LAST_MOMENT * NANOSECONDS)) if at > 0 else "" for at in edges
        )
        matters = options.timestamps or any(at % NANOSECONDS for at in edges)
        self._is_wanted = matters and not request.is_of_own_cli
        self._written, self._count = "", 0  # the last time in the file, and its lines so far
        #: What to ask of the file: with the write that `since` lies in.
        self.to_read = options
        if self._is_wanted:
            since = max(options.since - SPREAD_SECONDS, 0)
            self.to_read = replace(options, timestamps=True, since=since)

    async def of(
        self, log: AsyncGenerator[list[Entries], None]
    ) -> AsyncGenerator[list[Entries], None]:
        async with aclosing(log):
            async for piece in log:
                if self._is_wanted:
                    piece[:] = self._within(self._apart(piece))
                yield piece

    def _apart(self, piece: list[Entries]) -> list[Entries]:
        found: list[Entries] = []
        for stream, written, lines in piece:
            first = self._count if written == self._written else 0
            self._written, self._count = written, first + len(lines)
            times = _times_after(written, range(first, self._count))
            found += [(stream, at, [line]) for at, line in zip(times, lines, strict=True)]
        return found

    def _within(self, piece: list[Entries]) -> Iterable[Entries]:
        if self._since and (piece := list(dropwhile(lambda one: one[1] < self._since, piece))):
            self._since = ""  # from here on all count: clocks are set back
        return takewhile(lambda one: one[1] <= self._until, piece) if self._until else piece


def _times_after(written: str, steps: range) -> list[str]:
    """The times that are so many nanoseconds later."""
    if steps == range(1):
        return [written]
    try:
        start = parse_nanoseconds(written, "time")
    except SpecError:  # a damaged file
        return [written] * len(steps)
    fraction = start % NANOSECONDS
    if fraction + steps.stop > NANOSECONDS:
        return [timestamp(start + step) for step in steps]
    second = timestamp(start).partition(".")[0]  # once, since a log has millions of lines
    return [f"{second}.{fraction + step:09d}Z" for step in steps]
