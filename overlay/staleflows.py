"""Decides which conntrack and neighbour entries are stale after the topology has changed. Pure.

Tables and maps say where the next connection goes. But the kernel also remembers: a flow keeps
its backend as long as packets come, which for UDP may be for ever (a log sender never changes its
port); one that came before its port or virtual IP was there is never translated; and an ARP cache
keeps a MAC for half a minute after its owner is another.
"""

from __future__ import annotations

from collections.abc import Collection, Container, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from ipaddress import ip_address
from operator import attrgetter
from typing import NamedTuple, TypeAlias

from overlay.resources import HOST
from overlay.rulesets import NOBODY, NOBODY_6, RESOLVER_PORT
from overlay.topology import (
    HostPort,
    IPAddress,
    IPNetwork,
    NetworkId,
    Protocol,
    PublishedPort,
    Redirect,
    Sandbox,
    Topology,
)

_NOBODIES = frozenset(map(ip_address, (NOBODY, NOBODY_6)))
#: With more new addresses at once, one visit to each sandbox costs less than a broadcast for each.
ANNOUNCED_MAX = 64

#: By published port of UDP, where it leads: backends, and the port at which they listen.
Leads: TypeAlias = Mapping[int, Collection[tuple[Collection[IPAddress], int]]]


@dataclass(frozen=True, slots=True)
class Flow:
    """What is sent to *asked* and goes to *backend*, which may not have answered yet."""

    asked: IPAddress
    backend: IPAddress
    is_datagram: bool
    is_answered: bool = True
    backend_port: int = 0  # 0 where the protocol has none


@dataclass(frozen=True, slots=True)
class Datagrams:
    """A flow of UDP in the host's namespace, from *sender* to *port*; answers go to *answer_port*.

    It *is_sent_on* to another destination, or *is_hidden* behind the host's address, or neither.
    It *is_to_host* and *is_from_host* if those addresses are the host's own. It arrives at
    *backend_port* of *backend*.
    """

    sender: IPAddress
    port: int
    answer_port: int
    is_sent_on: bool = False
    is_hidden: bool = False
    is_to_host: bool = False
    is_from_host: bool = False
    backend: IPAddress | None = None
    backend_port: int = 0


@dataclass(frozen=True, slots=True)
class Switch:
    """A running *sandbox* has joined or left a bridge, and so has a *new* outer address.

    A server of UDP answers from that at once, which fits no flow that leads to the *old* one.
    """

    sandbox: str
    old: IPAddress
    new: IPAddress


