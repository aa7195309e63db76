"""What the ingress and the gateway do alike as programs: listen, follow the daemon, and stop."""

from __future__ import annotations

import gc
import json
import logging
import signal
import ssl
import sys
from collections.abc import Callable

import trio

from swarmlet.addons.proxy import handover
from swarmlet.addons.proxy.exchange import Exchange, has_http2
from swarmlet.addons.proxy.feed import Feed
from swarmlet.addons.proxy.forwarded import parse_networks
from swarmlet.addons.proxy.loop import Loop
from swarmlet.addons.proxy.server import Server
from swarmlet.client.asyncclient import Daemon
from swarmlet.client.sync import ClientError
from swarmlet.model import Proxy
from swarmlet.model.proxies import INGRESS, NO_HTTP2, read_proxy
from swarmlet.runtime.helperprocess import predecessors

logger = logging.getLogger(__name__)

#: Seconds between two tries to listen or to load a missing library, where a node runs the proxy.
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

    A supervised one takes SIGINT for the news that it is replaced (handover.py).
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
                listeners = handover.listen(settings)
                break
            except ClientError as exc:
                if not supervised_as:
                    raise
                if error != (error := str(exc)):
                    logger.error("%s", error)
                    feed.report(error)
            await trio.sleep(LISTEN_EVERY)
        with trio.move_on_after(ROUTES_SECONDS):
            await feed.changed.wait_beyond(0)
        while feed.table is None and any(predecessors()):  # noqa: ASYNC110 (they serve meanwhile)
            await trio.sleep(LISTEN_EVERY)
        handover.retire_predecessors()
        listening()
        for sock, is_tls in listeners:
            address = sock.getsockname()[0]
            port = server.serve(sock, context if is_tls else None)
            place = f"[{address}]:{port}" if ":" in address else f"{address}:{port}"
            print(f"{what} are served at {'https' if is_tls else 'http'}://{place}", flush=True)
        error = NO_HTTP2 if settings.id == INGRESS and not has_http2() else ""
        feed.report(error)
        gc.freeze()  # else each full collection would stall all requests to look at the modules
        if error:
            logger.warning("%s", error)
        while error and supervised_as:
            await trio.sleep(LISTEN_EVERY)
            if has_http2.__wrapped__():
                signal.raise_signal(signal.SIGTERM)  # the daemon starts another

    async def retire(scope: trio.CancelScope) -> None:
        await server.retire()
        scope.cancel()

    with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(lambda: feed.follow(daemon, **query))
            async with trio.open_nursery() as serving:
                serving.start_soon(begin)
                number = await anext(signals)
                serving.cancel_scope.cancel()
            if supervised_as and number == signal.SIGINT:
                feed.report(None)
                async with trio.open_nursery() as retiring:
                    retiring.start_soon(retire, retiring.cancel_scope)
                    while await anext(signals) != signal.SIGTERM:
                        pass
                    retiring.cancel_scope.cancel()
            await server.stop()
            nursery.cancel_scope.cancel()
