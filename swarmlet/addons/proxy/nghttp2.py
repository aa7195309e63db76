"""A binding of libnghttp2, which does HTTP/2's frames, HPACK, stream states and flow control.

The callbacks only take notes, as events, so nothing acts from within the library. They find their
session in a global, so all sessions must be used by one thread. Importing raises OSError if the
library is missing.

Two of its checks are off, since they end the whole connection for the fault of one stream: that
of the number of streams, and that of HTTP's own rules (since version 1.67). http2.py does both.
"""

from __future__ import annotations

import ctypes
import struct
from collections.abc import Callable
from ctypes import POINTER, byref, c_char, c_char_p, c_int, c_size_t, c_ssize_t, c_uint32, c_void_p
from enum import IntEnum
from functools import lru_cache
from time import monotonic
from typing import Any

from swarmlet.addons.proxy.exchange import HEAD_BYTES_MAX, Fields
from swarmlet.model.proxies import HTTP2_LIBRARY

#: The kinds of events. Each has a stream's id, a value, and whether the peer has ended the stream.
#: HEADERS: the fields, or None beyond HEAD_BYTES_MAX. DATA: bytes. CLOSED: the error code.
#: SENT: the stream's output is empty.
HEADERS, DATA, CLOSED, SENT, GOAWAY = range(5)
type Event = tuple[int, int, Any, bool]


class Code(IntEnum):
    """RFC 9113, 7."""

    NO_ERROR, PROTOCOL_ERROR, INTERNAL_ERROR = 0, 1, 2
    REFUSED_STREAM, CANCEL, ENHANCE_YOUR_CALM = 7, 8, 11


class Setting(IntEnum):
    ENABLE_PUSH, MAX_CONCURRENT_STREAMS, INITIAL_WINDOW_SIZE = 2, 3, 4
    MAX_HEADER_LIST_SIZE, ENABLE_CONNECT_PROTOCOL = 6, 8


# From nghttp2.h.
_DATA_FRAME, _HEADERS_FRAME, _GOAWAY_FRAME, _END_STREAM = 0, 1, 7, 1
_DEFERRED, _RESET_STREAM, _EOF, _NO_END_STREAM = -508, -521, 1, 2
#: What a field counts beside its name and value (RFC 9113, 6.5.2).
_FIELD_BYTES = 32
_UNLIMITED = (1 << 31) - 1

# It keeps the GIL: to release it and take it again in each callback costs more than the calls do.
_library = ctypes.PyDLL(HTTP2_LIBRARY)


def _function(name: str, *arguments: Any, result: Any = c_int) -> Callable[..., int]:
    """The first argument of each is a pointer."""
    function = _library[f"nghttp2_{name}"]
    function.argtypes, function.restype = (c_void_p, *arguments), result
    return function


_FIELDS, _FLAGS = (c_char_p, c_size_t), ctypes.c_uint8
_new_client = _function("session_client_new2", c_void_p, c_void_p, c_void_p)
_new_server = _function("session_server_new2", c_void_p, c_void_p, c_void_p)
_delete = _function("session_del", result=None)
_receive = _function("session_mem_recv", c_char_p, c_size_t, result=c_ssize_t)
_send = _function("session_mem_send", c_void_p, result=c_ssize_t)
_wants_read = _function("session_want_read")
_resume = _function("session_resume_data", c_int)
_consume_connection = _function("session_consume_connection", c_size_t)
_consume_stream = _function("session_consume_stream", c_int, c_size_t)
_set_window = _function("session_set_local_window_size", _FLAGS, c_int, c_int)
_remote_setting = _function("session_get_remote_settings", c_int, result=c_uint32)
_last_stream = _function("session_get_last_proc_stream_id")
_submit_settings = _function("submit_settings", _FLAGS, *_FIELDS)
_submit_request = _function("submit_request", c_void_p, *_FIELDS, c_void_p, c_void_p)
_submit_response = _function("submit_response", c_int, *_FIELDS, c_void_p)
_submit_headers = _function("submit_headers", _FLAGS, c_int, c_void_p, *_FIELDS, c_void_p)
_submit_trailers = _function("submit_trailer", c_int, *_FIELDS)
_submit_reset = _function("submit_rst_stream", _FLAGS, c_int, c_uint32)
_submit_notice = _function("submit_shutdown_notice")
_submit_goaway = _function("submit_goaway", _FLAGS, c_int, c_uint32, c_void_p, c_size_t)


class Output:
    """What a stream has yet to send."""

    __slots__ = "is_deferred", "sent_at", "trailers", "unsent"

    def __init__(self) -> None:
        self.unsent, self.sent_at = bytearray(), 0.0
        self.trailers: Fields | None = None  # not None: the stream ends behind what is unsent
        self.is_deferred = False  # the library has found it empty, and waits for resume()


