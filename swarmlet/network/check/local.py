"""`net check` for bridges, LANs and the ports that only this host publishes.

Nothing is sent from a container that manages its network itself: its routes may lead anywhere. And
since its rules may drop anything, its silence is a note, not a fault.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from ipaddress import ip_address, ip_network
from pathlib import Path

import trio

from overlay.lans import ROUTED_MODES
from overlay.netns import run_in_netns
from overlay.publishing import runs, span
from overlay.sockets import read_listeners
from overlay.topology import HostPort, IPAddress, Listener, Network, Protocol, Topology
from swarmlet.cluster.assignment import Assignment
from swarmlet.cluster.session import EndpointView, Kind, TaskAssignment
from swarmlet.engine.records import DEFAULT_NETWORK, ContainerRecord
from swarmlet.network.assigned import is_off_network
from swarmlet.network.check.probes import Fault, answers_arp, connect, in_short, misrouted, ping
from swarmlet.network.controller import HostNetwork
from swarmlet.network.interfaces import source_toward
from swarmlet.runtime.external.programs import DEFAULTS_OF_DOCKER, OWN
from swarmlet.util.numerals import SHORT_ID
from swarmlet.util.records import dataclass

# What ought to work on the networks that are not overlays, and at this host's own ports.
#
# For check.py. Every address here is a container's or this host's: a LAN's router and its other
# machines are not ours to try.


#: Modes of macvlan and ipvlan whose members meet on the LAN's link. In ROUTED_MODES only those of
#: one host meet without a router. In the others it is up to the switch, or nobody meets.
LINKED_MODES = "bridge", "l2"


@dataclass(frozen=True, slots=True)
class Member:
    """One on another host has a *mac* and no *sandbox*. *gateway*: where it reaches this host."""

    sandbox: str
    address: IPAddress
    gateway: IPAddress | None = None
    mac: str = ""


@dataclass(frozen=True, slots=True)
class Segment:
    """Those in one subnet of *network* (None: the default bridge), and whether they *meet*."""

    network: Network | None
    members: tuple[Member, ...]
    meet: bool

    @property
    def name(self) -> str:
        return self.network.name if self.network else DEFAULT_NETWORK

    @property
    def between(self) -> tuple[str, str]:
        """The hop between its members, and what is likely to break it."""
        if self.network is None:
            return "forwarding", "a firewall of this host does not let it forward on swl-gw"
        if parent := self.network.parent:
            return "LAN", f"{parent} is down, or a switch or hypervisor drops containers' frames"
        return "bridge", "another program filters there, or in the containers"


def default_bridge(topology: Topology) -> Segment:
    members = (
        Member(sandbox.id, sandbox.gateway.address, topology.gateway_address)
        for sandbox in topology.sandboxes
        if sandbox.gateway and sandbox.gateway.meets
    )
    return Segment(None, tuple(members), meet=True)


def segments(topology: Topology, network: Network, away: Collection[str]) -> Iterator[Segment]:
    """Without the members on hosts that are *away*."""
    of_host = *network.host_addresses, *network.internal_addresses
    gateways = {address.version: address for address in of_host}
    members = [
        Member(sandbox.id, address, gateways.get(address.version))
        for sandbox in topology.sandboxes
        for attachment in sandbox.attachments
        if attachment.network == network.id
        for address in filter(None, (attachment.address, attachment.address_ipv6))
    ]
    if network.mode in LINKED_MODES:
        members += (
            Member("", address, mac=topology.mac_of[id_, address])
            for (id_, address), vtep in topology.vtep_of.items()
            if id_ == network.id and vtep != topology.underlay.address and str(vtep) not in away
        )
    meet = not (network.apart or network.flag) and network.mode in LINKED_MODES + ROUTED_MODES
    for subnet in network.subnets:
        yield Segment(network, tuple(one for one in members if one.address in subnet), meet)


def addresses_of_host(topology: Topology) -> set[IPAddress]:
    """Those from which it sends to its containers."""
    found = {subnet[1] for subnet in (topology.gateway, topology.gateway_ipv6) if subnet}
    for network in topology.networks:
        found.update(network.host_addresses, network.internal_addresses)
    return found


def entrance(topology: Topology, port: HostPort) -> IPAddress:
    """Where a program of this host finds *port*."""
    if port.within is None or topology.gateway_address in port.within:
        return topology.gateway_address
    return port.within.network_address


def why_untried(topology: Topology, port: HostPort, inside: Iterable[Listener]) -> str:
    """Why a connection to *port* would tell nothing, if so. *inside* listen in its container."""
    address, at = topology.port_addresses.get(port.sandbox), entrance(topology, port)
    if address is None:
        return "none of the container's networks takes published ports"
    if {None, at} & _places(topology.listeners, port.protocol, port.port):
        return "a program of the host has it"
    if port.protocol is not Protocol.TCP or at.version == 6:
        return "only TCP over IPv4 is"
    places = _places(inside, port.protocol, port.target_port)
    if not places:
        return "nothing listens behind it yet"
    if not {None, address} & places:
        return f"its program listens at {min(map(str, places))}, where the port does not lead"
    return f"it is only for clients on {port.interface}" if port.interface else ""


def _places(listeners: Iterable[Listener], protocol: Protocol, port: int) -> set[IPAddress | None]:
    return {one.address for one in listeners if one.port == port and one.protocol is protocol}


#: Members that ask each other one. With two, a broken one does not make all others look so.
ASKERS = 2
#: Containers of other runtimes, such as gVisor, may have a network stack of their own.
PLAIN_RUNTIMES = "", OWN, "crun", "youki", *DEFAULTS_OF_DOCKER
BROADCAST = "ff:ff:ff:ff:ff:ff"
NO_PINGS = {
    4: Path("/proc/sys/net/ipv4/icmp_echo_ignore_all"),
    6: Path("/proc/sys/net/ipv6/icmp/echo_ignore_all"),
}


def lost_addresses(
    assignment: Assignment,
    records: Iterable[ContainerRecord],
    only: str,
    why: Callable[[ContainerRecord, str], str],
) -> Iterator[Fault]:
    """Of containers that run with an address of the swarm that the managers do not give them.

    *why* tells their reason, for a container and a network.
    """
    for record in records:
        for has in record.config.attachments:
            if only in ("", has.name, has.network) and is_off_network(assignment, record.id, has):
                advice = f"it is off the network: the managers do not know it at {has.address}"
                if reason := why(record, has.network):
                    advice += f", and say: {reason}. Mend that, or use `network disconnect`"
                yield Fault(has.name, record.name, "address", advice)


class LocalCheck:
    """One look. *at_once* tries ways and counts them; *notes* say what cannot be judged."""

    def __init__(
        self,
        host: HostNetwork,
        topology: Topology,
        records: Collection[ContainerRecord],
        at_once: Callable[[Iterable[Callable[[], Awaitable[object]]]], Awaitable[None]],
    ) -> None:
        self._host, self._topology, self._at_once = host, topology, at_once
        tasks = list(host.assignment.all(Kind.TASK, TaskAssignment))
        self._names = {r.id: r.name for r in records} | {str(t.id): t.name for t in tasks}
        runtimes = {record.id: record.config.runtime for record in records}
        runtimes |= {task.id: task.template.container.runtime for task in tasks}
        self._opaque = {
            id_ for id_, one in runtimes.items() if Path(one).name not in PLAIN_RUNTIMES
        }
        #: Sandboxes that manage their network themselves.
        self.on_their_own = self._opaque | {s.id for s in topology.sandboxes if s.manages_itself}
        self._of_host = addresses_of_host(topology)
        self.faults: list[Fault] = []
        self.notes: set[str] = set()

    def _name(self, sandbox: str) -> str:
        return self._names.get(sandbox, sandbox[:SHORT_ID])

    def _named(self, members: Iterable[Member]) -> str:
        return in_short({self._name(one.sandbox) or str(one.address) for one in members})

    def _path(self, sandbox: str) -> Path:
        return Path(self._host.path_of(sandbox))

    async def _inside[T](self, sandbox: str, look: Callable[[], T]) -> T | None:
        with suppress(OSError):  # it has ended
            return await trio.to_thread.run_sync(run_in_netns, self._path(sandbox), look)
        return None

    def _is_routed(self, address: IPAddress) -> bool:
        """Whether the host's packets for a container go there, and not to other machines."""
        if source_toward(address) in self._of_host:
            return True
        if address not in self._topology.gateway:  # check.py names that subnet as a whole
            subnets = (subnet for network in self._topology.networks for subnet in network.subnets)
            subnet = next((one for one in subnets if address in one), ip_network(address))
            self.faults.append(Fault("", str(address), "route", misrouted(address, subnet)))
        return False

    async def check_segment(self, segment: Segment) -> None:
        here = [one for one in segment.members if one.sandbox]
        plain = [one for one in here if one.sandbox not in self.on_their_own]
        if here and not plain:
            self.notes.add(f"{segment.name}: not tried: its containers manage their own network")
        elif here and segment.network and segment.network.router:
            self.notes.add(f"{segment.name}: its router is not tried: it is not ours")
        routed = [one for one in plain if one.gateway and self._is_routed(one.address)]
        askers = (plain if segment.network else routed)[: ASKERS + 1]
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._check_gateway, segment, routed)
            if segment.meet:
                await self._check_members(segment, askers)

    async def _check_gateway(self, segment: Segment, members: Sequence[Member]) -> None:
        unheard = []

        async def ask(member: Member) -> None:
            assert member.gateway is not None
            if await ping(self._path(member.sandbox), member.gateway):
                return
            if (setting := NO_PINGS[member.gateway.version]).read_text() == "1\n":
                self.notes.add(f"gateways are not tried: this host has {setting.name} set")
            else:
                unheard.append(member)

        await self._at_once(partial(ask, member) for member in members)
        if unheard:
            advice = f"no answer to pings of {self._named(unheard)}: see this host's firewall"
            self.faults.append(Fault(segment.name, str(unheard[0].gateway), "gateway", advice))

    async def _check_members(self, segment: Segment, askers: Sequence[Member]) -> None:
        silent = []

        async def ask(member: Member, others: Sequence[Member]) -> None:
            if await self._answers(member, others):
                return
            if cause := await self._excuse(segment.network, member, others[0]):
                who = self._named([member])
                self.notes.add(f"{who} does not answer on {segment.name}: {cause}")
            else:
                silent.append(member)

        await self._at_once(
            partial(ask, member, others)
            for member in segment.members
            if (others := [one for one in askers if one != member][:ASKERS])
        )
        if silent:
            self.faults.append(Fault(segment.name, self._named(silent), *segment.between))

    async def _excuse(self, network: Network | None, member: Member, asker: Member) -> str:
        """Why *member* may be silent on a network that works; "" if it may not."""
        if member.sandbox in self.on_their_own:
            return "it manages its own network"
        if member.sandbox:
            setting = await self._inside(member.sandbox, NO_PINGS[member.address.version].read_text)
            return "it is set to ignore pings" if setting == "1\n" else ""
        assert network is not None
        endpoints = self._host.assignment.all(Kind.ENDPOINT, EndpointView)
        told = next(
            (e for e in endpoints if (str(e.network), e.mac) == (network.id, member.mac)), None
        )
        if told is None or not told.ready:
            return "it is not ready"
        # This host is not told whether a container elsewhere has rules; ARP passes them.
        sandbox = next(one for one in self._topology.sandboxes if one.id == asker.sandbox)
        own = next(one for one in sandbox.attachments if one.network == network.id)
        mac = member.mac if network.wire == "macvlan" else BROADCAST  # ipvlan has its host's
        if await answers_arp(self._path(sandbox.id), own, ip_address(told.address), mac):
            return "it answers ARP, so it may drop pings itself"
        return ""

    async def _answers(self, member: Member, askers: Iterable[Member]) -> bool:
        async def ask(asker: Member) -> None:
            # One that has lost its interface would send by its default route, to a stranger.
            source = await self._inside(asker.sandbox, partial(source_toward, member.address))
            if source == asker.address and await ping(self._path(asker.sandbox), member.address):
                answered.set()
                nursery.cancel_scope.cancel()

        answered = trio.Event()
        async with trio.open_nursery() as nursery:
            for asker in askers:
                nursery.start_soon(ask, asker)
        return answered.is_set()

    async def check_ports(self, sandboxes: Collection[str]) -> None:
        """Those that *sandboxes* publish on this host alone, as its own programs find them."""
        ports: dict[str, list[HostPort]] = {}
        for port in self._topology.host_ports:
            if port.sandbox in sandboxes:
                ports.setdefault(port.sandbox, []).append(port)
        worthwhile = [port for its in ports.items() for port in await self._worth_trying(*its)]
        await self._at_once(partial(self._check_port, port) for port in worthwhile)

    async def _worth_trying(self, sandbox: str, ports: Iterable[HostPort]) -> list[HostPort]:
        """Return some of its *ports*, and note why the others are not."""
        name, found = self._name(sandbox), []
        if sandbox in self._opaque:
            self.notes.add(f"{name}: its ports are not tried: its runtime hides what listens")
            return []
        inside = [one.listener for one in await self._inside(sandbox, read_listeners) or ()]
        untried: dict[tuple[str, str], list[int]] = {}
        for port in ports:
            why, at = why_untried(self._topology, port, inside), entrance(self._topology, port)
            if not (why or at.is_loopback or source_toward(at) == at):
                why = f"this host may not have {at} now"
            if why:
                untried.setdefault((port.protocol.value, why), []).append(port.port)
            elif self._is_routed(self._topology.port_addresses[port.sandbox]):
                found.append(port)
        for (protocol, why), numbers in untried.items():
            listed = ",".join(span(*run) for run in runs(numbers))
            self.notes.add(f"{name}: port {listed}/{protocol} is not tried: {why}")
        return found

    async def _check_port(self, port: HostPort) -> None:
        if not (failure := await connect(str(entrance(self._topology, port)), port.port)):
            return
        name = self._name(port.sandbox)
        if port.sandbox in self.on_their_own:
            self.notes.add(f"{name}: port {port.port}/tcp {failure}: it manages its own network")
        else:
            advice = f"{failure}, though a program listens behind it: see this host's firewall"
            self.faults.append(Fault("", f"{name}:{port.port}", "published port", advice))
