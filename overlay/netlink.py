"""The kernel's netlink attributes, and resources read from them; netlinkwrites.py writes them.

Sync; the socket says in which namespace. Reading returns only what is ours:

- a link whose alias begins with ours (in a namespace of our bridges every link: no other program
  makes any there);
- addresses and set neighbours of such links, the static entries of such bridges and VXLAN devices;
- routes and rules that carry our protocol number.

The alias of a veth's first end names the second, `swl:<interface>@<namespace>`, so that a pair
can be told from two halves that only have the right names.
"""

from __future__ import annotations

import ipaddress
import socket
import struct
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Address

from overlay import shaping
from overlay.naming import Naming, holds_bridge, is_return_mark
from overlay.resources import (
    HOST,
    Bridge,
    FdbEntry,
    InterfaceAddress,
    LinkSettings,
    Neighbour,
    PortEntry,
    PortSettings,
    Resource,
    Route,
    Rule,
    Shaper,
    Veth,
    Vxlan,
)
from overlay.rtnetlink import (
    Attributes,
    Keep,
    Message,
    NetlinkSocket,
    attributes,
    number,
    string,
    text,
    u32,
)
from overlay.topology import IPAddress, IPNetwork

#: Who made a route or a rule (RTA_PROTOCOL, FRA_PROTOCOL): a number that rt_protos leaves free.
PROTOCOL = 83
#: Before the main table's rule (32766), after the local table's (0).
RULE_PRIORITY = 83

# linux/rtnetlink.h
RTM_NEWLINK, RTM_DELLINK, RTM_GETLINK = 16, 17, 18
RTM_NEWADDR, RTM_DELADDR, RTM_GETADDR = 20, 21, 22
RTM_NEWROUTE, RTM_DELROUTE, RTM_GETROUTE = 24, 25, 26
RTM_NEWNEIGH, RTM_DELNEIGH, RTM_GETNEIGH = 28, 29, 30
RTM_NEWRULE, RTM_DELRULE, RTM_GETRULE = 32, 33, 34
RTN_UNICAST, RTN_LOCAL, RTN_BROADCAST, RTN_ANYCAST, RTN_MULTICAST = 1, 2, 3, 4, 5
RT_SCOPE_UNIVERSE, RT_SCOPE_LINK = 0, 253
RTNH_F_ONLINK = 4
RTPROT_KERNEL = 2
RTA_DST, RTA_OIF, RTA_GATEWAY, RTA_PREFSRC, RTA_METRICS, RTA_TABLE = 1, 4, 5, 7, 8, 15
RTAX_MTU = 2
RT_TABLE_UNSPEC = 0
RTEXT_FILTER_SKIP_STATS = 1 << 3
# linux/if_link.h, linux/if.h, linux/veth.h
IFLA_ADDRESS, IFLA_IFNAME, IFLA_MTU, IFLA_LINK, IFLA_QDISC, IFLA_MASTER = 1, 3, 4, 5, 6, 10
IFLA_LINKINFO, IFLA_IFALIAS, IFLA_GROUP, IFLA_NET_NS_FD, IFLA_EXT_MASK = 18, 20, 27, 28, 29
IFLA_INFO_KIND, IFLA_INFO_DATA, IFLA_INFO_SLAVE_KIND, IFLA_INFO_SLAVE_DATA = 1, 2, 4, 5
IFLA_BR_MCAST_SNOOPING = 23
IFLA_BRPORT_LEARNING, IFLA_BRPORT_UNICAST_FLOOD = 8, 9
IFLA_BRPORT_BCAST_FLOOD, IFLA_BRPORT_ISOLATED, IFLA_BRPORT_LOCKED = 30, 33, 39
IFLA_VXLAN_ID, IFLA_VXLAN_LOCAL, IFLA_VXLAN_LEARNING, IFLA_VXLAN_UDP_CSUM = 1, 4, 7, 18
IFLA_VXLAN_PORT_RANGE, IFLA_VXLAN_PROXY, IFLA_VXLAN_PORT, IFLA_VXLAN_LOCAL6 = 10, 11, 15, 17
VETH_INFO_PEER = IFLA_SUBLINK_MODE = 1
IFLA_IPVLAN_FLAGS = 2
IFF_UP, IFF_LOWER_UP = 1, 1 << 16
# linux/if_addr.h, linux/neighbour.h, linux/fib_rules.h
IFA_ADDRESS, IFA_LOCAL, IFA_BROADCAST, IFA_CACHEINFO, IFA_FLAGS = 1, 2, 4, 6, 8
IFA_F_NODAD, IFA_F_NOPREFIXROUTE = 2, 0x200
NDA_DST, NDA_LLADDR, NDA_MASTER = 1, 2, 9
NUD_NOARP, NUD_PERMANENT = 0x40, 0x80
NTF_SELF, NTF_MASTER = 0x02, 0x04
FRA_PRIORITY, FRA_FWMARK, FRA_TABLE, FRA_FWMASK, FRA_PROTOCOL = 6, 10, 15, 16, 21
FR_ACT_TO_TBL = 1

