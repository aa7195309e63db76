"""Serves published ports to IPv6 clients, by a proxy where the container listens only on IPv4.

Most containers have no address of IPv6, and many servers in them listen at 0.0.0.0 only, so nothing
could be translated for them. The container sees the host as the client, as it does with Docker.
Connections by IPv4 go through the kernel (overlay/publishing.py), SCTP only so, and those by IPv6
where a server takes them (ipv6proxy.py). What is here ends with the daemon and comes back with the
next one.

They are not answered at the published ports themselves, or a program of the host that starts later
could not have a service's: the host's rules take the connections to other ports
(Topology.redirects). Where many lead to one, the kernel's table of connections says which of them a
client has asked.
"""

from __future__ import annotations

import errno
import logging
import math
import os
import resource
import socket
import struct
from collections import Counter, OrderedDict
from collections.abc import Callable, Collection, Container, Iterable, Iterator, Mapping
from contextlib import ExitStack, suppress
from dataclasses import field, replace
from functools import cache, partial
from ipaddress import IPv6Address, ip_network
from itertools import groupby
from operator import attrgetter, itemgetter
from pathlib import Path
from typing import Any, NamedTuple, TypeAlias

import trio

from overlay.conntrack import asked_port
from overlay.memo import Memo
from overlay.publishing import RELAY, RELAY_OF_ALL, addresses_behind, mesh_backends, of_protocol
from overlay.rtnetlink import NETFILTER, NetlinkSocket
from overlay.sockets import Socket, read_listeners
from overlay.topology import (
    HostPort,
    IPAddress,
    Protocol,
    PublishedPort,
    Redirect,
    SandboxId,
    Topology,
)
from swarmlet.cluster.session import IPV6_PORTS_MAX
from swarmlet.model import Observation, TaskId
from swarmlet.network.sockets import look_inside
from swarmlet.network.topology import port_name
from swarmlet.streams.splice import splice_equals
from swarmlet.streams.tcp import keep_alive
from swarmlet.util.boundary import Boundary
from swarmlet.util.hostmemory import memory_bytes
from swarmlet.util.records import dataclass
from swarmlet.util.waiting import Notifier

logger = logging.getLogger(__name__)

# Which published ports of this host's own containers have a server of IPv6 behind them.
#
# The kernel can take clients of IPv6 straight to those, so the server sees who asks. Many listen at
# 0.0.0.0 only, also on a network with IPv6, and need the daemon in between (ipv6proxy.py). Nothing
# tells of a new socket, so the containers' are looked at: often at first, when servers start.
#
# Of a port of the mesh all nodes have to know. So it is reported with the task, and the leader
# tells them (topology.py).


#: Seconds from one look to the next, at least and at most. A look takes 2 ms.
PAUSE_MIN, PAUSE_MAX = 0.05, 30.0
#: Between these, the share of the time for which a sandbox has been watched.
PAUSE_SHARE = 0.125

Port: TypeAlias = tuple[Protocol, int]
#: The address of IPv6 that serves a port, by the container's address of IPv4 and that port.
Servers: TypeAlias = Mapping[tuple[str, Port], IPv6Address]


@dataclass(frozen=True, slots=True)
class Place:
    """Where published ports lead in a sandbox: to *ports* at *address*, or at *address_ipv6*."""

    address: str
    address_ipv6: IPv6Address
    ports: frozenset[Port]


@dataclass(slots=True)
class _Watched:
    place: Place
    since: float
    due: float
    served: frozenset[Port] = frozenset()
    is_stale: bool = False  # its task has become ready since the last look


def places(topology: Topology) -> dict[SandboxId, Place]:
    """Return those of the sandboxes that publish ports and answer by way of this host. Pure."""
    if topology.gateway_ipv6 is None:
        return {}
    ports: dict[SandboxId, set[Port]] = {}
    for port in topology.host_ports:
        if port.protocol is not Protocol.SCTP:
            ports.setdefault(port.sandbox, set()).add((port.protocol, port.target_port))
    lans = {network.id for network in topology.networks if network.parent}
    return {
        sandbox.id: Place(str(topology.port_addresses[sandbox.id]), six, frozenset(own))
        for sandbox in topology.sandboxes
        if (own := ports.get(sandbox.id))
        and isinstance(six := topology.outer_address(sandbox, 6), IPv6Address)
        and not any(attachment.network in lans for attachment in sandbox.attachments)
    }


