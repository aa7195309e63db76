"""What `net check` can tell of IPv6 without sending anything."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress

import trio

from overlay.dockeruser import shut_to_ipv6
from overlay.nftables import open_nft
from overlay.topology import Network, Topology
from swarmlet.agent.network import HostNetwork
from swarmlet.agent.surroundings import NAMING


async def notes_on_ipv6(
    host: HostNetwork, topology: Topology, networks: Iterable[Network]
) -> list[str]:
    """What is in the way of the mesh's clients of IPv6, as far as this host can see."""
    ingress = topology.ingress
    if not (ingress and any(n.id == ingress.network and n.subnet_ipv6 for n in networks)):
        return []
    if overlap := host.surroundings.overlap:
        return [
            f"clients of IPv6 are proxied: the ingress network overlaps this host's {overlap}; "
            "make it again with another subnet"
        ]
    chains: list[str] = []
    if topology.enters_by_ipv6:
        with suppress(OSError):  # the check of the kernel has said so
            chains = await trio.to_thread.run_sync(lambda: shut_to_ipv6(open_nft(), NAMING.links))
    return [
        f"clients of IPv6 may not reach published ports: {chain} drops by default; "
        f"let it forward from and to {NAMING.ingress_link}"
        for chain in chains
    ]
