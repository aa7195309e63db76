"""Which published ports of this host's own containers have a server of IPv6 behind them.

The kernel can take clients of IPv6 straight to those, so the server sees who asks. Many listen at
0.0.0.0 only, also on a network with IPv6, and need the daemon in between (sixports.py). Nothing
tells of a new socket, so the containers' are looked at: often at first, when servers start.

Of a port of the mesh all nodes have to know. So it is reported with the task, and the leader tells
them (topology.py). A node of an older release reports none, and is sent no such client.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from ipaddress import IPv6Address
from pathlib import Path
from typing import TypeAlias

import trio

from overlay.sockets import Socket, read_listeners
from overlay.topology import Protocol, SandboxId, Topology
from swarmlet.agent.reaching import look_inside
from swarmlet.agent.topology import port_name
from swarmlet.cluster.session import IPV6_PORTS_MAX
from swarmlet.model import Observation, TaskId
from swarmlet.util.records import dataclass
from swarmlet.util.waiting import Bell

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
        self._bell = Bell()

    async def _watch(self, wanted: Mapping[SandboxId, Place]) -> None:
        before, now = self._watched, trio.current_time()
        new: dict[str, _Watched] = {}
        for id_, place in wanted.items():
            if id_ not in before or before[id_].place != place:
                new[id_] = _Watched(place, since=now, due=now)
                # At once: a daemon that starts again must not take the clients back for a while.
                await self._look(id_, new[id_])
        self._watched = {id_: new.get(id_) or before[id_] for id_ in wanted}
        self._bell.ring()

    async def run(self) -> None:
        """Look at what is due, until cancelled."""
        while True:
            rung = self._bell.rung
            for id_, one in list(self._watched.items()):
                if one.due <= trio.current_time():
                    before = one.served, one.is_stale
                    await self._look(id_, one)
                    if (one.served, one.is_stale) != before:
                        self._tell(id_)
            due = min((one.due for one in self._watched.values()), default=math.inf)
            with trio.move_on_at(due):
                await self._bell.wait_beyond(rung)

    async def _look(self, sandbox: str, one: _Watched) -> None:
        read = partial(read_listeners, ipv6=True)
        with suppress(RuntimeError):  # no thread is to be had
            found: Iterable[Socket] = await look_inside(Path(self._path_of(sandbox)), read, ())
            one.served = served(one.place, found, one.served)
        now = trio.current_time()
        pause = PAUSE_MAX if one.served == one.place.ports else (now - one.since) * PAUSE_SHARE
        one.due, one.is_stale = now + min(max(pause, PAUSE_MIN), PAUSE_MAX), False


class SixServers(_Watcher):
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
                self._bell.ring()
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
