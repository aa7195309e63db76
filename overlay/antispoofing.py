"""The rules that say from which source addresses a sandbox may send through its host. Pure.

Many networks share the gateway's link. A sandbox that sends there under the address of
another one would pass for a member of the default bridge, or open a flow whose answers, which it
can forge as well, the host then delivers to any port of that other one. The link's ports are
locked, so the MAC says who has sent a packet.

A router may still send for the others of its local networks, and under addresses that are not the
host's to give. Packets of established connections are not looked at.

On a network's own link (hostlinks.py) any member may send under that network's addresses. A sandbox
with no other way out must not get past the administrator's rules for that link by the shared one.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container, Iterable, Iterator
from itertools import product

from overlay.hostlinks import is_on_gateways_link, is_only_way
from overlay.tables import FAMILY, Chain
from overlay.topology import NetworkId, Topology

CHAIN, BY_LINK = "senders", "senders_by_link"


def chains(topology: Topology, version: int, inside: str) -> Iterator[Chain]:
    """Return CHAIN, which drops what is forged; *inside* are the addresses that the host gives."""
    family = FAMILY[version]
    networks = {network.id: network for network in topology.networks}
    local = {id_: one for id_, one in networks.items() if one.host_address}
    forged = [f"{family} saddr {inside} drop"]
    if mesh := topology.ingress_subnets.get(version):
        forged.append(f"{family} saddr {mesh} drop")

    def from_subnets(network: NetworkId) -> list[str]:
        return [f"{family} saddr {one}" for one in local[network].subnets if one.version == version]

    yield Chain("forged", tuple(forged))
    links, guests = [], _guests(topology, local, version)
    for named in (one for one in local.values() if one.link):
        name, allowed = f"{CHAIN}-{named.id}", from_subnets(named.id)
        for other, macs in sorted(guests[named.id].items()):
            allowed += [f"{match} ether saddr {_any_of(macs)}" for match in from_subnets(other)]
        yield Chain(name, (*(f"{match} return" for match in allowed), "goto forged"))
        links.append((f'"{named.link}"', f"goto {name}"))
    rules = []
    if links:  # before any MAC is looked at: on these links users choose them freely
        yield Chain(BY_LINK, (), verdicts=tuple(sorted(links)), by_link=True)
        rules.append(f"iifname vmap @{BY_LINK}")
    own: set[str] = set()
    members: dict[NetworkId, set[str]] = defaultdict(set)
    elsewhere: list[str] = []
    for sandbox in topology.sandboxes:
        gateway = sandbox.gateway
        if gateway is None or not is_on_gateways_link(topology, sandbox, networks):
            continue
        if topology.named_links and is_only_way(topology, sandbox, networks, version):
            elsewhere.append(gateway.mac)
            continue
        addresses = [gateway.address, gateway.address_ipv6]
        for attachment in sandbox.attachments:
            if attachment.network in local:
                addresses += attachment.address, attachment.address_ipv6
                members[attachment.network].add(gateway.mac)
                if sandbox.manages_itself and not local[attachment.network].link:
                    members[attachment.network].add(attachment.mac)  # by the network's uplink
        own |= {f"{gateway.mac} . {a}" for a in addresses if a and a.version == version}
    rules.append(f"ether saddr . {family} saddr vmap @{CHAIN}")
    if elsewhere:
        rules.append(f"ether saddr {_any_of(elsewhere)} drop")
    for network, macs in sorted(members.items()):
        if matches := from_subnets(network):
            name = f"members-{network}"
            yield Chain(name, (f"ether saddr != {_any_of(macs)} drop",))
            rules += [f"{match} goto {name}" for match in matches]
    verdicts = tuple((pair, "return") for pair in sorted(own))
    yield Chain(CHAIN, (*rules, "goto forged"), verdicts=verdicts, by_mac=True)


def _guests(
    topology: Topology, local: Container[NetworkId], version: int
) -> dict[NetworkId, dict[NetworkId, set[str]]]:
    """For each of the *local* networks, the MACs there of those that are on each other one, too.

    Only on the network that they go out by, unless they set their own routes: a proxy may be on
    hundreds.
    """
    found: dict[NetworkId, dict[NetworkId, set[str]]] = defaultdict(lambda: defaultdict(set))
    for sandbox in topology.sandboxes:
        if len(on := [a for a in sandbox.attachments if a.network in local]) < 2:
            continue
        outer = topology.outer_address(sandbox, version)
        ways = (a for a in on if sandbox.manages_itself or a.addresses.get(version) == outer)
        for here, there in product(ways, on):
            if here is not there:
                found[here.network][there.network].add(here.mac)
    return found


def _any_of(elements: Iterable[str]) -> str:
    return f"{{ {', '.join(sorted(elements))} }}"
