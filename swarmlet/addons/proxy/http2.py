"""HTTP/2 on libnghttp2: a client's connection, and a connection to a task, as for gRPC.

The library's events are acted on after a read, and at the end of the loop's batch, never within a
call from a relay. All answers of one batch leave in one write.
"""

from __future__ import annotations

import math
import os
import re
import socket
import ssl
from base64 import b64encode
from collections.abc import Callable
from time import monotonic

from swarmlet.addons.proxy import exchange as limits
from swarmlet.addons.proxy.exchange import (
    FIELDS_MAX,
    HEAD_BYTES_MAX,
    HOP_FIELDS,
    NO_BODY,
    STREAMED,
    Caller,
    Client,
    Exchange,
    Fields,
    is_authority,
)
from swarmlet.addons.proxy.loop import (
    FULL_BYTES,
    HELD_BYTES_MAX,
    LINGER_SECONDS,
    SEND_SECONDS,
    Link,
    Loop,
    Pipe,
    Receiver,
)
from swarmlet.addons.proxy.nghttp2 import (
    CLOSED,
    DATA,
    GOAWAY,
    HEADERS,
    SENT,
    Code,
    Output,
    Session,
    Setting,
)
from swarmlet.addons.proxy.repairs import ascii_target

STREAMS_MAX = 100
#: What a peer may send on a stream before it is passed on. The connection's window is so large that
#: paused streams never hold up the others.
STREAM_WINDOW = 128 * 1024
CONNECTION_WINDOW = 3 * STREAMS_MAX * STREAM_WINDOW
#: So many requests of a client may be reset at once, and so many a second in the long run. Each has
#: cost a task some work, and does not count against STREAMS_MAX (CVE-2023-44487, CVE-2025-8671).
CANCELS_MAX, CANCELS_A_SECOND = 500, 50
#: Seconds that a connection to a task is kept without a call.
KEPT_SECONDS = 30.0
#: Seconds between two checks of the deadlines of a client's streams.
CHECK_SECONDS = 1.0

_SETTINGS = {
    Setting.MAX_CONCURRENT_STREAMS: STREAMS_MAX,
    Setting.MAX_HEADER_LIST_SIZE: HEAD_BYTES_MAX,
    Setting.INITIAL_WINDOW_SIZE: STREAM_WINDOW,
}
_is_token = re.compile(rb"[-!#$%&'*+.^_`|~0-9A-Za-z]+").fullmatch
_is_path = re.compile(rb"/[!-~]*").fullmatch
#: These match the names of a block of fields, with a NUL behind each (RFC 9113, 8.2 and 8.3).
_NAMES = rb"(?:[-!#$%&'*+.^_`|~0-9a-z]++\0)*+"
_is_request = re.compile(rb"(?::(?:method|scheme|authority|path|protocol)\0)*+" + _NAMES).fullmatch
_is_answer, _is_trailer = re.compile(rb":status\0" + _NAMES).fullmatch, re.compile(_NAMES).fullmatch
_CONTROLS = bytes([*range(9), *range(10, 32), 127])
_OWN = HOP_FIELDS | set(b":method :scheme :authority :path :protocol :status cookie".split())
_HTTP1_ONLY = frozenset(b"connection keep-alive proxy-connection transfer-encoding upgrade".split())


def _split(
    block: Fields | None, has_valid_names: Callable[[bytes], object]
) -> tuple[dict[bytes, bytes], Fields] | None:
    """Return the pseudo-headers with HOP_FIELDS, and the other fields; None if it is malformed.

    What passes cannot end a line of HTTP/1.1 early.
    """
    if not block:
        return None if block is None else ({}, [])
    names, values = zip(*block, strict=True)
    text = b"".join(values)
    if text.translate(None, _CONTROLS) != text or not has_valid_names(b"\0".join(names) + b"\0"):
        return None
    own, fields, cookies = {}, [], []
    for field in block:
        if (name := field[0]) not in _OWN:
            fields.append(field)
        elif name == b"cookie":
            cookies.append(field[1])
        elif name in own:
            return None
        else:
            own[name] = field[1]
    if cookies:
        fields.append((b"cookie", b"; ".join(cookies)))
    length = own.get(b"content-length")
    return (own, fields) if length is None or (length.isdigit() and len(length) < 20) else None


