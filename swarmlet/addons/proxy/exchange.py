"""A request and its answer, the same for HTTP/1.1 and HTTP/2, and the two ends that handle it.

client <-> Exchange <-> Reader, such as a relay, which is also a Caller <-> Call <-> task
"""

from __future__ import annotations

import ctypes
import math
import re
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from dataclasses import field
from functools import cache
from http import HTTPStatus
from time import monotonic
from typing import TYPE_CHECKING, Protocol, TypeAlias

from swarmlet.addons.proxy.loop import FULL_BYTES, Link, Pipe
from swarmlet.model.proxies import HTTP2_LIBRARY
from swarmlet.model.requestcounts import RequestCounts
from swarmlet.util.records import dataclass

if TYPE_CHECKING:
    from swarmlet.addons.proxy.backends import Backend
    from swarmlet.addons.proxy.http1 import TaskConnection

Fields: TypeAlias = list[tuple[bytes, bytes]]

#: The length of a body that is known only at its end, and that of a message without a body.
STREAMED, NO_BODY = -1, -2
#: Of the head of a request or an answer.
HEAD_BYTES_MAX, FIELDS_MAX = 64 * 1024, 200
#: Seconds for a new client's first request, for each later one, and for the next piece of a body.
FIRST_SECONDS, IDLE_SECONDS, BODY_SECONDS = 30.0, 75.0, 60.0

#: Header fields that concern one connection only (RFC 9110, 7.6.1), or that are written again.
HOP_FIELDS = frozenset(
    b"connection content-length expect host http2-settings keep-alive proxy-connection te "
    b"transfer-encoding upgrade".split()
)
TEXT = (b"Content-Type", b"text/plain; charset=utf-8")
REASONS = {status.value: status.phrase.encode() for status in HTTPStatus}
#: What an authority may consist of (RFC 3986, 3.2), without a user.
is_authority = re.compile(rb"[-A-Za-z0-9._~%!$&'()*+;=:\[\]]{0,300}").fullmatch


@dataclass(frozen=True, slots=True)
class Client:
    """The other end of a connection, and where it has arrived."""

    address: str
    port: int  # ours
    is_tls: bool = False
    is_trusted: bool = False  # it is a proxy whose word about its own clients counts
    #: The connections to tasks that it has logged in. They are closed when it leaves.
    reserved: dict[TaskConnection, Backend] = field(default_factory=dict, compare=False)


class Reader(Protocol):
    """What takes a request's body, and writes its answer."""

    def on_body(self, data: bytes) -> None: ...

    def on_body_end(self) -> None: ...

    def on_client_drained(self) -> None: ...

    def on_client_gone(self) -> None:
        """Nothing more can be read or written."""


