"""Tells a program beside the daemon whether what it has listed of the swarm is still current."""

from __future__ import annotations

from contextlib import suppress

import trio

from swarmlet.client.asyncclient import Daemon
from swarmlet.client.sync import ClientError


class Watch:
    """Follows /swarmlet/watch for some *kinds* of objects, while its owner runs run().

    Call mark() before listing: the list is current until the event that it returns is set. When
    the watch cannot tell, as without a leader or with one of 0.2.0, the event is set
    at once, and the owner is back to listing at its own pace. Each mark() causes at most one call,
    so a program that nobody uses makes none.
    """

    def __init__(self, daemon: Daemon, *kinds: str) -> None:
        self._daemon = daemon
        self._kinds = kinds
        self._wanted = trio.Event()
        self._changed = expired()

    def mark(self) -> trio.Event:
        self._wanted.set()
        return self._changed

    async def run(self) -> None:
        """Until cancelled."""
        cursor = ""
        while True:
            self._changed = trio.Event()
            try:
                await self._wanted.wait()
                with suppress(ClientError):
                    answer = await self._daemon.ask(
                        "GET", "/swarmlet/watch", kind=self._kinds, since=cursor
                    )
                    cursor = answer["Cursor"]
            finally:
                self._changed.set()  # also after the longest wait, in case a change went unnoticed
            self._wanted = trio.Event()


def expired() -> trio.Event:
    """A mark for what has to be listed again in any case."""
    event = trio.Event()
    event.set()
    return event
