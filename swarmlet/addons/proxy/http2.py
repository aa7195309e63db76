"""HTTP/2 on the h2 library: a client's connection, and a connection to a task, as for gRPC."""

from __future__ import annotations

import math
import re
import socket
from collections.abc import Callable, Iterable
from contextlib import suppress
from time import monotonic
from typing import Any

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.exceptions import H2Error
from h2.settings import SettingCodes, Settings
from hyperframe.frame import GoAwayFrame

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
from swarmlet.addons.proxy.loop import FULL_BYTES, SEND_SECONDS, Link, Loop, Receiver

STREAMS_MAX = 100
#: What a peer may send on a stream before it is passed on. The connection's window is so large that
#: paused streams never hold up the others.
STREAM_WINDOW = 128 * 1024
CONNECTION_WINDOW = 3 * STREAMS_MAX * STREAM_WINDOW
#: A client may cancel so many requests at once, and so many a second in the long run. Each has cost
#: a task some work, and does not count against STREAMS_MAX (CVE-2023-44487).
CANCELS_MAX, CANCELS_A_SECOND = 500, 50
#: Seconds that a connection to a task is kept without a call.
KEPT_SECONDS = 30.0

_is_token = re.compile(rb"[-!#$%&'*+.^_`|~0-9A-Za-z]+").fullmatch
_is_path = re.compile(rb"/[!-~]*|\*").fullmatch
_has_control = re.compile(rb"[\x00-\x08\x0a-\x1f\x7f]").search


def _split(headers: Iterable[tuple[bytes, bytes]]) -> tuple[dict[bytes, bytes], Fields] | None:
    """Return the pseudo-headers with HOP_FIELDS, and the others; None if HTTP/1.1 has no room for
    one of them, where it could end a line early."""
    own, fields = {}, []
    for name, value in headers:
        if _has_control(value) or not _is_token(name.removeprefix(b":")):
            return None
        if name[0] == ord(":") or name in HOP_FIELDS:
            own[name] = value
        else:
            fields.append((bytes(name), bytes(value)))
    return own, fields


def _length_in(own: dict[bytes, bytes]) -> int:
    text = own.get(b"content-length", b"")
    return int(text) if text.isdigit() and len(text) < 20 else STREAMED


class _Protocol(H2Connection):
    def _receive_goaway_frame(self, frame: GoAwayFrame) -> tuple[list[Any], list[Any]]:
        """The library would refuse all further frames, but streams may go on (RFC 9113, 6.8)."""
        event = events.ConnectionTerminated()
        event.last_stream_id = frame.last_stream_id
        return [], [event]


class _Flow:
    """Flow control of one stream, in both directions."""

    __slots__ = "connection", "id", "is_paused", "owed", "sent_at", "trailers", "unsent"

    def __init__(self, connection: _Connection[Any], id_: int) -> None:
        self.connection, self.id = connection, id_
        self.unsent, self.sent_at = bytearray(), 0.0
        self.trailers: Fields | None = None  # not None: the stream ends behind what is unsent
        self.is_paused, self.owed = False, 0

    @property
    def is_full(self) -> bool:
        return len(self.unsent) >= FULL_BYTES or self.connection.link.is_full

    def send(self, data: bytes, trailers: Fields | None = None) -> bool:
        """Send as much as the peer allows; return whether nothing is left."""
        protocol, unsent, link = self.connection.protocol, self.unsent, self.connection.link
        if not unsent:
            self.sent_at = monotonic()
        unsent += data
        if trailers is not None:
            self.trailers = trailers
        try:
            while unsent and not link.is_full:
                window = protocol.local_flow_control_window(self.id)
                if (count := min(len(unsent), window, protocol.max_outbound_frame_size)) <= 0:
                    break
                is_last = count == len(unsent) and self.trailers == []
                protocol.send_data(self.id, bytes(unsent[:count]), end_stream=is_last)
                del unsent[:count]
                self.sent_at, self.trailers = monotonic(), None if is_last else self.trailers
            if not unsent and self.trailers is not None:
                if self.trailers:
                    protocol.send_headers(self.id, self.trailers, end_stream=True)
                else:
                    protocol.end_stream(self.id)
                self.trailers = None
        except H2Error:  # the peer has reset it, and that event follows
            unsent.clear()
        self.connection.flush()
        return not unsent

    def took(self, count: int) -> None:
        self.owed += count
        if not self.is_paused:
            self.resume()

    def resume(self) -> None:
        self.is_paused = False
        if self.owed:
            self.connection.protocol.acknowledge_received_data(self.owed, self.id)
            self.owed = 0
            self.connection.flush()

    def close(self, code: ErrorCodes) -> None:
        """Forget the stream. It is reset unless both sides have ended it."""
        connection = self.connection
        if connection.streams.pop(self.id, None) is None:
            return
        self.unsent.clear()
        with suppress(H2Error):
            connection.protocol.reset_stream(self.id, code)
        self.resume()
        connection.flush()
        if not connection.streams:
            connection.on_idle()


