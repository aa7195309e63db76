"""The same clusters under a whole leader: its store, its roles, and a session for each node.

Raft commits at once, and the agents are a few lines each. What counts is the processor time until
all is quiet again, and how long another job of the daemon waits for its turn meanwhile.
"""

from __future__ import annotations

import math
import random
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import Any, cast

import trio

from swarmlet.cluster import wire
from swarmlet.cluster.session import PROTOCOL, Heartbeat, Hello, Kind, Reach, Report, Status
from swarmlet.cluster.state import ClusterState
from swarmlet.cluster.store import Store
from swarmlet.manager.dispatcher import Dispatcher
from swarmlet.manager.leadership import Leadership
from swarmlet.manager.observations import Observations
from swarmlet.model import Node, NodeId, Observation, TaskId, TaskState
from swarmlet.transport import FrameStream, Peer, Protocol
from tests.manager.leading import NO_FILES, LogOfOne

#: Seconds without news after which the leader is taken to be done.
QUIET = 1.0
RESTING = 4.0
#: Seconds between two looks of the job that only wants its turn.
LOOK_EVERY = 0.005
RUNS = Observation(state=TaskState.RUNNING, ready=True, listens=1)
FAILS = Observation(state=TaskState.FAILED, exit_code=1)


class Agent:
    """Both ends of a session's stream. Every task that it is given runs at once."""

    def __init__(self, node: Node, tasks: list[TaskId]) -> None:
        self.peer = Peer(protocol=Protocol.SESSION, address=("10.0.0.1", 1), node=node.id)
        self.idle_timeout = math.inf
        self.tasks = set(tasks)
        self.reads = False
        self._says, self._said = trio.open_memory_channel[Any](math.inf)
        reports = tuple(Report(task, RUNS) for task in tasks)
        hello = Hello(protocol_min=PROTOCOL, protocol_max=PROTOCOL, facts=node.facts)
        self.say(replace(hello, reports=reports, clock=time.time()))

    def say(self, message: object) -> None:
        self._says.send_nowait(message)

    async def receive(self) -> Any:
        return await self._said.receive()

    async def send_many(self, _probes: object) -> None:
        await trio.lowlevel.checkpoint()

    async def send(self, message: object) -> None:
        await trio.lowlevel.checkpoint()
        wire.encode(message)
        if isinstance(message, Heartbeat):
            self.say(message)

    async def send_bodies(self, bodies: list[bytes]) -> None:
        """To read them all would take a thousand agents longer than it takes the leader."""
        await trio.lowlevel.checkpoint()
        if self.reads:
            items = (item for body in bodies for item in wire.decode_untrusted(body).puts)
            if new := {TaskId(item.id) for item in items if item.kind is Kind.TASK} - self.tasks:
                self.tasks |= new
                self.say(Status(reports=tuple(Report(task, RUNS) for task in new)))


async def measure(add: Callable[[str, float], None], state: ClusterState) -> None:
    """Lead in *state*, whose tasks all run; *add* takes a row with its seconds."""
    store = Store()
    store._state = state
    store.attach(cast(Any, LogOfOne(store)))
    rng = random.Random()
    leadership = Leadership(store, Observations(), term=1, rng=rng, boundary=NO_FILES)
    dispatcher = Dispatcher(
        leadership,
        own=NodeId(""),
        reach=_is_alive,
        report_copy=lambda *_: None,
        wait_current=trio.lowlevel.checkpoint,
        rng=rng,
    )
    placed: dict[NodeId, list[TaskId]] = {node: [] for node in state.nodes}
    for task in state.tasks.values():
        placed[task.node].append(task.id)
    agents = [Agent(state.nodes[node], tasks) for node, tasks in placed.items()]
    async with trio.open_nursery() as nursery:
        async with _watched(add, "all nodes come to a new leader", leadership):
            await nursery.start(dispatcher.run)
            nursery.start_soon(leadership.run_roles)
            for agent in agents:  # one in each turn, as their handshakes end
                nursery.start_soon(dispatcher.serve, cast(FrameStream, agent))
                await trio.lowlevel.checkpoint()
        began = time.process_time()
        await trio.sleep(RESTING)
        resting = (time.process_time() - began) / RESTING
        add("a second at rest", resting)
        async with _watched(add, "one failed, until its successor is told", leadership, resting):
            for agent in agents:
                agent.reads = True
            agents[0].say(Status(reports=(Report(min(agents[0].tasks), FAILS),)))
        assert sum(len(agent.tasks) for agent in agents) == len(state.tasks) + 1
        nursery.cancel_scope.cancel()


async def _is_alive(*_: object) -> Reach:
    return Reach.ALIVE


@asynccontextmanager
async def _watched(
    add: Callable[[str, float], None], what: str, leadership: Leadership, resting: float = 0.0
) -> AsyncIterator[None]:
    """Measure the block and what follows from it, less what *resting* would have cost."""
    longest = 0.0

    async def want_turns() -> None:
        nonlocal longest
        while True:
            before = time.process_time()
            await trio.sleep(LOOK_EVERY)
            longest = max(longest, time.process_time() - before)

    spent, began = time.process_time(), time.monotonic()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(want_turns)
        yield
        news = None
        while news != (news := leadership.news()):  # noqa: ASYNC110
            await trio.sleep(QUIET)
        nursery.cancel_scope.cancel()
    add(what, time.process_time() - spent - resting * (time.monotonic() - began))
    add(f"{what}: others wait", longest)
