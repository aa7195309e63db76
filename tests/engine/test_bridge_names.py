"""`com.docker.network.bridge.name` and `inhibit_ipv4`: what the host then has, and what passes."""

from __future__ import annotations

import json
from typing import Any

import pytest

from swarmlet.api.convert.localnetwork import read_local_network
from swarmlet.fields.errors import SpecError
from tests.engine.box import Box, box
from tests.lab import eventually

OPTION = "com.docker.network.bridge."
SERVE = ("busybox", "httpd", "-f", "-h", "/etc")


def named(name: str) -> tuple[str, str]:
    return "-o", f"{OPTION}name={name}"


@pytest.mark.parametrize("name", ["a" * 16, "br 0", "br/0", 'b"r', "..", "all", "swl-gw"])
def test_a_name_that_no_interface_of_a_user_can_have_is_refused(name):
    with pytest.raises(SpecError, match=f"Options.{OPTION}name"):
        read_local_network({"Name": "yard", "Options": {f"{OPTION}name": name}})


async def sh(b: Box, line: str) -> str:
    return (await b.host.run("sh", "-ec", line)).stdout


async def links(b: Box) -> dict[str, Any]:
    return {one["ifname"]: one for one in json.loads(await sh(b, "ip -j address"))}


async def reaches(b: Box, container: str, address: str, *flags: str, within: int = 1) -> bool:
    ping = ("ping", "-c", "1", "-W", str(within), *flags, address)
    return (await b.docker("exec", container, *ping, check=False)).code == 0


async def check_reaches(b: Box, container: str, *addresses: str) -> None:
    for address in addresses:
        assert await reaches(b, container, address, within=30), (container, address)


async def check_serves(b: Box, place: str, container: str, *, from_afar: bool = False) -> None:
    run = b.lab.client if from_afar else b.host.run
    page = await eventually(lambda: run("curl", "-sS", "-m", "5", f"http://{place}/hostname"))
    assert page.stdout.strip() == container


async def serve(b: Box, name: str, *flags: str) -> None:
    await b.docker("run", "-d", "--name", name, "--hostname", name, *flags, *SERVE)


