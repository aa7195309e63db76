"""Interfaces on one of the host's (macvlan, ipvlan, VLAN, a bridge's port), to netlink and back.

Pure but for knows().
"""

from __future__ import annotations

import errno
import sys
from collections.abc import Mapping
from dataclasses import replace

from overlay.naming import Naming, derived_mac
from overlay.netlink import (
    IFLA_IFNAME,
    IFLA_INFO_DATA,
    IFLA_INFO_KIND,
    IFLA_IPVLAN_FLAGS,
    IFLA_LINK,
    IFLA_LINKINFO,
    IFLA_NET_NS_FD,
    IFLA_SUBLINK_MODE,
    Link,
    Table,
    is_ours,
)
from overlay.netlinkwrites import apply_port, apply_settings, new_link, new_pair
from overlay.resources import HOST, PortSettings, Sublink
from overlay.rtnetlink import Message, NetlinkSocket, attribute, nested, text, u32

#: linux/if_link.h: what each kind can be, as Docker's options name it, and the kernel's number for
#: it. With `bridge`, and with all of ipvlan's, those on one parent reach each other; the host they
#: do not.
MODES: Mapping[str, Mapping[str, int]] = {
    "macvlan": {"private": 1, "vepa": 2, "bridge": 4, "passthru": 8},
    "ipvlan": {"l2": 0, "l3": 1, "l3s": 2},
}
#: With one of these, those on an ipvlan reach each other not at all, or only by the LAN's switch.
FLAGS = {"": 0, "private": 1, "vepa": 2}
#: A VLAN of the parent's wire (802.1Q): its mode is its number.
VLAN = "vlan"
#: A pair whose other end is a port of the parent. Private ones do not reach each other.
VETH = "veth"
_SIZES = {"macvlan": 4, "ipvlan": 2, VLAN: 2}


def create_sublink(
    resource: Sublink, index: int, parent_index: int, namespace_descriptor: int
) -> Message:
    """Born in its namespace, on the wire of a link in that of the socket that asks."""
    number = int(resource.mode) if resource.kind == VLAN else MODES[resource.kind][resource.mode]
    data = [attribute(IFLA_SUBLINK_MODE, number.to_bytes(_SIZES[resource.kind], sys.byteorder))]
    if resource.kind == "ipvlan":  # also none: the parent keeps the last one that it was given
        data.append(attribute(IFLA_IPVLAN_FLAGS, FLAGS[resource.flag].to_bytes(2, sys.byteorder)))
    return new_link(
        index,
        text(IFLA_IFNAME, resource.name),
        u32(IFLA_LINK, parent_index),
        u32(IFLA_NET_NS_FD, namespace_descriptor),
        nested(
            IFLA_LINKINFO,
            text(IFLA_INFO_KIND, resource.kind),
            nested(IFLA_INFO_DATA, *data),
        ),
    )


def plug_in(
    resource: Sublink, index: int, port_index: int, bridge: Link, descriptor: int, naming: Naming
) -> list[Message]:
    """Make the veth *resource* in the namespace of *descriptor*, with a port on *bridge*.

    The port has no alias of ours: it goes with the other end.
    """
    words = resource.namespace, resource.name, resource.parent
    name = naming.plug("/".join(words))
    # A bridge takes the lowest MAC and the least MTU of its ports, and must keep what it has.
    mac = f"fe{derived_mac(*words)[2:]}"
    settings = replace(bridge.settings, name=name, mac=mac, up=True)
    port = PortSettings(
        namespace=HOST, name=name, learning=True, flood=True, isolated=True, locked=None
    )
    return [
        new_pair(port_index, name, index, resource.name, descriptor),
        apply_settings(settings, port_index, bridge.index),
        *([apply_port(port, port_index)] if resource.mode == "private" else ()),
    ]


def alias_of(resource: Sublink, naming: Naming) -> str:
    """It names the parent, which the kernel gives as a number of another namespace."""
    if resource.kind == VETH:  # with an @ it would be read as the first end of a Veth
        return f"{naming.alias}{VETH} {resource.mode} {resource.parent}"
    return f"{naming.alias}{resource.kind}@{resource.parent}"


def read_sublink(
    namespace: str, link: Link, naming: Naming, host: Table | None = None
) -> Sublink | None:
    """Return what *link* is if it is one of ours. *host* has its links, if they were read."""
    if link.kind == VETH and link.alias.startswith(f"{naming.alias}{VETH} "):
        mode, _, parent = link.alias.partition(" ")[2].partition(" ")
        # A bridge that was made again has lost its ports.
        ends = (one for one in host.links.values() if one.index == link.peer_index) if host else ()
        bridge = next((end.settings.master for end in ends), parent)
        return Sublink(namespace, link.name, bridge, VETH, mode)
    if link.kind not in _SIZES or not is_ours(link, namespace, naming):
        return None
    modes = {number: name for name, number in MODES.get(link.kind, {}).items()}
    if link.kind == VLAN:
        modes = {link.mode: str(link.mode)}
    parent = link.alias.rpartition("@")[2]
    flag = next((name for name, number in FLAGS.items() if number == link.flag), "?")
    return Sublink(namespace, link.name, parent, link.kind, modes.get(link.mode, "?"), flag)


def knows(kind: str) -> bool:
    """Whether the kernel can make interfaces of *kind*; loads its module if there is one."""
    with NetlinkSocket() as sock:
        # Without a parent none is made, and only of a kind that is not known it says so.
        request = new_link(0, nested(IFLA_LINKINFO, text(IFLA_INFO_KIND, kind)))
        (error,) = sock.execute([request])
    return error is None or error.errno != errno.EOPNOTSUPP
