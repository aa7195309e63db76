"""Networks between hosts with IPv6 beside IPv4: addresses, virtual IPs, the way out. Level 4."""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from ipaddress import IPv4Network, IPv6Address, IPv6Network
from pathlib import Path

import pytest
import trio

from overlay import crosscheck, netns
from overlay.naming import Naming, link_local_of
from overlay.resources import InterfaceAddress, Route
from overlay.topology import IPAddress, Network, NetworkId, Topology, VirtualIp
from tests.overlay.lab import (
    INGRESS,
    TIMEOUT,
    Host,
    Lab,
    Task,
    laboratory,
    reconciling,
    run_in,
    settle,
    topology_of,
)

pytestmark = pytest.mark.level4

SIX = IPv6Network("fd00:20::/64")
GATEWAY = IPv6Network("fd00:30::/64")
DUAL = Network(
    id=NetworkId("dual"),
    name="dual",
    vni=5003,
    subnet=IPv4Network("10.4.0.0/24"),
    subnet_ipv6=SIX,
)
TASKS = [Task("one", 0, (DUAL,), 11), Task("two", 1, (DUAL,), 12)]
VIRTUAL = VirtualIp(network=DUAL.id, address=SIX[100], backends=(SIX[12],))
PORT = 9000
#: The client outside, and the first host toward it: documentation addresses, as the world's.
WORLD = IPv6Network("2001:db8::/64")


def wanted(lab: Lab, host: Host, *virtual: VirtualIp) -> Topology:
    topology = topology_of(lab, host, TASKS, virtual_ips=virtual, gateway_ipv6=GATEWAY)
    beside = [replace(e, address=SIX[int(e.address) & 0xFF]) for e in topology.endpoints]
    sandboxes = []
    for sandbox in topology.sandboxes:
        assert sandbox.gateway is not None
        place = int(sandbox.gateway.address) & 0xFF
        attachments = (
            replace(a, address_ipv6=SIX[int(a.address) & 0xFF]) for a in sandbox.attachments
        )
        gateway = replace(sandbox.gateway, address_ipv6=GATEWAY[place])
        sandboxes.append(replace(sandbox, attachments=tuple(attachments), gateway=gateway))
    return replace(topology, endpoints=(*topology.endpoints, *beside), sandboxes=tuple(sandboxes))


def socket_in(
    namespace: Path, kind: socket.SocketKind = socket.SOCK_DGRAM
) -> trio.socket.SocketType:
    made = netns.run_in_netns(namespace, lambda: socket.socket(socket.AF_INET6, kind))
    return trio.socket.from_stdlib_socket(made)


@asynccontextmanager
async def answering(namespace: Path) -> AsyncIterator[None]:
    """Tell each client at PORT who it is, by TCP and by UDP."""

    async def stream() -> None:
        while True:
            connection, client = await tcp.accept()
            with connection:
                await connection.send(client[0].encode())

    async def datagrams() -> None:
        while True:
            _, client = await udp.recvfrom(10)
            await udp.sendto(client[0].encode(), client)

    with socket_in(namespace, socket.SOCK_STREAM) as tcp, socket_in(namespace) as udp:
        tcp.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        await tcp.bind(("::", PORT))
        tcp.listen()
        await udp.bind(("::", PORT))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(stream)
            nursery.start_soon(datagrams)
            yield
            nursery.cancel_scope.cancel()


async def ask(namespace: Path, address: object, kind: socket.SocketKind) -> str:
    """Return what the server says. Raises OSError."""
    with trio.fail_after(TIMEOUT), socket_in(namespace, kind) as client:
        await client.connect((str(address), PORT))
        if kind == socket.SOCK_DGRAM:
            await client.send(b"?")
        return (await client.recv(100)).decode()


KINDS = socket.SOCK_STREAM, socket.SOCK_DGRAM


