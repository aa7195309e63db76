"""Logs as the command line reads them: a follower goes on after a restart of the daemon."""

from __future__ import annotations

import sys
import time

from swarmlet.api.client import Client, ClientError, Refused, Unreachable
from swarmlet.docker.loglines import read_frames, read_unframed
from swarmlet.docker.multiplexing import STDERR, LogPlace

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping
    from typing import Any


#: Seconds for a daemon that went away to be back, and between two looks for it.
BACK_WITHIN = 60.0
LOOK_EVERY = 0.25


def print_log(
    client: Client,
    path: str,
    query: Mapping[str, Any],
    show: Callable[[bytes, bytes], bytes],
    *,
    terminal: bool = False,
) -> None:
    """Print what *show* makes of the time and the rest of each line. Raises ClientError.

    What was written to a *terminal* comes without frames.
    """
    out = sys.stdout.buffer

    def pieces() -> Iterator[bytes]:
        for piece in client.stream("GET", path, query=query):
            yield piece
            out.flush()  # before the wait for the next one, and not for each line

    read = read_unframed if terminal else read_frames
    query = {**query, "timestamps": True}
    place, began = LogPlace(), time.time()
    while True:
        try:
            for stream, line in read(pieces()):
                time_text, _, rest = line.partition(b" ")
                if place.is_new(time_text.decode("ascii", "replace")):
                    own = sys.stderr.buffer if stream == STDERR else sys.stdout.buffer
                    if own is not out:
                        out.flush()
                        out = own
                    out.write(show(time_text, rest))
            out.flush()
            return
        except Unreachable as exc:
            if not query.get("follow"):
                raise
            print("swarmlet: the daemon went away; the log goes on with it", file=sys.stderr)
            _wait_for(client, path, exc)
        if place.time:
            place.resume()
            query = {**query, "since": place.time, "tail": "all"}
        elif query.get("tail", "all") != "all":
            from swarmlet.docker.times import parse_timestamp

            # The tail must not cut what was written meanwhile.
            since = query.get("since")
            if not since or parse_timestamp(since, "since") < began:
                since = f"{began:.6f}"
            query = {**query, "since": since, "tail": "all"}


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
