"""Non-blocking sockets with callbacks, all in one epoll instance that a Trio task serves."""

from __future__ import annotations

import logging
import math
import select
import socket
import ssl
import struct
from collections.abc import Callable
from contextlib import suppress
from time import monotonic
from typing import Protocol

import trio

logger = logging.getLogger(__name__)

READ_BYTES = 64 * 1024
#: With so much unsent, whatever produces it is paused.
FULL_BYTES = 64 * 1024
#: A larger write does not wait for the end of its batch (Loop.holding).
HELD_BYTES_MAX = 16 * 1024
#: A peer that takes no byte for so many seconds is disconnected.
SEND_SECONDS = 60.0
#: Seconds between two checks of all deadlines. A timer for each would cost more than a request.
CHECK_EVERY = 0.5
#: Seconds for which events are handled before other Trio tasks have their turn.
TURN_SECONDS = 0.005
#: Seconds for which the next event is awaited without Trio, a turn of which costs as much as a
#: request. A task's answer usually comes within them.
BRIEF_SECONDS = 0.001
EVENTS_AT_ONCE = 256
#: A closing connection is read on, for so long after its last byte and in all. To close it with
#: unread data would send a reset, which can destroy the answer before the peer has read it.
LINGER_SECONDS, LINGER_SECONDS_MAX = 2.0, 30.0

_IN, _OUT, _ENDED = select.EPOLLIN, select.EPOLLOUT, select.EPOLLRDHUP
_RESET = struct.pack("ii", 1, 0)


class Watched(Protocol):
    def on_event(self, mask: int) -> None: ...

    def close(self) -> None: ...


class Timed(Protocol):
    def check(self, now: float) -> None: ...

    def close(self) -> None: ...


class Held(Protocol):
    def release(self) -> None: ...

    def close(self) -> None: ...


class Loop:
    """Its owner runs run(). Other Trio tasks may use it and its links at any time."""

    def __init__(self) -> None:
        self.epoll = select.epoll()
        self.watched: dict[int, Watched] = {}
        #: Each is checked every CHECK_EVERY seconds, as long as there is a link.
        self.timed: set[Timed] = set()
        #: While a batch of events is handled: the links whose writes wait for its end. Each
        #: write wakes another process, which would take the CPU and its caches in mid-batch.
        self.holding: list[Held] | None = None
        self._is_checking = False
        self._nursery: trio.Nursery | None = None

    @property
    def nursery(self) -> trio.Nursery:
        assert self._nursery is not None, "the loop runs"
        return self._nursery

    def watch(self, fd: int, owner: Watched, mask: int = _IN) -> None:
        self.epoll.register(fd, mask)
        self.watched[fd] = owner

    def unwatch(self, fd: int) -> None:
        if self.watched.pop(fd, None) is not None:
            self.epoll.unregister(fd)

    def time(self, one: Timed) -> None:
        self.timed.add(one)
        if not self._is_checking and self._nursery is not None:
            self._is_checking = True
            self._nursery.start_soon(self._check_deadlines)

    def hold(self, one: Held) -> None:
        """Call its release() at the end of this batch, or soon if there is none."""
        if self.holding is not None:
            self.holding.append(one)
        else:
            self.call_later(0, one.release)

    def call_later(self, seconds: float, act: Callable[[], None]) -> None:
        """For rare events, since it costs a Trio task."""

        async def wait() -> None:
            await trio.sleep(seconds)
            try:
                act()
            except Exception:  # a bug, which must not end the other connections
                logger.exception("timer failed")

        if self._nursery is not None:
            self._nursery.start_soon(wait)

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve until cancelled, and then close every socket."""
        try:
            async with trio.open_nursery() as self._nursery:
                task_status.started()
                while True:
                    await trio.lowlevel.wait_readable(self.epoll.fileno())
                    self._handle_events()
        finally:
            self._nursery = None
            while self.watched:
                next(iter(self.watched.values())).close()
            self.epoll.close()

    def _handle_events(self) -> None:
        poll, watched, until = self.epoll.poll, self.watched, monotonic() + TURN_SECONDS
        while events := poll(0, EVENTS_AT_ONCE) or self._wait_briefly():
            holding = self.holding = []
            # The owners are looked up first: a descriptor may be closed and used again meanwhile.
            for owner, mask in [(watched[fd], mask) for fd, mask in events]:
                try:
                    owner.on_event(mask)
                except Exception:  # a bug, which must not end the other connections
                    logger.exception("connection failed")
                    owner.close()
            for held in holding:  # which may add more
                try:
                    held.release()
                except Exception:  # as above
                    logger.exception("connection failed")
                    held.close()
            self.holding = None
            if monotonic() > until:
                return

    def _wait_briefly(self) -> list[tuple[int, int]]:
        if trio.lowlevel.current_statistics().tasks_runnable:
            return []
        return self.epoll.poll(BRIEF_SECONDS, EVENTS_AT_ONCE)

    async def _check_deadlines(self) -> None:
        while self.timed:
            await trio.sleep(CHECK_EVERY)
            now = monotonic()
            for one in tuple(self.timed):
                try:
                    one.check(now)
                except Exception:  # as above
                    logger.exception("connection failed")
                    one.close()
        self._is_checking = False


class Receiver:
    """What speaks a protocol on a link. None of its methods is called from within Link.write()."""

    __slots__ = ()
    #: Whether on_eof() is to come also while the link is paused, without the data before it.
    leaves_by_eof = False

    def on_data(self, data: bytes) -> None:
        pass

    def on_eof(self) -> None:
        """The peer has ended its output in order. The link is still open."""

    def on_drained(self) -> None:
        """All that had to wait is sent."""

    def on_timeout(self) -> None:
        """The link's deadline has passed."""

    def on_closed(self) -> None:
        """Called once, whoever has closed the link."""


