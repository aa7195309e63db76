"""Nodes behind the real ufw and firewalld, opened as the doctor says, and loaded again."""

from __future__ import annotations

import json
import sys
from functools import partial
from pathlib import Path

import pytest

from tests.e2e.cluster import swarm
from tests.e2e.test_mesh_ipv6 import CLIENT, give_ipv6, seen, server
from tests.lab import Host, eventually

PACKAGES = Path(__file__).parents[2] / "build/firewalls"

pytestmark = [
    pytest.mark.level5,
    pytest.mark.skipif(not PACKAGES.exists(), reason="scripts/test unpacks the firewalls"),
]

#: Has the packages installed, for the host's processes alone, and their settings in its /run.
INSTALL = f"""set -e
mkdir /run/upper /run/work
mount -t overlay -o lowerdir={PACKAGES}/usr:/usr packages /usr
mount -t overlay -o lowerdir={PACKAGES}/etc:/etc,upperdir=/run/upper,workdir=/run/work packages /etc
"""
BUS = """<busconfig><listen>unix:path=/run/bus</listen>
<policy context="default"><allow own="*"/><allow send_destination="*"/><allow receive_sender="*"/>
</policy></busconfig>"""
IN_ZONE = "firewall-cmd --permanent --zone=work --add-interface=eth0 && firewall-cmd --reload"
VARIABLES = "export PATH=/usr/sbin:/usr/bin DBUS_SYSTEM_BUS_ADDRESS=unix:path=/run/bus; "


async def typed(host: Host, line: str) -> None:
    await host.run("sh", "-c", VARIABLES + line, within=120)


async def finding(host: Host) -> dict[str, str]:
    program = "from swarmlet.setup.doctor.firewalls import firewall; import json; "
    program += "print(json.dumps(firewall('network', 7947, 4789).as_json()))"
    return dict(json.loads((await host.run(sys.executable, "-c", program)).stdout))


@pytest.mark.costly
async def test_a_swarm_behind_ufw_and_firewalld() -> None:
    async with swarm(1, 1) as s:
        with_ufw, with_firewalld = s.hosts
        await give_ipv6(s)
        for host in s.hosts:
            await host.run("sh", "-c", INSTALL)
        await typed(with_ufw, "ufw --force enable")
        await typed(with_firewalld, f"echo '{BUS}' > /run/bus.conf")
        await with_firewalld.popen("dbus-daemon", "--nofork", "--config-file=/run/bus.conf")
        start = "until [ -S /run/bus ]; do sleep .1; done; exec firewalld --nofork --nopid"
        await with_firewalld.popen("sh", "-c", f"{VARIABLES}{start} --log-target console")
        await typed(with_firewalld, "until firewall-cmd --state; do sleep .2; done")

        for host, name in zip(s.hosts, ("ufw", "firewalld"), strict=True):
            found = await finding(host)
            lacking = "port 7947 or port 4789 or the interfaces"
            assert found["detail"].startswith(f"{name} has no rule for {lacking}")
            await typed(host, found["fix"])
            assert (await finding(host))["detail"] == f"{name} lets the swarm pass"

        for host, line, lacking in (
            (with_ufw, "ufw deny 4789/udp", "port 4789"),
            (with_ufw, "ufw default deny outgoing", "what goes out to other nodes"),
            (with_firewalld, IN_ZONE, "port 7947 in zone work or port 4789 in zone work"),
        ):
            await typed(host, line)
            found = await finding(host)
            assert found["detail"].endswith(f"has no rule for {lacking}")
            await typed(host, found["fix"])
            assert (await finding(host))["detail"].endswith("lets the swarm pass")

        await s.wait_nodes_ready()  # one that was shut out for long is down, and gets no task
        await s.first.run("swarmlet", "network", "create", "shop")
        await s.create("web", "--mode", "global", "--network", "shop", "--publish", "8080:80")
        await s.wait_running("web", 2)
        tasks = [(await host.run("docker", "ps", "-q")).stdout.strip() for host in s.hosts]
        await s.create("four", "--detach", "-p", "8081:80", command=server("0.0.0.0:80"))
        await s.create("six", "--detach", "-p", "8082:80", command=server())
        names = set[str]()
        for host, task in zip(s.hosts, tasks, strict=True):
            names.add((await host.run("docker", "exec", task, "hostname")).stdout.strip())

        async def all_arrives() -> None:
            for host, other, task in zip(s.hosts, reversed(s.hosts), tasks, strict=True):
                await s.ask_until(host, names)
                await eventually(partial(seen, s, host, 8081))  # by the proxy
                await eventually(partial(seen, s, host, 8082), until=lambda who: who == CLIENT)
                # By name inside the network, and out of the host to a port of the other one.
                for target in ("web", f"{other.address}:8080"):
                    await host.run("docker", "exec", task, "wget", "-qO-", f"http://{target}/")

        await all_arrives()
        await typed(with_ufw, "ip6tables -D ufw6-before-input 1")
        await typed(with_ufw, "iptables -D ufw-user-forward -o swl-+ -j ACCEPT")
        lacking = "the interfaces of containers or IPv6 clients of published ports"
        assert (await finding(with_ufw))["detail"] == f"ufw has no rule for {lacking}"
        await typed(with_ufw, "ufw reload")
        await typed(with_firewalld, "firewall-cmd --complete-reload")
        await all_arrives()

        # A bridge with a name of its own is not among the interfaces that were let in.
        for host, other in zip(s.hosts, reversed(s.hosts), strict=True):
            name = "com.docker.network.bridge.name=br-till"
            await host.run("docker", "network", "create", "-o", name, "till")
            await s.load_busybox(host)
            run = "docker", "run", "-d", "--name=till", "--network=till", "-p", "8090:80"
            await host.run(*run, "busybox", "sh", "-c", "echo till > index.html; exec httpd -f")
            found = await finding(host)
            assert found["detail"].endswith("has no rule for br-till")
            await typed(host, found["fix"])
            assert (await finding(host))["detail"].endswith("lets the swarm pass")
            await s.ask_until(host, {"till"}, port=8090)
            await host.run("docker", "exec", "till", "wget", "-qO-", f"{other.address}:8080")
