"""The published ports of one host, as its nft table has them. Pure.

Neighbouring ports that lead to neighbouring ports of the same backends, or to one port, are one
range: a telephone exchange publishes ten thousand, for one rule. While an update changes the
targets, each version of the service has a rule.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from ipaddress import ip_network
from itertools import chain, groupby
from operator import attrgetter
from typing import TypeAlias

from overlay.balancing import LOCAL_WEIGHT, REMOTE_WEIGHT, Backend, translations
from overlay.memo import Memo
from overlay.naming import short_digest
from overlay.tables import FAMILY
from overlay.topology import (
    HostPort,
    IPAddress,
    IPNetwork,
    Listener,
    NetworkId,
    Opening,
    Protocol,
    PublishedPort,
    Redirect,
    SandboxId,
    Topology,
)

#: Where the host's own programs find a port of the mesh that is published at an IPv6 address only:
#: the one that answers it there needs a way to the backends, which have IPv4.
RELAY = "127.0.0.6"
#: The same for one that is published at all addresses. At 127.0.0.1 the port may be a container's.
RELAY_OF_ALL = "127.0.0.7"
#: So many ports of a protocol have a rule each for IPv6 clients; more share a map.
REDIRECT_RULES_MAX = 32

_Where: TypeAlias = tuple[Protocol, int, IPNetwork | None, str | None]
#: Where a port leads: backends that have no port yet, and that port. One pair for each version.
_Targets: TypeAlias = list[tuple[list[Backend], int]]


@dataclass(frozen=True, slots=True)
class PortRange:
    """Ports *first* to *last* of either mode, with the backends that live now.

    A backend's port is what *first* leads to; for those that are *fixed*, what all lead to.
    """

    protocol: str
    first: int
    last: int
    backends: tuple[Backend, ...]
    within: IPNetwork | None
    interface: str | None
    fixed: frozenset[Backend] = frozenset()

    @property
    def numbers(self) -> str:
        return span(self.first, self.last)

    @property
    def match(self) -> str:
        """The rule that restricted ports need; empty for those that are not restricted."""
        parts = [f"{FAMILY[self.within.version]} daddr {self.within}"] if self.within else []
        if self.interface:
            parts.append(f'iifname "{self.interface}"')
        return " ".join([*parts, f"{self.protocol} dport {self.numbers}"]) if parts else ""

    @property
    def chain(self) -> str:
        name = f"{self.protocol}-{self.numbers}"
        return f"{name}-{short_digest(self.match)}" if self.match else name

    @property
    def rules(self) -> tuple[str, ...]:
        """What sends a connection to a backend. There is one."""
        return tuple(f"meta l4proto {self.protocol} {one}" for one in self._translations)

    @property
    def _translations(self) -> tuple[str, ...]:
        if self.first == self.last:
            return translations(self.backends)
        by_target: dict[int | None, list[Backend]] = {}
        for backend in self.backends:
            by_target.setdefault(None if backend in self.fixed else backend.port, []).append(
                backend
            )
        *earlier, last = by_target.items()
        rules, left = [], sum(backend.weight for backend in self.backends)
        for target, backends in earlier:
            # Each takes its share of the connections that those before it have left.
            share = sum(backend.weight for backend in backends)
            rules.append(f"numgen inc mod {left} < {share} {self._toward(target, backends)[0]}")
            left -= share
        return *rules, *self._toward(*last)

    def _toward(self, target: int | None, backends: Sequence[Backend]) -> tuple[str, ...]:
        """The translations to *backends*, whose ports begin at *target*; None: they are fixed."""
        if target is None:
            return translations(backends)
        to_address = translations([replace(backend, port=None) for backend in backends])
        if target == self.first:
            return to_address  # the port stays as it is
        pairs = (f"{n} : {target + n - self.first}" for n in range(self.first, self.last + 1))
        # Without the map the port is not known. The client sends again; refused, it would give up.
        return f"{to_address[0]} : th dport map {{ {', '.join(pairs)} }}", "drop"


def port_ranges(topology: Topology, drafts: Memo | None = None) -> list[PortRange]:
    """Return the published ports of both modes; those of one port and place are one.

    The tables are IPv4's: a host's own port at an IPv6 address is left out, the mesh's is at RELAY.
    """
    mesh = [(mesh_backends(topology, pool), some) for pool, some in topology.ports_by_pool.items()]
    found: list[PortRange] = []
    drafts = drafts or Memo()
    # Most changes leave the ports alone, and one of TCP leaves a telephone exchange's of UDP.
    for protocol in sorted(Protocol, key=attrgetter("value")):
        pools = [(some, own) for some, ports in mesh if (own := of_protocol(ports, protocol))]
        host_ports = of_protocol(topology.host_ports, protocol)
        places = addresses_behind(topology, host_ports)
        found += drafts.each(("port ranges", protocol), _ranges, pools, host_ports, places)
    return found


def of_protocol[P: (PublishedPort, HostPort)](ports: Iterable[P], protocol: Protocol) -> list[P]:
    return [port for port in ports if port.protocol is protocol]


def addresses_behind(topology: Topology, ports: Iterable[HostPort]) -> dict[SandboxId, IPAddress]:
    """Return those of the topology's port_addresses that *ports* lead to."""
    known = topology.port_addresses
    return {id_: known[id_] for id_ in known.keys() & {port.sandbox for port in ports}}


