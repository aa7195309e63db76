"""Connections to other nodes that are kept: real TLS on the loopback, the API's own server."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager

import pytest
import trio
from trio.testing import MockClock

from swarmlet.api.http import peerpool
from swarmlet.api.http.peerpool import PeerPool, Way
from swarmlet.http.exchange import Request, Response
from swarmlet.http.serving import serve_stream
from swarmlet.http.upstream import Broken, Upstream
from swarmlet.manager.errors import Unavailable
from swarmlet.model import NodeId
from swarmlet.streams.tls import TlsStream
from swarmlet.transport import Protocol, Raw
from tests.identity.makers import Cluster
from tests.transport.makers import eventually, manager_of, serving


class Leader:
    """Notes what it is asked. *next_meets* is what becomes of the next request for /x."""

    def __init__(self, cluster: Cluster) -> None:
        self.node = manager_of(cluster)
        self.address = ("", 0)
        self.asked: list[str] = []
        self.next_meets = ""
        self.goes_on = trio.Event()
        self.is_off = False  # it takes no connection, and answers nothing
        self.streams: list[TlsStream] = []

    async def serve(self, peer: object, stream: TlsStream) -> None:
        async def respond(request: Request) -> Response:
            self.asked.append(f"{request.method} {request.path}")
            if self.is_off:
                await trio.sleep_forever()
            meets, self.next_meets = self.next_meets, ""
            if meets == "end":
                await trio.aclose_forcefully(stream)
            elif meets == "wait":
                await self.goes_on.wait()
            return Response(403 if meets == "refusal" else 200, b"answer")

        self.streams.append(stream)
        await serve_stream(stream, respond)

    async def has_open(self, count: int) -> None:
        await eventually(lambda: self.node.transport.statistics().connections == count)


class Caller:
    def __init__(self) -> None:
        self.cluster = Cluster()
        self.node = manager_of(self.cluster)
        self.leaders = Leader(self.cluster), Leader(self.cluster)
        self.leader = self.leaders[0]
        self.certificate = 1
        self.kept = PeerPool(self._find, self._connect)

    def _find(self, node: NodeId | None) -> Way:
        return Way(NodeId(self.leader.node.id), self.leader.address, self.certificate)

    async def _connect(self, way: Way) -> TlsStream:
        if any(one.is_off and one.address == way.address for one in self.leaders):
            await trio.sleep_forever()
        try:
            return (await self.node.transport.connect_raw(way.address, Protocol.API))[1]
        except OSError as exc:
            raise Unavailable(str(exc)) from exc

    async def call(self, method: str = "GET", *, reads: bool = True) -> None:
        async with aclosing(Upstream(await self.kept.dial(None, looks=method == "GET"))) as call:
            await call.request(method, "/x")
            if reads:
                assert [await call.receive(), await call.receive()] == [b"answer", b""]


@asynccontextmanager
async def calling() -> AsyncIterator[tuple[Caller, Leader]]:
    """A caller that has a connection to the first leader."""
    caller = Caller()
    one, other = caller.leaders
    with trio.fail_after(3600):
        async with (
            serving(one.node, {Protocol.API: Raw(one.serve)}) as one.address,
            serving(other.node, {Protocol.API: Raw(other.serve)}) as other.address,
            trio.open_nursery() as nursery,
        ):
            nursery.start_soon(caller.kept.run)
            await caller.call()
            one.asked.clear()
            yield caller, one
            nursery.cancel_scope.cancel()


@pytest.fixture
def clock(mock_clock: MockClock) -> MockClock:
    """It jumps ahead when the loopback has brought nothing for a moment."""
    mock_clock.autojump_threshold = 0.05
    return mock_clock


async def test_calls_share_a_connection_until_it_is_idle(clock: MockClock) -> None:
    async with calling() as (caller, leader):
        await caller.call("POST")
        await trio.sleep(1)
        await caller.call()
        await trio.sleep(1)
        await caller.call("POST")
        assert leader.asked == ["POST /x", "GET /x", "GET /_ping", "POST /x"]
        assert len(leader.streams) == 1
        await trio.sleep(peerpool.IDLE_SECONDS + 1)
        assert leader.node.transport.statistics().connections == 0


async def test_few_are_kept_and_none_for_ever(clock: MockClock) -> None:
    async with calling() as (caller, leader):
        async with trio.open_nursery() as nursery:
            for _ in range(6):
                nursery.start_soon(caller.call)
        await leader.has_open(peerpool.KEPT_PER_NODE_MAX)
        for _ in range(int(peerpool.AGE_SECONDS / 50) + 1):
            await trio.sleep(50)
            await caller.call()
        assert len(leader.streams) == 7


async def test_a_look_is_sent_again_if_the_connection_breaks_and_a_change_is_not(
    clock: MockClock,
) -> None:
    async with calling() as (caller, leader):
        leader.next_meets = "end"
        await caller.call()
        leader.next_meets = "end"
        with pytest.raises(Broken):
            await caller.call("POST")
        assert leader.asked == ["GET /x", "GET /x", "POST /x"]


async def test_a_slow_answer_is_waited_for(clock: MockClock) -> None:
    async with calling() as (caller, leader):
        leader.next_meets = "wait"
        async with trio.open_nursery() as nursery:
            nursery.start_soon(caller.call)
            await trio.sleep(30)
            leader.goes_on.set()
        assert leader.asked == ["GET /x"]


async def test_a_look_that_never_arrived_goes_another_way(
    clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As when a router has forgotten the connection."""
    monkeypatch.setattr(peerpool, "has_arrived", lambda stream: False)
    async with calling() as (caller, leader):
        leader.next_meets = "wait"
        await caller.call()
        assert len(leader.streams) == 2


@pytest.mark.parametrize(("method", "lost"), [("GET", "GET /x"), ("POST", "GET /_ping")])
async def test_a_call_goes_to_the_leader_that_follows_a_silent_one(
    clock: MockClock, method: str, lost: str
) -> None:
    async with calling() as (caller, leader):
        await trio.sleep(1)
        leader.is_off = True
        async with trio.open_nursery() as nursery:
            nursery.start_soon(caller.call, method)
            await trio.sleep(2)
            caller.leader = caller.leaders[1]
        assert (leader.asked, caller.leader.asked) == ([lost], [f"{method} /x"])


@pytest.mark.parametrize("cause", ["certificate", "refusal", "unread", "closed"])
async def test_what_ends_a_connection(clock: MockClock, cause: str) -> None:
    async with calling() as (caller, leader):
        if cause == "certificate":
            caller.certificate += 1
        elif cause == "closed":
            await trio.aclose_forcefully(leader.streams[0])
        else:
            leader.next_meets = cause
            await caller.call(reads=cause != "unread")
        await caller.call("POST")
        assert len(leader.streams) == 2
        await leader.has_open(1)


async def test_a_node_that_was_removed_is_not_served_over_what_it_has_kept(
    clock: MockClock,
) -> None:
    async with calling() as (caller, leader):
        del caller.cluster.nodes[caller.node.id]
        assert leader.node.transport.recheck() == 1
        await leader.has_open(0)
        with pytest.raises(Unavailable):
            await caller.call("POST")
        assert not leader.asked
