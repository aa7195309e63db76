"""Which published ports of this host's own containers have a server of IPv6 behind them.

The kernel can take clients of IPv6 straight to those, so the server sees who asks. Many listen at
0.0.0.0 only, also on a network with IPv6, and need the daemon in between (sixports.py). Nothing
tells of a new socket, so the containers' are looked at: often at first, when servers start.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from ipaddress import IPv6Address
from pathlib import Path
from typing import TypeAlias

import trio

from overlay.sockets import Socket, read_listeners
from overlay.topology import Protocol, SandboxId, Topology
from swarmlet.agent.reaching import look_inside
from swarmlet.quickclass import dataclass
from swarmlet.waiting import Bell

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


class SixServers:
    """*path_of* gives a sandbox's namespace file; *on_change* asks for another update()."""

    def __init__(self, path_of: Callable[[str], str], on_change: Callable[[], None]) -> None:
        self._path_of = path_of
        self._on_change = on_change
        self._watched: dict[SandboxId, _Watched] = {}
        self._bell = Bell()

    async def update(self, topology: Topology) -> Servers:
        """Watch the sandboxes of *topology* from now on, and return what is known of them."""
        before, watched, now = self._watched, {}, trio.current_time()
        for id_, place in places(topology).items():
            if id_ in before and before[id_].place == place:
                watched[id_] = before[id_]
            else:
                watched[id_] = _Watched(place, since=now, due=now)
                # At once: a daemon that starts again must not take the clients back for a while.
                await self._look(id_, watched[id_])
        self._watched = watched
        self._bell.ring()
        return {
            (one.place.address, port): one.place.address_ipv6
            for one in watched.values()
            for port in one.served
        }

    async def run(self) -> None:
        """Look at what is due, until cancelled."""
        while True:
            rung = self._bell.rung
            for id_, one in list(self._watched.items()):
                if one.due <= trio.current_time():
                    before = one.served
                    await self._look(id_, one)
                    if one.served != before:
                        self._on_change()
            due = min((one.due for one in self._watched.values()), default=math.inf)
            with trio.move_on_at(due):
                await self._bell.wait_beyond(rung)

    async def _look(self, sandbox: SandboxId, one: _Watched) -> None:
        read = partial(read_listeners, ipv6=True)
        with suppress(RuntimeError):  # no thread is to be had
            found: Iterable[Socket] = await look_inside(Path(self._path_of(sandbox)), read, ())
            one.served = served(one.place, found, one.served)
        now = trio.current_time()
        pause = PAUSE_MAX if one.served == one.place.ports else (now - one.since) * PAUSE_SHARE
        one.due = now + min(max(pause, PAUSE_MIN), PAUSE_MAX)
