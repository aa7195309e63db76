"""The one port of a node, TCP and UDP: both are open, or neither is."""

from __future__ import annotations

import errno
import socket

import trio

from swarmlet.quickclass import dataclass
from swarmlet.transport import open_listeners

EVERY_ADDRESS = "0.0.0.0"


@dataclass(frozen=True, slots=True)
class Doors:
    listeners: list[trio.SocketListener]
    datagrams: trio.socket.SocketType

    def close(self) -> None:
        self.datagrams.close()
        for listener in self.listeners:
            listener.socket.close()


async def open_doors(host: str, port: int, *, ipv6: bool = False) -> Doors:
    """Open them at *host*, 0.0.0.0 for every address. With *ipv6* other nodes use that.

    Raises OSError, with what to do if another program has the port.
    """
    listeners = await open_listeners("" if host == EVERY_ADDRESS else host, port)
    if ipv6 and host == EVERY_ADDRESS:
        host = "::"
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    doors = Doors(listeners, trio.socket.socket(family, socket.SOCK_DGRAM))
    try:
        await _bind(doors.datagrams, host, port)
    except OSError:
        doors.close()
        raise
    return doors


async def _bind(datagrams: trio.socket.SocketType, host: str, port: int) -> None:
    try:
        await datagrams.bind((host, port))
    except OSError as exc:
        if exc.errno == errno.EADDRINUSE:
            text = f"UDP port {port} is in use by another program: stop it, or listen elsewhere"
            raise OSError(exc.errno, f"{text} (--listen)") from exc
        raise
