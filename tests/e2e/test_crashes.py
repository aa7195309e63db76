"""A daemon is killed before each change that it makes while it joins a swarm, works and leaves.

A few of the changes, chosen by the run's seed; SWARMLET_STEPS=0-999 takes every one of them.
"""

from __future__ import annotations

import pytest

from tests.e2e.cluster import swarm
from tests.lab import eventually
from tests.lab.crashes import call, for_each_change, wait_containers

pytestmark = pytest.mark.level5


@pytest.mark.costly
async def test_a_worker_is_in_or_out() -> None:
    async with swarm(1, 1) as s:
        h1, h2 = s.hosts
        joining = {"RemoteAddrs": [f"{h1.address}:7947"], "JoinToken": await s.token("worker")}
        await s.create("everywhere", "--mode", "global", command=("sleep", "100000"))
        await h2.run("swarmlet", "leave")
        await wait_containers(h2, 0)
        await s.load_busybox(h2)
        await h2.run("swarmlet", "network", "create", "yard")
        await h2.run("swarmlet", "run", "-d", "--network", "yard", "busybox", "sleep", "100000")
        done: dict[str, bool] = {}

        async def state() -> str:
            found = (await call(h2, "GET", "/info"))["Swarm"]
            return str(found["LocalNodeState"])

        async def scenario() -> None:
            done.clear()
            await call(h2, "POST", "/swarm/join", joining)
            done["joined"] = True
            await wait_containers(h2, 2)
            done["leaving"] = True
            await call(h2, "POST", "/swarm/leave")
            done["left"] = True
            assert len(h2.main_pids()) == 1

        async def after() -> None:
            found = await eventually(state, until=lambda state: state in ("active", "inactive"))
            if "left" in done:
                assert found == "inactive"
            elif "joined" in done and "leaving" not in done:
                assert found == "active", "a node that was told it is in is out"
            if found == "active":
                await wait_containers(h2, 2)
                await call(h2, "POST", "/swarm/leave")
            await scenario()

        await for_each_change(h2, scenario, after)
