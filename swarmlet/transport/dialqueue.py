"""Limits how many connections to one address are being made at a time.

A node takes only so many handshakes from one address at once, and hangs up on the others.
"""

from __future__ import annotations

import math
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

from swarmlet.transport.errors import explain_timeout

#: Well below ANONYMOUS_PER_ADDRESS_MAX: the nodes behind one router share that.
HANDSHAKES_AT_ONCE = 16


class _Line:
    def __init__(self) -> None:
        self.places = trio.Semaphore(HANDSHAKES_AT_ONCE)
        self.length = 0
        self.moved_at = -math.inf  # when a connection came about last


class Turns:
    def __init__(self) -> None:
        self._lines: dict[tuple[str, int], _Line] = {}

    @asynccontextmanager
    async def take(self, address: tuple[str, int], within: float) -> AsyncIterator[None]:
        """Wait for a turn to connect to *address*, as long as those before get through.

        Raises:
            Unreachable: None has for *within* seconds.
        """
        line = self._lines.setdefault(address, _Line())
        line.length += 1
        try:
            await _enter(line, address, within)
            try:
                yield
                line.moved_at = trio.current_time()
            finally:
                line.places.release()
        finally:
            line.length -= 1
            if not line.length:
                del self._lines[address]


async def _enter(line: _Line, address: tuple[str, int], within: float) -> None:
    began = trio.current_time()
    while (deadline := max(began, line.moved_at) + within) > trio.current_time():
        with trio.move_on_at(deadline):
            return await line.places.acquire()
    raise explain_timeout(address, within, stalled=False)
