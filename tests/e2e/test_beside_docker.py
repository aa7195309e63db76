"""A real Docker on the hosts of a swarm: on one it is there before us, on the other after us."""

from __future__ import annotations

import json
from functools import partial
from ipaddress import ip_network
from itertools import combinations
from pathlib import Path

import pytest
import trio

from tests.e2e.cluster import SERVE_NAME, Swarm, a_few_at_once
from tests.e2e.dockerd import PREPARE, Dockerd, needs_dockerd
from tests.images.busybox import busybox_rootfs
from tests.lab import Host, Lab, eventually

pytestmark = [pytest.mark.level5, needs_dockerd]

IMAGE = "localhost/b"
MESH, HOST_MODE, DOCKERS = 8080, 8081, 8082


class Docker(Dockerd):
    """With a web server that comes back when the daemon does."""

    async def install(self, rootfs: Path) -> None:
        await self.start()
        await self("import", str(rootfs), IMAGE)
        await self(
            *("run", "--detach", "--name=theirs", "--hostname=theirs", "--restart=always"),
            *("--stop-signal=KILL", f"--publish={DOCKERS}:80", IMAGE, *SERVE_NAME),
        )

    async def fetch(self, target: str) -> str:
        return (await self("exec", "theirs", *wget(target))).stdout.strip()


def wget(target: str) -> tuple[str, ...]:
    return "timeout", "10", "wget", "-qO-", f"http://{target}/"


async def fetch(host: Host, container: str, target: str) -> str:
    return (await host.run("docker", "exec", container, *wget(target))).stdout.strip()


async def start(host: Host) -> None:
    await host.start_daemon()
    await host.wait_ready()


@pytest.mark.costly
async def test_a_docker_on_the_same_host_is_lived_with() -> None:
    async with Lab(2) as lab:
        s = Swarm(lab)
        try:
            await scenario(s)
        except BaseException:
            print(s.logs())
            raise


async def scenario(s: Swarm) -> None:
    h1, h2 = s.hosts
    early, late = Docker(h1), Docker(h2)
    rootfs = busybox_rootfs(s.lab.folder / "theirs.tar")
    for host in s.hosts:
        await host.run("sh", "-ec", PREPARE)
    await early.install(rootfs)
    assert "-P FORWARD DROP" in (await h1.run("iptables", "-S", "FORWARD")).stdout
    await a_few_at_once(start, s.hosts)
    await h1.run("swarmlet", "init")
    await s.join(h2, "worker")
    await h1.run("swarmlet", "image", "import", str(rootfs), IMAGE)
    await h1.run("docker", "network", "create", "--driver=overlay", "shop")
    await h1.run(
        *("swarmlet", "service", "create", "--stop-signal=KILL"),
        *("--name=web", "--mode=global", "--network=shop", "--hostname={{.Node.Hostname}}"),
        *(f"--publish={MESH}:80", f"--publish=mode=host,published={HOST_MODE},target=80"),
        *(IMAGE, *SERVE_NAME),
    )
    tasks = {h.name: (await h.run("docker", "ps", "-q")).stdout.strip() for h in s.hosts}

    async def ours_work() -> None:
        for host, other in ((h1, h2), (h2, h1)):
            await s.ask_until(host, {"h1", "h2"}, MESH)
            assert await s.ask(host, HOST_MODE) == host.name
            # By the overlay, and by the way out.
            for target in (other.name, f"{other.address}:{HOST_MODE}"):
                assert await fetch(host, tasks[host.name], target) == other.name

    async def theirs_work(docker: Docker, other: Host) -> None:
        for host in (docker.host, other):
            await s.ask_until(host, {"theirs"}, DOCKERS)
        assert await docker.fetch(f"{other.address}:{DOCKERS}") == "theirs"

    await ours_work()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(late.install, rootfs)
        nursery.start_soon(early.restart)
    await ours_work()
    await theirs_work(early, h2)
    await theirs_work(late, h1)

    # Containers of each reach the ports that the other has published on their host.
    for docker in (early, late):
        host = docker.host
        assert await fetch(host, tasks[host.name], f"{host.address}:{DOCKERS}") == "theirs"
        assert await docker.fetch(f"{host.address}:{HOST_MODE}") == host.name
        assert await docker.fetch(f"{host.address}:{MESH}") in tasks

    await the_rest_is_closed_to(early, tasks[h1.name])
    await the_rest_is_closed_at(early, tasks[h1.name])
    await subnets_are_apart(early)
    # A port stays with Docker's container.
    taken = await h1.run("docker", "run", f"--publish={DOCKERS}:80", IMAGE, "true", check=False)
    assert "port is already allocated" in taken.stderr

    # There the forwarding was ours, and Docker has found it switched on.
    await h2.run("swarmlet", "leave")
    await eventually(lambda: rules_of(h2), until=has_only_the_guard)
    await theirs_work(late, h1)
    await a_few_at_once(uninstall, s.hosts)
    await theirs_work(early, h2)
    await theirs_work(late, h1)


