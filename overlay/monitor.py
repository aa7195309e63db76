"""Listens to netlink for changes that other programs make to our objects on the host.

A firewall that is loaded again (`nft flush ruleset`, firewalld, ufw) takes our table with it, and a
Docker that starts shuts the way for others. Published ports must not be dead until the next look.
A first firewall may ask for the state of packets that were not tracked before.
Nor may packets be too large until then, when one of the host's own interfaces gets another MTU, nor
containers be off their LAN, when its interface is plugged in again.

Sync, but for waiting. The sockets stay in the namespace that their thread was in when it made them.
"""

from __future__ import annotations

import ctypes
import errno
import socket
import struct
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from ipaddress import ip_address
from typing import NamedTuple

import trio

from overlay.dockeruser import BRIDGE_CHAINS, CHAIN, TABLES
from overlay.faults import Faults
from overlay.naming import Naming
from overlay.netlink import (
    FRA_PROTOCOL,
    IFADDR,
    IFINFO,
    IFLA_ADDRESS,
    IFLA_IFALIAS,
    IFLA_MTU,
    NDA_DST,
    NDMSG,
    NUD_PERMANENT,
    PROTOCOL,
    RTA_DST,
    RTA_OIF,
    RTM_DELNEIGH,
    RTM_NEWNEIGH,
    RTMSG,
    RTPROT_KERNEL,
    read_links,
)
from overlay.plan import Create, Delete, Operation
from overlay.resources import HOST, Neighbour, Resource, Route, Veth
from overlay.rtnetlink import (
    NETFILTER,
    RECEIVE_BYTES,
    ROUTE,
    NetlinkSocket,
    attributes,
    number,
    string,
)
from overlay.topology import IPAddress

# linux/rtnetlink.h: groups as a mask (RTMGRP_*, and RTNLGRP_IPV4_RULE), and kinds of messages
LINKS, NEIGHBOURS, ADDRESSES, ROUTES, RULES = 0x1, 0x4, 0x10, 0x40, 0x80
ADDRESSES_6, ROUTES_6 = 0x100, 0x400
SETTINGS, SETTINGS_6 = 1 << 23, 1 << 24  # RTNLGRP_IPV4_NETCONF and IPV6
RTM_NEWLINK, RTM_DELLINK, RTM_DELADDR, RTM_DELROUTE, RTM_DELRULE = 16, 17, 21, 25, 33
IFLA_IFNAME = 3
IFF_UP = 0x1
ROUTE_GROUPS = LINKS | ADDRESSES | ROUTES | RULES | ADDRESSES_6 | ROUTES_6 | SETTINGS | SETTINGS_6
# linux/netconf.h: of all interfaces, and whether the host forwards
RTM_NEWNETCONF, NETCONFA_IFINDEX, NETCONFA_FORWARDING = 80, 1, 2
ALL_INTERFACES = 0xFFFFFFFF
# linux/netfilter/nfnetlink.h, nf_tables.h: the table's name is the first attribute of everything
NFNLGRP_NFTABLES = 7
NFNL_SUBSYS_NFTABLES = 10
NFT_MSG_NEWTABLE, NFT_MSG_DELTABLE, NFT_MSG_NEWCHAIN, NFT_MSG_NEWRULE = 0, 2, 3, 6
#: NFT_MSG_DELTABLE, DELCHAIN, DELRULE, DELSET, DELSETELEM
DELETIONS = (2, 5, 8, 11, 14)
TABLE, RULE_CHAIN, CHAIN_NAME = 1, 2, 3
# asm/socket.h, linux/filter.h: instructions of classic BPF
SO_ATTACH_FILTER = 26
LOAD_32, LOAD_16, IF_EQUAL, IF_ANY_BIT, KEEP_BYTES = 0x20, 0x28, 0x15, 0x45, 0x06

#: Read from a socket at a time, so that a flood of changes does not hold the event loop.
#: More than its buffer holds by default.
DATAGRAMS_MAX = 1024