class _Flow(Output):
    """Flow control of one stream, in both directions."""

    __slots__ = "connection", "id", "is_paused", "left", "owed"

    def __init__(self, connection: ClientConnection | TaskConnection, id_: int) -> None:
        Output.__init__(self)
        self.connection, self.id = connection, id_
        self.is_paused, self.owed = False, 0
        #: How much of the peer's body is still to come, if it has said so.
        self.left: int | None = None
        connection.session.outputs[id_] = self

    @property
    def is_full(self) -> bool:
        return len(self.unsent) >= FULL_BYTES or self.connection.link.is_full

    @property
    def is_sent(self) -> bool:
        return not self.unsent and self.trailers is None

    def send(self, data: bytes, trailers: Fields | None = None) -> None:
        connection = self.connection
        if not self.unsent:
            self.sent_at = monotonic()
        self.unsent += data
        if trailers is not None:
            self.trailers = trailers
        if self.is_deferred:
            self.is_deferred = False
            connection.session.resume(self.id)
        if len(self.unsent) >= HELD_BYTES_MAX:
            connection.write()
        connection.hold()

    def fits(self, data: bytes, is_end: bool) -> bool:
        """Whether *data* agrees with the length. A peer that speaks HTTP/1.1 would take the rest
        of a long body for the next message, and that message for the rest of a short one."""
        if self.left is None:
            return True
        self.left -= len(data)
        return self.left == 0 if is_end else self.left >= 0

    def took(self, count: int) -> None:
        self.owed += count
        if not self.is_paused:
            self.resume()

    def resume(self) -> None:
        self.is_paused = False
        if self.owed:
            self.connection.session.consume(self.id, self.owed)
            self.owed = 0
            self.connection.hold()

    def close(self, code: Code) -> None:
        """Forget the stream. It is reset unless both sides have ended it."""
        connection = self.connection
        if connection.streams.pop(self.id, None) is not None:
            self.unsent.clear()
            connection.session.reset(self.id, code)
            connection.hold()
            if not connection.streams:
                connection.on_idle()


class _Connection[S: (_Request, _Call)](Receiver):
    link: Link
    session: Session
    is_ending: bool
    _is_held: bool
    _is_broken: bool

    def __init__(self, link: Link, settings: dict[Setting, int], *, is_client: bool) -> None:
        self.link = link
        self.streams: dict[int, S] = {}
        self.is_ending = self._is_held = self._is_broken = False
        self.session = Session(_SETTINGS | settings, CONNECTION_WINDOW, is_client=is_client)
        link.write(self.session.preface)

    def hold(self) -> None:
        """Have release() called soon."""
        if not self._is_held:
            self._is_held = True
            self.link.loop.hold(self)

    def write(self) -> None:
        if not self._is_broken and (data := self.session.data_to_send()):
            self.link.write(data)

    def release(self) -> None:
        self.write()
        while self.session.events and not self._is_broken:
            self._handle_events()
            self.write()
        self._is_held = False
        if self.session.is_over or (self.is_ending and not self.streams):
            self.close()

    def on_data(self, data: bytes) -> None:
        if not self.session.receive(data):
            self.close()
            return
        self.hold()
        self._handle_events()

    def _handle_events(self) -> None:
        events, self.session.events = self.session.events, []
        for kind, id_, value, is_end in events:
            if (stream := self.streams.get(id_)) is None:
                if kind == HEADERS:
                    self._open(id_, value, is_end)
                elif kind == GOAWAY:
                    self.is_ending = True
            elif kind == SENT:
                stream.on_sent()
            elif kind == CLOSED:
                self.session.outputs.pop(id_, None)
                stream.flow.close(Code.CANCEL)
                stream.on_reset(is_unread=value == Code.REFUSED_STREAM)
            elif kind == DATA:
                stream.on_piece(value, is_end)
                stream.flow.took(len(value))
            else:
                stream.on_fields(value, is_end)

    def _open(self, id_: int, block: Fields | None, is_end: bool) -> None:
        pass

    def on_idle(self) -> None:
        pass

    def on_drained(self) -> None:
        self.link.resume()
        self.session.events += [(SENT, id_, None, False) for id_ in self.streams]
        self.hold()

    def close(self) -> None:
        self.link.finish()
        self.on_closed()

    def on_eof(self) -> None:
        self.link.close()

    def on_closed(self) -> None:
        self.is_ending = self._is_broken = True
        self.session.outputs.clear()
        streams, self.streams = self.streams, {}
        for stream in streams.values():
            stream.on_reset(is_unread=False)


