"""A loop takes a flood of changes together, and a single one at once."""

from __future__ import annotations

import pytest
import trio

from swarmlet.manager import dispatcher, leadership
from swarmlet.manager.debounce import PASSES_FREE, QUIET_PERIOD, WAIT_MAX, Debounce
from swarmlet.util.waiting import Notifier
from tests.manager.test_dispatcher import WORKER, leading
from tests.manager.world import World


async def waits_of_passes(changes: int, *, every: float, work: float) -> list[float]:
    notifier, waits, seen = Notifier(), [], 0
    debounce = Debounce(lambda: notifier.rung)

    async def change() -> None:
        for _ in range(changes):
            await trio.sleep(every)
            notifier.ring()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(change)
        while seen < changes:
            began = trio.current_time()
            await trio.sleep(work)
            ended = trio.current_time()
            await notifier.wait_beyond(seen)
            woken = trio.current_time()
            await debounce.wait(began, ended)
            waits.append(round(trio.current_time() - woken, 6))
            seen = notifier.rung
    return waits


async def test_a_flood_is_taken_in_a_few_passes_and_none_waits_long(autojump_clock):
    waits = await waits_of_passes(500, every=0.02, work=0.03)
    assert len(waits) <= PASSES_FREE + 500 * 0.02 / WAIT_MAX
    assert max(waits) == WAIT_MAX


async def test_the_wait_ends_with_the_flood(autojump_clock):
    waits = await waits_of_passes(PASSES_FREE, every=0.05, work=0.03)
    assert waits == [0] * (PASSES_FREE - 1) + [QUIET_PERIOD]


@pytest.mark.parametrize(("every", "work"), [(0.2, 0.03), (0.02, 0.001)])
async def test_single_changes_and_cheap_passes_never_wait(autojump_clock, every, work):
    assert await waits_of_passes(50, every=every, work=work) == [0] * 50


@pytest.mark.parametrize("module", [leadership, dispatcher], ids=["decides", "tells"])
async def test_the_leader_rests_for_most_of_a_flood(autojump_clock, monkeypatch, module):
    in_turns, step, flood, worked = module.in_turns, 0.02, 10.0, 0.0

    async def slowly(*steps):
        nonlocal worked
        worked += step
        await trio.sleep(step)
        return await in_turns(*steps)

    monkeypatch.setattr(module, "in_turns", slowly)
    async with leading(World(2)) as (leader, _), trio.open_nursery() as nursery:
        nursery.start_soon(leader.run_roles)
        for index in range(int(flood / step)):
            leader.observations.acknowledge(WORKER, index)
            await trio.sleep(step)
        nursery.cancel_scope.cancel()
    assert 0 < worked < flood / 4