_HEADER = struct.Struct("=IHHII")


@dataclass(frozen=True, slots=True)
class Told:
    """Whether rules of ours were changed, and whether links, addresses or routes.

    *deleted*: a link of ours is gone. *neighbours* were removed, each a link and an address.
    """

    rules: bool
    others: bool
    deleted: bool = False
    neighbours: frozenset[tuple[str, IPAddress]] = frozenset()

    def lost_neighbour(self, wanted: Iterable[Iterable[Resource]]) -> bool:
        """Whether one of them is still *wanted*: the others we have removed ourselves."""
        return bool(self.neighbours) and any(
            type(one) is Neighbour and (one.link, one.address) in self.neighbours
            for part in wanted
            for one in part
        )


class OwnChanges(NamedTuple):
    """What we have done to the host ourselves: links by their names, routes by where they led."""

    made_links: frozenset[str] = frozenset()
    removed_links: frozenset[str] = frozenset()
    removed_routes: frozenset[bytes] = frozenset()

    @classmethod
    def by(cls, operations: Iterable[Operation]) -> OwnChanges:
        """Not what was made again: that may have been lost once more."""
        links: dict[type, set[str]] = {Create: set(), Delete: set()}
        routes: dict[type, set[bytes]] = {Create: set(), Delete: set()}
        for one in operations:
            match one.resource:
                case Veth(peer_namespace=namespace, peer_name=name) if namespace == HOST:
                    links[type(one)].add(name)
                case Route(namespace, _, to) if namespace == HOST and to.num_addresses == 1:
                    routes[type(one)].add(to.network_address.packed)
        return cls(
            made_links=frozenset(links[Create] - links[Delete]),
            removed_links=frozenset(links[Delete] - links[Create]),
            removed_routes=frozenset(routes[Delete] - routes[Create]),
        )


NOTHING = OwnChanges()


class _Link(NamedTuple):
    name: str
    mtu_bytes: int
    mac: str
    alias: str


