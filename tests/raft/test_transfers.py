"""Snapshots over links that break: what has arrived is not sent again."""

from __future__ import annotations

import errno
import os
import random
from collections.abc import Callable

import pytest
import trio
from trio.testing import MockClock

from raft.config import Config
from raft.snapshots import INCOMING
from raft.walframes import Keys
from tests.raft.cluster import KEY, Cluster, Member, cluster
from tests.raft.test_snapshots import rot
from tests.seeds import in_turns

#: Pieces of state that do not compress: a chunk each, about.
PIECE = 60_000
BOTH = Keys(KEY.newest, (bytes(32),))
SLOW = Config(snapshot_bytes_per_second=300_000, snapshot_ticks_max=1_000)


async def write(c: Cluster, pieces: int) -> None:
    for _ in range(pieces):
        await c.propose(os.urandom(PIECE // 2).hex().encode())


async def late_member(c: Cluster, pieces: int) -> Member:
    """A learner that can only get the state by a snapshot, which has not begun to arrive."""
    await write(c, pieces)
    await (await c.leader()).replica.take_snapshot()
    c.wires.chunk_lost = lambda: True
    late = await c.join(promote=False)
    await trio.sleep(1)
    c.wires.chunks.clear()
    return late


def newest_snapshot(member: Member) -> str:
    return max(name for name in member.disk.names() if name.startswith("snap-"))


async def until(condition: Callable[[], bool]) -> None:
    while True:
        if condition():
            return
        await trio.sleep(0.01)


async def test_a_transfer_goes_on_where_the_link_broke(autojump_clock: MockClock) -> None:
    async with cluster(1, snapshot_entries=10, config=SLOW) as c:
        late = await late_member(c, 12)
        left = 3

        def lost() -> bool:
            nonlocal left
            left = left - 1 if left else 3
            return left == 0

        c.wires.chunk_lost = lost
        await c.settled()
        assert late.machine.commands == (await c.leader()).machine.commands
        assert c.wires.chunks == list(range(len(c.wires.chunks)))
        assert len(c.wires.chunks) > 9
        assert c.wires.snapshots > 4
        assert INCOMING not in late.disk.names()


async def test_a_receiver_that_restarts_goes_on_with_what_it_has(
    autojump_clock: MockClock,
) -> None:
    async with cluster(1, snapshot_entries=10, config=SLOW) as c:
        late = await late_member(c, 12)
        c.wires.chunk_lost = lambda: len(c.wires.chunks) == 7
        await until(lambda: len(c.wires.chunks) == 7)
        await late.stop()
        assert INCOMING in late.disk.names()
        c.wires.chunk_lost = lambda: False
        await late.start()
        await c.settled()
        assert late.machine.commands == (await c.leader()).machine.commands
        assert c.wires.chunks == list(range(len(c.wires.chunks)))


async def test_a_newer_snapshot_does_not_throw_away_what_has_arrived(
    autojump_clock: MockClock,
) -> None:
    """Else a cluster that is written to would never bring a server in over a bad link."""
    async with cluster(1, snapshot_entries=10, config=SLOW) as c:
        late = await late_member(c, 12)
        rng = random.Random(1)
        c.wires.chunk_lost = lambda: rng.random() < 0.3
        leader = await c.leader()
        while not late.machine.commands:
            await c.propose(b"meanwhile")
            await leader.replica.take_snapshot()
            await trio.sleep(0.2)
        await c.settled()
        assert late.machine.commands == leader.machine.commands
        assert c.wires.chunks == list(range(len(c.wires.chunks)))
        assert len(c.wires.chunks) > 9


async def test_a_snapshot_that_has_rotted_gives_way_to_a_newer_one(
    autojump_clock: MockClock,
) -> None:
    """What was sent of it must not bind the leader to a file that nobody can read."""
    async with cluster(1, snapshot_entries=10, config=SLOW) as c:
        late = await late_member(c, 12)
        leader = await c.leader()
        for name in leader.disk.names():
            if name.startswith("snap-"):
                rot(leader.disk, name)
        await c.propose(b"meanwhile")
        c.wires.chunk_lost = lambda: False
        with trio.fail_after(60):
            await until(lambda: late.machine.commands == leader.machine.commands)


async def test_a_snapshot_that_the_disk_cannot_read_is_taken_again(
    autojump_clock: MockClock,
) -> None:
    async with cluster(1, snapshot_entries=10, config=SLOW) as c:
        late = await late_member(c, 12)
        leader = await c.leader()
        leader.disk.unreadable[newest_snapshot(leader)] = errno.EIO
        c.wires.chunk_lost = lambda: False
        with trio.fail_after(20):
            await until(lambda: late.machine.commands == leader.machine.commands)


@pytest.mark.parametrize("by_key_change", [True, False])
async def test_a_snapshot_that_was_removed_gives_way_to_a_newer_one(
    by_key_change: bool, autojump_clock: MockClock
) -> None:
    async with cluster(1, snapshot_entries=10, config=SLOW) as c:
        late = await late_member(c, 12)
        leader = await c.leader()
        await c.propose(b"meanwhile")
        if by_key_change:
            await leader.replica.change_key(os.urandom(32))
        else:
            leader.disk.remove(newest_snapshot(leader))
        c.wires.chunk_lost = lambda: False
        with trio.fail_after(20):
            await until(lambda: late.machine.commands == leader.machine.commands)


async def test_a_stream_that_died_silently_does_not_hold_up_the_next(
    autojump_clock: MockClock,
) -> None:
    async with cluster(1, snapshot_entries=10, config=SLOW) as c:
        late = await late_member(c, 12)
        leader = await c.leader()
        c.wires.chunk_lost = lambda: False
        await until(lambda: len(c.wires.chunks) == 3)
        before = trio.current_time()
        c.wires.silent = True
        await leader.stop()
        await leader.start()
        await c.settled()
        assert late.machine.commands == leader.machine.commands
        assert trio.current_time() - before < 20


@pytest.mark.level3
@pytest.mark.parametrize("seed", in_turns("transfers", range(20), 5))
async def test_in_any_world_a_late_server_gets_the_whole_state(
    seed: int, autojump_clock: MockClock
) -> None:
    """Links break, servers lose power, leaders change and take newer snapshots, all at random."""
    rng = random.Random(seed)
    entries = rng.choice([6, 12, 200])
    async with cluster(3, seed=seed, snapshot_entries=entries, config=SLOW, keys=BOTH) as c:
        late = await late_member(c, rng.randint(5, 15))
        loss = rng.choice([0.0, 0.1, 0.3])
        c.wires.chunk_lost = lambda: rng.random() < loss
        for _ in range(12):
            await trio.sleep(rng.uniform(0, 3))
            match rng.randrange(6):
                case 0:
                    await late.crash()
                    await late.start()
                case 1:
                    leader = await c.leader()
                    await leader.crash()
                    await trio.sleep(rng.uniform(0, 3))
                    await leader.start()
                case 2:
                    await (await c.leader()).replica.take_snapshot()
                case 3 | 4:
                    await write(c, rng.randint(1, 5))
                case 5:
                    with trio.move_on_after(5):  # it waits for what is coming in
                        await late.replica.change_key(rng.choice([BOTH.newest, *BOTH.older]))
        loss = 0.0
        await c.settled()
        assert late.machine.commands == (await c.leader()).machine.commands
        await c.propose(b"after")
        await c.settled()
