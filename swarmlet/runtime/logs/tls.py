"""TLS for a log that is sent to a server.

Imported when a container asks for it: its library takes two megabytes of the zygote.
"""

from __future__ import annotations

import os
import select
import socket
import ssl
from collections.abc import Mapping
from contextlib import suppress

from swarmlet.files.tlskeys import default_context


class SecureSocket(ssl.SSLSocket):
    """Raises BlockingIOError where it has to wait, as a socket without TLS does."""

    _alert = ""

    def greet(self) -> int:
        """Go on with the handshake; return the event that it waits for, 0 when it is done."""
        try:
            self.do_handshake()
        except ssl.SSLWantReadError:
            return select.EPOLLIN
        except ssl.SSLWantWriteError:
            return select.EPOLLOUT
        return 0

    def recv(self, buflen: int = 1024, flags: int = 0) -> bytes:
        """With the rest of a record that is longer: epoll would not tell of that."""
        try:
            data = super().recv(buflen, flags)
        except ssl.SSLWantReadError, ssl.SSLWantWriteError:
            raise BlockingIOError from None
        except ssl.SSLError as failure:
            self._note(failure)
            raise
        return data + super().recv(self.pending()) if self.pending() else data

    def send(self, data: bytes, flags: int = 0) -> int:  # type: ignore[override]
        try:
            return super().send(data, flags)
        except ssl.SSLWantReadError, ssl.SSLWantWriteError:
            raise BlockingIOError from None

    def send_eof(self) -> None:
        """Say TLS's farewell, without which a server logs errors (RFC 5425, 4.4)."""
        try:
            self.unwrap()
        except ssl.SSLError as failure:  # mostly that the server's farewell is yet to come
            self._note(failure)
        socket.socket.shutdown(self, socket.SHUT_WR)  # that of SSLSocket stops decrypting

    def read_alert(self) -> str:
        """Return why the server has ended the connection; "" if it has not said so.

        In TLS 1.3 a client hears only after its handshake that its certificate is refused.
        """
        with suppress(OSError):
            self.recv()
        return self._alert

    def _note(self, failure: ssl.SSLError) -> None:
        if alert := (failure.reason or "").partition("_ALERT_")[2]:
            self._alert = alert.lower().replace("_", " ")


class Security:
    """How connections to one server are secured.

    *options* name files: `ca`, `certificate`, `key`. `name` is the server's, for its certificate,
    and `unverified` accepts any. Raises OSError for a file that cannot be used.
    """

    def __init__(self, options: Mapping[str, str]) -> None:
        self._name = options["name"]
        for name in {"ca", "certificate", "key"} & set(options):
            try:
                open(options[name]).close()
            except OSError as failure:  # ssl would not say which file it is
                text = f"the log driver cannot read its {name} file: {failure.strerror}"
                raise OSError(failure.errno, text) from None
        self._context = default_context(options.get("ca"))
        self._context.sslsocket_class = SecureSocket
        if "unverified" in options:
            self._context.check_hostname = False
            self._context.verify_mode = ssl.CERT_NONE
        if "certificate" in options:
            self._context.load_cert_chain(options["certificate"], options.get("key"))

    def wrap(self, connected: socket.socket) -> SecureSocket:
        """Return *connected*, which does not block, with TLS: `greet` comes next."""
        if code := connected.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
            raise OSError(code, os.strerror(code))  # ssl would take the socket and leave it open
        made = self._context.wrap_socket(
            connected, server_hostname=self._name, do_handshake_on_connect=False
        )
        assert isinstance(made, SecureSocket)
        return made