class _Connection[S: (_Request, _Call)](Receiver):
    def __init__(self, link: Link, *, is_client: bool) -> None:
        self.link = link
        self.streams: dict[int, S] = {}
        self.is_ending = self._is_reading = False
        # The fields come from a parser that has checked them.
        config = H2Configuration(client_side=is_client, validate_outbound_headers=False)
        self.protocol = _Protocol(config)
        settings = {
            SettingCodes.MAX_CONCURRENT_STREAMS: STREAMS_MAX,
            SettingCodes.MAX_HEADER_LIST_SIZE: HEAD_BYTES_MAX,
            SettingCodes.INITIAL_WINDOW_SIZE: STREAM_WINDOW,
            SettingCodes.ENABLE_PUSH: 0,
        }
        self.protocol.local_settings = Settings(client=is_client, initial_values=settings)
        self.protocol.initiate_connection()
        self.protocol.increment_flow_control_window(CONNECTION_WINDOW)

    def flush(self) -> None:
        if not self._is_reading and (data := self.protocol.data_to_send()):
            self.link.write(data)

    def on_data(self, data: bytes) -> None:
        try:
            found = self.protocol.receive_data(data)
        except H2Error:
            self.break_off()
            return
        self._is_reading = True
        try:
            for event in found:
                self._handle(event)
            self._handled()
        finally:
            self._is_reading = False
        self.flush()
        if self.link.is_full and not self.protocol.config.client_side:
            self.link.pause()  # else a client could have any number of PINGs answered into memory
        elif self.is_ending and not self.streams:
            self.link.finish()

    def _handle(self, event: events.Event) -> None:
        stream = self.streams.get(getattr(event, "stream_id", 0))
        match event:
            case events.DataReceived(data=data, flow_controlled_length=count) if stream:
                if data:
                    stream.on_piece(data)
                stream.flow.took(count)
            case events.DataReceived(flow_controlled_length=count, stream_id=id_):
                self.protocol.acknowledge_received_data(count, id_)
            case events.StreamEnded() if stream:
                stream.on_ended()
            case events.StreamReset(error_code=code) if stream:
                stream.flow.close(ErrorCodes.CANCEL)
                stream.on_reset(is_unread=code == ErrorCodes.REFUSED_STREAM)
            case events.WindowUpdated() if stream:
                stream.on_window()
            case events.WindowUpdated(stream_id=0) | events.RemoteSettingsChanged():
                self._open_windows()

    def _handled(self) -> None:
        pass

    def _open_windows(self) -> None:
        for stream in tuple(self.streams.values()):
            stream.on_window()

    def on_idle(self) -> None:
        if self.is_ending and not self._is_reading:
            self.link.finish()

    def on_drained(self) -> None:
        self.link.resume()
        self._open_windows()

    def break_off(self) -> None:
        self._is_reading = False
        self.flush()  # the library's GOAWAY says why
        self.link.finish()
        self.on_closed()

    def on_eof(self) -> None:
        self.link.close()

    def on_closed(self) -> None:
        self.is_ending = True
        streams, self.streams = self.streams, {}
        for stream in streams.values():
            stream.on_reset(is_unread=False)