def mesh_places(topology: Topology) -> dict[SandboxId, Place]:
    """Return those of the tasks that can answer clients of IPv6 by the ingress network. Pure.

    Not of one that manages its network: it may take its address away, and keep its socket.
    """
    if topology.ingress is None or 6 not in topology.ingress_subnets:
        return {}
    ports: dict[str, set[Port]] = {}
    for port in topology.published_ports:
        if port.protocol is not Protocol.SCTP:
            ports.setdefault(port.service, set()).add((port.protocol, port.target_port))
    lowest = {
        service: frozenset(sorted(own, key=lambda port: (port[1], port[0].value))[:IPV6_PORTS_MAX])
        for service, own in ports.items()
    }
    lans = {network.id for network in topology.networks if network.parent}
    return {
        # Only a server at all addresses: datagrams are taken to another one (overlay/mesh.py).
        sandbox.id: Place(str(there.address), IPv6Address(0), lowest[sandbox.service])
        for sandbox in topology.sandboxes
        if sandbox.service in lowest and not sandbox.manages_itself
        if not any(attachment.network in lans for attachment in sandbox.attachments)
        for there in sandbox.attachments
        if there.network == topology.ingress.network and there.has_ipv6
    }


def served(place: Place, sockets: Iterable[Socket], before: frozenset[Port]) -> frozenset[Port]:
    """Return the ports of *place* that *sockets* serve by IPv6. Pure.

    One without any socket stays as it was *before*: its server may be restarting.
    """
    by_ipv6: set[Port] = set()
    otherwise: set[Port] = set()
    for one in sockets:
        at = one.listener.address
        hears = one.takes_ipv6 and (at is None or at.is_unspecified or at == place.address_ipv6)
        (by_ipv6 if hears else otherwise).add((one.listener.protocol, one.listener.port))
    return place.ports & ((before - otherwise) | by_ipv6)


class _Watcher:
    """*path_of* gives a sandbox's namespace file; *tell* is called with one that has news."""

    def __init__(self, path_of: Callable[[str], str], tell: Callable[[str], None]) -> None:
        self._path_of = path_of
        self._tell = tell
        self._watched: dict[str, _Watched] = {}
        self._notifier = Notifier()

    async def _watch(self, wanted: Mapping[SandboxId, Place]) -> None:
        before, now = self._watched, trio.current_time()
        new: dict[str, _Watched] = {}
        for id_, place in wanted.items():
            if id_ not in before or before[id_].place != place:
                new[id_] = _Watched(place, since=now, due=now)
                # At once: a daemon that starts again must not take the clients back for a while.
                await self._look(id_, new[id_])
        self._watched = {id_: new.get(id_) or before[id_] for id_ in wanted}
        self._notifier.ring()

    async def run(self) -> None:
        """Look at what is due, until cancelled."""
        while True:
            since = self._notifier.rung
            for id_, one in list(self._watched.items()):
                if one.due <= trio.current_time():
                    before = one.served, one.is_stale
                    await self._look(id_, one)
                    if (one.served, one.is_stale) != before:
                        self._tell(id_)
            due = min((one.due for one in self._watched.values()), default=math.inf)
            with trio.move_on_at(due):
                await self._notifier.wait_beyond(since)

    async def _look(self, sandbox: str, one: _Watched) -> None:
        read = partial(read_listeners, ipv6=True)
        with suppress(RuntimeError):  # no thread is to be had
            found: Iterable[Socket] = await look_inside(Path(self._path_of(sandbox)), read, ())
            one.served = served(one.place, found, one.served)
        now = trio.current_time()
        pause = PAUSE_MAX if one.served == one.place.ports else (now - one.since) * PAUSE_SHARE
        one.due, one.is_stale = now + min(max(pause, PAUSE_MIN), PAUSE_MAX), False


class Ipv6Servers(_Watcher):
    """Those behind this host's own ports. *on_change* asks for another update()."""

    def __init__(self, path_of: Callable[[str], str], on_change: Callable[[], None]) -> None:
        super().__init__(path_of, lambda _: on_change())

    async def update(self, topology: Topology) -> Servers:
        """Watch the sandboxes of *topology* from now on, and return what is known of them."""
        await self._watch(places(topology))
        return {
            (one.place.address, port): one.place.address_ipv6
            for one in self._watched.values()
            for port in one.served
        }


