"""Connections to containers' servers that wait for a next request: for ingress and gateway."""

from __future__ import annotations

from collections.abc import Container
from typing import Generic, NamedTuple, TypeVar

import trio

from swarmlet.api.calls.upstream import Upstream

Place = TypeVar("Place")

#: Servers close their idle connections later than that.
IDLE_SECONDS = 1.0


class _Idle(NamedTuple, Generic[Place]):
    place: Place
    upstream: Upstream
    since: float


class Pool(Generic[Place]):
    """Keeps up to *most* connections. Its owner calls close_old() now and then."""

    def __init__(self, most: int) -> None:
        self._most = most
        self._idle: list[_Idle[Place]] = []  # the oldest first

    async def give_back(self, place: Place, upstream: Upstream) -> None:
        """Keep the connection if another request may follow on it; else close it."""
        if len(self._idle) < self._most and upstream.begin_again():
            self._idle.append(_Idle(place, upstream, trio.current_time()))
        else:
            await upstream.aclose()

    def take(self, places: Container[Place]) -> tuple[Place, Upstream] | None:
        """Return a connection to one of *places* that was just used, if there is one."""
        fresh = trio.current_time() - IDLE_SECONDS
        for index in reversed(range(len(self._idle))):
            place, upstream, since = self._idle[index]
            if place in places and since > fresh and upstream.is_quiet:
                del self._idle[index]
                return place, upstream
        return None

    async def close_old(self) -> None:
        """A task that is to stop waits until nobody is connected."""
        while self._idle and self._idle[0].since <= trio.current_time() - IDLE_SECONDS:
            await self._idle.pop(0).upstream.aclose()
