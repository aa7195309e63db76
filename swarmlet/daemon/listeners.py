"""Listens on the node's one port, for TCP and UDP: both are open, or neither is."""

from __future__ import annotations

import errno
import logging
import socket
from collections.abc import Awaitable, Callable
from contextlib import closing
from functools import partial

import trio

from swarmlet.daemon.listenretry import LISTEN_RETRY, retry_listening
from swarmlet.streams.addresses import is_loopback
from swarmlet.transport import open_listeners
from swarmlet.util.records import dataclass
from swarmlet.util.waiting import sleep_about

logger = logging.getLogger(__name__)

EVERY_ADDRESS = "0.0.0.0"
#: A node is told its address on the NAT tunnel before the host has it: by so many seconds at most.
NAT_TUNNEL_SECONDS = 30.0


@dataclass(frozen=True, slots=True)
class NodeListeners:
    listeners: list[trio.SocketListener]
    datagrams: trio.socket.SocketType

    def close(self) -> None:
        self.datagrams.close()
        for listener in self.listeners:
            listener.socket.close()


async def open_node_port(host: str, port: int, *, ipv6: bool = False) -> NodeListeners:
    """Open them at *host*, 0.0.0.0 for every address. With *ipv6* other nodes use that.

    Raises OSError, with what to do if another program has the port.
    """
    listeners = await open_listeners("" if host == EVERY_ADDRESS else host, port)
    if ipv6 and host == EVERY_ADDRESS:
        host = "::"
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    node_port = NodeListeners(listeners, trio.socket.socket(family, socket.SOCK_DGRAM))
    try:
        await _bind(node_port.datagrams, host, port)
    except OSError:
        node_port.close()
        raise
    return node_port


async def open_when_possible(
    host: str, port: int, *, ipv6: bool = False, quiet_seconds: float = 0.0
) -> NodeListeners:
    """As open_node_port(), but wait for the address to come and the port to be free."""
    listen = partial(open_node_port, host, port, ipv6=ipv6)
    node_port = await retry_listening("listen", listen, quiet_seconds=quiet_seconds)
    logger.info("listening address=%s port=%d", host, port)
    return node_port


async def follow_nat_tunnel(
    host: str,
    port: int,
    address: Callable[[], str],
    serve: Callable[[NodeListeners], Awaitable[None]],
) -> None:
    """Have a node that listens at *host* also *serve* its *address* on the NAT tunnel, if any.

    Behind a router, others reach it only there. One that listens at loopback wants no callers.
    """

    async def serve_at(own: str) -> None:
        with closing(
            await open_when_possible(own, port, quiet_seconds=NAT_TUNNEL_SECONDS)
        ) as node_port:
            await serve(node_port)

    if host == EVERY_ADDRESS or is_loopback(host):
        return
    while True:
        async with trio.open_nursery() as nursery:
            if own := address():
                nursery.start_soon(serve_at, own)
            while address() == own:
                await sleep_about(LISTEN_RETRY)
            nursery.cancel_scope.cancel()


async def _bind(datagrams: trio.socket.SocketType, host: str, port: int) -> None:
    try:
        await datagrams.bind((host, port))
    except OSError as exc:
        if exc.errno == errno.EADDRINUSE:
            text = f"UDP port {port} is in use by another program: stop it, or listen elsewhere"
            raise OSError(exc.errno, f"{text} (--listen)") from exc
        raise
