"""Noticing that the other end has closed a connection, when there is nothing to read or to send.

The end of its input does not say so: the docker client ends that at once, and waits for the answer.
"""

from __future__ import annotations

import select

import trio

from swarmlet.streams.tls import TlsStream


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