_FAMILIES = socket.AF_INET, socket.AF_INET6
IFINFO = struct.Struct("=BxHiII")  # family, type, index, flags, change
IFADDR = struct.Struct("=BBBBi")  # family, prefix length, flags, scope, index
RTMSG = struct.Struct("=BBBBBBBBI")  # family, dst, src, tos, table, protocol, scope, type, flags
NDMSG = struct.Struct("=BxxxiHBB")  # family, index, state, flags, type
RULE = struct.Struct("=BBBBBBBBI")  # family, dst, src, tos, table, -, -, action, flags


@dataclass(frozen=True, slots=True)
class Link:
    """An interface as the kernel describes it, ours or not."""

    index: int
    name: str
    kind: str
    alias: str
    settings: LinkSettings
    port: PortSettings | None
    peer_index: int
    vxlan: Vxlan | None
    qdisc: str  # the kind of what queues its frames
    mode: int = 0  # of one on another's wire (sublinks.py)
    flag: int = 0  # of an ipvlan


@dataclass(frozen=True, slots=True)
class Table:
    """What is ours in one namespace, and all links there by name."""

    links: Mapping[str, Link]
    resources: frozenset[Resource]


def read(sock: NetlinkSocket, namespace: str, naming: Naming) -> Table:
    """Return what is ours in the namespace of *sock*. Of veths, see pair(); sublinks.py."""
    links = read_links(sock, namespace)
    ours = {link.index: link for link in links.values() if is_ours(link, namespace, naming)}
    found: set[Resource] = set()
    for link in ours.values():
        found.add(link.settings)
        if link.port:
            found.add(link.port)
        if link.vxlan:
            found.add(link.vxlan)
        if link.kind == "bridge":
            found.add(Bridge(namespace, link.name))
    if any(link.qdisc == shaping.KIND for link in ours.values()):
        rates = shaping.read(sock)
        found |= {Shaper(namespace, ours[i].name, r) for i, r in rates.items() if i in ours}
    if holds_bridge(namespace):
        found |= _read_entries(sock, namespace, ours)
        found |= _read_neighbours(sock, namespace, ours)
        return Table(links, frozenset(found))
    if namespace != HOST and "lo" in links:
        found.add(links["lo"].settings)
    found |= _read_addresses(sock, namespace, ours)
    routes = _read_routes(sock, namespace, {link.index: link.name for link in links.values()})
    found |= routes
    # A sandbox has neighbours of ours only where its answers go back to the entry hosts.
    back = {route.link for route in routes if is_return_mark(route.table)}
    if fixed := {i: link for i, link in ours.items() if namespace == HOST or link.name in back}:
        found |= _read_neighbours(sock, namespace, fixed)
    found |= _read_rules(sock, namespace)
    return Table(links, frozenset(found))


def read_links(sock: NetlinkSocket, namespace: str, keep: Keep | None = None) -> dict[str, Link]:
    body = IFINFO.pack(socket.AF_UNSPEC, 0, 0, 0, 0) + u32(IFLA_EXT_MASK, RTEXT_FILTER_SKIP_STATS)
    dumped = sock.dump(RTM_GETLINK, body, keep)
    raw = [(IFINFO.unpack_from(b), attributes(b[IFINFO.size :])) for b in dumped]
    names = {index: string(found.get(IFLA_IFNAME)) for (_, _, index, _, _), found in raw}
    return {
        names[index]: _link(namespace, index, flags, found, names)
        for (_, _, index, flags, _), found in raw
    }


def find_link(sock: NetlinkSocket, namespace: str, name: str) -> Link:
    """Return the link called *name*, its master unnamed.

    Raises:
        NetlinkError: ENODEV, there is none.
    """
    body = IFINFO.pack(socket.AF_UNSPEC, 0, 0, 0, 0) + text(IFLA_IFNAME, name)
    skip = u32(IFLA_EXT_MASK, RTEXT_FILTER_SKIP_STATS)
    answer = sock.ask(Message(RTM_GETLINK, 0, body + skip))
    _, _, index, flags, _ = IFINFO.unpack_from(answer)
    return _link(namespace, index, flags, attributes(answer[IFINFO.size :]), {index: name})


