"""Resources as the netlink messages that make, change and remove them."""

from __future__ import annotations

import ipaddress
import socket
import struct

from overlay.naming import Naming, derived_mac
from overlay.netlink import (
    FR_ACT_TO_TBL,
    FRA_FWMARK,
    FRA_FWMASK,
    FRA_PRIORITY,
    FRA_PROTOCOL,
    FRA_TABLE,
    IFA_ADDRESS,
    IFA_BROADCAST,
    IFA_CACHEINFO,
    IFA_F_NODAD,
    IFA_F_NOPREFIXROUTE,
    IFA_FLAGS,
    IFA_LOCAL,
    IFADDR,
    IFF_UP,
    IFINFO,
    IFLA_ADDRESS,
    IFLA_BR_MCAST_SNOOPING,
    IFLA_BRPORT_BCAST_FLOOD,
    IFLA_BRPORT_ISOLATED,
    IFLA_BRPORT_LEARNING,
    IFLA_BRPORT_LOCKED,
    IFLA_BRPORT_UNICAST_FLOOD,
    IFLA_GROUP,
    IFLA_IFALIAS,
    IFLA_IFNAME,
    IFLA_INFO_DATA,
    IFLA_INFO_KIND,
    IFLA_INFO_SLAVE_DATA,
    IFLA_INFO_SLAVE_KIND,
    IFLA_LINKINFO,
    IFLA_MASTER,
    IFLA_MTU,
    IFLA_NET_NS_FD,
    IFLA_VXLAN_ID,
    IFLA_VXLAN_LEARNING,
    IFLA_VXLAN_LOCAL,
    IFLA_VXLAN_LOCAL6,
    IFLA_VXLAN_PORT,
    IFLA_VXLAN_PORT_RANGE,
    IFLA_VXLAN_PROXY,
    IFLA_VXLAN_UDP_CSUM,
    NDA_DST,
    NDA_LLADDR,
    NDMSG,
    NTF_MASTER,
    NTF_SELF,
    NUD_NOARP,
    NUD_PERMANENT,
    PROTOCOL,
    RT_SCOPE_LINK,
    RT_SCOPE_UNIVERSE,
    RT_TABLE_UNSPEC,
    RTA_DST,
    RTA_GATEWAY,
    RTA_METRICS,
    RTA_OIF,
    RTA_PREFSRC,
    RTA_TABLE,
    RTAX_MTU,
    RTM_DELADDR,
    RTM_DELLINK,
    RTM_DELNEIGH,
    RTM_DELROUTE,
    RTM_DELRULE,
    RTM_NEWADDR,
    RTM_NEWLINK,
    RTM_NEWNEIGH,
    RTM_NEWROUTE,
    RTM_NEWRULE,
    RTMSG,
    RTN_UNICAST,
    RTNH_F_ONLINK,
    RULE,
    RULE_PRIORITY,
    VETH_INFO_PEER,
    family_of,
)
from overlay.resources import (
    EVERYBODY,
    HOST,
    Bridge,
    FdbEntry,
    InterfaceAddress,
    LinkSettings,
    Neighbour,
    PortEntry,
    PortSettings,
    Route,
    Rule,
    Veth,
    Vxlan,
)
from overlay.rtnetlink import (
    NLM_F_APPEND,
    NLM_F_CREATE,
    NLM_F_EXCL,
    NLM_F_REPLACE,
    Message,
    attribute,
    nested,
    text,
    u8,
    u32,
)
from overlay.topology import IPAddress, packed_mac

#: From which ports VXLAN's packets come, without the last: enough to spread them over links and
#: queues. With all ports each connection of a task would be two more flows for both hosts to track.
VXLAN_SOURCE_PORTS = (49152, 49216)

# A link is made with an index of the caller's choice, so that its alias can be set in the same
# batch: no crash leaves a link of ours without it, and where the name is taken, no link has the
# index, so that no other program's link is given our alias.


def create_bridge(resource: Bridge, index: int, naming: Naming) -> list[Message]:
    return [
        new_link(
            index,
            text(IFLA_IFNAME, resource.name),
            nested(
                IFLA_LINKINFO,
                text(IFLA_INFO_KIND, "bridge"),
                # Multicast goes to every local port; snooping queries would get no answer.
                nested(IFLA_INFO_DATA, u8(IFLA_BR_MCAST_SNOOPING, 0)),
            ),
        ),
        set_alias(index, f"{naming.alias}bridge"),
    ]


def create_vxlan(resource: Vxlan, index: int, namespace_descriptor: int) -> Message:
    """Born in the other namespace, with its UDP socket in that of the socket that asks."""
    local = resource.local
    data = nested(
        IFLA_INFO_DATA,
        u32(IFLA_VXLAN_ID, resource.vni),
        attribute(IFLA_VXLAN_LOCAL if local.version == 4 else IFLA_VXLAN_LOCAL6, local.packed),
        attribute(IFLA_VXLAN_PORT, resource.port.to_bytes(2, "big")),
        attribute(IFLA_VXLAN_PORT_RANGE, struct.pack("!HH", *VXLAN_SOURCE_PORTS)),
        u8(IFLA_VXLAN_LEARNING, resource.learning),
        u8(IFLA_VXLAN_PROXY, resource.proxy),
        u8(IFLA_VXLAN_UDP_CSUM, resource.checksums),
    )
    return new_link(
        index,
        text(IFLA_IFNAME, resource.name),
        u32(IFLA_NET_NS_FD, namespace_descriptor),
        nested(IFLA_LINKINFO, text(IFLA_INFO_KIND, "vxlan"), data),
    )


