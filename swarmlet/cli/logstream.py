"""Reads logs from the daemon, and goes on following them after the daemon has restarted."""

from __future__ import annotations

import sys
import time
from itertools import compress, groupby, repeat
from operator import itemgetter

from swarmlet.client.sync import Client, ClientError, Refused, Unreachable
from swarmlet.docker.multiplexing import (
    CONTAINER,
    LEFT_OUT,
    NOT_WHOLE,
    PREFIX,
    ROUNDING_SECONDS,
    STDERR,
    WAITING,
    LogPlace,
    read_details,
    read_frames,
    read_unframed,
    source_name,
    write_places,
)
lazy from swarmlet.docker.times import parse_timestamp
lazy from swarmlet.fields.errors import SpecError

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from typing import Any, TypeAlias

    #: A line: its time, a space, and the rest.
    Parts: TypeAlias = tuple[bytes, bytes, bytes]


#: Seconds for a daemon that went away to be back, and between two looks for it.
BACK_WITHIN = 60.0
LOOK_EVERY = 0.25


_STREAM, _TEXT = itemgetter(0), itemgetter(1)
_WARNINGS = tuple(text.partition("{}")[0].encode() for text in (WAITING, NOT_WHOLE, LEFT_OUT))


def print_log(
    client: Client,
    path: str,
    query: Mapping[str, Any],
    show: Callable[[list[bytes]], list[bytes]] = lambda lines: lines,
    *,
    timestamps: bool = False,
    terminal: bool = False,
) -> None:
    """Print what *show* makes of lines, which it gets without their times. Raises ClientError.

    What was written to a *terminal* comes without frames.
    """
    read = read_unframed if terminal else read_frames
    # Only a follower must know where it is, and times make a log dearer for both sides.
    timed = timestamps or bool(query.get("follow"))
    query = {**query, "timestamps": timed}
    is_merged = query.get("follow") and "/containers/" not in path
    place = _Places(query) if is_merged else _Place(query)
    while True:
        try:
            for piece in read(client.stream("GET", path, query=query)):
                for stream, frames in groupby(piece, _STREAM):
                    lines = list(map(_TEXT, frames))
                    if timed:
                        lines = _show_new(lines, place, show, timestamps=timestamps)
                    else:
                        lines = show(lines)
                    out = sys.stderr.buffer if stream == STDERR else sys.stdout.buffer
                    out.write(b"".join(lines))
                    out.flush()
            return
        except Unreachable as exc:
            if not query.get("follow"):
                raise
            print("swarmlet: the log broke off; asking the daemon for the rest", file=sys.stderr)
            _wait_for(client, path, exc)
        query = {**query, **place.resume(), "tail": "all"}


class _Beginning:
    """Where a follower has asked to begin, and when."""

    def __init__(self, query: Mapping[str, Any]) -> None:
        self._tail = int(text) if (text := str(query.get("tail"))).isdecimal() else None
        self._since: str | None = query.get("since")
        self._began = time.time()

    def _start(self, moment: float) -> str | None:
        """Since when a log is wanted that has shown no line; a tail ends at *moment*."""
        if self._tail is None or (self._since and _moment(self._since) >= moment):
            return self._since
        return f"{moment:.6f}"


class _Place(_Beginning):
    """How far a follower has read the log of one container."""

    def __init__(self, query: Mapping[str, Any]) -> None:
        super().__init__(query)
        self._place = LogPlace(self._tail)

    def new_of(self, parts: list[Parts]) -> list[Parts]:
        """Return those lines that were not read before, and go on to their end."""
        times = _times_of(parts)
        if self._place.are_new(times, repeat(1)):
            return parts
        return list(compress(parts, map(self._place.is_new, times)))

    def resume(self) -> dict[str, Any]:
        """Return what to ask for, without a tail, to get the rest."""
        if not self._place.time:
            self._place = LogPlace()
            return {"since": self._start(self._began)}
        self._place.resume()
        return {"since": self._place.time}


class _Places(_Beginning):
    """The same for each log of a service or a task, whose lines have details.

    One time for all would pass over lines of a node that was away, or whose clock is behind.
    """

    def __init__(self, query: Mapping[str, Any]) -> None:
        super().__init__(query)
        self._by_name: dict[str, LogPlace] = {}
        self._by_details: dict[bytes, LogPlace] = {}

    def new_of(self, parts: list[Parts]) -> list[Parts]:
        new, known = [], self._by_details
        for part, at in zip(parts, _times_of(parts), strict=True):
            said, _, text = part[2].partition(b" ")
            # The time of a warning says nothing of how far the task's log was read.
            if text.startswith(_WARNINGS) or (known.get(said) or self._add(said)).is_new(at):
                new.append(part)
        return new

    def _add(self, said: bytes) -> LogPlace:
        details = read_details(said)
        name = source_name(details.get(f"{PREFIX}task.id", ""), details.get(CONTAINER, ""))
        self._by_details[said] = self._by_name.setdefault(name, LogPlace(self._tail))
        return self._by_details[said]

    def resume(self) -> dict[str, Any]:
        """`since` is early enough for all. `places` spares reading again what was shown."""
        moments = {
            name: _moment(place.time) - ROUNDING_SECONDS for name, place in self._by_name.items()
        }
        for place in self._by_name.values():
            place.resume()
        # The first answer may have broken off among the lines of the tails.
        latest = max(moments.values(), default=self._began)
        self._since, self._tail = self._start(min(self._began, latest)), None
        seconds = {name: int(at) for name, at in moments.items()}
        return {"since": self._since, "places": write_places(seconds) or None}


def _times_of(parts: list[Parts]) -> list[str]:
    return b" ".join(map(itemgetter(0), parts)).decode("ascii", "replace").split(" ")


def _moment(text: str) -> float:
    """0 for what a damaged log has in the place of a time."""
    try:
        return parse_timestamp(text, "since")
    except SpecError:
        return 0.0


def _show_new(
    lines: list[bytes],
    place: _Place | _Places,
    show: Callable[[list[bytes]], list[bytes]],
    *,
    timestamps: bool,
) -> list[bytes]:
    """Return what is printed for those of *lines*, which have times, that were not read before."""
    parts = place.new_of([line.partition(b" ") for line in lines])
    shown = show(list(map(itemgetter(2), parts)))
    if timestamps:
        return [part[0] + b" " + text for part, text in zip(parts, shown, strict=True)]
    return shown


def _wait_for(client: Client, path: str, failure: ClientError) -> None:
    """Return when the daemon answers again and, in a swarm, somebody leads. Raises *failure*."""
    deadline = time.monotonic() + BACK_WITHIN
    object_path = path.removesuffix("/logs")
    while time.monotonic() < deadline:
        time.sleep(LOOK_EVERY)  # noqa: TID251 (the command line has nothing else to do)
        try:
            client.get(f"{object_path}/json" if "/containers/" in path else object_path)
            return
        except Unreachable:
            pass
        except Refused as exc:
            if exc.status != 503:  # 503: no leader yet
                raise
    raise failure
