"""`update` and `network connect` of one task's container."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import pytest

from tests.e2e.cluster import swarm
from tests.lab import eventually

pytestmark = pytest.mark.level5


async def test_one_task_is_changed_by_hand_for_as_long_as_it_lives() -> None:
    async with swarm(1, 0) as s:
        host = s.first

        async def out(*words: str) -> str:
            return (await host.run("docker", *words, check=False)).stdout.strip()

        async def refused(*words: str) -> str:
            done = await host.run("docker", *words, check=False)
            assert done.code == 1
            return done.stderr

        async def memory() -> str:
            said = await out("stats", "--no-stream", "--format", "{{.MemUsage}}", "web.1")
            return said.partition("/ ")[2]

        async def is_reached() -> bool:
            return bool(await out("exec", "db", "timeout", "10", "wget", "-qO-", "front"))

        await host.run("docker", "network", "create", "-d", "overlay", "shop")
        await host.run("docker", "network", "create", "--ipv6", "yard")
        await s.create("web", "--network", "shop", "--limit-memory", "64m", "--publish", "8080:80")
        await s.running("web")

        await host.run("docker", "update", "-m", "48m", "--cpuset-cpus", "0", "web.1")
        await host.run("docker", "network", "connect", "--alias", "front", "yard", "web.1")
        assert "disconnect web.1." in await refused("network", "rm", "yard")
        await host.run("docker", "run", "-d", "--name", "db", "--network", "yard", "busybox", "top")
        assert await is_reached()
        await host.run("docker", "exec", "web.1", "ping", "-6", "-c1", "db")
        await host.run("curl", "-fsm5", f"http://{host.address}:8080/")
        shown = "{{.HostConfig.CpusetCpus}} {{index .NetworkSettings.Networks.yard.Aliases 0}}"
        assert await out("inspect", "-f", shown, "web.1") == "0 front"
        assert await out("network", "inspect", "-f", "{{len .Containers}}", "yard") == "2"

        assert "its restart policy" in await refused("update", "--restart", "always", "web.1")
        rate = await host.api("POST", "/containers/web.1/update", b'{"NetworkIn": 1000000}')
        assert 400 <= rate.status < 500, rate.body
        assert "--network-rm" in await refused("network", "disconnect", "shop", "web.1")
        assert "--network-add" in await refused("network", "connect", "bridge", "web.1")
        assert "not found" in await refused("network", "connect", "nosuch", "web.1")
        assert "already exists" in await refused("network", "connect", "yard", "web.1")
        await host.run("docker", "network", "create", "shed")
        name = "--driver-opt=com.docker.network.endpoint.ifname=eth1"
        assert "'eth1'" in await refused("network", "connect", name, "shed", "web.1")

        task = await out("inspect", "-f", "{{.Id}}", "web.1")
        assert "already in use" in await refused("rename", "web.1", "db")
        given = (await out("inspect", "-f", "{{.Name}}", "web.1")).removeprefix("/")
        await host.run("docker", "rename", "web.1", "first")
        assert "already in use" in await refused("rename", "db", given)
        assert "already in use" in await refused("create", "--name", given, "busybox", "true")
        await host.run("docker", "rename", "first", given)
        await host.run("docker", "rename", given, "first")
        assert "already in use" in await refused("rename", "db", "first")
        assert "same name" in await refused("rename", "first", "first")

        # The daemon looks at each task when it starts, and would put the service's limits back.
        await host.stop_daemon()
        await host.start_daemon()
        await host.wait_ready()
        await s.running("web")
        assert (await memory(), await out("exec", "web.1", "nproc")) == ("48MiB", "1")
        assert await is_reached()
        assert await out("inspect", "-f", "{{.Id}} {{.Name}}", "first") == f"{task} /first"

        await host.run("docker", "network", "disconnect", "yard", "web.1")
        assert not await is_reached()
        await host.run("docker", "network", "connect", "shed", "web.1")
        await host.run("swarmlet", "service", "update", "--limit-memory", "96m", "web")
        await eventually(memory, until=lambda said: said == "96MiB")
        await host.run("docker", "service", "rm", "web")
        await eventually(lambda: out("network", "rm", "shed"), until=bool)
        events = ("events", "--since=0", "--until=0s", "--format={{.Action}}", "-f=container=first")
        await eventually(lambda: out(*events), until=lambda said: "destroy" in said)
        assert "destroy" in await out(*events[:-1], "-f=service=web")
        await host.run("docker", "create", "--name", "first", "busybox", "true")

        deaf = "--stop-signal", "SIGCONT", "--stop-grace-period", "5m", "--network", "shop"
        await s.create("old", "--sysctl", "net.ipv6.conf.all.disable_ipv6=1", *deaf)
        await s.running("old")
        await host.run("docker", "network", "connect", "yard", "old.1")
        await host.run("docker", "exec", "old.1", "ping", "-c1", "db")
        assert "inet6" not in await out("exec", "old.1", "ip", "address")

        # Ansible disconnects all that it sees on a network before it removes that.
        name = await out("inspect", "-f", "{{.Name}}", "old.1")
        await host.run("docker", "service", "rm", "old")
        leave = partial(host.run, "docker", "network", "disconnect", "shop", name, check=False)
        await eventually(leave, until=lambda done: done.code == 0)
        await host.run("docker", "kill", name)
        await host.run("docker", "network", "rm", "shop")


async def test_a_damaged_file_of_changes_costs_only_these_changes() -> None:
    async with swarm(1, 0) as s:
        host = s.first
        await s.create("web", "--limit-memory", "64m", "--publish", "8080:80")
        await host.run("docker", "network", "create", "yard")
        await host.run("docker", "network", "connect", "yard", "web.1")
        (before,) = await s.running("web")
        await host.stop_daemon()
        file = Path(host.state_dir) / "local/amendments"
        file.write_bytes(file.read_bytes()[:9])
        await host.start_daemon()
        await host.wait_ready()
        assert [task["ID"] for task in await s.wait_running("web", 1)] == [before["ID"]]
        await host.run("curl", "-fsm5", f"http://{host.address}:8080/")
        await host.run("docker", "network", "connect", "yard", "web.1")


async def test_a_reboot_leaves_no_change_that_holds_a_network() -> None:
    async with swarm(1, 0) as s:
        host = s.first
        await s.create("web", "--publish", "8080:80")
        await host.run("docker", "network", "create", "yard")
        await host.run("docker", "network", "connect", "yard", "web.1")
        await host.reboot()
        await host.start_daemon()
        await host.wait_ready()
        await eventually(lambda: s.ask(host), until=bool, within=60)
        await host.run("docker", "service", "rm", "web")
        await eventually(lambda: host.run("docker", "network", "rm", "yard"), until=bool)


async def test_one_task_joins_a_network_of_the_swarm() -> None:
    async with swarm(1, 1) as s:
        manager, worker = s.hosts
        create = "docker", "network", "create", "-d", "overlay"
        await manager.run(*create, "--attachable", "--ipv6", "shop")
        await manager.run(*create, "--attachable", "own")
        await manager.run(*create, "closed")
        await s.create("web", "--network", "own", "--constraint", "node.role==worker")
        await s.create("db", "--network", "shop", "--constraint", "node.role==manager")
        name = (await worker.run("docker", "ps", "--format", "{{.Names}}")).stdout.strip()
        connect = partial(worker.run, "docker", "network", "connect", check=False)
        assert "not manually attachable" in (await connect("closed", name)).stderr
        own = (await manager.run("docker", "network", "ls", "-qf", "name=own")).stdout.strip()
        assert "already exists" in (await connect(own, name)).stderr

        async def both_ways() -> None:
            fetch = "timeout", "5", "wget", "-qO-"
            await eventually(partial(worker.run, "docker", "exec", name, *fetch, "db"))
            await eventually(partial(manager.run, "docker", "exec", "db.1", *fetch, "front"))

        assert (await connect("--alias", "front", "shop", name)).code == 0
        await both_ways()
        await manager.run("docker", "exec", "db.1", "ping", "-6", "-c1", name)
        assert "already exists" in (await connect("shop", name)).stderr
        shown = "docker", "inspect", "-f", "{{.NetworkSettings.Networks.shop.IPAddress}}", name
        address = (await worker.run(*shown)).stdout
        await worker.stop_daemon()
        await worker.start_daemon()
        await worker.wait_ready()
        await both_ways()
        assert (await worker.run(*shown)).stdout == address

        await worker.run("docker", "network", "disconnect", "shop", name)
        assert "eth2" not in (await worker.run("docker", "exec", name, "ip", "link")).stdout
        await worker.run("docker", "network", "create", "--config-only", "settings")
        for network, why in {
            **dict.fromkeys(("shop", "closed", "settings"), f"container {name} is not connected"),
            own: "--network-rm",
            "nosuch": "not found",
        }.items():
            again = await worker.run("docker", "network", "disconnect", network, name, check=False)
            assert why in again.stderr
        assert (await connect("shop", name)).code == 0
        await manager.run("docker", "service", "rm", "db")
        remove = partial(manager.run, "docker", "network", "rm", "shop", check=False)
        await eventually(remove, until=lambda done: f"active endpoints ({name}" in done.stderr)
        await manager.run("docker", "service", "rm", "web")
        await eventually(remove, until=lambda done: done.code == 0)
