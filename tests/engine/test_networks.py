"""Networks of one host: which addresses they get, and how long containers keep them."""

from __future__ import annotations

import json
import socket
import time
from dataclasses import replace
from functools import partial
from ipaddress import ip_network
from pathlib import Path

import pytest
import trio
from dnslib import QTYPE, RR, A, DNSRecord

from overlay.memo import Memo
from overlay.sockets import has_sctp
from overlay.sublinks import knows
from overlay.topology import IPNetwork
from swarmlet.engine.errors import Conflict
from swarmlet.engine.networks import addressing as nets
from swarmlet.engine.records import (
    DEFAULT_NETWORK,
    Attachment,
    ContainerConfig,
    ContainerRecord,
    LocalNetwork,
)
from swarmlet.model.networkoptions import NAME_OPTION
from swarmlet.network.local import local_sandbox
from tests.engine.box import Box, box
from tests.lab import eventually
from tests.overlay.lab import TIMEOUT, answering, socket_in
from tests.overlay.test_dual_stack import socket_in as six_socket_in

YARD = LocalNetwork(
    id="a" * 64, name="yard", created_at=0.0, subnet="172.20.0.0/22", gateway="172.20.0.1"
)


def record(*attachments: Attachment) -> ContainerRecord:
    config = ContainerConfig(image="bb", network="yard", attachments=attachments)
    return ContainerRecord(
        id="c" * 64, name="web", created_at=0.0, config=config, image="", image_id=""
    )


def test_a_network_that_was_made_anew_is_the_one_of_its_name() -> None:
    stopped = record(Attachment(network=YARD.id, name="yard"))
    again = replace(YARD, id="b" * 64)
    (attachment,) = nets.attach(stopped, {again.id: again}, ()).config.attachments
    assert (attachment.network, attachment.address) == (again.id, "172.20.0.2")


@pytest.mark.parametrize("privileged", [False, True])
def test_only_a_privileged_container_is_taken_for_a_node(privileged: bool) -> None:
    asked = record(Attachment(network=DEFAULT_NETWORK))
    config = replace(asked.config, privileged=privileged, capabilities_add=("NET_ADMIN",))
    (local,) = nets.topology_of([replace(asked, config=config)], {}).sandboxes
    assert local_sandbox(local, (), ip_network("172.31.192.0/20"), 2).privileged == privileged


@pytest.mark.parametrize("has_side_car", [False, True])
@pytest.mark.parametrize("setting", ["rp_filter", "forwarding"])
def test_which_containers_are_routers(setting: str, has_side_car: bool) -> None:
    asked = record(Attachment(network=DEFAULT_NETWORK))
    config = replace(asked.config, sysctls={f"net.ipv4.conf.all.{setting}": "1"})
    managed = {asked.id} if has_side_car else set()
    (local,) = nets.topology_of([replace(asked, config=config)], {}, None, managed).sandboxes
    sandbox = local_sandbox(local, (), ip_network("172.31.192.0/20"), 2)
    assert sandbox.forwards == (has_side_car or setting == "forwarding")


def test_interfaces_are_called_as_their_networks_say() -> None:
    lan = replace(YARD, id="b" * 64, name="lan", options={nets.PREFIX_OPTION: "lan"})
    named = Attachment(network=DEFAULT_NETWORK, options={NAME_OPTION: "eth0"})
    asked = record(named, Attachment(network=YARD.id), Attachment(network=lan.id))
    found = nets.attach(asked, {YARD.id: YARD, lan.id: lan}, ()).config.attachments
    assert [a.interface for a in found] == ["eth0", "eth1", "lan0"]


@pytest.mark.parametrize(("name", "shown"), [("yard", "yard"), ("", YARD.id[:12])])
def test_a_network_that_is_gone_is_named_with_the_way_out(name: str, shown: str) -> None:
    stopped = record(Attachment(network=YARD.id, name=name))
    with pytest.raises(Conflict, match=f"{shown} was removed .* `network disconnect {shown} web`"):
        nets.attach(stopped, {}, ())


