"""Helpers for TCP sockets: TCP_INFO, accepting in batches, detecting hangups, and keepalive."""

from __future__ import annotations

import select
import socket
import struct
import sys
from contextlib import suppress
from typing import Final

import trio

from swarmlet.streams.tls import TlsStream

#: Offsets in struct tcp_info (linux/tcp.h), and its length up to the last of them.
_UNACKED, _RTT, _NOTSENT_BYTES, _MIN_RTT, _LENGTH = 24, 68, 144, 148, 152
#: Seconds. What takes longer has waited for something else than the line.
ROUND_TRIP_MAX = 3.0


def round_trip(stream: trio.SocketStream, *, lately: bool = False) -> float:
    """Return the shortest round trip in seconds; 0 if none is known.

    *lately*: the smoothed one, which includes the queues on the way. It needs some dozen packets to
    forget the first, which may have waited a second for ARP.
    """
    measured = _read(stream, _RTT if lately else _MIN_RTT)
    return 0.0 if measured == 0xFFFFFFFF else min(measured / 1e6, ROUND_TRIP_MAX)


def timeouts(stream: trio.SocketStream) -> int:
    """How often in a row the kernel has sent again in vain. It waits twice as long each time."""
    # The first four fields are bytes: state, ca_state, retransmits, probes.
    return _read(stream, 0).to_bytes(4, sys.byteorder)[2]


def has_arrived(stream: trio.SocketStream) -> bool:
    """Whether the other host has acknowledged all that was sent."""
    return not (_read(stream, _UNACKED) or _read(stream, _NOTSENT_BYTES))


def is_held_back(stream: trio.SocketStream) -> bool:
    """Whether data wait here because the other host, which has acknowledged the rest, is full."""
    return bool(_read(stream, _NOTSENT_BYTES)) and not _read(stream, _UNACKED)


def _read(stream: trio.SocketStream, offset: int) -> int:
    try:
        info = stream.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _LENGTH)
        return int(struct.unpack_from("I", info, offset)[0])
    except OSError, struct.error:  # it was closed meanwhile
        return 0


# Accepting all connections that wait at a listener, in one turn of the loop.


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


# Noticing that the other end has closed a connection, when there is nothing to read or to send.
#
# The end of its input does not say so: the docker client ends that at once, and waits for the
# answer.


async def wait_hung_up(stream: object, *, by_fin: bool = False) -> None:
    """Return when the other end can receive no more; never for a stream that has no socket.

    A Unix socket says it at once, and TCP when a probe for keep-alive fails. *by_fin*: the other
    end is known to send TCP's FIN only when it closes.
    """
    if isinstance(stream, TlsStream):
        stream = stream.transport_stream
    if not isinstance(stream, trio.SocketStream):
        await trio.sleep_forever()
    # Trio's own waits would end with the input. EPOLLHUP and EPOLLERR need not be asked for.
    with select.epoll() as poll:
        poll.register(stream.socket.fileno(), select.EPOLLRDHUP if by_fin else 0)
        await trio.lowlevel.wait_readable(poll)


def has_ended(stream: trio.SocketStream) -> bool:
    """Whether the peer will send no more, whatever is still to be read."""
    poll = select.poll()
    poll.register(stream.socket.fileno(), select.POLLRDHUP)
    return bool(poll.poll(0))


# Finding out that the machine at the other end of a silent connection is gone.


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
        time_limit = 0 if may_pause else _UNSENT_MILLISECONDS  # 0: as long as the peer answers
        stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, time_limit)


async def allow_pause(stream: trio.SocketStream) -> None:
    """Wait until the peer stops reading, and let it pause from then on.

    Not from the start: a peer that may pause is missed much later when its power is cut.
    """
    while not is_held_back(stream):  # noqa: ASYNC110 (there is no such event)
        await trio.sleep(_LOOK_SECONDS)
    keep_alive(stream, may_pause=True)