def mtu_bytes_of(sock: NetlinkSocket, address: IPAddress) -> int | None:
    """Return the MTU of the interface that has *address*, None if none has."""
    for body in sock.dump(RTM_GETADDR, IFADDR.pack(family_of(address), 0, 0, 0, 0)):
        index = IFADDR.unpack_from(body)[4]
        values = attributes(body[IFADDR.size :])
        if (values.get(IFA_LOCAL) or values.get(IFA_ADDRESS)) == address.packed:
            links = read_links(sock, HOST).values()
            return next((link.settings.mtu_bytes for link in links if link.index == index), None)
    return None


def has_carrier(sock: NetlinkSocket, index: int) -> bool:
    """Whether the link has a signal on its cable, or an access point. Raises NetlinkError."""
    answer = sock.ask(Message(RTM_GETLINK, 0, IFINFO.pack(socket.AF_UNSPEC, 0, index, 0, 0)))
    return bool(IFINFO.unpack_from(answer)[3] & IFF_LOWER_UP)


def read_addresses(
    sock: NetlinkSocket, family: int = socket.AF_INET, *, link_local: bool = False
) -> Iterator[tuple[int, int, IPAddress, IPAddress]]:
    """Return of each address its link's index, its prefix length, itself and the other end.

    On a link of more than two the other end is the address itself. The IPv6 ones that mean
    something on their link only are left out; with *link_local* only the kernel's own, which lack
    the flag that we set.
    """
    return (found[:4] for found in each_address(sock, family, link_local=link_local))


def each_address(
    sock: NetlinkSocket, family: int, *, link_local: bool
) -> Iterator[tuple[int, int, IPAddress, IPAddress, int]]:
    """The same with its flags."""
    for body in sock.dump(RTM_GETADDR, IFADDR.pack(family, 0, 0, 0, 0)):
        found, length, flags, scope, index = IFADDR.unpack_from(body)
        if found != family:
            continue  # a kernel without IPv6 answers with what it has
        is_given = link_local and scope == RT_SCOPE_LINK and flags & IFA_F_NODAD
        if family == socket.AF_INET6 and scope != RT_SCOPE_UNIVERSE and not is_given:
            continue
        values = attributes(body[IFADDR.size :])
        local = values.get(IFA_LOCAL) or values.get(IFA_ADDRESS)
        if local:
            other = _address(values.get(IFA_ADDRESS, local))
            yield index, length, _address(local), other, number(values.get(IFA_FLAGS))


def read_routes(
    sock: NetlinkSocket, keep: Keep | None = None, family: int = socket.AF_INET
) -> Iterator[tuple[int, IPNetwork, bool]]:
    """Return of each route, in any table, its link's index (0: none), its destination, and
    whether that is on the link. Not of those to this host itself, and of broadcasts."""
    anywhere = bytes(4 if family == socket.AF_INET else 16)
    for body in sock.dump(RTM_GETROUTE, RTMSG.pack(family, 0, 0, 0, 0, 0, 0, 0, 0), keep):
        found, length, _, _, _, _, _, kind, _ = RTMSG.unpack_from(body)
        if found != family or kind in (RTN_LOCAL, RTN_BROADCAST, RTN_ANYCAST, RTN_MULTICAST):
            continue
        values = attributes(body[RTMSG.size :])
        destination = ipaddress.ip_network((values.get(RTA_DST, anywhere), length))
        index = number(values.get(RTA_OIF))
        yield index, destination, bool(index) and RTA_GATEWAY not in values


def read_neighbours(sock: NetlinkSocket) -> Iterator[tuple[int, IPAddress, str, bool]]:
    """Return of each neighbour its link's index, its address and MAC, and whether it was set for
    good and not found out by ARP."""
    for wanted in _FAMILIES:
        for body in sock.dump(RTM_GETNEIGH, NDMSG.pack(wanted, 0, 0, 0, 0)):
            family, index, state, _, _ = NDMSG.unpack_from(body)
            if family != wanted:
                continue  # a kernel without IPv6 answers with what it has
            values = attributes(body[NDMSG.size :])
            yield (
                index,
                _address(values[NDA_DST]),
                _mac(values.get(NDA_LLADDR)),
                bool(state & NUD_PERMANENT),
            )


def is_ours(link: Link, namespace: str, naming: Naming) -> bool:
    """For the reconciler to keep or remove: a bridge that is to last is not."""
    is_marked = link.alias.startswith(naming.alias) and not link.alias.startswith(naming.lasting)
    return holds_bridge(namespace) or is_marked


