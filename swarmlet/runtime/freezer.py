"""Pauses containers while their files are copied. Copies that overlap share one pause."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from typing import TYPE_CHECKING

import trio

from swarmlet.runtime.failures import RuntimeFailure
from swarmlet.runtime.state import Status

if TYPE_CHECKING:
    from swarmlet.runtime.supervisor import Supervisor

#: Is given "pause" or "unpause".
Tell = Callable[[str], None]


class Freezer:
    """The copies that are being made of one run of a container."""

    def __init__(self) -> None:
        self.copies = 0
        self.turn = trio.Lock()
        #: of the copy that began the present pause; None: there is no pause, or it is a user's
        self.tell: Tell | None = None


@asynccontextmanager
async def standing_still(
    supervisor: Supervisor, container_id: str, tell: Tell = lambda _: None
) -> AsyncIterator[None]:
    """Within the block the container is frozen, if it runs. The last such block lets it go on."""
    record = supervisor.table.records.get(container_id)
    if record is None:
        yield
        return
    shared = record.stillness
    shared.copies += 1
    try:
        with suppress(RuntimeFailure):  # it has just ended, or a user has just paused it
            async with shared.turn:
                if record.state.status is Status.RUNNING:
                    await supervisor.pause(container_id, passing=True)
                    shared.tell = tell
                    tell("pause")
        yield
    finally:
        shared.copies -= 1
        with trio.CancelScope(shield=True), suppress(RuntimeFailure):
            async with shared.turn:
                tell_first = shared.tell
                if tell_first and not shared.copies and record.state.status is Status.PAUSED:
                    await supervisor.unpause(container_id)
                    tell_first("unpause")
