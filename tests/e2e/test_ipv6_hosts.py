"""Hosts with IPv6 alone become a swarm, with networks and published ports."""

from __future__ import annotations

import json
import struct
import sys
from functools import partial
from ipaddress import IPv4Address
from typing import Any

import pytest
import trio

from tests.e2e.cluster import SERVE_NAME, Swarm
from tests.lab import Host, Lab, eventually
from tests.overlay.test_isolation import frame_of

pytestmark = pytest.mark.level5

#: curl's exit code.
REFUSED = 7
#: The host's own network has no address of IPv4 any more.
ONLY_IPV6 = """
for each in all eth0; do echo 0 > /proc/sys/net/ipv6/conf/$each/disable_ipv6; done
ip -4 address flush dev eth0
ip -6 address add {address}/64 dev eth0 nodad
"""
SUBNET = "--subnet=fd99::/64"
MAC = "02:00:00:00:00:77"
LISTEN = """
from socket import *
s = socket(AF_INET, SOCK_DGRAM); s.bind(("", 7)); print(s.recv(99).decode())
"""
SEND = """
import sys; from socket import *
socket(AF_INET6, SOCK_DGRAM).sendto(bytes.fromhex(sys.argv[1]), ("fd77::2", 4789))
"""


async def test_hosts_with_ipv6_alone_are_a_swarm() -> None:
    async with Lab(2) as lab:
        h1, h2 = lab.hosts
        for number, host in enumerate(lab.hosts, 1):
            await host.run("sh", "-ec", ONLY_IPV6.format(address=f"fd77::{number}"))
            await host.start_daemon("--listen=0.0.0.0:7947", "--advertise=")
            await host.wait_ready()
        await lab.narrow(h2, 1400)
        scenario = Swarm(lab)
        assert "[fd77::1]:7947" in (await h1.run("swarmlet", "init")).stdout
        await h2.run(
            "swarmlet", "join", "--token", await scenario.token("worker"), "[fd77::1]:7947"
        )
        await scenario.load_busybox()
        await h1.run("swarmlet", "network", "create", "--ipv6", "-o", "encrypted=false", "shop")
        options = ["--mode", "global", "--network", "shop", "--publish", "8080:80"]
        options += ["--publish", "[fd77::2]:8081:80"]
        await scenario.create("web", *options, "--update-monitor", "1s")
        for address in ("fd77::1", "fd77::2"):
            ask = partial(h1.run, "curl", "-sS", f"http://[{address}]:8080/", check=False)
            await eventually(ask, until=lambda said: said.code == 0)
        ask = partial(h2.run, "curl", "-sSm", "5", check=False)
        assert (await h1.run("curl", "-sS", "http://[fd77::2]:8081/")).stdout
        for address in ("[fd77::1]", "[::1]", "127.0.0.1"):
            assert (await ask(f"http://{address}:8081/")).code == REFUSED, address

        # What a task asks of another host is not for the port of that number on its own.
        await scenario.load_busybox(h2)
        for host in (h1, h2):
            run = ("run", "-d", "-p", "8082:80", "--hostname", host.name, "busybox", *SERVE_NAME)
            await host.run("swarmlet", *run)
        words = ("swarmlet", "exec", "web.h1", "wget", "-qO-", "http://[fd77::2]:8082/")
        said = await eventually(partial(h1.run, *words, check=False), until=lambda s: s.code == 0)
        assert said.stdout.strip() == "h2"
        await scenario.wait_mtu("web", 1400 - 70)  # less VXLAN and the headers of IPv6
        checked = await eventually(partial(h1.run, "swarmlet", "net", "check"))
        assert checked.stderr.count("all work") == 2, checked
        await no_container_sends_vxlan(h1, h2)

        # Without a task its ports refuse: a load balancer that only connects must see that.
        await h1.run("swarmlet", "service", "update", "-d", "--constraint-add=node.id==none", "web")
        for port in (8080, 8081):
            again = partial(ask, f"http://[fd77::2]:{port}/")
            await eventually(again, until=lambda said: said.code == REFUSED)


