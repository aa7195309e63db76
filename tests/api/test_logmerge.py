"""The lines of many logs come in the order of their times."""

from __future__ import annotations

import math

import pytest
import trio
import trio.testing

from swarmlet.api.cluster.logmerge import Merge, Part, Source
from swarmlet.api.cluster.logs import ORDER_SECONDS
from swarmlet.model import ServiceId, Task, TaskId
from swarmlet.util.waiting import CROWD_AT_ONCE


def _source() -> Source:
    return Source(Task(id=TaskId("t"), service=ServiceId("s"), spec_version=1), "t")


def _part(*times: str) -> Part:
    return lambda: [("stdout", at, [at.encode()]) for at in times]


async def test_merge_waits_for_certainty_when_nothing_is_followed() -> None:
    merge = Merge(time_limit=math.inf)
    one, two = _source(), _source()
    merge.add(one)
    merge.add(two)
    merge.close()

    async def send_one() -> None:
        await one.send(_part("2"))
        one.close()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(send_one)
        found: list[bytes] = []

        async def collect() -> None:
            while await merge.wait():
                found.extend(merge.take(100))

        nursery.start_soon(collect)
        await trio.testing.wait_all_tasks_blocked()
        assert found == []  # two may have an older one
        await two.send(_part("1"), _part("3"))
        two.close()
    assert found == [b"1", b"2", b"3"]


async def test_merge_that_follows_waits_once_for_a_silent_source(
    autojump_clock: trio.testing.MockClock, nursery: trio.Nursery
) -> None:
    merge = Merge(time_limit=ORDER_SECONDS)
    busy, silent = _source(), _source()
    merge.add(busy)
    merge.add(silent)
    began = trio.current_time()
    nursery.start_soon(busy.send, _part(*(f"{number:02}" for number in range(50))))
    for number in range(50):
        while not (merged := merge.take(1)):
            assert await merge.wait()
        assert merged == [b"%02d" % number]
    assert trio.current_time() - began == pytest.approx(ORDER_SECONDS)


async def test_merges_whose_patience_ends_together_go_on_a_few_at_a_time(mock_clock, nursery):
    shown = []

    async def follow():
        merge = Merge(time_limit=ORDER_SECONDS)
        merge.add(busy := _source())
        merge.add(_source())
        nursery.start_soon(busy.send, _part("1"))
        while not (merged := merge.take(1)):
            await merge.wait()
        shown.extend(merged)

    for _ in range(200):
        nursery.start_soon(follow)
    await trio.testing.wait_all_tasks_blocked()
    mock_clock.jump(ORDER_SECONDS)
    for _ in range(100):
        before = len(shown)
        await trio.lowlevel.checkpoint()
        assert len(shown) - before <= 2 * CROWD_AT_ONCE
    assert len(shown) == 200


async def test_merge_that_follows_waits_once_for_all_that_fell_silent(
    autojump_clock: trio.testing.MockClock, nursery: trio.Nursery
) -> None:
    merge, began = Merge(time_limit=ORDER_SECONDS), trio.current_time()
    for number in reversed(range(100)):
        merge.add(source := _source())
        nursery.start_soon(source.send, _part(f"{number:02}"))
    for number in range(100):
        while not (merged := merge.take(1)):
            assert await merge.wait()
        assert merged == [b"%02d" % number]
    assert trio.current_time() - began == pytest.approx(ORDER_SECONDS)


async def test_merge_that_follows_waits_for_a_source_that_it_has_held_up(
    autojump_clock: trio.testing.MockClock,
) -> None:
    merge, long, short = Merge(time_limit=ORDER_SECONDS), _source(), _source()
    merge.add(long)
    merge.add(short)

    async def read_on() -> None:
        for number in range(9):
            await long.send(_part(str(number)))
            await trio.sleep(ORDER_SECONDS / 2)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(short.send, _part("9"))
        nursery.start_soon(read_on)
        for number in range(10):
            if number % 3 == 0:
                await trio.sleep(60)  # a slow client
            while not (merged := merge.take(1)):
                assert await merge.wait()
            assert merged == [b"%d" % number]