class Link:
    """A connected socket. *receiver* may be replaced, as when HTTP gives way to a WebSocket."""

    __slots__ = (
        "_is_broken",
        "_is_ending",
        "_is_paused",
        "_linger_until",
        "_mask",
        "_sent_at",
        "_unsent",
        "deadline",
        "has_eof",
        "held",
        "is_closed",
        "is_full",
        "loop",
        "on_close",
        "receiver",
        "socket",
    )

    def __init__(self, loop: Loop, sock: socket.socket, receiver: Receiver) -> None:
        self.loop, self.socket, self.receiver = loop, sock, receiver
        self.deadline = math.inf
        self.is_closed = self.is_full = self.has_eof = False
        #: For whoever counts the links.
        self.on_close: Callable[[Link], None] | None = None
        self.held = b""  # until the end of the batch
        self._unsent = bytearray()
        self._sent_at = self._linger_until = 0.0
        self._is_paused = self._is_ending = self._is_broken = False
        self._mask = _IN
        loop.watch(sock.fileno(), self)
        loop.time(self)

    def write(self, data: bytes) -> None:
        """It never fails. A broken connection shows when it is read, after what the peer sent."""
        if self.held:
            data, self.held = self.held + data, b""
        elif (
            (holding := self.loop.holding) is not None
            and len(data) < HELD_BYTES_MAX
            and not self._unsent
        ):
            self.held = data
            holding.append(self)
            return
        self._send(data)

    def release(self) -> None:
        if data := self.held:
            self.held = b""
            self._send(data)

    def _send(self, data: bytes) -> None:
        if self._is_broken:
            return
        if not self._unsent:
            try:
                count = self.socket.send(data)
            except BlockingIOError:
                count = 0
            except OSError:
                self._is_broken = True
                return
            if count == len(data):
                return
            data, self._sent_at = data[count:], monotonic()
        self._unsent += data
        self.is_full = len(self._unsent) >= FULL_BYTES
        self._update()

    def pause(self) -> None:
        if not self._is_paused:
            self._is_paused = True
            self._update()

    def resume(self) -> None:
        if self._is_paused:
            self._is_paused = False
            self._update()

    def write_eof(self) -> None:
        """End the output once all is sent, and go on reading."""
        self.release()
        self._is_ending = True
        if not self._unsent:
            self._shut_down()

    def finish(self) -> None:
        """Send what is left, discard what comes, and close."""
        if self.is_closed or self._linger_until:
            return
        self._linger_until = math.inf
        self.deadline = math.inf
        self.resume()
        self.write_eof()

    def reset(self) -> None:
        """Close so that the peer cannot take it for the end of an answer."""
        with suppress(OSError):
            self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET)
        self.close()

    def close(self) -> None:
        if self.is_closed:
            return
        self.release()
        self.is_closed = self._is_broken = True
        self.is_full, self._unsent = False, bytearray()
        self.loop.unwatch(self.socket.fileno())
        self.loop.timed.discard(self)
        self.socket.close()
        if self.on_close is not None:
            self.on_close(self)
        receiver, self.receiver = self.receiver, _NOBODY
        receiver.on_closed()

    def check(self, now: float) -> None:
        if self._unsent and now > self._sent_at + SEND_SECONDS:
            self.reset()
        elif now > self.deadline and not self.is_closed:
            self.deadline = math.inf
            if self._linger_until:
                self.close()
            else:
                self.receiver.on_timeout()

    def on_event(self, mask: int) -> None:
        if mask != _IN:
            if mask & _OUT and self._unsent:
                self._flush()
            if mask & _ENDED and self._is_paused and not self.is_closed:
                self._read_eof()
                return
            # An error or a hang-up is reported again and again, so then a paused link is read too.
            if not mask & ~_OUT:
                return
        if self.is_closed:
            return
        try:
            data = self.socket.recv(READ_BYTES)
        except BlockingIOError:
            return
        except OSError:
            self.close()
            return
        if not data:
            self._read_eof()
        elif self._linger_until:
            if not self._unsent:
                self.deadline = min(monotonic() + LINGER_SECONDS, self._linger_until)
        else:
            self._received(data)

    def _received(self, data: bytes) -> None:
        self.receiver.on_data(data)

    def _read_eof(self) -> None:
        if self.has_eof:  # only a hang-up or an error leads here again
            self.close()
            return
        self.has_eof = True
        if not self._linger_until:
            self.receiver.on_eof()
        if self._is_ending and not self._unsent:
            self.close()
        self._update()

    def _flush(self) -> None:
        try:
            del self._unsent[: self.socket.send(self._unsent)]
        except BlockingIOError:
            return
        except OSError:
            self._is_broken = True
            self._unsent.clear()
        self._sent_at = monotonic()
        if not self._unsent:
            self.is_full = False
            self._update()
            if self._is_ending:
                self._shut_down()
            elif not self._is_broken:
                self.receiver.on_drained()

    def _shut_down(self) -> None:
        self._is_broken = True  # nothing more may be written
        with suppress(OSError):
            self.socket.shutdown(socket.SHUT_WR)
        if self._linger_until:
            now = monotonic()
            self.deadline, self._linger_until = now + LINGER_SECONDS, now + LINGER_SECONDS_MAX

    def _update(self) -> None:
        reading = _IN if not self._is_paused else _ENDED if self.receiver.leaves_by_eof else 0
        mask = (0 if self.has_eof else reading) | (_OUT if self._unsent else 0)
        if mask != self._mask and not self.is_closed:
            self._mask = mask
            self.loop.epoll.modify(self.socket.fileno(), mask)