@pytest.mark.parametrize(
    ("text", "is_taken"),
    [("192.0.2.7", True), ("0.0.0.0", False), ("fd00::7", False), ("192.0.2.7; drop", False)],
)
def test_only_what_a_host_can_have_is_an_address_outside(text: str, is_taken: bool) -> None:
    table = {YARD.id: replace(YARD, options={"com.docker.network.host_ipv4": text})}
    on = nets.attach(record(Attachment(network=YARD.id)), table, ())
    (network,) = nets.topology_of([on], table).networks
    assert list(map(str, network.sources)) == ([text] if is_taken else [])


def test_one_network_more_outdates_nothing_of_the_others(monkeypatch) -> None:
    table, drafts = {YARD.id: YARD}, Memo()
    on = nets.attach(record(Attachment(network=YARD.id)), table, ())
    before = nets.topology_of([on], table, drafts)
    for kind in "Network", "LocalSandbox", "Name":
        monkeypatch.delattr(nets, kind)
    assert nets.topology_of([on], {**table, "more": replace(YARD, id="more")}, drafts) == before


def test_subnets_come_from_the_pools_that_the_daemon_was_given() -> None:
    pools = nets.pools_of(("10.80.0.0/23:24", "10.90.0.0/16:22"))
    taken: list[IPNetwork] = []
    for wanted in ("10.80.0.0/24", "10.80.1.0/24", "10.90.0.0/22"):
        taken.append(nets.choose_subnet(pools, taken))
        assert str(taken[-1]) == wanted
    assert nets.pools_of(()) == nets.POOLS


@pytest.mark.level5
async def test_only_running_containers_keep_a_network() -> None:
    async with box() as b:
        await b.docker("network", "create", "yard")
        await b.docker("run", "-d", "--name", "web", "--network", "yard", "busybox", "sleep", "999")
        refusal = await b.refused("network", "rm", "yard")
        assert "disconnect web first" in refusal
        assert "has active endpoints\n" in refusal
        await b.docker("kill", "web")
        await b.docker("wait", "web")
        await b.docker("network", "rm", "yard")
        assert "network yard was removed" in await b.refused("start", "web")
        await b.docker("network", "create", "yard")
        await b.docker("start", "web")
        assert "yard" in await b.out("inspect", "-f", "{{json .NetworkSettings.Networks}}", "web")
        await b.docker("kill", "web")
        await b.docker("wait", "web")
        await b.docker("network", "rm", "yard")
        await b.docker("network", "connect", "bridge", "web")
        await b.docker("network", "disconnect", "yard", "web")
        await b.docker("start", "web")
        await b.docker("network", "create", "--config-only", "plan")
        assert "--config-from" in await b.refused("create", "--network", "plan", "busybox", "true")
        assert "--config-from" in await b.refused("network", "connect", "plan", "web")


SERVE = ("httpd", "-f", "-h", "/etc")


async def _page(b: Box, place: str) -> str:
    """The host name of the container that serves there, once it does."""
    ask = ("curl", "-sS", "-m", "5", f"http://{place}/hostname")
    return (await eventually(lambda: b.host.run(*ask))).stdout.strip()


@pytest.mark.level5
async def test_containers_have_ipv6_beside_ipv4_where_asked() -> None:
    async with box() as b:
        subnets = ("--subnet", "192.0.2.0/24", "--subnet", "fd00:20::/64")
        create = ("swarmlet", "network", "create", "--ipv6", "--subnet")
        for odd in (("fd00:20::%x/64",), ("fd00:20::/64", "--gateway", "fd00:20::1%x")):
            assert "%x" in (await b.host.run(*create, *odd, "yard", check=False)).stderr
        await b.docker("network", "create", "--ipv6", *subnets, "--gateway", "FD00:20:0::1", "yard")
        await b.docker("run", "-d", "--name", "web", "--network", "yard", "busybox", *SERVE)
        own = ("--network", "yard", "--ip6", "fd00:20::77")
        await b.docker("run", "-d", "--name", "desk", *own, "busybox", "sleep", "1000")
        found = json.loads(
            await b.out("inspect", "-f", "{{json .NetworkSettings.Networks}}", "web")
        )
        assert found["yard"]["GlobalIPv6Address"] == "fd00:20::2"
        assert "fd00:20::2" in await b.out("exec", "desk", "nslookup", "-timeout=30", "web")
        hostname = await _page(b, "[fd00:20::2]")
        url = "http://[fd00:20::2]/hostname"
        assert await b.out("exec", "desk", "wget", "-q", "-O", "-", url) == hostname
        assert hostname == (await b.inspect("web"))["Id"][:12]
        said = await b.refused("run", "--rm", *own, "busybox", "true", code=125)
        assert "fd00:20::77 is taken" in said
        await _its_own_name_follows_its_networks(b, "desk")
        # They reach the host by it, too, and go out by it.
        await b.docker("exec", "desk", "ping", "-c", "1", "fd00:20::1")
        assert "default via fd" in await b.out("exec", "desk", "ip", "-6", "route")


