"""Joins the proxy's callbacks to Trio tasks, for the few requests that have to wait."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable

import trio

from swarmlet.addons.proxy.exchange import Client, Exchange, Fields
from swarmlet.addons.proxy.loop import Loop
from swarmlet.http.exchange import ApiError, Body, Headers, Query, Request, Response, Streamed
from swarmlet.util.waiting import Notifier

logger = logging.getLogger(__name__)


def to_fields(headers: Headers) -> Fields:
    """Latin-1 keeps every byte: a file's name may be in UTF-8."""
    return [(name.encode(), value.encode("latin-1")) for name, value in headers]


def to_headers(fields: Fields) -> Headers:
    return tuple((name.decode(), value.decode("latin-1")) for name, value in fields)


class Waiter:
    """Runs a coroutine for a request, and cancels it if the client leaves."""

    def __init__(self, loop: Loop, exchange: Exchange, work: Callable[[Waiter], Awaitable[None]]):
        self.exchange = exchange
        self._scope, self._news = trio.CancelScope(), Notifier()
        self._pieces: list[bytes] | None = None
        exchange.wait_with(self)
        loop.nursery.start_soon(self._run, work)

    async def _run(self, work: Callable[[Waiter], Awaitable[None]]) -> None:
        with self._scope:
            try:
                await work(self)
            except Exception as exc:  # a bug, which one request may trigger and no other must feel
                logger.exception("request failed")
                self.exchange.refuse(500, f"{type(exc).__name__} in the proxy: see its log")

    def on_body(self, data: bytes) -> None:
        assert self._pieces is not None
        self._pieces.append(data)
        self.exchange.pause()
        self._news.ring()

    def on_body_end(self) -> None:
        self._news.ring()

    on_client_drained = on_body_end

    def on_client_gone(self) -> None:
        self._scope.cancel()

    async def _receive(self) -> bytes:
        await trio.lowlevel.checkpoint()
        if self._pieces is None:
            self._pieces = [self.exchange.read_by(self)]
        while not any(self._pieces) and not self.exchange.is_received:
            self.exchange.resume()
            await self._news.wait()
        data, self._pieces = b"".join(self._pieces), []
        return data

    @property
    def request(self) -> Request:
        """The request as the handlers of swarmlet.http take it."""
        exchange = self.exchange
        lines = to_headers([(b"Host", exchange.authority), *exchange.fields])
        target = exchange.target.decode()
        path, _, query = target.partition("?")
        return Request(
            method=exchange.method.decode(),
            target=target,
            path=path,
            version=(0, 0),
            query=Query(query),
            headers={name.lower(): value for name, value in lines},
            body=Body(self._receive),
            address=exchange.client.address,
            lines=lines,
        )

    async def answer(self, answer: Response | Streamed) -> None:
        exchange, fields = self.exchange, to_fields(answer.headers)
        await trio.lowlevel.checkpoint()
        if isinstance(answer, Response):
            exchange.answer(answer.status, fields, answer.body)
            return

        async def send(data: bytes) -> None:
            await trio.lowlevel.checkpoint()
            exchange.send(data)
            while exchange.is_full:
                await self._news.wait()

        try:
            if self._pieces is None:
                self._pieces = [exchange.read_by(self)]
            exchange.begin(answer.status, fields, -1, b"", is_end=False)
            await answer.produce(send)
            await trio.lowlevel.checkpoint()
            exchange.end([])
        finally:
            if answer.close is not None:
                with trio.CancelScope(shield=True):
                    await answer.close()


class OwnRequest(Exchange):
    """A request that this process makes itself. Its answer gathers here, up to *bytes_max*."""

    def __init__(self, method: str, target: str, headers: Headers, body: bytes, bytes_max: int):
        super().__init__(Client("", 0), "1.1")
        self.method, self.target, self.authority = method.encode(), target.encode(), b"swarmlet"
        self.fields = to_fields(headers)
        self.body, self.length, self.is_received = body, len(body), True
        self._bytes_max, self._done = bytes_max, trio.Event()
        self._fields: Fields = []
        self._data = bytearray()
        self._failure: ApiError | None = None

    async def response(self) -> Response:
        """Wait for the whole answer. Raises ApiError. If it is cancelled, so is the request."""
        try:
            await self._done.wait()
        finally:
            self.gone()
        if self._failure is not None:
            raise self._failure
        return Response(self.status, bytes(self._data), to_headers(self._fields))

    @property
    def is_full(self) -> bool:
        return self._failure is not None

    def begin(self, status: int, fields: Fields, length: int, data: bytes, *, is_end: bool) -> None:
        self.has_begun, self.status, self._fields = True, status, fields
        self.send(data)
        if is_end:
            self.end([])

    def send(self, data: bytes) -> None:
        self._data += data
        if len(self._data) > self._bytes_max:
            self._failure = ApiError(413, f"its answer has more than {self._bytes_max} bytes")
            self._done.set()

    def end(self, trailers: Fields) -> None:
        self.conclude()
        self._done.set()

    def abort(self) -> None:
        self._failure = ApiError(502, "its answer broke off")
        self.end([])

    def pause(self) -> None:
        pass

    def resume(self) -> None:
        pass
