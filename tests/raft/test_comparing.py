"""State machines that go wrong: found by their digests, and given the right state."""

from __future__ import annotations

import pytest
import trio
from trio.testing import MockClock

from raft.machine import ReadTimedOut
from tests.raft.cluster import Cluster, Member, cluster

WRONG = b"never asked for"


async def until_right(c: Cluster) -> None:
    """Wait until all have the same state, which is right."""
    while True:
        states = [member.machine.commands for member in c.members]
        statuses = [member.replica.status for member in c.members]
        known = any(status.diverged or status.recovering for status in statuses)
        if states == [states[0]] * len(states) and WRONG not in states[0] and not known:
            return
        await trio.sleep(0.1)


async def fill(c: Cluster, count: int = 5) -> None:
    for number in range(count):
        await c.propose(b"%d" % number)
    await c.settled()


async def follower_of(c: Cluster) -> Member:
    leader = await c.leader()
    return next(member for member in c.members if member is not leader)


async def test_a_follower_with_a_wrong_state_gets_the_leaders(autojump_clock: MockClock) -> None:
    async with cluster(3, snapshot_entries=10) as c:
        await fill(c, 12)
        leader, follower = await c.leader(), await follower_of(c)
        follower.machine.commands[3] = WRONG
        await follower.replica.take_snapshot()  # wrong as well, and must not come back
        await c.propose(b"after")
        await until_right(c)
        assert (await c.leader()) is leader
        await follower.stop()
        await follower.start()
        await c.settled()
        assert follower.machine.commands == leader.machine.commands


async def test_a_leader_with_a_wrong_state_lets_another_lead(autojump_clock: MockClock) -> None:
    async with cluster(3) as c:
        await fill(c)
        wrong = await c.leader()
        wrong.machine.commands.append(WRONG)
        await c.propose(b"after")
        await until_right(c)
        assert (await c.leader()) is not wrong
        await c.propose(b"goes on")


async def test_while_its_state_is_wrong_a_server_serves_no_reads(
    autojump_clock: MockClock,
) -> None:
    async with cluster(3) as c:
        await fill(c)
        follower = await follower_of(c)
        follower.machine.commands.append(WRONG)
        c.wires.chunk_lost = lambda: True  # the right one does not get there
        await c.propose(b"after")
        status = follower.replica.status
        while not status.diverged:
            status = await follower.replica.wait_for_change(status)
        assert status.recovering
        with pytest.raises(ReadTimedOut):
            await follower.replica.read_index(timeout=3)
        c.wires.chunk_lost = lambda: False
        await follower.replica.read_index(timeout=30)
        assert WRONG not in follower.machine.commands


async def test_two_servers_that_differ_are_reported_and_go_on(
    autojump_clock: MockClock, caplog: pytest.LogCaptureFixture
) -> None:
    """Nobody can tell which of them is right."""
    async with cluster(2) as c:
        await fill(c)
        c.members[0].machine.commands.append(WRONG)
        await c.propose(b"after")
        await trio.sleep(5)
        assert "no majority agrees" in caplog.text
        assert not any(member.replica.status.diverged for member in c.members)
        await c.propose(b"goes on")


async def test_nothing_is_written_and_little_sent_while_nothing_changes(
    autojump_clock: MockClock,
) -> None:
    async with cluster(3) as c:
        await fill(c)
        await trio.sleep(10)
        asked: list[int] = []
        for member in c.members:
            take = member.replica._applier.take_digest

            def count(index: int, take=take) -> None:
                asked.append(index)
                take(index)

            member.replica._applier.take_digest = count
        written = [member.disk.bytes_written for member in c.members]
        await trio.sleep(600)
        assert [member.disk.bytes_written for member in c.members] == written
        assert not asked
        await c.propose(b"x")
        await trio.sleep(10)
        assert len(asked) == 3