@dataclass(frozen=True, slots=True)
class Survivors:
    """Which flows may go on, by the backend that they were sent to.

    *known* addresses exist, *live* ones may get new connections as well, *silent* ones may not
    because their hosts do not answer. Flows to backends outside of *subnets* are not ours to end.
    *moved* have another MAC than before, or now none, or had none and are not among *arrived*.
    """

    subnets: frozenset[IPNetwork]
    known: frozenset[IPAddress]
    live: frozenset[IPAddress]
    moved: Mapping[NetworkId, frozenset[IPAddress]] = field(default_factory=dict)
    #: Where a flow may be over: the subnet of what changed. The gateway's is the host's.
    concerned: frozenset[IPNetwork] = frozenset()
    silent: frozenset[IPAddress] = frozenset()
    #: New addresses that one broadcast tells to all sandboxes of their network.
    arrived: frozenset[tuple[NetworkId, IPAddress]] = frozenset()
    #: Backends that have left. One that is live again may be of another service.
    left: frozenset[IPAddress] = frozenset()
    #: Ports of UDP that the host has just begun to take somewhere.
    opened: frozenset[int] = frozenset()
    #: Virtual IPs that have just begun to lead somewhere. What is not translated there ends.
    served: frozenset[IPAddress] = frozenset()
    #: A sandbox that has sent to none of these has no flow to end. None: any may have.
    changed: frozenset[IPAddress] | None = None
    #: Addresses on this host that no balancer chooses, and whose flows go on.
    staying: frozenset[IPAddress] = frozenset()
    #: Ports of UDP whose IPv6 clients go straight to a sandbox, with its address and port.
    onward: frozenset[tuple[int, IPAddress, int]] = frozenset()
    switches: frozenset[Switch] = frozenset()
    #: All of them if one has closed: the address behind it may be another sandbox's already.
    leads: Leads | None = None
    #: Those of *subnets* that the host's own rules lead to. None: all may be.
    host_subnets: frozenset[IPNetwork] | None = None
    #: Addresses that are no more. To those that neither went, left nor fell silent, a user's own
    #: rules may lead. None: any may have gone, as while no daemon ran.
    gone: frozenset[IPAddress] | None = None
    #: The ports of UDP that have closed, or have another use. None: any may have.
    closed: frozenset[int] | None = None

    def of_host(self) -> Survivors:
        """Return these for the host's namespace, which may translate to a LAN by rules of its own.

        That may be a macvlan's, or have the addresses of an overlay.
        """
        return self if self.host_subnets is None else replace(self, subnets=self.host_subnets)

    def is_astray(self, flow: Datagrams) -> bool:
        """Whether *flow* began before a port was opened or closed, and goes where it led then."""
        if self._has_lost_its_port(flow):
            return True
        if flow.is_sent_on:  # of IPv6 to a socket that may be gone; else ends() knows better
            is_doubtful = flow.sender.version == 6 and flow.backend not in self.live
            is_onward = (flow.port, flow.backend, flow.backend_port) in self.onward
            return is_doubtful and not is_onward and flow.port in self.opened
        if flow.is_hidden:  # what its peer sends to that port counts as an answer
            is_ours = any(flow.sender in subnet for subnet in self.subnets)
            return is_ours and flow.answer_port in self.opened
        if flow.is_to_host and flow.port in self.opened:
            return True
        return flow.is_from_host and flow.answer_port in self.opened

    def _has_lost_its_port(self, flow: Datagrams) -> bool:
        if self.leads is None or flow.backend is None or not (flow.is_sent_on and flow.is_to_host):
            return False
        if self.closed is not None and flow.port not in self.closed:
            return False
        return self._is_ours(flow.backend) and not any(
            flow.backend_port == port and flow.backend in backends
            for backends, port in self.leads.get(flow.port, ())
        )

    def _is_ours(self, backend: IPAddress) -> bool:
        return backend not in self.staying and any(backend in subnet for subnet in self.subnets)

    def _may_have_changed(self, backend: IPAddress) -> bool:
        gone = self.gone
        return gone is None or backend in gone or backend in self.left or backend in self.silent

    def is_over(self, *, asked: IPAddress, backend: IPAddress, is_datagram: bool) -> bool:
        """As ends(), for a flow that *backend* answers."""
        return self.ends(Flow(asked, backend, is_datagram))

    def ends(self, flow: Flow) -> bool:
        """Whether *flow* has to find another backend.

        Datagrams have no end that one could wait for. A connection may finish with a backend that
        is being drained, or whose host is thought dead. One that a silent host has not answered yet
        finds a living backend with its client's next try. Where the host does answer, that answer
        may be on its way: the client would go on talking to a backend that knows nothing of it.
        """
        asked, backend = flow.asked, flow.backend
        if backend in _NOBODIES:
            if backend.version == 6 and flow.is_answered:
                return False  # every `redirect` of a local client leads to ::1, too
            # What is not the resolver's was refused, and there may be a backend now.
            return asked != backend and flow.backend_port != RESOLVER_PORT
        if not (self._is_ours(backend) and self._may_have_changed(backend)):
            return False
        if backend not in self.known:
            return True
        if flow.is_datagram:
            return backend not in self.live or backend in self.left
        return not flow.is_answered and backend in self.silent

    def is_stranded(self, flow: Flow) -> bool:
        """Whether *flow*, which is not over, still waits for a backend that has left.

        If a segment was lost, its client repeats the SYN a second later, when the task may have
        closed its port. The client must not hear that refusal. It ends the flow for conntrack, so
        the next SYN finds a backend that lives.
        """
        return not flow.is_answered and flow.backend in self.left


def bystanders(
    old: Topology | None, new: Topology, before: frozenset[IPAddress]
) -> frozenset[IPAddress]:
    """Return the addresses of *new* to which no virtual IP has ever led; *before*: those of *old*.

    Of what was there when the daemon started, that is not known.
    """
    if old is None:
        return frozenset()
    found = new.addresses - (old.addresses - before)
    return found.difference(*(vip.backends for vip in new.virtual_ips))


