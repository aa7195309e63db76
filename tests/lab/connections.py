"""Connections of tests: how to end one by a reset, and what the kernel says of one."""

from __future__ import annotations

import socket
import struct

import trio

from tests.lab.waiting import eventually


def reset(sock: socket.socket | trio.socket.SocketType) -> None:
    """Close so that the peer gets RST (socket(7), SO_LINGER)."""
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    sock.close()


async def is_probed(client: trio.SocketStream) -> bool:
    """Whether the server's end of the connection has a timer for keep-alive."""
    own, server = client.socket.getsockname()[1], client.socket.getpeername()[1]

    async def look() -> str:
        command = ["ss", "-Htno", f"sport = :{server} and dport = :{own}"]
        return (await trio.run_process(command, capture_stdout=True)).stdout.decode()

    # Until its last answer is acknowledged, the timer shown is the one that would send it again.
    return "timer:(keepalive," in await eventually(look, until=lambda row: "(on," not in row)
