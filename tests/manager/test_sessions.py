"""What one session is told, in messages that fit into a frame."""

from __future__ import annotations

from unittest.mock import Mock

import pytest
from trio.testing import memory_stream_pair

from swarmlet.cluster import wire
from swarmlet.cluster.assignment import Assignment, Receiver
from swarmlet.cluster.session import RECORDS_MAX, Assign, Item, ItemKey, Kind
from swarmlet.manager import assignmentdiffs
from swarmlet.manager.assignmentdiffs import DiffCache
from swarmlet.manager.assignments import Assignments
from swarmlet.manager.sessions import Session
from swarmlet.model import Config, ContainerTemplate, FileReference, NodeId
from swarmlet.transport import FrameStream, Peer, Protocol
from swarmlet.util.codec import BadMessage, pack_columns
from tests.manager.test_simulation import act
from tests.manager.test_taskindex import lines_in
from tests.manager.world import World, on_network, service_spec, with_task
from tests.seeds import fresh

PEER = Peer(protocol=Protocol.SESSION, address=("192.0.2.1", 1))


async def test_a_large_config_and_many_removals_arrive_together() -> None:
    config = Item(Kind.CONFIG, "c" * 25, bytes(1000 * 1024))
    gone = [ItemKey(Kind.ENDPOINT, f"{number:051}") for number in range(500)]
    own = dict.fromkeys(gone, b""), {ItemKey(config.kind, config.id): config.body}
    assignments = Mock(
        parcels=lambda *_: DiffCache().parcels(own, {}, {}), is_drained=lambda _: False
    )
    ours, theirs = (FrameStream(end, PEER, wire) for end in memory_stream_pair())
    await Session(NodeId("n1"), ours).tell(assignments, cluster=None, index=1)
    await ours.aclose()
    pieces = [piece async for piece in theirs]
    assert [piece.done for piece in pieces] == [False, True]
    assert [item for piece in pieces for item in piece.puts] == [config]
    assert [key for piece in pieces for key in piece.removes] == gone


def with_configs(count: int) -> World:
    world = World(1)
    for name in map(str, range(count)):
        data = name.encode() * 400_000
        world.put(Config(id="", name=name, data=data), name)
    files = tuple(FileReference(id=id_, name=id_, target=id_) for id_ in map(str, range(count)))
    container = ContainerTemplate(image="busybox:1", configs=files)
    world.add_service(with_task(service_spec("web", replicas=1), container=container))
    world.tick(8)
    return world


async def test_sessions_that_break_bring_each_large_config_once() -> None:
    node, receiver, sent = NodeId("n1"), Receiver(Assignment()), 0
    assignments = Assignments(with_configs(6).view, {})
    for carried in 2, 2, 9, 9:  # pieces, until the line breaks
        pieces = await heard(Session(node, Mock(), files=receiver.held_files()), assignments)
        for piece in pieces[:carried]:
            sent += sum(len(item.body) for item in piece.puts)
            receiver.receive(piece)
    assert receiver.current.items == assignments.of(node).items()
    assert 6 * 400_000 < sent < 7 * 400_000


async def test_a_config_that_has_gone_since_the_hello_ends_the_session() -> None:
    node, receiver = NodeId("n1"), Receiver(Assignment())
    assignments = Assignments(with_configs(1).view, {})
    for piece in await heard(Session(node, Mock()), assignments):
        receiver.receive(piece)
    (piece,) = await heard(Session(node, Mock(), files=receiver.held_files()), assignments)
    with pytest.raises(BadMessage, match="config 0 is no longer here"):
        Receiver(Assignment()).receive(piece)


