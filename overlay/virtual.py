"""The chains that turn virtual IPs into backends, in each sandbox's table (rulesets.py). Pure."""

from __future__ import annotations

from dataclasses import replace
from typing import TypeAlias

from overlay.balancing import Backend, dispatch, groups, translations
from overlay.publishing import live_backends
from overlay.tables import Chain
from overlay.topology import IPAddress, NetworkId, Topology, VirtualIp

#: The chains of each virtual IP, by network. Connections go to the last.
Virtual: TypeAlias = dict[NetworkId, dict[IPAddress, tuple[Chain, ...]]]


def virtual_chains(topology: Topology) -> Virtual:
    """Return the chains of every virtual IP, by network; none where no backend lives.

    The same in all sandboxes, so it is made once for all of them.
    """
    # By address: an address can stand for one thing only, whatever the store says.
    chains: Virtual = {n.id: {} for n in topology.networks}
    for vip in sorted(topology.virtual_ips, key=lambda vip: int(vip.address)):
        backends = live_backends(topology, vip.network, vip.backends)
        chains[vip.network][vip.address] = _balancing(vip, backends) if backends else ()
    return chains


def _balancing(vip: VirtualIp, backends: list[Backend]) -> tuple[Chain, ...]:
    """Return the chain of *vip*, and before it those that it sends to."""

    def rules(some: list[Backend]) -> tuple[str, ...]:
        translated = (
            f"{protocol.value} dport {port} {statement}"
            for protocol, port, target in vip.translated
            for statement in translations([replace(backend, port=target) for backend in some])
        )
        return (*translated, *translations(some))

    name, parts = _chain_of(vip.address), groups(backends)
    if len(parts) == 1:
        return (Chain(name, rules(backends)),)
    named = {f"{name}-{int(part[0].address):x}": part for part in parts}
    return (*(Chain(own, rules(part)) for own, part in named.items()), Chain(name, dispatch(named)))


def _chain_of(vip: IPAddress) -> str:
    return f"vip-{vip}".replace(":", "_")  # nft takes no colon in a name