class Session:
    """One end of a connection. A call for a stream that is closed has no effect."""

    def __init__(self, settings: dict[Setting, int], window: int, *, is_client: bool) -> None:
        """*window* is the connection's. Its credit is returned as soon as data arrives."""
        self.events: list[Event] = []
        #: Of the streams that are open.
        self.outputs: dict[int, Output] = {}
        #: The block of fields that is being read, and how many bytes it may still have.
        self.fields: Fields = []
        self.room = 0
        self._pointer = c_void_p()
        new = _new_client if is_client else _new_server
        if new(byref(self._pointer), _callbacks, None, _options):
            raise MemoryError
        # The peer is told the limit of streams, but the library is not.
        streams = Setting.MAX_CONCURRENT_STREAMS
        entries = (settings | {streams: _UNLIMITED}).items()
        packed = b"".join(struct.pack("iI", *entry) for entry in entries)
        _submit_settings(self._pointer, 0, packed, len(entries))
        _set_window(self._pointer, 0, 0, window)
        known, told = (struct.pack(">HI", streams, n) for n in (_UNLIMITED, settings[streams]))
        #: To be sent first.
        self.preface = self.data_to_send().replace(known, told, 1)

    def __del__(self, delete: Callable[..., int] = _delete) -> None:
        delete(self._pointer)

    def receive(self, data: bytes) -> bool:
        """Return False if the session must not be used any more, as after a flood."""
        global _active
        _active = self
        return _receive(self._pointer, data, len(data)) >= 0

    def data_to_send(self) -> bytes:
        global _active
        _active, pieces = self, []
        while (count := _send(self._pointer, _piece_address)) > 0:
            pieces.append(_piece[:count])
        if count:
            raise MemoryError  # the only failure that is left, since no callback fails
        return b"".join(pieces)  # type: ignore[arg-type]

    @property
    def is_over(self) -> bool:
        """After an error of the connection, or after GOAWAY and the last stream."""
        return not _wants_read(self._pointer)

    @property
    def peer_streams_max(self) -> int:
        return _remote_setting(self._pointer, Setting.MAX_CONCURRENT_STREAMS)

    def request(self, fields: Fields, *, is_end: bool) -> int:
        """Return the new stream's id."""
        text, array = _pack(fields)  # noqa: RUF059 (the array points into it)
        provider = None if is_end else _provider
        id_ = _submit_request(self._pointer, None, array, len(fields), provider, None)
        if id_ < 0:
            raise MemoryError
        return id_

    def respond(self, id_: int, fields: Fields, *, is_end: bool) -> None:
        text, array = _pack(fields)  # noqa: RUF059
        _submit_response(self._pointer, id_, array, len(fields), None if is_end else _provider)

    def inform(self, id_: int, fields: Fields) -> None:
        """Send an interim answer."""
        text, array = _pack(fields)  # noqa: RUF059
        _submit_headers(self._pointer, 0, id_, None, array, len(fields), None)

    def resume(self, id_: int) -> None:
        _resume(self._pointer, id_)

    def consume(self, id_: int, count: int) -> None:
        """Let the peer send *count* more bytes on the stream."""
        _consume_stream(self._pointer, id_, count)

    def reset(self, id_: int, code: Code) -> None:
        """What the stream has not sent yet is dropped."""
        if self.outputs.pop(id_, None) is not None:
            _submit_reset(self._pointer, 0, id_, code)

    def announce_end(self) -> None:
        """Ask the client for no more streams, but take those on their way (RFC 9113, 6.8)."""
        _submit_notice(self._pointer)

    def go_away(self, code: Code) -> None:
        _submit_goaway(self._pointer, 0, _last_stream(self._pointer), code, None, 0)


@lru_cache(64)
def _packer(count: int) -> Callable[..., bytes]:
    return struct.Struct("PPNNN" * count).pack


def _pack(fields: Fields) -> tuple[bytes, bytes]:
    """Return the text of *fields*, and an array of nghttp2_nv that is valid while the text lives.

    The library copies both, with the names in lower case.
    """
    parts: list[bytes] = []
    for name, value in fields:
        parts += name, value.strip(b" \t")  # HTTP/2 allows no blanks there
    text, numbers, lengths = b"".join(parts), list[int](), map(len, parts)
    at = c_void_p.from_buffer(c_char_p(text)).value or 0
    for name_bytes, value_bytes in zip(lengths, lengths, strict=False):
        numbers += at, at + name_bytes, name_bytes, value_bytes, 0
        at += name_bytes + value_bytes
    return text, _packer(len(fields))(*numbers)