class Exchange(ABC):
    """A client's request. Its body gathers in *body* until a reader takes it."""

    __slots__ = (
        "authority",
        "began",
        "body",
        "body_seconds",
        "client",
        "counts",
        "fields",
        "has_begun",
        "is_over",
        "is_received",
        "length",
        "method",
        "on_over",
        "reader",
        "repeats",
        "sent_bytes",
        "status",
        "target",
        "upgrade",
        "version",
        "waits_until",
    )

    def __init__(self, client: Client, version: str) -> None:
        self.client, self.version = client, version
        self.method = self.target = self.authority = self.upgrade = self.body = b""
        #: The header fields without HOP_FIELDS, as they were written.
        self.fields: Fields = []
        self.length = NO_BODY
        self.is_received = self.has_begun = self.is_over = False
        self.reader: Reader | None = None
        self.status = self.sent_bytes = self.repeats = 0
        #: Until when it may wait for a task, once it has begun to.
        self.waits_until = math.inf
        #: How long the client may pause within the body.
        self.body_seconds = BODY_SECONDS
        self.on_over: Callable[[Exchange], None] | None = None
        self.began = monotonic()
        #: Where it is counted when it is over.
        self.counts: RequestCounts | None = None

    def value(self, name: bytes) -> bytes:
        """Return the first value of the field *name*, given in lower case; b"" without one."""
        for found, value in self.fields:
            if found.lower() == name:
                return value
        return b""

    def read_by(self, reader: Reader) -> bytes:
        """Send the rest of the body to *reader*, and return what has come so far.

        A body that is whole stays here, so that the request can be sent again.
        """
        self.reader, body = reader, self.body
        if not self.is_received:
            self.body = b""
            self.resume()
        return body

    def wait_with(self, reader: Reader | None) -> None:
        """Tell *reader* if the client leaves. It is given the body only by read_by()."""
        self.reader = reader and _Waiting(self, reader)

    def received(self, data: bytes) -> None:
        if self.reader is not None:
            self.reader.on_body(data)
        elif not self.is_over:
            self.gather(data)

    def gather(self, data: bytes) -> None:
        self.body += data
        if len(self.body) >= FULL_BYTES:
            self.pause()

    def received_all(self) -> None:
        self.is_received = True
        if self.reader is not None:
            self.reader.on_body_end()

    def gone(self) -> None:
        """The client has left, or broke the protocol."""
        reader = self.reader
        self.conclude()
        if reader is not None:
            reader.on_client_gone()

    def conclude(self) -> None:
        if not self.is_over:
            self.is_over, self.reader, self.body = True, None, b""
            if self.counts is not None:
                self.counts.add(self.status, monotonic() - self.began)
            if self.on_over is not None:
                self.on_over(self)

    def refuse(self, status: int, text: str, fields: Sequence[tuple[bytes, bytes]] = ()) -> None:
        """Answer with *text*; an answer that has begun is broken off instead."""
        self.answer(status, [TEXT, *fields], f"{text}\n".encode(errors="replace"))

    def answer(self, status: int, fields: Fields, body: bytes = b"") -> None:
        if self.is_over:
            return
        if self.has_begun:
            self.abort()
        else:
            self.begin(status, fields, len(body), body, is_end=True)

    def has_answer_body(self, status: int) -> bool:
        return self.method != b"HEAD" and status not in (204, 304)

    @property
    @abstractmethod
    def is_full(self) -> bool:
        """Whether the reader should send no more until on_client_drained()."""

    @abstractmethod
    def begin(self, status: int, fields: Fields, length: int, data: bytes, *, is_end: bool) -> None:
        """Send the head of the answer, and the first *data* of its body."""

    @abstractmethod
    def send(self, data: bytes) -> None: ...

    @abstractmethod
    def end(self, trailers: Fields) -> None: ...

    @abstractmethod
    def abort(self) -> None:
        """End an answer so that the client sees that it is not whole."""

    @abstractmethod
    def pause(self) -> None:
        """Stop reading the body for now."""

    @abstractmethod
    def resume(self) -> None: ...

    def switch(self, fields: Fields) -> tuple[Pipe, bytes]:
        """Agree to *upgrade*; return the client's end, and what it has sent behind the head."""
        raise AssertionError("only a client's request asks for an upgrade")


class _Waiting:
    """Keeps the body in its exchange, and passes on only that the client has left."""

    __slots__ = "on_body", "on_client_gone"

    def __init__(self, exchange: Exchange, reader: Reader) -> None:
        self.on_body, self.on_client_gone = exchange.gather, reader.on_client_gone

    def on_body_end(self) -> None:
        pass

    def on_client_drained(self) -> None:
        pass


class Caller(Protocol):
    """What sends a request to a task, and gets the answer. Each call ends in one way."""

    def on_head(self, status: int, fields: Fields, length: int, data: bytes, is_end: bool) -> None:
        """With the first *data* of the body."""

    def on_data(self, data: bytes) -> None: ...

    def on_end(self, trailers: Fields) -> None: ...

    def on_switched(self, fields: Fields, link: Link, data: bytes) -> None:
        """The task has agreed to the upgrade, and has sent *data* behind that."""

    def on_task_drained(self) -> None: ...

    def on_failed(self, reason: str, *, is_unread: bool = False, is_stale: bool = False) -> None:
        """*is_unread*: the task has surely not seen the request. *is_stale*: it has closed a
        connection that was kept, without a word."""


class Call(Protocol):
    """One request to a task."""

    @property
    def is_full(self) -> bool: ...

    def send(self, data: bytes) -> None: ...

    def end(self) -> None: ...

    def pause(self) -> None: ...

    def resume(self) -> None: ...

    def cancel(self) -> None:
        """The caller hears no more of it."""


@cache
def has_http2() -> bool:
    """Whether this host has the library. The package brings it along, but pip does not."""
    try:
        ctypes.CDLL(HTTP2_LIBRARY)
    except OSError:
        return False
    return True


def without_named(fields: Fields, connection: bytes) -> Fields:
    """Drop the fields that the value of `Connection`, in lower case, names."""
    if connection in (b"keep-alive", b"close"):
        return fields
    named = {name.strip() for name in connection.split(b",")}
    return [one for one in fields if one[0].lower() not in named]


def split_target(exchange: Exchange) -> bool:
    """Take the host out of a target that names one (RFC 9112, 3.2.2); False if it is invalid."""
    if exchange.target == b"*":
        return exchange.method == b"OPTIONS"
    found = re.fullmatch(rb"(?i)https?://([^/?]*)/?(.*)", exchange.target)
    if found is not None:
        exchange.authority, exchange.target = found[1], b"/" + found[2]
    return found is not None