class MeshServers(_Watcher):
    """Those behind the mesh's ports. Reports of tasks pass through here, and get *ipv6_ports*."""

    def __init__(self, path_of: Callable[[str], str]) -> None:
        super().__init__(path_of, self._report_again)
        #: Whether the ingress network has IPv6.
        self.is_needed = False
        #: Takes reports to the leader.
        self.send: Callable[[TaskId, Observation], None] = lambda *_: None
        self._ready: dict[str, Observation] = {}
        self._known: set[str] = set()  # sandboxes, watched or not

    async def update(self, topology: Topology) -> None:
        """Watch the tasks of *topology*, which the kernel has, from now on."""
        if not (self.is_needed or self._known):
            return
        known, watched = self._known, self._watched
        await self._watch(mesh_places(topology))
        self._known = {sandbox.id for sandbox in topology.sandboxes if self.is_needed}
        for task in list(self._ready):
            is_new = task in self._known and task not in known
            if is_new or watched.get(task) is not self._watched.get(task):
                self._report_again(task)
            if task in known and task not in self._known:
                del self._ready[task]

    def report(self, task: TaskId, seen: Observation) -> None:
        """That a task has become ready waits for a look, or its first clients would be proxied."""
        was_ready = self._ready.pop(task, None)
        one = self._watched.get(task)
        if seen.ready and self.is_needed:
            self._ready[task] = seen
            if one and not was_ready:
                now = trio.current_time()
                # Another object: a look that is under way may have come too early.
                one = self._watched[task] = replace(one, since=now, due=now, is_stale=True)
                self._notifier.ring()
        if not (task in self._ready and one and one.is_stale):
            self.send(task, self.complete(task, seen))

    def complete(self, task: TaskId, seen: Observation) -> Observation:
        """Return *seen* with what is known here."""
        if not self.is_needed:
            return seen
        one = self._watched.get(task)
        if not seen.ready or task not in self._known or (one and one.is_stale):
            return replace(seen, ipv6_ports=None)
        ports = sorted(port_name(*port) for port in one.served) if one else ()
        return replace(seen, ipv6_ports=tuple(ports))

    def _report_again(self, task: str) -> None:
        if seen := self._ready.get(task):
            self.report(TaskId(task), seen)


#: Ports that have a socket of their own. All further ones share that of SHARED.
PORTS_MAX, SHARED = 500, 0
#: So many ports in a row are neighbours.
CROWD = 100
#: Connections, and clients of UDP, that one socket can always have at a time.
CLIENTS_MAX = 500
#: For each so many bytes of the host's memory, the sockets share one more connection.
SPARE_BYTES = 512 << 10
BACKLOG = 128
#: Seconds until the next client, where one could not be taken.
PAUSE = 0.1
PIECE_BYTES = 1 << 16
#: Seconds of silence after which a client of UDP is forgotten, as by docker-proxy.
SILENCE = 90.0
EVERYWHERE = "::"
#: struct in6_pktinfo: an address of this host, and an interface.
_PKTINFO = struct.Struct("=16sI")


class ProxiedPort(NamedTuple):
    """A port for clients of IPv6, who get to *target*. *address* may be a network.

    A tuple, because all of them are sorted and looked up at each change.
    """

    port: int
    protocol: str
    address: str
    target: str
    target_port: int


#: Gives the port of a client, by the packed address that its packets came to and by its own.
_ProxiedPortOf: TypeAlias = Callable[[bytes, Any], ProxiedPort | None]
#: The protocol, the port and the address of a port.
_Place: TypeAlias = tuple[str, int, str]
#: A client of UDP, the packed address that it sends to, and its port.
_Flow: TypeAlias = tuple[Any, bytes, ProxiedPort]


def proxied_ports(topology: Topology, memo: Memo | None = None) -> list[ProxiedPort]:
    """Return what this host answers by IPv6: all ports that are not of an IPv4 address."""
    ranked: list[tuple[int, ProxiedPort]] = []
    memo = memo or Memo()
    for protocol in Protocol.TCP, Protocol.UDP:
        own = of_protocol(topology.host_ports, protocol)
        mesh = of_protocol(topology.published_ports, protocol)
        programs = {
            one.port
            for one in topology.listeners
            if one.protocol is protocol and (not one.address or one.address.is_unspecified)
        }
        basis = protocol.value, own, mesh, addresses_behind(topology, own), programs
        ranked += memo.each(protocol, _ranked, *basis)
    return [proxied for _, proxied in sorted(ranked)]


