"""How a blocking client waits: it looks again when /swarmlet/watch tells of a change."""

from __future__ import annotations

import time
from contextlib import suppress

from swarmlet.client.sync import ClientError, Unreachable

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from swarmlet.client.sync import Client

#: Seconds between two looks at least, however busy the swarm is.
PAUSE_SECONDS = 0.05
#: For a node to start again, and for its site to dial the hub.
RESTART_SECONDS = 120.0


def looks(
    client: Client | None, *kinds: str, seconds: float = float("inf"), every: float = 0.2
) -> Iterator[None]:
    """Yield at once, and then whenever the caller should look again, for so many *seconds*.

    That is when an object of *kinds* has changed, and after *every* seconds at the latest: a watch
    tells neither of what nodes only report, nor of anything while there is no leader.
    """
    deadline, cursor = time.monotonic() + seconds, ""
    while True:
        yield
        if (now := time.monotonic()) >= deadline:
            return
        due = min(now + every, deadline)
        if client and kinds:
            _sleep(PAUSE_SECONDS)
            wait = f"{max(due - time.monotonic(), 0):.3f}"
            try:
                cursor = client.get("/swarmlet/watch", kind=kinds, since=cursor, wait=wait)[
                    "Cursor"
                ]
                continue
            except ClientError:  # the caller's own look says what is wrong
                pass
        _sleep(due - time.monotonic())


def across_restart(act: Callable[[], object], is_done: Callable[[], bool]) -> None:
    """Do what restarts a node. A connection through that node ends unanswered, so ask again then.

    Raises ClientError.
    """
    try:
        act()
    except Unreachable:
        for _ in looks(None, seconds=RESTART_SECONDS, every=1.0):
            with suppress(ClientError):
                if is_done():
                    return
        raise


def _sleep(seconds: float) -> None:
    time.sleep(max(seconds, 0))  # noqa: TID251 (these clients have no event loop)
