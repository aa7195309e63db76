"""Which ports belong to programs of this host, after several looks. Pure.

Published ports are translated before any program sees a packet, so without this a service could
take a port from a program that has it: SSH from its users, or gossip from this swarm.
"""

from __future__ import annotations

import math
from collections.abc import Collection

from overlay.topology import Listener, Protocol

#: Seconds for which a port stays its program's when that has closed it: it may be restarting.
RELEASE = 5.0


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
