"""The control groups of a container that has ended."""

from __future__ import annotations

import os

import pytest

from swarmlet.runtime.specparts import Resources
from tests.runtime.lab import Lab

pytestmark = pytest.mark.level4


async def test_the_next_daemon_knows_of_a_kill_for_memory_without_them(lab: Lab) -> None:
    spec = lab.spec("sh", "-c", "tail /dev/zero; true", resources=Resources(memory_bytes=16 << 20))
    async with lab.supervisor() as supervisor:
        await supervisor.create("c", spec, start=True)
        status = await supervisor.wait("c")
        assert status.oom_killed
        await supervisor.table.remove_groups("c")
        assert not any(map(os.path.exists, supervisor.driver.all_paths("c")))
    async with lab.supervisor() as supervisor:
        assert supervisor.containers["c"].exit == status
        await supervisor.remove("c")
