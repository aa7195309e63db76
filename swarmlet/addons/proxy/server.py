"""Accepts clients, bounds their number, finds out which HTTP they speak, and logs requests."""

from __future__ import annotations

import ipaddress
import json
import logging
import socket
import ssl
import sys
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from time import monotonic

import trio

from swarmlet.addons.proxy import exchange as limits
from swarmlet.addons.proxy import http1
from swarmlet.addons.proxy.backends import tune
from swarmlet.addons.proxy.exchange import Client, Exchange, has_http2
from swarmlet.addons.proxy.forwarded import Networks, is_within, origin_of
from swarmlet.addons.proxy.loop import Link, Loop, Receiver, TlsLink
lazy from swarmlet.addons.proxy import http2

logger = logging.getLogger(__name__)

#: Connections of all clients, and of one address unless it is a trusted proxy. Beyond them the
#: oldest one without a request is closed, or else the new one.
CLIENTS_MAX, CLIENTS_PER_ADDRESS_MAX = 8192, 2048
BACKLOG = 4096
ACCEPTS_AT_ONCE = 64
#: Seconds for which nobody is accepted when descriptors or memory have run out.
ACCEPT_PAUSE = 0.1
#: Seconds that requests under way have when the proxy is to stop.
STOP_SECONDS = 5.0
#: Seconds that they have, with WebSockets, when another process has taken over the ports.
RETIRE_SECONDS = 3600.0
ALPN = ["h2", "http/1.1"] if has_http2() else ["http/1.1"]
_PREFACE = b"PRI * HTTP/2.0\r\n"


def open_listener(address: str, port: int, *, reuse_port: bool = False) -> socket.socket:
    """Listen at *address*; at "" on all of IPv4 and IPv6. Raises OSError."""
    has_both = not address and socket.has_dualstack_ipv6()
    family = socket.AF_INET6 if has_both or ":" in address else socket.AF_INET
    sock = socket.create_server(
        (address, port),
        family=family,
        backlog=BACKLOG,
        reuse_port=reuse_port,
        dualstack_ipv6=has_both,
    )
    tune(sock)
    return sock


class _Newcomer(Receiver):
    """Waits for a client's first bytes, which show its version of HTTP."""

    __slots__ = "_client", "_handle", "_is_retired", "_start", "link"
    is_idle = True

    def __init__(self, client: Client, handle: Callable[[Exchange], None]) -> None:
        self._client, self._handle, self._start = client, handle, b""
        self._is_retired = False
        self.link: Link

    def on_data(self, data: bytes) -> None:
        data = self._start = self._start + data
        if len(data) < len(_PREFACE) and _PREFACE.startswith(data):
            return
        is_http2 = data.startswith(_PREFACE) and has_http2()
        kind = http2.ClientConnection if is_http2 else http1.ClientConnection
        connection = self.link.receiver = kind(self.link, self._client, self._handle)
        if self._is_retired:
            connection.retire()
        connection.on_data(data)

    def retire(self) -> None:
        self._is_retired = True

    def end(self) -> None:
        self.link.close()

    on_eof = on_timeout = end


class _Listener:
    def __init__(
        self, loop: Loop, sock: socket.socket, admit: Callable[[socket.socket, str], None]
    ) -> None:
        self._loop, self._socket, self._admit = loop, sock, admit
        self._watch()

    def _watch(self) -> None:
        if self._socket.fileno() >= 0:
            self._loop.watch(self._socket.fileno(), self)

    def on_event(self, mask: int) -> None:
        for _ in range(ACCEPTS_AT_ONCE):
            try:
                sock, peer = self._socket.accept()
            except BlockingIOError, ConnectionError:
                return
            except OSError as exc:
                if self._socket.fileno() >= 0:
                    logger.warning("accept failed reason=%s", exc)
                    self._loop.unwatch(self._socket.fileno())
                    self._loop.call_later(ACCEPT_PAUSE, self._watch)
                return
            try:
                self._admit(sock, peer[0])
            except Exception:  # the listener must stay, whatever is wrong with one client
                logger.exception("client not admitted")
                sock.close()

    def close(self) -> None:
        self._loop.unwatch(self._socket.fileno())
        self._socket.close()