# The callbacks. Each argument costs time, so those at the end that are not used are not declared.

_callback: Callable[..., Callable[[Callable[..., int]], Any]] = ctypes.PYFUNCTYPE
_active: Session
_piece = POINTER(c_char)()
_piece_address = ctypes.addressof(_piece)


class _FrameHead(ctypes.Structure):
    _fields_ = ("length", c_size_t), ("id", c_int), ("kind", _FLAGS), ("flags", _FLAGS)


@_callback(c_int)
def _on_begin_headers() -> int:
    _active.fields, _active.room = [], HEAD_BYTES_MAX
    return 0


@_callback(c_int, c_void_p, c_void_p, c_char_p, c_size_t, c_char_p, c_size_t)
def _on_header(_: int, __: int, name: bytes, name_bytes: int, value: bytes, count: int) -> int:
    count += name_bytes
    room = _active.room = _active.room - count - _FIELD_BYTES
    if room >= 0:
        # ctypes has read both up to a NUL. A field with one gets no name, which is invalid too.
        _active.fields.append((name, value) if len(name) + len(value) == count else (b"", b""))
    # One byte of HPACK can stand for a field of 4 KiB, so the calls must end somewhere.
    return 0 if room > -3 * HEAD_BYTES_MAX else _RESET_STREAM


@_callback(c_int, c_void_p, c_void_p)
def _on_frame_recv(_: int, frame: int) -> int:
    head, session = _FrameHead.from_address(frame), _active
    if (kind := head.kind) == _HEADERS_FRAME:
        fields, session.fields = session.fields if session.room >= 0 else None, []
        session.events.append((HEADERS, head.id, fields, head.flags & _END_STREAM != 0))
    elif kind == _DATA_FRAME and head.flags & _END_STREAM:
        session.events.append((DATA, head.id, b"", True))
    elif kind == _GOAWAY_FRAME:
        session.events.append((GOAWAY, 0, None, False))
    return 0


@_callback(c_int, c_void_p, _FLAGS, c_int, POINTER(c_char), c_size_t)
def _on_data_chunk_recv(pointer: int, _: int, id_: int, data: Any, count: int) -> int:
    _active.events.append((DATA, id_, data[:count], False))
    _consume_connection(pointer, count)
    return 0


@_callback(c_int, c_void_p, c_int, c_uint32)
def _on_stream_close(_: int, id_: int, code: int) -> int:
    _active.outputs.pop(id_, None)
    _active.events.append((CLOSED, id_, code, False))
    return 0


@_callback(c_ssize_t, c_void_p, c_int, c_void_p, c_size_t, POINTER(c_uint32))
def _read(pointer: int, id_: int, buffer: int, size: int, flags: Any) -> int:
    if (output := _active.outputs.get(id_)) is None:
        return _DEFERRED
    unsent, trailers = output.unsent, output.trailers
    if not unsent and trailers is None:
        output.is_deferred = True
        return _DEFERRED
    piece, output.sent_at = unsent.take_bytes(min(size, len(unsent))), monotonic()
    ctypes.memmove(buffer, piece, len(piece))
    if not unsent:
        _active.events.append((SENT, id_, None, False))
        if trailers is not None:
            output.trailers, flags[0] = None, _EOF | _NO_END_STREAM if trailers else _EOF
        if trailers:
            text, array = _pack(trailers)  # noqa: RUF059
            _submit_trailers(pointer, id_, array, len(trailers))
    return len(piece)


#: An nghttp2_data_provider, for all streams.
_provider = (c_void_p * 2)(None, ctypes.cast(_read, c_void_p))
_callbacks, _options = c_void_p(), c_void_p()


def _configure() -> None:
    if _function("session_callbacks_new")(byref(_callbacks)):
        raise MemoryError
    for name, callback in {
        "begin_headers": _on_begin_headers,
        "header": _on_header,
        "frame_recv": _on_frame_recv,
        "data_chunk_recv": _on_data_chunk_recv,
        "stream_close": _on_stream_close,
    }.items():
        _function(f"session_callbacks_set_on_{name}_callback", c_void_p)(_callbacks, callback)
    if _function("option_new")(byref(_options)):
        raise MemoryError
    for name in ("no_auto_window_update", "no_http_messaging", "no_closed_streams"):
        _function(f"option_set_{name}", c_int)(_options, 1)
    # It would drop a larger head without a word. The parsers have limited them already.
    _function("option_set_max_send_header_block_length", c_size_t)(_options, _UNLIMITED)


_configure()
