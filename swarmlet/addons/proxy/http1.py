"""HTTP/1.1 on httptools: a client's connection, and a connection to a task.

The parser's callbacks only take notes. They are acted on when all that was read is parsed, so a
small request or answer is passed on in one write, and nothing acts from within the parser.
"""

from __future__ import annotations

import fcntl
import math
import socket
import struct
import termios
from collections import deque
from collections.abc import Callable
from time import monotonic
from typing import Protocol

from httptools import HttpParserError, HttpParserUpgrade, HttpRequestParser, HttpResponseParser

from swarmlet.addons.proxy import exchange as limits
from swarmlet.addons.proxy import repairs
from swarmlet.addons.proxy.exchange import (
    FIELDS_MAX,
    HEAD_BYTES_MAX,
    HOP_FIELDS,
    NO_BODY,
    REASONS,
    STREAMED,
    Caller,
    Client,
    Exchange,
    Fields,
    is_authority,
    split_target,
    without_named,
)
from swarmlet.addons.proxy.loop import Link, Loop, Receiver

_CHUNKED, _LAST_CHUNK = b"Transfer-Encoding: chunked\r\n", b"0\r\n\r\n"
_STATUS_LINES = {n: b"HTTP/1.1 %d %s\r\n" % (n, REASONS.get(n, b"")) for n in range(100, 1000)}
_join = b": ".join


def _lines(fields: Fields) -> bytes:
    return b"\r\n".join(map(_join, fields)) + b"\r\n" if fields else b""


def _chunk(data: bytes) -> bytes:
    return b"%x\r\n%b\r\n" % (len(data), data) if data else b""


class _Request(Exchange):
    __slots__ = "_connection", "expects", "is_chunked", "is_kept", "is_unframed", "refusal"

    def __init__(self, connection: ClientConnection, version: str) -> None:
        Exchange.__init__(self, connection.client, version)
        self._connection = connection
        self.expects = self.is_chunked = self.is_kept = self.is_unframed = False
        self.refusal: tuple[int, str] | None = None

    @property
    def is_full(self) -> bool:
        return self._connection.link.is_full

    def begin(self, status: int, fields: Fields, length: int, data: bytes, *, is_end: bool) -> None:
        connection = self._connection
        self.has_begun, self.status = True, status
        if not self.has_answer_body(status):
            data = b""
            framing = b"Content-Length: %d\r\n" % length if length >= 0 and status != 204 else b""
        elif length >= 0 or is_end:
            framing = b"Content-Length: %d\r\n" % (length if length >= 0 else len(data))
        elif self.version == "1.1":
            framing, self.is_chunked = _CHUNKED, True
        else:
            framing, self.is_kept, self.is_unframed = b"", False, True
        self.sent_bytes = len(data)
        # The rest of a refused upload is not worth reading.
        if connection.is_retired or (not self.is_received and (is_end or status >= 300)):
            self.is_kept = False
        if not self.is_kept:
            framing += b"Connection: close\r\n"
        elif self.version != "1.1":
            framing += b"Connection: keep-alive\r\n"
        body = _chunk(data) if self.is_chunked else data
        connection.link.write(
            b"".join((_STATUS_LINES[status], _lines(fields), framing, b"\r\n", body))
        )
        if is_end:
            connection.answered(self)

    def send(self, data: bytes) -> None:
        if self.has_answer_body(self.status):
            self.sent_bytes += len(data)
            self._connection.link.write(_chunk(data) if self.is_chunked else data)

    def end(self, trailers: Fields) -> None:
        if self.is_chunked:
            self._connection.link.write(b"0\r\n%b\r\n" % _lines(trailers))
        self._connection.answered(self)

    def abort(self) -> None:
        self.is_kept = False
        if self.is_unframed:
            self.conclude()
            self._connection.link.reset()
        else:
            self._connection.answered(self)

    def pause(self) -> None:
        if not self.is_received:
            self._connection.link.deadline = math.inf  # the task's deadline counts meanwhile
            self._connection.link.pause()

    def resume(self) -> None:
        if not self.is_received and not self.is_over:
            link = self._connection.link
            if self.expects and not self.has_begun:
                self.expects = False
                link.write(b"HTTP/1.1 100 Continue\r\n\r\n")
            link.deadline = monotonic() + self.body_seconds
            link.resume()

    def switch(self, fields: Fields) -> tuple[Link, bytes]:
        self.has_begun, self.status = True, 101
        self.conclude()
        link = self._connection.link
        link.write(b"%b%bConnection: Upgrade\r\n\r\n" % (_STATUS_LINES[101], _lines(fields)))
        return link, self._connection.unparsed