async def test_tasks_on_two_hosts_reach_each_other_by_ipv6(tmp_path: Path) -> None:
    with laboratory(tmp_path, hosts=2) as lab:
        async with reconciling(*lab.hosts):
            one, two = (lab.hosts[n].sandbox(task.name) for n, task in enumerate(TASKS))
            for host in lab.hosts:
                await host.reconciler.converge(wanted(lab, host))
            async with answering(two):
                assert [await ask(one, SIX[12], kind) for kind in KINDS] == [str(SIX[11])] * 2
            # What the kernel has is what was asked for: another look changes nothing.
            assert [await host.reconciler.heal() for host in lab.hosts] == [0, 0]

            # A virtual IP refuses as long as nothing is behind it, and then leads there at once.
            for host in lab.hosts:
                await host.reconciler.converge(wanted(lab, host, replace(VIRTUAL, backends=())))
            for kind in KINDS:
                with pytest.raises(ConnectionRefusedError):
                    await ask(one, VIRTUAL.address, kind)
            for host in lab.hosts:
                await host.reconciler.converge(wanted(lab, host, VIRTUAL))
            async with answering(two):
                answers = [await ask(one, VIRTUAL.address, kind) for kind in KINDS]
                assert answers == [str(SIX[11])] * 2
            assert [await host.reconciler.heal() for host in lab.hosts] == [0, 0]


async def test_link_local_addresses_are_told_from_the_kernels_own(tmp_path: Path) -> None:
    given = IPv6Network("fe80::/64")[10]
    with laboratory(tmp_path, hosts=2) as lab:
        host = lab.hosts[0]
        plain = topology_of(lab, host, TASKS)
        (sandbox,) = plain.sandboxes
        (attachment,) = sandbox.attachments
        own = link_local_of(attachment.mac)

        async def addresses(*asked: IPv6Address, mtu_bytes: int | None = None) -> set[IPAddress]:
            one = replace(sandbox, attachments=(replace(attachment, link_local=asked),))
            network = replace(DUAL, subnet_ipv6=None, mtu_bytes=mtu_bytes)
            networks = tuple(network if n.id == DUAL.id else n for n in plain.networks)
            await host.reconciler.converge(replace(plain, networks=networks, sandboxes=(one,)))
            assert await host.reconciler.heal() == 0
            there = crosscheck.read(host.sandbox(sandbox.id), sandbox.id)
            return {r.address for r in there if isinstance(r, InterfaceAddress)} & {given, own}

        async with reconciling(host):
            assert given in await addresses(given)
            assert await addresses(given, own) == {given, own}
            assert await addresses(own) == {own}
            assert not await addresses(given, mtu_bytes=1000)


async def test_the_way_out_has_the_mtu_of_the_bridge(tmp_path: Path) -> None:
    with laboratory(tmp_path, hosts=1) as lab:
        host = lab.hosts[0]
        own = replace(DUAL, vni=0, host_address=DUAL.subnet[1], host_address_ipv6=SIX[1])
        plain = topology_of(lab, host, [Task("one", 0, (own,), 11)], gateway_ipv6=GATEWAY)
        (sandbox,) = plain.sandboxes
        assert sandbox.gateway is not None
        sandbox = replace(
            sandbox,
            attachments=(replace(sandbox.attachments[0], address_ipv6=SIX[11]),),
            gateway=replace(sandbox.gateway, address_ipv6=GATEWAY[11]),
        )
        async with reconciling(host):
            for asked, most in (1300, 1300), (9000, 0), (1400, 1400), (None, 0):
                narrow = replace(own, mtu_bytes=asked)
                networks = tuple(narrow if n == own else n for n in plain.networks)
                topology = replace(plain, networks=networks, sandboxes=(sandbox,))
                await host.reconciler.converge(topology)
                assert await host.reconciler.heal() == 0
                there = crosscheck.read(host.sandbox("one"), "one")
                out = (r for r in there if isinstance(r, Route) and not r.destination.prefixlen)
                assert [route.mtu_bytes for route in out] == [most, most]


async def test_a_route_gets_no_more_mtu_than_the_kernel_keeps(tmp_path: Path) -> None:
    with laboratory(tmp_path, mtus_bytes=[65_535]) as lab:
        host = lab.hosts[0]
        own = replace(DUAL, vni=0, host_address=DUAL.subnet[1], mtu_bytes=65_530)
        async with reconciling(host):
            await host.reconciler.converge(topology_of(lab, host, [Task("one", 0, (own,), 11)]))
            assert "mtu 65520" in run_in(host.sandbox("one"), "ip", "route", "show", "default")


def join_world(lab: Lab, host: Host) -> tuple[IPv6Address, IPv6Address]:
    """Give *host* and the client outside addresses of IPv6, and return them."""
    own, client = WORLD[1], WORLD[2]
    for namespace, card, address in (host.namespace, "eth1", own), (lab.client, "eth0", client):
        conf = f"net.ipv6.conf.{card}"
        run_in(namespace, "sysctl", "-qw", f"{conf}.disable_ipv6=0", f"{conf}.accept_ra=1")
        run_in(namespace, "ip", "address", "add", f"{address}/64", "dev", card, "nodad")
    return own, client


