"""The ways to a daemon on another machine.

A transport gives out plain local sockets whose other end leads to that daemon. So the client, and
all commands with their streams and half-closes, work as they do with the daemon's own socket.
"""

from __future__ import annotations

import math
import os
import socket
import threading
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from io import BufferedReader
from itertools import takewhile
from typing import TYPE_CHECKING
lazy import tempfile

from swarmlet.client.plainhttp import PIECE_BYTES
from swarmlet.client.sync import ClientError
lazy from swarmlet.client.https import HttpsTransport
lazy from swarmlet.client.ssh import SshTransport

if TYPE_CHECKING:
    from swarmlet.client.sync import Transport


def transport_for(host: str, credentials: Mapping[str, str]) -> Transport | None:
    """None for a local socket. Raises ClientError.

    *credentials* may have a Token, and a CA or a Fingerprint.
    """
    if host.startswith("ssh://"):
        return SshTransport(host)
    return HttpsTransport(host, credentials) if host.startswith("https://") else None


@contextmanager
def local_socket(transport: Transport) -> Iterator[str]:
    """Yield the path of a private socket that leads through *transport*, for another program."""

    def accept() -> None:
        with suppress(OSError):  # the listener is closed
            while True:
                threading.Thread(target=serve, args=(listener.accept()[0],), daemon=True).start()

    def serve(near: socket.socket) -> None:
        with near, suppress(ClientError, OSError), closing(transport.connect()) as far:
            arguments = near.makefile("rb"), far, transport.headers
            threading.Thread(target=_send_requests, args=arguments, daemon=True).start()
            try:
                while data := far.recv(PIECE_BYTES):
                    near.sendall(data)
            finally:
                near.shutdown(socket.SHUT_RDWR)  # which also ends that thread

    with tempfile.TemporaryDirectory() as folder, socket.socket(socket.AF_UNIX) as listener:
        listener.bind(path := os.path.join(folder, "api.sock"))
        listener.listen()
        threading.Thread(target=accept, daemon=True).start()
        yield path


def _send_requests(
    source: BufferedReader, sink: socket.SocketType, headers: Mapping[str, str]
) -> None:
    """Copy requests, and set *headers* in each. After an upgrade, copy whatever comes."""
    added = "".join(f"{name}: {value}\r\n" for name, value in headers.items()).encode()
    replaced = tuple(f"{name.lower()}:".encode() for name in headers)

    def copy(size: float) -> None:
        while size and (data := source.read1(int(min(size, PIECE_BYTES)))):
            sink.sendall(data)
            size -= len(data)

    with source, suppress(OSError, ValueError):
        while first := source.readline():
            lines = [
                one
                for one in takewhile(bytes.strip, source)
                if not one.lower().startswith(replaced)
            ]
            sink.sendall(b"".join([first, added, *lines, b"\r\n"]))
            fields = dict(line.lower().partition(b":")[::2] for line in lines)
            if b"upgrade" in fields:
                copy(math.inf)
            elif b"transfer-encoding" in fields:
                size = 1
                while size:  # the last chunk is empty
                    sink.sendall(line := source.readline())
                    copy((size := int(line, 16)) + len(b"\r\n"))
            else:
                copy(int(fields.get(b"content-length", 0)))
    with suppress(OSError):
        sink.shutdown(socket.SHUT_WR)
