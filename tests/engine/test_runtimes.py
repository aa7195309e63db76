"""Other OCI runtimes in the place of our own, asked for by name and by path."""

from __future__ import annotations

import json

import pytest

from tests.e2e.cluster import swarm
from tests.engine.box import both_clients, box
from tests.lab import eventually

pytestmark = pytest.mark.level5


@both_clients
async def test_a_container_of_another_runtime_is_like_any_other(client: str) -> None:
    async with box(client) as b:
        there = json.loads(await b.out("info", "--format", "{{json .Runtimes}}"))
        assert {"swarmlet", "crun", "runc"} <= set(there)
        for runtime in ("runc", there["crun"]["path"]):
            options = ("--runtime", runtime, "-p", "8080:80", "--memory", "64m")
            script = "echo said; exec httpd -f -p 80 -h /var/www"
            await b.docker("run", "-d", "--name", "web", *options, "busybox", "sh", "-c", script)
            await b.wait_serving(8080)
            assert (await b.inspect("web"))["HostConfig"]["Runtime"] == runtime
            assert await b.out("exec", "web", "cat", "/var/www/index.html") == "It works."
            await b.restart_daemon()
            assert await b.out("logs", "web") == "said"
            await b.docker("update", "--memory", "96m", "--memory-swap", "96m", "web")
            await b.docker("restart", "-t", "0", "web")
            await b.wait_serving(8080)
            await b.docker("rm", "-f", "web")
        done = await b.docker("run", "--rm", "--runtime", "runc", "busybox", "nosuch", check=False)
        assert done.code == 127
        said = await b.refused("run", "--runtime", "kata", "busybox", "true", code=125)
        assert "there is no 'kata' on this host; there are swarmlet, crun, runc" in said
        init = ("--rm", "--runtime", "crun", "--init", "busybox", "sh", "-c", "echo $$")
        assert await b.out("run", *init) == "2"


async def test_tasks_of_a_service_by_another_runtime() -> None:
    async with swarm(1, 1) as s:
        h1 = s.first
        await h1.run("swarmlet", "network", "create", "-d", "overlay", "shop")
        options = ["--runtime", "crun", "--mode", "global", "--network", "shop"]
        options += ["--mount", "type=volume,source=kept,target=/kept"]
        await s.create("web", *options, "--publish", "8080:80", "--stop-grace-period", "1s")
        tasks = await s.running("web")
        await s.ask_until(h1, {task["ID"][:12] for task in tasks})
        for host in s.hosts:
            ids = (await host.run("docker", "ps", "-q", "--no-trunc")).stdout.split()
            assert len(ids) == 1
            # Where crun keeps what it knows.
            listing = f"ls /run/swarmlet/containers/{ids[0]}/runtime/{ids[0]}/status"
            await host.run("sh", "-c", listing)
            users = (await host.run("docker", "exec", ids[0], "cat", "/proc/self/uid_map")).stdout
            inside, outside, size = map(int, users.split())
            assert (inside, size) == (0, 65536)
            assert outside, "the container's root is nobody on the host"
            kept = (await host.run("docker", "exec", ids[0], "stat", "-c", "%u", "/kept")).stdout
            assert kept.strip() == "0"
        await h1.run("swarmlet", "service", "update", "--runtime", "kata", "--detach", "web")
        said = await eventually(
            lambda: h1.run("swarmlet", "service", "ps", "--no-trunc", "web"),
            until=lambda done: "there is no 'kata' on this host" in done.stdout,
        )
        assert "Rejected" in said.stdout
