"""No sandbox gets into another network by sending under another's address. Level 4."""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import replace
from ipaddress import IPv4Address, IPv6Network
from pathlib import Path

import pytest

from overlay import defaultbridge
from overlay.naming import Naming
from overlay.tables import Chain
from overlay.topology import GatewayPort, Protocol, PublishedPort, Sandbox, SandboxId
from tests.overlay.lab import (
    INGRESS,
    OUTSIDE,
    TIMEOUT,
    Lab,
    laboratory,
    mac_of,
    reconciling,
    run_in,
    socket_in,
)
from tests.overlay.shop import WEB, place, wanted
from tests.overlay.test_isolation import PORT, Listener, mac_on, send_frame, send_udp
from tests.overlay.test_local import HOME, box, topology

pytestmark = pytest.mark.level4

GATEWAY_6 = IPv6Network("fd00:99::/64")


def way_out(number: int, *, meets: bool = False) -> GatewayPort:
    address = IPv4Address(f"172.31.192.{number}")
    six = GATEWAY_6[number]
    return GatewayPort(address=address, address_ipv6=six, mac=mac_of(address), meets=meets)


@pytest.fixture
async def lab(tmp_path: Path) -> AsyncIterator[Lab]:
    """a and b are on a network, c and d on the default bridge, and x on neither."""
    boxes = (
        replace(box("a", HOME, 11), gateway=way_out(11)),
        replace(box("b", HOME, 12), gateway=way_out(12)),
        Sandbox(id=SandboxId("c"), gateway=way_out(13, meets=True)),
        Sandbox(id=SandboxId("d"), gateway=way_out(14, meets=True)),
        Sandbox(id=SandboxId("x"), gateway=way_out(15)),
    )
    with laboratory(tmp_path, hosts=1) as lab:
        (host,) = lab.hosts
        asked = replace(topology(lab, 0, *boxes), networks=(HOME,), gateway_ipv6=GATEWAY_6)
        async with reconciling(host):
            await host.reconciler.converge(asked)
            yield lab


def send_as(lab: Lab, sender: str, source: object, target: object, data: bytes) -> None:
    """As a program with NET_RAW can."""
    family = socket.AF_INET6 if ":" in str(target) else socket.AF_INET
    with socket_in(lab.hosts[0].sandbox(sender), socket.SOCK_DGRAM, family=family) as sock:
        sock.setsockopt(socket.IPPROTO_IP, socket.IP_TRANSPARENT, 1)
        sock.bind((str(source), PORT))
        with suppress(OSError):
            sock.sendto(data, (str(target), PORT))


async def test_nobody_passes_for_a_member_of_the_default_bridge(lab: Lab) -> None:
    c, d = way_out(13).address, way_out(14).address
    async with Listener(lab.hosts[0].sandbox("d")) as listener:
        send_as(lab, "x", c, d, b"forged")
        send_as(lab, "c", c, d, b"as it should")
        assert await listener.first() == b"as it should"


async def test_a_kernel_without_dup_still_has_the_default_bridge(tmp_path, monkeypatch):
    unknown = (Chain("copies", ("a word that nft does not know",)),)
    monkeypatch.setattr(defaultbridge, "example", lambda: unknown)
    boxes = (Sandbox(id=SandboxId(f"m{n}"), gateway=way_out(n, meets=True)) for n in (13, 14))
    with laboratory(tmp_path, hosts=1) as lab:
        (host,) = lab.hosts
        async with reconciling(host):
            await host.reconciler.converge(
                replace(topology(lab, 0, *boxes), gateway_ipv6=GATEWAY_6)
            )
            assert " dup " not in run_in(host.namespace, "nft", "list", "ruleset")
            async with Listener(host.sandbox("m14")) as listener:
                send_as(lab, "m13", way_out(13).address, way_out(14).address, b"to one")
                assert await listener.first() == b"to one"


async def test_nobody_opens_a_flow_whose_answers_go_to_another_network(lab: Lab) -> None:
    """But a router sends for its own, and for what is behind it."""
    host = lab.hosts[0]
    for hearer, address in ((lab.client, OUTSIDE[100]), (host.namespace, HOME.host_address)):
        async with Listener(hearer) as listener:
            for source in (HOME.subnet[11], HOME.subnet[99], way_out(11).address):
                send_as(lab, "x", source, address, b"forged")
            for source in (HOME.subnet[11], HOME.subnet[99], OUTSIDE[77]):
                send_as(lab, "b", source, address, source.packed)
                assert await listener.first() == source.packed


async def test_nor_by_ipv6(lab: Lab) -> None:
    with socket_in(lab.hosts[0].namespace, socket.SOCK_DGRAM, family=socket.AF_INET6) as host:
        host.bind(("::", PORT))
        host.settimeout(TIMEOUT)
        for sender, data in (("x", b"forged"), ("a", b"as it should")):
            # What waits for the neighbour's address could be overtaken.
            run_in(lab.hosts[0].sandbox(sender), "busybox", "ping", "-c1", str(GATEWAY_6[1]))
            send_as(lab, sender, GATEWAY_6[11], GATEWAY_6[1], data)
        assert host.recv(100) == b"as it should"


async def test_nor_by_the_network_of_published_ports(cluster: Lab) -> None:
    """Its own service could answer that flow with whatever it likes."""
    web1, host = place(cluster, WEB[0]), cluster.hosts[0]
    entry = mac_on(host.namespace, Naming().ingress_link)
    behind = (WEB[0].address(INGRESS),)
    port = PublishedPort(protocol=Protocol.UDP, port=PORT, target_port=PORT, backends=behind)
    await host.reconciler.converge(wanted(cluster, host, published_ports=(port,)))
    async with Listener(web1) as listener:
        own, desk = mac_on(web1, "eth0"), "172.30.0.14"
        for _ in range(2):  # the first time, neighbours are asked for
            send_frame(
                web1, "eth0", to_mac=entry, from_mac=own, source=desk, target=str(OUTSIDE[1])
            )
            send_udp(cluster.client, OUTSIDE[1], b"as it should")
            assert await listener.first() == b"as it should"