class _Request(Exchange):
    __slots__ = "connection", "flow", "heard_at", "lingers_until", "websocket"

    def __init__(self, connection: ClientConnection, id_: int) -> None:
        Exchange.__init__(self, connection.client, "2")
        self.connection, self.flow = connection, _Flow(connection, id_)
        self.heard_at, self.lingers_until = self.began, math.inf
        self.websocket: _WebSocket | None = None

    def read_head(self, own: dict[bytes, bytes], is_end: bool) -> bool:
        """Return False if it is malformed (RFC 9113, 8.1.1)."""
        self.method, self.target = own.get(b":method", b""), own.get(b":path", b"")
        self.authority = own.get(b":authority") or own.get(b"host", b"")
        if not self.target.isascii():
            self.target = ascii_target(self.target)
        if (length := own.get(b"content-length")) is not None:
            self.length = self.flow.left = int(length)
        elif not is_end:
            self.length = STREAMED
        elif self.method not in (b"GET", b"HEAD"):
            self.length = 0
        self.is_received = is_end
        return bool(
            _is_token(self.method)
            and (self.method == b"CONNECT" or b":protocol" not in own)
            and (self.method == b"CONNECT" or (self.target and own.get(b":scheme")))
            and own.get(b"host", self.authority).lower() == self.authority.lower()
            and own.get(b"te", b"trailers").lower() == b"trailers"
            and _HTTP1_ONLY.isdisjoint(own)
            and self.flow.fits(b"", is_end)
        )

    def become_upgrade(self) -> None:
        """A task gets the WebSocket of RFC 8441 as that of RFC 6455."""
        self.websocket = _WebSocket(self, has_eof=self.is_received)
        self.method, self.upgrade = b"GET", b"websocket"
        self.length, self.is_received = NO_BODY, True
        self.fields = [field for field in self.fields if field[0] != b"sec-websocket-key"]
        self.fields.append((b"sec-websocket-key", b64encode(os.urandom(16))))
        self.flow.is_paused = True

    @property
    def is_full(self) -> bool:
        return self.flow.is_full

    def begin(self, status: int, fields: Fields, length: int, data: bytes, *, is_end: bool) -> None:
        if self.websocket is not None and status < 300:  # the client would take it for consent
            self.fail_with(502, f"the service has answered a WebSocket with status {status}")
            return
        self.has_begun, self.status, flow = True, status, self.flow
        head = [(b":status", b"%d" % status), *fields]
        if length >= 0 and status != 204:
            head.append((b"content-length", b"%d" % length))
        data = data if self.has_answer_body(status) else b""
        self.connection.session.respond(flow.id, head, is_end=is_end and not data)
        self.sent_bytes = len(data)
        flow.send(data, [] if is_end and data else None)
        if is_end:
            self._finish()

    def switch(self, fields: Fields) -> tuple[Pipe, bytes]:
        websocket, self.websocket = self.websocket, None
        assert websocket is not None
        dropped = b"upgrade", b"sec-websocket-accept"
        fields = [field for field in fields if field[0].lower() not in dropped]
        self.begin(200, fields, STREAMED, b"", is_end=False)
        self.websocket, self.status = websocket, 101
        self.conclude()
        early, websocket.early = websocket.early, bytearray()
        return websocket, bytes(early)

    def send(self, data: bytes) -> None:
        if self.has_answer_body(self.status) and not self.is_over:
            self.sent_bytes += len(data)
            self.flow.send(data)

    def end(self, trailers: Fields) -> None:
        if not self.is_over:
            self.flow.send(b"", trailers)
            self._finish()

    def _finish(self) -> None:
        self.conclude()
        if self.websocket is not None or not self.is_received:
            self.linger()

    def linger(self) -> None:
        """Discard what the client still sends, and stop it only after a while. Some clients,
        such as curl 7.88, lose an answer if the reset follows it at once."""
        self.websocket, self.lingers_until = None, monotonic() + LINGER_SECONDS
        self.flow.resume()

    def abort(self) -> None:
        self.conclude()
        self.flow.close(Code.INTERNAL_ERROR)

    def pause(self) -> None:
        self.flow.is_paused = True

    def resume(self) -> None:
        self.heard_at = monotonic()
        self.flow.resume()

    def on_fields(self, block: Fields | None, is_end: bool) -> None:
        """Trailers, which are dropped."""
        if is_end and _split(block, _is_trailer):
            self.on_piece(b"", is_end)
        else:
            self.fail(Code.PROTOCOL_ERROR)

    def on_piece(self, data: bytes, is_end: bool) -> None:
        self.heard_at = monotonic()
        if self.websocket is not None:
            self.websocket.on_piece(data, is_end)
        elif self.lingers_until != math.inf:
            pass
        elif not self.flow.fits(data, is_end):
            self.fail(Code.PROTOCOL_ERROR)
        elif is_end:
            self.received_all()
        else:
            self.received(data)

    def on_sent(self) -> None:
        if self.reader is not None and not self.flow.is_full:
            self.reader.on_client_drained()
        elif self.websocket is not None and not self.flow.is_full:
            self.websocket.receiver.on_drained()

    def on_reset(self, *, is_unread: bool = False) -> None:
        websocket, self.websocket = self.websocket, None
        if not self.is_over:
            self.connection.count_cancel()
            self.gone()
        elif websocket is not None:
            websocket.closed()

    def fail(self, code: Code) -> None:
        self.flow.close(code)
        self.on_reset()

    def fail_with(self, status: int, text: str) -> None:
        reader, self.reader = self.reader, None
        self.refuse(status, text)
        if reader is not None:
            reader.on_client_gone()

    def check(self, now: float) -> None:
        # Once it is answered, a request may be silent for long.
        is_awaited = not (self.is_received or self.has_begun or self.flow.is_paused)
        if not self.flow.is_sent:
            if now > self.flow.sent_at + SEND_SECONDS:
                self.fail(Code.CANCEL)
        elif now > self.lingers_until:
            self.flow.close(Code.NO_ERROR)
        elif is_awaited and now > self.heard_at + self.body_seconds:
            self.fail_with(408, "the body of the request did not arrive in time")


