"""Members of a cluster find each other before they listen, and clients only afterwards."""

from __future__ import annotations

from functools import partial

import pytest

from tests.lab import eventually
from tests.swarm.cluster import swarm

pytestmark = pytest.mark.level5

SERVER = "until [ -e /go ]; do sleep 0.1; done; exec httpd -f"


async def test_tasks_that_do_not_listen_yet_are_found_by_each_other_alone():
    async with swarm(1, 1) as s:
        run = partial(s.first.run, "swarmlet")

        async def found_by(task):
            said = await run("exec", task, "nslookup", "-type=a", "tasks.db.", check=False)
            return said.stdout.count("Name:")

        await run("network", "create", "-d", "overlay", "shop")
        options = "--detach", "--network=shop", "--stop-signal=KILL"
        await s.create("client", *options, command=["sleep", "1000"])
        await s.wait_running("client", 1)
        await s.create("db", *options, "--replicas=2", "-p", "80:80", command=["sh", "-c", SERVER])
        for task in ("db.1", "db.2"):
            await eventually(partial(found_by, task), until=lambda count: count == 2)
        assert await found_by("client.1") == 0
        await run("exec", "db.1", "touch", "/go")
        await eventually(partial(found_by, "client.1"), until=lambda count: count == 1)
        assert await found_by("db.2") == 2
