"""Logs as the command line reads them: a follower goes on after a restart of the daemon."""

from __future__ import annotations

import sys
import time
from itertools import compress, groupby, repeat
from operator import itemgetter

from swarmlet.api.client import Client, ClientError, Refused, Unreachable
from swarmlet.docker.loglines import read_frames, read_unframed
from swarmlet.docker.multiplexing import STDERR, LogPlace

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from typing import Any


#: Seconds for a daemon that went away to be back, and between two looks for it.
BACK_WITHIN = 60.0
LOOK_EVERY = 0.25


_STREAM, _TEXT = itemgetter(0), itemgetter(1)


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
    tail = int(text) if (text := str(query.get("tail"))).isdecimal() else None
    place, began = LogPlace(tail), time.time()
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
            print("swarmlet: the daemon went away; the log goes on with it", file=sys.stderr)
            _wait_for(client, path, exc)
        from swarmlet.docker.times import parse_timestamp, timestamp

        if place.time:
            is_merged = "/containers/" not in path
            place.resume(tail if is_merged and place.time < timestamp(began) else None)
            query = {**query, "since": place.time, "tail": "all"}
        elif query.get("tail", "all") != "all":
            # The tail must not cut what was written meanwhile.
            place = LogPlace()
            since = query.get("since")
            if not since or parse_timestamp(since, "since") < began:
                since = f"{began:.6f}"
            query = {**query, "since": since, "tail": "all"}


def _show_new(
    lines: list[bytes],
    place: LogPlace,
    show: Callable[[list[bytes]], list[bytes]],
    *,
    timestamps: bool,
) -> list[bytes]:
    """Return what is printed for those of *lines*, which have times, that were not read before."""
    parts = [line.partition(b" ") for line in lines]
    times = b" ".join(map(itemgetter(0), parts)).decode("ascii", "replace").split(" ")
    if not place.are_new(times, repeat(1)):
        parts = list(compress(parts, map(place.is_new, times)))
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