class Monitor:
    """What the kernel has told since it was read last. Raises OSError if it will not."""

    def __init__(self, naming: Naming, is_parent: Callable[[str], bool] = lambda _: False) -> None:
        """*is_parent* tells by its name whether a network is on an interface of the host."""
        self._is_parent = is_parent
        self._naming = naming
        self._faults = Faults()
        self._own = NOTHING
        self._rising: set[int] = set()  # links that we have made, until they are up
        with ExitStack() as stack:
            self._sockets = tuple(
                stack.enter_context(subscribed(protocol, groups))
                for protocol, groups in (
                    (ROUTE, ROUTE_GROUPS | NEIGHBOURS),
                    (NETFILTER, 1 << (NFNLGRP_NFTABLES - 1)),
                )
            )
            with suppress(OSError):  # without the filter it costs more, and works the same
                _ignore_arp(self._sockets[0])
            with NetlinkSocket() as sock:
                links = read_links(sock, HOST)
            self._links = {
                link.index: _Link(name, link.settings.mtu_bytes, link.settings.mac, link.alias)
                for name, link in links.items()
            }
            self._stack = stack.pop_all()

    def __enter__(self) -> Monitor:
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    async def wait(self) -> None:
        """Return when there is something to read."""
        async with trio.open_nursery() as nursery:

            async def wait_for(sock: socket.socket) -> None:
                await trio.lowlevel.wait_readable(sock)
                nursery.cancel_scope.cancel()

            for sock in self._sockets:
                nursery.start_soon(wait_for, sock)

    def read(self, own: OwnChanges = NOTHING) -> Told:
        """Return what of ours was changed, but for our *own* changes.

        Of a flood, the rest is left for the next call.
        """
        self._own = own
        self._rising.clear()
        rules = others = deleted = False
        neighbours: set[tuple[str, IPAddress]] = set()
        for sock in self._sockets:
            for kind, body in messages(sock):
                if sock.proto == NETFILTER:  # also what was lost there
                    rules = rules or self._counts(kind, body)  # a map's elements come one by one
                elif kind == RTM_NEWNEIGH:
                    neighbours.update(self._removed_neighbour(body))
                elif self._counts(kind, body):
                    others, deleted = True, deleted or kind == RTM_DELLINK
        return Told(rules=rules, others=others, deleted=deleted, neighbours=frozenset(neighbours))

    def _removed_neighbour(self, body: bytes) -> Iterator[tuple[str, IPAddress]]:
        family, index, state, _, _ = NDMSG.unpack_from(body)
        if family not in (socket.AF_INET, socket.AF_INET6) or state & NUD_PERMANENT:
            return
        if index in self._links and self._may_be_ours(index):
            yield self._links[index].name, ip_address(attributes(body[NDMSG.size :])[NDA_DST])

    def _counts(self, kind: int, body: bytes) -> bool:
        try:
            return self._concerns(kind, body)
        except Exception as exc:
            self._faults.reason_of(exc, "a notice")
            return True  # it may be about something of ours

    def _concerns(self, kind: int, body: bytes) -> bool:
        if kind < 0:
            return True  # more was told than was kept
        if kind >> 8 == NFNL_SUBSYS_NFTABLES:
            return self._concerns_rules(kind & 0xFF, body)
        if kind in (RTM_NEWLINK, RTM_DELLINK):
            return self._concerns_link(kind, body)
        if kind == RTM_DELADDR:
            return self._may_be_ours(IFADDR.unpack_from(body)[4])
        if kind == RTM_NEWNETCONF:  # `sysctl --system` may set what a file says
            found = attributes(body[4:])
            is_of_all = number(found.get(NETCONFA_IFINDEX)) == ALL_INTERFACES
            return is_of_all and found.get(NETCONFA_FORWARDING) == bytes(4)
        if kind == RTM_DELROUTE and body[5] in (RTPROT_KERNEL, PROTOCOL):
            found = attributes(body[RTMSG.size :])
            if body[5] == RTPROT_KERNEL:  # it came with an address
                return self._may_be_ours(number(found.get(RTA_OIF)))
            link = self._links.get(number(found.get(RTA_OIF)))
            went_along = link is not None and link.name in self._own.removed_links
            return not went_along and found.get(RTA_DST) not in self._own.removed_routes
        return kind == RTM_DELRULE and number(attributes(body[12:]).get(FRA_PROTOCOL)) == PROTOCOL

    def _may_be_ours(self, index: int) -> bool:
        """The notice of a link that is not known was lost."""
        link = self._links.get(index)
        if link is not None and link.name in self._own.removed_links:
            return False
        if link is None or link.name.startswith(f"{self._naming.prefix}-"):
            return True
        return link.alias == self._naming.second_end  # its user has named it

    def _concerns_link(self, kind: int, body: bytes) -> bool:
        family, _, index, flags, _ = IFINFO.unpack_from(body)
        if family == socket.AF_BRIDGE:
            return False  # of its being a port: the link itself stays
        found = attributes(body[IFINFO.size :])
        mac = found.get(IFLA_ADDRESS, b"").hex(":")
        name, alias = string(found.get(IFLA_IFNAME)), string(found.get(IFLA_IFALIAS))
        now = _Link(name, number(found.get(IFLA_MTU)), mac, alias)
        is_new = index not in self._links
        before = self._links.setdefault(index, now)
        is_ours = self._may_be_ours(index)
        if kind == RTM_DELLINK:
            del self._links[index]
            return is_ours
        self._links[index] = now
        if name in self._own.made_links and (is_new or index in self._rising):
            # Until then it has nothing to lose, and we set all of it as we bring it up.
            (self._rising.discard if flags & IFF_UP else self._rising.add)(index)
            return False
        if is_ours:
            return now != before or not flags & IFF_UP
        has_come = is_new or name != before.name  # udev renames an interface a moment later
        return now.mtu_bytes != before.mtu_bytes or (has_come and self._is_parent(name))

    def _concerns_rules(self, kind: int, body: bytes) -> bool:
        found = attributes(body[4:])
        table = string(found.get(TABLE))
        if table == self._naming.prefix:
            return kind in DELETIONS
        if kind in (NFT_MSG_NEWTABLE, NFT_MSG_DELTABLE):
            return True  # a firewall, perhaps the first or the last (underlay.vxlan_rules)
        if table not in {name.split()[1] for name in TABLES}:
            return False
        named = {string(found.get(RULE_CHAIN)), string(found.get(CHAIN_NAME))}
        if named.intersection(BRIDGE_CHAINS):  # a network of Docker's comes or goes
            return kind in (NFT_MSG_NEWRULE, *DELETIONS)
        return CHAIN in named and kind in (NFT_MSG_NEWCHAIN, *DELETIONS)


