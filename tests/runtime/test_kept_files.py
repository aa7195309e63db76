"""The files of real containers that have ended yield to a disk that fills."""

from __future__ import annotations

import pytest
import trio

from swarmlet.agent import exited
from swarmlet.agent.exited import FileRetention, Room
from tests.lab import eventually

pytestmark = pytest.mark.level4

MB = 1_000_000


async def test_files_go_when_the_disk_fills_and_do_not_come_back(lab, monkeypatch):
    free = [Room(100 * MB, 10_000)]
    monkeypatch.setattr(exited, "_free_at", lambda _: free[0])
    monkeypatch.setattr(exited, "LOOK_EVERY", 0.05)

    async def dumps():
        found = lab.state_dir.glob("containers/*/upper/dump")
        return sorted(path.parts[-3] for path in found)

    async with lab.supervisor() as supervisor:
        for name, size in ("old", 2 * MB), ("new", 2 * MB), ("large", 8 * MB):
            await supervisor.create(name, lab.spec("sh", "-c", f"head -c {size} /dev/zero > /dump"))
            await supervisor.start(name)
            await supervisor.wait(name)
            await FileRetention(supervisor).keep(supervisor.containers[name])
        assert await dumps() == ["new", "old"]
    async with lab.supervisor() as supervisor, trio.open_nursery() as nursery:
        keeper, before = FileRetention(supervisor), supervisor.containers["old"]
        nursery.start_soon(keeper.run)
        free[0] = Room(50 * MB, 10_000)
        await eventually(dumps, until=lambda found: found == ["new"])
        free[0] = Room(100 * MB, 10_000)
        await keeper.keep(before)  # as one does that has not seen them go
        assert [id_ for id_, state in supervisor.containers.items() if state.files] == ["new"]
        nursery.cancel_scope.cancel()
        for name in list(supervisor.containers):
            await supervisor.remove(name)