def _ranges(
    mesh: Iterable[tuple[list[Backend], list[PublishedPort]]],
    host_ports: Iterable[HostPort],
    places: Mapping[SandboxId, IPAddress],
) -> list[PortRange]:
    """Backends are made for each range: for each port they would be hundreds of thousands."""
    ports: dict[_Where, _Targets] = {}
    relay = ip_network(RELAY)
    for backends, published in mesh:
        for one in published:
            here = one if _is_ipv4(one) else replace(one, within=relay)
            targets = ports.setdefault(_where(here), [])
            if backends:
                targets.append((backends, one.target_port))
    for host_port in filter(_is_ipv4, host_ports):
        targets = ports.setdefault(_where(host_port), [])
        if address := places.get(host_port.sandbox):
            targets.append(([Backend(address, None)], host_port.target_port))
    return sorted(_joined(ports), key=lambda p: (p.protocol, p.first, p.match))


def mesh_ports_6(topology: Topology) -> list[PortRange]:
    """Return the mesh's ports whose IPv6 clients the kernel takes to backends, each alone."""
    if not topology.enters_by_ipv6:
        return []
    ports: dict[_Where, list[Backend]] = {}
    own = set(map(_where, topology.host_ports))
    for published in topology.published_ports:
        if published.backends_ipv6 and _where(published) not in own:
            for backend in mesh_backends(topology, published.backends_ipv6):
                target = replace(backend, port=published.target_port)
                ports.setdefault(_where(published), []).append(target)
    return [
        PortRange(one.protocol.value, one.port, one.port, tuple(backends), one.within, None)
        for one in topology.redirects
        if (backends := ports.get((one.protocol, one.port, one.within, None)))
    ]


def kept_by_programs(topology: Topology, version: int) -> tuple[str, ...]:
    """Return what matches connections to ports that programs of this host have themselves.

    One that a program has at all IPv6 addresses has no redirect, and needs no rule there.
    """
    kept = [one for one in topology.listeners if (one.protocol.value, one.port) in topology.ports]
    everywhere = [_port_of(one) for one in kept if one.address is None and version == 4]
    somewhere = [
        f"{one.address} . {_port_of(one)}"
        for one in kept
        if one.address and one.address.version == version and not one.address.is_unspecified
    ]
    matches = (("", everywhere), ("ip daddr . " if version == 4 else "ip6 daddr . ", somewhere))
    return tuple(
        f"{address}meta l4proto . th dport {{ {', '.join(sorted(ports))} }}"
        for address, ports in matches
        if ports
    )


