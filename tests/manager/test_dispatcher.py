"""The leader's side of the agents' sessions: what it tells them, and what it believes."""

from __future__ import annotations

import dataclasses
import random
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from unittest.mock import Mock

import pytest
import trio
from trio.testing import MockClock, memory_stream_pair

from swarmlet.cluster import wire
from swarmlet.cluster.assignment import Assignment, Receiver
from swarmlet.cluster.session import (
    Assign,
    Farewell,
    Heartbeat,
    Hello,
    Kind,
    Probe,
    Reach,
    Report,
    Status,
    Welcome,
)
from swarmlet.cluster.state import Draft
from swarmlet.manager.assignments import Assignments
from swarmlet.manager.dispatcher import Dispatcher, ReportCopy
from swarmlet.manager.downcheck import ReachNode
from swarmlet.manager.forcenewcluster import forget_keys
from swarmlet.manager.leadership import Leadership
from swarmlet.manager.sessions import TOLD_A_STEP
from swarmlet.model import (
    Connection,
    ContainerTemplate,
    Desired,
    NodeFacts,
    NodeId,
    NodeSpec,
    NodeState,
    Observation,
    Role,
    TaskId,
    TaskState,
)
from swarmlet.transport import FrameStream, Peer, Protocol
from tests.manager.leading import LogOfOne, lead
from tests.manager.world import World, service_spec, with_task

WORKER = NodeId("n1")
SERVER = 7  # of Raft, the leader's


async def is_silent(*_: object) -> Reach:
    return Reach.SILENT


@asynccontextmanager
async def leading(
    world: World,
    report_copy: ReportCopy = lambda *_: None,
    reach: ReachNode = is_silent,
    reach_within: float = 0.8,
) -> AsyncIterator[tuple[Leadership, Dispatcher]]:
    """Lead in *world* as it is, without the roles."""
    leadership = lead(world)
    dispatcher = Dispatcher(
        leadership,
        own=NodeId("n2"),
        reach=reach,
        reach_within=lambda _: reach_within,
        report_copy=report_copy,
        wait_current=trio.lowlevel.checkpoint,
        rng=random.Random(1),
    )
    async with trio.open_nursery() as nursery:
        await nursery.start(dispatcher.run)
        yield leadership, dispatcher
        nursery.cancel_scope.cancel()


@asynccontextmanager
async def session(
    dispatcher: Dispatcher,
    hello: Hello,
    host: str = "192.0.2.1",
    node: NodeId = WORKER,
    certificate=None,
) -> AsyncIterator[FrameStream]:
    """Open a session as *node*; its stream, behind the Welcome."""
    ours, theirs = memory_stream_pair()
    peer = Peer(protocol=Protocol.SESSION, address=(host, 1), node=node, certificate=certificate)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(dispatcher.serve, FrameStream(theirs, peer, wire))
        stream = FrameStream(ours, peer, wire)
        await stream.send(hello)
        assert isinstance(await stream.receive(), Welcome)
        yield stream
        nursery.cancel_scope.cancel()


def hello(*reports: Report, **facts: object) -> Hello:
    own = NodeFacts(hostname="n1", **facts)
    return Hello(protocol_min=1, protocol_max=1, facts=own, reports=reports)


