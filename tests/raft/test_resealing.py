"""Another key for the files: nothing is left that the old one opens, whenever the power goes."""

from __future__ import annotations

import os
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from raft import boot
from raft.offload import Inline
from raft.proposals import unpack_commands
from raft.snapshots import SnapshotStore
from raft.walframes import Keys, WrongKey
from tests.raft.cluster import CLUSTER, KEY, cluster
from tests.raft.disks import MemoryDisk, PowerCut

NEW = os.urandom(32)
BOTH = Keys(NEW, (KEY.newest,))
SEGMENT = 64 << 10
COMMANDS = [b"%d" % n for n in range(30)]


def load(disk: MemoryDisk, keys: Keys) -> boot.Booted:
    return boot.load(disk, keys, CLUSTER, segment_bytes=SEGMENT)


def replayed(booted: boot.Booted) -> list[bytes]:
    """The commands that a server with this log and snapshot applies."""
    commands = b"".join(booted.state.state()).split(b"\n") if booted.state else []
    after = booted.snapshot.index if booted.snapshot else 0
    for entry in booted.wal.read(after + 1):
        if entry.kind == 0 and entry.data:
            commands += unpack_commands(entry.data)
    return commands


async def test_nothing_is_left_that_the_old_key_opens(autojump_clock: MockClock) -> None:
    async with cluster(3) as c:
        for command in COMMANDS:
            await c.propose(command)
        await c.settled()
        for member in c.members:
            await member.replica.take_snapshot()
        await c.propose(b"between")
        await c.settled()
        for member in c.members:
            await member.replica.change_key(NEW)
        await c.propose(b"after")
        await c.settled()
        for member in c.members:
            await member.stop()
            files = {name: member.disk.read(name) for name in member.disk.names()}
            with pytest.raises(WrongKey):
                load(MemoryDisk(files), KEY)
            assert replayed(load(MemoryDisk(files), Keys(NEW))) == [
                *COMMANDS,
                b"between",
                b"after",
            ]
            store = SnapshotStore(member.disk, Keys(NEW), cluster=CLUSTER)
            assert store.names()
            assert not store.sealed_by_older()


async def changed_until_cut(number: int) -> tuple[MemoryDisk, bool]:
    """Cut the power before operation *number* of a change; return the disk, and if it was done."""
    disk, done = MemoryDisk(), False
    try:
        # Few entries stay behind a snapshot: the log needs it.
        async with cluster(1, snapshot_entries=8) as c:
            (member,) = c.members
            disk = member.disk
            for command in COMMANDS[:10]:
                await c.propose(command)
            await member.replica.take_snapshot()
            for command in COMMANDS[10:]:
                await c.propose(command)
            await trio.sleep(1)  # until nothing else is to be written
            disk.cut_at = disk.operations + number
            await member.replica.change_key(NEW)
            done = True
    except* PowerCut:
        pass
    return disk, done


async def test_a_power_cut_at_any_step_leaves_a_server_that_starts(
    autojump_clock: MockClock,
) -> None:
    """And that can be asked to finish the change."""
    states = number = 0
    done = False
    while not done:
        disk, done = await changed_until_cut(number)
        number += 1
        for files in disk.survivors():
            states += 1
            booted = load(MemoryDisk(files), BOTH)
            assert replayed(booted) == COMMANDS
            state = booted.hard_state
            assert (state.term, state.voted_for, state.recovering) == (2, booted.server, False)
            async with cluster(1, disk=MemoryDisk(files), keys=BOTH) as c:
                (member,) = c.members
                await c.propose(b"more")
                await member.replica.change_key(NEW)
                await member.stop()
                assert replayed(load(member.disk, Keys(NEW))) == [*COMMANDS, b"more"]
    assert number > 10
    assert states >= number


async def test_a_full_disk_only_delays_the_change(autojump_clock: MockClock) -> None:
    async with cluster(1) as c:
        (member,) = c.members
        await c.propose(b"x")
        member.disk.full = True
        async with trio.open_nursery() as nursery:
            nursery.start_soon(member.replica.change_key, NEW)
            await trio.sleep(5)
            await c.propose(b"y")
            member.disk.full = False
        await member.stop()
        assert replayed(load(member.disk, Keys(NEW))) == [b"x", b"y"]


@pytest.mark.parametrize("restored", [True, False])
async def test_a_snapshot_from_the_leader_may_overtake_that_of_a_change(
    restored: bool, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It is in the log first, and *restored* into the state machine a moment later."""
    async with cluster(3, snapshot_entries=8) as c:
        leader = await c.leader()
        late = next(member for member in c.members if member is not leader)
        c.wires.isolate(late.server)
        for command in COMMANDS:
            await c.propose(command)
        applier = late.replica._applier
        written, opened = trio.Event(), trio.Event()
        gates = {"keep": written, "open": opened}

        class SlowDisk(Inline):
            async def __call__(self, function: Any, *args: Any, **kwargs: Any) -> Any:
                if function.__name__ in gates:
                    await gates[function.__name__].wait()
                return await super().__call__(function, *args, **kwargs)

        monkeypatch.setattr(applier, "_offload", SlowDisk())
        async with trio.open_nursery() as nursery:
            nursery.start_soon(late.replica.change_key, NEW)
            await trio.sleep(0.1)
            c.wires.heal()
            for gate in (opened, written) if restored else (written, opened):
                await trio.sleep(5)
                gate.set()
        await c.propose(b"after")
        await c.settled()
        await late.stop()
        assert late.machine.restored_from
        assert replayed(load(late.disk, Keys(NEW))) == [*COMMANDS, b"after"]