def create_veth(
    resource: Veth, index: int, peer_index: int, peer_descriptor: int, naming: Naming
) -> list[Message]:
    """The second end is born in its namespace; its alias is set there by the caller."""
    # The host's udev replaces a random MAC, perhaps after we have set ours.
    mac = derived_mac(HOST, resource.peer_name) if resource.peer_namespace == HOST else ""
    return [
        new_pair(index, resource.name, peer_index, resource.peer_name, peer_descriptor, mac),
        set_alias(index, f"{naming.alias}{resource.peer_name}@{resource.peer_namespace}"),
    ]


def new_pair(
    index: int, name: str, peer_index: int, peer: str, peer_descriptor: int, mac: str = ""
) -> Message:
    """Make a veth whose end *peer*, with *mac*, is in the namespace of *peer_descriptor*."""
    inner = (
        IFINFO.pack(socket.AF_UNSPEC, 0, peer_index, 0, 0),
        text(IFLA_IFNAME, peer),
        u32(IFLA_NET_NS_FD, peer_descriptor),
        attribute(IFLA_ADDRESS, packed_mac(mac)) if mac else b"",
    )
    data = nested(IFLA_INFO_DATA, nested(VETH_INFO_PEER, *inner))
    kind = nested(IFLA_LINKINFO, text(IFLA_INFO_KIND, "veth"), data)
    return new_link(index, text(IFLA_IFNAME, name), kind)


def set_alias(index: int, alias: str) -> Message:
    body = IFINFO.pack(socket.AF_UNSPEC, 0, index, 0, 0)
    return Message(RTM_NEWLINK, 0, body + text(IFLA_IFALIAS, alias))


def delete_link(name: str) -> Message:
    body = IFINFO.pack(socket.AF_UNSPEC, 0, 0, 0, 0)
    return Message(RTM_DELLINK, 0, body + text(IFLA_IFNAME, name))


def set_group(name: str, group: int) -> Message:
    body = IFINFO.pack(socket.AF_UNSPEC, 0, 0, 0, 0)
    return Message(RTM_NEWLINK, 0, body + text(IFLA_IFNAME, name) + u32(IFLA_GROUP, group))


def delete_group(group: int) -> Message:
    """Delete every link in *group*."""
    body = IFINFO.pack(socket.AF_UNSPEC, 0, 0, 0, 0)
    return Message(RTM_DELLINK, 0, body + u32(IFLA_GROUP, group))


def apply_settings(resource: LinkSettings, index: int, master_index: int) -> Message:
    flags = IFF_UP if resource.up else 0
    parts = [
        IFINFO.pack(socket.AF_UNSPEC, 0, index, flags, IFF_UP),
        u32(IFLA_MTU, resource.mtu_bytes),
        u32(IFLA_MASTER, master_index),
    ]
    if resource.name != "lo" and resource.mac:  # else it has no address to set
        parts.append(attribute(IFLA_ADDRESS, packed_mac(resource.mac)))
    return Message(RTM_NEWLINK, 0, b"".join(parts))


def apply_port(resource: PortSettings, index: int) -> Message:
    data = [
        u8(IFLA_BRPORT_LEARNING, resource.learning),
        u8(IFLA_BRPORT_UNICAST_FLOOD, resource.flood),
        u8(IFLA_BRPORT_ISOLATED, resource.isolated),
        u8(IFLA_BRPORT_BCAST_FLOOD, resource.broadcast),
    ]
    if resource.locked is not None:
        data.append(u8(IFLA_BRPORT_LOCKED, resource.locked))
    slave = nested(
        IFLA_LINKINFO, text(IFLA_INFO_SLAVE_KIND, "bridge"), nested(IFLA_INFO_SLAVE_DATA, *data)
    )
    return Message(RTM_NEWLINK, 0, IFINFO.pack(socket.AF_UNSPEC, 0, index, 0, 0) + slave)


#: The lifetimes of an address that is valid for ever, and deprecated.
_NEVER_PREFERRED = attribute(IFA_CACHEINFO, struct.pack("=4I", 0, 0xFFFFFFFF, 0, 0))


