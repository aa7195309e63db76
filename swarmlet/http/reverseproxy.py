"""The reverse proxy that the ingress and the function gateway share: pool, limits and relay.

Both directions go at the same time. A server may refuse an upload that it has not read, or answer
while it reads; whoever sends all of the request first waits for ever with such a one.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Awaitable, Callable, Container, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import NamedTuple, TypeAlias

import trio

from swarmlet.http.exchange import Begin, Headers, Request, values_of
from swarmlet.http.upstream import Broken, Head, Upstream, end_to_end
from swarmlet.util.waiting import leaf_of


async def relay(
    request: Request,
    upstream: Upstream,
    begin: Begin,
    *,
    target: str,
    headers: Headers,
    host: str = "swarmlet",
    upgrade: str = "",
    seconds: float = math.inf,
) -> Head:
    """Pass on the request and its answer, unless that has ended HTTP; return the answer's head.

    *seconds* is how long the server may neither read nor begin its answer.

    Raises:
        Broken: the server's doing.
        trio.TooSlowError: *seconds* have passed.
        ApiError: the client's body is broken, or does not come.
    """
    waiting = trio.CancelScope(deadline=trio.current_time() + seconds)

    async def upload() -> None:
        with suppress(Broken):  # the answer says why, or that there is none
            await upstream.send_request(
                request.method,
                target,
                host=host,
                headers=headers,
                body=request.body.renewing(waiting, seconds),
                length=request.length,
                upgrade=upgrade,
            )

    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(upload)
            with waiting:
                head = await upstream.receive_head()
            if waiting.cancelled_caught:
                raise trio.TooSlowError
            if not head.is_upgraded:
                send = await begin(head.status, _passed_on(head))
                while piece := await upstream.receive():
                    await send(piece)
            # A server that has agreed may still want the rest of the request.
            rest = seconds if head.status < 300 else 0
            nursery.cancel_scope.deadline = trio.current_time() + rest
    except ExceptionGroup as group:
        raise leaf_of(group) from None
    return head


def _passed_on(head: Head) -> Headers:
    """With its length: browsers show their progress by it, and it is all that HEAD is asked for."""
    lengths = values_of(head.headers, "content-length")
    if not lengths or values_of(head.headers, "transfer-encoding"):
        return end_to_end(head.headers)
    return (*end_to_end(head.headers), ("Content-Length", lengths[0]))


# Connections to containers' servers that wait for a next request: for ingress and gateway.


Receive: TypeAlias = Callable[[], Awaitable[Head]]

#: Servers close their idle connections later than that.
IDLE_SECONDS = 1.0
#: A new connection without an answer for so long may be waiting for the end of a kept one: the
#: servers of many small devices serve one connection at a time.
LATE_SECONDS = 0.05


class _Idle[Place](NamedTuple):
    place: Place
    upstream: Upstream
    since: float


class _Pooled(Upstream):
    """*first* waits for its first answer. After that the server has accepted it."""

    def __init__(self, stream: trio.abc.Stream, first: Callable[[Receive], Awaitable[Head]]):
        super().__init__(stream)
        self._first: Callable[[Receive], Awaitable[Head]] | None = first

    async def receive_head(self) -> Head:
        first, self._first = self._first, None
        return await (first(super().receive_head) if first else super().receive_head())


class Pool[Place]:
    """Keeps up to *most* connections. Its owner calls close_old() now and then."""

    def __init__(self, most: int) -> None:
        self._most = most
        self._idle: list[_Idle[Place]] = []  # the oldest first
        self._late: list[Place] = []  # once for each connection

    def open(self, place: Place, stream: trio.abc.Stream) -> Upstream:
        """Return a new connection to *place*, for which those that are kept make way."""
        return _Pooled(stream, partial(self._make_way, place))

    async def _make_way(self, place: Place, receive: Receive) -> Head:
        with trio.move_on_after(LATE_SECONDS):
            return await receive()
        self._late.append(place)
        try:
            while kept := next((one for one in self._idle if one.place == place), None):
                self._idle.remove(kept)
                await kept.upstream.aclose()
            return await receive()
        finally:
            self._late.remove(place)

    async def give_back(self, place: Place, upstream: Upstream) -> None:
        """Keep the connection if another request may follow on it; else close it."""
        if len(self._idle) < self._most and place not in self._late and upstream.begin_again():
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


# Room for requests under way, shared so that a service that hangs leaves some to others.


#: A service leaves room for one request of others for every so many of its own.
OWN_PER_SPARE = 5


class Room:
    def __init__(self, most: int) -> None:
        self._most = most
        self._under_way: Counter[str] = Counter()

    def why_full(self, service: str) -> str:
        """Return "" if *service* may have one more."""
        own, total = self._under_way[service], self._under_way.total()
        if own < OWN_PER_SPARE * (self._most - total):
            return ""
        return f"{total} requests are under way already, {own} for {service[:70]}; try again later"

    @contextmanager
    def taken(self, service: str) -> Iterator[None]:
        self._under_way[service] += 1
        try:
            yield
        finally:
            self._under_way[service] -= 1
            if not self._under_way[service]:
                del self._under_way[service]
