"""Many who connect at once are let in at once."""

from __future__ import annotations

import socket

import trio

from swarmlet.streams.tcp import AT_ONCE_MAX, accept_all


async def test_all_who_wait_are_let_in_together() -> None:
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    address = listener.socket.getsockname()
    async with listener:
        clients = [socket.create_connection(address) for _ in range(AT_ONCE_MAX + 5)]
        first, second = await accept_all(listener), await accept_all(listener)
        assert (len(first), len(second)) == (AT_ONCE_MAX, 5)
        with trio.move_on_after(0.05) as scope:
            await accept_all(listener)
        assert scope.cancelled_caught, "nobody waits, and somebody was let in"
        for client, stream in zip(clients, first + second, strict=True):
            client.sendall(b"hello")
            assert await stream.receive_some() == b"hello"
            await stream.aclose()
            client.close()
