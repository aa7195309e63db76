"""A floating IP on one of the host's network interfaces: find its LAN, probe, lease, announce.

Sync; each function raises OSError. The address is added with a lifetime, as a DHCP client does it,
so the kernel removes it if the daemon dies. It has no prefix route, and the kernel never chooses
it as a source address: an IPv4 one has the scope of the host, and an IPv6 one is deprecated.
"""

from __future__ import annotations

import errno
import socket
import struct
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import IPv6Address, ip_network

from overlay import arp, netlink
from overlay.hostaddresses import links_of_others
from overlay.naming import Naming
from overlay.netlink import IFA_F_NODAD, IFA_F_NOPREFIXROUTE, IFADDR, IFINFO
from overlay.rtnetlink import (
    NLM_F_CREATE,
    NLM_F_REPLACE,
    Message,
    NetlinkError,
    NetlinkSocket,
    attribute,
    text,
    u32,
)
from overlay.topology import IPAddress

IFA_LABEL, RT_SCOPE_HOST = 3, 254
IFA_F_DEPRECATED, IFA_F_PERMANENT = 0x20, 0x80
IFF_BROADCAST, IFF_NOARP = 0x2, 0x80
NEIGHBOUR_SOLICITATION, SOURCE_MAC = 135, 1
SOLICITED_NODES = IPv6Address("ff02::1:ff00:0").packed[:13]
#: Requests of one probe: a single one may get lost.
REQUESTS = 3


@dataclass(frozen=True, slots=True)
class Place:
    """The network interface whose LAN a floating IP belongs to."""

    index: int
    name: str
    has_carrier: bool
    is_leased: bool  # the interface has the address from lease()
    is_taken: bool  # the host has it in another way, or it is the subnet's or its broadcast address


def find_places(addresses: Iterable[IPAddress], naming: Naming) -> dict[IPAddress, Place]:
    """Return the places of those *addresses* that are in a subnet of one of the host's LANs."""
    places = {}
    with NetlinkSocket() as sock:
        names = links_of_others(sock, naming)
        present = [
            row
            for family in (socket.AF_INET, socket.AF_INET6)
            for row in netlink.each_address(sock, family, link_local=False)
        ]
        subnets = [
            (index, ip_network((own, length), strict=False)) for index, length, own, _, _ in present
        ]
        # An address from DHCPv6 has no prefix: only a route says what is on the link (RFC 5942).
        routes = netlink.read_routes(sock, family=socket.AF_INET6)
        subnets += [(index, net) for index, net, is_link in routes if is_link and net.prefixlen]
        for address in addresses:
            same = [row for row in present if row[2] == address]
            leased = {
                index for index, length, own, _, flags in same if _is_lease(own, length, flags)
            }
            found = []
            for index, subnet in subnets:
                if index not in names or subnet.num_addresses == 1 or address not in subnet:
                    continue
                request = Message(netlink.RTM_GETLINK, 0, IFINFO.pack(0, 0, index, 0, 0))
                flags = IFINFO.unpack_from(sock.ask(request))[3]
                if flags & (IFF_BROADCAST | IFF_NOARP) == IFF_BROADCAST:  # not a tunnel
                    is_edge = address in (subnet.network_address, subnet.broadcast_address)
                    has_carrier = bool(flags & netlink.IFF_LOWER_UP)
                    is_taken = is_edge or len(same) > len(leased)
                    found.append(Place(index, names[index], has_carrier, index in leased, is_taken))
            if found:
                places[address] = max(found, key=lambda one: (one.has_carrier, one.is_leased))
    return places


def _is_lease(address: IPAddress, length: int, flags: int) -> bool:
    marks = IFA_F_DEPRECATED | IFA_F_NOPREFIXROUTE
    return length == address.max_prefixlen and flags & (marks | IFA_F_PERMANENT) == marks