def pair(namespace: str, link: Link, naming: Naming, tables: Mapping[str, Table]) -> Veth | None:
    """Return the veth whose first end *link* is; None if it is not a first end.

    A first end whose second is not where its alias says is another Veth, which no topology
    wants, so that it is deleted and made again. A namespace that is not in *tables* is
    believed to hold what it should.
    """
    if link.kind != "veth" or not is_ours(link, namespace, naming):
        return None
    peer_name, mark, peer_namespace = link.alias.removeprefix(naming.alias).partition("@")
    if not mark and (link.alias == naming.second_end or not holds_bridge(namespace)):
        return None
    lost = Veth(namespace, link.name, "?", "?")
    if not mark:
        return lost  # it lives with a bridge and says nothing of its other end: not finished
    if table := tables.get(peer_namespace):
        peer = table.links.get(peer_name)
        if peer is None or not is_ours(peer, peer_namespace, naming):
            return lost
        if (peer.index, link.index) != (link.peer_index, peer.peer_index):
            return lost
    return Veth(namespace, link.name, peer_namespace, peer_name)


def _link(
    namespace: str, index: int, flags: int, found: Attributes, names: Mapping[int, str]
) -> Link:
    name = names[index]
    info = attributes(found.get(IFLA_LINKINFO, b""))
    kind = string(info.get(IFLA_INFO_KIND))
    data = attributes(info.get(IFLA_INFO_DATA, b""))
    master = number(found.get(IFLA_MASTER))
    port = None
    if string(info.get(IFLA_INFO_SLAVE_KIND)) == "bridge":
        port = _port(namespace, name, attributes(info.get(IFLA_INFO_SLAVE_DATA, b"")))
    return Link(
        index=index,
        name=name,
        kind=kind,
        alias=string(found.get(IFLA_IFALIAS)),
        settings=LinkSettings(
            namespace=namespace,
            name=name,
            mac=_mac(found.get(IFLA_ADDRESS)) if kind not in ("ipvlan", "vlan") else "",
            mtu_bytes=number(found.get(IFLA_MTU)),
            # A master that is not there is one in another namespace, which ours never is.
            master=names.get(master, "?") if master else "",
            up=bool(flags & IFF_UP),
        ),
        port=port,
        peer_index=number(found.get(IFLA_LINK)),
        vxlan=_vxlan(namespace, name, data) if kind == "vxlan" else None,
        qdisc=string(found.get(IFLA_QDISC)),
        mode=number(data.get(IFLA_SUBLINK_MODE)),
        flag=number(data.get(IFLA_IPVLAN_FLAGS)) if kind == "ipvlan" else 0,
    )


def _port(namespace: str, name: str, data: Attributes) -> PortSettings:
    return PortSettings(
        namespace=namespace,
        name=name,
        learning=bool(number(data.get(IFLA_BRPORT_LEARNING))),
        flood=bool(number(data.get(IFLA_BRPORT_UNICAST_FLOOD))),
        isolated=bool(number(data.get(IFLA_BRPORT_ISOLATED))),
        locked=bool(number(data[IFLA_BRPORT_LOCKED])) if IFLA_BRPORT_LOCKED in data else None,
        broadcast=bool(number(data.get(IFLA_BRPORT_BCAST_FLOOD))),
    )


def _vxlan(namespace: str, name: str, data: Attributes) -> Vxlan:
    local = data.get(IFLA_VXLAN_LOCAL) or data.get(IFLA_VXLAN_LOCAL6) or bytes(4)
    return Vxlan(
        namespace,
        name,
        vni=number(data.get(IFLA_VXLAN_ID)),
        local=_address(local),
        port=int.from_bytes(data.get(IFLA_VXLAN_PORT, b""), "big"),
        learning=bool(number(data.get(IFLA_VXLAN_LEARNING))),
        proxy=bool(number(data.get(IFLA_VXLAN_PROXY))),
        checksums=bool(number(data.get(IFLA_VXLAN_UDP_CSUM))),
    )


