"""The nftables chains that balance connections to a virtual IP over its backends. Pure.

A sandbox's rules name every backend of every service on its networks. For a service's own tasks
that would grow with the square of their number: a million entries for a thousand tasks, and each
task that comes or goes would change the rules of all. So in a large service a task reaches only
its *circle* by the service's own virtual IP: the tasks in its block of addresses. A circle has as
many clients as backends, so the load stays even. All other clients reach every task.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import TypeAlias

from overlay.balancing import Backend, blocks, dispatch, groups, translations
from overlay.memo import Memo
from overlay.publishing import live_backends
from overlay.tables import Chain
from overlay.topology import IPAddress, NetworkId, Sandbox, Topology, VirtualIp

#: The chains of each virtual IP, by network. Connections go to the last.
Virtual: TypeAlias = dict[NetworkId, dict[IPAddress, tuple[Chain, ...]]]

#: A service with more backends than this has circles, of at least CIRCLE_LEAST on average.
WHOLE_MAX = 128
CIRCLE_LEAST = 32


@dataclass(frozen=True, slots=True)
class BackendSubset:
    """The *chains* of the virtual IP *address* for the tasks in one *block* of addresses."""

    network: NetworkId
    address: IPAddress
    block: int
    chains: tuple[Chain, ...] = field(compare=False)


class VirtualChains:
    """The chains of all virtual IPs of a topology, made once for all its sandboxes."""

    def __init__(self, topology: Topology, drafts: Memo | None = None) -> None:
        """*drafts* are of the topology before."""
        drafts = drafts or Memo()
        self._whole: Virtual = {network.id: {} for network in topology.networks}
        self._large: dict[tuple[str, NetworkId], list[_Circles]] = {}
        # An address can stand for one thing only, whatever the store says.
        vips = {(vip.network, int(vip.address)): vip for vip in topology.virtual_ips}
        for vip in sorted(vips.values(), key=lambda vip: int(vip.address)):
            backends = live_backends(topology, vip.network, vip.backends)
            chains = drafts.each(("virtual", vip.network, vip.address), _balancing, vip, backends)
            self._whole[vip.network][vip.address] = chains
            if vip.service and len(backends) > WHOLE_MAX:
                key = vip.service, vip.network
                self._large.setdefault(key, []).append(_Circles(vip, backends))

    def circles_of(self, sandbox: Sandbox) -> tuple[BackendSubset, ...]:
        """Return what *sandbox* has in place of the whole of its own service."""
        return tuple(
            circles.of(address)
            for attachment in sandbox.attachments
            for circles in self._large.get((sandbox.service, attachment.network), ())
            for address in (attachment.address, attachment.address_ipv6)
            if address and address.version == circles.version
        )

    def within(self, circles: tuple[BackendSubset, ...] = ()) -> Virtual:
        """Return the chains for a sandbox in *circles*; none where no backend lives."""
        chains = dict(self._whole)
        for circle in circles:
            chains[circle.network] = {**chains[circle.network], circle.address: circle.chains}
        return chains


class _Circles:
    """Those of one virtual IP. A block with only a few backends is not a circle."""

    def __init__(self, vip: VirtualIp, backends: list[Backend]) -> None:
        self.version = vip.address.version
        self._bits, found = blocks(backends, CIRCLE_LEAST)
        self._by_block = {
            block: BackendSubset(vip.network, vip.address, block, _balancing(vip, members))
            for block, members in found.items()
            if len(members) >= CIRCLE_LEAST // 2
        }
        self._all = list(self._by_block.values())

    def of(self, address: IPAddress) -> BackendSubset:
        """Return the circle around *address*. Tasks outside of all are spread over them."""
        number = int(address)
        return self._by_block.get(number >> self._bits) or self._all[number % len(self._all)]


def _balancing(vip: VirtualIp, backends: list[Backend]) -> tuple[Chain, ...]:
    """Return the chain of *vip*, and before it those that it sends to; none without *backends*."""
    if not backends:
        return ()
    name, parts = _chain_of(vip.address), groups(backends)
    if len(parts) == 1:
        return (Chain(name, _rules(vip, backends)),)
    named = {f"{name}-{int(part[0].address):x}": part for part in parts}
    return (
        *(Chain(own, _rules(vip, part)) for own, part in named.items()),
        Chain(name, dispatch(named)),
    )


def single_chain(topology: Topology, vip: VirtualIp) -> Chain | None:
    """Return one chain with all backends of *vip*, however many; None if none lives."""
    backends = live_backends(topology, vip.network, vip.backends)
    return Chain(_chain_of(vip.address), _rules(vip, backends)) if backends else None


def _rules(vip: VirtualIp, backends: list[Backend]) -> tuple[str, ...]:
    translated = (
        f"{protocol.value} dport {port} {statement}"
        for protocol, port, target in vip.translated
        for statement in translations([replace(backend, port=target) for backend in backends])
    )
    return (*translated, *translations(backends))


def _chain_of(vip: IPAddress) -> str:
    return f"vip-{vip}".replace(":", "_")  # nft takes no colon in a name
