"""A WebSocket (RFC 6455) as a bare stream: how a browser attaches to a container."""

from __future__ import annotations

import base64
import codecs
import hashlib

import trio

from swarmlet.http.exchange import ApiError, Headers, RawStream, Request

_MAGIC = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
_TEXT, _BINARY, _CLOSE, _PING, _PONG = 1, 2, 8, 9, 10  # 0: the rest of a message
#: The status of an end that was meant: 1000 (7.4.1). Some clients take one without it for a fault.
_NORMAL = (1000).to_bytes(2, "big")
#: The size of one message; clients send what is typed.
MESSAGE_BYTES_MAX = 1 << 20


def accept(request: Request) -> Headers:
    """The headers that agree to *request*. Raises ApiError."""
    key = request.headers.get("sec-websocket-key")
    if request.headers.get("upgrade", "").lower() != "websocket" or key is None:
        raise ApiError(400, "this call is for a WebSocket: the headers of one are missing")
    digest = hashlib.sha1(key.encode("latin-1") + _MAGIC, usedforsecurity=False).digest()
    return (("Sec-WebSocket-Accept", base64.b64encode(digest).decode()),)


class WebSocketStream(RawStream):
    """What the client sends, without its frames; each piece that is sent is a message."""

    def __init__(self, raw: RawStream, *, as_text: bool = False) -> None:
        super().__init__(raw)
        # A browser hangs up on text that is not UTF-8, such as half a character (8.1).
        self._text = codecs.getincrementaldecoder("utf-8")("replace") if as_text else None
        self._buffer = bytearray()
        self._message = bytearray()  # of which a frame may have only a part (5.4)
        self._sending = trio.Lock()
        self._is_closed = False  # by the client

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        """The next message; b"" when the client has closed, or breaks the protocol."""
        while True:
            frame = self._next_frame()
            if frame is None:
                data = await self._stream.receive_some()
                if not data or len(self._buffer) > MESSAGE_BYTES_MAX:
                    return b""
                self._buffer += data
                continue
            kind, payload, is_whole = frame
            if kind <= _BINARY:
                self._message += payload
                if len(self._message) > MESSAGE_BYTES_MAX:
                    return b""
                if is_whole and self._message:
                    message, self._message = bytes(self._message), bytearray()
                    return message
            elif kind == _CLOSE:
                self._is_closed = True
                await self._send(_CLOSE, payload)  # the client waits for it
                return b""
            elif kind == _PING:
                await self._send(_PONG, payload)

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        if self._text is None:
            await self._send(_BINARY, bytes(data))
        else:
            await self._send(_TEXT, self._text.decode(bytes(data)).encode())

    async def send_eof(self) -> None:
        if not self._is_closed:
            await self._send(_CLOSE, _NORMAL)

    async def wait_hung_up(self) -> None:
        """Drops what the client types meanwhile, to answer its pings and its close."""
        while not self._is_closed and await self.receive_some():
            pass
        if not self._is_closed:
            await super().wait_hung_up()

    async def _send(self, kind: int, data: bytes) -> None:
        size = len(data)
        if size < 126:
            head = bytes([0x80 | kind, size])
        elif size < 1 << 16:
            head = bytes([0x80 | kind, 126]) + size.to_bytes(2, "big")
        else:
            head = bytes([0x80 | kind, 127]) + size.to_bytes(8, "big")
        async with self._sending:
            await self._stream.send_all(head + data)

    def _next_frame(self) -> tuple[int, bytes, bool] | None:
        """Cut the first frame, which is masked, out of the buffer; None while it is not there.

        Return its kind, what is in it, and whether a message ends with it.
        """
        buffer = self._buffer
        if len(buffer) < 2:
            return None
        size, start = buffer[1] & 0x7F, 2
        if size >= 126:
            start += 2 if size == 126 else 8
            size = int.from_bytes(buffer[2:start], "big")
        mask = bytes(buffer[start : start + 4]) if buffer[1] & 0x80 else bytes(4)
        start += 4 if buffer[1] & 0x80 else 0
        if len(buffer) < start + size:
            return None
        kind, is_last = buffer[0] & 0x0F, bool(buffer[0] & 0x80)
        payload = bytes(buffer[start : start + size])
        del buffer[: start + size]
        key = int.from_bytes((mask * (size // 4 + 1))[:size], "big")
        return kind, (int.from_bytes(payload, "big") ^ key).to_bytes(size, "big"), is_last
