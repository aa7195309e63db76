"""Logs as the command line reads them: a follower goes on after a restart of the daemon."""

from __future__ import annotations

import sys
import time

from swarmlet.api.client import Client, ClientError, Refused, Unreachable
from swarmlet.docker.loglines import read_frames, read_unframed
from swarmlet.docker.multiplexing import LogPlace

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping
    from typing import Any


#: Seconds for a daemon that went away to be back, and between two looks for it.
BACK_WITHIN = 60.0
LOOK_EVERY = 0.25


def read_log(
    client: Client, path: str, query: Mapping[str, Any], *, terminal: bool = False
) -> Iterator[tuple[int, bytes]]:
    """Yield each line with its stream, and its time before the text. Raises ClientError.

    What was written to a *terminal* comes without frames.
    """
    read = read_unframed if terminal else read_frames
    query = {**query, "timestamps": True}
    place = LogPlace()
    while True:
        try:
            for stream, line in read(client.stream("GET", path, query=query)):
                if place.is_new(line.partition(b" ")[0].decode("ascii", "replace")):
                    yield stream, line
            return
        except Unreachable as exc:
            if not query.get("follow"):
                raise
            print("swarmlet: the daemon went away; the log goes on with it", file=sys.stderr)
            _wait_for(client, path, exc)
        if place.time:
            place.resume()
            query = {**query, "since": place.time, "tail": "all"}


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
