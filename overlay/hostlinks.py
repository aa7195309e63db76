"""The host's interface on one network's own bridge. Pure.

Most networks need none: they share the gateway's link. An internal one has it (internal.py), and so
has one whose user wants a name for it, to use in firewall rules and captures. Then all that passes
between its members and the host or the outside goes by that interface, and nothing else does.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from ipaddress import ip_network
from typing import NamedTuple

from overlay import naming, wiring
from overlay.naming import Naming
from overlay.resources import HOST, InterfaceAddress, Neighbour, Resource, Route
from overlay.topology import IPAddress, Network, Sandbox, Topology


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

    Routes lead to single members, so that the subnet hides no more of a LAN than it must. One with
    a name has the whole subnet: scripts that write firewall rules read it there.
    """
    forwarding = network.host_addresses if network.link else ()
    own = {address.version: address for address in (*forwarding, *network.internal_addresses)}
    if not own:
        return
    bridge, link = naming.overlay_namespace(network.id), name_of(network, names)
    mac = naming.derived_mac(HOST, link)
    yield from wiring.pair(bridge, naming.HOST_PORT, HOST, link, mac, mtu_bytes, has_ipv6=6 in own)
    yield wiring.answers_all(HOST, link)
    if forwarding:
        yield wiring.answers_loopback(HOST, link)
    for address in own.values():
        length = network.subnet_of(address).prefixlen if network.link else address.max_prefixlen
        yield InterfaceAddress(HOST, link, address, length)
    there = (a for s in topology.sandboxes for a in s.attachments if a.network == network.id)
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