@pytest.mark.level5
async def test_firewall_rules_for_the_name_of_a_bridge_apply_to_its_containers():
    async with box() as b:
        outside, create = b.lab.client_address, ("network", "create", "--subnet")
        shop = ("10.88.0.0/24", "--ipv6", "--subnet", "fd00:88::/64", *named("br-shop"), "shop")
        assert not (await b.swarmlet(*create, *shop)).stderr
        await b.docker(*create, "10.89.0.0/24", "yard")
        await b.docker(*create, "10.90.0.0/24", "--internal", *named("br-vault"), "vault")
        assert "same bridge name" in await b.refused("network", "create", *named("br-shop"), "two")
        assert "is not a bridge" in await b.refused("network", "create", *named("lo"), "two")
        await serve(b, "web", "--network", "shop", "-p", "8080:80")
        await serve(b, "db", "--network", "shop", "--cap-add", "NET_ADMIN")
        await serve(b, "other", "--network", "yard")
        await serve(b, "safe", "--network", "vault")
        await serve(b, "both", "--network", "shop", "--network", "yard", "-p", "8081:80")
        own = {(a["local"], a["prefixlen"]) for a in (await links(b))["br-shop"]["addr_info"]}
        assert {("10.88.0.1", 24), ("fd00:88::1", 64)} <= own

        for place in ("10.88.0.2", "[fd00:88::2]", "127.0.0.1:8080", "[::1]:8080"):
            await check_serves(b, place, "web")
        await check_serves(b, f"{b.host.address}:8080", "web", from_afar=True)
        await check_serves(b, f"{b.host.address}:8081", "both", from_afar=True)
        await check_serves(b, "10.89.0.3", "both")
        await check_serves(b, "10.90.0.2", "safe")
        for name in ("web", "db", "other"):
            page = ("wget", "-qO-", f"http://{b.host.address}:8080/hostname")
            assert await b.out("exec", name, *page) == "web"
        await check_reaches(b, "web", outside, "db", "10.88.0.1", "fd00:88::1")
        await check_reaches(b, "both", outside, "web", "other", "10.88.0.1", "10.89.0.1")
        await check_reaches(b, "safe", "10.90.0.1")
        await b.swarmlet("net", "check")

        # Programs tell their peers their only address, or that of the default route's interface.
        default = await b.out("exec", "other", "ip", "route", "list", "0.0.0.0/0")
        assert default == "default via 10.89.0.1 dev eth0"
        assert (await b.out("exec", "other", "ip", "-4", "address")).count("scope global") == 1

        # It is as closed as any other network.
        assert not await reaches(b, "other", "10.88.0.2")
        assert not await reaches(b, "web", "10.89.0.2")
        await b.lab.client("ip", "route", "add", "10.88.0.0/15", "via", b.host.address)
        await b.lab.client("ip", "route", "add", "10.90.0.0/24", "via", b.host.address)
        for address in ("10.88.0.2", "10.90.0.2"):
            assert (await b.lab.client("ping", "-c1", "-W1", address, check=False)).code

        # And nobody passes there for a member of another one; a router may send for others.
        await b.host.run(
            "nft",
            "table ip seen { set from { type ipv4_addr; flags dynamic; };"
            "chain in { type filter hook input priority 100; add @from { ip saddr }; }; }",
        )
        for address in ("10.89.0.2", outside):
            await b.docker("exec", "db", "ip", "address", "add", f"{address}/32", "dev", "eth0")
            await reaches(b, "db", "10.88.0.1", "-I", address)
            await b.docker("exec", "db", "ip", "address", "del", f"{address}/32", "dev", "eth0")
        seen = await sh(b, "nft list set ip seen from; nft delete table ip seen")
        assert outside in seen
        assert "10.89.0.2" not in seen

        rules = (
            "add table inet mine; add chain inet mine out { type filter hook forward priority 0; };"
            'add rule inet mine out iifname "br-shop" drop;'
            "add chain inet mine in { type filter hook input priority 0; };"
            'add rule inet mine in iifname "br-vault" drop'
        )
        await b.host.run("nft", rules)
        assert not await reaches(b, "web", outside)
        assert not await reaches(b, "safe", "10.90.0.1")
        await check_reaches(b, "other", outside)
        # Nor is there a way around the rules, by the link that all networks share.
        assert (await b.out("exec", "db", "ls", "/sys/class/net")).split() == ["eth0", "lo"]
        await b.host.run("nft", "add rule inet mine out drop")
        told = await b.swarmlet("doctor", check=False)
        assert "forwarding from and to br-shop, br-vault, the interfaces" in " ".join(
            told.stdout.split()
        )
        await b.host.run("nft", "delete table inet mine")
        refusal = await b.swarmlet("init", "--advertise-addr", "10.1.2.3", check=False)
        assert f"it has 127.0.0.1, {b.host.address}" in refusal.stderr
        assert "10.88.0.1" not in refusal.stderr

        # With the default bridge besides, the priorities choose the way out.
        shared = (await b.inspect("bridge"))["IPAM"]["Config"][0]["Gateway"]
        for priority, name in enumerate(("low", "high")):
            await serve(b, name, "-p", f"808{5 + priority}:80")
            connect = ("network", "connect", "--gw-priority", str(priority), "shop", name)
            await b.swarmlet(*connect)
            await check_serves(b, f"{b.host.address}:808{5 + priority}", name, from_afar=True)
            await check_reaches(b, name, outside, shared, "web", "10.88.0.1")
            way = await b.out("exec", name, "ip", "route", "get", outside)
            assert ("via 10.88.0.1" in way) == bool(priority)
        await b.docker("rm", "-f", "low", "high")

        await sh(b, "ip link del br-shop")
        await eventually(lambda: reaches(b, "web", outside), until=bool, within=20)
        await b.restart_daemon()
        await check_serves(b, f"{b.host.address}:8080", "web", from_afar=True)

        await b.docker("rm", "-f", "db", "both")
        await b.docker("kill", "web")
        await b.host.stop_daemon()
        await sh(b, "ip link del br-shop; ip link add br-shop type bridge")
        await b.start_daemon()
        assert "another interface of this host has now" in await b.refused("start", "web")
        assert "has now" in await b.refused("network", "connect", "shop", "other")
        await check_reaches(b, "other", outside)
        assert "br-shop" not in await sh(b, "nft list ruleset")


