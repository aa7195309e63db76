"""The daemon's own DNS lookups, such as for the name of a registry. Trio.

Where the line is down, each takes a thread for ten seconds or more, and cannot be cut short. Trio
would take those from the pool that all other work needs, one for each task that wants its image.
"""

from __future__ import annotations

import copy
import socket
from typing import Any

import trio

#: Different names that are looked up at once.
LOOKUPS_MAX = 64


class _Lookup:
    def __init__(self) -> None:
        self.done = trio.Event()
        self.found: list[Any] | Exception = []


class Lookups(trio.abc.HostnameResolver):
    """All who ask for a name while it is looked up get that answer. Nothing is cached."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self._nursery = nursery
        self._threads = trio.CapacityLimiter(LOOKUPS_MAX)
        self._under_way: dict[tuple[Any, ...], _Lookup] = {}

    async def getaddrinfo(
        self,
        host: bytes | None,
        port: bytes | str | int | None,
        family: int = 0,
        type: int = 0,  # noqa: A002 (trio's name)
        proto: int = 0,
        flags: int = 0,
    ) -> list[Any]:
        question = host, port, family, type, proto, flags
        if (lookup := self._under_way.get(question)) is None:
            lookup = self._under_way[question] = _Lookup()
            self._nursery.start_soon(self._look_up, question, lookup)
        await lookup.done.wait()
        if isinstance(lookup.found, Exception):
            raise copy.copy(lookup.found)  # each caller's has its own traceback
        return list(lookup.found)

    async def _look_up(self, question: tuple[Any, ...], lookup: _Lookup) -> None:
        try:
            lookup.found = await self._in_thread(socket.getaddrinfo, *question)
        except Exception as exc:
            lookup.found = exc
        del self._under_way[question]
        lookup.done.set()

    async def getnameinfo(self, sockaddr: Any, flags: int) -> Any:
        return await self._in_thread(socket.getnameinfo, sockaddr, flags)

    async def _in_thread(self, ask: Any, *question: Any) -> Any:
        return await trio.to_thread.run_sync(
            ask, *question, limiter=self._threads, abandon_on_cancel=True
        )
