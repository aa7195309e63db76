"""A process's streams over a WebSocket."""

from __future__ import annotations

import pytest
import trio
import trio.testing

from swarmlet.api.containers.streams import ClientLeft, Wanted, carry
from swarmlet.http.exchange import RawStream
from swarmlet.http.websocket import WebSocketStream
from swarmlet.runtime.sessions import Session

MASK = bytes(4)
TYPED, PING, CLOSE = b"\x81\x81" + MASK + b"a", b"\x89\x80" + MASK, b"\x88\x80" + MASK
PONG, CLOSED = b"\x8a\x00", b"\x88\x00"


@pytest.mark.parametrize("stdin", [False, True])
async def test_pings_are_answered_and_a_close_ends_it(
    stdin: bool, autojump_clock: trio.abc.Clock
) -> None:
    ours, client = trio.testing.memory_stream_pair()
    quiet = trio.testing.MemoryReceiveStream()
    session = Session(stdin=None, stdout=quiet, stderr=None, wait=trio.sleep_forever)
    socket = WebSocketStream(RawStream(ours))
    await client.send_all(TYPED + PING + CLOSE)
    with trio.fail_after(60), pytest.raises(ClientLeft):
        await carry(socket, session, Wanted(stdin=stdin, ends_input=False))
    await socket.send_eof()
    assert await client.receive_some() == PONG + CLOSED


async def test_a_message_of_text_has_whole_characters() -> None:
    ours, client = trio.testing.memory_stream_pair()
    socket = WebSocketStream(RawStream(ours), as_text=True)
    await socket.send_all(b"a\xc3")
    await socket.send_all(b"\xa4\xff")
    assert await client.receive_some() == b"\x81\x01a\x81\x05" + "\xe4\ufffd".encode()
