"""Accepting all connections that wait at a listener, in one turn of the loop."""

from __future__ import annotations

import socket
from typing import Final

import trio

#: Connections taken in one turn at most, so that open ones have their turns.
AT_ONCE_MAX: Final = 64


async def accept_all(listener: trio.SocketListener) -> list[trio.SocketStream]:
    """Return all connections that wait at *listener*, once there is one.

    trio's own accept() takes a turn of the loop for each. Where many clients are served a turn
    takes milliseconds, and the last of some hundred that came together waited a second.

    Raises:
        OSError: as accept(2).
    """
    streams = [await listener.accept()]
    waiting = socket.socket(fileno=listener.socket.fileno())  # which does not block
    try:
        while len(streams) < AT_ONCE_MAX:
            connection, _ = waiting.accept()
            streams.append(trio.SocketStream(trio.socket.from_stdlib_socket(connection)))
    except OSError:
        pass  # no other connection waits; a real error comes again at the next accept()
    finally:
        waiting.detach()
    return streams
