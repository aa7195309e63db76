"""The connection to a log server, which is made again when it ends and never blocks.

Stdlib only and sync: the zygote writes with it. What a server has not taken waits, up to a bound;
what comes after that is lost, and the container goes on. Lines wait as they were written and become
messages in their turn, since a message can be a hundred times as long as its line. A message with a
receipt waits until the server has sent that back, and is sent again if the connection ends before.
"""

from __future__ import annotations

import errno
import os
import select
import socket
import time
from collections import deque
from contextlib import suppress
from weakref import WeakValueDictionary

from swarmlet.runtime import syscalls
from swarmlet.runtime.cloning import close_all_but

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from swarmlet.runtime.logs.pump import Poller
    from swarmlet.runtime.logs.tls import SecureSocket, Security

# The addresses of a log's server, looked up again while it cannot be reached.
#
# Stdlib only and sync. A name server may take long, so the zygote clones a child that asks it.


#: Seconds between two look-ups of a name.
AGAIN_SECONDS = 5.0
ADDRESSES_MAX = 16


class ServerName:
    """Shared by all logs that go there. *addresses* are the last that were found."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.addresses: list[str] = []
        self._next_at = 0.0
        self._is_asked = False

    def look_up(self, poller: Poller, now: float) -> None:
        """Begin a look-up, unless there has just been one."""
        if self._is_asked or now < self._next_at:
            return
        self._next_at = now + AGAIN_SECONDS
        try:
            reader = _ask(self.name)
        except OSError:  # descriptors or processes are short just now
            return

        def hear(_: int) -> None:
            said = os.read(reader, select.PIPE_BUF)
            poller.forget(reader)
            os.close(reader)
            self.addresses, self._is_asked = said.decode().split() or self.addresses, False

        poller.watch(reader, select.EPOLLIN, hear)
        self._is_asked = True


_names = WeakValueDictionary[str, ServerName]()


def server_name(name: str) -> ServerName:
    return _names.setdefault(name, ServerName(name))


def _ask(name: str) -> int:
    """Return a pipe that gives the addresses in one piece, or just ends. Raises OSError."""
    reader, writer = os.pipe2(os.O_CLOEXEC)
    try:
        pid, pidfd = syscalls.clone3(0)
        if pid == 0:
            _answer(name, writer)
        os.close(pidfd)  # the zygote reaps every child
    except OSError:
        os.close(reader)
        raise
    finally:
        os.close(writer)
    return reader


def _answer(name: str, writer: int) -> None:
    """Be the child. Never returns."""
    try:
        close_all_but([writer])
        found = socket.getaddrinfo(name.encode(), None, type=socket.SOCK_STREAM)
        os.write(writer, " ".join(str(row[4][0]) for row in found[:ADDRESSES_MAX]).encode())
    finally:
        os._exit(0)


#: As the fluentd driver's usual fluentd-buffer-limit.
WAITING_BYTES_MAX = 1 << 20
#: A log keeps more than that only while all together have less than this.
ALL_BYTES_MAX = 128 << 20
#: The memory that each text takes beside its length while it waits.
TEXT_BYTES = 144
#: Bytes of messages that are sent ahead of their receipts.
UNCONFIRMED_BYTES_MAX = 256 * 1024
#: Messages that are sent when the server has room again, before others have their turn.
MESSAGES_AT_ONCE = 256
#: Bytes of answers that are kept to look for a receipt in.
HEARD_BYTES_MAX = 4096
#: Seconds between two tries to connect, and for what waits when the log has ended.
RETRY_SECONDS, LINGER_SECONDS = 1.0, 10.0
#: Seconds that one address of a server gets, if it has others.
CONNECT_SECONDS = 5.0
#: Tries to connect that fail without a word.
TRIES_UNTOLD = 3
LEFT_OUT = b"swarmlet: %d lines are left out here, which the log's server did not take in time\n"


class LogStream:
    """*render* makes messages, each with its receipt or none, of a stream's text and its time.

    A Unix socket at *address* may be one for datagrams. While a server with a *name* is out of
    reach, the name is looked up again; its address may be "" at first. *waiting_bytes* of lines
    wait for it, if that is more than usual.
    """

    def __init__(
        self,
        poller: Poller,
        address: tuple[str, int] | str,
        render: Callable[[str, bytes, int], Iterator[tuple[bytes, bytes]]],
        security: Security | None = None,
        name: str = "",
        waiting_bytes: int = 0,
    ) -> None:
        self.dropped = 0  # lines for which there was no room
        self.in_datagrams = False
        self._poller = poller
        self._render = render
        self._security = security
        self._secured: SecureSocket | None = None
        self._greeting = 0  # the event that the handshake waits for
        self._address = address
        self._name = server_name(name) if name else None
        self._room = max(waiting_bytes, WAITING_BYTES_MAX)
        self._tries = 0  # to connect, since the server last took something
        self._socket: socket.socket | None = None
        self._texts: deque[tuple[str, bytes, int]] = deque()
        self._text_bytes = 0
        self._untold = 0  # lines that were dropped behind those texts
        self._rendering: Iterator[tuple[bytes, bytes]] | None = None  # the text before them
        self._waiting: deque[tuple[bytes, bytes]] = deque()  # messages, each with its receipt
        self._bytes = 0
        self._unconfirmed = 0  # the first so many of them have been sent
        self._sent = 0  # bytes of the next one
        self._heard = b""
        self._tried_at = self._next_try = 0.0
        self._ends_at = float("inf")
        self._is_finished = False
        self._closes_at = 0.0  # while all is sent, and the server is yet to hang up
        self._container = ""

    @classmethod
    def of_container(
        cls,
        container: str,
        poller: Poller,
        address: tuple[str, int] | str,
        render: Callable[[str, bytes, int], Iterator[tuple[bytes, bytes]]],
        security: Security | None = None,
        name: str = "",
        waiting_bytes: int = 0,
    ) -> LogStream:
        """Return the stream for a run of *container*: that of its last run, if lines wait there."""
        waiting = (one for one in poller.minded if isinstance(one, cls) and one._has_lines)
        stream = next((one for one in waiting if container and one._container == container), None)
        if stream is None:
            stream = cls(poller, address, render, security, name, waiting_bytes)
            stream._container = container
            return stream
        if address != stream._address:  # its name was looked up again
            stream._disconnect()
        stream._address, stream._render, stream._security = address, render, security
        stream._ends_at, stream._is_finished = float("inf"), False
        return stream

    def send(self, stream: str, texts: list[bytes], at_ns: int) -> None:
        """Send the lines of *texts* (LineSplitter's), now or when the server takes them."""
        for text in texts:
            lines = text.count(b"\n") or 1
            if self._untold or not self._has_room(len(text)):
                self.dropped += lines
                self._untold += lines
                self._tell_loss()
            else:
                self._keep(stream, text, at_ns)
            self._poller.mind(self)
            self.tend(time.monotonic())
            # As many as came: a server that keeps pace never has any waiting.
            self._flush(lines)

    def finish(self) -> None:
        """No more lines come. Hang up when all has been sent: servers limit their connections."""
        self._is_finished = True
        if not self.blocked:
            self._hang_up()

    def close(self) -> None:
        """End it when all has been sent, or soon."""
        self._ends_at = time.monotonic() + LINGER_SECONDS
        self.finish()

    @property
    def blocked(self) -> bool:
        """Whether something waits for the server."""
        return self._has_lines or bool(self._closes_at)

    @property
    def _has_lines(self) -> bool:
        return bool(self._waiting or self._rendering or self._texts)

    def tend(self, now: float) -> None:
        """Do what is due by time: connect, or give up."""
        if self._closes_at:
            if now >= self._closes_at:
                self._disconnect()
        elif now > self._ends_at:
            self._tell_loss()
            self._texts.clear()
            self._waiting.clear()
            self._rendering = None
            self._disconnect()
        elif now >= self._next_try and (self._socket is None or self._tries):
            self._next_try = now + RETRY_SECONDS
            self._follow_name(now)
            if self._socket is None:
                self._try_again(now)

    def _try_again(self, now: float) -> None:
        self._tries, self._tried_at = self._tries + 1, now
        if self._tries > TRIES_UNTOLD:
            self._poller.tell(f"the log's server {self._shown} cannot be reached")
        if self._address[0]:
            self._connect(socket.SOCK_STREAM)

    def _follow_name(self, now: float) -> None:
        """After a failure, take the next address that the name has."""
        if self._name is None or isinstance(self._address, str):
            return
        (host, port), found = self._address, self._name.addresses
        if host and not self._tries:
            return
        self._name.look_up(self._poller, now)
        # A connection to a host that is gone takes two minutes to fail.
        is_late = len(found) > 1 and not self._secured and now >= self._tried_at + CONNECT_SECONDS
        if found and (self._socket is None or host not in found or is_late):
            self._disconnect()
            following = found.index(host) + 1 if host in found else 0
            self._address = found[following % len(found)], port

    @property
    def _shown(self) -> str:
        if isinstance(self._address, str):
            return self._address
        host, port = self._address
        host = self._name.name if self._name else host
        return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"

    def _has_room(self, size: int) -> bool:
        wanted = self._text_bytes + size
        if wanted <= WAITING_BYTES_MAX or wanted > self._room:
            return wanted <= WAITING_BYTES_MAX
        streams = (one for one in self._poller.minded if isinstance(one, LogStream))
        return sum(one._text_bytes for one in streams) + size <= ALL_BYTES_MAX

    def _keep(self, stream: str, text: bytes, at_ns: int) -> None:
        self._texts.append((stream, text, at_ns))
        self._text_bytes += len(text) + TEXT_BYTES

    def _tell_loss(self) -> None:
        self._poller.tell(f"lines were lost that the log's server {self._shown} did not take")

    def _connect(self, kind: int) -> None:
        family = socket.AF_UNIX
        if not isinstance(self._address, str):
            family = socket.AF_INET6 if ":" in self._address[0] else socket.AF_INET
        try:
            self._socket = socket.socket(family, kind | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK)
        except OSError:  # descriptors are short just now: the lines wait for the next try
            return
        self.in_datagrams = kind == socket.SOCK_DGRAM
        self._greeting = select.EPOLLOUT if self._security is not None else 0
        try:
            self._socket.connect(self._address)
        except OSError as failure:
            if failure.errno != errno.EINPROGRESS:
                self._disconnect()
                if failure.errno == errno.EPROTOTYPE and not self.in_datagrams:
                    # Connected, too: only then does epoll tell when the server has room.
                    self._connect(socket.SOCK_DGRAM)
                return
        self._watch()

    def _watch(self) -> None:
        """Hear when the server can take more, and when it goes away."""
        assert self._socket is not None
        events = select.EPOLLRDHUP | self._greeting
        if self._greeting:
            self._poller.watch(self._socket.fileno(), events, self._on_greeting)
            return
        events |= select.EPOLLOUT if self._has_unsent else 0
        # TLS sends tickets. To close with them unread is a reset, which drops what is on its way.
        events |= select.EPOLLIN if self._unconfirmed or self._secured else 0
        self._poller.watch(self._socket.fileno(), events, self._on_event)

    def _hang_up(self) -> None:
        """With TLS the server closes first: tickets that come after our close cause a reset."""
        if self._secured is None:
            self._disconnect()
            return
        with suppress(OSError):  # the connection has ended, which its next event says
            self._secured.send_eof()
        self._closes_at = time.monotonic() + LINGER_SECONDS
        self._poller.mind(self)
        self._watch()

    def _disconnect(self) -> None:
        if self._secured and not self._greeting and (alert := self._secured.read_alert()):
            self._poller.tell(f"the log's server {self._shown} refuses the connection: {alert}")
        self._closes_at = 0.0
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
                # A wrap that fails may close the descriptor, whose number another one gets then.
                self._poller.forget(self._socket.fileno())
                self._socket = self._secured = self._security.wrap(self._socket)
            self._greeting = self._secured.greet()
        except OSError as failure:
            self._poller.tell(f"no TLS with the log's server {self._shown}: {failure}")
            self._disconnect()
        else:
            self._watch()

    def _on_event(self, events: int) -> None:
        assert self._socket is not None
        has_ended = bool(events & (select.EPOLLERR | select.EPOLLHUP | select.EPOLLRDHUP))
        try:
            if events & select.EPOLLIN:
                self._hear(data := self._socket.recv(HEARD_BYTES_MAX))
                has_ended |= not data  # TLS's farewell, after which a server may wait for us
        except BlockingIOError:
            pass
        except OSError:
            has_ended = True
        if has_ended:
            self._disconnect()
        else:
            self._flush(MESSAGES_AT_ONCE)

    @property
    def _has_unsent(self) -> bool:
        """Whether there is something to send that need not wait for receipts."""
        if len(self._waiting) > self._unconfirmed:
            return True
        return bool(self._rendering or self._texts) and self._bytes < UNCONFIRMED_BYTES_MAX

    def _flush(self, count: int) -> None:
        """Send up to *count* messages, as far as the server takes them now."""
        if self._socket is None or self._greeting:
            return
        try:
            while self._has_unsent:
                if len(self._waiting) == self._unconfirmed:
                    self._render_next()
                elif count:
                    count -= 1
                    self._send_next(self._socket)
                else:
                    break
        except BlockingIOError:
            pass
        except OSError:
            self._disconnect()
            return
        if self._is_finished and not self.blocked:
            self._hang_up()
        else:
            self._watch()

    def _render_next(self) -> None:
        if self._rendering is None:
            stream, text, at_ns = self._texts.popleft()
            self._text_bytes -= len(text) + TEXT_BYTES
            self._rendering = self._render(stream, text, at_ns)
            # Not at the first room: a slow server would get a note between any two lines.
            if self._untold and self._text_bytes <= self._room // 2:
                self._keep("stderr", LEFT_OUT % self._untold, time.time_ns())
                self._untold = 0
        if (made := next(self._rendering, None)) is None:
            self._rendering = None
        else:
            self._waiting.append(made)
            self._bytes += len(made[0])

    def _send_next(self, connected: socket.socket) -> None:
        message, receipt = self._waiting[self._unconfirmed]
        try:
            self._sent += connected.send(message[self._sent :])
            self._tries = 0
        except OSError as failure:
            if failure.errno != errno.EMSGSIZE:
                raise
            # No later try would send such a datagram, and the others wait behind it.
            self.dropped += 1
            self._tell_loss()
            self._sent = len(message)
        if self._sent == len(message):
            self._sent = 0
            self._unconfirmed += 1
            if not receipt:
                self._drop_first()

    def _hear(self, data: bytes) -> None:
        """Drop the messages whose receipts are in what the server says; it keeps their order."""
        self._heard = self._heard + data if self._unconfirmed else b""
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
