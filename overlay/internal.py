"""The host on its internal networks: it and their members reach each other, and no more. Pure.

The gateway's link would not do. There only its MAC tells one sandbox from another, and a kernel
that cannot lock ports would let it out under another's. So the host has an interface on each such
bridge, from and to which it forwards nothing. The sandboxes need nothing for that.
"""

from __future__ import annotations

from collections.abc import Iterator
from ipaddress import ip_network

from overlay import naming, wiring
from overlay.naming import Naming
from overlay.resources import HOST, InterfaceAddress, Neighbour, Resource, Route
from overlay.tables import FAMILY, Chain
from overlay.topology import Network, Topology


def host_link(
    topology: Topology, network: Network, names: Naming, table: int, mtu_bytes: int
) -> Iterator[Resource]:
    """The host's interface on *network*, if it has an address there.

    Routes lead to single members, so that the subnet hides no more of a LAN than it must.
    """
    own = {address.version: address for address in network.internal_addresses}
    if not own:
        return
    bridge, link = naming.overlay_namespace(network.id), names.internal_link(network.id)
    mac = naming.derived_mac(HOST, link)
    yield from wiring.pair(bridge, naming.HOST_PORT, HOST, link, mac, mtu_bytes, has_ipv6=6 in own)
    yield wiring.answers_all(HOST, link)
    for address in own.values():
        yield InterfaceAddress(HOST, link, address, address.max_prefixlen)
    there = (a for s in topology.sandboxes for a in s.attachments if a.network == network.id)
    macs = {address: a.mac for a in there for address in (a.address, a.address_ipv6) if address}
    for address, mac in macs.items():
        if source := own.get(address.version):
            yield Route(HOST, table, ip_network(address), type(address)(0), link, source)
            # What ARP finds would outlive the member, and the next one may have another MAC.
            yield Neighbour(HOST, link, address, mac)


def has_ipv6(topology: Topology) -> bool:
    return any(a.version == 6 for network in topology.networks for a in network.internal_addresses)


def chains(topology: Topology, names: Naming, version: int) -> Iterator[Chain]:
    """For the host's table: members get to its address on their network, whatever their routes."""
    networks = [network for network in topology.networks if network.internal_addresses]
    if not networks:
        return
    family, links = FAMILY[version], f'"{names.internal_links}"'
    allowed = [
        f'iifname "{names.internal_link(network.id)}" '
        f"{family} saddr {subnet} {family} daddr {address} accept"
        for network in networks
        for address in network.internal_addresses
        for subnet in network.subnets
        if address.version == subnet.version == version
    ]
    if version == 6:
        allowed.append("icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept")
    # The subnet may hold another host's address, under which frames get into any overlay.
    vxlan = f"udp dport {topology.underlay.port} drop"
    yield Chain(
        "internal_arrived",
        (f"iifname != {links} accept", vxlan, *allowed, "drop"),
        "type filter hook prerouting priority raw",
    )
    # Published ports are at that address, too, and lead to the containers of other networks.
    yield Chain(
        "internal_input",
        (f"iifname {links} ct direction original ct status dnat drop",),
        "type filter hook input priority filter",
    )
    yield Chain(
        "internal_forward",
        (f"iifname {links} drop", f"oifname {links} drop"),
        "type filter hook forward priority filter",
    )