async def test_tasks_go_out_by_ipv6_under_the_address_of_their_host(tmp_path: Path) -> None:
    with laboratory(tmp_path, hosts=2) as lab:
        host = lab.hosts[0]
        own, client = join_world(lab, host)
        topology = wanted(lab, host)
        listening = host.namespace, "sysctl", "-n", "net.ipv6.conf.eth1.accept_ra"
        async with reconciling(host):
            await host.reconciler.converge(topology)
            async with answering(lab.client):
                assert [await ask(host.sandbox("one"), client, k) for k in KINDS] == [str(own)] * 2
            assert run_in(*listening) == "2\n", "a host that forwards hears routers only so"
            assert await host.reconciler.heal() == 0
            # Nobody outside reaches a task but by a published port.
            to_gateway = ("ip", "route", "add", str(GATEWAY), "via", str(own))
            run_in(lab.client, *to_gateway)
            async with answering(host.sandbox("one")):
                with pytest.raises((trio.TooSlowError, OSError)):
                    with trio.fail_after(1):
                        await ask(lab.client, GATEWAY[11], socket.SOCK_STREAM)
        await host.reconciler.remove_all()
        assert run_in(*listening) == "1\n"
        assert run_in(host.namespace, "sysctl", "-n", "net.ipv6.conf.all.forwarding") == "0\n"
        assert Naming().table not in run_in(host.namespace, "nft", "list", "tables")


async def test_a_group_of_ipv6_is_on_the_network_for_multicast(tmp_path: Path) -> None:
    """The kernel gives every interface a route for all groups, and takes the oldest."""
    group, loud = "ff05::77", replace(DUAL, multicast=True)
    with laboratory(tmp_path, hosts=2) as lab:
        async with reconciling(*lab.hosts):
            for host in lab.hosts:
                topology = replace(wanted(lab, host), networks=(INGRESS, loud))
                alone = tuple(replace(box, attachments=()) for box in topology.sandboxes)
                for step in replace(topology, sandboxes=alone), topology:
                    await host.reconciler.converge(step)
                    settle(*host.namespaces)
                assert await host.reconciler.heal() == 0
            one, two = lab.hosts[0].sandbox("one"), lab.hosts[1].sandbox("two")
            with socket_in(one) as speaker, socket_in(two) as member, trio.fail_after(TIMEOUT):
                await member.bind(("::", PORT))
                anywhere = IPv6Address(group).packed + bytes(4)
                member.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_JOIN_GROUP, anywhere)
                await speaker.sendto(b"hello", (group, PORT))
                assert await member.recv(100) == b"hello"
            run_in(one, "busybox", "ping", "-c1", str(GATEWAY[1]))  # it is found by multicast, too


async def test_a_vpn_client_on_such_a_network_may_turn_ipv6_off(tmp_path: Path) -> None:
    with laboratory(tmp_path, hosts=2) as lab:
        host = lab.hosts[0]
        topology = replace(wanted(lab, host), networks=(INGRESS, replace(DUAL, multicast=True)))
        boxes = tuple(replace(box, manages_itself=True) for box in topology.sandboxes)
        async with reconciling(host):
            await host.reconciler.converge(replace(topology, sandboxes=boxes))
            run_in(host.sandbox("one"), "sysctl", "-qw", "net.ipv6.conf.all.disable_ipv6=1")
            assert await host.reconciler.heal() == 0


async def test_the_link_local_address_follows_the_mac(tmp_path: Path) -> None:
    """A container that restarts within one pass keeps its interface, and gets another MAC."""
    mac = "02:99:00:00:00:01"
    with laboratory(tmp_path, hosts=2) as lab:
        host = lab.hosts[0]
        async with reconciling(host):
            await host.reconciler.converge(before := wanted(lab, host))
            settle(host.sandbox("one"))
            (box,) = before.sandboxes
            box = replace(box, attachments=(replace(box.attachments[0], mac=mac),))
            await host.reconciler.converge(replace(before, sandboxes=(box,)))
            assert await host.reconciler.heal() == 0
        shown = run_in(host.sandbox("one"), "ip", "-br", "address", "show", "eth0", "scope", "link")
        assert shown.split()[2:] == [f"{link_local_of(mac)}/64"]