class _WebSocket(Receiver):
    """The client's end of a tunnel (loop.Pipe). It is its own receiver until the task agrees."""

    def __init__(self, request: _Request, *, has_eof: bool) -> None:
        self._request, self._flow, self.has_eof = request, request.flow, has_eof
        self.receiver: Receiver = self
        self.deadline = math.inf
        self.early = bytearray()  # the stream's window limits it
        self._has_ended = False

    @property
    def is_full(self) -> bool:
        return self._flow.is_full and not self._has_ended

    def write(self, data: bytes) -> None:
        if not self._has_ended:
            self._flow.send(data)

    def write_eof(self) -> None:
        if not self._has_ended:
            self._has_ended = True
            self._flow.send(b"", [])

    def pause(self) -> None:
        self._flow.is_paused = True

    def resume(self) -> None:
        self._flow.resume()

    def finish(self) -> None:
        self.write_eof()
        self._request.linger()
        self.closed()

    def on_piece(self, data: bytes, is_end: bool) -> None:
        self.has_eof = is_end
        if is_end:
            self.receiver.on_eof()
        else:
            self.receiver.on_data(data)

    def on_data(self, data: bytes) -> None:
        self.early += data

    def closed(self) -> None:
        receiver, self.receiver, self._has_ended = self.receiver, Receiver(), True
        receiver.on_closed()