def address_request(resource: InterfaceAddress, index: int, *, create: bool) -> Message:
    address, length = resource.address, resource.shown_length or resource.prefix_length
    # Else it is tentative for a moment, in which no route can have it as its source.
    flags = IFA_F_NODAD if address.version == 6 else 0
    body = IFADDR.pack(family_of(address), length, flags, RT_SCOPE_UNIVERSE, index)
    body += attribute(IFA_LOCAL, address.packed) + attribute(IFA_ADDRESS, address.packed)
    if not create:
        return Message(RTM_DELADDR, 0, body)
    if resource.shown_length:
        body += u32(IFA_FLAGS, flags | IFA_F_NOPREFIXROUTE)
    if address.version == 4 and length < 31:
        # The kernel gives none by itself, and programs that search their LAN ask for it.
        subnet = ipaddress.ip_network((address.packed, length), strict=False)
        body += attribute(IFA_BROADCAST, subnet.broadcast_address.packed)
    if address.version == 6 and address.is_link_local:
        # Programs go on sending from the kernel's own, the only one that other hosts know. It may
        # be that very one, which our flag then makes ours.
        return Message(RTM_NEWADDR, NLM_F_CREATE | NLM_F_REPLACE, body + _NEVER_PREFERRED)
    if resource.deprecated:
        body += _NEVER_PREFERRED
    return Message(RTM_NEWADDR, NLM_F_CREATE | NLM_F_EXCL, body)


def route_request(resource: Route, index: int, *, create: bool) -> Message:
    destination, is_direct = resource.destination, resource.gateway.is_unspecified
    body = RTMSG.pack(
        family_of(resource.gateway),
        destination.prefixlen,
        0,
        0,
        RT_TABLE_UNSPEC,
        PROTOCOL,
        RT_SCOPE_LINK if is_direct else RT_SCOPE_UNIVERSE,
        RTN_UNICAST,
        0 if is_direct or resource.is_in_subnet else RTNH_F_ONLINK,
    )
    addresses = {
        RTA_DST: destination.network_address if destination.prefixlen else None,
        RTA_GATEWAY: None if is_direct else resource.gateway,
        RTA_PREFSRC: resource.source,
    }
    body += b"".join(attribute(kind, a.packed) for kind, a in addresses.items() if a)
    body += (u32(RTA_OIF, index) if index else b"") + u32(RTA_TABLE, resource.table)
    if resource.mtu_bytes:
        body += nested(RTA_METRICS, u32(RTAX_MTU, resource.mtu_bytes))
    if create:
        return Message(RTM_NEWROUTE, NLM_F_CREATE | NLM_F_REPLACE, body)
    return Message(RTM_DELROUTE, 0, body)


def rule_request(resource: Rule, *, create: bool) -> Message:
    family = socket.AF_INET if resource.version == 4 else socket.AF_INET6
    body = RULE.pack(family, 0, 0, 0, RT_TABLE_UNSPEC, 0, 0, FR_ACT_TO_TBL, 0)
    body += u32(FRA_PRIORITY, RULE_PRIORITY) + u32(FRA_FWMARK, resource.mark)
    body += u32(FRA_FWMASK, 0xFFFFFFFF) + u32(FRA_TABLE, resource.table)
    body += u8(FRA_PROTOCOL, PROTOCOL)
    if create:
        return Message(RTM_NEWRULE, NLM_F_CREATE | NLM_F_EXCL, body)
    return Message(RTM_DELRULE, 0, body)


def entry_request(resource: FdbEntry | PortEntry, index: int, *, create: bool) -> Message:
    # NOARP is what `bridge fdb` calls static. A bridge's permanent entry is for the bridge
    # itself; a VXLAN device's is one that does not age.
    remote = isinstance(resource, FdbEntry)
    state, flags = (NUD_PERMANENT, NTF_SELF) if remote else (NUD_NOARP, NTF_MASTER)
    body = NDMSG.pack(socket.AF_BRIDGE, index, state, flags, 0)
    body += attribute(NDA_LLADDR, packed_mac(resource.mac))
    if isinstance(resource, FdbEntry):
        body += attribute(NDA_DST, resource.remote.packed)
    if create:
        how = NLM_F_APPEND if resource.mac == EVERYBODY else NLM_F_REPLACE
        return Message(RTM_NEWNEIGH, NLM_F_CREATE | how, body)
    return Message(RTM_DELNEIGH, 0, body)


def neighbour_request(resource: Neighbour, index: int, *, create: bool) -> Message:
    body = NDMSG.pack(family_of(resource.address), index, NUD_PERMANENT, 0, 0)
    body += attribute(NDA_DST, resource.address.packed)
    body += attribute(NDA_LLADDR, packed_mac(resource.mac))
    if create:
        return Message(RTM_NEWNEIGH, NLM_F_CREATE | NLM_F_REPLACE, body)
    return Message(RTM_DELNEIGH, 0, body)


def forget_neighbour(address: IPAddress, index: int) -> Message:
    """Drop what ARP found out about *address*, if anything."""
    body = NDMSG.pack(family_of(address), index, 0, 0, 0) + attribute(NDA_DST, address.packed)
    return Message(RTM_DELNEIGH, 0, body)


def new_link(index: int, *parts: bytes) -> Message:
    body = IFINFO.pack(socket.AF_UNSPEC, 0, index, 0, 0) + b"".join(parts)
    return Message(RTM_NEWLINK, NLM_F_CREATE | NLM_F_EXCL, body)