def _read_addresses(sock: NetlinkSocket, namespace: str, ours: Mapping[int, Link]) -> set[Resource]:
    def has_route(link: Link, address: IPAddress, length: int) -> bool:
        # A sandbox that can remove it manages its own routes.
        if namespace != HOST or not link.settings.up or length == address.max_prefixlen:
            return True
        subnet = ipaddress.ip_network((address, length), strict=False).network_address.packed
        request = RTMSG.pack(family_of(address), 0, 0, 0, 0, RTPROT_KERNEL, 0, RTN_UNICAST, 0)
        # Not filtered by the link: that would fail if it has just been deleted.
        routes = (body for body in sock.dump(RTM_GETROUTE, request) if body[1] == length)
        found = (attributes(body[RTMSG.size :]) for body in routes)
        return (subnet, link.index) in ((r.get(RTA_DST), number(r.get(RTA_OIF))) for r in found)

    def resource(link: Link, address: IPAddress, length: int, flags: int) -> InterfaceAddress:
        alone, shown = _lengths_of(address, length, flags)
        routed = has_route(link, address, alone)
        return InterfaceAddress(namespace, link.name, address, alone, routed, shown)

    is_sandbox = namespace != HOST
    return {
        resource(ours[index], address, length, flags)
        for family in _FAMILIES
        for index, length, address, _, flags in each_address(sock, family, link_local=is_sandbox)
        if index in ours
    }


def _lengths_of(address: IPAddress, length: int, flags: int) -> tuple[int, int]:
    """Return the *prefix_length* and the *shown_length* of an InterfaceAddress in the kernel."""
    return (address.max_prefixlen, length) if flags & IFA_F_NOPREFIXROUTE else (length, 0)


def _read_routes(sock: NetlinkSocket, namespace: str, names: Mapping[int, str]) -> set[Route]:
    found: set[Route] = set()
    wanted = [RTMSG.pack(family, 0, 0, 0, 0, PROTOCOL, 0, 0, 0) for family in _FAMILIES]
    for body in (body for request in wanted for body in sock.dump(RTM_GETROUTE, request)):
        family, length, _, _, table, protocol, _, _, _ = RTMSG.unpack_from(body)
        if protocol != PROTOCOL:
            continue  # a kernel before 4.20 does not filter
        values = attributes(body[RTMSG.size :])
        gateway = _address(values.get(RTA_GATEWAY, bytes(4 if family == socket.AF_INET else 16)))
        destination = values.get(RTA_DST, bytes(len(gateway.packed)))
        found.add(
            Route(
                namespace,
                number(values.get(RTA_TABLE)) or table,
                ipaddress.ip_network((destination, length)),
                gateway,
                names.get(number(values.get(RTA_OIF)), ""),
                _address(values[RTA_PREFSRC]) if RTA_PREFSRC in values else None,
                number(attributes(values.get(RTA_METRICS, b"")).get(RTAX_MTU)),
            )
        )
    return found


def _read_rules(sock: NetlinkSocket, namespace: str) -> set[Resource]:
    found: set[Resource] = set()
    for body in sock.dump(RTM_GETRULE, RULE.pack(socket.AF_UNSPEC, 0, 0, 0, 0, 0, 0, 0, 0)):
        if body[0] not in _FAMILIES:
            continue  # of multicast
        values = attributes(body[RULE.size :])
        if number(values.get(FRA_PROTOCOL)) == PROTOCOL:
            mark, table = number(values.get(FRA_FWMARK)), number(values.get(FRA_TABLE))
            found.add(Rule(namespace, mark, table, 4 if body[0] == socket.AF_INET else 6))
    return found


def _read_entries(sock: NetlinkSocket, namespace: str, ours: Mapping[int, Link]) -> set[Resource]:
    found: set[Resource] = set()
    for body in sock.dump(RTM_GETNEIGH, NDMSG.pack(socket.AF_BRIDGE, 0, 0, 0, 0)):
        _, index, state, flags, _ = NDMSG.unpack_from(body)
        if index not in ours:
            continue
        values = attributes(body[NDMSG.size :])
        name, mac = ours[index].name, _mac(values.get(NDA_LLADDR))
        if flags & NTF_SELF and NDA_DST in values:
            found.add(FdbEntry(namespace, name, mac, _address(values[NDA_DST])))
        elif NDA_MASTER in values and state & NUD_NOARP:
            # Static. The bridge's entries for its ports' own MACs are permanent, and not ours.
            found.add(PortEntry(namespace, name, mac))
    return found


def _read_neighbours(
    sock: NetlinkSocket, namespace: str, ours: Mapping[int, Link]
) -> set[Resource]:
    return {
        Neighbour(namespace, ours[index].name, address, mac)
        for index, address, mac, is_permanent in read_neighbours(sock)
        if index in ours and is_permanent
    }


# Requests.


def family_of(address: IPAddress) -> int:
    return socket.AF_INET if address.version == 4 else socket.AF_INET6


def _address(packed: bytes) -> IPAddress:
    return IPv4Address(packed) if len(packed) == 4 else IPv6Address(packed)


def _mac(value: bytes | None) -> str:
    return (value or b"").hex(":")