class Server:
    """Hands each request to *handle*, which answers it at once or later."""

    def __init__(
        self,
        loop: Loop,
        handle: Callable[[Exchange], None],
        *,
        trusted: Networks = (),
        access_log: bool = False,
    ) -> None:
        self._loop, self._trusted = loop, trusted
        self._handle = partial(self._logged, handle) if access_log else handle
        self._listeners: list[_Listener] = []
        self._links: dict[Link, str] = {}  # with their clients' addresses, the oldest first
        self._counts: Counter[str] = Counter()

    def serve(self, sock: socket.socket, context: ssl.SSLContext | None = None) -> int:
        """Take over the listener *sock*, and return its port."""
        port: int = sock.getsockname()[1]
        self._listeners.append(_Listener(self._loop, sock, partial(self._admit, port, context)))
        return port

    def _admit(
        self, port: int, context: ssl.SSLContext | None, sock: socket.socket, address: str
    ) -> None:
        if address.startswith("::ffff:"):
            address = str(ipaddress.IPv6Address(address).ipv4_mapped or address)
        address = address.partition("%")[0]
        is_trusted = is_within(address, self._trusted)
        is_greedy = self._counts[address] >= CLIENTS_PER_ADDRESS_MAX and not is_trusted
        is_full = is_greedy or len(self._links) >= CLIENTS_MAX
        if is_full and not self._evict(address if is_greedy else ""):
            sock.close()
            return
        sock.setblocking(False)
        client = Client(address, port, context is not None, is_trusted)
        first, loop = _Newcomer(client, self._handle), self._loop
        link = Link(loop, sock, first) if context is None else TlsLink(loop, sock, first, context)
        first.link, link.on_close = link, partial(self._forget, client)
        link.deadline = monotonic() + limits.FIRST_SECONDS
        self._links[link] = address
        self._counts[address] += 1

    def _evict(self, address: str) -> bool:
        for link, its in self._links.items():
            if address in ("", its) and getattr(link.receiver, "is_idle", False):
                link.close()
                return True
        return False

    def _forget(self, client: Client, link: Link) -> None:
        for connection in tuple(client.reserved):
            connection.cancel()
        address = self._links.pop(link)
        self._counts[address] -= 1
        if not self._counts[address]:
            del self._counts[address]

    async def retire(self) -> None:
        """Accept nobody more, and let the clients move to the process that has the ports now.

        An idle connection is not closed early, since its next request may be on its way.
        """
        self._close_listeners()
        for step, seconds in ("retire", limits.IDLE_SECONDS), ("end", RETIRE_SECONDS):
            for link in tuple(self._links):
                getattr(link.receiver, step, lambda: None)()  # a tunnel has neither
            await self._wait_for_clients(seconds, every=0.5)

    async def stop(self) -> None:
        """Accept nobody more, and give the requests under way some time."""
        self._close_listeners()
        for link in tuple(self._links):
            getattr(link.receiver, "end", link.finish)()
        await self._wait_for_clients(STOP_SECONDS, every=0.02)

    def _close_listeners(self) -> None:
        while self._listeners:
            self._listeners.pop().close()

    async def _wait_for_clients(self, seconds: float, *, every: float) -> None:
        with trio.move_on_after(seconds):
            while self._links:  # noqa: ASYNC110 (callbacks change it)
                await trio.sleep(every)

    def _logged(self, handle: Callable[[Exchange], None], exchange: Exchange) -> None:
        exchange.on_over = self._log
        handle(exchange)

    def _log(self, exchange: Exchange) -> None:
        """One line of JSON. The query is left out, since it often holds tokens."""
        line = {
            "client": origin_of(exchange, self._trusted),
            "method": exchange.method.decode(),
            "host": exchange.authority.decode(),
            "path": exchange.target.partition(b"?")[0].decode(errors="replace"),
            "protocol": f"HTTP/{exchange.version}",
            "status": exchange.status or 499,  # as nginx logs a client that has left
            "bytes": exchange.sent_bytes,
            "seconds": round(monotonic() - exchange.began, 4),
        }
        with suppress(OSError):
            sys.stdout.write(f"{json.dumps(line)}\n")
            sys.stdout.flush()