def survivors(
    old: Topology | None,
    new: Topology,
    owed: Iterable[Survivors] = (),
    bystanding: frozenset[IPAddress] = frozenset(),
) -> Survivors | None:
    """Return what to keep on the way from *old* to *new*; None if there is nothing to forget.

    Without *old* (a daemon that starts) whatever is not wanted now has to go. *owed* is of earlier
    changes, and has not been forgotten everywhere yet. *bystanding* are bystanders() of *old*.
    """
    moved: dict[NetworkId, set[IPAddress]] = {}
    # A new address may have been another endpoint's while no daemon ran.
    old_macs = old.mac_of if old else {}
    is_same = old is new  # only what is owed, which is asked for at each step of a long line
    differing = set() if is_same else {key for key, _ in old_macs.items() ^ new.mac_of.items()}
    arrived = _announced(new, [key for key in differing if old and key not in old_macs])
    for network, address in differing - arrived:
        moved.setdefault(network, set()).add(address)
    subnets = _subnets(new) | (_subnets(old) if old else frozenset())
    of_host = _host_subnets(new) | (_host_subnets(old) if old else set())
    known, live, concerned = new.addresses, _live(new), subnets
    left: frozenset[IPAddress] = frozenset()
    served, silent, changed = _open_virtual_ips(new), _silent(new) - live, None
    gone = old.addresses - known if old else None
    if old:
        # A host that was away hears in one change that an address was given up and given again.
        replaced = {address for addresses in moved.values() for address in addresses}
        left = frozenset() if is_same else _live(old) - (live - replaced)
        joined = _joined(old, new)
        served -= _open_virtual_ips(old) - {
            v.address for v in new.virtual_ips if v.network in joined
        }
        changed = (old.addresses - known) | left | served
        changed |= silent - _silent(old)
        # What was refused at one stays so, though its address may be a task's next.
        changed |= {v.address for v in old.virtual_ips} - {v.address for v in new.virtual_ips}
        concerned = frozenset(s for s in subnets if any(address in s for address in changed))
        changed -= bystanding - served  # only the host can have translated to those
        if _opens_ports(old, new):
            concerned |= {new.gateway}  # the host's own clients were refused until now
    opened, closed = _opened_and_closed(old, new)
    switches = frozenset(_switches(old, new) if old else ())
    for earlier in owed:
        subnets, concerned = subnets | earlier.subnets, concerned | earlier.concerned
        left, opened, served = left | earlier.left, opened | earlier.opened, served | earlier.served
        changed = _union(changed, earlier.changed)
        arrived, switches = arrived | earlier.arrived, switches | earlier.switches
        gone = _union(gone, earlier.gone)
        if earlier.leads is not None:
            closed = _union(closed, earlier.closed)
        of_host |= earlier.of_host().subnets
        for network, addresses in earlier.moved.items():
            moved.setdefault(network, set()).update(addresses)
    has_closed = closed is None or bool(closed)
    if not (moved or arrived or concerned or opened or switches or has_closed):
        return None
    return Survivors(
        subnets=subnets,
        known=known,
        live=live,
        silent=silent,
        moved={network: frozenset(addresses) for network, addresses in moved.items()},
        arrived=arrived,
        concerned=concerned,
        left=left,
        opened=opened,
        served=served,
        changed=changed,
        staying=_staying(new),
        onward=frozenset(
            (p.port, *p.onward) for p in new.redirects if p.onward and p.protocol is Protocol.UDP
        ),
        switches=switches,
        leads=_leads(new) if has_closed else None,
        host_subnets=frozenset(of_host),
        gone=gone,
        closed=closed,
    )


def _union[T](one: frozenset[T] | None, other: frozenset[T] | None) -> frozenset[T] | None:
    """None stands for all."""
    return None if one is None or other is None else one | other


def _announced(
    topology: Topology, new: Iterable[tuple[NetworkId, IPAddress]]
) -> frozenset[tuple[NetworkId, IPAddress]]:
    """Return those of the *new* addresses that their network's bridge can announce.

    None of IPv6: the owner would hear it too, and write a conflict to the kernel's log. None
    that other hosts would hear: each would tell all, and one that lags would tell an old MAC.
    """
    ingress = topology.ingress and topology.ingress.network
    bridged = {n.id for n in topology.networks if not (n.parent or n.apart or n.id == ingress)}
    bridged -= {n.id for n in topology.networks if topology.floods_arp(n)}
    found = [(network, one) for network, one in new if network in bridged and one.version == 4]
    return frozenset(found if len(found) <= ANNOUNCED_MAX else ())


