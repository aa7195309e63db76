"""What ought to work on the networks that are not overlays, and at this host's own ports. Pure.

For netcheck.py. Every address here is a container's or this host's: a LAN's router and its other
machines are not ours to try.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator

from overlay.lans import ROUTED_MODES
from overlay.topology import HostPort, IPAddress, Listener, Network, Protocol, Topology
from swarmlet.agent.standalone.records import DEFAULT_NETWORK
from swarmlet.util.records import dataclass

#: Modes of macvlan and ipvlan whose members meet on the LAN's link. In ROUTED_MODES only those of
#: one host meet without a router. In the others it is up to the switch, or nobody meets.
LINKED_MODES = "bridge", "l2"


@dataclass(frozen=True, slots=True)
class Member:
    """One on another host has a *mac* and no *sandbox*. *gateway*: where it reaches this host."""

    sandbox: str
    address: IPAddress
    gateway: IPAddress | None = None
    mac: str = ""


@dataclass(frozen=True, slots=True)
class Segment:
    """Those in one subnet of *network* (None: the default bridge), and whether they *meet*."""

    network: Network | None
    members: tuple[Member, ...]
    meet: bool

    @property
    def name(self) -> str:
        return self.network.name if self.network else DEFAULT_NETWORK

    @property
    def between(self) -> tuple[str, str]:
        """The hop between its members, and what is likely to break it."""
        if self.network is None:
            return "forwarding", "a firewall of this host does not let it forward on swl-gw"
        if parent := self.network.parent:
            return "LAN", f"{parent} is down, or a switch or hypervisor drops containers' frames"
        return "bridge", "another program filters there, or in the containers"


def default_bridge(topology: Topology) -> Segment:
    members = (
        Member(sandbox.id, sandbox.gateway.address, topology.gateway_address)
        for sandbox in topology.sandboxes
        if sandbox.gateway and sandbox.gateway.meets
    )
    return Segment(None, tuple(members), meet=True)


def segments(topology: Topology, network: Network, away: Collection[str]) -> Iterator[Segment]:
    """Without the members on hosts that are *away*."""
    of_host = *network.host_addresses, *network.internal_addresses
    gateways = {address.version: address for address in of_host}
    members = [
        Member(sandbox.id, address, gateways.get(address.version))
        for sandbox in topology.sandboxes
        for attachment in sandbox.attachments
        if attachment.network == network.id
        for address in filter(None, (attachment.address, attachment.address_ipv6))
    ]
    if network.mode in LINKED_MODES:
        members += (
            Member("", address, mac=topology.mac_of[id_, address])
            for (id_, address), vtep in topology.vtep_of.items()
            if id_ == network.id and vtep != topology.underlay.address and str(vtep) not in away
        )
    meet = not (network.apart or network.flag) and network.mode in LINKED_MODES + ROUTED_MODES
    for subnet in network.subnets:
        yield Segment(network, tuple(one for one in members if one.address in subnet), meet)


def addresses_of_host(topology: Topology) -> set[IPAddress]:
    """Those from which it sends to its containers."""
    found = {subnet[1] for subnet in (topology.gateway, topology.gateway_ipv6) if subnet}
    for network in topology.networks:
        found.update(network.host_addresses, network.internal_addresses)
    return found


def entrance(topology: Topology, port: HostPort) -> IPAddress:
    """Where a program of this host finds *port*."""
    if port.within is None or topology.gateway_address in port.within:
        return topology.gateway_address
    return port.within.network_address


def why_untried(topology: Topology, port: HostPort, inside: Iterable[Listener]) -> str:
    """Why a connection to *port* would tell nothing, if so. *inside* listen in its container."""
    address, at = topology.port_addresses.get(port.sandbox), entrance(topology, port)
    if address is None:
        return "none of the container's networks takes published ports"
    if {None, at} & _places(topology.listeners, port.protocol, port.port):
        return "a program of the host has it"
    if port.protocol is not Protocol.TCP or at.version == 6:
        return "only TCP over IPv4 is"
    places = _places(inside, port.protocol, port.target_port)
    if not places:
        return "nothing listens behind it yet"
    if not {None, address} & places:
        return f"its program listens at {min(map(str, places))}, where the port does not lead"
    return f"it is only for clients on {port.interface}" if port.interface else ""


def _places(listeners: Iterable[Listener], protocol: Protocol, port: int) -> set[IPAddress | None]:
    return {one.address for one in listeners if one.port == port and one.protocol is protocol}
