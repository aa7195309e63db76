"""Sockets that keep other programs off the ports which standalone containers have published.

The kernel translates what comes to those ports, so no client gets here. But programs find a free
port by binding one, and a program that has a port keeps it (host.py): without these sockets
it would take the container's clients in silence.

Ports of services have none. Those are published on hosts whose users were not asked.
"""

from __future__ import annotations

import errno
import logging
import os
import socket
import struct
from collections import Counter
from collections.abc import Collection, Sequence
from contextlib import ExitStack, suppress
from itertools import islice
from typing import NamedTuple

import trio

from overlay.topology import HostPort, IPNetwork, Protocol
from swarmlet.util.waiting import Notifier

logger = logging.getLogger(__name__)

#: Each takes a descriptor. A container with more ports has a range, and gets none.
PORTS_OF_ONE_MAX, PORTS_MAX = 100, 1000
#: Nobody is to be locked out of a box whose daemon has started before its sshd.
SSH = 22
#: Of linux/in.h: bind an address that the host does not have yet, such as a network's gateway.
IP_FREEBIND = 15
#: Seconds until the next client, where one could not be taken.
PAUSE = 0.1
KINDS = {Protocol.TCP: socket.SOCK_STREAM, Protocol.UDP: socket.SOCK_DGRAM}


class Place(NamedTuple):
    protocol: Protocol
    port: int
    within: IPNetwork | None  # None: every address


def places_of(ports: Sequence[HostPort], spared: Collection[int]) -> set[Place]:
    """Return which of *ports* get a socket."""
    counts = Counter(port.sandbox for port in ports)
    places = (
        Place(port.protocol, port.port, port.within)
        for port in ports
        if port.protocol in KINDS and port.port not in spared
        if counts[port.sandbox] <= PORTS_OF_ONE_MAX
    )
    return set(islice(places, PORTS_MAX))


class Reservations:
    """update() may be called from any task, also while nothing runs."""

    def __init__(self, own_ports: Collection[int] = ()) -> None:
        """No container keeps the daemon from its *own_ports*, which it may open much later."""
        self._spared = {SSH, *own_ports}
        self._ports: Sequence[HostPort] = ()
        self._places: set[Place] = set()
        self._sockets: dict[Place, trio.socket.SocketType] = {}
        self._inodes: dict[Place, int] = {}
        self._notifier = Notifier()

    def inodes(self) -> frozenset[int]:
        """Return by which our sockets are known in the kernel's tables."""
        return frozenset(self._inodes.values())

    def update(self, ports: Sequence[HostPort]) -> None:
        """Hold *ports*, and free the others at once: the next command may want one.

        One that a program has is not tried again: that may be restarting just then.
        """
        if ports == self._ports:
            return
        before, self._ports, self._places = self._places, ports, places_of(ports, self._spared)
        for place in self._sockets.keys() - self._places:
            self._sockets.pop(place).close()
            del self._inodes[place]
        for place in self._places - before:
            try:
                sock = self._sockets[place] = _bind(place)
            except OSError as exc:
                logger.debug("port not reserved port=%d reason=%s", place.port, exc)
            else:
                self._inodes[place] = os.fstat(sock.fileno()).st_ino
        self._notifier.ring()

    async def run(self) -> None:
        """Turn away whoever comes while the rules are missing, until cancelled."""
        served: set[trio.socket.SocketType] = set()
        async with trio.open_nursery() as nursery:
            while True:
                listeners = {s for s in self._sockets.values() if s.type == socket.SOCK_STREAM}
                for listener in listeners - served:
                    nursery.start_soon(_turn_away, listener)
                served = listeners
                await self._notifier.wait()


def _bind(place: Place) -> trio.socket.SocketType:
    """Raises OSError."""
    if place.within is not None:
        return _bind_at(place, str(place.within.network_address))
    try:
        return _bind_at(place, "::")
    except OSError as exc:
        if exc.errno != errno.EAFNOSUPPORT:
            raise
    return _bind_at(place, "0.0.0.0")


def _bind_at(place: Place, address: str) -> trio.socket.SocketType:
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    with ExitStack() as stack:
        sock = stack.enter_context(socket.socket(family, KINDS[place.protocol]))
        sock.setsockopt(socket.IPPROTO_IP, IP_FREEBIND, 1)
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, place.within is not None)
        if place.protocol is Protocol.TCP:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # past ended connections
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))  # resets
            sock.bind((address, place.port))
            sock.listen()  # else `ss` would not tell who has the port
        else:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 0)  # nobody reads
            sock.bind((address, place.port))
        stack.pop_all()
    return trio.socket.from_stdlib_socket(sock)


async def _turn_away(listener: trio.socket.SocketType) -> None:
    """Until it is closed."""
    with suppress(trio.ClosedResourceError):
        while listener.fileno() >= 0:
            try:
                client, _ = await listener.accept()
            except OSError:
                await trio.sleep(PAUSE)
            else:
                client.close()
