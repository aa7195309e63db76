"""The hub's port, and what the managers that do not lead do with its connections."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable

import trio

from swarmlet.http.serving import contained
from swarmlet.model.proxies import parse_listen
from swarmlet.streams.splice import splice_equals
from swarmlet.streams.tcp import keep_alive

logger = logging.getLogger(__name__)

RETRY_SECONDS, CONNECT_SECONDS = 1.0, 5.0
#: Connections that one manager passes on.
FORWARDED_MAX = 4096


class Listener:
    """Listens at [ADDRESS:]PORT as soon as that is possible. Until then *error* says why not."""

    def __init__(self, listen: str, serve: Callable[[trio.SocketStream], Awaitable[None]]) -> None:
        self._listen, self._serve = listen, serve
        self.error = ""

    async def run(self) -> None:
        host, port = parse_listen(self._listen, "--listen")
        while True:
            try:
                listeners = await trio.open_tcp_listeners(port, host=host or None)
                break
            except OSError as exc:
                if not self.error:
                    logger.error("cannot listen address=%s reason=%s", self._listen, exc)
                self.error = f"{self._listen} cannot be listened on: {exc.strerror}; see --listen"
            await trio.sleep(RETRY_SECONDS)
        self.error = ""
        await trio.serve_listeners(self._serve_one, listeners)

    async def _serve_one(self, stream: trio.SocketStream) -> None:
        with contained():
            await self._serve(stream)


async def forward(listen: str, leader: str) -> None:
    """Pass all connections on to the same port of *leader*, where TLS ends."""
    places, (_, port) = trio.CapacityLimiter(FORWARDED_MAX), parse_listen(listen, "--listen")

    async def serve(site: trio.SocketStream) -> None:
        if not places.available_tokens:
            return
        async with places:
            with trio.fail_after(CONNECT_SECONDS):
                hub = await trio.open_tcp_stream(leader, port)
            async with hub:
                keep_alive(site)
                keep_alive(hub)
                await splice_equals(site, hub)

    await Listener(listen, serve).run()
