"""The rules for internal networks, whose members reach the host and each other, and no more. Pure.

The gateway's link would not do. There only its MAC tells one sandbox from another, and a kernel
that cannot lock ports would let it out under another's. So the host has an interface on each such
bridge (hostlinks.py), from and to which it forwards nothing. The sandboxes need nothing for that.
"""

from __future__ import annotations

from collections.abc import Iterator

from overlay.hostlinks import name_of
from overlay.naming import MARK_BASE, MARK_MASK, Naming
from overlay.resources import Route
from overlay.tables import FAMILY, Chain
from overlay.topology import IPNetwork, Topology

# Published ports of a sandbox that has no way out, being on internal networks alone.
#
# Clients keep their own addresses. The kernel drops a packet whose sender it has no route to, and
# must find some route for an answer before the mark can lead that back to the entry host. So such a
# sandbox has a default route by the ingress network, which only those answers may take.


def route_to_clients(namespace: str, table: int, interface: str, ingress: IPNetwork) -> Route:
    everything = ingress.supernet(new_prefix=0)
    return Route(namespace, table, everything, everything.network_address, interface)


def answers_only(interface: str, ingress: IPNetwork) -> Chain:
    """Whatever else takes that route fails at once, as it would without one.

    A task that goes round this gets no further: its host forwards nothing new from there.
    """
    error = "icmp type net-unreachable" if ingress.version == 4 else "icmpv6 type no-route"
    rule = (
        f'oifname "{interface}" ct mark & {MARK_MASK:#x} != {MARK_BASE:#x} '
        f"{FAMILY[ingress.version]} daddr != {ingress} reject with {error}"
    )
    return Chain("shut_in", (rule,), "type filter hook output priority filter")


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