class ClientConnection(Receiver):
    """Hands one request after the other to *handle*."""

    leaves_by_eof = True

    def __init__(self, link: Link, client: Client, handle: Callable[[Exchange], None]) -> None:
        self.link, self.client, self._handle = link, client, handle
        self.is_ending = self.is_retired = False
        #: What came behind a request for an upgrade, and is HTTP only if that is declined.
        self.unparsed = b""
        self._parser = HttpRequestParser(self)
        self._current: _Request | None = None  # it is being answered
        self._queue: deque[_Request] = deque()  # pipelined behind it
        self._parsed: _Request | None = None  # its body is being parsed
        self._pieces: list[bytes] = []  # of that body
        self._is_whole = False  # the body of the current request has just ended
        self._target = b""
        self._fields: Fields = []
        self._hop: dict[bytes, bytes] = {}
        #: What has come of the present head, if that began at the start of a read.
        self._start: bytes | None = None
        self._is_within = False  # a message
        self._idle_bytes = 0  # since a head or a piece of a body was complete
        self._is_held = self._is_spoiled = self._is_dispatching = self._skips_head = False

    @property
    def is_idle(self) -> bool:
        return self._current is None and not self._queue

    def retire(self) -> None:
        """Have the next answer tell the client that the connection ends."""
        self.is_retired = True

    def end(self) -> None:
        """Take no further request."""
        self.is_ending = self.is_retired = True
        if self.is_idle:
            self.link.finish()

    # The parser's callbacks.

    def on_message_begin(self) -> None:
        self._is_within = True

    def on_url(self, piece: bytes) -> None:
        self._target += piece

    def on_header(self, name: bytes, value: bytes) -> None:
        if (lower := name.lower()) not in HOP_FIELDS:
            self._fields.append((name, value))
        elif lower in self._hop:
            self._hop[lower] += b"," + value
        else:
            self._hop[lower] = value

    def on_headers_complete(self) -> None:
        parser, hop, fields, target = self._parser, self._hop, self._fields, self._target
        self._hop, self._fields, self._target, self._idle_bytes = {}, [], b"", -1
        self._start = None
        if self._skips_head:
            self._skips_head = False
            return
        request = self._parsed = _Request(self, parser.get_http_version())
        self._queue.append(request)
        request.method, request.target, request.fields = parser.get_method(), target, fields
        request.is_kept = parser.should_keep_alive()
        if (host := hop.pop(b"host", None)) is not None:
            request.authority = host.rstrip()
        if hop:
            self._read_hop_fields(request, hop)
        if target[:1] != b"/" and not split_target(request):
            request.refusal = 400, "the target of the request is not a path"
        elif not is_authority(request.authority) or (host is None and request.version == "1.1"):
            request.refusal = 400, "the request must have one valid Host"
        elif request.version not in ("1.1", "1.0"):
            request.refusal = 505, f"HTTP/{request.version} is not supported in this form"
        elif len(fields) > FIELDS_MAX:
            request.refusal = 431, f"the request has more than {FIELDS_MAX} header fields"

    def _read_hop_fields(self, request: _Request, hop: dict[bytes, bytes]) -> None:
        if connection := hop.get(b"connection"):
            request.fields = without_named(request.fields, connection.lower())
        if (coding := hop.get(b"transfer-encoding")) is not None:
            request.length = STREAMED
            if coding.strip().lower() != b"chunked" or request.version != "1.1":
                request.refusal = 400, "the only Transfer-Encoding is chunked, in HTTP/1.1"
        elif length := hop.get(b"content-length"):
            request.length = int(length.strip().lstrip(b"0") or 0)  # the parser has checked it
        request.expects = hop.get(b"expect", b"").strip().lower() == b"100-continue"
        if self._parser.should_upgrade() and request.length in (0, NO_BODY):
            # Not to HTTP/2: in that tunnel a client could ask for any path, whatever its route.
            offers = (offer.strip() for offer in hop.get(b"upgrade", b"").split(b","))
            others = [one for one in offers if one and not one.lower().startswith((b"h2", b"http"))]
            request.upgrade = b", ".join(others)

    def on_body(self, data: bytes) -> None:
        self._idle_bytes = -1
        if self._parsed is self._current:
            self._pieces.append(data)
        elif self._parsed is not None:
            self._parsed.body += data

    def on_message_complete(self) -> None:
        request = self._parsed
        assert request is not None
        if request.length not in (0, NO_BODY):
            if self._parser.should_upgrade():
                return  # the parser has skipped its body: see _parse()
            self._hop, self._fields = {}, []  # trailers, which are dropped
        self._parsed, self._is_within = None, False
        if request is self._current:
            self._is_whole = True
        else:
            request.is_received = True

    # The link's.

    def on_data(self, data: bytes) -> None:
        if self._is_held or self._is_spoiled:
            self.unparsed += data
            self.link.pause()
            return
        self._parse(data)
        if (current := self._current) is not None:
            if self._pieces:
                data, self._pieces = b"".join(self._pieces), []
                self.link.deadline = monotonic() + current.body_seconds
                current.received(data)
            if self._is_whole:
                self._is_whole = False
                if not current.is_over:
                    self.link.deadline = math.inf
                    self.link.resume()
                current.received_all()
            elif self._is_spoiled and not current.is_received:
                self._fail(400, "the body of the request is malformed")
        self._dispatch()

    def _parse(self, data: bytes) -> None:
        while data:
            if not self._is_within:
                self._start = data
            elif self._start is not None:
                self._start += data
            if self._feed(data):
                return
            data = self._repair(len(data))

    def _repair(self, new_bytes: int) -> bytes:
        """Parse a head again once it is whole, and return what is still to be parsed behind it."""
        start, self._is_within = (self._start or b"").lstrip(b"\r\n"), True
        end = repairs.find_end(start, max(0, len(start) - new_bytes - 4))
        if (end.end() if end else len(start)) >= HEAD_BYTES_MAX:
            self._spoil(431, f"the head of the request has over {HEAD_BYTES_MAX} bytes")
        elif end is not None:
            self._parser, self._start = HttpRequestParser(self), None
            self._hop, self._fields, self._target = {}, [], b""
            self._feed(repairs.repair_request(start[: end.end()]))
            if not (self._is_held or self._is_spoiled):
                return start[end.end() :]
            self.unparsed += start[end.end() :]
        return b""

    def _feed(self, data: bytes) -> bool:
        """Return False if the head needs a repair. The parser then refuses all further data."""
        try:
            self._parser.feed_data(data)
        except HttpParserUpgrade as upgrade:
            rest, self._parser = data[upgrade.args[0] :], HttpRequestParser(self)
            if (request := self._parsed) is None:
                self.unparsed, self._is_held = rest, True
                return True
            # The upgrade is declined. A made-up head brings a new parser to where the body begins.
            length = request.length
            framing = _CHUNKED if length == STREAMED else b"Content-Length: %d\r\n" % length
            self._skips_head = True
            self._parser.feed_data(b"POST / HTTP/1.1\r\n%b\r\n" % framing)
            self._parse_rest(request, rest)
        except HttpParserError as exc:
            if self._start is not None and repairs.is_odd_request(self._start):
                return False
            self._spoil(400, f"the request is malformed: {exc}")
        else:
            self._idle_bytes += len(data) if self._idle_bytes >= 0 else 1
            if self._idle_bytes >= HEAD_BYTES_MAX:
                self._spoil(431, f"the head of the request has over {HEAD_BYTES_MAX} bytes")
        return True

    def _parse_rest(self, request: _Request, rest: bytes) -> None:
        """A second upgrade in the same read ends the connection, so that a flood cannot nest."""
        try:
            self._parser.feed_data(rest)
        except HttpParserUpgrade:
            request.is_kept = False
            self._is_spoiled = True
        except HttpParserError as exc:
            self._spoil(400, f"the request is malformed: {exc}")

    def _spoil(self, status: int, text: str) -> None:
        """Parse no more. The requests before the fault are still answered."""
        self._is_spoiled = True
        if (request := self._parsed) is None:
            request = _Request(self, "1.1")
            self._queue.append(request)
        request.refusal = status, text

    def _dispatch(self) -> None:
        if self._is_dispatching:  # a request was answered at once
            return
        link, queue = self.link, self._queue
        self._is_dispatching = True
        try:
            while queue and self._current is None and not link.is_full:
                request = self._current = queue.popleft()
                link.deadline = math.inf
                if request.refusal is not None:
                    request.is_kept = False
                    request.refuse(*request.refusal)
                    break
                if queue or self._is_spoiled:
                    link.pause()
                else:
                    link.resume()
                self._handle(request)
        finally:
            self._is_dispatching = False
        if queue:
            link.pause()

    def answered(self, request: _Request) -> None:
        request.conclude()
        if not (request.is_kept and request.is_received) or self.is_ending:
            self._queue.clear()
            self._is_spoiled = True
            self.link.finish()
            return
        self._current = None
        self.link.deadline = monotonic() + limits.IDLE_SECONDS
        if self._queue:
            self._dispatch()
            return
        self.link.resume()
        if self._is_held:
            data, self.unparsed, self._is_held = self.unparsed, b"", False
            if data:
                self._parse(data)
                self._dispatch()

    def _fail(self, status: int, text: str) -> None:
        if (request := self._current) is not None and not request.is_over:
            reader, request.reader, request.is_kept = request.reader, None, False
            request.refuse(status, text)
            if reader is not None:
                reader.on_client_gone()

    def on_drained(self) -> None:
        if self._current is None:
            self._dispatch()
        elif self._current.reader is not None:
            self._current.reader.on_client_drained()

    def on_timeout(self) -> None:
        if self._current is None:
            self._queue.clear()
            self.link.finish()
        else:
            self._fail(408, "the body of the request did not arrive in time")

    def on_eof(self) -> None:
        self.on_closed()
        self.link.finish()

    def on_closed(self) -> None:
        self._queue.clear()
        if self._current is not None:
            self._current.gone()