class _Request(Exchange):
    __slots__ = "_count", "flow", "heard_at"

    def __init__(self, connection: ClientConnection, id_: int) -> None:
        super().__init__(connection.client, "2")
        self.flow = _Flow(connection, id_)
        self.heard_at, self._count = monotonic(), 0

    @property
    def is_full(self) -> bool:
        return self.flow.is_full

    def begin(self, status: int, fields: Fields, length: int, data: bytes, *, is_end: bool) -> None:
        self.has_begun, self.status = True, status
        head = [(b":status", b"%d" % status), *fields]
        if length >= 0 and status != 204:
            head.append((b"content-length", b"%d" % length))
        data = data if self.has_answer_body(status) else b""
        with suppress(H2Error):  # the client has reset it, and that event follows
            self.flow.connection.protocol.send_headers(self.flow.id, head, is_end and not data)
        self.sent_bytes = len(data)
        self.flow.send(data, [] if is_end and data else None)
        if is_end:
            self._finish()

    def send(self, data: bytes) -> None:
        if self.has_answer_body(self.status):
            self.sent_bytes += len(data)
            self.flow.send(data)

    def end(self, trailers: Fields) -> None:
        self.flow.send(b"", trailers)
        self._finish()

    def _finish(self) -> None:
        self.conclude()
        if not self.flow.unsent:
            self.flow.close(ErrorCodes.NO_ERROR)  # which stops an upload that is no longer wanted

    def abort(self) -> None:
        self.conclude()
        self.flow.close(ErrorCodes.INTERNAL_ERROR)

    def pause(self) -> None:
        self.flow.is_paused = True

    def resume(self) -> None:
        self.heard_at = monotonic()
        self.flow.resume()

    def on_piece(self, data: bytes) -> None:
        self.heard_at, self._count = monotonic(), self._count + len(data)
        if 0 <= self.length < self._count:
            self.fail(ErrorCodes.PROTOCOL_ERROR)
        else:
            self.received(data)

    def on_ended(self) -> None:
        # A task that speaks HTTP/1.1 would take the next request for the rest of a short body.
        if self.length >= 0 and self.length != self._count:
            self.fail(ErrorCodes.PROTOCOL_ERROR)
        else:
            self.received_all()

    def on_window(self) -> None:
        if self.flow.send(b""):
            if self.is_over:
                self._finish()
            elif self.reader is not None:
                self.reader.on_client_drained()

    def on_reset(self, *, is_unread: bool) -> None:
        self.gone()

    def fail(self, code: ErrorCodes) -> None:
        self.flow.close(code)
        self.gone()


class ClientConnection(_Connection[_Request]):
    """Hands each request to *handle*."""

    def __init__(self, link: Link, client: Client, handle: Callable[[Exchange], None]) -> None:
        super().__init__(link, is_client=False)
        self.client, self._hand_over = client, handle
        self._new: list[_Request] = []
        self._cancels, self._cancelled_at = 0.0, 0.0

    @property
    def is_idle(self) -> bool:
        return not self.streams

    def end(self) -> None:
        """Take no further request."""
        if not self.is_ending:
            self.is_ending = True
            self.flush()
            last = self.protocol.highest_inbound_stream_id
            self.link.write(GoAwayFrame(last_stream_id=last).serialize())
        if not self.streams:
            self.link.finish()

    def _handle(self, event: events.Event) -> None:
        if isinstance(event, events.RequestReceived):
            self._open(event)
            return
        if isinstance(event, events.StreamReset):
            now = monotonic()
            forgiven = (now - self._cancelled_at) * CANCELS_A_SECOND
            self._cancels, self._cancelled_at = max(0.0, self._cancels - forgiven) + 1, now
        super()._handle(event)

    def _open(self, event: events.RequestReceived) -> None:
        request = self.streams[event.stream_id] = _Request(self, event.stream_id)
        self.link.deadline = min(self.link.deadline, monotonic() + limits.BODY_SECONDS)
        if self.is_ending:
            request.fail(ErrorCodes.REFUSED_STREAM)
            return
        own, request.fields = _split(event.headers) or ({}, [])
        request.method, request.target = own.get(b":method", b""), own.get(b":path", b"")
        request.authority = own.get(b":authority") or own.get(b"host", b"")
        request.length = _length_in(own)
        if event.stream_ended is not None and request.length == STREAMED:
            request.length = NO_BODY if request.method in (b"GET", b"HEAD") else 0
        is_valid = _is_token(request.method) and _is_path(request.target)
        if not (is_valid and is_authority(request.authority)) or request.method == b"CONNECT":
            request.refuse(400, "the request is malformed")
        elif len(request.fields) > FIELDS_MAX:
            request.refuse(431, f"the request has more than {FIELDS_MAX} header fields")
        else:
            self._new.append(request)
            if own.get(b"expect", b"").lower() == b"100-continue":
                with suppress(H2Error):
                    self.protocol.send_headers(event.stream_id, [(b":status", b"100")])

    def _handled(self) -> None:
        """Requests are handed over only now, with their bodies and without the cancelled ones."""
        new, self._new = self._new, []
        if self._cancels > CANCELS_MAX:
            self.protocol.close_connection(ErrorCodes.ENHANCE_YOUR_CALM)
            self.break_off()
        for request in new:
            if not request.is_over:
                self._hand_over(request)

    def on_idle(self) -> None:
        self.link.deadline = monotonic() + limits.IDLE_SECONDS
        super().on_idle()

    def on_timeout(self) -> None:
        if not self.streams:
            self.end()
            return
        now = monotonic()
        self.link.deadline = now + min(limits.BODY_SECONDS, SEND_SECONDS) / 4
        for request in tuple(self.streams.values()):
            flow = request.flow
            # Once it is answered, a call may be silent for long, as streams of gRPC are.
            is_awaited = not (request.is_received or request.has_begun or flow.is_paused)
            if (flow.unsent and now > flow.sent_at + SEND_SECONDS) or (
                is_awaited and now > request.heard_at + limits.BODY_SECONDS
            ):
                request.fail(ErrorCodes.CANCEL)