async def no_container_sends_vxlan(h1: Host, h2: Host) -> None:
    """What a container sends out has its host's address, which the other host trusts."""
    await h1.run("swarmlet", "network", "create", "--driver", "bridge", "--ipv6", "other")
    await h1.run(
        "swarmlet", "run", "-d", "--name", "out", "--network", "other", "busybox", *SERVE_NAME
    )
    (shop,) = json.loads((await h1.run("swarmlet", "network", "inspect", "shop")).stdout)
    vni = int(shop["Options"]["com.docker.network.driver.overlay.vxlanid_list"])

    async def inside(host: Host, name: str) -> tuple[tuple[str, str], dict[str, Any]]:
        (shown,) = json.loads((await host.run("swarmlet", "inspect", name)).stdout)
        return ("nsenter", f"--net=/proc/{shown['State']['Pid']}/ns/net"), shown["NetworkSettings"]

    (outsider, _), (victim, settings) = await inside(h1, "out"), await inside(h2, "web.h2")
    mac, address = (settings["Networks"]["shop"][key] for key in ("MacAddress", "IPAddress"))
    source = str(IPv4Address(address) + 50)
    packets = [
        (struct.pack("!II", 1 << 27, vni << 8) + frame_of(mac, MAC, source, address, text, 7)).hex()
        for text in (b"by the container", b"by the host")
    ]

    async def send() -> None:
        listening = partial(h2.run, *victim, "ss", "-Hlun", "sport = 7")
        await eventually(listening, until=lambda done: bool(done.stdout))
        await h1.run(*outsider, sys.executable, "-c", SEND, packets[0])
        await h1.run(sys.executable, "-c", SEND, packets[1])

    async with trio.open_nursery() as nursery:
        nursery.start_soon(send)
        assert (await h2.run(*victim, sys.executable, "-c", LISTEN)).stdout == "by the host\n"


async def test_nodes_keep_to_lasting_addresses_and_find_each_other_at_new_ones() -> None:
    options = "--listen=0.0.0.0:7947", "--advertise="
    temporary = "sysctl -qw net.ipv6.conf.eth0.use_tempaddr=2 net.ipv6.conf.eth0.accept_dad=0"
    async with Lab(2) as lab:
        h1, h2 = lab.hosts

        async def start_in(prefix: str) -> None:
            for host in lab.hosts:
                lines = ONLY_IPV6.format(address=f"{prefix}::{host.number}").rstrip()
                flush = "ip -6 address flush dev eth0 scope global"
                await host.run("sh", "-ec", f"{temporary}; {flush}{lines} mngtmpaddr")
                assert "temporary" in (await host.run("ip", "address", "show", "eth0")).stdout
                await host.run("ip", "-6", "route", "replace", "default", "dev", "eth0")
                await host.start_daemon(*options)
                await host.wait_ready()

        async def addresses() -> list[str]:
            rows = (await scenario.nodes()).values()
            return sorted(one["Addr"] for row in rows if (one := row["Status"])["State"] == "ready")

        await start_in("fd77")
        scenario = Swarm(lab)
        assert "[fd77::1]:7947" in (await h1.run("swarmlet", "init")).stdout
        await h2.run(
            "swarmlet", "join", "--token", await scenario.token("worker"), "[fd77::1]:7947"
        )
        await eventually(addresses, until=lambda found: found == ["fd77::1", "fd77::2"])

        # The router has lost its line. That must not make the host send from an address of ours.
        await scenario.load_busybox()
        await h1.run("swarmlet", "network", "create", "-d", "bridge", "--ipv6", SUBNET, "shop")
        await h1.run(
            "swarmlet", "run", "-d", "--name=web", "--network=shop", "busybox", *SERVE_NAME
        )
        await h1.run("ip", "address", "change", "fd77::1/64", "dev", "eth0", "preferred_lft", "0")
        assert " src fd77::1 " in (await h1.run("ip", "route", "get", "fd77::2")).stdout
        await h1.run("ip", "address", "change", "fd77::1/64", "dev", "eth0", "mngtmpaddr")
        asked = "inspect", "-f", "{{.NetworkSettings.Networks.shop.GlobalIPv6Address}}", "web"
        web = (await h1.run("swarmlet", *asked)).stdout.strip()
        assert " src fd99::1 " in (await h1.run("ip", "route", "get", web)).stdout
        await eventually(partial(h1.run, "curl", "-sSm5", f"http://[{web}]/"))

        for host in lab.hosts:
            await host.stop_daemon()
        await start_in("fd78")
        await eventually(addresses, until=lambda found: found == ["fd78::1", "fd78::2"], within=60)