class Keeper(Protocol):
    """What keeps connections to a task between requests."""

    def accepted(self, connection: TaskConnection) -> None:
        """The first answer has come on it."""

    def give_back(self, connection: TaskConnection) -> None: ...

    def forget(self, connection: TaskConnection) -> None:
        """It is closed, or has ceased to speak HTTP."""


class TaskConnection(Receiver):
    """Carries one call after the other."""

    def __init__(self, loop: Loop, sock: socket.socket, keeper: Keeper) -> None:
        self.link = Link(loop, sock, self)
        self.pause, self.resume = self.link.pause, self.link.resume
        self._keeper = keeper
        self._parser = self._new_parser()
        self._caller: Caller | None = None
        self._is_used = False  # an answer has come before
        self._is_sent = self._is_chunked = self._is_head = self._may_switch = False
        self._written = 0
        # What the parser has found of the present answer.
        self._fields: Fields = []
        self._hop: dict[bytes, bytes] = {}
        self._head: tuple[int, Fields, int] | None = None
        self._pieces: list[bytes] = []
        self._has_head = self._is_whole = self._is_kept = self._ends_at_eof = False
        self._has_spoken = False
        self._fault = ""  # why a callback has stopped the parser
        self._start = b""  # all that has come, until the head is whole
        self._idle_bytes = 0

    def _new_parser(self) -> HttpResponseParser:
        parser = HttpResponseParser(self)
        # The servers of small devices end lines with a bare LF. The answer is written again anyway.
        parser.set_dangerous_leniencies(
            lenient_optional_cr_before_lf=True, lenient_spaces_after_chunk_size=True
        )
        return parser

    def start(
        self, caller: Caller, request: Exchange, target: bytes, fields: Fields, body: bytes
    ) -> None:
        """Send the head of *request* with these *fields*, and what has come of its *body*."""
        self._caller, self._is_sent, length = caller, request.is_received, request.length
        self._has_head = self._is_whole = self._has_spoken = self._is_chunked = False
        self._is_head, self._may_switch = request.method == b"HEAD", bool(request.upgrade)
        self.link.deadline = math.inf
        if length == NO_BODY:
            framing = b""
        elif length >= 0 or self._is_sent:
            framing = b"Content-Length: %d\r\n" % (length if length >= 0 else len(body))
        else:
            framing, body, self._is_chunked = _CHUNKED, _chunk(body), True
        if self._may_switch:
            framing += b"Connection: Upgrade\r\nUpgrade: %b\r\n" % request.upgrade
        parts = request.method, target, request.authority, _lines(fields), framing, body
        data = b"%b %b HTTP/1.1\r\nHost: %b\r\n%b%b\r\n%b" % parts
        self._written = len(data)
        self.link.write(data)

    @property
    def is_full(self) -> bool:
        return self.link.is_full

    def send(self, data: bytes) -> None:
        self._written = 0
        self.link.write(_chunk(data) if self._is_chunked else data)

    def end(self) -> None:
        self._is_sent, self._written = True, 0
        if self._is_chunked:
            self.link.write(_LAST_CHUNK)

    def cancel(self) -> None:
        self._caller = None
        self.link.close()

    # The parser's callbacks.

    def on_header(self, name: bytes, value: bytes) -> None:
        if (lower := name.lower()) not in HOP_FIELDS:
            self._fields.append((name, value))
        elif lower in self._hop:
            self._hop[lower] += b"," + value
        else:
            self._hop[lower] = value

    def on_message_begin(self) -> None:
        if self._is_whole:  # a second answer to one request, which must reach no other client
            raise _Surplus

    def on_headers_complete(self) -> None:
        hop, fields, status = self._hop, self._fields, self._parser.get_status_code()
        self._hop, self._fields = {}, []
        if 100 <= status < 200 and status != 101:
            return
        if connection := hop.get(b"connection"):
            fields = without_named(fields, connection.lower())
        length, coding = STREAMED, hop.get(b"transfer-encoding")
        if status < 100:
            self._fault = "its status is below 100"
            raise _Surplus
        if coding is not None and {*map(bytes.strip, coding.lower().split(b","))} != {b"chunked"}:
            self._fault = "its Transfer-Encoding is not chunked"
            raise _Surplus
        if status == 101:
            fields.append((b"Upgrade", hop.get(b"upgrade", b"")))
        elif given := hop.get(b"content-length"):
            length = int(given.strip().lstrip(b"0") or 0)
        self._head, self._has_head, self._idle_bytes = (status, fields, length), True, -1
        self._is_kept = self._parser.should_keep_alive()
        self._ends_at_eof = length == STREAMED and coding is None
        self._is_whole = self._is_head and status != 101

    def on_body(self, data: bytes) -> None:
        if self._is_whole:
            raise _Surplus
        self._idle_bytes = -1
        self._pieces.append(data)

    def on_message_complete(self) -> None:
        self._is_whole = self._has_head

    # The link's.

    def on_data(self, data: bytes) -> None:
        if (caller := self._caller) is None:
            self.link.close()
            return
        self._has_spoken = True
        if not self._has_head:
            self._start += data
        try:
            try:
                self._parser.feed_data(data)
            except HttpParserError:  # it refuses all further data as well
                if self._has_head or not repairs.is_answer(self._start):
                    raise
                if whole := self._repaired():
                    data = whole
                    self._parser.feed_data(data)
        except HttpParserUpgrade as upgrade:
            self._switch(caller, data[upgrade.args[0] :])
            return
        except HttpParserError as exc:
            if not self._is_whole or (self._head is not None and self._head[0] == 101):
                self._fail(f"its answer is not HTTP ({self._fault or exc})")
                return
            self._is_kept = False
        self._idle_bytes += len(data) if self._idle_bytes >= 0 else 1
        head, pieces, is_whole, trailers = self._head, self._pieces, self._is_whole, self._fields
        if self._idle_bytes >= HEAD_BYTES_MAX or (head is not None and head[0] == 101):
            self._fail("the head of its answer is too long, or invalid")
            return
        data = b"".join(pieces)
        pieces.clear()
        if head is not None:
            self._head, self._start = None, b""
            if not self._is_used:
                self._is_used = True
                self._keeper.accepted(self)
            if is_whole and not trailers:
                self._release()
                caller.on_head(head[0], head[1], head[2], data, True)
                return
            caller.on_head(head[0], head[1], head[2], data, False)
        elif data:
            caller.on_data(data)
        if is_whole and self._caller is caller:
            self._release()
            caller.on_end(trailers)

    def _repaired(self) -> bytes:
        """Return all that has come, repaired, for a new parser; b"" if the head is not whole."""
        if whole := repairs.repair_answer(self._start):
            self._parser, self._fields, self._hop = self._new_parser(), [], {}
        return whole

    def _release(self) -> None:
        self._caller, self._fields, self._hop = None, [], {}
        if not self._is_sent or self.link.is_full:
            self.link.finish()  # what the client has sent so far is still delivered
            self._keeper.forget(self)
        elif self._is_kept:
            if self._is_head:  # the parser waits for the body that the head has announced
                self._parser = self._new_parser()
            self.link.resume()
            self._keeper.give_back(self)
        else:
            self.link.close()

    def _switch(self, caller: Caller, rest: bytes) -> None:
        if not self._may_switch or self._head is None or self._head[0] != 101:
            self._fail("it has switched protocols without being asked")
            return
        self._caller = None
        self._keeper.forget(self)
        caller.on_switched(self._head[1], self.link, rest)

    def _fail(self, reason: str, *, is_unread: bool = False) -> None:
        caller, self._caller = self._caller, None
        self.link.close()
        if caller is not None:
            is_stale = self._is_used and not self._has_spoken
            caller.on_failed(reason, is_unread=is_unread, is_stale=is_stale)

    def on_drained(self) -> None:
        if self._caller is not None:
            self._caller.on_task_drained()

    def on_timeout(self) -> None:
        self.link.close()

    def on_eof(self) -> None:
        if (caller := self._caller) is not None and self._has_head and self._ends_at_eof:
            self.cancel()
            caller.on_end([])
        else:
            self._fail("it has closed the connection", is_unread=self._is_unacknowledged())

    def _is_unacknowledged(self) -> bool:
        """Whether the task closed before the request arrived: its FIN acknowledges none of it."""
        if self._caller is None or self._has_spoken or not self._written:
            return False
        self.link.release()
        answer = fcntl.ioctl(self.link.socket, termios.TIOCOUTQ, bytes(4))
        return bool(struct.unpack("i", answer)[0] >= self._written)

    def on_closed(self) -> None:
        self._keeper.forget(self)
        self._fail("the connection broke")


class _Surplus(Exception):
    """Stops the parser."""
