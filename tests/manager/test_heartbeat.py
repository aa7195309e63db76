"""Real links and a real dispatcher, with another heartbeat or grace than the default."""

from __future__ import annotations

import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from typing import Any

import pytest
import trio
from trio.testing import MockClock, memory_stream_pair

from swarmlet.agent.link import Link
from swarmlet.cluster import wire
from swarmlet.cluster.session import Reach
from swarmlet.cluster.state import Draft
from swarmlet.manager.dispatcher import Dispatcher
from swarmlet.manager.leadership import Leadership
from swarmlet.model import Connection, NodeFacts, NodeId, NodeState
from swarmlet.transport import FrameStream, Peer, Protocol
from swarmlet.util.boundary import UNMARKED
from tests.agent.test_link import LEADER, take_none
from tests.manager.test_dispatcher import WORKER, leading
from tests.manager.world import World


class Swarm:
    leadership: Leadership
    dispatcher: Dispatcher

    def __init__(self) -> None:
        self.found: dict[NodeId, Reach] = {}
        self.tries = 0
        self.links: dict[NodeId, Link] = {}
        self.lines: dict[NodeId, Any] = {}

    async def reach(self, node: NodeId, *_: object) -> Reach:
        self.tries += 1
        return self.found.get(node, Reach.ALIVE)

    async def connect(self, nursery: trio.Nursery, node: NodeId, _: object) -> FrameStream:
        await trio.sleep(0.3)
        if node in self.found:
            raise OSError("cut off")
        ours, theirs = memory_stream_pair()
        self.lines[node] = ours.send_stream
        peer = Peer(protocol=Protocol.SESSION, address=(LEADER.address, LEADER.port), node=node)
        nursery.start_soon(self.serve, FrameStream(theirs, peer, wire))
        return FrameStream(ours, peer, wire)

    async def serve(self, stream: FrameStream) -> None:
        try:
            async with stream:
                await self.dispatcher.serve(stream)
        except* OSError:
            pass

    async def update(self, **settings: Any) -> None:
        state = self.leadership.store.state
        assert state.cluster is not None
        draft = Draft(state)
        draft.put(replace(state.cluster, spec=replace(state.cluster.spec, **settings)))
        await self.leadership.commit(draft)
        await trio.sleep(0.1)

    def cut(self, node: NodeId) -> None:
        self.found[node] = Reach.SILENT
        self.lines[node].send_all_hook = None
        self.dispatcher.suspect(node)

    def kill_daemon(self, node: NodeId) -> None:
        self.found[node] = Reach.REFUSED
        self.lines[node].close()

    async def down_after(self, seconds: float) -> list[NodeId]:
        await trio.sleep(seconds)
        nodes = self.leadership.store.state.nodes.values()
        return [node.id for node in nodes if node.state is NodeState.DOWN]


@asynccontextmanager
async def swarm(nodes: int = 2, apart: float = 0.0, **settings: Any) -> AsyncIterator[Swarm]:
    world, s = World(nodes), Swarm()
    async with (
        leading(world, reach=s.reach) as (s.leadership, s.dispatcher),
        trio.open_nursery() as nursery,
    ):
        await s.update(**settings)
        for node in world.state.nodes:
            s.links[node] = Link(
                managers=lambda: [LEADER],
                connect=partial(s.connect, nursery, node),
                facts=partial(NodeFacts, address="192.0.2.1"),
                position=lambda: (0, 0),
                observations=dict,
                images=tuple,
                assign=take_none,
                begin=lambda *_: None,
                reach=s.reach,
                rng=random.Random(node),
                boundary=UNMARKED,
            )
            nursery.start_soon(s.links[node].run)
            await trio.sleep(apart)
        await trio.sleep(1)
        yield s
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(("before", "after"), [(20, 2), (2, 20), (0.5, 0.5), (1, 1)])
async def test_healthy_nodes_are_left_in_peace(before, after, caplog, autojump_clock) -> None:
    async with swarm(6, heartbeat=before) as s:
        await trio.sleep(6)
        await s.update(heartbeat=after)
        assert Connection.DISCONNECTED not in s.leadership.view.connections.values()
        await trio.sleep(2)
        s.tries, lines = 0, dict(s.lines)
        await trio.sleep(15)
        assert (s.tries, s.lines) == (0, lines)
        assert "mass disconnect" not in caplog.text


@pytest.mark.parametrize("since_beat", [0, 16])
async def test_a_long_heartbeat_gives_a_host_as_long_whenever_it_goes(
    since_beat, autojump_clock
) -> None:
    async with swarm(heartbeat=20) as s:
        await trio.sleep(since_beat)
        s.cut(WORKER)
        assert not await s.down_after(4)
        assert s.leadership.view.connections[WORKER] is Connection.DISCONNECTED, "no new tasks"
        assert not await s.down_after(16)
        assert await s.down_after(6) == [WORKER]


async def test_a_long_heartbeat_does_not_use_up_the_grace(autojump_clock) -> None:
    async with swarm(heartbeat=20) as s:
        await trio.sleep(16)
        s.kill_daemon(WORKER)
        assert not await s.down_after(27)
        assert await s.down_after(4) == [WORKER]


@pytest.mark.parametrize("heartbeat", [20, 30])
async def test_a_mass_disconnect_is_seen_with_a_long_heartbeat(heartbeat, autojump_clock) -> None:
    async with swarm(6, apart=0.4, heartbeat=heartbeat) as s:
        for node in list(s.links)[2:]:
            s.cut(node)
        assert not await s.down_after(55)
        assert len(await s.down_after(10)) == 4


async def test_a_long_grace_ends_though_the_leader_stalls_at_times(
    autojump_clock: MockClock,
) -> None:
    async with swarm(daemon_grace=60) as s:
        s.kill_daemon(WORKER)
        for _ in range(3):
            assert not await s.down_after(19)
            autojump_clock.jump(0.6)
        assert await s.down_after(10) == [WORKER]


async def test_a_short_grace_holds_for_a_daemon_that_says_farewell(autojump_clock) -> None:
    async with swarm(daemon_grace=10) as s:
        s.found[WORKER] = Reach.REFUSED
        await s.links[WORKER].farewell(30)
        assert not await s.down_after(9)
        assert await s.down_after(3) == [WORKER]


async def test_a_new_leader_does_not_await_a_dead_node_for_a_heartbeat(autojump_clock) -> None:
    s = Swarm()
    async with leading(World(2)) as (s.leadership, s.dispatcher):
        await s.update(heartbeat=60)
        assert not await s.down_after(6)
        assert s.leadership.view.connections[WORKER] is Connection.DISCONNECTED