class ClientConnection(_Connection[_Request]):
    """Hands each request to *handle*."""

    def __init__(self, link: Link, client: Client, handle: Callable[[Exchange], None]) -> None:
        super().__init__(link, {Setting.ENABLE_CONNECT_PROTOCOL: 1}, is_client=False)
        self.client, self._hand_over = client, handle
        self._new: list[_Request] = []
        self._last_id = 0
        self._cancels, self._cancelled_at = 0.0, 0.0

    @property
    def is_idle(self) -> bool:
        return not self.streams

    def retire(self) -> None:
        """Have the client use another connection for its next requests."""
        self.session.announce_end()
        self.hold()

    def end(self) -> None:
        """Take no further request."""
        self.is_ending = True
        self.session.go_away(Code.NO_ERROR)
        self.hold()

    def count_cancel(self) -> None:
        now = monotonic()
        forgiven = (now - self._cancelled_at) * CANCELS_A_SECOND
        self._cancels, self._cancelled_at = max(0.0, self._cancels - forgiven) + 1, now

    def _open(self, id_: int, block: Fields | None, is_end: bool) -> None:
        if id_ <= self._last_id or self._is_broken:  # the trailers of a stream that was reset
            return
        if not self.streams:
            self.link.deadline = monotonic() + CHECK_SECONDS
        self._last_id = id_
        request = self.streams[id_] = _Request(self, id_)
        own, request.fields = _split(block, _is_request) or ({}, [])
        if len(self.streams) > STREAMS_MAX:
            request.flow.close(Code.REFUSED_STREAM)
        elif block is None:
            request.refuse(431, f"the head of the request has over {HEAD_BYTES_MAX} bytes")
        elif not request.read_head(own, is_end):
            request.flow.close(Code.PROTOCOL_ERROR)
        elif len(request.fields) > FIELDS_MAX:
            request.refuse(431, f"the request has more than {FIELDS_MAX} header fields")
        elif request.method == b"CONNECT" and own.get(b":protocol") != b"websocket":
            request.refuse(400, "CONNECT is supported only for a WebSocket")
        elif not (_is_path(request.target) or request.method + request.target == b"OPTIONS*"):
            request.refuse(400, "the target of the request is not a path")
        elif not is_authority(request.authority):
            request.refuse(400, "the request must have one valid Host")
        else:
            self._new.append(request)
            if request.method == b"CONNECT":
                request.become_upgrade()
            elif own.get(b"expect", b"").lower() == b"100-continue":
                self.session.inform(id_, [(b":status", b"100")])

    def _handle_events(self) -> None:
        """Requests are handed over only at the end, with their bodies, and not if cancelled."""
        super()._handle_events()
        new, self._new = self._new, []
        if self._cancels > CANCELS_MAX:
            self.session.go_away(Code.ENHANCE_YOUR_CALM)
            self.write()
            self.close()
        for request in new:
            if not request.is_over:
                self._hand_over(request)

    def release(self) -> None:
        super().release()
        if self.link.is_full and not self._is_broken:
            self.link.pause()  # else a client could have any number of PINGs answered into memory

    def on_idle(self) -> None:
        self.link.deadline = monotonic() + limits.IDLE_SECONDS

    def on_timeout(self) -> None:
        if not self.streams:
            self.end()
            return
        now = monotonic()
        self.link.deadline = now + CHECK_SECONDS
        for request in tuple(self.streams.values()):
            request.check(now)