async def test_a_node_is_told_of_more_images_than_a_frame_holds(monkeypatch) -> None:
    digests = {f"sha256:{number:064}" for number in range(15_000)}
    named = dict.fromkeys([*digests, "no digest" * 50_000], "x")
    monkeypatch.setattr("swarmlet.manager.assignments.images_of", lambda *_: named)
    view, receiver = World(1).view, Receiver(Assignment())
    ours, theirs = (FrameStream(end, PEER, wire) for end in memory_stream_pair())
    await Session(NodeId("n1"), ours).tell(Assignments(view, {}), cluster=None, index=1)
    await ours.aclose()
    async for piece in theirs:
        receiver.receive(piece)
    assert receiver.current.needed_images == digests


async def test_a_change_of_the_clusters_record_is_told_once_though_it_has_no_news():
    assignments = Assignments(World(1).view, {})
    ours, theirs = (FrameStream(end, PEER, wire) for end in memory_stream_pair())
    session = Session(NodeId("n1"), ours)
    # The record may be newer than the state from which the assignments were made.
    for version, index in (1, 1), (1, 2), (4, 3), (4, 4), (4, 5):
        cluster = Mock(version=version, epoch=1, past_epochs=())
        await session.tell(assignments, cluster=cluster, index=index)
    await ours.aclose()
    assert [(piece.index, bool(piece.puts)) async for piece in theirs] == [(1, True), (4, False)]
    assert session.position.has_passed(5)  # no drain waits for it


def test_what_a_node_acknowledged_does_not_count_in_its_next_session() -> None:
    """Else a task that its Hello had no room for would be taken for one that never started."""
    world, node = World(1), NodeId("n1")
    world.told.acknowledge(node, 7)
    world.told.report(node, [], complete=True, now=world.now)
    assert not world.told.view(world.state, now=world.now, led_from=0).acknowledged


def on_one_network(nodes: int, tasks: int) -> World:
    world = World(nodes, start_ticks=0)
    network = world.add_network("shop", subnet="10.1.0.0/16")
    world.add_service(on_network(service_spec(replicas=tasks), network))
    world.tick()
    return world


async def heard(session: Session, assignments: Assignments) -> list[Assign]:
    session.stream, theirs = (FrameStream(end, PEER, wire) for end in memory_stream_pair())
    await session.tell(assignments, cluster=None, index=1)
    await session.stream.aclose()
    return [piece async for piece in theirs]


async def test_what_nodes_share_is_packed_once_for_all(monkeypatch) -> None:
    world = on_one_network(20, 1200)
    assignments, packing = Assignments(world.view, {}), Mock(wraps=pack_columns)
    monkeypatch.setattr(assignmentdiffs, "pack_columns", packing)
    for node in world.state.nodes:
        receiver, pieces = Receiver(Assignment()), await heard(Session(node, Mock()), assignments)
        assert all(len(piece.puts) <= RECORDS_MAX for piece in pieces)
        for piece in pieces:
            receiver.receive(piece)
        assert receiver.current.items == assignments.of(node).items()
    assert packing.call_count < 20 + 10, "each node's own, and a few that all share"


@pytest.mark.parametrize("seed", [0, *fresh("sessions")])
async def test_nodes_have_their_plans_also_if_they_miss_views(seed: int) -> None:
    world, before = World(4, seed=seed), None
    world.add_network("shop")
    world.add_network("ingress", ingress=True)
    nodes = {node: (Session(node, Mock()), Receiver(Assignment())) for node in world.state.nodes}
    for number in range(80):
        act(world, number)
        world.tick(world.rng.randint(0, 3))
        before = Assignments(world.view, {}, before=before)
        for node in world.rng.sample(sorted(nodes), 2):
            session, receiver = nodes[node]
            for piece in await heard(session, before):
                receiver.receive(piece)
            assert receiver.current.items == Assignments(world.view, {}).of(node).items()


def test_a_session_begins_without_a_look_at_the_tasks_of_other_nodes() -> None:
    def lines(tasks: int) -> int:
        world = on_one_network(1, tasks)
        return lines_in(lambda: world.told.report(NodeId("new"), [], complete=True, now=0.0))

    assert lines(500) == lines(5)
