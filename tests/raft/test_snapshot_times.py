"""When a snapshot is taken: not too late for a start, and not too often for an SD card."""

from __future__ import annotations

import errno
from unittest.mock import DEFAULT, Mock

import pytest
import trio

from raft import applying
from raft.disk import DiskFull
from tests.raft.cluster import cluster


async def test_a_snapshot_is_taken_when_half_of_the_state_has_gone(autojump_clock, monkeypatch):
    monkeypatch.setattr(applying, "SNAPSHOT_BYTES_MIN", 5000)
    async with cluster(1) as c:
        (member,) = c.members

        async def snapshots_after(command, freed_bytes):
            monkeypatch.setattr(member.machine, "freed_bytes", freed_bytes, raising=False)
            await c.propose(command)
            await trio.sleep(1)
            return member.replica._applier.snapshots.names()

        first = await snapshots_after(b"x" * 20_000, 0)
        assert await snapshots_after(b"rm", 9000) == first != []
        second = await snapshots_after(b"rm", 11_000)
        assert second != first
        assert await snapshots_after(b"rm", 12_000) == second


@pytest.mark.parametrize("is_replacement", [False, True])
async def test_one_that_met_a_full_disk_is_tried_again(autojump_clock, monkeypatch, is_replacement):
    monkeypatch.setattr(applying, "SNAPSHOT_BYTES_MIN", 5000)
    async with cluster(1) as c:
        applier = c.members[0].replica._applier
        await c.propose(b"x" * 20_000)
        await trio.sleep(1)
        outcomes = [DiskFull(errno.ENOSPC, "full"), DEFAULT]
        keep = Mock(wraps=applier.snapshots.keep, side_effect=outcomes)
        monkeypatch.setattr(applier.snapshots, "keep", keep)
        if is_replacement:
            applier.replace_snapshot()
        else:
            monkeypatch.setattr(c.members[0].machine, "freed_bytes", 19_000, raising=False)
            await c.propose(b"rm")
        await trio.sleep(applying.SNAPSHOT_RETRY / 2)
        assert keep.call_count == 1
        await trio.sleep(applying.SNAPSHOT_RETRY * 2)
        assert (keep.call_count, applier.snapshot_index) == (2, applier.applied)


async def test_a_restart_does_not_make_a_large_state_due_sooner(autojump_clock, monkeypatch):
    monkeypatch.setattr(applying, "SNAPSHOT_BYTES_MIN", 5000)
    async with cluster(1) as c:
        (member,) = c.members
        await c.propose(b"x" * 20_000)
        await trio.sleep(1)
        before = member.replica._applier.snapshots.names()
        await member.stop()
        await member.start()
        await c.propose(b"x" * 10_000)
        await trio.sleep(1)
        assert member.replica._applier.snapshots.names() == before != []


async def test_a_follower_that_asks_again_meanwhile_gets_one_snapshot(autojump_clock, monkeypatch):
    async with cluster(1, snapshot_entries=8) as c:
        for _ in range(40):
            await c.propose(b"x")
        await trio.sleep(1)
        applier, taken = c.members[0].replica._applier, []
        take = applier._take_snapshot

        async def slowly():
            await trio.sleep(2)
            taken.append(await take())
            return taken[-1]

        monkeypatch.setattr(applier, "_take_snapshot", slowly)
        await c.join(promote=False)
        await trio.sleep(10)
        assert (taken, len(c.members[1].machine.commands)) == ([True], 40)