def _port_of(listener: Listener) -> str:
    return f"{listener.protocol.value} . {listener.port}"


def _joined(ports: Mapping[_Where, _Targets]) -> Iterator[PortRange]:
    def steps_after(where: _Where, port: int) -> list[int] | None:
        protocol, _, within, interface = where
        following = ports.get((protocol, port + 1, within, interface))
        return _steps(ports[protocol, port, within, interface], following)

    in_order = iter(sorted(ports, key=lambda where: (where[0].value, str(where[2:]), where[1])))
    for where in in_order:
        protocol, first, within, interface = where
        last, steps = first, steps_after(where, first)
        while steps is not None and steps_after(where, last) == steps:
            _, last, _, _ = next(in_order)
        versions = [[replace(one, port=to) for one in some] for some, to in ports[where]]
        fixed = (some for some, step in zip(versions, steps or (), strict=False) if step == 0)
        backends = tuple(chain(*versions))
        yield PortRange(
            protocol.value, first, last, backends, within, interface, frozenset(chain(*fixed))
        )


def _steps(targets: _Targets, following: _Targets | None) -> list[int] | None:
    """How each target grows from one port to the next; None if they are not of one range."""
    if following is None or [some for some, _ in targets] != [some for some, _ in following]:
        return None
    steps = [then - now for (_, now), (_, then) in zip(targets, following, strict=True)]
    return steps if {0, 1}.issuperset(steps) else None


def _is_ipv4(port: PublishedPort | HostPort) -> bool:
    return port.within is None or port.within.version == 4


def _where(published: PublishedPort | HostPort) -> _Where:
    return published.protocol, published.port, published.within, published.interface


def mesh_backends(topology: Topology, pool: Iterable[IPAddress]) -> list[Backend]:
    """Return to which of *pool* the mesh sends; to none while this host is not part of it."""
    if topology.ingress is None or topology.own_ingress is None:
        return []
    # Where a bridge overlaps the ingress network, its containers would get the clients.
    reached = [address for address in pool if address not in topology.bridged]
    return live_backends(topology, topology.ingress.network, reached)


def live_backends(
    topology: Topology, network: NetworkId, addresses: Iterable[IPAddress]
) -> list[Backend]:
    """Return those of *addresses* that can be sent to, those of this host with the larger share."""
    return [
        Backend(
            address,
            None,
            LOCAL_WEIGHT if topology.is_local(network, address) else REMOTE_WEIGHT,
        )
        for address in sorted(set(topology.live(network, addresses)), key=int)
    ]


def opening_rules(openings: Iterable[Opening], version: int, link: str) -> Iterator[str]:
    """Return the rules that let through to *link* what is opened in that *version* of IP."""
    family, pings = ("ip", "icmp") if version == 4 else ("ip6", "icmpv6")
    for opening in openings:
        if opening.address.version != version:
            continue
        there = f"{family} daddr {opening.address} oifname {link}"
        if opening.interfaces:
            names = ", ".join(f'"{name}"' for name in sorted(set(opening.interfaces)))
            there += f" iifname {{ {names} }}"
        if opening.ports is None:
            yield f"{there} accept"
            continue
        yield f"{there} {pings} type echo-request accept"
        for protocol in Protocol:
            if ports := [port for kind, port in opening.ports if kind is protocol]:
                yield f"{there} {protocol.value} dport {_set_of(ports)} accept"


def runs(numbers: Iterable[int]) -> Iterator[tuple[int, int]]:
    """Return the first and the last of each run of neighbours among *numbers*, in order."""
    for _, run in groupby(enumerate(sorted(set(numbers))), lambda pair: pair[1] - pair[0]):
        found = [number for _, number in run]
        yield found[0], found[-1]


def span(first: int, last: int) -> str:
    """`80`, or `8000-8010`."""
    return str(first) if first == last else f"{first}-{last}"


