"""One HTTP/2 connection with the calls on it. A Trio shell around h2."""

from __future__ import annotations

import enum
import logging
import struct
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Protocol
from urllib.parse import quote, unquote

import trio
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.events import (
    ConnectionTerminated,
    DataReceived,
    Event,
    RequestReceived,
    ResponseReceived,
    StreamEnded,
    StreamReset,
    TrailersReceived,
)
from h2.exceptions import ProtocolError, StreamClosedError
from h2.settings import SettingCodes

from swarmlet.streams.writer import SharedWriter
from swarmlet.util.waiting import Notifier, leaf_of

logger = logging.getLogger(__name__)

RECEIVE_BYTES = 64 * 1024
#: Bytes that a call, and a connection, may have waiting here.
WINDOW_BYTES, CONNECTION_BYTES = 256 * 1024, 4 << 20
#: Of one message: a context's file comes in pieces of 32 KiB.
MESSAGE_BYTES_MAX = 16 << 20
CALLS_MAX = 1000
#: Whether a message is compressed, and its length (gRPC over HTTP2, "Length-Prefixed-Message").
PREFIX = struct.Struct("!BI")
#: Seconds to tell the other side that a call is given up.
RESET_SECONDS = 1.0
#: How a connection, or a call on it, ends in the world.
GONE = (trio.BrokenResourceError, trio.ClosedResourceError, ProtocolError)

Metadata = Mapping[str, str]
Pairs = Sequence[tuple[str, str]]  # a name may be there more than once


class Code(enum.IntEnum):
    """The statuses that are said or looked for here."""

    OK = 0
    CANCELLED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    ALREADY_EXISTS = 6
    FAILED_PRECONDITION = 9
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14


class Status(Exception):
    """How a call ended that did not end well."""

    def __init__(self, code: int, text: str) -> None:
        super().__init__(text)
        self.code = code


class ByteStream(Protocol):
    async def receive_some(self, bytes_max: int, /) -> bytes | bytearray: ...

    async def send_all(self, data: bytes, /) -> None: ...


class Call:
    """One call: messages in both directions, and an end."""

    def __init__(self, connection: Connection, number: int, path: str, metadata: Metadata) -> None:
        self._connection = connection
        self.number = number
        self.path = path
        self.metadata = metadata
        self._pieces: deque[tuple[bytes, int]] = deque()
        self._buffer = b""
        self._has_ended = False
        self._changed = Notifier()
        self.end: Metadata = {}  # what the other side said at its end
        self._scope = trio.CancelScope()  # of a server's handler
        self._sending = trio.Lock()  # a message goes in pieces

    async def receive(self) -> bytes | None:
        """Return the next message, None when there are no more. Raises Status."""
        while True:
            if len(self._buffer) >= PREFIX.size:
                compressed, size = PREFIX.unpack_from(self._buffer)
                if compressed or size > MESSAGE_BYTES_MAX:
                    raise Status(Code.UNIMPLEMENTED, "a message is compressed or too long")
                if len(self._buffer) >= PREFIX.size + size:
                    message = self._buffer[PREFIX.size : PREFIX.size + size]
                    self._buffer = self._buffer[PREFIX.size + size :]
                    return message
            if self._pieces:
                data, counted = self._pieces.popleft()
                self._buffer += data
                await self._connection.give_room(self.number, counted)
            elif self._has_ended:
                self._check_end()
                return None
            else:
                await self._changed.wait()

    def _check_end(self) -> None:
        code = int(self.end.get("grpc-status", Code.OK))
        if code != Code.OK:
            raise Status(code, unquote(self.end.get("grpc-message", "")))

    async def send(self, message: bytes, *, is_last: bool = False) -> None:
        """Send a message. A client says which one *is_last*. Raises Status."""
        data = PREFIX.pack(0, len(message)) + message
        try:
            async with self._sending:
                await self._connection.send_data(self.number, data, end=is_last)
        except GONE as exc:
            if not self._has_ended:
                raise Status(Code.UNAVAILABLE, f"the call has broken off: {exc}") from exc
            self._check_end()  # the other side has had enough, which may be well

    # For the connection.

    async def handle(self, handler: Handler) -> None:
        """Run *handler* until it is done, or the client wants it no more. Raises Status."""
        with self._scope:
            await handler(self)
        if self._scope.cancelled_caught:
            raise Status(Code.CANCELLED, "the client has cancelled the call")

    def cancel(self) -> None:
        self._scope.cancel()

    def take(self, data: bytes, counted: int) -> None:
        self._pieces.append((data, counted))
        self._changed.ring()

    def discard(self) -> int:
        """Drop what was not read, and return how much of the window that was."""
        unread = sum(counted for _, counted in self._pieces)
        self._pieces.clear()
        return unread

    def finish(self, end: Metadata) -> None:
        """The other side has ended the call. What it says after that, such as a reset of a stream
        that was half open, changes nothing."""
        if self._has_ended:
            return
        self.end = {**self.end, **end}
        self._has_ended = True
        self._changed.ring()


