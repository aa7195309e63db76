"""Sandboxes on the wire of one of the host's interfaces: which way their packets take. Pure.

Such a sandbox has a route of its own to the LAN. An answer to a client there would take it, past
the host that has translated the published port, and the client would not know who is talking.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from ipaddress import IPv4Network

from overlay import hostlinks
from overlay.naming import HOST_MARK, MARK_BASE, MARK_MASK
from overlay.resources import Resource, Route, Rule
from overlay.tables import Chain
from overlay.topology import (
    Attachment,
    IPAddress,
    IPNetwork,
    Network,
    NetworkId,
    Sandbox,
    Topology,
    goes_by_lan,
)

#: Modes of ipvlan in which the host's interface routes for those on it.
ROUTED_MODES = "l3", "l3s"


def router_of(network: Network, version: int) -> IPAddress | None:
    """By which those on a LAN go out; the unspecified address where all is on the link."""
    routers = network.router, network.router_ipv6  # the first is of IPv6 where that is all
    router = next((one for one in routers if one and one.version == version), None)
    if router is None or network.mode not in ROUTED_MODES:
        return router
    return type(router)(0)


def way_out(
    sandbox: Sandbox, networks: Mapping[NetworkId, Network], version: int
) -> Attachment | None:
    """The LAN of the default route, if that is one."""
    on = [(a, networks[a.network]) for a in sandbox.attachments]
    lans = (a for a, network in on if router_of(network, version) and (version == 4 or a.has_ipv6))
    first = max(lans, key=lambda a: a.priority, default=None)
    if first is None or sandbox.gateway is None:
        return first
    by_host = [a.priority for a, network in on if not (network.parent or network.internal)]
    by_host += [sandbox.gateway.priority] if sandbox.gateway.meets else []
    return first if goes_by_lan([first.priority], by_host) else None


def addresses(
    sandbox: Sandbox, networks: Mapping[NetworkId, Network]
) -> dict[IPNetwork, IPAddress]:
    """Return the IPv4 subnets of its LANs, each with the address that it sends from there."""
    return {
        networks[one.network].subnet_of(one.address): one.address
        for one in reversed(sandbox.attachments)  # of two on one LAN, the first has the route
        if networks[one.network].parent and one.address.version == 4
    }


def has_host_ports(
    topology: Topology, sandbox: Sandbox, networks: Mapping[NetworkId, Network]
) -> bool:
    """Whether it is on a LAN, and ports of its host lead to it."""
    return sandbox.id in topology.port_addresses and bool(addresses(sandbox, networks))


def way_back(
    topology: Topology, sandbox: Sandbox, networks: Mapping[NetworkId, Network]
) -> Iterator[Resource]:
    """For the answers that chains() mark, in a sandbox that has_host_ports()."""
    yield Rule(sandbox.id, HOST_MARK, HOST_MARK)
    way = _way_to_host(topology, sandbox, networks)
    yield Route(sandbox.id, HOST_MARK, IPv4Network("0.0.0.0/0"), *way)


def _way_to_host(
    topology: Topology, sandbox: Sandbox, networks: Mapping[NetworkId, Network]
) -> hostlinks.Way:
    own = (networks[attachment.network] for attachment in sandbox.attachments)
    return hostlinks.way_out(topology, sandbox, own, 4)


def chains(
    topology: Topology, sandbox: Sandbox, networks: Mapping[NetworkId, Network]
) -> Iterator[Chain]:
    """Have published ports answer the clients that *sandbox* would reach by a LAN."""
    own = addresses(sandbox, networks)
    ingress = topology.ingress and networks[topology.ingress.network]
    rules = []
    if sandbox.gateway and has_host_ports(topology, sandbox, networks):
        link = _way_to_host(topology, sandbox, networks).interface
        by_host = f'iifname "{link}" fib daddr type local'
        rules += [f"ip saddr {lan} {by_host} ct mark set {HOST_MARK:#x}" for lan in own]
        answers = f"ct mark {HOST_MARK:#x} meta mark set ct mark"
        yield Chain("lan_answers", (answers,), "type route hook output priority mangle")
    elif not (ingress and any(one.network == ingress.id for one in sandbox.attachments)):
        return
    # As in the chain "wildcard" (mesh.py), and before it: ask where the answer will come from.
    datagrams = f"meta l4proto {{ udp, sctp }} ct mark & {MARK_MASK:#x} == {MARK_BASE:#x}"
    rules += [f"{datagrams} ip saddr {lan} dnat ip to {address}" for lan, address in own.items()]
    if ingress and (out := way_out(sandbox, networks, 4)):
        rules.append(f"{datagrams} ip saddr != {ingress.subnet} dnat ip to {out.address}")
    if rules:
        yield Chain("lan_clients", tuple(rules), "type nat hook prerouting priority -101")
