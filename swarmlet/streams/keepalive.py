"""Finding out that the machine at the other end of a silent connection is gone."""

from __future__ import annotations

import socket
from contextlib import suppress

import trio

from swarmlet.streams.tcpinfo import is_held_back

#: A peer whose machine lost power says nothing: the kernel asks after 30 s, and gives up after a
#: minute (tcp(7)).
_PROBES = (
    (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1),
    (socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 30),
    (socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 10),
    (socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 3),
)
_UNSENT_MILLISECONDS = 60_000
#: Between two looks whether a peer has stopped reading; well within that minute.
_LOOK_SECONDS = 15.0


def keep_alive(stream: trio.SocketStream, *, may_pause: bool = False) -> None:
    """Let the kernel find out that a silent peer is gone.

    Data that the peer does not take are given up after a minute too, unless it *may_pause* its
    reading, as a pager or a video player does.
    """
    with suppress(OSError):  # the peer may have hung up already
        for level, option, value in _PROBES:
            stream.setsockopt(level, option, value)
        patience = 0 if may_pause else _UNSENT_MILLISECONDS  # 0: as long as the peer answers
        stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, patience)


async def allow_pause(stream: trio.SocketStream) -> None:
    """Wait until the peer stops reading, and let it pause from then on.

    Not from the start: a peer that may pause is missed much later when its power is cut.
    """
    while not is_held_back(stream):  # noqa: ASYNC110 (there is no such event)
        await trio.sleep(_LOOK_SECONDS)
    keep_alive(stream, may_pause=True)
