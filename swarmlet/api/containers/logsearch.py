"""Searches a task's log on its own node, so that only the lines that match cross the network."""

from __future__ import annotations

import re
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing
from dataclasses import replace
from itertools import groupby
from operator import itemgetter

from swarmlet.api.containers.logoptions import LogOptions
from swarmlet.docker.multiplexing import LogPlace
from swarmlet.runtime.logs.entries import Entries
from swarmlet.runtime.logs.reader import parse_time

#: The memory for the last matches of one log. A larger tail is found by reading the log twice.
TAIL_BYTES_MAX = 1 << 20
#: What a line takes there besides its text.
LINE_BYTES = 200
#: People search for what they see, and they do not see colour codes.
_COLOURS = re.compile(r"\x1b\[[0-9;]*m")
_TIME, _LINES = itemgetter(1), itemgetter(2)

type Log = AsyncGenerator[list[Entries]]
type OpenLogs = Callable[[LogOptions], Awaitable[list[Log]]]


def _folded(data: bytes) -> str:
    text = data.decode(errors="replace")
    return (_COLOURS.sub("", text) if "\x1b" in text else text).casefold()


class Matcher:
    """Keeps the lines of one log that contain *text*, in any case."""

    def __init__(self, text: str) -> None:
        self._text = text.casefold()
        #: The end of an unfinished line, by stream: the log splits lines of more than 16 KiB.
        self._rests: dict[str, str] = {}

    def matching(self, piece: list[Entries]) -> list[Entries]:
        if not self._text:
            return piece
        lines = [line for some in map(_LINES, piece) for line in some]
        whole = b"".join(lines)
        is_split = self._rests or whole.count(b"\n") != len(lines)
        if not is_split and self._text not in _folded(whole):  # as in most pieces
            return []
        found = (
            (stream, at, [line for line in some if self._matches(stream, line)])
            for stream, at, some in piece
        )
        return list(filter(_LINES, found))

    def _matches(self, stream: str, line: bytes) -> bool:
        text = self._rests.pop(stream, "") + _folded(line)
        if not line.endswith(b"\n"):
            self._rests[stream] = text[max(0, len(text) - len(self._text) + 1) :]
        return self._text in text


def new_in(piece: list[Entries], place: LogPlace) -> list[Entries]:
    """Return what of *piece* was not read before, and go on to its end."""
    if place.are_new(list(map(_TIME, piece)), map(len, map(_LINES, piece))):
        return piece
    return [
        (stream, at, some[known:])
        for stream, at, some in piece
        if (known := place.known(at, len(some))) < len(some)
    ]


async def search(open_logs: OpenLogs, options: LogOptions) -> Log:
    """Yield the lines that have `grep` and lie in the time range. `tail` counts only those."""
    place, rest = LogPlace(), replace(options, tail=None)
    if options.tail is not None:
        past = replace(rest, follow=False)
        async with aclosing(_last(open_logs, past, options.tail, place)) as pieces:
            async for piece in pieces:
                yield piece
        if not options.follow:
            return
        if place.time:
            rest = replace(rest, since=parse_time(place.time).timestamp())
            place.resume()
    async with aclosing(_matches(open_logs, rest, place)) as pieces:
        async for piece in pieces:
            yield piece


async def _matches(open_logs: OpenLogs, options: LogOptions, place: LogPlace) -> Log:
    matcher = Matcher(options.grep or "")
    for log in await open_logs(options):
        async with aclosing(log) as pieces:
            async for piece in pieces:
                if found := matcher.matching(new_in(piece, place)):
                    yield found


async def _last(open_logs: OpenLogs, options: LogOptions, tail: int, place: LogPlace) -> Log:
    kept: deque[tuple[str, str, bytes]] = deque()
    count = size = 0
    async with aclosing(_matches(open_logs, options, place)) as pieces:
        async for piece in pieces:
            for stream, at, lines in piece:
                count += len(lines)
                kept.extend((stream, at, line) for line in lines)
                size += sum(map(len, lines)) + LINE_BYTES * len(lines)
            while len(kept) > tail or size > TAIL_BYTES_MAX:
                size -= len(kept.popleft()[2]) + LINE_BYTES
    first, end = max(0, count - tail), count - len(kept)
    if first < end:
        number = 0
        async with aclosing(_matches(open_logs, options, LogPlace())) as pieces:
            async for piece in pieces:
                wanted = []
                for stream, at, lines in piece:
                    if some := lines[max(0, first - number) : max(0, end - number)]:
                        wanted.append((stream, at, some))
                    number += len(lines)
                if wanted:
                    yield wanted
                if number >= end:
                    break
    if kept:
        runs = groupby(kept, itemgetter(0, 1))
        yield [(stream, at, list(map(_LINES, run))) for (stream, at), run in runs]
