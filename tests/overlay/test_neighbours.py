"""No sandbox gets another network's packets by answering for its addresses. Level 4."""

from __future__ import annotations

import socket
import struct
from ipaddress import IPv4Address
from pathlib import Path

import pytest

from overlay import netns
from overlay.naming import Naming
from overlay.topology import Protocol, PublishedPort
from tests.overlay.lab import (
    INGRESS,
    OUTSIDE,
    TIMEOUT,
    Lab,
    ask_udp,
    run_in,
    socket_in,
)
from tests.overlay.shop import WEB, place, wanted
from tests.overlay.test_antispoofing import GATEWAY_6, lab, way_out  # noqa: F401
from tests.overlay.test_isolation import PORT, Listener, mac_on, send_udp

pytestmark = pytest.mark.level4

#: A tag that puts a frame into no VLAN. The VXLAN device does not see the ARP behind it.
PRIORITY_TAG = bytes.fromhex("81000000")


def claim(namespace: Path, link: str, address: object, to_mac: str, tag: bytes = b"") -> None:
    """Announce *address* as ours, as keepalived does and any program with NET_RAW can."""
    own, to = (bytes.fromhex(mac.replace(":", "")) for mac in (mac_on(namespace, link), to_mac))
    packed = IPv4Address(str(address)).packed
    request = struct.pack("!HHHBBH", 0x0806, 1, 0x0800, 6, 4, 1) + 2 * (own + packed)

    def send() -> None:
        with socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as sock:
            sock.bind((link, 0))
            sock.send(to + own + tag + request)

    netns.run_in_netns(namespace, send)


async def test_nobody_takes_what_the_host_sends_to_another(lab: Lab) -> None:  # noqa: F811
    host, address = lab.hosts[0], way_out(11).address
    gateway = mac_on(host.namespace, Naming().gateway_link)
    async with Listener(host.sandbox("a")) as listener:
        for data in b"before", b"after":
            send_udp(host.namespace, address, data)
            assert await listener.first() == data
            claim(host.sandbox("x"), way_out(15).interface, address, gateway)


async def test_nor_by_ipv6(lab: Lab) -> None:  # noqa: F811
    host, address, link = lab.hosts[0], str(GATEWAY_6[11]), way_out(15).interface
    with (
        socket_in(host.sandbox("a"), socket.SOCK_DGRAM, family=socket.AF_INET6) as listener,
        socket_in(host.namespace, socket.SOCK_DGRAM, family=socket.AF_INET6) as sender,
    ):
        listener.bind(("::", PORT))
        listener.settimeout(TIMEOUT)
        # Its search for the host names that address with its own MAC.
        run_in(host.sandbox("x"), "ip", "address", "add", address, "dev", link, "nodad")
        with socket_in(host.sandbox("x"), socket.SOCK_DGRAM, family=socket.AF_INET6) as other:
            other.bind((address, PORT))
            other.sendto(b"", (str(GATEWAY_6[1]), PORT))
        sender.sendto(b"for a", (address, PORT))
        assert listener.recv(100) == b"for a"


@pytest.mark.parametrize("taken", ["requests", "answers"])
async def test_nor_what_goes_by_a_published_port(cluster: Lab, taken: str) -> None:
    """The other task is on the host that the client asks, and the server on another."""
    host, other, server = cluster.hosts[0], place(cluster, WEB[0]), WEB[1]
    behind = server.address(INGRESS)
    port = PublishedPort(protocol=Protocol.UDP, port=8080, target_port=80, backends=(behind,))
    topology = wanted(cluster, host, published_ports=(port,))
    await host.reconciler.converge(topology)
    entry = topology.own_ingress
    assert entry
    before = await ask_udp(cluster.client, OUTSIDE[1], 8080)
    if taken == "requests":
        claim(other, "eth0", behind, entry.mac)
    else:
        claim(other, "eth0", entry.address, mac_on(place(cluster, server), "eth0"), PRIORITY_TAG)
    assert await ask_udp(cluster.client, OUTSIDE[1], 8080) == before


@pytest.mark.parametrize("link", [Naming().gateway_link, Naming().ingress_link])
async def test_no_task_hears_its_host_ask_for_a_lease(cluster: Lab, link: str) -> None:
    """The frame to the task itself comes second, and shows that the first is not just late."""
    task, kind = place(cluster, WEB[0]), 0x88B5  # an EtherType for experiments
    own = mac_on(task, "eth0" if link == Naming().ingress_link else "gw0")
    with (
        socket_in(task, socket.SOCK_DGRAM, socket.htons(kind), family=socket.AF_PACKET) as listener,
        socket_in(cluster.hosts[0].namespace, socket.SOCK_DGRAM, family=socket.AF_PACKET) as sender,
    ):
        listener.settimeout(TIMEOUT)
        for data, mac in (b"to all", "ff" * 6), (b"to it", own.replace(":", "")):
            sender.sendto(data, (link, kind, 0, 0, bytes.fromhex(mac)))
        assert listener.recv(100) == b"to it"


async def test_no_program_of_the_host_hears_of_a_router_in_a_sandbox(lab: Lab) -> None:  # noqa: F811
    host, advertisement, echo = lab.hosts[0], 134, 128
    listener, sender = (
        socket_in(at, socket.SOCK_RAW, socket.IPPROTO_ICMPV6, family=socket.AF_INET6)
        for at in (host.namespace, host.sandbox("x"))
    )
    with listener, sender:
        listener.settimeout(TIMEOUT)
        for kind in advertisement, echo:
            sender.sendto(bytes([kind]) + bytes(15), (str(GATEWAY_6[1]), 0))
        assert advertisement not in iter(lambda: listener.recv(100)[0], echo)


async def test_entries_that_were_flushed_come_back(cluster: Lab) -> None:
    host = cluster.hosts[0]
    for namespace in host.namespace, place(cluster, WEB[0]):

        def entries(action: str, namespace: Path = namespace) -> set[str]:
            return set(run_in(namespace, "ip", "neigh", action, "nud", "permanent").splitlines())

        before = entries("show")
        entries("flush")
        assert before
        assert not entries("show")
        await host.reconciler.heal()
        assert entries("show") == before
