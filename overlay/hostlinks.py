"""The host's interface on one network's own bridge. Pure.

A network of this host alone has one, by a name of ours or of its user's; an internal one forwards
nothing by it (internal.py). All that passes between its members and the host or the outside goes by
that interface, and nothing else does. Overlays share the gateway's link, and so do bridges that an
earlier release has made.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from ipaddress import ip_network
from typing import NamedTuple

from overlay import links, naming
from overlay.naming import Naming
from overlay.resources import HOST, Neighbour, Resource, Route
from overlay.topology import IPAddress, Network, NetworkId, Sandbox, Topology


class Way(NamedTuple):
    """A sandbox reaches its host at the address *router*, by its own *interface*."""

    router: IPAddress
    interface: str


def name_of(network: Network, names: Naming) -> str:
    return network.link or names.internal_link(network.id)


def host_link(
    topology: Topology, network: Network, names: Naming, table: int, mtu_bytes: int
) -> Iterator[Resource]:
    """The host's interface on *network*, if it has one there.

    Routes lead to single members, so that the subnet hides no more of a LAN than it must. One that
    a user has named has the whole subnet: scripts that write firewall rules read it there.
    """
    forwarding = network.host_addresses if network.link else ()
    own = {address.version: address for address in (*forwarding, *network.internal_addresses)}
    if not own:
        return
    bridge, link = naming.overlay_namespace(network.id), name_of(network, names)
    mac = naming.derived_mac(HOST, link)
    yield from links.pair(bridge, naming.HOST_PORT, HOST, link, mac, mtu_bytes, has_ipv6=6 in own)
    yield links.answers_all(HOST, link)
    if 6 in own:
        yield links.sends_from_own(link)
    if forwarding:
        yield links.forwards(link)
        yield links.answers_loopback(HOST, link)
    for address in own.values():
        is_ours = names.is_own(link)
        length = address.max_prefixlen if is_ours else network.subnet_of(address).prefixlen
        yield links.host_address(link, address, length)
        if forwarding and is_ours and address.version == 4:
            # Docker takes a subnet for free unless a route is in it.
            yield Route(HOST, table, ip_network(address), type(address)(0), link)
    there = topology.attachments[network.id]
    macs = {address: a.mac for a in there for address in (a.address, a.address_ipv6) if address}
    for address, mac in macs.items():
        if source := own.get(address.version):
            yield Route(HOST, table, ip_network(address), type(address)(0), link, source)
            # What ARP finds would outlive the member, and the next one may have another MAC.
            yield Neighbour(HOST, link, address, mac)


def way_out(topology: Topology, sandbox: Sandbox, networks: Iterable[Network], version: int) -> Way:
    """How *sandbox*, which has a gateway in that *version* of IP, goes out by its host.

    *networks* are those of its attachments.
    """
    for attachment, network in zip(sandbox.attachments, networks, strict=True):
        own = attachment.addresses.get(version) if network.link else None
        if own and own == topology.outer_address(sandbox, version):
            for router in network.host_addresses:
                if router.version == version:
                    return Way(router, attachment.interface)
    subnet = topology.gateway if version == 4 else topology.gateway_ipv6
    assert sandbox.gateway
    assert subnet
    return Way(subnet[1], sandbox.gateway.interface)


def is_on_gateways_link(
    topology: Topology, sandbox: Sandbox, networks: Mapping[NetworkId, Network]
) -> bool:
    """Whether *sandbox*, which has a gateway, needs an interface there.

    Without need it has none: programs would tell their peers its address, which none reaches.
    """
    assert sandbox.gateway
    # On an overlay it may have connections from before it joined another network.
    if not topology.named_links or any(networks[a.network].vni for a in sandbox.attachments):
        return True
    versions = (4, 6) if sandbox.gateway.address_ipv6 else (4,)
    return not all(is_only_way(topology, sandbox, networks, version) for version in versions)


def is_only_way(
    topology: Topology, sandbox: Sandbox, networks: Mapping[NetworkId, Network], version: int
) -> bool:
    """Whether such links take all of *sandbox* to its host, and the gateway's link nothing."""
    assert sandbox.gateway
    on = [networks[attachment.network] for attachment in sandbox.attachments]
    if sandbox.gateway.meets or any(one.host_addresses and not one.link for one in on):
        return False
    shared = sandbox.gateway.address if version == 4 else sandbox.gateway.address_ipv6
    outer = topology.outer_address(sandbox, version)
    return any(one.link for one in on) and (outer is None or outer != shared)