class _Call:
    __slots__ = "_caller", "_is_reused", "flow", "trailers"

    def __init__(self, connection: TaskConnection, id_: int, caller: Caller) -> None:
        self.flow = _Flow(connection, id_)
        self.trailers: Fields = []
        self._caller: Caller | None = caller
        self._is_reused = id_ > 1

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
        self.flow.close(ErrorCodes.CANCEL)

    def on_head(self, event: events.ResponseReceived) -> None:
        own, fields = _split(event.headers) or ({}, [])
        status, self._is_reused = own.get(b":status", b""), False
        if not (len(status) == 3 and status.isdigit() and status >= b"200"):
            self.flow.close(ErrorCodes.PROTOCOL_ERROR)
            self.on_reset(is_unread=False)
        elif (caller := self._caller) is not None:
            # gRPC's refusals are a head that ends the stream, and must stay one.
            if is_end := event.stream_ended is not None:
                self.cancel()
            caller.on_head(int(status), fields, _length_in(own), b"", is_end)

    def on_piece(self, data: bytes) -> None:
        if self._caller is not None:
            self._caller.on_data(data)

    def on_ended(self) -> None:
        if (caller := self._caller) is not None:
            self.cancel()
            caller.on_end(self.trailers)

    def on_window(self) -> None:
        if self.flow.send(b"") and self._caller is not None:
            self._caller.on_task_drained()

    def on_reset(self, *, is_unread: bool) -> None:
        caller, self._caller = self._caller, None
        if caller is not None:
            reason = "it has reset the stream, or does not speak HTTP/2 without TLS"
            caller.on_failed(reason, is_unread=is_unread, is_stale=self._is_reused)


class TaskConnection(_Connection[_Call]):
    """Carries many calls at once."""

    def __init__(self, loop: Loop, sock: socket.socket) -> None:
        super().__init__(Link(loop, sock, self), is_client=True)
        self.on_idle()

    @property
    def has_room(self) -> bool:
        most = min(STREAMS_MAX, self.protocol.remote_settings.max_concurrent_streams)
        is_worn = self.protocol.highest_outbound_stream_id > 1 << 30
        return not (self.is_ending or is_worn) and len(self.streams) < most

    def start(
        self, caller: Caller, request: Exchange, target: bytes, fields: Fields, body: bytes
    ) -> _Call:
        """As http1.TaskConnection.start()."""
        id_ = self.protocol.get_next_available_stream_id()
        call = self.streams[id_] = _Call(self, id_, caller)
        self.link.deadline = math.inf
        head = [
            (b":method", request.method),
            (b":scheme", b"http"),
            (b":authority", request.authority),
            (b":path", target),
            (b"te", b"trailers"),
            *fields,
        ]
        if request.length >= 0:
            head.append((b"content-length", b"%d" % request.length))
        self.protocol.send_headers(id_, head, end_stream=request.is_received and not body)
        call.flow.send(body, [] if request.is_received and body else None)
        return call

    def end(self) -> None:
        """Close once the calls under way have ended."""
        self.is_ending = True
        if not self.streams:
            self.link.close()

    def _handle(self, event: events.Event) -> None:
        call = self.streams.get(getattr(event, "stream_id", 0))
        match event:
            case events.ResponseReceived() if call:
                call.on_head(event)
            case events.TrailersReceived() if call:
                call.trailers = (_split(event.headers) or ({}, []))[1]
            case events.ConnectionTerminated(last_stream_id=last):
                self.is_ending = True
                for unread in [one for id_, one in self.streams.items() if id_ > (last or 0)]:
                    unread.flow.close(ErrorCodes.CANCEL)
                    unread.on_reset(is_unread=True)
            case _:
                super()._handle(event)

    def on_idle(self) -> None:
        self.link.deadline = monotonic() + KEPT_SECONDS
        super().on_idle()

    def on_timeout(self) -> None:
        self.end()