def _ranked(
    protocol: str,
    own: Iterable[HostPort],
    mesh: Iterable[PublishedPort],
    places: Mapping[SandboxId, IPAddress],
    programs: Container[int],
) -> list[tuple[int, ProxiedPort]]:
    """Return the ports of one protocol, each with the number of its neighbours.

    Those that stand alone come first, so that a range leaves the others their sockets.
    """
    targets = {id_: str(address) for id_, address in places.items()}
    found = {
        (port.port, address): (targets[port.sandbox], port.target_port)
        for port in own
        if port.sandbox in targets
        for address in _addresses(port)
    }
    for port in mesh:
        for address in _addresses(port):
            # The host's own table finds the service's task, as for any client of this host.
            target = RELAY if port.within else RELAY_OF_ALL
            found.setdefault((port.port, address), (target, port.port))
    free = [
        ProxiedPort(port, protocol, address, *target)
        for (port, address), target in found.items()
        if port not in programs
    ]
    crowds = Counter(proxied.port // CROWD for proxied in free)
    return sorted((crowds[proxied.port // CROWD], proxied) for proxied in free)


def _by_sockets(ranked: list[ProxiedPort]) -> dict[ProxiedPort, dict[int, ProxiedPort]]:
    """Return the ports that have a socket, each with those that it answers by their ports."""
    found = {proxied: {proxied.port: proxied} for proxied in ranked[:PORTS_MAX]}
    for place, some in groupby(ranked[PORTS_MAX:], attrgetter("protocol", "address")):
        found.setdefault(ProxiedPort(SHARED, *place, "", 0), {}).update((d.port, d) for d in some)
    return found


def _served(topology: Topology, pools: Collection[object]) -> frozenset[_Place]:
    """Return the mesh's ports that have one of *pools* as their backends."""
    return frozenset(
        (port.protocol.value, port.port, address)
        for pool, ports in topology.ports_by_pool.items()
        if pool in pools
        for port in ports
        for address in _addresses(port)
    )


def _addresses(port: HostPort | PublishedPort) -> Iterator[str]:
    if port.interface is None and (port.within is None or port.within.version == 6):
        yield str(port.within or EVERYWHERE).removesuffix("/128")


@dataclass(slots=True)
class _Open:
    socket: trio.socket.SocketType
    inode: int
    port: int
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    is_served: bool = False
    proxied_ports: Mapping[int, ProxiedPort] = field(default_factory=dict)


@dataclass(slots=True)
class _Spare:
    """Connections for the sockets that have used up their own. It notifies when any ends."""

    left: int
    notifier: Notifier = field(default_factory=Notifier)


def spare_connections() -> int:
    """Clients from outside must not take the daemon's memory or descriptors; each takes two."""
    descriptors, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return min(memory_bytes() // SPARE_BYTES, descriptors // 8)


class Ipv6Proxy:
    """Owned by run(); update() may be called from any task, also while nothing runs."""

    def __init__(self, boundary: Boundary) -> None:
        self._boundary = boundary
        self._open: dict[ProxiedPort, _Open] = {}
        self._memo = Memo()
        # These two are turned only when they are asked: most passes change no port.
        self._proxied_memo, self._redirect_drafts = Memo(), Memo()
        self._notifier = Notifier()

    def inodes(self) -> frozenset[int]:
        """Return by which our sockets are known in the kernel's tables."""
        return frozenset(one.inode for one in self._open.values())

    def update(
        self, topology: Topology | None, servers: Servers | None = None
    ) -> tuple[Redirect, ...]:
        """Open what the ports of *topology* need, and return where each is answered."""
        self._memo.turn()
        wanted: dict[ProxiedPort, dict[int, ProxiedPort]] = {}
        served: frozenset[_Place] = frozenset()
        if topology is not None:
            ports = topology.host_ports, topology.published_ports
            basis = ports, topology.port_addresses, topology.listeners
            wanted = self._memo.make("ports", basis, partial(self._wanted, topology))
            live = {pool for pool in topology.ports_by_pool if mesh_backends(topology, pool)}
            served = self._memo.make("served", (ports, live), partial(_served, topology, live))
        for proxied in self._open.keys() - wanted.keys():
            one = self._open.pop(proxied)
            one.scope.cancel()
            one.socket.close()
        self._open_missing(wanted)
        for proxied, one in self._open.items():
            one.proxied_ports = wanted[proxied]
        self._notifier.ring()
        sockets = {proxied: one.port for proxied, one in self._open.items()}
        make = partial(self._redirects, served, servers or {})
        return self._memo.make("redirects", (wanted, sockets, served, servers), make)

    def _wanted(self, topology: Topology) -> dict[ProxiedPort, dict[int, ProxiedPort]]:
        self._proxied_memo.turn()
        return _by_sockets(proxied_ports(topology, self._proxied_memo))

    def _redirects(self, served: Collection[_Place], servers: Servers) -> tuple[Redirect, ...]:
        """A port of the mesh that is not *served* keeps its socket: a task may be draining."""
        self._redirect_drafts.turn()
        found = []
        for proxied, one in sorted(self._open.items(), key=itemgetter(0)):
            protocol, onward = Protocol(proxied.protocol), _onward(proxied, servers)
            within = None if proxied.address == EVERYWHERE else ip_network(proxied.address)
            to_socket = partial(Redirect, protocol=protocol, to=one.port, within=within)
            for port, behind in one.proxied_ports.items():
                place = proxied.protocol, port, proxied.address
                is_closed = behind.target in (RELAY, RELAY_OF_ALL) and place not in served
                make = partial(to_socket, port=port, is_closed=is_closed, onward=onward)
                found.append(self._redirect_drafts.make(place, (one.port, is_closed, onward), make))
        return tuple(found)

    def _open_missing(self, wanted: Mapping[ProxiedPort, object]) -> None:
        for proxied in sorted(wanted.keys() - self._open.keys()):
            try:
                sock = _listen(proxied)
            except OSError as exc:
                if exc.errno == errno.EAFNOSUPPORT:
                    return  # a kernel without IPv6
                logger.debug("port not open by ipv6 port=%d reason=%s", proxied.port, exc)
            else:
                port = sock.getsockname()[1]
                self._open[proxied] = _Open(sock, os.fstat(sock.fileno()).st_ino, port)

    async def run(self) -> None:
        """Serve what is open, until cancelled."""
        spare = _Spare(spare_connections())
        try:
            async with trio.open_nursery() as nursery:
                while True:
                    since = self._notifier.rung
                    for proxied, one in self._open.items():
                        if not one.is_served:
                            one.is_served = True
                            nursery.start_soon(_serve, proxied, one, spare, self._boundary)
                    await self._notifier.wait_beyond(since)
        finally:
            self.update(None)


def _onward(proxied: ProxiedPort, servers: Servers) -> tuple[IPv6Address, int] | None:
    """Each takes a rule, so the ports behind SHARED, which has no target, have none."""
    address = servers.get((proxied.target, (Protocol(proxied.protocol), proxied.target_port)))
    return (address, proxied.target_port) if address else None


def _listen(proxied: ProxiedPort) -> trio.socket.SocketType:
    """Raises OSError."""
    is_stream = proxied.protocol == Protocol.TCP.value
    sock = socket.socket(socket.AF_INET6, socket.SOCK_STREAM if is_stream else socket.SOCK_DGRAM)
    try:
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)  # the others are the kernel's
        sock.bind((EVERYWHERE, 0))
        if is_stream:
            sock.listen(BACKLOG)
        else:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)
        return trio.socket.from_stdlib_socket(sock)
    except BaseException:
        sock.close()
        raise


async def _serve(proxied: ProxiedPort, one: _Open, spare: _Spare, boundary: Boundary) -> None:
    is_stream = proxied.protocol == Protocol.TCP.value
    serve = partial(_serve_streams, spare) if is_stream else _serve_datagrams
    number = socket.IPPROTO_TCP if is_stream else socket.IPPROTO_UDP
    with one.scope, ExitStack() as stack:
        # Opened for the first client: most hosts have none of IPv6.
        connections = cache(lambda: stack.enter_context(NetlinkSocket(NETFILTER)))

        def proxied_port_of(own: bytes, client: Any) -> ProxiedPort | None:
            if proxied.port != SHARED:
                return proxied
            try:
                asked = asked_port(
                    connections(), number, (own, one.port), (_packed(client), client[1])
                )
            except OSError:
                return None
            return one.proxied_ports.get(asked)

        # The socket stays open after a fault: the host's rules lead to its port.
        await boundary.keep_up(serve, one.socket, proxied_port_of)


def _packed(address: Any) -> bytes:
    return socket.inet_pton(socket.AF_INET6, address[0].partition("%")[0])


async def _serve_streams(
    spare: _Spare, listener: trio.socket.SocketType, proxied_port_of: _ProxiedPortOf
) -> None:
    clients = 0

    async def serve(client: trio.SocketStream, address: Any) -> None:
        nonlocal clients
        try:
            async with client:
                keep_alive(client, may_pause=True)
                if proxied := proxied_port_of(_packed(client.socket.getsockname()), address):
                    async with await trio.open_tcp_stream(
                        proxied.target, proxied.target_port
                    ) as server:
                        await _proxy(client, server)
        except* OSError, trio.BrokenResourceError:
            pass  # one of them went away
        finally:
            clients -= 1
            spare.left += clients >= CLIENTS_MAX
            spare.notifier.ring()

    async with trio.open_nursery() as nursery:
        while True:
            while clients >= CLIENTS_MAX and spare.left <= 0:
                await spare.notifier.wait()
            try:
                accepted, address = await listener.accept()
            except OSError as exc:  # the client went away, or descriptors are short
                logger.debug("client by ipv6 not taken reason=%s", exc)
                await trio.sleep(PAUSE)
                continue
            spare.left -= clients >= CLIENTS_MAX
            clients += 1
            nursery.start_soon(serve, trio.SocketStream(accepted), address)


async def _proxy(client: trio.SocketStream, server: trio.SocketStream) -> None:
    """If the port or the daemon ends meanwhile both are reset, or half would look like all."""
    both = client, server
    _reset_at_close(both, resets=True)
    try:
        await splice_equals(client, server)
    except* trio.BrokenResourceError:
        pass  # one of them went away; what it said before is still to arrive
    finally:  # a reset would throw away the rest of an answer that is whole
        _reset_at_close([one for one in both if one.socket.did_shutdown_SHUT_WR], resets=False)
    _reset_at_close(both, resets=False)


def _reset_at_close(streams: Collection[trio.SocketStream], *, resets: bool) -> None:
    for stream in streams:
        stream.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", resets, 0))


async def _serve_datagrams(sock: trio.socket.SocketType, proxied_port_of: _ProxiedPortOf) -> None:
    """A socket for each client, so that the answers find their way back."""
    # In the order in which they last sent or were answered.
    clients: OrderedDict[_Flow, tuple[trio.socket.SocketType, trio.CancelScope]] = OrderedDict()

    def heard(flow: _Flow) -> None:
        if flow in clients:
            clients.move_to_end(flow)
            clients[flow][1].deadline = trio.current_time() + SILENCE

    async def answer(flow: _Flow, ours: trio.socket.SocketType, silence: trio.CancelScope) -> None:
        client, own, _ = flow
        # From the address that was asked, of which a host may have several.
        source = [(socket.IPPROTO_IPV6, socket.IPV6_PKTINFO, _PKTINFO.pack(own, 0))]
        with ours, silence:
            while True:
                with suppress(OSError):  # also whatever the container has said by ICMP
                    data = await ours.recv(PIECE_BYTES)
                    heard(flow)
                    await sock.sendmsg([data], source, 0, client)
        if clients.get(flow) == (ours, silence):
            del clients[flow]

    async def admit(flow: _Flow, proxied: ProxiedPort) -> None:
        # A resolver asks each question from another port: to refuse new ones would cut it off.
        if len(clients) >= CLIENTS_MAX:
            _, (_, longest_silent) = clients.popitem(last=False)
            longest_silent.cancel()
        with ExitStack() as stack:
            ours = stack.enter_context(trio.socket.socket(socket.AF_INET, socket.SOCK_DGRAM))
            await ours.connect((proxied.target, proxied.target_port))
            stack.pop_all()
        clients[flow] = ours, trio.CancelScope()
        nursery.start_soon(answer, flow, *clients[flow])

    async with trio.open_nursery() as nursery:
        while True:
            # No descriptor, no route, or the port has just closed: only this datagram is lost.
            with suppress(OSError):
                data, said, _, client = await sock.recvmsg(
                    PIECE_BYTES, socket.CMSG_SPACE(_PKTINFO.size)
                )
                own, _ = _PKTINFO.unpack(said[0][2])
                if (proxied := proxied_port_of(own, client)) is None:
                    continue
                if (flow := (client, own, proxied)) not in clients:
                    await admit(flow, proxied)
                heard(flow)
                await clients[flow][0].send(data)