@pytest.mark.level5
async def test_a_named_interface_lasts_as_long_as_its_network():
    async with box() as b:
        await b.docker("network", "create", "--subnet", "10.88.0.0/24", *named("br-shop"), "shop")
        index = (await links(b))["br-shop"]["ifindex"]
        await b.host.popen("busybox", "httpd", "-f", "-p", "10.88.0.1:81", "-h", "/etc")
        await eventually(lambda: sh(b, "curl -sS -m 5 10.88.0.1:81"))
        ask = "run", "--rm", "--network", "shop", "busybox", "wget", "-q", "10.88.0.1:81/hosts"
        await b.docker(*ask)
        await b.restart_daemon()
        await b.docker(*ask)
        assert (await links(b))["br-shop"]["ifindex"] == index

        await b.host.stop_daemon()
        await sh(b, "ip link del br-shop")  # as a reboot does
        await b.start_daemon()
        await eventually(lambda: links(b), until=lambda found: "br-shop" in found)
        await b.docker("network", "rm", "shop")
        assert "br-shop" not in await links(b)
        await b.docker("network", "create", *named("br-yard"), "yard")
        await b.docker("network", "prune", "-f")
        assert "br-yard" not in await links(b)


@pytest.mark.level5
async def test_containers_are_ports_of_a_bridge_of_the_host():
    async with box() as b:
        # A LAN with a router, and the host's own bridge to it.
        await sh(
            b,
            "ip link add br0 up type bridge; ip address add 192.168.7.2/24 dev br0;"
            "ip netns add lan; ip link add wire type veth peer name eth0 netns lan;"
            "ip link set wire address 02:00:00:00:00:07 master br0 up; ip -n lan link set eth0 up;"
            "ip -n lan link set lo up; ip -n lan address add 192.168.7.1/24 dev eth0;"
            "ip -n lan address add 198.51.100.1/32 dev lo",
        )
        assert "give --subnet 192.168.7.0/24" in await b.refused(
            "network", "create", *named("br0"), "lan"
        )
        lan = ("--subnet", "192.168.7.0/24", "--ip-range", "192.168.7.128/25")
        lan += ("--gateway", "192.168.7.2", "--aux-address", "DefaultGatewayIPv4=192.168.7.1")
        made = await b.swarmlet("network", "create", *lan, *named("br0"), "lan")
        assert "publishes no ports" in made.stderr
        await serve(b, "web", "--network", "lan", "--ip", "192.168.7.200")
        await serve(b, "db", "--network", "lan")
        await check_serves(b, "192.168.7.200", "web")
        await check_reaches(b, "db", "web", "192.168.7.2", "198.51.100.1")
        assert await sh(b, "ip netns exec lan curl -sS -m 30 192.168.7.200/hostname") == "web\n"
        assert (await links(b))["br0"]["address"] == "02:00:00:00:00:07"
        assert "veth on br0" in (await b.swarmlet("net", "exposed")).stdout

        # One that goes out by a network with a name answers the LAN at the host's ports, too.
        await b.docker("network", "create", *named("br-shop"), "shop")
        await serve(b, "both", "--network", "lan", "--network", "shop", "-p", "8080:80")
        ask = "ip netns exec lan curl -sS -m 30 192.168.7.2:8080/hostname"
        assert await eventually(lambda: sh(b, ask)) == "both\n"
        await b.docker("rm", "-f", "both")

        # The host's network manager makes the bridge again.
        await sh(b, "ip link del br0; ip link add br0 up type bridge; ip link set wire master br0")
        await b.restart_daemon()  # which looks at everything, as it does every 30 seconds
        await eventually(lambda: reaches(b, "db", "192.168.7.1"), until=bool)
        await b.docker("rm", "-f", "web", "db")
        await b.docker("network", "rm", "lan")
        await eventually(
            lambda: sh(b, "ip -o link show master br0"), until=lambda out: out.count("\n") == 1
        )

        # Where the host is the gateway, they have its way out and its ports.
        await sh(b, "ip link add br1 type bridge")
        for flags in ((*lan[:6], *named("br0")), named("br1")):
            await sh(b, "ip address replace 192.168.7.2/24 dev br0")
            await b.docker("network", "create", *flags, "routed")
            await serve(b, "web", "--network", "routed", "-p", "8080:80")
            own = (await b.inspect("web"))["NetworkSettings"]["Networks"]["routed"]
            for place in (own["IPAddress"], f"{own['Gateway']}:8080"):
                await check_serves(b, place, "web")
            await check_serves(b, f"{b.host.address}:8080", "web", from_afar=True)
            await check_reaches(b, "web", b.lab.client_address, own["Gateway"])
            await b.docker("rm", "-f", "web")
            await b.docker("network", "rm", "routed")
        left = await links(b)
        assert [one["family"] for one in left["br0"]["addr_info"]].count("inet") == 1
        assert "inet" not in [one["family"] for one in left["br1"]["addr_info"]]

        # A bridge that is made for the network, on which the host has no address.
        bare = ("-o", f"{OPTION}inhibit_ipv4=true", "-o", f"{OPTION}enable_icc=false")
        await b.docker("network", "create", *lan[:4], *bare, *named("br-bare"), "bare")
        await sh(b, "ip link set wire master br-bare")
        await serve(b, "web", "--network", "bare", "--ip", "192.168.7.200")
        await serve(b, "db", "--network", "bare")
        await check_reaches(b, "web", "198.51.100.1")
        await check_reaches(b, "db", "198.51.100.1")
        assert not await reaches(b, "db", "192.168.7.200")
        assert (await links(b))["br-bare"]["addr_info"] == []
        await b.docker("rm", "-f", "web", "db")
        await b.restart_daemon()
        assert (await links(b))["wire"]["master"] == "br-bare"
        await b.host.reboot()
        await b.host.start_daemon()
        await b.host.wait_ready()
        await eventually(lambda: links(b), until=lambda found: "br-bare" in found)
        await b.docker("network", "rm", "bare")
        assert "br-bare" not in await links(b)

        # Uninstalling removes what networks have made or added, and leaves the host's bridges.
        await sh(b, "ip link add br1 type bridge")
        await b.docker("network", "create", *named("br1"), "routed")
        await b.docker("network", "create", *bare, *named("br-bare"), "bare")
        assert "inet" in [one["family"] for one in (await links(b))["br1"]["addr_info"]]
        assert "removed the address" in await b.host.uninstall()
        left = await links(b)
        assert "br-bare" not in left
        assert "inet" not in [one["family"] for one in left["br1"]["addr_info"]]


@pytest.mark.level5
async def test_the_host_routes_for_containers_on_a_bridge_that_it_had_before_it_forwarded():
    async with box() as b:
        await sh(b, "ip link add br1 up type bridge; ip address add 192.168.60.1/24 dev br1")
        assert await sh(b, "sysctl -n net.ipv4.ip_forward") == "0\n"
        await b.lab.client("ip", "route", "add", "192.168.60.0/24", "via", b.host.address)
        plain = "-o", f"{OPTION}enable_ip_masquerade=false", "--subnet", "192.168.60.0/24"
        await b.docker("network", "create", *named("br1"), *plain, "routed")
        await serve(b, "web", "--network", "routed", "--ip", "192.168.60.9")
        await check_serves(b, "192.168.60.9", "web", from_afar=True)
        await check_reaches(b, "web", b.lab.client_address)
