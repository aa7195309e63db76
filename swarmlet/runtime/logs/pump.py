"""From a container's output to its log and to the attached clients.

Stdlib only: the zygote runs it. A `Pump` owns one stream. It reads at most READ_BYTES at a time,
and requests are answered in between, so that a flood delays none. A copy goes to each attached
client through a pipe; while a copy waits for a slow reader the container's output waits too (that
is what a terminal does), but only for STALL_SECONDS: then the reader is cut off, so that none can
hang a container. Not so the client that has started the container: it wants all of the output.
"""

from __future__ import annotations

import fcntl
import os
import select
import sys
import time
from contextlib import suppress

from swarmlet.runtime.logs.jsonfile import LineSplitter

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import TypeAlias

    from swarmlet.runtime.logs.connection import LogStream
    from swarmlet.runtime.logs.journald import JournalLog
    from swarmlet.runtime.logs.jsonfile import JsonFileLog
    from swarmlet.runtime.logs.remote import RemoteLog

    Minded: TypeAlias = "Pump | LogStream"
    Handler = Callable[[int], None]

#: Read at a time. In the shortest lines that is a millisecond of work, for which others wait.
READ_BYTES = 16 * 1024
#: Less is read at a time of a stream whose log takes more processor time than that for a chunk, as
#: one does that sends each line to a server, or rotates many small files.
CHUNK_SECONDS, READ_BYTES_MIN = 0.004, 128
#: Seconds for output in one turn, after which requests are looked for again.
OUTPUT_SECONDS = 0.001
#: Seconds for which an attached reader may take nothing. A daemon that runs is never so slow.
STALL_SECONDS = 15.0
#: Taken after the container's end, which is more than a pipe holds: a process that it left behind
#: (PID namespace of the host) may write for ever.
LAST_BYTES_MAX = 80 * READ_BYTES
#: Readers of one stream at a time.
READERS_MAX = 128


#: Faults in a row after which a descriptor is no longer polled: it would wake us for ever.
FAULTS_MAX = 3


class Poller:
    """epoll, with one handler for each descriptor.

    Containers' output can wait, while a person waits for the answer to a request: in each turn all
    else that is due comes first, and then output for OUTPUT_SECONDS, one stream after the other.

    What goes wrong while one container is served ends there (`contain`): the others need the loop.
    """

    def __init__(self) -> None:
        self.minded: set[Minded] = set()
        self._epoll = select.epoll()
        self._outputs = select.epoll()  # polled by the other one: ready when a stream is
        self._epoll.register(self._outputs.fileno(), select.EPOLLIN)
        self._output_fds: set[int] = set()
        self._handlers: dict[int, Handler] = {}
        self._faults: dict[int, int] = {}  # in a row, by descriptor
        self._told: set[str] = set()
        self._pid = os.getpid()

    def watch(self, fd: int, events: int, handler: Handler) -> None:
        self._watch(self._epoll, fd, events, handler)

    def watch_output(self, fd: int, handler: Handler) -> None:
        """Call *handler* when a container has written to *fd*, and nothing else is to be done."""
        self._output_fds.add(fd)
        self._watch(self._outputs, fd, select.EPOLLIN, handler)

    def _watch(self, epoll: select.epoll, fd: int, events: int, handler: Handler) -> None:
        if fd in self._handlers:
            epoll.modify(fd, events)
        else:
            epoll.register(fd, events)
        self._handlers[fd] = handler

    def forget(self, fd: int) -> None:
        self._faults.pop(fd, None)
        if self._handlers.pop(fd, None) is not None:
            epoll = self._outputs if fd in self._output_fds else self._epoll
            self._output_fds.discard(fd)
            epoll.unregister(fd)

    def turn(self, timeout: float | None) -> None:
        """Wait for events and handle each; a handler may forget others that are due."""
        has_output = False
        for fd, events in self._epoll.poll(timeout):
            if fd == self._outputs.fileno():
                has_output = True
            else:
                self._handle(fd, events)
        until = time.monotonic() + OUTPUT_SECONDS
        # One at a time: the kernel puts each behind the others that are ready.
        while has_output and (due := self._outputs.poll(0, 1)):
            self._handle(*due[0])
            has_output = time.monotonic() < until

    def mind(self, one: Minded) -> None:
        """Have `drop_stalled` watch *one*: a reader has not taken all that it was sent."""
        self.minded.add(one)

    def drop_stalled(self) -> None:
        """Let go of readers for which a container has waited too long."""
        for one in list(self.minded):
            if one.blocked:
                self.contain(one.tend, time.monotonic())
            else:
                self.minded.discard(one)

    @property
    def blocked(self) -> bool:
        """Whether there may be such readers."""
        return bool(self.minded)

    def _handle(self, fd: int, events: int) -> None:
        handler = self._handlers.get(fd)
        if handler is None:
            return
        if self.contain(handler, events):
            self._faults.pop(fd, None)
        else:
            self._faults[fd] = self._faults.get(fd, 0) + 1
            if self._faults[fd] >= FAULTS_MAX:
                self.forget(fd)

    def contain(self, act: Callable[..., object], *arguments: object) -> bool:
        """Do *act* for one container; False if it failed, which the log has then."""
        try:
            act(*arguments)
        except Exception:
            self.report()
            return False
        return True

    def tell(self, text: str) -> None:
        """Write *text* to the log, once: nothing rotates that."""
        if text not in self._told:
            self._told.add(text)
            with suppress(OSError):
                os.write(2, f"{text}\n".encode(errors="replace"))

    def report(self) -> None:
        """Tell the log of the exception at hand, with its traceback once for each place."""
        if os.getpid() != self._pid:
            os._exit(1)  # a child that failed must not go on as a second zygote
        kind, _, trace = sys.exc_info()
        while trace is not None and trace.tb_next is not None:
            trace = trace.tb_next
        place = f"{kind} {trace.tb_frame.f_code.co_filename if trace else ''}"
        place += f":{trace.tb_lineno if trace else 0}"
        if place not in self._told:
            self._told.add(place)
            sys.__excepthook__(*sys.exc_info())


