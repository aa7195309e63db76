"""Many calls to one node wait for their turn, but not for a node that is away."""

from __future__ import annotations

import trio
from trio.testing import MockClock

from swarmlet.transport.dialqueue import HANDSHAKES_AT_ONCE, Turns
from swarmlet.transport.errors import Unreachable

ADDRESS, WITHIN, CALLS = ("192.0.2.1", 7947), 5.0, 20 * HANDSHAKES_AT_ONCE


async def call_all(seconds: float, *, works: bool) -> tuple[int, int]:
    """Return how many got through, and how many were under way at most."""
    turns, through, now, most = Turns(), 0, 0, 0

    async def call() -> None:
        nonlocal through, now, most
        try:
            async with turns.take(ADDRESS, WITHIN):
                now += 1
                most = max(most, now)
                await trio.sleep(seconds)
                now -= 1
                if not works:
                    raise Unreachable("no answer")
        except Unreachable:
            return
        through += 1

    async with trio.open_nursery() as nursery:
        for _ in range(CALLS):
            nursery.start_soon(call)
    return through, most


async def test_a_slow_node_gets_all_calls_a_few_at_a_time(autojump_clock: MockClock) -> None:
    assert await call_all(WITHIN / 2, works=True) == (CALLS, HANDSHAKES_AT_ONCE)


async def test_nobody_waits_long_in_line_for_a_node_that_is_away(autojump_clock: MockClock) -> None:
    began = trio.current_time()
    assert await call_all(WITHIN, works=False) == (0, HANDSHAKES_AT_ONCE)
    assert trio.current_time() - began <= 2 * WITHIN
