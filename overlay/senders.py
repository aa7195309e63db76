"""Under which addresses a sandbox may begin a connection by its host. Pure.

All networks of a host share the gateway's link. A sandbox that sends there under the address of
another one would pass for a member of the default bridge, or open a flow whose answers, which it
can forge as well, the host then delivers to any port of that other one. The link's ports are
locked, so the MAC says who has sent a packet.

A router may still send for the others of its local networks, and under addresses that are not the
host's to give. Packets of established connections are not looked at.

A network with a link of its own (hostlinks.py) has its addresses there and nowhere else. A sandbox
with no other way out must not get past the administrator's rules for that link by the shared one.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping

from overlay.tables import FAMILY, Chain
from overlay.topology import Network, NetworkId, Sandbox, Topology

CHAIN = "senders"


def chains(topology: Topology, version: int, inside: str) -> Iterator[Chain]:
    """Return CHAIN, which drops what is forged; *inside* are the addresses that the host gives."""
    family = FAMILY[version]
    networks = {network.id: network for network in topology.networks}
    local = {id_: one for id_, one in networks.items() if one.host_address and not one.link}
    own: set[str] = set()
    members: dict[NetworkId, set[str]] = defaultdict(set)
    elsewhere: list[str] = []
    for sandbox in topology.sandboxes:
        if (gateway := sandbox.gateway) is None:
            continue
        if topology.named_links and _has_named_way_alone(topology, sandbox, networks, version):
            elsewhere.append(gateway.mac)
            continue
        addresses = [gateway.address, gateway.address_ipv6]
        for attachment in sandbox.attachments:
            if attachment.network in local:
                addresses += attachment.address, attachment.address_ipv6
                members[attachment.network].add(gateway.mac)
                if sandbox.manages_itself:  # it may come by the network's uplink
                    members[attachment.network].add(attachment.mac)
        own |= {f"{gateway.mac} . {a}" for a in addresses if a and a.version == version}
    forged = [f"{family} saddr {inside} drop"]
    if mesh := topology.ingress_subnets.get(version):
        forged.append(f"{family} saddr {mesh} drop")
    rules = []
    # Before any MAC is looked at: on these links users choose them freely.
    for named in (one for one in networks.values() if one.link and one.host_addresses):
        name = f"{CHAIN}-{named.id}"
        its = (f"{family} saddr {one} return" for one in named.subnets if one.version == version)
        yield Chain(name, (*its, *forged))
        rules.append(f'iifname "{named.link}" goto {name}')
    rules.append(f"ether saddr . {family} saddr vmap @{CHAIN}")
    if elsewhere:
        rules.append(f"ether saddr {{ {', '.join(sorted(elsewhere))} }} drop")
    for network, macs in sorted(members.items()):
        if subnets := [subnet for subnet in local[network].subnets if subnet.version == version]:
            name = f"{CHAIN}-{network}"
            yield Chain(name, (f"ether saddr != {{ {', '.join(sorted(macs))} }} drop",))
            rules += [f"{family} saddr {subnet} goto {name}" for subnet in subnets]
    verdicts = tuple((pair, "return") for pair in sorted(own))
    yield Chain(CHAIN, (*rules, *forged), verdicts=verdicts, by_mac=True)


def _has_named_way_alone(
    topology: Topology, sandbox: Sandbox, networks: Mapping[NetworkId, Network], version: int
) -> bool:
    assert sandbox.gateway
    on = [networks[attachment.network] for attachment in sandbox.attachments]
    if sandbox.gateway.meets or any(one.host_addresses and not one.link for one in on):
        return False
    shared = sandbox.gateway.address if version == 4 else sandbox.gateway.address_ipv6
    outer = topology.outer_address(sandbox, version)
    return any(one.link for one in on) and (outer is None or outer != shared)
