"""The host on its internal networks: it and their members reach each other, and no more. Pure.

The gateway's link would not do. There only its MAC tells one sandbox from another, and a kernel
that cannot lock ports would let it out under another's. So the host has an interface on each such
bridge (hostlinks.py), from and to which it forwards nothing. The sandboxes need nothing for that.
"""

from __future__ import annotations

from collections.abc import Iterator

from overlay.hostlinks import name_of
from overlay.naming import Naming
from overlay.tables import FAMILY, Chain
from overlay.topology import Topology


def has_ipv6(topology: Topology) -> bool:
    return any(a.version == 6 for network in topology.networks for a in network.internal_addresses)


def chains(topology: Topology, names: Naming, version: int) -> Iterator[Chain]:
    """For the host's table: members get to its address on their network, whatever their routes."""
    networks = [network for network in topology.networks if network.internal_addresses]
    if not networks:
        return
    family = FAMILY[version]
    links = [f'"{name}"' for name in (names.internal_links, *(n.link for n in networks)) if name]
    allowed = [
        f'iifname "{name_of(network, names)}" '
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
    elsewhere = " ".join(f"iifname != {link}" for link in links)
    yield Chain(
        "internal_arrived",
        (f"{elsewhere} accept", vxlan, *allowed, "drop"),
        "type filter hook prerouting priority raw",
    )
    # Published ports are at that address, too, and lead to the containers of other networks.
    yield Chain(
        "internal_input",
        tuple(f"iifname {link} ct direction original ct status dnat drop" for link in links),
        "type filter hook input priority filter",
    )
    yield Chain(
        "internal_forward",
        tuple(f"{side} {link} drop" for link in links for side in ("iifname", "oifname")),
        "type filter hook forward priority filter",
    )
