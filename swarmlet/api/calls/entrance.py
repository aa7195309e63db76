"""New connections begin a few at a time, and the programs that made them take turns.

`docker stats` opens one for each container. If hundreds begin together, each turn of the loop does
a step for all of them, and a short request of another program takes as long as they all do.
"""

from __future__ import annotations

from typing import Final

import trio

from swarmlet.api.calls.clients import CLIENTS_MAX
from swarmlet.waiting import FairTurns

#: Connections that begin in one turn of the loop.
AT_ONCE: Final = 2
#: The longest wait for each connection ahead: a busy daemon has long turns, and few of them.
SECONDS_EACH: Final = 0.003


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
