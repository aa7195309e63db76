"""What the ingress and the gateway do alike as programs: listen, follow the daemon, and stop."""

from __future__ import annotations

import gc
import json
import logging
import signal
import socket
import ssl
import sys
from collections.abc import Callable
from contextlib import ExitStack

import trio

from swarmlet.addons.proxy.exchange import Exchange
from swarmlet.addons.proxy.feed import Feed
from swarmlet.addons.proxy.forwarded import parse_networks
from swarmlet.addons.proxy.loop import Loop
from swarmlet.addons.proxy.server import Server, open_listener
from swarmlet.client.asyncclient import Daemon
from swarmlet.client.sync import ClientError
from swarmlet.model import Proxy
from swarmlet.model.proxies import INGRESS, listeners_of, read_proxy

logger = logging.getLogger(__name__)

#: Seconds between two tries to listen, where a node runs the proxy.
LISTEN_EVERY = 1.0
#: Seconds for which clients wait in the kernel at the start, until the routes are known.
ROUTES_SECONDS = 5.0


def read_arguments(name: str) -> tuple[str, Proxy, str]:
    """Return the daemon's address and the settings, as daemon/proxies.py passes them.

    Also the text of the settings, by which the daemon knows this process among its followers.
    """
    host, text = sys.argv[1:]
    return host, read_proxy(name, json.loads(text)), text


def start_logging(name: str) -> None:
    logging.basicConfig(level=logging.INFO, format=f"%(asctime)s %(levelname)s {name}: %(message)s")


def _listen(settings: Proxy) -> list[tuple[socket.socket, bool]]:
    """Return all listeners, each with whether it has TLS. Raises ClientError."""
    with ExitStack() as opened:
        listeners = []
        for address, port, is_tls in listeners_of(settings):
            try:
                listeners.append((opened.enter_context(open_listener(address, port)), is_tls))
            except OSError as exc:
                reason = str(exc.strerror).partition(" (")[0]
                raise ClientError(f"{address}:{port} cannot be listened on: {reason}") from None
        opened.pop_all()
    return listeners


async def serve(
    daemon: Daemon,
    settings: Proxy,
    loop: Loop,
    feed: Feed,
    handle: Callable[[Exchange], None],
    *,
    context: ssl.SSLContext | None = None,
    supervised_as: str = "",
    listening: Callable[[], None] = lambda: None,
) -> None:
    """Serve until SIGTERM. Raises ClientError if it cannot listen, unless a node supervises it.

    *listening* is called when the ports are open, before any client is accepted.
    """
    trusted = parse_networks(settings.trusted)
    server = Server(loop, handle, trusted=trusted, access_log=settings.access_log)
    query = {"as": supervised_as, "secrets": settings.id == INGRESS}
    what = "services with a route" if settings.id == INGRESS else "functions"

    async def begin() -> None:
        error = ""
        while True:
            try:
                listeners = _listen(settings)
                break
            except ClientError as exc:
                if not supervised_as:
                    raise
                if error != (error := str(exc)):
                    logger.error("%s", error)
                    feed.report(error)
            await trio.sleep(LISTEN_EVERY)
        listening()
        with trio.move_on_after(ROUTES_SECONDS):
            await feed.changed.wait_beyond(0)
        for sock, is_tls in listeners:
            address = sock.getsockname()[0]
            port = server.serve(sock, context if is_tls else None)
            place = f"[{address}]:{port}" if ":" in address else f"{address}:{port}"
            print(f"{what} are served at {'https' if is_tls else 'http'}://{place}", flush=True)
        feed.report("")
        gc.freeze()  # else each full collection would stall all requests to look at the modules

    with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(lambda: feed.follow(daemon, **query))
            nursery.start_soon(begin)
            await anext(signals)
            await server.stop()
            nursery.cancel_scope.cancel()
