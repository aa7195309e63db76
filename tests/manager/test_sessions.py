"""What one session is told, in messages that fit into a frame."""

from __future__ import annotations

from unittest.mock import Mock

from trio.testing import memory_stream_pair

from swarmlet import wire
from swarmlet.agent.assignment import Assignment, Receiver
from swarmlet.manager.assignments import Assignments
from swarmlet.manager.sessions import Session
from swarmlet.model import NodeId
from swarmlet.session import Item, ItemKey, Kind
from swarmlet.transport import FrameStream, Peer, Protocol
from tests.manager.world import World

PEER = Peer(protocol=Protocol.SESSION, address=("192.0.2.1", 1))


async def test_a_large_config_and_many_removals_arrive_together() -> None:
    config = Item(Kind.CONFIG, "c" * 25, bytes(1000 * 1024))
    gone = [ItemKey(Kind.ENDPOINT, f"{number:051}") for number in range(500)]
    assignments = Mock(news=lambda *_: ({ItemKey(config.kind, config.id): config.body}, gone))
    ours, theirs = (FrameStream(end, PEER, wire) for end in memory_stream_pair())
    await Session(NodeId("n1"), ours).tell(assignments, cluster=None, index=1)
    await ours.aclose()
    pieces = [piece async for piece in theirs]
    assert [piece.done for piece in pieces] == [False, True]
    assert [item for piece in pieces for item in piece.puts] == [config]
    assert [key for piece in pieces for key in piece.removes] == gone


async def test_a_node_is_told_of_more_images_than_a_frame_holds(monkeypatch) -> None:
    digests = {f"sha256:{number:064}" for number in range(15_000)}
    named = dict.fromkeys([*digests, "no digest" * 50_000], "x")
    monkeypatch.setattr("swarmlet.manager.assignments.images_of", lambda _: named)
    view, receiver = World(1).view, Receiver(Assignment())
    ours, theirs = (FrameStream(end, PEER, wire) for end in memory_stream_pair())
    await Session(NodeId("n1"), ours).tell(Assignments(view, {}), cluster=None, index=1)
    await ours.aclose()
    async for piece in theirs:
        receiver.receive(piece)
    assert receiver.current.needed_images == digests


def test_what_a_node_acknowledged_does_not_count_in_its_next_session() -> None:
    """Else a task that its Hello had no room for would be taken for one that never started."""
    world, node = World(1), NodeId("n1")
    world.told.acknowledge(node, 7)
    world.told.report(node, [], complete=True, now=world.now)
    assert not world.told.view(world.state, now=world.now, led_from=0).acknowledged