async def _its_own_name_follows_its_networks(b: Box, name: str) -> None:
    async def own() -> list[str]:
        lines = await b.out("exec", name, "sh", "-c", "grep -w $(hostname) /etc/hosts")
        return [line.split()[0] for line in lines.splitlines()]

    assert await own() == ["192.0.2.3", "fd00:20::77"]
    await b.docker("exec", name, "sh", "-c", "echo 203.0.113.1 added >> /etc/hosts")
    await b.docker("network", "create", "--subnet", "198.51.100.0/24", "office")
    await b.docker("network", "connect", "office", name)
    assert await own() == ["192.0.2.3", "fd00:20::77", "198.51.100.2"]
    await b.docker("network", "disconnect", "yard", name)
    assert await own() == ["198.51.100.2"]
    await b.docker("exec", name, "grep", "added", "/etc/hosts")
    await b.docker("network", "connect", "yard", name)


@pytest.mark.level5
async def test_a_network_may_have_ipv6_alone() -> None:
    async with box() as b:
        assert "needs --ipv6" in await b.refused("network", "create", "--ipv4=false", "lane")
        await b.docker("network", "create", "--ipv4=false", "--ipv6", "lane")
        shown = "{{.EnableIPv4}} {{.EnableIPv6}} {{len .IPAM.Config}} {{json .IPAM.Options}}"
        assert await b.out("network", "inspect", "-f", shown, "lane") == "false true 1 null"
        on_lane = ("--network", "lane", "busybox")
        ports = ("-p", "9000:80")
        await b.docker("run", "-d", "--name", "web", *ports, *on_lane, *SERVE, "-p", "[::]:80")
        id_ = (await b.inspect("web"))["Id"][:12]
        for host in ("127.0.0.1", "[::1]"):
            assert await _page(b, f"{host}:9000") == id_
        assert await b.out("run", "--rm", *on_lane, "wget", "-qO-", "http://web/hostname") == id_
        (endpoint,) = (await b.inspect("web"))["NetworkSettings"]["Networks"].values()
        assert endpoint["IPAddress"] == ""
        assert endpoint["GlobalIPv6Address"].startswith("fd")
        said = await b.refused("run", "--rm", "--ip", "10.9.9.9", *on_lane, "true", code=125)
        assert "network lane has no IPv4" in said
        more = ("--link-local-ip", "169.254.34.68")
        assert "169.254.34.68/16" in await b.out("run", "--rm", *more, *on_lane, "ip", "address")


@pytest.mark.level5
@pytest.mark.skipif(knows("ipvlan") and has_sctp(), reason="this kernel has both")
async def test_what_the_kernel_lacks_is_refused_in_one_sentence() -> None:
    async with box() as b:
        lan = ("-o", "parent=eth0", "--subnet", "192.0.2.0/24")
        if not knows("ipvlan"):
            said = await b.refused("network", "create", "-d", "ipvlan", *lan, "lan")
            assert "the kernel of this host has no ipvlan" in said
        if not has_sctp():
            said = await b.refused("run", "-p", "5000:5000/sctp", "busybox", "true", code=125)
            assert "port 5000/sctp: the kernel of this host has no SCTP" in said


async def _a_lan_without_a_parent_is_isolated(b: Box) -> None:
    made = await b.swarmlet("network", "create", "-d", "ipvlan", "--ipv6", "cell")
    assert "reach only each other" in made.stderr
    assert await b.out("network", "inspect", "-f", "{{.Driver}}", "cell") == "ipvlan"
    await b.docker("run", "-d", "--name", "inmate", "--network", "cell", "busybox", *SERVE)
    script = f"ping -c 1 inmate && ! ping -c 1 -W 1 {b.host.address}"
    await b.docker("run", "--rm", "--network", "cell", "busybox", "sh", "-c", script)
    await b.docker("rm", "-f", "inmate")
    await b.docker("network", "rm", "cell")


