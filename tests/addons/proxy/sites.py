"""A real ingress or gateway on loopback, with servers of the test's as its tasks."""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Any, cast
from unittest.mock import patch

import trio

from swarmlet.addons.functions import invoker
from swarmlet.addons.functions.gateway import Gateway
from swarmlet.addons.ingress.proxy import Ingress
from swarmlet.addons.proxy import server
from swarmlet.addons.proxy.feed import Secret, Service, Table, Task
from swarmlet.addons.proxy.forwarded import parse_networks
from swarmlet.addons.proxy.loop import Loop
from swarmlet.client.asyncclient import Daemon
from swarmlet.model import Proxy
from swarmlet.util.httpstream import FAULTS
from tests.addons.functions.daemons import Pretended

Server = Callable[[trio.SocketStream], Awaitable[None]]

TIMEOUT = 30.0
PATH = b"/function/web"
OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nConnection: close\r\n\r\nok"
KEPT = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
#: More than the buffers of all sockets on the way hold.
MUCH = 32 << 20


class Site:
    """The task N is at 127.0.0.N, on the node N. The tasks 1 and 2 listen, and run *serve*."""

    def __init__(self, kind: str, serve: Server, loop: Loop, settings: Proxy) -> None:
        self._serve = serve
        self.port = self.front = self.open = 0
        #: The connections that each task has accepted.
        self.accepted: Counter[int] = Counter()
        self.proxy: Any
        if kind == "ingress":
            self.proxy = Ingress(loop, settings)
            self.feed = self.proxy.feed
        else:
            self.proxy = Gateway(loop, cast(Daemon, Pretended()), settings, password="p")
            self.feed = self.proxy.calls.feed
        trusted = parse_networks(settings.trusted)
        self.server = server.Server(
            loop, self.proxy.handle, trusted=trusted, access_log=settings.access_log
        )

    def service(
        self, *ready: int, routes: str = "shop.example.com/function {}", name: str = "web"
    ) -> Service:
        tasks = tuple(Task(str(n), str(n), f"127.0.0.{n}", n in ready) for n in (1, 2, 3))
        own = tuple(task for task in tasks if name == "web" or task.is_ready)
        return Service(name, own, routes.replace("{}", str(self.port)), is_function=True)

    def tell(self, *services: Service, secrets: tuple[Secret, ...] = (), **nodes: Any) -> None:
        self.feed.take(Table(services, secrets, **nodes))

    async def serve(self, stream: trio.SocketStream) -> None:
        self.open += 1
        self.accepted[int(stream.socket.getsockname()[0].rpartition(".")[2])] += 1
        with suppress(*FAULTS):
            await self._serve(stream)
        self.open -= 1

    async def connect(self) -> trio.SocketStream:
        return await trio.open_tcp_stream("127.0.0.1", self.front)

    async def exchange(self, sent: bytes) -> bytes:
        async with await self.connect() as client:
            await client.send_all(sent)
            return await until(client)

    async def status(self, *lines: bytes, **first: bytes) -> int:
        return int((await self.exchange(request(*lines, **first))).split()[1])


@asynccontextmanager
async def serving(kind: str, serve: Server, **settings: Any) -> AsyncIterator[Site]:
    """The task 1 is ready."""
    loop = Loop()
    site = Site(kind, serve, loop, Proxy(id=kind, **{"timeout": 300, **settings}))
    async with trio.open_nursery() as nursery:
        await nursery.start(loop.run)
        for host in ("127.0.0.1", "127.0.0.2"):
            listeners = await nursery.start(
                partial(trio.serve_tcp, site.serve, site.port, host=host)
            )
            site.port = listeners[0].socket.getsockname()[1]
        site.front = site.server.serve(server.open_listener("127.0.0.1", 0))
        with trio.fail_after(TIMEOUT), patch.object(invoker, "FUNCTION_PORT", site.port):
            site.tell(site.service(1))
            yield site
        nursery.cancel_scope.cancel()


def request(*lines: bytes, method: bytes = b"GET", target: bytes = PATH) -> bytes:
    first = b"%s %s HTTP/1.1" % (method, target), b"Host: shop.example.com:8000"
    return b"\r\n".join([*first, b"Connection: close", *lines, b"", b""])


async def until(stream: trio.SocketStream, end: bytes | None = None) -> bytes:
    """What comes up to *end*, or up to the end of the stream."""
    heard = b""
    while not (end and heard.endswith(end)) and (
        piece := await stream.receive_some(1 if end else None)
    ):
        heard += piece
    return heard


def saying(answer: bytes, heard: list[bytes] | None = None, end: bytes = b"\r\n\r\n") -> Server:
    async def serve(stream: trio.SocketStream) -> None:
        said = await until(stream, end)
        if heard is not None:
            heard.append(said)
        await stream.send_all(answer)

    return serve


async def silent(stream: trio.SocketStream) -> None:
    while await stream.receive_some():
        pass


async def keeping(stream: trio.SocketStream) -> None:
    while await until(stream, b"\r\n\r\n"):
        await stream.send_all(KEPT)