class _Call:
    __slots__ = "_caller", "_has_head", "_is_head", "flow"

    def __init__(self, connection: TaskConnection, id_: int, caller: Caller, method: bytes) -> None:
        self.flow = _Flow(connection, id_)
        self._caller: Caller | None = caller
        self._has_head, self._is_head = False, method == b"HEAD"

    @property
    def is_full(self) -> bool:
        return self.flow.is_full

    def send(self, data: bytes) -> None:
        self.flow.send(data)

    def end(self) -> None:
        self.flow.send(b"", [])

    def pause(self) -> None:
        self.flow.is_paused = True

    def resume(self) -> None:
        self.flow.resume()

    def cancel(self) -> None:
        self._caller = None
        self.flow.close(Code.CANCEL)

    def on_fields(self, block: Fields | None, is_end: bool) -> None:
        if self._has_head:
            if is_end and (found := _split(block, _is_trailer)):
                self.on_piece(b"", is_end, found[1])
            else:
                self._fail()
            return
        own, fields = _split(block, _is_answer) or ({}, [])
        text, length = own.get(b":status", b""), int(own.get(b"content-length", STREAMED))
        status = int(text) if len(text) == 3 and text.isdigit() else 0
        if 100 <= status < 200 and not is_end:
            return
        if length >= 0 and not (self._is_head or status in (204, 304)):
            self.flow.left = length
        self._has_head = True
        if status < 200 or not self.flow.fits(b"", is_end):
            self._fail()
        elif (caller := self._caller) is not None:
            if is_end:  # gRPC's refusals are a head that ends the stream, and must stay one
                self.cancel()
            caller.on_head(status, fields, length, b"", is_end)

    def on_piece(self, data: bytes, is_end: bool, trailers: Fields | None = None) -> None:
        if not (self._has_head and self.flow.fits(data, is_end)):
            self._fail()
        elif (caller := self._caller) is not None and is_end:
            self.cancel()
            caller.on_end(trailers or [])
        elif caller is not None:
            caller.on_data(data)

    def on_sent(self) -> None:
        if self._caller is not None and not self.flow.is_full:
            self._caller.on_task_drained()

    def _fail(self) -> None:
        caller, self._caller = self._caller, None
        self.flow.close(Code.PROTOCOL_ERROR)
        if caller is not None:
            caller.on_failed("its answer is malformed")

    def on_reset(self, *, is_unread: bool) -> None:
        caller, self._caller = self._caller, None
        if caller is not None:
            reason = "it has reset the stream, or does not speak HTTP/2"
            is_stale = self.flow.id > 1 and not self._has_head
            caller.on_failed(reason, is_unread=is_unread, is_stale=is_stale)


class TaskConnection(_Connection[_Call]):
    """Carries many calls at once. After a GOAWAY, the library refuses those that were not read."""

    def __init__(self, loop: Loop, sock: socket.socket) -> None:
        super().__init__(Link(loop, sock, self), {Setting.ENABLE_PUSH: 0}, is_client=True)
        self._scheme = b"https" if isinstance(sock, ssl.SSLSocket) else b"http"
        self.on_idle()

    @property
    def has_room(self) -> bool:
        most = min(STREAMS_MAX, self.session.peer_streams_max)
        return not self.is_ending and len(self.streams) < most

    def start(
        self, caller: Caller, request: Exchange, target: bytes, fields: Fields, body: bytes
    ) -> _Call:
        """As http1.TaskConnection.start()."""
        head = [
            (b":method", request.method),
            (b":scheme", self._scheme),
            (b":authority", request.authority),
            (b":path", target),
            (b"te", b"trailers"),
            *fields,
        ]
        if request.length >= 0:
            head.append((b"content-length", b"%d" % request.length))
        id_ = self.session.request(head, is_end=request.is_received and not body)
        call = self.streams[id_] = _Call(self, id_, caller, request.method)
        self.link.deadline = math.inf
        self.is_ending |= id_ > 1 << 30  # before the ids run out
        call.flow.send(body, [] if request.is_received and body else None)
        return call

    def end(self) -> None:
        """Close once the calls under way have ended."""
        self.is_ending = True
        if not self.streams:
            self.link.close()

    def on_idle(self) -> None:
        self.link.deadline = monotonic() + KEPT_SECONDS

    on_timeout = end