class _Reader:
    def __init__(self, fd: int, may_pause: bool) -> None:
        self.fd = fd
        self.may_pause = may_pause
        self.waiting = b""
        self.since = 0.0


class Pump:
    """Read *fd*, log what comes as *stream*, copy it to the attached readers.

    *chunk_bytes* is the most that the log can be given at once, where that is known to be little.
    """

    def __init__(
        self,
        poller: Poller,
        fd: int,
        stream: str,
        log: JsonFileLog | JournalLog | RemoteLog | None,
        chunk_bytes: int = READ_BYTES,
    ) -> None:
        self.fd = fd
        self.stream = stream
        self._poller = poller
        self._log = log
        self._splitter = LineSplitter()
        self._readers: list[_Reader] = []
        self._ended = False
        self._read_bytes = self._read_bytes_max = min(max(chunk_bytes, READ_BYTES_MIN), READ_BYTES)
        self._last_bytes = 0
        os.set_blocking(fd, False)
        self._resume()

    def attach(self, fd: int, *, may_pause: bool = False, after_log: bool = False) -> None:
        """Copy what comes from now on to the pipe *fd*, which this pump closes at the end.

        A reader that *may_pause* is never cut off. One that goes on *after_log* gets the line that
        is begun, too.
        """
        if len(self._readers) >= READERS_MAX:
            os.close(fd)
            raise OSError(f"more than {READERS_MAX} readers are attached to {self.stream}")
        os.set_blocking(fd, False)
        reader = _Reader(fd, may_pause)
        self._readers.append(reader)
        self._heed_end(reader)
        if after_log and self._splitter.rest:
            self._send(reader, self._splitter.rest)

    def take_last(self) -> bool:
        """Take a chunk of what a process has left in the pipe; False when there is no more."""
        taken = self._read() if self._last_bytes < LAST_BYTES_MAX else 0
        self._last_bytes += taken
        return bool(taken)

    def finish(self) -> None:
        """Take what is left in the pipe, end the log's last line, let the readers go."""
        while self.take_last():
            pass
        self._ended = True
        self._poller.forget(self.fd)
        self._note(self._splitter.finish())
        for reader in list(self._readers):
            if not reader.waiting:
                self._drop(reader)
                continue
            # All of it goes into the pipe now: with --rm this pump is closed in a moment.
            with suppress(OSError):
                size = fcntl.fcntl(reader.fd, fcntl.F_GETPIPE_SZ)
                fcntl.fcntl(reader.fd, fcntl.F_SETPIPE_SZ, size + len(reader.waiting))
            self._flush(reader)

    def close(self) -> None:
        """Let go of everything now."""
        self._poller.forget(self.fd)
        os.close(self.fd)
        for reader in list(self._readers):
            self._drop(reader)

    @property
    def blocked(self) -> bool:
        """Whether a reader has not taken what it was sent."""
        return any(reader.waiting for reader in self._readers)

    def tend(self, now: float) -> None:
        """Let go of readers that have taken nothing for too long."""
        for reader in list(self._readers):
            if reader.waiting and not reader.may_pause and now - reader.since > STALL_SECONDS:
                self._drop(reader)
        self._resume()

    def _resume(self) -> None:
        if not self._ended and not self.blocked:
            self._poller.watch_output(self.fd, self._on_readable)

    def _on_readable(self, events: int) -> None:
        if not self._read() and events & (select.EPOLLHUP | select.EPOLLERR):
            # A terminal whose last user is gone: nothing will come, and HUP would not stop.
            self._poller.forget(self.fd)

    def _read(self) -> int:
        """Move one chunk, if there is one. Return its size."""
        try:
            chunk = os.read(self.fd, self._read_bytes)
        except OSError:  # EAGAIN: empty; EIO: a terminal without a user
            return 0
        if not chunk:
            return 0
        began = time.thread_time()
        self._note(self._splitter.feed(chunk))
        seconds = time.thread_time() - began
        if seconds > CHUNK_SECONDS:
            self._read_bytes = max(int(len(chunk) * CHUNK_SECONDS / seconds), READ_BYTES_MIN)
        elif seconds < CHUNK_SECONDS / 2:
            self._read_bytes = min(2 * self._read_bytes, self._read_bytes_max)
        for reader in list(self._readers):
            self._send(reader, chunk)
        if self.blocked:
            self._poller.forget(self.fd)
            self._poller.mind(self)
        return len(chunk)

    def _note(self, texts: list[bytes]) -> None:
        """Write *texts* to the log. One that fails is given up: the container must not hang."""
        if self._log is not None and not self._poller.contain(
            self._log.append, self.stream, texts, time.time_ns()
        ):
            self._log = None

    def _send(self, reader: _Reader, chunk: bytes) -> None:
        if reader.waiting:
            reader.waiting += chunk
            return
        try:
            sent = os.write(reader.fd, chunk)
        except BlockingIOError:
            sent = 0
        except OSError:
            self._drop(reader)
            return
        reader.waiting = chunk[sent:]
        if reader.waiting:
            reader.since = time.monotonic()
            self._poller.watch(reader.fd, select.EPOLLOUT, lambda _: self._flush(reader))

    def _heed_end(self, reader: _Reader) -> None:
        """Drop the reader when it closes its end: a silent stream has no write that would tell."""
        # epoll_ctl(2): EPOLLERR is always waited for.
        self._poller.watch(reader.fd, 0, lambda _: self._on_end(reader))

    def _on_end(self, reader: _Reader) -> None:
        # Asked again: the event may be of another pipe, which had this number a moment ago.
        poll = select.poll()
        poll.register(reader.fd, 0)
        if poll.poll(0):
            self._drop(reader)

    def _flush(self, reader: _Reader) -> None:
        try:
            sent = os.write(reader.fd, reader.waiting)
        except BlockingIOError:
            return
        except OSError:
            self._drop(reader)
        else:
            reader.waiting = reader.waiting[sent:]
            reader.since = time.monotonic()
            if not reader.waiting:
                self._heed_end(reader)
                if self._ended:
                    self._drop(reader)
        self._resume()

    def _drop(self, reader: _Reader) -> None:
        self._poller.forget(reader.fd)
        os.close(reader.fd)
        self._readers.remove(reader)
