"""What one session is told, in messages that fit into a frame."""

from __future__ import annotations

from unittest.mock import Mock

from trio.testing import memory_stream_pair

from swarmlet import wire
from swarmlet.manager.sessions import Session
from swarmlet.model import NodeId
from swarmlet.session import Item, ItemKey, Kind
from swarmlet.transport import FrameStream, Peer, Protocol


async def test_a_large_config_and_many_removals_arrive_together() -> None:
    config = Item(Kind.CONFIG, "c" * 25, bytes(1000 * 1024))
    gone = [ItemKey(Kind.ENDPOINT, f"{number:051}") for number in range(500)]
    assignments = Mock(news=lambda *_: ({ItemKey(config.kind, config.id): config.body}, gone))
    peer = Peer(protocol=Protocol.SESSION, address=("192.0.2.1", 1))
    ours, theirs = (FrameStream(end, peer, wire) for end in memory_stream_pair())
    await Session(NodeId("n1"), ours).tell(assignments, cluster=None, index=1)
    await ours.aclose()
    pieces = [piece async for piece in theirs]
    assert [piece.done for piece in pieces] == [False, True]
    assert [item for piece in pieces for item in piece.puts] == [config]
    assert [key for piece in pieces for key in piece.removes] == gone
