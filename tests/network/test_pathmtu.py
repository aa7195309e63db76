"""The search for the largest packet, on lines that are only pretended."""

from __future__ import annotations

import random
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from ipaddress import ip_address
from typing import cast

import pytest
import trio
from trio.testing import MockClock

from overlay.topology import IPAddress
from swarmlet.network import pathmtu
from swarmlet.network.pathmtu import GLANCE, INTERVAL, RETRY, Echo, PathMtus, search

NEAR, FAR = ip_address("10.0.0.2"), ip_address("10.0.0.3")


class Line:
    """Answers pings up to its MTU, except for the share that it loses."""

    def __init__(self, mtu_bytes: int, loss: float = 0.0, seed: int = 0) -> None:
        self.mtu_bytes, self.loss, self.rng = mtu_bytes, loss, random.Random(seed)
        self.sent: list[int] = []
        self.replies: list[int] = []

    async def send(self, size: int) -> None:
        self.sent.append(size)
        if size <= self.mtu_bytes and self.rng.random() >= self.loss:
            self.replies.append(size)

    async def receive(self) -> int:
        if not self.replies:
            await trio.sleep_forever()
        return self.replies.pop(0)

    async def round(self, sizes: Sequence[int]) -> int:
        return await pathmtu._round(cast(Echo, self), sizes)


@pytest.mark.parametrize("top", [1281, 1500, 9000, 65535])
async def test_the_search_finds_the_very_byte(autojump_clock: MockClock, top: int) -> None:
    for mtu_bytes in {1280, top - 1, top, *random.Random(top).choices(range(1280, top), k=30)}:
        assert await search(Line(mtu_bytes).round, top) == mtu_bytes


async def test_lost_packets_do_not_make_a_line_narrower(autojump_clock: MockClock) -> None:
    for seed in range(200):
        mtu_bytes = (1500, 1492, 1400)[seed % 3]
        assert await search(Line(mtu_bytes, 0.3, seed).round, 1500) in (mtu_bytes, 0), seed


@pytest.mark.parametrize("answers_up_to", [0, 1024])
async def test_a_firewall_for_pings_is_not_taken_for_a_narrow_line(
    autojump_clock: MockClock, answers_up_to: int
) -> None:
    line = Line(answers_up_to)
    assert await search(line.round, 1500) == 0
    assert len(line.sent) < 50


async def test_a_line_that_has_not_changed_costs_few_packets(autojump_clock: MockClock) -> None:
    wide, narrow = Line(1500), Line(1400)
    assert await search(wide.round, 1500) == 1500
    assert await search(narrow.round, 1500, before=1400) == 1400
    assert (wide.sent, narrow.sent) == ([1500], [1500, 1401, 1400])


Measuring = tuple[PathMtus, dict[IPAddress, Line]]


@pytest.fixture
async def measuring(nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch) -> Measuring:
    lines = {NEAR: Line(1500), FAR: Line(1400)}

    @asynccontextmanager
    async def open_echo(address: IPAddress) -> AsyncIterator[Line]:
        yield lines[address]

    monkeypatch.setattr(pathmtu, "open_echo", open_echo)
    monkeypatch.setattr(pathmtu, "mtu_toward", lambda _: 1500)
    paths = PathMtus(lambda: None)
    nursery.start_soon(paths.run)
    return paths, lines


async def test_the_narrowest_path_counts_while_it_is_there(
    autojump_clock: MockClock, measuring: Measuring
) -> None:
    paths, lines = measuring
    paths.want(1500, {NEAR: 1500, FAR: 1500})
    await trio.sleep(RETRY)
    assert paths.narrowest(0) == 1400

    lines[FAR].mtu_bytes = 0  # down, which says nothing about its width
    await trio.sleep(2 * INTERVAL)
    assert paths.narrowest(1400) == 1400

    lines[FAR].mtu_bytes = 1492
    await trio.sleep(2 * INTERVAL)
    assert paths.narrowest(1400) == 1492

    lines[FAR].mtu_bytes = 1300  # the other end has noticed first
    paths.want(1500, {NEAR: 1500, FAR: 1300})
    await trio.sleep(RETRY)
    assert paths.narrowest(1492) == 1300

    paths.want(1500, {NEAR: 1500})
    await trio.sleep(1)
    assert paths.narrowest(1300) == 1500


async def test_the_least_line_is_followed_through_the_nat_tunnel(
    autojump_clock: MockClock, measuring: Measuring
) -> None:
    paths, lines = measuring
    hidden = ip_address("240.0.0.7")
    lines[hidden] = Line(1216)  # of 1,280: WireGuard takes 60, and fills up to a multiple of 16
    paths.want(1500, {hidden: 1420})
    await trio.sleep(RETRY)
    assert paths.narrowest(0) == 1216


async def test_a_daemon_that_starts_again_tells_nothing_else_meanwhile(
    autojump_clock: MockClock, measuring: Measuring
) -> None:
    paths, _ = measuring
    await trio.sleep(1)
    assert paths.narrowest(1400) == 1400
    paths.want(1500, {NEAR: 1400, FAR: 1400})
    for _ in range(200):
        assert paths.narrowest(1400) == 1400
        await trio.sleep(0.05)


@pytest.mark.parametrize("really", [1400, 1500])
async def test_a_path_is_measured_once_more_when_the_kernel_takes_it_for_narrower(
    autojump_clock: MockClock, measuring: Measuring, monkeypatch: pytest.MonkeyPatch, really: int
) -> None:
    paths, lines = measuring
    paths.want(1500, {NEAR: 1500})
    await trio.sleep(3 * GLANCE)
    assert lines[NEAR].sent == [1500]
    lines[NEAR].mtu_bytes = really
    monkeypatch.setattr(pathmtu, "mtu_toward", lambda _: 1400)
    await trio.sleep(2 * GLANCE)
    assert paths.narrowest(1500) == really
    lines[NEAR].sent.clear()
    await trio.sleep(INTERVAL / 2)
    assert not lines[NEAR].sent