async def _links_are_names_of_one_container(b: Box) -> None:
    """*three* and *four* are on the network yard."""
    await b.docker("run", "-d", "--name", "guest", "busybox", "sleep", "1000")
    await b.docker("network", "connect", "--link", "three:db", "yard", "guest")
    await b.docker("exec", "guest", "ping", "-c", "1", "db")
    said = await b.refused("exec", "four", "ping", "-c", "1", "db")
    assert "bad address" in said
    of_run = ("--network", "yard", "--link", "four:other")
    await b.docker("run", "--rm", *of_run, "busybox", "ping", "-c", "1", "other")
    await b.docker("rm", "-f", "guest")


async def _link_local_addresses_stay_on_their_link(b: Box) -> None:
    """*one* and *two* are on the default bridge; yard has no IPv6."""
    own = ("--link-local-ip", "169.254.10.1", "--link-local-ip", "fe80::10")
    await b.docker("network", "connect", *own, "yard", "one")
    on_yard = ("run", "--rm", "--network", "yard", "--link-local-ip", "169.254.10.2")
    # The second is what the kernel makes of that MAC by itself.
    near = (*on_yard, "--link-local-ip", "fe80::ff:fe00:9", "--mac-address", "02:00:00:00:00:09")
    pings = "ping -c 1 169.254.10.1 && ping -c 1 fe80::10%eth0 && ifconfig eth0"
    assert "inet addr:169.254." not in await b.out(*near, "busybox", "sh", "-c", pings)
    off = ("--sysctl", "net.ipv6.conf.all.disable_ipv6=1")
    assert "fe80" not in await b.out(*near, *off, "busybox", "ip", "address")
    await b.docker("network", "disconnect", "yard", "one")

    await b.docker("run", "-d", "--name", "near", *own, "busybox", *SERVE)
    shown = "{{.NetworkSettings.Networks.bridge.IPAMConfig.LinkLocalIPs}}"
    assert await b.out("inspect", "-f", shown, "near") == "[169.254.10.1 fe80::10]"
    of_near = await b.out("exec", "near", "ip", "address", "show", "eth0")
    assert "169.254.10.1/16" in of_near
    assert "fe80::10/64" in of_near
    two = (await b.inspect("two"))["NetworkSettings"]["Networks"]["bridge"]["IPAddress"]
    for address in (two, b.lab.client_address):
        await b.docker("exec", "near", "ping", "-c", "1", address)
    near_by = ("--link-local-ip", "169.254.10.2", "--link-local-ip", "fe80::11")
    at = (await b.inspect("near"))["NetworkSettings"]["Networks"]["bridge"]["IPAddress"]
    await b.docker("run", "--rm", *near_by, "busybox", "sh", "-c", f"{pings} && ping -c 1 {at}")
    await b.docker("exec", "two", "ping", "-c", "1", at)
    assert "169.254.10." not in (await b.host.run("ip", "route", "show", "table", "all")).stdout
    await b.docker("rm", "-f", "near")


async def _a_network_chooses_its_addresses_outside(b: Box) -> None:
    """A machine on the LAN answers a container there only once it has a route to its address."""
    own = ("--subnet", "192.0.2.0/25", "-o", "com.docker.network.bridge.enable_ip_masquerade=false")
    sources = ("host_ipv4=192.0.2.200", "host_ipv6=2001:db8::7")
    chosen = ("--ipv6", *(f"--opt=com.docker.network.{one}" for one in sources))
    for flags, outside in ((own, "192.0.2.0/25"), (chosen, "192.0.2.200")):
        await b.docker("network", "create", *flags, "open")
        ping = ("run", "--rm", "--network", "open", "busybox", "ping", "-c", "1", "-W")
        await b.refused(*ping, "1", b.lab.client_address)
        await b.lab.client("ip", "route", "add", outside, "via", b.host.address)
        await b.docker(*ping, "30", b.lab.client_address)
        await b.lab.client("ip", "route", "del", outside)
        await b.docker("network", "rm", "open")


