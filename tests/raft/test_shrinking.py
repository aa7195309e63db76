"""A state that has become small does not stay large on the disk."""

from __future__ import annotations

import trio

from raft import applying
from tests.raft.cluster import cluster


async def test_a_snapshot_is_taken_when_half_of_the_state_has_gone(autojump_clock, monkeypatch):
    monkeypatch.setattr(applying, "SNAPSHOT_BYTES_MIN", 5000)
    async with cluster(1) as c:
        (member,) = c.members

        async def snapshots_after(command: bytes, freed_bytes: int) -> list[str]:
            monkeypatch.setattr(member.machine, "freed_bytes", freed_bytes, raising=False)
            await c.propose(command)
            await trio.sleep(1)
            return member.replica._applier.snapshots.names()

        first = await snapshots_after(b"x" * 20_000, 0)
        assert await snapshots_after(b"rm", 9000) == first != []
        second = await snapshots_after(b"rm", 11_000)
        assert second != first
        assert await snapshots_after(b"rm", 12_000) == second
