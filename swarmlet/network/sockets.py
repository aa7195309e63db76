"""Lists the sockets that a container listens on, and connects to them from its own namespace."""

from __future__ import annotations

import ipaddress
import os
import socket
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

import trio

from overlay.netns import run_in_netns
from overlay.sockets import read_listeners
from overlay.topology import Protocol


async def look_inside[T](namespace: Path, look: Callable[[], T], absent: T) -> T:
    """Return what *look* finds in a network; *absent* if that is not there yet or any more."""
    try:
        return await trio.to_thread.run_sync(run_in_netns, namespace, look)
    except OSError:
        return absent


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


def sockets_of(pid: int) -> list[int]:
    """Return the inodes of the sockets that a process has open. Sync."""
    inodes = []
    with suppress(FileNotFoundError, ProcessLookupError):  # it has ended
        for link in Path(f"/proc/{pid}/fd").iterdir():
            with suppress(FileNotFoundError):  # closed meanwhile
                if (target := os.readlink(link)).startswith("socket:["):
                    inodes.append(int(target.removeprefix("socket:").strip("[]")))
    return inodes
