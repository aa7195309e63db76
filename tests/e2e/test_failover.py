"""A host that shuts down hands its volume over, and an idle volume outlives its writer."""

from __future__ import annotations

import json
from functools import partial

import pytest

from tests.e2e.cluster import CLEAR_TEXT, Swarm, a_few_at_once, swarm
from tests.images.busybox import busybox_rootfs
from tests.lab import Host, eventually

pytestmark = pytest.mark.level5

#: It notes each of its starts in the volume, and ends at once when it is told to.
SERVER = "echo start >> /data/starts; sync; trap exit TERM; sleep 9999 & wait"


async def status(host: Host) -> dict:
    answer = await host.api("GET", "/swarmlet/replicated-volumes/data")
    assert answer.status == 200, answer.body
    return json.loads(answer.body)["Status"]


async def wait_for(host: Host, health: str, text: str = "") -> dict:
    return await eventually(
        partial(status, host), until=lambda it: it["Health"] == health and text in it["Message"]
    )


async def starts(host: Host) -> int:
    return len((await host.run("swarmlet", "exec", "db", "cat", "/data/starts")).stdout.split())


async def power_on(host: Host) -> None:
    await host.boot()
    await host.start_daemon()
    await host.wait_ready()


async def writer_and_replica(s: Swarm, asked: Host) -> list[Host]:
    copies = (await wait_for(asked, "healthy"))["Copies"]
    return [next(host for host in s.hosts if host.name == copy["Node"]) for copy in copies]


async def test_the_volume_and_its_task_follow_shutdowns_and_an_idle_volume_a_power_cut() -> None:
    async with swarm(3, 0, image=False) as s:
        # As mongo's, this image has a VOLUME that its program never writes to.
        tar = str(busybox_rootfs(s.lab.folder / "busybox.tar"))
        await s.first.run("swarmlet", "import", "--change", "VOLUME /unused", tar, "busybox")
        mount = "--mount=src=data,dst=/data,volume-opt=copies=2,volume-opt=size=64m"
        await s.create("db", mount, "--update-monitor=1s", command=("sh", "-c", SERVER))
        writer, replica = await writer_and_replica(s, s.first)
        assert "busybox" in (await replica.run("swarmlet", "images")).stdout

        await writer.run("swarmlet", "exec", "db", "touch", "/unused/file")
        await wait_for(replica, "degraded", f"db.1 is bound to node {writer.name}")
        await writer.run("swarmlet", "exec", "db", "rm", "/unused/file")
        await wait_for(replica, "healthy")

        await writer.shut_down()
        handed = await eventually(partial(status, replica))
        assert handed["Node"] == replica.name, "before the host was off"
        await eventually(partial(starts, replica), until=lambda count: count == 2)
        await power_on(writer)
        writer, replica = await writer_and_replica(s, replica)

        tasks = [task["ID"] for task in await s.running("db")]
        await a_few_at_once(Host.shut_down, s.hosts)
        assert "not flushed" not in writer.log.read_text()
        await a_few_at_once(power_on, s.hosts)
        await eventually(partial(starts, writer), until=lambda count: count == 3)
        assert await writer_and_replica(s, writer) == [writer, replica]
        assert [task["ID"] for task in await s.running("db")] == tasks

        await writer.run("swarmlet", "service", "scale", "db=0")
        await writer.kill()
        await wait_for(replica, "degraded", "1 of 2 copies")
        read = "swarmlet", "run", "--rm", "--network=none", "-v", "data:/data", "busybox"
        said = await eventually(partial(replica.run, *read, "cat", "/data/starts"))
        assert len(said.stdout.split()) == 3


async def test_a_new_swarm_waits_for_the_copies_of_the_last_one_to_be_adopted() -> None:
    async with swarm(1, 1) as s:
        h1, h2 = s.hosts
        mount = "--mount=src=data,dst=/data,volume-opt=copies=2,volume-opt=size=64m"
        await s.create("db", mount, "--update-monitor=1s", command=("sh", "-c", SERVER))
        await wait_for(h1, "healthy")
        for host in h2, h1:
            await host.run("swarmlet", "leave", "--force")
        await h1.run("swarmlet", "init", *CLEAR_TEXT)
        await s.join(h2, "worker")
        await s.create("db", mount, "--detach", command=("sh", "-c", SERVER))
        await wait_for(h1, "unavailable", "`swarmlet volume adopt data`")
        await eventually(
            partial(h1.run, "swarmlet", "volume", "ls", "--all-nodes"),
            until=lambda done: done.stdout.count("leftover copy") == 2,
        )
        await h1.run("swarmlet", "volume", "adopt", "data")
        await eventually(partial(starts, h1), until=lambda count: count == 2)
        await wait_for(h1, "healthy")
        await eventually(
            partial(h1.run, "swarmlet", "volume", "ls", "--all-nodes"),
            until=lambda done: "leftover" not in done.stdout,
        )