async def the_rest_is_closed_to(docker: Docker, task: str) -> None:
    """Our rules in Docker's chain do not let its containers through to a task's own address."""
    host = docker.host
    way_out = await host.run("docker", "exec", task, "ip", "route", "get", host.address)
    address = way_out.stdout.partition(" src ")[2].split()[0]
    await host.run("curl", "--silent", "--fail", f"http://{address}/")
    assert (await docker("exec", "theirs", *knock(address))).stdout == "closed\n"


async def the_rest_is_closed_at(docker: Docker, task: str) -> None:
    """Nor do they let a task through to a port that Docker has not published."""
    host = docker.host
    await docker("network", "create", "--internal", "inner")
    await eventually(lambda: rules_of(host), until=lambda rules: '"swl-*" oifname "br-' in rules)
    for network in ("bridge", "inner"):
        serving = "run", "--detach", "--stop-signal=KILL", f"--network={network}", IMAGE
        name = (await docker(*serving, *SERVE_NAME)).stdout.strip()
        (found,) = json.loads((await docker("inspect", name)).stdout)
        address = found["NetworkSettings"]["Networks"][network]["IPAddress"]
        await eventually(partial(host.run, "curl", "--silent", "--fail", f"http://{address}/"))
        assert (await host.run("docker", "exec", task, *knock(address))).stdout == "closed\n"
    # Docker's own iptables must still be able to read the chain.
    assert "-o docker0" in (await host.run("iptables", "-S", "DOCKER-USER")).stdout


def knock(address: str) -> tuple[str, ...]:
    return "sh", "-c", f"timeout 1 wget -qO- http://{address}/ || echo closed"


async def subnets_are_apart(docker: Docker) -> None:
    """Both take them from 172.18.0.0 on, each after the other."""
    host = docker.host
    await docker("network", "create", "first")
    await host.run("docker", "network", "create", "--driver=bridge", "second")
    await host.run("docker", "run", "--detach", "--network=second", IMAGE, "sleep", "1000")
    await docker("network", "create", "third")
    listed = (
        await docker("network", "inspect", "bridge", "first", "third"),
        await host.run("docker", "network", "inspect", "bridge", "second", "shop", "ingress"),
    )
    networks = [network for said in listed for network in json.loads(said.stdout)]
    subnets = [ip_network(network["IPAM"]["Config"][0]["Subnet"]) for network in networks]
    assert [(a, b) for a, b in combinations(subnets, 2) if a.overlaps(b)] == []


async def rules_of(host: Host) -> str:
    return (await host.run("nft", "list", "ruleset")).stdout


def has_only_the_guard(rules: str) -> bool:
    """Forwarding stays on for Docker, and with it the table that keeps the host from routing."""
    return all("swl-guard {" in table or "swl" not in table for table in rules.split("table "))


async def uninstall(host: Host) -> None:
    await host.uninstall()
    assert has_only_the_guard(await rules_of(host))
