"""Passes one request to one task and its answer back, both bodies at the same time.

A server may refuse an upload that it has not read, or answer while it reads, so neither direction
waits for the other.
"""

from __future__ import annotations

import math
import re
import socket
from abc import ABC, abstractmethod
from time import monotonic

from swarmlet.addons.proxy.backends import Backend, Connecting
from swarmlet.addons.proxy.exchange import Call, Exchange, Fields, has_http2
from swarmlet.addons.proxy.http1 import TaskConnection
from swarmlet.addons.proxy.loop import Link, Tunnel
from swarmlet.model.proxies import NO_HTTP2
lazy from swarmlet.addons.proxy import http2

#: Seconds in which a task must begin its answer, from when it was last given something to read.
ANSWER_SECONDS = 300.0
#: What may be sent a second time (RFC 9110, 9.2.1), and how often a request is repeated at most.
SAFE_METHODS, REPEATS_MAX = (b"GET", b"HEAD", b"OPTIONS"), 3
#: A service leaves room for one request of others for every so many of its own.
OWN_PER_SPARE = 5

#: Such a call may be quiet in both directions for any time: its client sets its deadline.
_GRPC = b"application/grpc"
#: The schemes that log in a connection rather than a request (RFC 4559, 6).
_is_connection_login = re.compile(rb"(?:\A|,)\s*+(?:nego|ntlm|kerberos)", re.IGNORECASE).search


class Room:
    """Counts the requests under way, so that a service that hangs leaves room for the others."""

    def __init__(self, most: int) -> None:
        self._most, self.total = most, 0
        self._under_way: dict[str, int] = {}

    def enter(self, service: str) -> str:
        """Count one more request, or return why there is no room for it."""
        own, total = self._under_way.get(service, 0), self.total
        if own >= OWN_PER_SPARE * (self._most - total):
            return f"{total} requests are under way already, {own} for {service}; try again later"
        self._under_way[service], self.total = own + 1, total + 1
        return ""

    def leave(self, service: str) -> None:
        self.total -= 1
        if own := self._under_way.pop(service) - 1:
            self._under_way[service] = own