def redirect_rules(redirects: Sequence[Redirect]) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Return the rules that take IPv6 clients to what answers them, and those that close all
    other ways there. Pure."""
    # Only what is for this host: a sandbox's connection to that port of another passes here, too.
    local = "fib daddr type local"
    rules: list[str] = []
    guards: list[str] = []
    for protocol in dict.fromkeys(one.protocol for one in redirects):
        port = f"{protocol.value} dport"
        own = [one for one in redirects if one.protocol is protocol]
        ports: dict[tuple[IPNetwork | None, int], list[int]] = {}
        closed: dict[IPNetwork, list[int]] = {}
        for one in own:
            if not one.is_closed:
                ports.setdefault((one.within, one.to), []).append(one.port)
            elif one.within:
                closed.setdefault(one.within, []).append(one.port)
        # Nothing listens at the port itself, so the kernel refuses what is not taken elsewhere.
        rules += (f"ip6 daddr {at} {port} {_set_of(some)} return" for at, some in closed.items())
        alone = {some[0]: to for (at, to), some in ports.items() if not at and len(some) == 1}
        targets = alone if len(alone) > REDIRECT_RULES_MAX else {}
        # Those of one address first: the same port may be another's at all others.
        for (at, to), some in sorted(ports.items(), key=lambda item: item[0][0] is None):
            if at or some[0] not in targets:
                within = f"ip6 daddr {at} " if at else ""
                rules.append(f"{within}{port} {_set_of(some)} {local} redirect to :{to}")
        if targets:
            pairs = ", ".join(f"{number} : {to}" for number, to in targets.items())
            match = f"{port} {_set_of(targets)} {local}"
            # A packet that finds the map empty, as a port comes or goes, is sent again.
            rules += [f"{match} redirect to :{port} map {{ {pairs} }}", f"{match} drop"]
        # Not answers: while no daemon runs, the kernel may draw these ports for the host's clients.
        proxied_ports = _set_of(one.to for one in own)
        guards.append(f"{port} {proxied_ports} ct direction original ct status ! dnat drop")
    return tuple(rules), tuple(guards)


def onward_rules(
    redirects: Sequence[Redirect], link: str, mesh: Iterable[PortRange] = ()
) -> Iterator[str]:
    """Return the rules that take IPv6 clients straight to sandboxes: to this host's, which are
    behind *link*, and to the chains of the *mesh*'s ports."""
    # Answers to a link-local address, or to another sandbox, would not find the way back.
    from_afar = f"iifname != {link} ip6 saddr != fe80::/10 fib daddr type local"
    placed = [one for one in redirects if one.within]
    chains = {(Protocol(port.protocol), port.first, port.within): port.chain for port in mesh}
    for one in redirects:
        if one.onward:
            verdict = f"dnat ip6 to [{one.onward[0]}]:{one.onward[1]}"
        elif chains and (name := chains.get((one.protocol, one.port, one.within))):
            verdict = f"goto {name}"
        else:
            continue
        # The same port may be another's at some address.
        others = (o for o in placed if (o.protocol, o.port) == (one.protocol, one.port))
        where = [f"ip6 daddr != {o.within}" for o in others if not one.within]
        where += [f"ip6 daddr {one.within}"] if one.within else []
        yield " ".join([f"{one.protocol.value} dport {one.port}", *where, from_afar, verdict])


def onward_passes(redirects: Iterable[Redirect]) -> Iterator[str]:
    """Return the rule that lets through what onward_rules() have translated, if there are any."""
    targets = {
        f"{one.onward[0]} . {one.protocol.value} . {one.onward[1]}"
        for one in redirects
        if one.onward
    }
    if targets:
        known = ", ".join(sorted(targets))
        yield f"ip6 daddr . meta l4proto . th dport {{ {known} }} ct status dnat accept"


def _set_of(ports: Iterable[int]) -> str:
    return f"{{ {', '.join(span(*run) for run in runs(ports))} }}"
