"""What log agents count on in Docker's answers: each line has its own chunk and its own time.

Our files, nodes and clients keep lines together that were written at once, which is much cheaper.
So they are only taken apart here, on their way to other programs.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import AsyncGenerator, Callable, Iterable, Iterator, Mapping
from contextlib import aclosing
from dataclasses import replace
from io import BytesIO

from swarmlet.docker.times import parse_nanoseconds
from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import NANOSECONDS
from swarmlet.http.exchange import Request
from swarmlet.runtime.logs.entries import Entries
from swarmlet.runtime.logs.jsonfile import timestamp
lazy from swarmlet.api.containers.logoptions import LAST_MOMENT, LogOptions, write_details
lazy from swarmlet.docker.multiplexing import split_frames

#: No line is moved so far from its time in the file: one read of a pipe has 16,384 lines at most.
SPREAD_SECONDS = 0.001


def chunks_for(request: Request, *, terminal: bool) -> Callable[[bytes], Iterable[bytes]] | None:
    """How a piece of a log is cut into HTTP chunks: rsyslog drops all but the first frame of each.

    None for those who are known to read a stream of bytes, and for a log that is not followed:
    agents follow, and the chunks cost as much as the lines.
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
            timestamp(min(at, LAST_MOMENT * NANOSECONDS)).encode() if at > 0 else b""
            for at in edges
        )
        matters = options.timestamps or any(at % NANOSECONDS for at in edges)
        self._is_wanted = matters and not request.is_of_own_cli
        self._written, self._count = "", 0  # the last time in the file, and its lines so far
        #: What to ask of the file: with the write that `since` lies in.
        self.to_read = options
        #: What is left for the writer: where each line has its own time, `of` puts that in front.
        self.to_write = options
        self._is_timed = options.timestamps
        if self._is_wanted:
            since = max(options.since - SPREAD_SECONDS, 0)
            self.to_read = replace(options, timestamps=True, since=since)
            if self._is_timed:
                self.to_write = replace(options, timestamps=False, details=False)

    async def of(
        self, log: AsyncGenerator[list[Entries]], details: Mapping[str, str]
    ) -> AsyncGenerator[list[Entries]]:
        after_time = b" " + write_details(details) if self.to_read.details else b" "
        async with aclosing(log):
            async for piece in log:
                if self._is_wanted:
                    piece[:] = self._apart(piece, after_time)
                yield piece

    def _apart(self, piece: list[Entries], after_time: bytes) -> Iterator[Entries]:
        for stream, written, lines in piece:
            first = self._count if written == self._written else 0
            self._written, self._count = written, first + len(lines)
            times = _times_after(written, first, self._count)
            if self._since or self._until:
                within = self._within(times)
                times, lines = times[within], lines[within]
            if self._is_timed:
                lines = list(map(after_time.join, zip(times, lines, strict=True)))
            if lines:
                yield stream, written, lines

    def _within(self, times: list[bytes]) -> slice:
        start = bisect_left(times, self._since)
        if start < len(times):
            self._since = b""  # from here on all count: clocks are set back
        return slice(start, bisect_right(times, self._until) if self._until else None)


def _times_after(written: str, first: int, stop: int) -> list[bytes]:
    """The times from *first* nanoseconds later, up to *stop* nanoseconds later and without that."""
    if (first, stop) == (0, 1):
        return [written.encode()]
    try:
        start = parse_nanoseconds(written, "time")
    except SpecError:  # a damaged file
        return [written.encode()] * (stop - first)
    fraction = start % NANOSECONDS
    if fraction + stop > NANOSECONDS:
        return [timestamp(start + step).encode() for step in range(first, stop)]
    form = timestamp(start).partition(".")[0].encode() + b".%09dZ"  # once: a log has millions
    return [form % at for at in range(fraction + first, fraction + stop)]