def _altered(old: Topology, new: Topology) -> Iterator[tuple[Sandbox, Sandbox]]:
    """The running sandboxes that may have changed, as they were and as they are."""
    had = {sandbox.id: sandbox for sandbox in old.sandboxes}
    return ((had[one.id], one) for one in new.sandboxes if had.get(one.id, one) is not one)


def _switches(old: Topology, new: Topology) -> Iterator[Switch]:
    for before, sandbox in _altered(old, new):
        for version in 4, 6:
            had, has = old.outer_address(before, version), new.outer_address(sandbox, version)
            if had and has and had != has:
                yield Switch(sandbox.id, had, has)


def _joined(old: Topology, new: Topology) -> set[NetworkId]:
    """The networks that a running sandbox was connected to: it has an address before its rules."""
    return {
        attachment.network
        for before, sandbox in _altered(old, new)
        for attachment in sandbox.attachments
        if attachment not in before.attachments
    }


class _Ports(NamedTuple):
    """Ports of UDP."""

    mesh: list[PublishedPort]
    own: list[HostPort]
    redirects: list[Redirect]

    @classmethod
    def of(cls, topology: Topology, numbers: Container[int] = range(1 << 16)) -> _Ports:
        udp = Protocol.UDP
        return cls(
            [p for p in topology.published_ports if p.port in numbers and p.protocol is udp],
            [p for p in topology.host_ports if p.port in numbers and p.protocol is udp],
            [p for p in topology.redirects if p.port in numbers and p.protocol is udp],
        )

    def ways_in(self) -> set[tuple[int, object]]:
        """Each with what tells one use of it from another."""
        return {
            *((p.port, (p.within, p.interface)) for p in self.mesh),
            *((p.port, p) for p in self.own),
            *((p.port, (p.to, p.within, p.is_closed)) for p in self.redirects),
        }

    def ways_onward(self) -> set[tuple[int, object]]:
        return {(p.port, p) for p in self.redirects if p.onward}

    def uses(self) -> set[tuple[int, object, int]]:
        return {
            *((p.port, p.service, p.target_port) for p in self.mesh),
            *((p.port, p.sandbox, p.target_port) for p in self.own),
        }


def _opened_and_closed(
    old: Topology | None, new: Topology
) -> tuple[frozenset[int], frozenset[int] | None]:
    """Return the ports of UDP that have opened, and those that are Survivors.closed."""
    if old is None:
        return frozenset(port for port, _ in _Ports.of(new).ways_in()), None
    opened = {one.port for one in old.listeners - new.listeners if one.protocol is Protocol.UDP}
    if not (numbers := _differing_ports(old, new)):
        return frozenset(opened), frozenset()
    had, has = _Ports.of(old, numbers), _Ports.of(new, numbers)
    # A flow that the program answers can go on when the kernel takes new ones onward. One that was
    # taken onward has to end when that does.
    ways = (has.ways_in() - had.ways_in()) | (had.ways_onward() - has.ways_onward())
    closed = frozenset(port for port, _, _ in had.uses() - has.uses())
    return frozenset(opened | {port for port, _ in ways}), closed


def _differing_ports(old: Topology, new: Topology) -> set[int]:
    """Return the numbers at which they may differ. Of ten thousand, most are the very same."""
    numbers: set[int] = set()
    parts = attrgetter("published_ports", "host_ports", "redirects")
    for had, has in zip(parts(old), parts(new), strict=True):
        if had != has:
            shared = set(map(id, had)).intersection(map(id, has))
            numbers.update(one.port for one in (*had, *has) if id(one) not in shared)
    return numbers


def _leads(topology: Topology) -> Leads:
    leads: dict[int, list[tuple[Collection[IPAddress], int]]] = {}
    for one in topology.published_ports:
        if one.protocol is Protocol.UDP:
            pools = one.backends, one.backends_ipv6
            leads.setdefault(one.port, []).extend((pool, one.target_port) for pool in pools)
    for own in topology.host_ports:
        if own.protocol is Protocol.UDP and (address := topology.port_addresses.get(own.sandbox)):
            leads.setdefault(own.port, []).append(((address,), own.target_port))
    return leads


def _subnets(topology: Topology) -> frozenset[IPNetwork]:
    subnets = {subnet for network in topology.networks for subnet in network.subnets}
    return frozenset(_gateway_subnets(topology) | subnets)