async def test_a_hello_may_take_long_once_it_has_begun(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    ours, theirs = memory_stream_pair()
    peer = Peer(protocol=Protocol.SESSION, address=("192.0.2.1", 1), node=WORKER)
    body = wire.encode(dataclasses.replace(hello(), clock=1000.0))
    async with leading(World(2)) as (leadership, dispatcher), trio.open_nursery() as nursery:
        heard: list[float] = []
        monkeypatch.setattr(leadership.time, "hear", lambda _, clock: heard.append(clock))
        nursery.start_soon(dispatcher.serve, FrameStream(theirs, peer, wire))
        await ours.send_all(len(body).to_bytes(4, "big") + body[:5])
        await trio.sleep(30)
        await ours.send_all(body[5:])
        assert isinstance(await FrameStream(ours, peer, wire).receive(), Welcome)
        assert heard == [0.0], "its clock has gone on meanwhile"
        nursery.cancel_scope.cancel()


async def test_a_worker_speaks_for_its_own_tasks_only(autojump_clock: MockClock) -> None:
    world = World(2)
    world.add_service(service_spec(replicas=2))
    world.tick(5)
    own, other = sorted(world.running(), key=lambda task: task.node)
    lie = Observation(state=TaskState.FAILED, error="x" * 300_000)
    async with leading(world) as (leadership, dispatcher):
        first = hello(Report(other.id, lie), Report(TaskId("nobodys"), lie))
        async with session(dispatcher, first) as stream:
            assert not leadership.view.observations
            await stream.send(Status(reports=(Report(other.id, lie), Report(own.id, lie))))
            with trio.fail_after(10):
                while own.id not in leadership.view.observations:
                    await leadership.observations.wait_beyond(leadership.observations.changes)
            seen = leadership.view.observations
            assert set(seen) == {own.id}
            assert len(seen[own.id].error) < 10_000, "it has to fit into the log"


@pytest.mark.parametrize("ahead", [0.0, 86400.0, -56 * 365 * 86400.0])
async def test_times_are_true_whatever_the_nodes_clock_says(
    ahead: float, autojump_clock: MockClock
) -> None:
    world = World(2)
    world.add_service(service_spec(replicas=2))
    world.tick(60)
    (own,) = (task for task in world.running() if task.node == WORKER)
    began = world.now - 20.0
    for at in (began, began + ahead):  # its clock was right, or wrong already
        seen = Observation(state=TaskState.RUNNING, at=at)
        first = dataclasses.replace(hello(Report(own.id, seen)), clock=world.now + ahead)
        async with leading(world) as (leadership, dispatcher), session(dispatcher, first):
            assert abs(leadership.view.observations[own.id].at - began) <= 1.0


async def test_a_worker_that_names_a_managers_server_is_a_worker_still(
    autojump_clock: MockClock,
) -> None:
    """Every node is told the servers, and whose server votes gets a manager's rights."""
    world = World(2)
    world.edit_node("n2", spec=NodeSpec(role=Role.MANAGER), facts=NodeFacts(raft_server=SERVER))
    served = hello(raft_server=SERVER)
    async with leading(world) as (leadership, dispatcher), session(dispatcher, served):
        assert leadership.store.state.nodes[WORKER].facts == NodeFacts(hostname="n1")


async def test_after_a_restore_the_key_with_which_a_node_comes_back_is_its_own(
    autojump_clock,
) -> None:
    world = World(2)
    for name in world.state.nodes:
        world.edit_node(name, public_keys=(b"of the backup",))
    while draft := forget_keys(world.state, NodeId("n2")):
        world.commit(draft.change())
    async with leading(world) as (leadership, dispatcher):
        for key in (b"first", b"second"):
            async with session(dispatcher, hello(), certificate=Mock(public_key=key)):
                keys = [node.public_keys for node in leadership.store.state.nodes.values()]
                assert keys == [(b"first",), (b"of the backup",)]


async def test_a_node_that_joins_while_assignments_are_worked_out_stays_connected(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    began, joined, prepare = trio.Event(), trio.Event(), Assignments.prepare

    def slowly(assignments: Assignments):
        began.set()
        while not joined.is_set():
            yield
        yield from prepare(assignments)

    world, new = World(2), NodeId("n3")
    monkeypatch.setattr(Assignments, "prepare", slowly)
    async with leading(world) as (leadership, dispatcher):
        await began.wait()
        draft = Draft(leadership.store.state)
        draft.put(dataclasses.replace(world.state.nodes[WORKER], id=new, state=NodeState.DOWN))
        await leadership.commit(draft)
        async with session(dispatcher, hello(), node=new):
            joined.set()
            await trio.sleep(1)
            assert leadership.view.connections[new] is Connection.READY


async def test_an_assignment_of_any_size_arrives(autojump_clock: MockClock) -> None:
    world = World(1)
    container = ContainerTemplate(image="busybox:1", env=("CONFIG=" + "x" * 60_000,))
    world.add_service(with_task(service_spec(replicas=40), container=container))
    world.tick(5)
    receiver = Receiver(Assignment())
    async with leading(world) as (_, dispatcher), session(dispatcher, hello()) as stream:
        with trio.fail_after(10):
            piece = None
            while piece is None or not piece.done:
                message = await stream.receive()
                if isinstance(message, Assign):
                    piece = message
                    receiver.receive(piece)
    assert sum(key.kind is Kind.TASK for key in receiver.current.items) == 40


async def test_a_node_is_ready_again_though_the_disk_was_full_when_its_session_opened(
    autojump_clock: MockClock, caplog: pytest.LogCaptureFixture
) -> None:
    world = World(2)
    world.edit_node("n1", state=NodeState.DOWN, facts=hello().facts)
    async with leading(world) as (leadership, dispatcher):
        log = leadership.store._log
        assert isinstance(log, LogOfOne)
        log.is_full = True
        async with session(dispatcher, hello()) as stream:
            for _ in range(60):
                await trio.sleep(1.0)
                await stream.send(Heartbeat())
            assert caplog.text.count("node state not written") == 1
            log.is_full = False
            with trio.fail_after(10):
                while leadership.store.state.nodes[WORKER].state is NodeState.DOWN:
                    await leadership.store.wait_beyond(leadership.store.state.index)


async def test_a_node_that_leaves_is_down_though_nobody_misses_it_yet(
    autojump_clock: MockClock,
) -> None:
    async with (
        leading(World(2)) as (leadership, dispatcher),
        session(dispatcher, hello()) as stream,
    ):
        await stream.send(Farewell(0.0))
        with trio.fail_after(1):
            while leadership.store.state.nodes[WORKER].state is not NodeState.DOWN:
                await leadership.store.wait_beyond(leadership.store.state.index)


@pytest.mark.parametrize(
    ("within", "found", "after", "state"),
    [(3.0, Reach.ALIVE, 60, NodeState.READY), (0.8, Reach.SILENT, 5, NodeState.DOWN)],
)
async def test_a_confirmation_takes_as_long_as_the_way_to_the_node_needs(
    autojump_clock: MockClock, within: float, found: Reach, after: float, state: NodeState
) -> None:
    async def reach(*_: object) -> Reach:
        await trio.sleep(within)
        return found

    world = World(2)
    world.edit_node("n1", facts=hello(address="192.0.2.1").facts)
    async with leading(world, reach=reach, reach_within=within) as (leadership, _):
        await trio.sleep(after + 0.1)
        assert leadership.store.state.nodes[WORKER].state is state


async def test_more_than_a_thousand_silent_nodes_are_all_given_up(
    autojump_clock: MockClock,
) -> None:
    async with leading(World(1100)) as (leadership, _):
        store = leadership.store
        with trio.fail_after(600):
            while sum(node.state is not NodeState.DOWN for node in store.state.nodes.values()) > 1:
                await store.wait_beyond(store.state.index)


async def test_nodes_are_told_in_turns_and_one_change_is_worked_out_for_its_node_alone(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    world = World(4 * TOLD_A_STEP)
    world.add_service(service_spec(replicas=len(world.state.nodes)))
    world.tick(5)
    happened: list[str] = []

    def note(name, letter):
        method = getattr(Assignments, name)
        monkeypatch.setattr(Assignments, name, lambda *a: happened.append(letter) or method(*a))

    async with leading(world) as (leadership, dispatcher), AsyncExitStack() as sessions:
        for node in world.state.nodes:
            await sessions.enter_async_context(session(dispatcher, hello(), node=node))
        await trio.sleep(1)
        note("of", "t")
        note("_own", "w")
        draft = Draft(leadership.store.state)
        draft.put(dataclasses.replace(world.running()[0], desired=Desired.SHUTDOWN))
        await leadership.commit(draft)
        for _ in range(100):
            happened.append(" ")  # our turn
            await trio.lowlevel.checkpoint()
        monkeypatch.undo()
    assert happened.count("t") == len(world.state.nodes)
    assert happened.count("w") == 1
    # We may be the first of one round and the last of the next.
    assert max(run.count("t") for run in "".join(happened).split()) <= 2 * TOLD_A_STEP


async def test_two_agents_with_one_identity_are_reported_and_a_restart_is_not(
    autojump_clock: MockClock,
) -> None:
    reported: list[tuple[NodeId, str]] = []
    async with (
        leading(World(2), lambda *copy: reported.append(copy)) as (_, dispatcher),
        AsyncExitStack() as sessions,
    ):
        for host, life in [("192.0.2.1", 1), ("192.0.2.1", 2), ("192.0.2.2", 3), ("192.0.2.2", 3)]:
            greeting = dataclasses.replace(hello(), life=life)
            await sessions.enter_async_context(session(dispatcher, greeting, host))
        assert reported == []
        greeting = dataclasses.replace(hello(), life=2)
        await sessions.enter_async_context(session(dispatcher, greeting))
        assert reported == [(WORKER, "192.0.2.1")]


async def test_a_witness_behind_a_full_line_keeps_its_session(autojump_clock: MockClock) -> None:
    async def answers(*_):
        await trio.sleep(0.1)
        return Reach.ALIVE

    ours, theirs = memory_stream_pair()
    peer = Peer(protocol=Protocol.SESSION, address=("192.0.2.1", 1), node=WORKER)
    stream, pump = FrameStream(ours, peer, wire), theirs.send_stream.send_all_hook

    async def slowly():
        await trio.sleep(0.5)
        assert pump is not None
        await pump()

    world = World(3)
    world.edit_node("n3", facts=NodeFacts(address="192.0.2.3"))
    async with leading(world, reach=answers) as (_, dispatcher), trio.open_nursery() as nursery:
        nursery.start_soon(dispatcher.serve, FrameStream(theirs, peer, wire))
        await stream.send(hello())
        assert [type(await stream.receive()) for _ in range(2)] == [Welcome, Assign]
        theirs.send_stream.send_all_hook = slowly
        dispatcher.suspect(NodeId("n3"))
        heard: list[type] = []
        while Heartbeat not in heard:
            heard.append(type(await stream.receive()))
        assert Probe in heard
        nursery.cancel_scope.cancel()