_NOBODY = Receiver()


class TlsLink(Link):
    """The server's end of a TLS connection."""

    __slots__ = "_incoming", "_is_agreed", "_outgoing", "tls"

    def __init__(
        self, loop: Loop, sock: socket.socket, receiver: Receiver, context: ssl.SSLContext
    ) -> None:
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.tls = context.wrap_bio(self._incoming, self._outgoing, server_side=True)
        # For a client without SNI, the certificate is chosen by the address that it has reached.
        self.tls.socket = sock  # type: ignore[attr-defined]
        self._is_agreed = False
        super().__init__(loop, sock, receiver)

    def write(self, data: bytes) -> None:
        if self._is_broken or self._is_ending:
            return
        try:
            self.tls.write(data)
        except ssl.SSLError:
            self._is_broken = True
            return
        Link.write(self, self._outgoing.read())

    def write_eof(self) -> None:
        if self._is_agreed and not self._is_ending:
            with suppress(ssl.SSLError):  # it would wait for the peer's close_notify
                self.tls.unwrap()
            Link.write(self, self._outgoing.read())
        super().write_eof()

    def _received(self, data: bytes) -> None:
        incoming, tls, plain, has_ended = self._incoming, self.tls, b"", False
        incoming.write(data)
        try:
            if not self._is_agreed:
                tls.do_handshake()
                self._is_agreed = True
            while incoming.pending and not has_ended:
                piece = tls.read(16384)  # the most that a record holds
                plain, has_ended = plain + piece, not piece
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLZeroReturnError:
            has_ended = True
        except ssl.SSLError:
            Link.write(self, self._outgoing.read())  # the alert says why
            self._is_agreed = False
            self.finish()
            return
        if self._outgoing.pending:
            Link.write(self, self._outgoing.read())
            if len(self._unsent) > 16 * FULL_BYTES:  # it asks for new keys, and reads nothing
                self.close()
        if plain:
            self.receiver.on_data(plain)
        if has_ended and not self.is_closed:
            self._read_eof()


class Pipe(Protocol):
    """An end of a tunnel: a Link, or a stream of HTTP/2."""

    receiver: Receiver
    deadline: float
    has_eof: bool

    @property
    def is_full(self) -> bool: ...

    def write(self, data: bytes) -> None: ...

    def write_eof(self) -> None: ...

    def pause(self) -> None: ...

    def resume(self) -> None: ...

    def finish(self) -> None: ...


class Tunnel(Receiver):
    """One half of a WebSocket or the like: passes what *link* receives to *other*."""

    __slots__ = "_ended", "_link", "_other"

    def __init__(self, link: Pipe, other: Pipe, ended: Callable[[], None] | None = None) -> None:
        self._link, self._other, self._ended = link, other, ended
        link.receiver, link.deadline = self, math.inf
        link.resume()

    def on_data(self, data: bytes) -> None:
        self._other.write(data)
        if self._other.is_full:
            self._link.pause()

    def on_drained(self) -> None:
        self._other.resume()

    def on_eof(self) -> None:
        self._other.write_eof()
        if self._other.has_eof:
            self._other.finish()
            self._link.finish()

    def on_closed(self) -> None:
        self._other.finish()
        if self._ended is not None:
            self._ended()
