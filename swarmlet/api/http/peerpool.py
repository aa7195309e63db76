"""A pool of connections to other nodes' API: a new one costs three round trips.

A kept connection may be dead and not know it. So a change goes over it only if the other node has
just answered there, as it has on a new one, and is never sent again from here. A call that only
looks goes at once, and again over a new connection if this one turns out dead.

Rights are the other node's business: it cuts off a caller that has lost them (Transport.recheck).
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import NamedTuple

import trio

from swarmlet.http.exchange import RawStream
from swarmlet.http.upstream import Broken, Reusable, Upstream
from swarmlet.manager.errors import Unavailable
from swarmlet.model import NodeId
from swarmlet.streams.tcp import allow_pause, has_arrived, round_trip
from swarmlet.streams.tls import TlsStream
from swarmlet.transport.errors import BROKEN
from swarmlet.util.records import dataclass
from swarmlet.util.waiting import Notifier, Stopped, run_unless, wait_any

#: In all, and to one node: a leader holds those of all its workers.
KEPT_MAX, KEPT_PER_NODE_MAX = 16, 2
#: Seconds without a call. The other node closes it after 300.
IDLE_SECONDS = 60.0
#: Seconds after which the certificates of both are looked at again, however busy it is.
AGE_SECONDS = 600.0
#: An answer of so many seconds ago shows as well as a ping would that the other node is there.
JUST_NOW = 0.1
#: An answer is late after so many seconds and round trips: the leader asks a majority first.
LATE_SECONDS, LATE_ROUND_TRIPS = 0.5, 3
#: Between two looks for another way while a connection is being made.
LOOK_SECONDS = 0.25


class Way(NamedTuple):
    """Where a call goes now. A connection that was made for another way is not used."""

    node: NodeId
    address: tuple[str, int]
    #: Whatever else a connection depends on: own certificate, trusted roots, own address.
    own: object


@dataclass(slots=True)
class _Connection:
    way: Way
    stream: TlsStream
    made_at: float
    used_at: float

    @property
    def ends_at(self) -> float:
        return min(self.used_at + IDLE_SECONDS, self.made_at + AGE_SECONDS)

    @property
    def time_limit(self) -> float:
        return LATE_SECONDS + LATE_ROUND_TRIPS * round_trip(self.stream.transport_stream)

    def close(self) -> None:
        self.stream.transport_stream.socket.close()


class PeerPool:
    """*find* says the way to a node, or to the leader (None); both it and *connect* raise
    Unavailable. Connections are kept only while run() does."""

    def __init__(
        self,
        find: Callable[[NodeId | None], Way],
        connect: Callable[[Way], Awaitable[TlsStream]],
    ) -> None:
        self._find = find
        self._connect = connect
        self._idle: list[_Connection] = []  # the one that was used last is the last
        self._came = Notifier()
        self._runs = False

    async def run(self) -> None:
        """Close connections when their time is over, and all when cancelled."""
        self._runs = True
        try:
            while True:
                with trio.move_on_at(min((c.ends_at for c in self._idle), default=math.inf)):
                    await self._came.wait()
                self._drop(lambda one: one.ends_at <= trio.current_time())
        finally:
            self._runs = False
            self._drop(lambda one: True)

    async def dial(self, node: NodeId | None, *, looks: bool = False) -> Reusable:
        """Return a stream for one call to *node*, or to the leader. Raises Unavailable.

        *looks*: the call has no body and changes nothing.
        """
        if (kept := self._take(self._find(node))) is not None:
            if looks:
                return _Call(kept, self._keep, partial(self._make, node))
            if trio.current_time() - kept.used_at < JUST_NOW or await _answers(kept):
                return _Call(kept, self._keep)
            self._drop(lambda one: one.way == kept.way)
        return _Call(await self._make(node), self._keep)

    async def _make(self, node: NodeId | None) -> _Connection:
        """Connect; a leader that has lost its power is waited for only until there is another."""
        made: list[_Connection] = []

        async def connect(way: Way) -> None:
            stream = await self._connect(way)
            made.append(_Connection(way, stream, trio.current_time(), trio.current_time()))

        try:
            while not made:
                way = self._find(node)
                has_other = partial(self._has_other, node, way)
                with suppress(Stopped):
                    await run_unless(partial(connect, way), has_other, every=LOOK_SECONDS)
        except BaseException:
            if made:  # cancelled at the last moment
                made[0].close()
            raise
        return made[0]

    def _has_other(self, node: NodeId | None, way: Way) -> bool:
        try:
            return self._find(node) != way
        except Unavailable:
            return False

    def _take(self, way: Way) -> _Connection | None:
        def is_useless(one: _Connection) -> bool:
            return one.way != way or not RawStream(one.stream.transport_stream).is_quiet

        self._drop(lambda one: one.way.node == way.node and is_useless(one))
        found = next((one for one in reversed(self._idle) if one.way == way), None)
        self._idle = [one for one in self._idle if one is not found]
        return found

    def _keep(self, connection: _Connection) -> None:
        connection.used_at = trio.current_time()
        self._idle.append(connection)
        same = [one for one in self._idle if one.way.node == connection.way.node]
        if len(same) > KEPT_PER_NODE_MAX:
            self._drop(lambda one: one is same[0])
        if len(self._idle) > KEPT_MAX or not self._runs:
            self._idle.pop(0).close()
        self._came.ring()

    def _drop(self, goes: Callable[[_Connection], bool]) -> None:
        before, self._idle = self._idle, []
        for one in before:
            if goes(one):
                one.close()
            else:
                self._idle.append(one)


async def _answers(connection: _Connection) -> bool:
    """Ping the other node; the connection is closed unless it answers."""
    upstream, answered = Upstream(connection.stream), False
    try:
        with suppress(Broken), trio.move_on_after(connection.time_limit):
            await upstream.request("GET", "/_ping")
            while await upstream.receive():
                pass
            answered = upstream.begin_again()
    finally:
        if not answered:
            connection.close()
    return answered


class _Call(Reusable):
    """A connection while one call has it. With *again*, that makes another if this one is dead."""

    def __init__(
        self,
        connection: _Connection,
        keep: Callable[[_Connection], None],
        again: Callable[[], Awaitable[_Connection]] | None = None,
    ) -> None:
        self._connection = connection
        self._keep = keep
        self._again = again  # until the answer begins
        self._request = b""
        self._is_given_back = False

    @property
    def _stream(self) -> TlsStream:
        if self._is_given_back:
            raise trio.ClosedResourceError
        return self._connection.stream

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        if self._again is None:
            await self._stream.send_all(data)
            return
        self._request += data
        with suppress(trio.BrokenResourceError):  # the wait for the answer finds that, too
            await self._stream.send_all(data)

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        again, self._again = self._again, None
        if again is not None:
            try:
                if data := await self._receive_or_replace(again, max_bytes):
                    return data
            except Unavailable as exc:
                raise trio.BrokenResourceError(str(exc)) from exc
            await self._stream.send_all(self._request)
        return await self._stream.receive_some(max_bytes)

    async def _receive_or_replace(
        self, again: Callable[[], Awaitable[_Connection]], max_bytes: int | None
    ) -> bytes:
        """Return how the answer begins; or b"", and the connection is a new one then."""
        old, data = self._connection, b""
        instead: _Connection | Unavailable | None = None

        async def listen() -> None:
            nonlocal data
            with suppress(*BROKEN):
                data = await old.stream.receive_some(max_bytes)

        async def doubt() -> None:
            """A slow answer is not a lost one: a new connection tells them apart."""
            nonlocal instead
            await trio.sleep(old.time_limit)
            try:
                new = await again()
            except Unavailable as exc:
                instead = exc
                return
            if new.way == old.way and has_arrived(old.stream.transport_stream):
                self._keep(new)
                await trio.sleep_forever()
            instead = new

        try:
            await wait_any([listen, doubt])
            if not data:
                old.close()
                if isinstance(instead, Unavailable):
                    raise instead
                self._connection = instead or await again()
            return data
        finally:
            if isinstance(instead, _Connection) and instead is not self._connection:
                instead.close()

    async def send_eof(self) -> None:
        await self._stream.send_eof()

    async def wait_send_all_might_not_block(self) -> None:
        await self._stream.wait_send_all_might_not_block()

    async def allow_pause(self) -> None:
        await allow_pause(self._stream.transport_stream)

    def give_back(self) -> None:
        if not self._is_given_back:
            self._is_given_back = True
            self._keep(self._connection)

    async def aclose(self) -> None:
        if self._is_given_back:
            await trio.lowlevel.checkpoint()
        else:
            await self._stream.aclose()