Handler = Callable[[Call], Awaitable[None]]


class Connection:
    """Use it in `opened()`, or `serve()` it."""

    def __init__(self, stream: ByteStream, *, is_client: bool) -> None:
        self._stream = stream
        self._is_client = is_client
        self._wire = H2Connection(H2Configuration(client_side=is_client, header_encoding="utf-8"))
        self._calls: dict[int, Call] = {}
        self._outlet = SharedWriter(self._wire.data_to_send, stream.send_all)
        self._moved = Notifier()  # windows have grown, or all is over
        self._is_over = False
        self._handler: Handler | None = None
        self._nursery: trio.Nursery | None = None

    async def serve(self, handler: Handler) -> None:
        """Answer calls until the other side goes."""
        self._handler = handler
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            nursery.start_soon(self._outlet.run)
            await self._begin()
            await self._listen()
            nursery.cancel_scope.cancel()

    @asynccontextmanager
    async def opened(self) -> AsyncIterator[None]:
        """Within the block calls can be made."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._outlet.run)
            await self._begin()
            nursery.start_soon(self._listen)
            yield
            nursery.cancel_scope.cancel()

    async def _begin(self) -> None:
        self._wire.initiate_connection()
        self._wire.update_settings(
            {
                SettingCodes.INITIAL_WINDOW_SIZE: WINDOW_BYTES,
                SettingCodes.MAX_CONCURRENT_STREAMS: CALLS_MAX,
            }
        )
        self._wire.increment_flow_control_window(CONNECTION_BYTES)
        with suppress(*GONE):  # _listen() ends it then, as at any later moment
            await self._outlet.flush()

    async def _listen(self) -> None:
        try:
            while data := await self._stream.receive_some(RECEIVE_BYTES):
                for event in self._wire.receive_data(bytes(data)):
                    self._take(event)
                await self._outlet.flush()
        except GONE as exc:
            logger.debug("grpc connection ended reason=%r", exc)
        finally:
            self._is_over = True
            for call in self._calls.values():
                call.finish({"grpc-status": str(int(Code.UNAVAILABLE))})
            self._moved.ring()

    def _take(self, event: Event) -> None:
        match event:
            case RequestReceived():
                headers = {str(name): str(value) for name, value in event.headers or ()}
                assert event.stream_id is not None
                call = Call(self, event.stream_id, headers.get(":path", ""), headers)
                self._calls[event.stream_id] = call
                assert self._nursery is not None
                self._nursery.start_soon(self._answer, call)
            case ResponseReceived() | TrailersReceived():
                if known := self._calls.get(event.stream_id or 0):
                    known.end = {**known.end, **{str(k): str(v) for k, v in event.headers or ()}}
            case DataReceived():
                size = event.flow_controlled_length or 0
                if known := self._calls.get(event.stream_id or 0):
                    known.take(event.data or b"", size)
                elif size:
                    self._wire.acknowledge_received_data(size, event.stream_id or 0)
            case StreamEnded():
                if known := self._calls.get(event.stream_id or 0):
                    known.finish({})
            case StreamReset():
                if known := self._calls.get(event.stream_id or 0):
                    known.finish({"grpc-status": str(int(Code.CANCELLED))})
                    known.cancel()  # also a handler that has read all of the request
            case ConnectionTerminated():
                self._is_over = True
        self._moved.ring()

    async def _answer(self, call: Call) -> None:
        assert self._handler is not None
        code, text = int(Code.OK), ""
        headers = [(":status", "200"), ("content-type", "application/grpc")]
        try:
            with suppress(*GONE):  # the handler is cancelled, or finds it out
                self._wire.send_headers(call.number, headers)
                await self._outlet.flush()
            await call.handle(self._handler)
        except Exception as exc:
            cause = leaf_of(exc)
            if isinstance(cause, Status):
                code, text = cause.code, str(cause)
            else:
                logger.error("grpc call failed path=%s", call.path, exc_info=exc)
                code = int(Code.INTERNAL)
                text = f"{type(cause).__name__} in the daemon: see its log"
        finally:
            self._forget(call)
        end = [("grpc-status", str(code)), ("grpc-message", quote(text, safe=" !'()*,/:;=?@[]"))]
        with suppress(*GONE):
            self._wire.send_headers(call.number, end, end_stream=True)
            await self._outlet.flush()

    def _forget(self, call: Call) -> None:
        """What it has left unread would count against the connection's window for ever."""
        self._calls.pop(call.number, None)
        if unread := call.discard():
            with suppress(ProtocolError):
                self._wire.acknowledge_received_data(unread, call.number)

    @property
    def is_over(self) -> bool:
        return self._is_over

    async def wait_over(self) -> None:
        """Return when the other side has gone."""
        while not self._is_over:
            await self._moved.wait()

    # Calling.

    @asynccontextmanager
    async def call(self, path: str, metadata: Pairs = ()) -> AsyncIterator[Call]:
        """Open a call. Raises Status."""
        if self._is_over:
            raise Status(Code.UNAVAILABLE, "the client has gone")
        number = self._wire.get_next_available_stream_id()
        call = self._calls[number] = Call(self, number, path, dict(metadata))
        headers = [
            (":method", "POST"), (":scheme", "http"), (":path", path), (":authority", "localhost"),
            ("te", "trailers"), ("content-type", "application/grpc"),
        ]  # fmt: skip
        try:
            self._wire.send_headers(number, [*headers, *metadata])
            await self._outlet.flush()
            yield call
        finally:
            self._forget(call)
            if not self._is_over:
                with trio.move_on_after(RESET_SECONDS, shield=True), suppress(*GONE):
                    with suppress(StreamClosedError):  # both sides have ended it
                        self._wire.reset_stream(number, ErrorCodes.CANCEL)
                    await self._outlet.flush()

    async def ask(self, path: str, message: bytes, metadata: Pairs = ()) -> bytes:
        """Call with one message, and return the one that comes back. Raises Status."""
        async with self.call(path, metadata) as call:
            await call.send(message, is_last=True)
            answer = await call.receive()
            if answer is None:
                raise Status(Code.INTERNAL, f"{path} was not answered")
            return answer

    # For calls.

    async def send_data(self, number: int, data: bytes, *, end: bool = False) -> None:
        """Send as much as the other side has room for, and wait for more."""
        while data or end:
            if self._is_over:
                raise trio.BrokenResourceError("the other side has gone")
            window = self._wire.local_flow_control_window(number)
            size = min(len(data), window, self._wire.max_outbound_frame_size)
            if data and not size:
                await self._moved.wait()
                continue
            piece, data = data[:size], data[size:]
            self._wire.send_data(number, piece, end_stream=end and not data)
            await self._outlet.flush()
            end = end and bool(data)

    async def give_room(self, number: int, size: int) -> None:
        if size and not self._is_over:
            try:
                self._wire.acknowledge_received_data(size, number)
            except ProtocolError:
                return  # the call is over
            await self._outlet.flush()
