"""Settings of hosts, swarms and services, from the command that gives them to their effect."""

from __future__ import annotations

import json

import pytest

from tests.e2e.cluster import swarm
from tests.e2e.shared import shared_swarm
from tests.lab import Lab, eventually

pytestmark = pytest.mark.level5


@pytest.mark.parametrize("init", ["swarmlet init", "docker swarm init"])
async def test_networks_take_their_subnets_from_the_pools(init: str) -> None:
    async with Lab(1) as lab:
        host = lab.hosts[0]
        await host.start_daemon("--address-pool=10.80.0.0/16:26")
        await host.wait_ready()
        pool = "--default-addr-pool", "10.81.0.0/16", "--default-addr-pool-mask-length", "25"
        await host.run(*init.split(), *pool)
        subnet = "docker", "network", "inspect", "-f", "{{(index .IPAM.Config 0).Subnet}}"
        for driver, begins, ends in (("bridge", "10.80.", "/26"), ("overlay", "10.81.", "/25")):
            await host.run("docker", "network", "create", "-d", driver, f"my-{driver}")
            found = (await host.run(*subnet, f"my-{driver}")).stdout.strip()
            assert (found[:6], found[-3:]) == (begins, ends)
        info = json.loads((await host.api("GET", "/info")).body)
        assert info["DefaultAddressPools"] == [{"Base": "10.80.0.0/16", "Size": 26}]
        assert info["Swarm"]["Cluster"]["DefaultAddrPool"] == ["10.81.0.0/16"]
        shown = "{{.RuncCommit.ID}}{{.ContainerdCommit.ID}}{{.InitCommit.ID}}."
        assert (await host.run("docker", "info", "-f", shown)).stdout == ".\n"


async def test_a_service_is_taken_as_docker_takes_it() -> None:
    async with swarm(1, 0) as s:
        loose = ["--stop-signal=sigkill", "--constraint=Node.Role==Manager", "--limit-pids=-1"]
        useless = "--placement-pref=spread=node.role"
        create = "service", "create", "--name", "web", "--detach", "--no-resolve-image"
        ours = await s.first.run("swarmlet", *create, useless, "busybox", check=False)
        assert (ours.code, "cannot be spread over" in ours.stderr) == (2, True)
        theirs = await s.first.run("docker", *create, *loose, useless, "busybox", "top")
        assert "cannot be spread over" in theirs.stderr
        await s.wait_running("web", 1)


async def test_a_task_reaches_its_host_as_host_gateway_and_has_a_size() -> None:
    async with shared_swarm() as s:
        host = s.first
        await host.run("docker", "network", "create", "-d", "overlay", "shop")
        serve = "sh", "-c", "printf 12345 > /tmp/index.html; httpd -f -p 8000 -h /tmp"
        await host.run("docker", "run", "-d", "--network", "host", "busybox", *serve)
        await s.create("web", "--network", "shop", "--host", "box:host-gateway", command=["top"])
        fetch = "docker", "exec", "web.1", "wget", "-qO", "/fetched", "box:8000"
        await eventually(lambda: host.run(*fetch), until=bool)
        listed = json.loads((await host.api("GET", "/containers/json?size=1&limit=1")).body)
        assert [(row["Names"][0][:6], row["SizeRw"]) for row in listed] == [("/web.1", 5)]


async def test_a_node_whose_fixed_address_is_gone_says_so_and_the_advice_works():
    listen = "--listen", "0.0.0.0:7947"
    async with swarm(1, 1, options=listen) as s:
        h1, h2 = s.hosts
        lost = f"as {h2.address}, which its host no longer has"
        await h2.renumber(f"{h2.address}2")

        def listed():
            return h1.run("swarmlet", "node", "ls", "--format", "{{.Status}}")

        await eventually(listed, until=lambda said: said.stdout == "Ready\nReady (address lost)\n")
        assert lost in (await s.nodes())["h2"]["Status"]["Message"]
        await s.create("web", "--replicas", "2", "--publish", "8080:80")
        assert await s.hosts_of("web") == ["h1", "h1"]
        for words in (["info"], ["net", "check"]):
            said = await h2.run("swarmlet", *words, check=False)
            assert lost in said.stdout + said.stderr
        await h2.stop_daemon()
        await h2.start_daemon(*listen, "--advertise", "eth0")
        await eventually(lambda: s.ask(h2, within=2))
        await eventually(listed, until=lambda said: said.stdout == "Ready\nReady\n")
