"""How a sandbox reaches its host and the outside: its interface for that, and its routes. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from functools import partial
from ipaddress import ip_network

from overlay import hostlinks, lans
from overlay.links import outer_mtu_bytes, way_out
from overlay.naming import Naming
from overlay.resources import (
    HOST,
    InterfaceAddress,
    Neighbour,
    Resource,
    Route,
)
from overlay.topology import (
    IPAddress,
    IPNetwork,
    Network,
    NetworkId,
    Sandbox,
    Topology,
)

#: The routing table that everyone uses (RT_TABLE_MAIN).
MAIN_TABLE = 254


def resources(
    topology: Topology,
    sandbox: Sandbox,
    networks: Mapping[NetworkId, Network],
    names: Naming,
    mtu_bytes: int,
) -> Iterator[Resource]:
    """*mtu_bytes* is that of the gateway's link."""
    if (gateway := sandbox.gateway) is None:
        return
    both = (gateway.address, topology.gateway), (gateway.address_ipv6, topology.gateway_ipv6)
    places = [(address, subnet) for address, subnet in both if address and subnet]
    for address, subnet in places:
        yield from _routes(topology, sandbox, networks, address, subnet, mtu_bytes)
    if not hostlinks.is_on_gateways_link(topology, sandbox, networks):
        return
    yield from way_out(sandbox, gateway, mtu_bytes)
    for address, subnet in places:
        # A host route only: other tasks on the bridge are not on the link for it, since the
        # bridge isolates its ports; whatever it may reach there goes through the host.
        shown = subnet.prefixlen if gateway.meets and address.version == 4 else 0
        length = address.max_prefixlen
        yield InterfaceAddress(sandbox.id, gateway.interface, address, length, shown_length=shown)
        yield Neighbour(HOST, names.gateway_link, address, gateway.mac)


def shared_addresses(network: Network) -> tuple[IPAddress, ...]:
    """By which the members of *network* reach the host on the gateway's link, and the host them."""
    return () if network.link else network.host_addresses


def _routes(
    topology: Topology,
    sandbox: Sandbox,
    networks: Mapping[NetworkId, Network],
    address: IPAddress,
    subnet: IPNetwork,
    mtu_bytes: int,
) -> Iterator[Route]:
    """*address* is that of *sandbox* in the gateway's *subnet*."""
    gateway, version = sandbox.gateway, address.version
    assert gateway is not None
    on = [networks[a.network] for a in sandbox.attachments]
    route = partial(Route, sandbox.id, MAIN_TABLE)
    shared = hostlinks.Way(subnet[1], gateway.interface)
    out = hostlinks.way_out(topology, sandbox, on, version)
    outer = topology.outer_address(sandbox, version)
    # Else the kernel takes the interface's first address, which may be link-local.
    own = address if gateway.link_local else None
    source = outer if outer != address else own
    most = outer_mtu_bytes(on, source, mtu_bytes)
    by_lan = lans.way_out(sandbox, networks, version)
    everything = subnet.supernet(new_prefix=0)
    if not by_lan and out != shared and version == 4:
        # As Docker's, which scripts read. One that manages itself may have no route to its subnet.
        yield route(everything, *out, None, most, is_in_subnet=not sandbox.manages_itself)
    elif not by_lan:
        yield route(everything, *out, source, most)
    for attachment, network in zip(sandbox.attachments, on, strict=True):
        # An address on a network with a link of its own is good there only.
        by = (source, most) if out == shared else (attachment.addresses.get(version), 0)
        of_host = (one for one in shared_addresses(network) if one.version == version)
        yield from (route(ip_network(one), *shared, *by) for one in of_host)
    if by_lan and out != shared and not gateway.meets:
        yield route(subnet, *out, source)
    elif by_lan or (source != own and gateway.meets):
        # The host is there, and the default bridge, which takes no other source.
        yield route(subnet, *shared, own)
    if sandbox.manages_itself and out == shared:
        # Else the kernel refuses `ip route add … via` the gateway of the default route.
        yield route(ip_network(shared.router), type(address)(0), shared.interface, source)