def _ignore_arp(sock: socket.socket) -> None:
    """Have the kernel tell only of neighbours that a program removes: ARP never rests on a LAN.

    Such a one is first marked as failed, in that program's name. The notice of its deletion says
    neither who did that nor that it was permanent.
    """
    steps = (  # what, how many steps to skip if so and if not, and a value
        (LOAD_16, 0, 0, 4),  # the kind
        (IF_EQUAL, 6, 0, socket.htons(RTM_DELNEIGH)),
        (IF_EQUAL, 0, 4, socket.htons(RTM_NEWNEIGH)),
        (LOAD_32, 0, 0, 12),  # the program that asked; 0: the kernel
        (IF_EQUAL, 3, 0, 0),
        (LOAD_16, 0, 0, _HEADER.size + 8),  # the state
        (IF_ANY_BIT, 1, 0, socket.htons(NUD_PERMANENT)),
        (KEEP_BYTES, 0, 0, 0xFFFFFFFF),
        (KEEP_BYTES, 0, 0, 0),
    )
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
    program = struct.pack("HP", len(steps), ctypes.addressof(code))
    sock.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, program)


def tells_of_loss(sock: socket.socket, link: str) -> bool:
    """Read *sock*; return whether *link* is gone or down, or has lost an address or a route."""
    harmed, is_unsure = set(), False
    for kind, body in messages(sock):
        if kind == RTM_NEWLINK and not IFINFO.unpack_from(body)[3] & IFF_UP:
            harmed.add(IFINFO.unpack_from(body)[2])
        elif kind == RTM_DELADDR:
            harmed.add(IFADDR.unpack_from(body)[4])
        elif kind == RTM_DELROUTE:
            harmed.add(number(attributes(body[RTMSG.size :]).get(RTA_OIF)))
        is_unsure |= kind < 0
    try:
        return is_unsure or socket.if_nametoindex(link) in harmed
    except OSError:
        return True


def subscribed(protocol: int, groups: int) -> socket.socket:
    kind = socket.SOCK_RAW | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK
    sock = socket.socket(socket.AF_NETLINK, kind, protocol)
    try:
        sock.bind((0, groups))
    except BaseException:
        sock.close()
        raise
    return sock


def messages(sock: socket.socket) -> Iterator[tuple[int, bytes]]:
    """What *sock* was told: kinds and bodies; -1 where something was lost."""
    for _ in range(DATAGRAMS_MAX):
        try:
            data, (sender, _) = sock.recvfrom(RECEIVE_BYTES)
        except BlockingIOError:
            return
        except OSError as exc:
            if exc.errno != errno.ENOBUFS:
                raise
            yield -1, b""
            continue
        if sender:
            continue  # not the kernel: any program with CAP_NET_ADMIN there may write to a group
        offset = 0
        while offset + _HEADER.size <= len(data):
            length, kind, *_ = _HEADER.unpack_from(data, offset)
            if length < _HEADER.size:
                break
            yield kind, data[offset + _HEADER.size : offset + length]
            offset += (length + 3) & ~3
