"""TLS to a task, as a socket that a Link reads and writes like any other.

The task's certificate is not verified. Such programs have self-signed ones, no CA signs for a
task's address, and the daemon has already said which task is at that address.
"""

from __future__ import annotations

import socket
import ssl
from collections.abc import Buffer
from functools import cache


class _TlsSocket(ssl.SSLSocket):
    """OpenSSL reads one record at a time, so epoll sees all that has not been read."""

    def recv(self, buflen: int = 1024, flags: int = 0) -> bytes:
        try:
            return super().recv(buflen, flags)
        except ssl.SSLWantReadError, ssl.SSLWantWriteError:
            raise BlockingIOError from None

    def send(self, data: Buffer, flags: int = 0) -> int:
        try:
            return super().send(data, flags)
        except ssl.SSLWantReadError, ssl.SSLWantWriteError:
            raise BlockingIOError from None

    def shutdown(self, how: int) -> None:
        """The base class would stop decrypting what still arrives."""
        socket.socket.shutdown(self, how)


@cache
def _context(protocol: str) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.sslsocket_class = _TlsSocket
    context.set_alpn_protocols([protocol])
    return context


def wrap(sock: socket.socket, server_name: str, protocol: str) -> ssl.SSLSocket:
    """Take over the connected *sock*. The caller does the handshake. Raises OSError."""
    return _context(protocol).wrap_socket(
        sock, server_hostname=server_name or None, do_handshake_on_connect=False
    )
