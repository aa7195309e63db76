"""Which ports belong to programs of this host, after several looks. Pure.

Published ports are translated before any program sees a packet, so without this a service could
take a port from a program that has it: SSH from its users, or gossip from this swarm. The other
way round, only root's programs take a port that was published first.
"""

from __future__ import annotations

import math
from collections.abc import Collection

from overlay.sockets import Socket
from overlay.topology import Listener, Protocol
from swarmlet.util.records import dataclass

#: Seconds for which a port stays its program's when that has closed it: it may be restarting.
RELEASE = 5.0
#: Seconds for which a program that came late stays behind when the port is no longer published:
#: a task that is replaced, or a container that restarts, publishes it again.
BEHIND = 60.0


@dataclass(frozen=True, slots=True, order=True)
class Holder:
    """A user other than root who listens on a port."""

    protocol: str
    port: int
    uid: int


@dataclass(frozen=True, slots=True)
class Holders:
    """Those who had their ports before these were published. It is stored while any port is."""

    first: tuple[Holder, ...] = ()


class Precedence:
    """Which program was first at a published port. Mutable; one owner steps it.

    It goes by the user and not by the socket, so that a program keeps its port through a restart.
    """

    def __init__(self, stored: Holders | None = None) -> None:
        """With *stored* ones, the first ports were published before this daemon began."""
        self._first = set(stored.first if stored else ())
        self._resumes = stored is not None
        self._published: frozenset[tuple[str, int]] = frozenset()
        self._late: dict[Holder, float] = {}  # when each was last seen at a published port

    @property
    def to_store(self) -> Holders | None:
        return Holders(tuple(sorted(self._first))) if self._published else None

    def publish(self, ports: frozenset[tuple[str, int]], found: Collection[Socket]) -> None:
        """These *ports* are published from now on, while *found* listen."""
        if not self._resumes:
            there = {_holder(one) for one in found if one.uid} - self._late.keys()
            self._first |= {one for one in there if (one.protocol, one.port) not in self._published}
        self._first = {one for one in self._first if (one.protocol, one.port) in ports}
        self._published, self._resumes = ports, False

    def heeded(self, found: Collection[Socket], now: float) -> list[Socket]:
        """Return *found* without those of users who came after their port was published."""
        others = {_holder(one) for one in found if one.uid} - self._first
        self._late = {one: at for one, at in self._late.items() if now - at < BEHIND}
        self._late |= {one: now for one in others if (one.protocol, one.port) in self._published}
        return [one for one in found if not one.uid or _holder(one) not in self._late]


def _holder(socket: Socket) -> Holder:
    return Holder(socket.listener.protocol.value, socket.listener.port, socket.uid)


class Memory:
    """Mutable; one owner steps it."""

    def __init__(self) -> None:
        self._seen_at: dict[Listener, float] = {}
        self._before: frozenset[Listener] = frozenset()
        self._looked_at = -math.inf

    def forget(self, ports: Collection[tuple[str, int]]) -> None:
        """Free *ports*, (protocol, port), that programs have closed: they are to be published."""
        for one in [one for one in self._seen_at if (one.protocol.value, one.port) in ports]:
            del self._seen_at[one]

    def step(self, found: Collection[Listener], now: float) -> frozenset[Listener]:
        """Return what is held, when *found* is what listens at *now*.

        A program that asks something by UDP has a port for a moment: that is not held before the
        second look, unless there was none for long.
        """
        before, self._before = self._before, frozenset(found)
        is_late, self._looked_at = now - self._looked_at >= RELEASE, now
        for one in self._before:
            if is_late or one in before or one.protocol is not Protocol.UDP:
                self._seen_at[one] = now
        for one in [one for one, at in self._seen_at.items() if now - at >= RELEASE]:
            del self._seen_at[one]
        return frozenset(self._seen_at)