@pytest.mark.level5
async def test_who_reaches_whom_on_a_host() -> None:
    """As with Docker: the host everybody, the default bridge itself, a network only its own."""
    async with box() as b:
        await b.docker("network", "create", "-o", "com.docker.network.driver.mtu=1300", "yard")
        apart = ("-o", "com.docker.network.bridge.enable_icc=false")
        await b.docker("network", "create", *apart, "cells")
        mtu = await b.out("run", "--rm", "busybox", "cat", "/sys/class/net/eth0/mtu")
        assert (await b.inspect("bridge"))["Options"]["com.docker.network.driver.mtu"] == mtu
        addresses = {}
        for name, network in (
            ("one", "bridge"),
            ("two", "bridge"),
            ("three", "yard"),
            ("four", "yard"),
            ("five", "cells"),
            ("six", "cells"),
        ):
            await b.docker("run", "-d", "--name", name, "--network", network, "busybox", *SERVE)
            form = "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}"
            addresses[name] = await b.out("inspect", "-f", form, name)
            assert await _page(b, addresses[name]) == (await b.inspect(name))["Id"][:12]

        async def check_reach(name: str, *reached: str) -> None:
            """An answer that is due is waited for; only one that is not has a second."""
            script = "; ".join(
                f"ping -c 1 -W {30 if other in reached else 1} {address} >&2 && echo {other}"
                for other, address in addresses.items()
            )
            answers = await b.out("exec", name, "sh", "-c", f"{script}; true")
            assert tuple(answers.split()) == reached

        key = (await b.inspect("three"))["NetworkSettings"]["SandboxKey"]
        entered = await b.host.run("nsenter", f"--net={key}", "ip", "-o", "address")
        assert f"{addresses['three']}/" in entered.stdout
        way = ("nsenter", f"--net={key}", "ip", "route", "get", b.lab.client_address)
        assert "mtu 1300" in (await b.host.run(*way)).stdout
        await b.docker("exec", "three", "ping", "-c", "1", "-s", "4000", b.lab.client_address)
        await check_reach("one", "one", "two")
        await check_reach("three", "three", "four")
        await check_reach("five", "five")
        form = "{{(index .IPAM.Config 0).Gateway}}"
        gateway = await b.out("network", "inspect", "-f", form, "yard")
        await b.docker("exec", "three", "ping", "-c", "1", gateway)
        await b.docker("run", "--rm", "--link", "one:db", "busybox", "ping", "-c", "1", "db")
        await _links_are_names_of_one_container(b)
        await _link_local_addresses_stay_on_their_link(b)
        await _a_network_chooses_its_addresses_outside(b)
        lan = ("-d", "macvlan", "-o", "parent=eth0", "--subnet", "192.0.2.0/24")
        await b.docker("network", "create", *lan, "--ip-range", "192.0.2.64/27", "lan")
        routes = await b.out("run", "--rm", "--network", "lan", "busybox", "ip", "route")
        assert "default via 192.0.2.1 dev eth0" in routes
        assert "src 192.0.2.64" in routes
        await _a_lan_without_a_parent_is_isolated(b)
        said = await b.refused("network", "create", "-d", "macvlan", "-o", "parent=nosuch", "x")
        assert "this host has no interface 'nosuch'" in said
        await b.host.run("ip", "link", "add", "lan0", "type", "bridge")
        lost = ("-d", "macvlan", "-o", "parent=lan0", "--subnet", "198.51.100.0/24")
        await b.docker("network", "create", *lost, "lost")
        await b.host.run("ip", "link", "del", "lan0")
        said = await b.refused("run", "--network", "lost", "busybox", "true", code=125)
        assert "this host has no interface 'lan0'" in said
        binding = "com.docker.network.bridge.host_binding_ipv4=127.0.0.1"
        await b.docker("network", "create", "-o", binding, "own")
        ports = ("-p", "8080:80", "-v", "data:/data")
        await b.docker("network", "create", "wide")
        both = ("--network", "wide", "--network", "own")  # the narrower binding counts
        await b.docker("run", "-d", "--name", "seven", *both, *ports, "busybox", *SERVE)
        assert await b.out("port", "seven") == "80/tcp -> 127.0.0.1:8080"
        for network in ("own", await b.out("network", "ls", "-qf", "name=own")):
            assert await b.names("--filter", f"network={network}") == ["seven"]
        await b.docker("run", "-d", "--name", "eight", "busybox", *SERVE)
        bridge = await b.out("network", "ls", "-qf", "name=bridge")
        assert "eight" in await b.names("--filter", f"network={bridge}")
        assert await b.names("--filter", "network=br") == []
        await b.docker("rm", "-f", "seven", "eight")
        await b.docker("network", "rm", "wide")
        await b.docker("volume", "create", "data")  # it is there, so no event tells of it
        now = int(time.time())
        span = ("--since", "1", "--until", str(now + 1), "--format", "{{.Action}}")
        said = await b.out("events", *span, "--filter", "network=own")
        assert said.split() == ["create", "connect", "disconnect"]
        span = (*span[:-1], "{{.Action}}{{.Status}}")
        said = (await b.swarmlet("events", *span, "--filter", "network=own")).stdout
        assert said.split() == ["create", "connect", "disconnect"]
        done = await b.swarmlet("events", *span[:-1], "{{.Nosuch}}", check=False)
        assert "there is no field 'Nosuch'" in done.stderr
        assert "Traceback" not in done.stderr
        span = (*span[:-1], "{{.Action}}")
        assert (await b.out("events", *span, "--filter", "volume=data")).split() == [
            "create",
            "mount",
            "unmount",
        ]


