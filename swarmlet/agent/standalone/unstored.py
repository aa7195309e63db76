"""Records that the disk has refused are written once it has room.

A full disk must not keep a user from stopping the container that filled it. But the daemon's next
start goes by the records, and would bring that container back. This is for when no spare file is
left (files/spares.py), or the disk refuses for another reason.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import TypeAlias

import trio

from swarmlet.agent.standalone.records import ContainerRecord
from swarmlet.agent.standalone.table import Table
from swarmlet.util.waiting import Bell

logger = logging.getLogger(__name__)

#: Seconds between two tries. Few: a user who has made room may restart the host next.
RETRY = 2.0

#: Writes something as it is at that moment. Raises OSError, or WouldBlock while that is busy.
Store: TypeAlias = Callable[[], Awaitable[None]]


class Unstored:
    """*write* raises OSError."""

    def __init__(self, table: Table, write: Callable[[ContainerRecord], Awaitable[None]]) -> None:
        self._table = table
        self._write = write
        self._waiting: dict[str, Store] = {}
        self._added = Bell()

    def add(self, id_: str, store: Store | None = None) -> None:
        """Note the container *id_*, or by that name something else, which *store* writes."""
        self._waiting[id_] = store or partial(self._store, id_)
        self._added.ring()

    async def run(self) -> None:
        """Until cancelled."""
        while True:
            if not self._waiting:
                await self._added.wait()
            await trio.sleep(RETRY)
            for id_, store in list(self._waiting.items()):
                # One that is busy, as with a start that hangs, must not hold up the others.
                with suppress(OSError, trio.WouldBlock):
                    await store()
                    del self._waiting[id_]

    async def _store(self, id_: str) -> None:
        if (container := self._table.get(id_)) is None:
            return
        container.lock.acquire_nowait()
        try:
            await self._write(container.record)
        finally:
            container.lock.release()
        logger.info("local container stored again id=%s", id_)
