"""SPDY/3.1 as far as Kubernetes' clients use it to carry streams (draft-mbelshe-httpbis-spdy-00).

Pure. The client opens streams, whose headers say what they are for; data goes both ways, and each
end of a stream is closed by its last frame. There is no flow control: these clients have none.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Mapping

from swarmlet.util.records import dataclass

#: Types of control frames.
SYN_STREAM, SYN_REPLY, RST_STREAM, SETTINGS, PING, GOAWAY, WINDOW_UPDATE = 1, 2, 3, 4, 6, 7, 9
FLAG_FIN = 1
FRAME_BYTES_MAX, HEADERS_BYTES_MAX, STREAMS_MAX = 4 << 20, 64 * 1024, 1000
_HEAD, _NUMBER = struct.Struct(">II"), struct.Struct(">I")
_CONTROL = 1 << 31

_NAMES = [
    "options",
    "head",
    "post",
    "put",
    "delete",
    "trace",
    "accept",
    "accept-charset",
    "accept-encoding",
    "accept-language",
    "accept-ranges",
    "age",
    "allow",
    "authorization",
    "cache-control",
    "connection",
    "content-base",
    "content-encoding",
    "content-language",
    "content-length",
    "content-location",
    "content-md5",
    "content-range",
    "content-type",
    "date",
    "etag",
    "expect",
    "expires",
    "from",
    "host",
    "if-match",
    "if-modified-since",
    "if-none-match",
    "if-range",
    "if-unmodified-since",
    "last-modified",
    "location",
    "max-forwards",
    "pragma",
    "proxy-authenticate",
    "proxy-authorization",
    "range",
    "referer",
    "retry-after",
    "server",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
    "user-agent",
    "vary",
    "via",
    "warning",
    "www-authenticate",
    "method",
    "get",
    "status",
]
_VALUES = ("200 OK", "version", "HTTP/1.1", "url", "public", "set-cookie", "keep-alive", "origin")
_REST = (
    b"100101201202205206300302303304305306307402405406407408409410411412413414415416417502504505"
    b"203 Non-Authoritative Information204 No Content301 Moved Permanently400 Bad Request401 Una"
    b"uthorized403 Forbidden404 Not Found500 Internal Server Error501 Not Implemented503 Service"
    b" UnavailableJan Feb Mar Apr May Jun Jul Aug Sept Oct Nov Dec 00:00:00 Mon, Tue, Wed, Thu, "
    b"Fri, Sat, Sun, GMTchunked,text/html,image/png,image/jpg,image/gif,application/xml,applicat"
    b"ion/xhtml+xml,text/plain,text/javascript,publicprivatemax-age=gzip,deflate,sdchcharset=utf"
    b"-8charset=iso-8859-1,utf-,*,enq=0."
)
#: What headers are compressed with (2.6.10.1).
DICTIONARY = (
    b"".join(_NUMBER.pack(len(word)) + word.encode() for word in (*_NAMES, *_VALUES)) + _REST
)


class BadFrame(Exception):
    """What came is not SPDY, or more than a client of this kind sends."""


@dataclass(frozen=True, slots=True)
class Opened:
    """The client has opened a stream."""

    stream: int
    headers: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class Data:
    stream: int
    data: bytes
    is_last: bool


@dataclass(frozen=True, slots=True)
class Reset:
    """The client wants no more of a stream, in either direction."""

    stream: int


class Session:
    """The server's side of a connection, or with *is_client* the other one: bytes in and out."""

    def __init__(self, *, is_client: bool = False) -> None:
        self._buffer = bytearray()
        self._inflate = zlib.decompressobj(zdict=DICTIONARY)
        self._deflate = zlib.compressobj(zdict=DICTIONARY)
        self._next = 1 if is_client else 2
        self._open_ends: dict[int, int] = {}  # of each stream: 2, and 1 when one side has ended
        self._out = bytearray()

    def take_out(self) -> bytes:
        """Return what is to be sent."""
        data, self._out = bytes(self._out), bytearray()
        return data

    def feed(self, data: bytes) -> list[Opened | Data | Reset]:
        """Return what the other side has done. Raises BadFrame."""
        self._buffer += data
        found: list[Opened | Data | Reset] = []
        while len(self._buffer) >= _HEAD.size:
            first, second = _HEAD.unpack_from(self._buffer)
            flags, size = second >> 24, second & 0xFFFFFF
            if size > FRAME_BYTES_MAX:
                raise BadFrame(f"a frame of {size} bytes")
            end = _HEAD.size + size
            if len(self._buffer) < end:
                break
            payload = bytes(self._buffer[_HEAD.size : end])
            del self._buffer[:end]
            if first & _CONTROL:
                found += self._control(first & 0xFFFF, flags, payload)
            else:
                found.append(Data(first, payload, bool(flags & FLAG_FIN)))
                self._end(first, flags)
        return found

    def _control(self, kind: int, flags: int, payload: bytes) -> list[Opened | Data | Reset]:
        if kind in (SYN_STREAM, SYN_REPLY, RST_STREAM) and len(payload) < 4:
            raise BadFrame("a frame is too short")
        if kind == SYN_STREAM:
            stream = _NUMBER.unpack_from(payload)[0] & ~_CONTROL
            headers = self._read_headers(payload[10:])
            self._open_ends[stream] = 2
            if len(self._open_ends) > STREAMS_MAX:
                raise BadFrame(f"more than {STREAMS_MAX} streams")
            self._end(stream, flags)
            self._send(SYN_REPLY, _NUMBER.pack(stream) + self._write_headers({}))
            ended = [Data(stream, b"", True)] if flags & FLAG_FIN else []
            return [Opened(stream, headers), *ended]
        if kind == SYN_REPLY:
            self._read_headers(payload[4:])
        elif kind == RST_STREAM:
            stream = _NUMBER.unpack_from(payload)[0]
            self._open_ends.pop(stream, None)
            return [Reset(stream)]
        elif kind == PING:
            self._send(PING, payload)
        return []

    def open(self, headers: Mapping[str, str]) -> int:
        stream, self._next = self._next, self._next + 2
        self._send(SYN_STREAM, struct.pack(">IIH", stream, 0, 0) + self._write_headers(headers))
        return stream

    def send(self, stream: int, data: bytes, *, is_last: bool = False) -> None:
        flags = FLAG_FIN if is_last else 0
        self._out += _HEAD.pack(stream, flags << 24 | len(data)) + data
        self._end(stream, flags)

    def _end(self, stream: int, flags: int) -> None:
        if flags & FLAG_FIN and stream in self._open_ends:
            self._open_ends[stream] -= 1
            if not self._open_ends[stream]:
                del self._open_ends[stream]

    def _send(self, kind: int, payload: bytes) -> None:
        self._out += _HEAD.pack(_CONTROL | 3 << 16 | kind, len(payload)) + payload

    def _read_headers(self, data: bytes) -> dict[str, str]:
        try:
            text = self._inflate.decompress(data, HEADERS_BYTES_MAX)
            (count,) = _NUMBER.unpack_from(text)
            place, words = 4, []
            for _ in range(2 * count):
                (size,) = _NUMBER.unpack_from(text, place)
                words.append(text[place + 4 : place + 4 + size].decode())
                place += 4 + size
        except (zlib.error, struct.error, UnicodeDecodeError) as exc:
            raise BadFrame(f"headers cannot be read: {exc}") from None
        return dict(zip(map(str.lower, words[::2]), words[1::2], strict=True))

    def _write_headers(self, headers: Mapping[str, str]) -> bytes:
        words = [word.encode() for pair in headers.items() for word in pair]
        text = _NUMBER.pack(len(headers)) + b"".join(_NUMBER.pack(len(w)) + w for w in words)
        return self._deflate.compress(text) + self._deflate.flush(zlib.Z_SYNC_FLUSH)