async def _subnets_need_no_parent(b: Box) -> None:
    subnets = "--subnet", "10.5.0.0/24", "--subnet", "10.6.0.0/24"
    small = "-o", "com.docker.network.driver.mtu=500"
    await b.docker("network", "create", "-d", "macvlan", *subnets, *small, "unwired")
    for name, address in (("one", "10.5.0.9"), ("two", "10.6.0.9")):
        await b.docker("network", "connect", "--ip", address, "unwired", name)
    assert "mtu 500 " in await b.out("exec", "one", "sh", "-c", "ping -c 1 10.6.0.9 && ip link")


async def _networks_share_a_lan_by_their_ranges(b: Box) -> None:
    """`one` has the only address of the range 192.0.2.9/32."""
    create = ("network", "create", "--subnet", "192.0.2.0/24")
    lan, apart = ("-d", "macvlan", "-o", "parent=eth0"), ("--ip-range", "192.0.2.16/28")
    for wrong in (lan, apart, (*lan, "--ip-range", "192.0.2.8/29")):
        assert "Pool overlaps" in await b.refused(*create, *wrong, "next")
    for name, number in (("next", 16), ("last", 32)):
        six = ("--ipv6", "--subnet", "fd00:7::/64", "--ip-range", f"fd00:7::{number}:0/112")
        await b.docker(*create, *lan, "--ip-range", f"192.0.2.{number}/28", *six, name)
    on_both = ("run", "--rm", "--network", "next", "--network", "last", "busybox", "sh", "-c")
    said = (await b.swarmlet(*on_both, "ping -c 1 192.0.2.9 && ip address")).stdout
    for address in ("192.0.2.16/24", "192.0.2.32/24", "fd00:7::16:", "fd00:7::32:"):
        assert address in said
    await b.docker("network", "rm", "next", "last")


