"""Connections to what a container listens on, from within its own network."""

from __future__ import annotations

import ipaddress
import socket
from functools import partial
from pathlib import Path

import trio

from overlay.netns import run_in_netns
from overlay.sockets import read_listeners
from overlay.topology import Protocol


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


async def bound_addresses(pid: int, port: int) -> list[str]:
    """Return the single addresses at which *port* is listened on beside *pid*. Raises OSError."""

    def read() -> list[str]:
        found = (one.listener for one in read_listeners(ipv6=True))
        at_port = (one for one in found if one.protocol is Protocol.TCP and one.port == port)
        return [str(one.address) for one in at_port if one.address]

    return await trio.to_thread.run_sync(run_in_netns, Path(f"/proc/{pid}/ns/net"), read)