class Relay(ABC):
    """One try of a request. After start(), exactly one of again() and ended() is called."""

    __slots__ = (
        "_answer_seconds",
        "_body_bytes",
        "_call",
        "_connecting",
        "_fields",
        "_is_done",
        "_is_multiplexed",
        "_is_whole",
        "_target",
        "answer_by",
        "backend",
        "exchange",
    )
    #: A subclass may set these for a request: its own ANSWER_SECONDS, and its largest body.
    answer_seconds: float = 0.0
    body_max: float = math.inf

    def __init__(self, exchange: Exchange, backend: Backend) -> None:
        self.exchange, self.backend = exchange, backend
        self.answer_by = math.inf
        self._call: Call | None = None
        self._connecting: Connecting | None = None
        self._is_done = False
        self._is_whole = True  # the exchange still has all that has come of the body

    @abstractmethod
    def again(self) -> None:
        """The task was not reached, and the request may be sent to another."""

    @abstractmethod
    def ended(self) -> None:
        """The request is answered, or its client has left."""

    @abstractmethod
    def refuse(self, status: int, reason: str) -> None:
        """Tell the client that the task has failed, with 502, or took too long, with 504.

        With 413, the body has grown beyond *body_max*.
        """

    def answering(self, fields: Fields) -> None:  # noqa: B027 (it is optional)
        """The answer begins, and its header fields may be changed."""

    def start(self, target: bytes, fields: Fields, *, is_multiplexed: bool = False) -> None:
        """*is_multiplexed*: the task speaks HTTP/2."""
        self._target, self._fields, self._is_multiplexed = target, fields, is_multiplexed
        backend, self._answer_seconds = self.backend, self.answer_seconds or ANSWER_SECONDS
        backend.users.add(self)
        backend.loop.time(self)
        if is_multiplexed:
            if not has_http2():
                self.fail(502, NO_HTTP2)
                return
            if self.exchange.value(b"content-type").startswith(_GRPC):
                self.exchange.body_seconds = math.inf
                self._answer_seconds = self.answer_seconds or math.inf
            if not self._logs_in() and (shared := backend.take_multiplexed()) is not None:
                self._started(shared.start(self, self.exchange, target, fields, self._body()))
                return
        else:
            client = self.exchange.client
            own = backend.take_reserved(client, self._origin()) if client.reserved else None
            if (kept := own or backend.take()) is not None:
                self._send_on(kept)
                return
        self.exchange.wait_with(self)
        self._connecting = backend.connect(self._connected, is_multiplexed=is_multiplexed)

    def _connected(self, result: socket.socket | str) -> None:
        self._connecting = None
        if isinstance(result, str):
            self._try_again()
            return
        if len(self.exchange.body) > self.body_max:  # it has arrived in the meantime
            result.close()
            self.fail(413, "the body is too large")
            return
        if not self._is_multiplexed:
            self._send_on(self.backend.adopt(result))
            return
        request = self, self.exchange, self._target, self._fields, self._body()
        if self._logs_in():
            single = http2.TaskConnection(self.backend.loop, result)
            self._started(single.start(*request))
            single.end()
        else:
            self._started(self.backend.adopt_multiplexed(result).start(*request))

    def _send_on(self, connection: TaskConnection) -> None:
        if self._logs_in():
            self.backend.reserve(connection, self.exchange.client, self._origin())
        connection.start(self, self.exchange, self._target, self._fields, self._body())
        self._started(connection)

    def _logs_in(self) -> bool:
        for name, value in self._fields:
            if name[-13:].lower() == b"authorization" and _is_connection_login(value):
                return True
        return False

    def _origin(self) -> bytes:
        """The client's address, as forwarded.py has written it."""
        return next((value for name, value in self._fields if name == b"X-Real-IP"), b"")

    def _body(self) -> bytes:
        self._is_whole, self._body_bytes = self.exchange.is_received, len(self.exchange.body)
        return self.exchange.read_by(self)

    def _started(self, call: Call) -> None:
        self._call = call
        if self._is_whole:
            self.answer_by = monotonic() + self._answer_seconds
        elif call.is_full:
            self._wait_for_task()

    def _wait_for_task(self) -> None:
        self.exchange.pause()
        if not self.exchange.has_begun:
            self.answer_by = monotonic() + self._answer_seconds

    def _stop(self) -> None:
        self._is_done = True
        self.backend.users.discard(self)
        self.backend.loop.timed.discard(self)
        if self._connecting is not None:
            self._connecting.close()
        if (call := self._call) is not None:
            self._call = None
            call.cancel()

    def _try_again(self) -> None:
        self._stop()
        self.exchange.wait_with(None)
        self.again()

    def fail(self, status: int, reason: str) -> None:
        if not self._is_done:
            self._stop()
            self.ended()
            self.refuse(status, reason)

    def close(self) -> None:
        self.fail(502, "the proxy has failed; see its log")

    def check(self, now: float) -> None:
        if now > self.answer_by:
            self.fail(504, f"it took more than {self._answer_seconds:g} s")

    def on_node_lost(self) -> None:
        """An answer that has begun may still go on if the node returns."""
        if self._connecting is not None:
            self._try_again()
        elif not self.exchange.has_begun:
            if self._call is not None:
                self._call.cancel()
            self.on_failed("its node does not answer", is_stale=True)

    # From the client.

    def on_body(self, data: bytes) -> None:
        assert self._call is not None
        self._body_bytes += len(data)
        if self._body_bytes > self.body_max:
            self.fail(413, "the body is too large")
            return
        self._call.send(data)
        if self._call.is_full:
            self._wait_for_task()

    def on_body_end(self) -> None:
        assert self._call is not None
        self._call.end()
        if not self.exchange.has_begun:
            self.answer_by = monotonic() + self._answer_seconds

    def on_client_drained(self) -> None:
        if self._call is not None:
            self._call.resume()

    def on_client_gone(self) -> None:
        if not self._is_done:
            self._stop()
            self.ended()

    # From the task.

    def on_head(self, status: int, fields: Fields, length: int, data: bytes, is_end: bool) -> None:
        self.answer_by = math.inf
        self.answering(fields)
        if is_end:
            self._finish()
        self.exchange.begin(status, fields, length, data, is_end=is_end)
        if self._call is not None and self.exchange.is_full:
            self._hold_task()

    def on_data(self, data: bytes) -> None:
        self.exchange.send(data)
        if self._call is not None and self.exchange.is_full:
            self._hold_task()

    def _hold_task(self) -> None:
        assert self._call is not None
        self._call.pause()

    def on_end(self, trailers: Fields) -> None:
        self._finish()
        self.exchange.end(trailers)

    def _finish(self) -> None:
        self._call = None  # its connection may carry another call already
        self._stop()
        self.ended()

    def on_switched(self, fields: Fields, link: Link, data: bytes) -> None:
        self._call = None
        self._stop()
        self.answering(fields)
        client, early = self.exchange.switch(fields)
        Tunnel(client, link, self.ended).on_data(early)
        Tunnel(link, client).on_data(data)

    def on_task_drained(self) -> None:
        if not self.exchange.is_received:
            self.answer_by = math.inf  # the client's deadline counts again
            self.exchange.resume()

    def on_failed(self, reason: str, *, is_unread: bool = False, is_stale: bool = False) -> None:
        exchange, self._call = self.exchange, None
        is_harmless = exchange.method in SAFE_METHODS and (is_stale or not self.backend.is_ready)
        may_repeat = self._is_whole and not exchange.has_begun and exchange.repeats < REPEATS_MAX
        if may_repeat and (is_unread or is_harmless):
            exchange.repeats += 1
            if is_stale:
                self.backend.close_kept()  # the server has probably closed those as well
            self._try_again()
        else:
            self.fail(502, reason)
