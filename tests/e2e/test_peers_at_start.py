"""Members of a cluster find each other before they listen, and clients only afterwards."""

from __future__ import annotations

from functools import partial

import pytest

from tests.e2e.cluster import swarm
from tests.lab import eventually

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


async def test_a_member_finds_itself_at_once_and_is_reached_before_it_serves_clients():
    """Also after a crash, and after a boot without a manager."""
    script = (
        "nslookup -type=a tasks.db. > /first; httpd -p 2380; "
        "until nc -w 1 db 2380 </dev/null; do sleep 0.1; done; "
        "grep -c Name: /first > /found; exec sleep 1000"
    )
    async with swarm(1, 1) as s:
        manager, worker = s.hosts

        async def found_in(container):
            look = partial(worker.run, "docker", "exec", container, "cat", "/found")
            return (await eventually(look, until=lambda said: said.stdout)).stdout

        await manager.run("swarmlet", "network", "create", "-d", "overlay", "shop")
        options = "--network=shop", "--constraint=node.role==worker", "--restart-delay=10ms"
        await s.create("db", "--detach", *options, "-p", "80:80", command=["sh", "-c", script])
        (task,) = await s.wait_running("db", 1)
        assert await found_in(f"{task['ID']}.0") == "1\n"
        (task,) = await s.running("db")
        assert "nothing listens" not in task["Status"]["Message"]

        await worker.run("docker", "kill", f"{task['ID']}.0")
        assert await found_in(f"{task['ID']}.1") == "1\n"

        await manager.kill()
        await worker.reboot()
        await worker.start_daemon()
        assert await found_in(f"{task['ID']}.2") == "1\n"
