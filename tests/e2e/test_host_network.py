"""Tasks on their host's own network, and on none."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.e2e.cluster import SERVE_NAME, swarm
from tests.lab import eventually

pytestmark = pytest.mark.level5

STACK = """
services:
  probe: {image: busybox, command: sleep 100000, networks: [lan], stop_grace_period: 1s}
networks: {lan: {external: true, name: host}}
"""


async def test_tasks_have_their_hosts_ports_names_and_addresses(tmp_path: Path) -> None:
    async with swarm(1, 1) as s:
        h1 = s.first
        options = ["--detach", "--name", "web", "--replicas", "3", "--stop-grace-period", "1s"]
        port = "mode=host,published=80,target=80"
        create = ["docker", "service", "create", *options, "--network", "host", "--publish", port]
        await h1.run(*create, "busybox", *SERVE_NAME)
        await s.wait_running("web", 2)
        for host in s.hosts:
            await s.ask_until(host, {host.name}, port=80)
        await eventually(
            lambda: h1.run("swarmlet", "service", "ps", "--no-trunc", "web"),
            until=lambda done: "host port in use on 2 nodes" in done.stdout,
        )
        shown = await h1.run("docker", "service", "inspect", "--pretty", "web")
        assert "Networks: host" in shown.stdout
        listed = await h1.run("docker", "ps", "--format", "{{.Networks}} {{.Image}}")
        assert listed.stdout.strip() == "host busybox:latest"
        # A daemon that comes back finds them as it left them.
        before = {task["ID"] for task in await s.running("web")}
        container = (await h1.run("docker", "ps", "--quiet", "--no-trunc")).stdout.strip()
        inspect = ("docker", "inspect", "--format", "{{json .Config}}", container)
        shown = await h1.run(*inspect)
        await h1.stop_daemon()
        await h1.start_daemon()
        await h1.wait_ready()
        await s.wait_running("web", 2)
        await s.ask_until(h1, {"h1"}, port=80)
        assert {task["ID"] for task in await s.running("web")} == before
        assert (await h1.run(*inspect)).stdout == shown.stdout
        # The old task leaves the port to the new one.
        await h1.run("swarmlet", "service", "scale", "--detach", "web=2")
        update = ("--update-order", "start-first", "--update-monitor", "1s", "--env-add", "X=1")
        await h1.run("swarmlet", "service", "update", "--quiet", *update, "web")
        await s.ask_until(h1, {"h1"}, port=80)

        (tmp_path / "stack.yml").write_text(STACK)
        await h1.run("docker", "stack", "deploy", "-d", "-c", f"{tmp_path}/stack.yml", "st")
        await s.wait_running("st_probe", 1)
        (node,) = await s.hosts_of("st_probe")
        address = next(host.address for host in s.hosts if host.name == node)
        own = await h1.run("swarmlet", "exec", "st_probe.1", "ip", "address")
        assert f"{address}/" in own.stdout


async def test_a_task_without_a_network_has_a_loopback() -> None:
    async with swarm(1, 0) as s:
        await s.create("alone", "--network", "none", command=("sleep", "100000"))
        shown = await s.first.run("swarmlet", "exec", "alone.1", "ip", "-o", "-4", "address")
        assert len(shown.stdout.splitlines()) == 1
        assert "127.0.0.1/8" in shown.stdout
        # One that names no network has the host's bridge, as with Docker.
        await s.create("plain")
        form = "{{range $name, $on := .NetworkSettings.Networks}}{{$name}} {{$on.IPAddress}}{{end}}"
        listed = await s.first.run("docker", "ps", "-q", "--filter", "name=plain")
        shown = await s.first.run("docker", "inspect", "-f", form, listed.stdout.strip())
        name, address = shown.stdout.split()
        assert name == "bridge"
        await eventually(lambda: s.first.run("curl", "-sSfm5", f"http://{address}/"))
        form = "{{range .Containers}}{{.IPv4Address}}{{end}}"
        shown = await s.first.run("docker", "network", "inspect", "-f", form, "bridge")
        assert shown.stdout.startswith(f"{address}/")
