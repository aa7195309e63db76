"""Many small chunks of an answer at once. h11 keeps no count of chunks, and is far slower at it."""

from __future__ import annotations

import socket
from bisect import bisect_right
from collections.abc import Iterable
from itertools import accumulate

import trio

from swarmlet.api.calls.exchange import Request

#: Half of what libcurl reads at once.
PACED_BYTES = 8192


async def send_chunks(stream: trio.abc.Stream, request: Request, parts: Iterable[bytes]) -> None:
    """Send a chunk for each of *parts*, in answer to *request*."""
    chunks = [b"%x\r\n%b\r\n" % (len(part), part) for part in parts if part]
    # rsyslog garbles a line if a read ends in the head of its frame.
    if request.may_be_of_rsyslog and isinstance(stream, trio.SocketStream):
        await _send_paced(stream, chunks)
    else:
        data = b"".join(chunks)
        chunks.clear()  # the client may keep us waiting
        await stream.send_all(data)


async def _send_paced(stream: trio.SocketStream, chunks: list[bytes]) -> None:
    """Leave at most twice PACED_BYTES unread, so that no read ends inside of a short chunk."""
    before = stream.getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF)
    # The kernel doubles this, and calls a Unix socket writable when at most a quarter is in use.
    stream.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 2 * PACED_BYTES)
    offsets, start = [0, *accumulate(map(len, chunks))], 0
    while start < len(chunks):
        stop = max(bisect_right(offsets, offsets[start] + PACED_BYTES) - 1, start + 1)
        await stream.wait_send_all_might_not_block()
        await stream.send_all(b"".join(chunks[start:stop]))
        start = stop
    stream.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, before // 2)
