"""Under which addresses a sandbox may begin a connection by its host. Pure.

All networks of a host share the gateway's link. A sandbox that sends there under the address of
another one would pass for a member of the default bridge, or open a flow whose answers, which it
can forge as well, the host then delivers to any port of that other one. The link's ports are
locked, so the MAC says who has sent a packet.

A router may still send for the others of its local networks, and under addresses that are not the
host's to give. Packets of established connections are not looked at.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from overlay.tables import FAMILY, Chain
from overlay.topology import NetworkId, Topology

CHAIN = "senders"


def chains(topology: Topology, version: int, inside: str) -> Iterator[Chain]:
    """Return CHAIN, which drops what is forged; *inside* are the addresses that the host gives."""
    family = FAMILY[version]
    local = {network.id: network for network in topology.networks if network.host_address}
    own: set[str] = set()
    members: dict[NetworkId, set[str]] = defaultdict(set)
    for sandbox in topology.sandboxes:
        if (gateway := sandbox.gateway) is None:
            continue
        addresses = [gateway.address, gateway.address_ipv6]
        for attachment in sandbox.attachments:
            if attachment.network in local:
                addresses += attachment.address, attachment.address_ipv6
                members[attachment.network].add(gateway.mac)
                if sandbox.manages_itself:  # it may come by the network's uplink
                    members[attachment.network].add(attachment.mac)
        own |= {f"{gateway.mac} . {a}" for a in addresses if a and a.version == version}
    rules = [f"ether saddr . {family} saddr vmap @{CHAIN}"]
    for network, macs in sorted(members.items()):
        if subnets := [subnet for subnet in local[network].subnets if subnet.version == version]:
            name = f"{CHAIN}-{network}"
            yield Chain(name, (f"ether saddr != {{ {', '.join(sorted(macs))} }} drop",))
            rules += [f"{family} saddr {subnet} goto {name}" for subnet in subnets]
    rules.append(f"{family} saddr {inside} drop")
    if mesh := topology.ingress_subnets.get(version):
        rules.append(f"{family} saddr {mesh} drop")
    verdicts = tuple((pair, "return") for pair in sorted(own))
    yield Chain(CHAIN, tuple(rules), verdicts=verdicts, by_mac=True)