@pytest.mark.level5
async def test_a_lan_may_have_several_subnets_with_a_gateway_each() -> None:
    async with box("docker") as b:
        first = ("--subnet", "192.0.2.0/24", "--ip-range", "192.0.2.9/32")
        second = ("--subnet", "198.51.100.0/25", "--gateway", "198.51.100.126")
        six = ("--subnet", "fd00:5::/64", "--ip-range", "fd00:5::9/128", "--subnet", "fd00:6::/80")
        more = (*six, "--aux-address", "printer=198.51.100.1", "-o", "parent=eth0")
        # By our own command: Docker's client sends several subnets in a random order.
        await b.swarmlet("network", "create", "-d", "macvlan", *first, *second, *more, "lan")
        await b.docker("network", "create", "--ipam-opt", "a=b", "with-options")
        await b.docker("run", "-d", "--name", "one", "--network", "lan", "busybox", "sleep", "999")
        assert "default via 192.0.2.1 " in await b.out("exec", "one", "ip", "route")
        await b.docker("run", "-d", "--name", "two", "--network", "lan", "busybox", "sleep", "999")
        assert "default via 198.51.100.126 " in await b.out("exec", "two", "ip", "route")
        shown = "{{with .NetworkSettings.Networks.lan}}{{.IPAddress}}/{{.IPPrefixLen}}{{end}}"
        assert await b.out("inspect", "-f", shown, "two") == "198.51.100.2/25"
        third = ("run", "--rm", "--network", "lan", "--ip", "198.51.100.7", "busybox")
        await b.docker(*third, "sh", "-c", "ping -4 -c 1 two && ping -6 -c 1 two")
        assert "default via fd00:6::1 " in await b.out("exec", "two", "ip", "-6", "route")
        two = (await b.inspect("two"))["NetworkSettings"]["Networks"]["lan"]
        assert (two["GlobalIPv6Address"], two["GlobalIPv6PrefixLen"]) == ("fd00:6::2", 80)
        said = await b.refused("network", "create", "--subnet", "198.51.100.0/24", "other")
        assert "Pool overlaps" in said
        assert "198.51.100.0/25 of network lan" in said
        await _networks_share_a_lan_by_their_ranges(b)
        await _subnets_need_no_parent(b)
        await b.docker("run", "-d", "--name", "both", "busybox", "sleep", "999")
        before = await b.out("exec", "both", "ip", "route")
        await b.swarmlet("network", "connect", "--gw-priority", "1", "lan", "both")
        assert "default via 198.51.100.126 " in await b.out("exec", "both", "ip", "route")
        settings = (await b.inspect("both"))["NetworkSettings"]
        assert settings["Networks"]["lan"]["GwPriority"] == 1
        await b.docker("exec", "both", "ping", "-c", "1", settings["Gateway"])
        await b.docker("network", "disconnect", "lan", "both")
        assert await b.out("exec", "both", "ip", "route") == before


@pytest.mark.level5
async def test_the_servers_of_dns_are_asked_for_all_but_containers() -> None:
    async with box() as b:
        await b.docker("network", "create", "--subnet", "192.0.2.0/24", "yard")
        await b.docker("run", "-d", "--name", "db", "--network", "yard", "busybox", *SERVE)
        server = b.lab.client_address
        asked: list[str] = []

        async def serve(sock: trio.socket.SocketType) -> None:
            while True:
                data, client = await sock.recvfrom(512)
                question = DNSRecord.parse(data)
                asked.append(str(question.q.qname))
                reply = question.reply()
                if question.q.qtype == QTYPE.A:
                    reply.add_answer(RR(question.q.qname, rdata=A("198.51.100.7")))
                await sock.sendto(reply.pack(), client)

        async def check(name: str) -> None:
            # One server, as musl asks all that are there at once.
            servers = await b.out("exec", name, "grep", "nameserver", "/etc/resolv.conf")
            assert servers == "nameserver 127.0.0.11"
            look_up = "exec", name, "nslookup", "-type=a", "-timeout=30"
            assert "198.51.100.7" in await b.out(*look_up, "press.plant.")
            assert "192.0.2.2" in await b.out(*look_up, "db.")

        lan = Path(f"/proc/{b.lab.network.pid}/ns/net")
        with trio.socket.from_stdlib_socket(socket_in(lan, socket.SOCK_DGRAM)) as sock:
            await sock.bind((server, 53))
            async with trio.open_nursery() as nursery:
                nursery.start_soon(serve, sock)
                own = "-d", "--dns", server, "--dns-search", "plant"
                await b.docker("run", *own, "--name", "one", "--network", "yard", "busybox", *SERVE)
                await check("one")
                await b.docker("run", *own, "--name", "two", "busybox", *SERVE)
                text = await b.out("exec", "two", "cat", "/etc/resolv.conf")
                assert text.splitlines() == [f"nameserver {server}", "search plant"]
                await b.docker("network", "connect", "yard", "two")
                await check("two")
                assert "search plant" in await b.out("exec", "two", "cat", "/etc/resolv.conf")
                nursery.cancel_scope.cancel()
        assert set(asked) == {"press.plant."}
        # With ndots:0 musl searches no domain, so it is set only where containers have names.
        await b.docker("run", "-d", "--name", "three", "busybox", *SERVE)
        assert "ndots" not in await b.out("exec", "three", "cat", "/etc/resolv.conf")
        await b.docker("network", "connect", "yard", "three")
        for name in ("one", "two", "three"):
            assert (await b.out("exec", name, "cat", "/etc/resolv.conf")).count("ndots:0") == 1


