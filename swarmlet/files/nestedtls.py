"""TLS inside of TLS, as to a server behind an https:// proxy. Sync.

The ssl module wraps descriptors only, so here it works on buffers.
"""

from __future__ import annotations

import io
import socket
import ssl
from collections.abc import Buffer, Callable

RECEIVE_BYTES = 1 << 16


class NestedTls:
    """What http.client needs of a socket. Raises OSError, of which ssl.SSLError is one."""

    def __init__(self, outer: socket.socket, context: ssl.SSLContext, host: str) -> None:
        self._outer = outer
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname=host)
        self._drive(self._tls.do_handshake)

    def sendall(self, data: bytes) -> None:
        self._drive(lambda: self._tls.write(data))

    def recv(self, size: int) -> bytes:
        try:
            return self._drive(lambda: self._tls.read(size))
        except ssl.SSLEOFError:  # HTTP knows itself where a body ends
            return b""

    def makefile(self, mode: str) -> io.BufferedReader:
        """As with a socket, the connection stays until this is closed, too."""
        return io.BufferedReader(_Reader(self, self._outer.makefile("rb", buffering=0)))

    def close(self) -> None:
        self._outer.close()

    def _drive[T](self, step: Callable[[], T]) -> T:
        while True:
            try:
                result = step()
            except ssl.SSLWantReadError:
                self._flush()
                if data := self._outer.recv(RECEIVE_BYTES):
                    self._incoming.write(data)
                else:
                    self._incoming.write_eof()
            else:
                self._flush()
                return result

    def _flush(self) -> None:
        if self._outgoing.pending:
            self._outer.sendall(self._outgoing.read())


class _Reader(io.RawIOBase):
    def __init__(self, connection: NestedTls, hold: io.IOBase) -> None:
        self._connection = connection
        self._hold = hold

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Buffer) -> int:
        view = memoryview(buffer)
        data = self._connection.recv(len(view))
        view[: len(data)] = data
        return len(data)

    def close(self) -> None:
        self._hold.close()
        super().close()
