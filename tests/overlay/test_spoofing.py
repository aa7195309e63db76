"""Who is on a host's wire sends no frames in a host's name. Level 4."""

from __future__ import annotations

import socket
import struct
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from ipaddress import IPv6Network
from pathlib import Path

import pytest

from overlay import netns
from overlay.topology import (
    VXLAN_PORT,
    IPAddress,
    Network,
    NetworkId,
    Topology,
    Underlay,
)
from tests.overlay.lab import (
    UNDERLAY,
    Lab,
    answering,
    ask_udp,
    laboratory,
    reconciling,
    run_in,
)
from tests.overlay.shop import SHOP, WEB, place, wanted
from tests.overlay.test_isolation import Listener, frame_of, mac_on, send_udp
from tests.overlay.test_local import box

pytestmark = [pytest.mark.level4, pytest.mark.parametrize("version", [4, 6])]

UNDERLAY_6 = IPv6Network("fd00:66::/64")
LAN = Network(
    id=NetworkId("lan"), name="lan", vni=0, subnet=UNDERLAY, subnet_ipv6=UNDERLAY_6, parent="eth0"
)
#: The ends of addresses on the underlay: of both hosts, and of a box on the first one's wire.
FIRST, SECOND, BOX = 1, 2, 50
VICTIM = WEB[1]
#: linux/in6.h
IPV6_FREEBIND = 78


def address(number: int, version: int) -> IPAddress:
    return UNDERLAY[number] if version == 4 else UNDERLAY_6[number]


def between(topology: Topology, version: int) -> Topology:
    """The same where hosts reach each other by *version*."""

    def moved(vtep: IPAddress) -> IPAddress:
        return address(vtep.packed[-1], version)

    assert topology.ingress
    gateways = tuple(replace(one, vtep=moved(one.vtep)) for one in topology.ingress.gateways)
    return replace(
        topology,
        underlay=Underlay(address=moved(topology.underlay.address)),
        endpoints=tuple(replace(one, vtep=moved(one.vtep)) for one in topology.endpoints),
        ingress=replace(topology.ingress, gateways=gateways),
    )


@asynccontextmanager
async def two_hosts(folder: Path, version: int) -> AsyncIterator[Lab]:
    on_lan = box("box", LAN, BOX)
    attachments = tuple(replace(a, address_ipv6=UNDERLAY_6[BOX]) for a in on_lan.attachments)
    with laboratory(folder, hosts=2) as lab:
        async with reconciling(*lab.hosts):
            for number, host in enumerate(lab.hosts, FIRST):
                own = f"ip address add {UNDERLAY_6[number]}/64 dev eth0 nodad"
                run_in(host.namespace, "sysctl", "-qw", "net.ipv6.conf.eth0.disable_ipv6=0")
                run_in(host.namespace, *own.split())
                asked = between(wanted(lab, host), version)
                if number == FIRST:
                    sandboxes = *asked.sandboxes, replace(on_lan, attachments=attachments)
                    asked = replace(asked, networks=(*asked.networks, LAN), sandboxes=sandboxes)
                await host.reconciler.converge(asked)
            async with answering(place(lab, VICTIM), VICTIM.name, 80):
                # Also so that nothing waits for a neighbour's address, and comes late.
                assert await ask_udp(place(lab, WEB[0]), VICTIM.address(SHOP), 80)
                yield lab
            assert [await host.reconciler.heal() for host in lab.hosts] == [0, 0]


def socket_of(namespace: Path, version: int) -> socket.socket:
    family = socket.AF_INET if version == 4 else socket.AF_INET6
    sock = netns.run_in_netns(namespace, lambda: socket.socket(family, socket.SOCK_DGRAM))
    sock.settimeout(60)
    return sock


def packet(lab: Lab) -> bytes:
    mac, target = mac_on(place(lab, VICTIM), "eth1"), str(VICTIM.address(SHOP))
    frame = frame_of(mac, "02:00:00:00:00:77", "10.1.0.77", target)
    return struct.pack("!II", 1 << 27, SHOP.vni << 8) + frame


async def assert_lost(lab: Lab, sock: socket.socket, data: bytes, version: int) -> None:
    async with Listener(place(lab, VICTIM)) as listener:
        with suppress(PermissionError):
            sock.sendto(data, (str(address(SECOND, version)), VXLAN_PORT))
        send_udp(place(lab, WEB[0]), VICTIM.address(SHOP), b"as it should")
        assert await listener.first() == b"as it should"


async def test_a_box_on_the_lan_sends_to_the_port_only_as_itself(
    tmp_path: Path, version: int
) -> None:
    async with two_hosts(tmp_path, version) as lab:
        on_lan, second = lab.hosts[0].sandbox("box"), lab.hosts[1].namespace
        with socket_of(second, version) as other, socket_of(on_lan, version) as sock:
            other.bind(("", 99))
            sock.sendto(b"known", (str(address(SECOND, version)), 99))
            assert other.recv(9) == b"known"
            sock.sendto(b"not refused", (str(address(SECOND, version)), VXLAN_PORT))
        with socket_of(on_lan, version) as sock:
            if version == 4:
                sock.setsockopt(socket.SOL_IP, socket.IP_TRANSPARENT, 1)
            else:  # which takes no capability
                sock.setsockopt(socket.IPPROTO_IPV6, IPV6_FREEBIND, 1)
            sock.bind((str(address(FIRST, version)), 0))
            for _ in range(2):
                await assert_lost(lab, sock, packet(lab), version)
