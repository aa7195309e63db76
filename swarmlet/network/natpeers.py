"""Decides which nodes are reached through the NAT traversal tunnel, because they can only dial out.

Pure. Such a node's own address means nothing elsewhere, and its router lets in only answers. So
each node has a WireGuard device in the host's own namespace, with an address that no other node
has. The node behind the router begins, and its packets hold the way open for those of the others.
To them that address is the node's: gossip, logs, exec, images and overlay networks reach it there,
and none of these knows that there is a NAT tunnel. The node opens its session with the managers
itself.

    a node that all reach       has the keys of those behind routers, and learns from their
                                packets where they are
    a node behind a router      dials each of the others; what it sends on overlay networks takes
                                the NAT tunnel, too, so that it comes from the right address
    two behind two routers      one of the others passes on what they say: one that answers, the
                                same for both ends of a pair, and not the same for all pairs

There is a device only while a node needs it. Its keys stay: what must not be read is encrypted
within (TLS, gossip's keys, encrypted networks), as everywhere.
"""

from __future__ import annotations

import hashlib
import itertools
from collections.abc import Collection, Iterable, Mapping
from ipaddress import IPv4Address, ip_address

from overlay.naming import NAT_TUNNEL_SUBNET
from overlay.topology import NAT_TUNNEL_MTU_BYTES, IPAddress
from overlay.tunnel import Peer
from swarmlet.cluster.session import NodeView
from swarmlet.model import NodeId, nat_tunnel_port

#: Seconds between two signs of life: routers forget who was asked after 30 (Linux) or more.
KEEPALIVE = 20


def needs_nat_tunnel(node: NodeView) -> bool:
    """Whether *node* is behind a router, so that the NAT tunnel is the way to it."""
    return bool(node.address) and node.address == node.detour_address


def elsewhere(
    nodes: Mapping[NodeId, NodeView], own: NodeId, seen: Iterable[str] = ()
) -> str | None:
    """Return an address on the network that the nodes are on by which they reach each other.

    If all others are behind routers, that is one of those that they are *seen* to come from.
    """
    for id_, node in nodes.items():
        if id_ != own and node.address and not needs_nat_tunnel(node):
            return node.address
    is_ipv6 = own in nodes and ":" in nodes[own].address
    routers = (ip_address(one) for one in seen if (":" in one) == is_ipv6)
    return next(
        (str(one) for one in routers if not (one in NAT_TUNNEL_SUBNET or one.is_loopback)), None
    )


def choose_address(own: NodeId, nodes: Iterable[NodeView]) -> str:
    """Return the address for *own*: always the same, unless a node with a lesser id has it."""
    taken = {node.detour_address for node in nodes if node.id < own}
    for number in itertools.count():
        digest = hashlib.sha256(f"{own} {number}".encode()).digest()
        offset = int.from_bytes(digest[:4], "big") % (NAT_TUNNEL_SUBNET.num_addresses - 2)
        if (address := str(NAT_TUNNEL_SUBNET[offset + 1])) not in taken:
            return address
    raise AssertionError


def place_of(node: NodeView, own: IPAddress) -> str:
    """Return where the networks' packets for *node* go from the host that others know by *own*."""
    if is_in_nat_tunnel(own):
        return node.detour_address or node.address
    return vtep_of(node)


def vtep_of(node: NodeView) -> str:
    """Return the address that *node* itself has the networks' packets at."""
    return node.data_address or node.address


def is_in_nat_tunnel(address: IPAddress) -> bool:
    return isinstance(address, IPv4Address) and address in NAT_TUNNEL_SUBNET


def route_mtu_bytes(nodes: Iterable[NodeView]) -> int:
    """Return the most that a packet of the NAT tunnel may have; 0: as much as the device takes.

    It is what networks are made for. The daemons' own packets fit into 1,280 bytes, but not with
    WireGuard's around them. The device stays wide, or no ping could find that a line is wide again.
    """
    told = (node.underlay_mtu for node in nodes)
    return min((size for size in told if 0 < size < NAT_TUNNEL_MTU_BYTES), default=0)


def nat_tunnel_peers(
    nodes: Iterable[NodeView], own: NodeId, *, behind: bool, alive: Collection[NodeId] = ()
) -> tuple[Peer, ...]:
    """Return the peers that *own* needs on the NAT tunnel; they differ if it is *behind* NAT."""
    others = {
        node.detour_address: node
        for node in sorted(nodes, key=lambda node: node.id, reverse=True)  # the least id stands
        if node.id != own and node.detour_key and node.detour_address
    }
    hidden = [node for node in others.values() if needs_nat_tunnel(node)]
    if not behind:
        return tuple(_peer(node, "", 0) for node in hidden)
    known = [node for node in others.values() if not needs_nat_tunnel(node)]
    relays = [node for node in known if node.id in alive] or known
    beyond: dict[NodeId, list[str]] = {}
    for node in hidden if relays else ():
        pair = sorted((own, node.id))
        relay = max(relays, key=lambda one: hashlib.sha256(f"{one.id} {pair}".encode()).digest())
        beyond.setdefault(relay.id, []).append(node.detour_address)
    return tuple(
        _peer(
            node,
            node.address,
            nat_tunnel_port(node.port),
            beyond=tuple(sorted(beyond.get(node.id, ()))),
            keepalive=KEEPALIVE,
        )
        for node in known
    )


def _peer(
    node: NodeView, endpoint: str, port: int, *, beyond: tuple[str, ...] = (), keepalive: int = 0
) -> Peer:
    return Peer(
        key=node.detour_key,
        endpoint=endpoint,
        port=port,
        address=node.detour_address,
        beyond=beyond,
        keepalive=keepalive,
    )
