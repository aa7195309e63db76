"""Which of Compose's projects somebody listens to the events of.

`compose up` attaches to its containers, then asks for their events and starts them at the same
time, by two connections. If a container is over before the first of them has arrived, Compose
waits for its end for ever. A new connection by ssh takes longer than a start does here.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager

import trio

from swarmlet.engine.records import PROJECT
from swarmlet.util.waiting import Notifier

ONE_OFF = "com.docker.compose.oneoff"
#: Longest that a start waits for a listener.
LISTENER_SECONDS = 10.0


class Projects:
    def __init__(self) -> None:
        self._filters: list[Collection[str]] = []
        self._notifier = Notifier()

    @contextmanager
    def listening(self, labels: Collection[str]) -> Iterator[None]:
        """A client gets events meanwhile; *labels* are its filter, each as KEY=VALUE."""
        self._filters.append(labels)
        self._notifier.ring()
        try:
            yield
        finally:
            self._filters.remove(labels)

    async def wait_for_listener(self, agent: str, labels: Mapping[str, str]) -> None:
        """Before the client *agent* starts a container with *labels* that has an attached one."""
        # `compose run` makes one-off containers, and asks for their end in another way.
        if not agent.startswith("compose/") or labels.get(ONE_OFF) != "False":
            return
        wanted = f"{PROJECT}={labels.get(PROJECT)}"
        with trio.move_on_after(LISTENER_SECONDS):
            while not any(wanted in asked for asked in self._filters):
                await self._notifier.wait()
