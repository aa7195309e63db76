"""A connection over which a log is sent: made again when it ends, and never waited for.

Stdlib only and sync: the zygote writes with it. What a server has not taken waits, up to a bound;
what comes after that is lost, and the container goes on. A message with a receipt waits until the
server has sent that back, and is sent once more if the connection ends before.
"""

from __future__ import annotations

import errno
import os
import select
import socket
import time
from collections import deque

TYPE_CHECKING = False
if TYPE_CHECKING:
    from swarmlet.runtime.logtls import SecureSocket, Security
    from swarmlet.runtime.pump import Poller

#: As the fluentd driver's usual fluentd-buffer-limit.
WAITING_BYTES_MAX = 1 << 20
#: Bytes of answers that are kept to look for a receipt in.
HEARD_BYTES_MAX = 4096
#: Seconds between two tries to connect, and for what waits when the log has ended.
RETRY_SECONDS, LINGER_SECONDS = 1.0, 10.0


class LogStream:
    def __init__(
        self, poller: Poller, address: tuple[str, int] | str, security: Security | None = None
    ) -> None:
        self._poller = poller
        self._security = security
        self._secured: SecureSocket | None = None
        self._greeting = 0  # the event that the handshake waits for
        self._address = address
        self._socket: socket.socket | None = None
        self._waiting: deque[tuple[bytes, bytes]] = deque()  # messages, each with its receipt
        self._bytes = 0
        self._unconfirmed = 0  # the first so many of them have been sent
        self._sent = 0  # bytes of the next one
        self._heard = b""
        self._next_try = 0.0
        self._ends_at = float("inf")

    def send(self, message: bytes, receipt: bytes = b"") -> None:
        """Raises OSError when the message is lost, since too much waits."""
        if self._bytes + len(message) > WAITING_BYTES_MAX:
            raise OSError(errno.ENOBUFS, os.strerror(errno.ENOBUFS))
        self._waiting.append((message, receipt))
        self._bytes += len(message)
        self._poller.mind(self)
        self.tend(time.monotonic())

    def close(self) -> None:
        """End it when all has been sent, or soon."""
        self._ends_at = time.monotonic() + LINGER_SECONDS
        if not self._waiting:
            self._disconnect()

    @property
    def blocked(self) -> bool:
        """Whether something waits for the server."""
        return bool(self._waiting)

    def tend(self, now: float) -> None:
        """Do what is due by time: connect, or give up."""
        if now > self._ends_at:
            self._waiting.clear()
            self._disconnect()
        elif self._socket is None and now >= self._next_try:
            self._next_try = now + RETRY_SECONDS
            self._connect()
        elif self._socket is not None:
            self._watch()

    def _connect(self) -> None:
        family = socket.AF_UNIX
        if not isinstance(self._address, str):
            family = socket.AF_INET6 if ":" in self._address[0] else socket.AF_INET
        flags = socket.SOCK_STREAM | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK
        self._socket = socket.socket(family, flags)
        self._greeting = select.EPOLLOUT if self._security is not None else 0
        if self._socket.connect_ex(self._address) in (0, errno.EINPROGRESS):
            self._watch()
        else:
            self._disconnect()

    def _watch(self) -> None:
        """Hear when the server can take more, and when it goes away."""
        assert self._socket is not None
        events = select.EPOLLRDHUP | self._greeting
        if self._greeting:
            self._poller.watch(self._socket.fileno(), events, self._on_greeting)
            return
        events |= select.EPOLLOUT if len(self._waiting) > self._unconfirmed else 0
        events |= select.EPOLLIN if self._unconfirmed else 0
        self._poller.watch(self._socket.fileno(), events, self._on_event)

    def _disconnect(self) -> None:
        self._sent = self._unconfirmed = 0  # the next connection begins with a whole message
        self._heard = b""
        if self._socket is not None:
            self._poller.forget(self._socket.fileno())
            self._socket.close()
            self._socket = self._secured = None

    def _on_greeting(self, events: int) -> None:
        assert self._socket is not None
        assert self._security is not None
        try:
            if self._secured is None:
                self._socket = self._secured = self._security.wrap(self._socket)
            self._greeting = self._secured.greet()
        except OSError:
            self._poller.report()
            self._disconnect()
        else:
            self._watch()

    def _on_event(self, events: int) -> None:
        assert self._socket is not None
        try:
            if events & select.EPOLLIN:
                self._hear(self._socket.recv(HEARD_BYTES_MAX))
            if events & (select.EPOLLERR | select.EPOLLHUP | select.EPOLLRDHUP):
                self._disconnect()
                return
            while len(self._waiting) > self._unconfirmed:
                message, receipt = self._waiting[self._unconfirmed]
                self._sent += self._socket.send(message[self._sent :])
                if self._sent == len(message):
                    self._sent = 0
                    self._unconfirmed += 1
                    if not receipt:
                        self._drop_first()
        except BlockingIOError:
            return
        except OSError:
            self._disconnect()
            return
        if self._ends_at < float("inf") and not self._waiting:
            self._disconnect()
        else:
            self._watch()

    def _hear(self, data: bytes) -> None:
        """Drop the messages whose receipts are in what the server says; it keeps their order."""
        self._heard += data
        while self._unconfirmed:
            before, receipt, after = self._heard.partition(self._waiting[0][1])
            if not receipt:
                self._heard = before[-HEARD_BYTES_MAX:]
                return
            self._heard = after
            self._drop_first()

    def _drop_first(self) -> None:
        message, _ = self._waiting.popleft()
        self._bytes -= len(message)
        self._unconfirmed -= 1
