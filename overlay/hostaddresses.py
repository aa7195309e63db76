"""The addresses and routes that this host already uses, on its interfaces, bridges and VPNs.

Sync. A network of ours with the same ones would cut its containers off from them. Routes of all
tables count, since a VPN may have its own (WireGuard, Tailscale). Left out is what is ours, and
what leads everywhere: a default route, or the two halves that a VPN lays over it.
"""

from __future__ import annotations

import re
import socket
import time
from collections.abc import Iterator
from dataclasses import dataclass, replace
from ipaddress import ip_network
from itertools import count
from socket import AF_INET6

from overlay import netlink
from overlay.naming import Naming
from overlay.netlink import RTA_DST, RTA_OIF, RTM_GETROUTE, RTMSG, RTN_LOCAL, Table
from overlay.resources import HOST, InterfaceAddress
from overlay.rtnetlink import NetlinkSocket, attribute, attributes, number
from overlay.topology import IPAddress, IPNetwork

#: Shorter prefixes lead everywhere. The largest private network is a /8.
LENGTH_MIN = 8
#: This host itself, its links, multicast and what is reserved: no network has these addresses.
SPECIAL = tuple(map(ip_network, ("127.0.0.0/8", "169.254.0.0/16", "224.0.0.0/3")))
#: Routes to public addresses that count. A router, a block list or a split tunnel has up to a
#: million, and hardly any user gives such addresses to containers.
PUBLIC_ROUTES_MAX = 200
#: And those to private ones. Each takes a kilobyte here.
PRIVATE_ROUTES_MAX = 5000
#: A destination in 10/8, 100.64/10, 172.16/12 or 192.168/16, found without taking the route apart.
_TO_PRIVATE = re.compile(
    re.escape(attribute(netlink.RTA_DST, bytes(4))[:4])
    + rb"(?:\x0a|\x64[\x40-\x7f]|\xac[\x10-\x1f]|\xc0\xa8)"
)


@dataclass(frozen=True, slots=True)
class HostPrefix:
    """Addresses that this host has, or reaches, by *interface*; "" for a route without one.

    *is_link*: they are on the interface's link, not behind a router.
    """

    subnet: IPNetwork
    interface: str
    is_link: bool = True

    def __str__(self) -> str:
        return f"{self.subnet} ({self.interface})" if self.interface else str(self.subnet)


def read_host_prefixes(naming: Naming) -> frozenset[HostPrefix]:
    """Look at the network namespace of the calling thread. Raises OSError."""
    with NetlinkSocket() as sock:
        return frozenset(found for found in _read(sock, naming) if _is_place(found.subnet))


def read_own_subnet(naming: Naming) -> IPNetwork | None:
    """Return the subnet of our bridge to the sandboxes; None if this host has none now."""
    with NetlinkSocket() as sock:
        links = netlink.read_links(sock, HOST)
        own = links.get(naming.gateway_link)
        if own is not None and netlink.is_ours(own, HOST, naming):
            for index, length, address, _ in netlink.read_addresses(sock):
                if index == own.index and length < address.max_prefixlen:
                    return ip_network((address, length), strict=False)
    return None


def read_links_ipv6(naming: Naming) -> frozenset[HostPrefix]:
    """Return the IPv6 subnets in which this host has an address."""
    with NetlinkSocket() as sock:
        names = links_of_others(sock, naming)
        return frozenset(
            HostPrefix(ip_network((address, length), strict=False), names[index])
            for index, length, address, _ in netlink.read_addresses(sock, AF_INET6)
            if index in names
        )


def read_ipv6_beside(address: IPAddress) -> IPAddress | None:
    """Return an IPv6 address of the interface that has *address*, of IPv4."""
    with NetlinkSocket() as sock:
        indexes = {index for index, _, own, _ in netlink.read_addresses(sock) if own == address}
        found = [row for row in netlink.read_addresses(sock, AF_INET6) if row[0] in indexes]
        # One with a subnet comes first: a floating IP has none, and may go at any time.
        return min(found, key=lambda row: row[1] == row[2].max_prefixlen)[2] if found else None


def links_of_others(sock: NetlinkSocket, naming: Naming) -> dict[int, str]:
    """Ours are left out unread, by their alias as in is_ours(): each container has one."""
    kind = attribute(netlink.IFLA_IFALIAS, b"")[2:]
    ours, lasting = kind + naming.alias.encode(), kind + naming.lasting.encode()
    links = netlink.read_links(sock, HOST, lambda link: ours not in link or lasting in link)
    return {link.index: link.name for link in links.values()}


def _read(sock: NetlinkSocket, naming: Naming) -> Iterator[HostPrefix]:
    names = links_of_others(sock, naming)
    for index, length, address, other in netlink.read_addresses(sock):
        if index in names:
            yield HostPrefix(ip_network((other, length), strict=False), names[index])
            if address != other:
                yield HostPrefix(ip_network(address), names[index])
    names[0] = ""
    public, private = count(), count()

    def counts(route: bytes) -> bool:
        if _TO_PRIVATE.search(route):
            return next(private) < PRIVATE_ROUTES_MAX
        return next(public) < PUBLIC_ROUTES_MAX

    for index, destination, is_link in netlink.read_routes(sock, counts):
        if index in names:
            yield HostPrefix(destination, names[index], is_link)


def _is_place(subnet: IPNetwork) -> bool:
    special = any(subnet.overlaps(other) for other in SPECIAL if other.version == subnet.version)
    return subnet.prefixlen >= LENGTH_MIN and not special


# Which of the host's addresses have lost their route in the table `local`. Sync.
#
# The kernel makes that route with the address, and never again. Without it the address is still
# listed, but the host takes no packet for it.


#: Seconds before each look. A new IPv6 address gets its route from a worker of the kernel.
PAUSES = (0.0, 0.01, 0.05, 0.2)


def mark_lost(sock: NetlinkSocket, table: Table) -> Table:
    """Return *table* with such addresses marked, so that they are made again."""
    links = table.links
    lost = {r for r in table.resources if type(r) is InterfaceAddress and links[r.link].settings.up}
    for pause in PAUSES:
        time.sleep(pause)  # noqa: TID251 (in a worker thread)
        routes = read_local_routes(sock)
        lost = {one for one in lost if (one.address.packed, links[one.link].index) not in routes}
        if all(one.address.version == 4 for one in lost):
            break
    marked = {replace(one, has_route=False) for one in lost}
    return replace(table, resources=table.resources - lost | marked) if lost else table


def read_local_routes(sock: NetlinkSocket) -> set[tuple[bytes | None, int]]:
    """Return of each its packed address and the index of its link."""
    found = (
        attributes(body[RTMSG.size :])
        for family in (socket.AF_INET, socket.AF_INET6)
        for body in sock.dump(RTM_GETROUTE, RTMSG.pack(family, 0, 0, 0, 0, 0, 0, RTN_LOCAL, 0))
        if RTMSG.unpack_from(body)[7] == RTN_LOCAL  # a kernel before 4.20 does not filter
    )
    return {(route.get(RTA_DST), number(route.get(RTA_OIF))) for route in found}
