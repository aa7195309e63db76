"""Connections to what a container listens on, from within its own network."""

from __future__ import annotations

import ipaddress
import socket
from functools import partial
from pathlib import Path

import trio

from overlay.netns import run_in_netns


async def connect_inside(pid: int, host: str, port: int) -> trio.SocketStream:
    """Connect to an address as process *pid* of a container would. Raises OSError."""
    namespace = Path(f"/proc/{pid}/ns/net")
    family = socket.AF_INET6 if ipaddress.ip_address(host).version == 6 else socket.AF_INET
    make = partial(run_in_netns, namespace, partial(socket.socket, family, socket.SOCK_STREAM))
    opened = trio.socket.from_stdlib_socket(await trio.to_thread.run_sync(make))
    try:
        await opened.connect((host, port))
    except BaseException:
        opened.close()
        raise
    return trio.SocketStream(opened)
