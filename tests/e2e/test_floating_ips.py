"""Floating IPs on real daemons: a client on the LAN is served at one address, whatever fails."""

from __future__ import annotations

import json
import signal
from functools import partial

import pytest

from tests.e2e.cluster import Swarm, swarm
from tests.lab import Host, eventually
from tests.lab.network import CLIENT, mac

pytestmark = pytest.mark.level5

FLOATING = ("swarmlet", "floating-ip")
SIX = "fd00:77::10"


async def give_ipv6(host: Host) -> None:
    await host.run("ip", "address", "replace", f"fd00:77::{host.number}/64", "dev", "eth0", "nodad")


async def holders(hosts: list[Host], address: str) -> list[Host]:
    """By what their kernels say."""
    shown = [(await host.run("ip", "address", "show", "to", address)).stdout for host in hosts]
    return [host for host, text in zip(hosts, shown, strict=True) if text]


async def served_by_one(s: Swarm, hosts: list[Host], address: str) -> Host:
    """Wait until exactly one of *hosts* has the address, and the client is answered there."""
    (holder,) = await eventually(lambda: holders(hosts, address), until=lambda got: len(got) == 1)
    mac = (await holder.run("ip", "-brief", "link", "show", "eth0")).stdout.split()[2]
    url = f"http://[{address}]:8080/" if ":" in address else f"http://{address}:8080/"

    async def is_served() -> bool:
        answer = await s.lab.client("curl", "-sfg", "--max-time", "1", url, check=False)
        known = await s.lab.client("ip", "neighbour", "show", address)
        return bool(answer.stdout) and mac in known.stdout

    await eventually(is_served)
    return holder


async def test_a_floating_ip_is_held_by_one_healthy_node() -> None:
    async with swarm(1, 2) as s:
        h1, h2, h3 = s.hosts
        four = f"{h1.address.rpartition('.')[0]}.99"
        await s.lab.client("ip", "address", "add", "fd00:77::fe/64", "dev", "br0", "nodad")
        # A client that only learns of a move by asking again would not do so within this test.
        for family in ("ipv4", "ipv6"):
            await s.lab.client("sysctl", f"net.{family}.neigh.br0.base_reachable_time_ms=3600000")
        for host in s.hosts:
            await give_ipv6(host)
        await s.create("web", "--mode", "global", "--publish", "8080:80")

        for address, reason in (
            (s.lab.client_address, "is in use on its LAN"),
            ("fd00:77::fe", "is in use on its LAN"),
            (h2.address, "it is the address of node h2"),
            ("192.168.250.1", "is on its LAN"),
            (f"{four}/24", "is not an IP address"),
        ):
            refused = await h1.run(*FLOATING, "add", address, check=False)
            assert reason in refused.stderr

        async def set_availability(host: Host, availability: str) -> None:
            await h1.run("swarmlet", "node", "update", "--availability", availability, host.name)

        # A drained node holds none.
        await set_availability(h2, "drain")
        await set_availability(h3, "drain")
        for address in (four, SIX):
            await h1.run(*FLOATING, "add", address)
            assert await served_by_one(s, s.hosts, address) is h1
        (shown,) = json.loads((await h1.run(*FLOATING, "inspect", four)).stdout)
        assert (shown["State"], shown["Holder"]["Name"]) == ("held", "h1")
        for own, other in ((h1.address, h2.address), ("fd00:77::1", "fd00:77::11")):
            assert f"src {own} " in (await h1.run("ip", "route", "get", other)).stdout

        await set_availability(h2, "active")
        await set_availability(h3, "active")
        await set_availability(h1, "drain")
        for address in (four, SIX):
            await served_by_one(s, [h2, h3], address)
            assert await holders([h1], address) == []
        await h1.run(*FLOATING, "rm", SIX)
        await eventually(lambda: holders(s.hosts, SIX), until=lambda got: not got)
        await s.wait_running("web", 2)

        # From here on there is no manager. A restart of the daemon does not move the address.
        await h1.kill()
        first = await served_by_one(s, [h2, h3], four)
        second = h3 if first is h2 else h2

        async def wait_listed(holder: Host, standbys: int) -> None:
            listed = (*FLOATING, "ls", "--format", "{{.Node}} {{.Standbys}}")
            await eventually(
                lambda: holder.run(*listed, check=False),
                until=lambda said: said.stdout == f"{holder.name} {standbys}\n",
            )

        await first.stop_daemon(signal.SIGTERM)
        await eventually(lambda: second.run(*FLOATING, "ls"), until=lambda x: "in use" in x.stdout)
        await first.start_daemon()
        await wait_listed(first, 1)
        assert await holders([h2, h3], four) == [first]

        # A power cut moves it, and it does not move back.
        await first.kill()
        await served_by_one(s, [second], four)
        await first.boot()
        await first.start_daemon()
        await wait_listed(second, 1)
        assert await holders([h2, h3], four) == [second]

        # The node that has booted without a manager takes over when the other loses its link.
        await second.cut()
        assert await served_by_one(s, [first], four) is first
        await second.heal()
        await wait_listed(first, 1)
        assert await holders([h2, h3], four) == [first]

        assert await first.stop_daemon(signal.SIGPWR) == 0
        assert await holders([first], four) == []
        await served_by_one(s, [second], four)


async def test_it_follows_the_ingress_on_a_lan_with_dhcpv6_and_reports_a_conflict() -> None:
    async with swarm(1, 1) as s:
        h1, client = s.first, s.lab.client
        four = f"{h1.address.rpartition('.')[0]}.99"

        async def wait_status(id_: str, *, is_there: bool = True) -> None:
            look = partial(h1.run, "swarmlet", "status", "--format=json", check=False)
            await eventually(look, until=lambda said: (f'"{id_}"' in said.stdout) == is_there)

        # As DHCPv6 gives an address, and a router's advertisement the prefix.
        await client("ip", "address", "add", "fd00:77::fe/64", "dev", "br0", "nodad")
        for host in s.hosts:
            own = f"fd00:77::{host.number}/128"
            await host.run("ip", "address", "add", own, "dev", "eth0", "nodad")
            await host.run("ip", "route", "add", "fd00:77::/64", "dev", "eth0", "proto", "ra")
        await s.create("web", "--route", "/ 80")
        await wait_status("route-unserved")
        for address in (four, SIX):
            await h1.run(*FLOATING, "add", address)

        (first,) = await holders(s.hosts, four)
        (front,) = (host for host in s.hosts if host is not first)
        await h1.run("swarmlet", "node", "update", "--label-add=front=1", front.name)
        await h1.run("swarmlet", "ingress", "enable", "--node-label=front")
        for address in (four, f"[{SIX}]"):
            await eventually(partial(client, "curl", "-sfg", "-m", "2", f"http://{address}/"))
        await wait_status("route-unserved", is_there=False)
        assert "conflict" not in (await h1.run(*FLOATING, "ls")).stdout

        await client("ip", "address", "add", f"{four}/32", "dev", "br0")
        await client("ip", "address", "add", f"{SIX}/128", "dev", "br0", "nodad")
        for address in (four, SIX):
            await wait_status(f"floating-ip-conflict/{address}")
            assert f"address={address} other={mac(s.lab.number, CLIENT)}" in front.last_words(99)
        await client("ip", "address", "del", f"{four}/32", "dev", "br0")
        await wait_status(f"floating-ip-conflict/{four}", is_there=False)
        assert await holders(s.hosts, four) == [front]
