"""The host's chains for the sandboxes on the default bridge, which *meet* (GatewayPort). Pure.

They share the gateway's bridge with all others, and its ports are isolated. So the host forwards
what one sends to another, and gives each a copy of what one sends to all. A bridge of their own
would do both, but every packet to and from the outside would have to cross two.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from ipaddress import IPv4Address
from itertools import groupby

from overlay import antispoofing
from overlay.memo import Memo
from overlay.tables import Chain
from overlay.topology import GatewayPort, IPAddress, Topology

#: The chain for packets that came by multicast or broadcast.
TO_ALL = "to_all"
#: Sandboxes whose addresses differ in these last bits share a chain, which changes with each.
BLOCK_BITS = 5


def members(topology: Topology) -> list[GatewayPort]:
    ports = (sandbox.gateway for sandbox in topology.sandboxes)
    meeting = {int(port.address): port for port in ports if port and port.meets}
    return [meeting[number] for number in sorted(meeting)]


def passing(ports: Sequence[GatewayPort]) -> Iterator[Chain]:
    """Return the chains that let them through to each other."""
    yield _for_each("to_bridge", "daddr", ports, "accept")
    yield _for_each("from_bridge", "saddr", ports, "goto to_bridge")


def copying(topology: Topology, ports: Sequence[GatewayPort], drafts: Memo) -> Iterator[Chain]:
    """Return TO_ALL, and the chains that it leads to."""
    sharing = tuple(port.address for port in ports if port.shares_link)
    jumps = []
    for block, part in groupby(ports, key=lambda port: int(port.address) >> BLOCK_BITS):
        name, addresses = f"copies-{block:x}", tuple(port.address for port in part)
        jumps.append(f"jump {name}")
        yield from drafts.each(("copies", block), _copies, name, addresses, sharing)
    yield Chain("copies", tuple(jumps))
    yield _for_each("copied", "saddr", ports, "goto copies")
    # A copy keeps its destination: no other may lead to an address that a sandbox has elsewhere.
    everybody = "224.0.0.0/4", "255.255.255.255", topology.gateway.broadcast_address
    rules = "meta l4proto igmp return", f"jump {antispoofing.CHAIN}"
    yield Chain(TO_ALL, (*rules, *(f"ip daddr {one} goto copied" for one in everybody)))


def example() -> tuple[Chain, ...]:
    """Return a table that a machine takes only if it can make copies."""
    return tuple(_copies("copies", (IPv4Address("192.0.2.1"),), ()))


def _copies(
    name: str, addresses: tuple[IPAddress, ...], sharing: tuple[IPAddress, ...]
) -> Iterator[Chain]:
    """Those that are *sharing* a link have heard each other there."""

    def rule(address: IPAddress) -> str:
        silent = f"{{ {', '.join(map(str, sharing))} }}" if address in sharing else address
        return f"ip saddr != {silent} dup to {address}"

    yield Chain(name, tuple(map(rule, addresses)))


def _for_each(name: str, field: str, ports: Sequence[GatewayPort], verdict: str) -> Chain:
    verdicts = tuple((str(port.address), verdict) for port in ports)
    return Chain(name, (f"ip {field} vmap @{name}",), verdicts=verdicts)