def _gateway_subnets(topology: Topology) -> set[IPNetwork]:
    return {subnet for subnet in (topology.gateway, topology.gateway_ipv6) if subnet}


def _staying(topology: Topology) -> frozenset[IPAddress]:
    """The host's own, where a redirect takes its sandboxes; and where their ports lead by IPv6."""
    found: list[IPAddress | None] = [subnet[1] for subnet in _gateway_subnets(topology)]
    for network in topology.networks:
        found += network.host_addresses
    if topology.gateway_ipv6:
        found += (topology.outer_address(sandbox, 6) for sandbox in topology.sandboxes)
    return frozenset(filter(None, found))


def _live(topology: Topology) -> frozenset[IPAddress]:
    pools = [(vip.network, vip.backends) for vip in topology.virtual_ips]
    if topology.ingress:
        network = topology.ingress.network
        pools += [(network, pool) for pool in topology.ports_by_pool]
        if topology.enters_by_ipv6:
            pools += {(network, port.backends_ipv6) for port in topology.published_ports}
    live = {address for network, backends in pools for address in topology.live(network, backends)}
    published = {port.sandbox for port in topology.host_ports}
    lans = {network.id for network in topology.networks if network.parent}
    for sandbox in topology.sandboxes:
        # In its own namespace datagrams are sent on to these (mesh.py, "wildcard"; lans.py).
        if sandbox.id in published or _on_ingress(topology, sandbox):
            live.update(one.address for one in sandbox.attachments if one.network in lans)
            if address := topology.outer_address(sandbox):
                live.add(address)
    return frozenset(live)


def _on_ingress(topology: Topology, sandbox: Sandbox) -> bool:
    ingress = topology.ingress
    return ingress is not None and any(a.network == ingress.network for a in sandbox.attachments)


def _silent(topology: Topology) -> frozenset[IPAddress]:
    if not (masked := topology.masked - {topology.underlay.address}):
        return frozenset()
    return frozenset(address for (_, address), vtep in topology.vtep_of.items() if vtep in masked)


def _open_virtual_ips(topology: Topology) -> frozenset[IPAddress]:
    """Those for which Topology.live() has a backend. The first known one settles it."""
    return frozenset(
        vip.address
        for vip in topology.virtual_ips
        if any((vip.network, backend) in topology.vtep_of for backend in vip.backends)
    )


def _opens_ports(old: Topology, new: Topology) -> bool:
    before, now = _open_ports(old), _open_ports(new)
    place = attrgetter("protocol", "port", "within")
    # At most changes they are the same objects, and there may be ten thousand.
    return before != now and not set(map(place, before)).issuperset(map(place, now))


def _open_ports(topology: Topology) -> list[PublishedPort]:
    if topology.ingress is None:
        return []
    network = topology.ingress.network
    pools = topology.ports_by_pool.items()
    return [port for pool, ports in pools if topology.live(network, pool) for port in ports]


def learned(topology: Topology, keep: Survivors) -> dict[NetworkId, frozenset[IPAddress]]:
    """Return what has moved where neighbours are asked for. On the ingress network they are set."""
    ingress = topology.ingress and topology.ingress.network
    return {network: moved for network, moved in keep.moved.items() if network != ingress}


def concerned_sandboxes(topology: Topology, keep: Survivors) -> list[str]:
    """Return the sandboxes that may remember something that has to go."""
    networks = {n.id for n in topology.networks if keep.concerned.intersection(n.subnets)}
    networks.update(learned(topology, keep))
    return [s.id for s in topology.sandboxes if any(a.network in networks for a in s.attachments)]


def reached(topology: Topology, where: Collection[str]) -> dict[str, set[IPNetwork]]:
    """Return the subnets to whose addresses each of the namespaces *where* translates."""
    subnets = {network.id: network.subnets for network in topology.networks}
    reached = {
        str(sandbox.id): {
            s for attachment in sandbox.attachments for s in subnets[attachment.network]
        }
        for sandbox in topology.sandboxes
        if sandbox.id in where
    }
    return {**reached, HOST: _host_subnets(topology)} if HOST in where else reached


def _host_subnets(topology: Topology) -> set[IPNetwork]:
    ingress = topology.ingress and topology.ingress.network
    networks = (n for n in topology.networks if n.host_address or n.id == ingress)
    return _gateway_subnets(topology).union(*(network.subnets for network in networks))
