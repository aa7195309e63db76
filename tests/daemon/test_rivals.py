"""When a leader believes that another one leads, too."""

from __future__ import annotations

from unittest.mock import AsyncMock

import trio

from swarmlet.daemon import rivals
from swarmlet.manager.errors import Unavailable


async def test_it_takes_two_looks_in_a_row_and_ends_with_the_other(monkeypatch, autojump_clock):
    """One that was just replaced meets the new leader once, before it steps down."""
    leads, follows, away = (200, {}), (503, {}), Unavailable("node h2 cannot be reached")
    answers = [leads, follows, leads, away, leads, leads, leads, away]
    monkeypatch.setattr(rivals, "fetch", AsyncMock(side_effect=answers))
    watch, warned = rivals.Rivals(lambda: {"id": "h2"}, AsyncMock()), []
    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch.run)
        await trio.sleep(rivals.PERIOD / 2)
        for _ in answers:
            await trio.sleep(rivals.PERIOD)
            warned.append("h2 went on alone" in watch.warning)
        nursery.cancel_scope.cancel()
    assert warned == [False] * 5 + [True, True, False]
