"""A site at the other end of the internet.

`scripts/test --long` also waits the minute after which gossip takes its timings for that.
"""

from __future__ import annotations

import pytest

from tests.e2e.cluster import swarm
from tests.lab import eventually
from tests.seeds import IS_LONG

pytestmark = pytest.mark.level5

ROUND_TRIP = 0.2


async def test_a_far_manager_takes_part_in_everything() -> None:
    async with swarm(workers=0) as scenario:
        h1, h2 = scenario.first, await scenario.lab.add_host()
        await scenario.lab.delay(h2, ROUND_TRIP)
        await h2.start_daemon()
        await h2.wait_ready()
        await scenario.join(h2, "manager")
        await h2.run("swarmlet", "network", "create", "shop")
        options = "--mode", "global", "--network", "shop", "--publish", "8080:80"
        await scenario.create("web", *options, "--update-monitor", "1s", on=h2)
        checked = await eventually(lambda: h1.run("swarmlet", "net", "check"))
        assert checked.stderr.count("all work") == 2, checked
        if IS_LONG:
            await eventually(
                lambda: h2.run("swarmlet", "members", "--settings"),
                until=lambda said: "preset wan" in said.stdout,
                within=180,
            )
        for host in scenario.hosts:
            assert "member dead" not in host.log.read_text()