def lease(address: IPAddress, place: Place, seconds: int) -> None:
    """Add the address, or renew it. The kernel removes it after so many *seconds*."""
    body = _address_message(address, place)
    body += u32(netlink.IFA_FLAGS, IFA_F_NOPREFIXROUTE | IFA_F_NODAD * (address.version == 6))
    body += attribute(netlink.IFA_CACHEINFO, struct.pack("=4I", 0, seconds, 0, 0))
    if address.version == 4:
        # With a label of its own it is never the answer to "the address of eth0" (SIOCGIFADDR).
        body += text(IFA_LABEL, f"{place.name[:11]}:vip")
    with NetlinkSocket() as sock:
        sock.request(Message(netlink.RTM_NEWADDR, NLM_F_CREATE | NLM_F_REPLACE, body))


def release(address: IPAddress, place: Place) -> None:
    """Remove the address, if the interface still has it."""
    with NetlinkSocket() as sock:
        try:
            sock.request(Message(netlink.RTM_DELADDR, 0, _address_message(address, place)))
        except NetlinkError as exc:
            if exc.errno not in (errno.EADDRNOTAVAIL, errno.ENODEV, errno.ENXIO):
                raise


def _address_message(address: IPAddress, place: Place) -> bytes:
    family, packed = netlink.family_of(address), address.packed
    head = IFADDR.pack(family, address.max_prefixlen, 0, RT_SCOPE_HOST, place.index)
    return head + attribute(netlink.IFA_LOCAL, packed) + attribute(netlink.IFA_ADDRESS, packed)


def announce(address: IPAddress, place: Place) -> None:
    """Tell the LAN that the address is at this interface."""
    with socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as wire:
        wire.bind((place.name, 0))
        mac = wire.getsockname()[4]
        if isinstance(address, IPv6Address):
            arp.advertise(place.name, address, mac)
        else:  # some devices heed only requests, and others only replies
            wire.sendto(arp.request(mac, address, address), arp.to(place.name))
            wire.sendto(arp.gratuitous_reply(mac, address), arp.to(place.name))


def probe(address: IPAddress, place: Place, seconds: float) -> str:
    """Return the MAC of another machine that answers at the address within *seconds*, or ""."""
    with socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM) as wire:
        wire.bind((place.name, arp.ETH_P_ARP if address.version == 4 else 0))
        mac = wire.getsockname()[4]
        if address.version == 4:
            # Without a sender's address it changes no machine's cache (RFC 5227, section 2.1.1).
            request, to = arp.request(mac, type(address)(0), address), arp.to(place.name)

            def sender_of(got: bytes) -> str:
                # A host answers for its addresses on all of its interfaces that are on the LAN.
                is_answer = arp.is_reply_of(got, address) and got[8:14] not in _own_macs()
                return got[8:14].hex(":") if is_answer else ""

            return _ask(wire, request, to, sender_of, seconds)
    with socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6) as sock:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, place.name.encode())
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_LOOP, 0)
        head = struct.pack("!B7x", NEIGHBOUR_SOLICITATION)
        request = head + address.packed + bytes([SOURCE_MAC, 1]) + mac
        group = str(IPv6Address(SOLICITED_NODES + address.packed[13:]))

        def advertiser_of(got: bytes) -> str:
            is_answer = (
                got[:1] == bytes([arp.NEIGHBOUR_ADVERTISEMENT]) and got[8:24] == address.packed
            )
            return (got[26:32].hex(":") or "unknown") if is_answer and got[26:32] != mac else ""

        return _ask(sock, request, (group, 0, 0, place.index), advertiser_of, seconds)


def _own_macs() -> set[bytes]:
    macs = set()
    for _, name in socket.if_nameindex():
        with suppress(OSError), socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM) as wire:
            wire.bind((name, 0))
            macs.add(wire.getsockname()[4])
    return macs


def _ask(
    sock: socket.socket,
    request: bytes,
    to: tuple[object, ...],
    sender_of: Callable[[bytes], str],
    seconds: float,
) -> str:
    for _ in range(REQUESTS):
        sock.settimeout(seconds)
        sock.sendto(request, to)
        until = time.monotonic() + seconds / REQUESTS
        with suppress(TimeoutError):
            while (left := until - time.monotonic()) > 0:
                sock.settimeout(left)
                if sender := sender_of(sock.recv(128)):
                    return sender
    return ""
