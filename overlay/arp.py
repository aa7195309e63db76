"""Announces an address to a LAN or a bridge, with gratuitous ARP or a neighbour advertisement."""

from __future__ import annotations

import socket
import struct
from collections.abc import Iterator, Mapping
from functools import partial
from ipaddress import IPv4Address, IPv6Address
from pathlib import Path
from typing import TypeAlias

import trio

from overlay.fdthread import apart, own_descriptors
from overlay.lans import ROUTED_MODES
from overlay.netns import run_in_netns
from overlay.topology import Attachment, IPAddress, NetworkId, SandboxId, Topology, packed_mac

ETH_P_IP, ETH_P_ARP = 0x0800, 0x0806
BROADCAST = "ff:ff:ff:ff:ff:ff"
_REQUEST, _REPLY = (struct.pack("!HHBBH", 1, ETH_P_IP, 6, 4, kind) for kind in (1, 2))


def request(mac: bytes, sender: IPAddress, wanted: IPAddress) -> bytes:
    """One for the sender's own address announces it (RFC 5227, section 2.3)."""
    return _REQUEST + mac + sender.packed + bytes(6) + wanted.packed


def gratuitous_reply(mac: bytes, address: IPAddress) -> bytes:
    """RFC 5944, section 4.6."""
    return _REPLY + 2 * (mac + address.packed)


def is_reply_of(packet: bytes, address: IPAddress) -> bool:
    return packet.startswith(_REPLY) and packet[14:18] == address.packed


def to(link: str, mac: str = BROADCAST) -> tuple[str, int, int, int, bytes]:
    """Return the address at which a packet socket reaches *mac*."""
    return link, ETH_P_ARP, 0, 0, packed_mac(mac)


# Telling a LAN, or the sandboxes on a bridge, where an address is now.
#
# A task that moves to another host may keep its address. The LAN's machines and switches would go
# on sending to the old place until their entries expire, which takes minutes.


NEIGHBOUR_ADVERTISEMENT, OVERRIDE, TARGET_MAC = 136, 0x20, 2
ALL_NODES = "ff02::1"
#: Announcements after the first, and seconds between two. One may get lost, or be overtaken by the
#: last of the task that had the address before.
REPEATS, PAUSE = 3, 2.0

#: An interface, and the MACs of other endpoints with its address. A host that was down starts its
#: tasks again before it hears that they were replaced: when they go, the LAN is told once more.
OnLan: TypeAlias = tuple[SandboxId, Attachment, frozenset[str]]


class Announcer:
    """Announces each interface of the sandboxes in *directory* when it has come, and again."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        #: How often each is still to be announced; it is not there before the first time.
        self._left: dict[OnLan, int] = {}
        self._wake = trio.Event()

    async def follow(self, topology: Topology) -> None:
        """The kernel has *topology* now."""
        wanted = set(on_lans(topology))
        self._left = {one: left for one, left in self._left.items() if one in wanted}
        for one in wanted - self._left.keys():
            if await self._announce(one):  # else again with the next topology, or the next look
                self._left[one] = REPEATS
                self._wake.set()

    async def run(self) -> None:
        """Repeat until cancelled."""
        while True:
            await self._wake.wait()
            self._wake = trio.Event()
            while any(self._left.values()):
                await trio.sleep(PAUSE)
                for one in list(self._left):
                    if self._left.get(one):
                        self._left[one] -= 1
                        await self._announce(one)

    async def _announce(self, one: OnLan) -> bool:
        """False: its interface is missing, or down."""
        sandbox, attachment, _ = one
        work = partial(announce, attachment)
        try:
            await trio.to_thread.run_sync(run_in_netns, self._directory / sandbox, work)
        except OSError, RuntimeError:  # the latter: no thread is to be had
            return False
        return True


def on_lans(topology: Topology) -> Iterator[OnLan]:
    """Yield the interfaces that the machines of a LAN find by asking their neighbours."""
    lans = {n.id for n in topology.networks if n.parent and n.mode not in ROUTED_MODES}
    if not lans:
        return
    macs: dict[tuple[NetworkId, IPAddress], set[str]] = {}
    for endpoint in topology.endpoints:
        if endpoint.network in lans:
            macs.setdefault((endpoint.network, endpoint.address), set()).add(endpoint.mac)
    for sandbox in topology.sandboxes:
        for one in sandbox.attachments:
            if one.network in lans:
                others = macs.get((one.network, one.address), set()) - {one.mac}
                yield sandbox.id, one, frozenset(others)


def announce(attachment: Attachment) -> None:
    """Do so from the namespace that the calling thread is in. Sync. Raises OSError."""
    with socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as wire:
        wire.bind((attachment.interface, 0))
        mac = wire.getsockname()[4]  # with ipvlan it is the host's
        for address in filter(None, (attachment.address, attachment.address_ipv6)):
            if isinstance(address, IPv4Address):
                wire.sendto(request(mac, address, address), to(attachment.interface))
            else:
                advertise(attachment.interface, address, mac)


@apart
def announce_for(macs: Mapping[IPAddress, str], link: str) -> None:
    """Announce others' IPv4 addresses on *link* of the calling thread's namespace. Raises OSError.

    As replies: the owner of an address would take a request from it for a martian packet.
    """
    wire = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
    own_descriptors().later.push(wire)  # the kernel takes 12 ms to close it
    for address, mac in macs.items():
        wire.sendto(gratuitous_reply(packed_mac(mac), address), to(link))


def advertise(interface: str, address: IPv6Address, mac: bytes) -> None:
    """An advertisement that was not asked for (RFC 4861, section 7.2.6); the kernel sums it."""
    head = struct.pack("!BBHB3x", NEIGHBOUR_ADVERTISEMENT, 0, 0, OVERRIDE)
    message = head + address.packed + bytes([TARGET_MAC, 1]) + mac
    kind = socket.SOCK_RAW | socket.SOCK_NONBLOCK
    with socket.socket(socket.AF_INET6, kind, socket.IPPROTO_ICMPV6) as sock:
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
        sock.sendto(message, (ALL_NODES, 0, 0, socket.if_nametoindex(interface)))
