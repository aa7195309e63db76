"""The streams of several processes over one wire: the same on both sides of a machine's port.

A frame is the session (the container's own process is 0, execs count on), a kind, a length and
that many bytes. No stream can hold up another: of each at most WINDOW bytes are on their way until
the other side has written them, and says so.

Stdlib only, and little of it: the machine loads this, too.
"""

from __future__ import annotations

import fcntl
import os
import select
import struct
import termios

from swarmlet.runtime.ministdlib import suppress

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

HEADER = struct.Struct("<IBI")
#: Kinds. SETUP, START, SIGNAL and SIZE go to the machine, the others come from it.
SETUP, START, SIGNAL, SIZE, STARTED, FAILED, ENDED, PORTS = range(8)
#: With the number of the stream added: what is in it (nothing: its end), and what was written.
DATA, TAKEN = 16, 32
WINDOW = 256 << 10
#: poll(2) says of a pipe that this much can be written to it.
PIECE_BYTES = 4096
READ_BYTES = 64 << 10


class Source:
    """A descriptor that is read and sent."""

    def __init__(self, fd: int) -> None:
        self.fd = fd
        self.under_way = 0

    def waiting(self) -> int:
        """Return how many bytes there are to read."""
        count: int = struct.unpack("i", fcntl.ioctl(self.fd, termios.FIONREAD, b"\0\0\0\0"))[0]
        return count


class Sink:
    """A descriptor that is written to."""

    def __init__(self, fd: int) -> None:
        self.fd = fd
        self.data = bytearray()
        self.ends = False


class Relay:
    """Moves frames and streams in `turn`; what else there is to do comes to `take`."""

    def __init__(self, wire: int) -> None:
        os.set_blocking(wire, False)
        self.sources: dict[tuple[int, int], Source] = {}
        self.sinks: dict[tuple[int, int], Sink] = {}
        self._wire = wire
        self._out = bytearray()
        self._in = bytearray()
        self._poll = select.poll()
        self._calls: dict[int, Callable[[int], None]] = {}
        self.watch(wire, select.POLLIN, self._serve_wire)

    def take(self, session: int, kind: int, data: bytes) -> None:
        raise NotImplementedError

    def watch(self, fd: int, events: int, call: Callable[[int], None]) -> None:
        self._calls[fd] = call
        self._poll.register(fd, events)

    def forget(self, fd: int) -> None:
        if self._calls.pop(fd, None) is not None:
            with suppress(KeyError):  # one that waits for the other side
                self._poll.unregister(fd)

    def turn(self, timeout: float | None = None) -> None:
        found = self._poll.poll(None if timeout is None else timeout * 1000)
        for fd, events, call in [(fd, events, self._calls[fd]) for fd, events in found]:
            # The one before may have closed it, and another may have its number by now.
            if self._calls.get(fd) is call:
                call(events)

    def send(self, session: int, kind: int, data: bytes = b"") -> None:
        self._out += HEADER.pack(session, kind, len(data)) + data
        self._write_wire()

    def send_from(self, session: int, stream: int, fd: int) -> None:
        """Send what *fd* has as *stream* of *session*, until its end; it is closed then."""
        self.sources[session, stream] = Source(fd)
        self.watch(fd, select.POLLIN, lambda _: self._read(session, stream))

    def write_to(self, session: int, stream: int, fd: int) -> None:
        """Write what comes as *stream* of *session* to *fd*, which is closed at the end."""
        if os.isatty(fd):  # unlike a pipe it is ready with room for less than PIECE_BYTES
            os.set_blocking(fd, False)
        self.sinks[session, stream] = Sink(fd)

    def close(self, session: int) -> None:
        """Let go of all streams of *session*."""
        for key in [key for key in self.sources if key[0] == session]:
            self._close(self.sources.pop(key).fd)
        for key in [key for key in self.sinks if key[0] == session]:
            self._close(self.sinks.pop(key).fd)

    def written(self, session: int) -> bool:
        """Whether all that came for *session* is written."""
        return not any(sink.data for key, sink in self.sinks.items() if key[0] == session)

    # The wire.

    def _serve_wire(self, events: int) -> None:
        if events & select.POLLOUT:
            self._write_wire()
        if not events & ~select.POLLOUT:
            return
        with suppress(BlockingIOError):
            data = os.read(self._wire, READ_BYTES)
            if not data:
                raise ConnectionError("the wire is cut")
            self._in += data
        while len(self._in) >= HEADER.size:
            session, kind, length = HEADER.unpack_from(self._in)
            end = HEADER.size + length
            if len(self._in) < end:
                return
            data = bytes(self._in[HEADER.size : end])
            del self._in[:end]
            self._take(session, kind, data)

    def _write_wire(self) -> None:
        with suppress(BlockingIOError):
            while self._out:
                del self._out[: os.write(self._wire, self._out[:READ_BYTES])]
        self._poll.register(self._wire, select.POLLIN | (select.POLLOUT if self._out else 0))

    def _take(self, session: int, kind: int, data: bytes) -> None:
        if kind < DATA:
            self.take(session, kind, data)
        elif kind >= TAKEN:
            source = self.sources.get((session, kind - TAKEN))
            if source is not None:
                source.under_way -= int.from_bytes(data, "little")
                if source.under_way < WINDOW:
                    self._poll.register(source.fd, select.POLLIN)
        elif (sink := self.sinks.get((session, kind - DATA))) is not None:
            sink.data += data
            sink.ends = not data
            stream = kind - DATA
            self.watch(sink.fd, select.POLLOUT, lambda _: self._write(session, stream))

    # The streams.

    def _read(self, session: int, stream: int) -> None:
        source = self.sources[session, stream]
        try:
            data = os.read(source.fd, READ_BYTES)
        except BlockingIOError:
            return
        except OSError:  # a terminal that nobody has open any more
            data = b""
        self.send(session, DATA + stream, data)
        source.under_way += len(data)
        if not data:
            del self.sources[session, stream]
            self._close(source.fd)
        elif source.under_way >= WINDOW:
            self._poll.unregister(source.fd)  # no events would still mean POLLHUP

    def _write(self, session: int, stream: int) -> None:
        sink = self.sinks[session, stream]
        if sink.data:
            try:
                count = os.write(sink.fd, sink.data[:PIECE_BYTES])
            except BlockingIOError:
                return
            except OSError:  # nobody reads it any more
                count = len(sink.data)
            del sink.data[:count]
            self.send(session, TAKEN + stream, count.to_bytes(4, "little"))
        if sink.data:
            return
        self.forget(sink.fd)
        if sink.ends:
            del self.sinks[session, stream]
            os.close(sink.fd)

    def _close(self, fd: int) -> None:
        self.forget(fd)
        os.close(fd)
