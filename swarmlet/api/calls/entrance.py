"""New connections begin a few at a time, and the programs that made them take turns.

`docker stats` opens one for each container. If hundreds begin together, each turn of the loop does
a step for all of them, and a short request of another program takes as long as they all do. So it
is when the program ends, and all its streams with it.
"""

from __future__ import annotations

from typing import Final

import trio

from swarmlet.api.calls.clients import CLIENTS_MAX
from swarmlet.util.waiting import FairTurns

#: Connections that begin in one turn of the loop.
AT_ONCE: Final = 2
#: The longest wait for each connection ahead: a busy daemon has long turns, and few of them. It
#: is several times what one costs on a slow machine, or the crowd would make the turns long itself.
SECONDS_EACH: Final = 0.012
#: Streams that end in one turn.
LEAVING_AT_ONCE: Final = 4

_leaving = trio.lowlevel.RunVar[trio.CapacityLimiter | None]("leaving", None)


class Entrance:
    def __init__(self) -> None:
        self._turns = FairTurns(AT_ONCE)
        self._waiting = 0

    async def wait_turn(self, pid: int) -> None:
        """Return when a new connection of the process *pid* may begin."""
        if self._waiting >= CLIENTS_MAX:
            return  # each holds a descriptor, and only those that have begun are turned away
        self._waiting += 1
        try:
            with trio.move_on_after(SECONDS_EACH * self._waiting):
                async with self._turns.take(str(pid)):
                    pass
        finally:
            self._waiting -= 1


async def wait_to_leave() -> None:
    """Return when a stream whose client has gone may be taken down."""
    if (turns := _leaving.get()) is None:
        _leaving.set(turns := trio.CapacityLimiter(LEAVING_AT_ONCE))
    # With one time limit for all, the rest of a crowd would go in one turn when it is over.
    with trio.move_on_after(SECONDS_EACH * (turns.statistics().tasks_waiting + 1)):
        async with turns:
            pass