@pytest.mark.level5
async def test_a_container_that_may_change_its_network_keeps_what_it_has_changed() -> None:
    """Or what a VPN was to carry would leave beside it. A daemon that starts looks at all."""
    async with box() as b:
        for name, more in (("vpn", ("--cap-add", "net_admin")), ("app", ())):
            await b.docker("run", "-d", "--name", name, *more, "busybox", "sleep", "1000")
        divert = "ip", "route", "replace", "default", "dev", "lo"
        await b.docker("exec", "vpn", *divert)
        beside = "--network", "container:app", "--privileged"
        await b.docker("run", "--rm", *beside, "busybox", *divert)
        await b.restart_daemon()
        await b.docker("run", "--rm", "busybox", "true")  # so the look is over
        for name in ("vpn", "app"):
            assert (await b.out("exec", name, "ip", "route")).startswith("default dev lo")


@pytest.mark.level5
async def test_a_container_without_a_network_gets_one_later() -> None:
    async with box() as b:
        await b.docker("network", "create", "yard")
        await b.docker("run", "-d", "--name", "db", "--network", "yard", "busybox", "sleep", "1000")
        alone = ("--network", "none", "busybox", "sleep", "1000")
        await b.docker("run", "-d", "--name", "runs", *alone)
        await b.docker("create", "--name", "rests", *alone)
        for name in ("runs", "rests"):
            assert "private (none) mode" in await b.refused("network", "connect", "yard", name)
            await b.docker("network", "disconnect", "none", name)
            await b.docker("network", "connect", "yard", name)
        await b.docker("start", "rests")

        async def meet() -> None:
            for name, other in (("runs", "db"), ("rests", "runs"), ("db", "rests")):
                await b.docker("exec", name, "ping", "-c1", other)

        await meet()
        await b.restart_daemon()
        await meet()
        await b.docker("restart", "-t0", "runs")
        await meet()


@pytest.mark.level5
async def test_a_range_of_ports_costs_few_rules_and_all_answer_by_ipv6() -> None:
    async with box() as b:
        for ports, port in (("10000-19999:20000-29999", 29876), ("30080:80", 80)):
            command = f"echo hello > /tmp/index.html; exec httpd -f -h /tmp -p {port}"
            await b.docker("run", "-d", "-p", ports, "busybox", "sh", "-c", command)
        for port in (19876, 30080):
            fetch = ("curl", "-sS", "--retry", "20", "--retry-all-errors", f"http://[::1]:{port}")
            assert (await b.host.run(*fetch)).stdout == "hello\n"
        rules = (await b.host.run("nft", "list", "ruleset")).stdout
        assert rules.count(" dport ") < 30
        exposed = (await b.swarmlet("net", "exposed")).stdout
        assert "10000-19999/tcp" in exposed
        assert len(exposed.splitlines()) < 10
        # One client with one port of its own asks two.
        await b.docker(
            "run", "-d", "--name", "phone", "-p", "40000-40999:40000-40999/udp", "busybox", *SERVE
        )
        network = Path((await b.inspect("phone"))["NetworkSettings"]["SandboxKey"])
        inside = Path(f"/proc/{b.host.pid}/root{network}")
        outside = Path(f"/proc/{b.host.pid}/ns/net")
        await b.host.run("ip", "address", "add", "fd00:77::1/128", "dev", "lo", "nodad")
        # The kernel makes it the host's own a moment later, and a datagram is not sent again.
        routes = partial(b.host.run, "ip", "-6", "route", "show", "table", "local")
        await eventually(routes, until=lambda found: "fd00:77::1" in found.stdout)
        async with answering(inside, "a", 40998), answering(inside, "b", 40999):
            with trio.fail_after(TIMEOUT), six_socket_in(outside) as client:
                await client.bind(("::1", 0))
                for name, port in (("a", 40998), ("b", 40999)) * 2:
                    await client.sendto(b"?", ("fd00:77::1", port))
                    said, sender = await client.recvfrom(100)
                    assert (said[:1].decode(), sender[:2]) == (name, ("fd00:77::1", port))
