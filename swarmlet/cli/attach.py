"""Connects this terminal, or pipes, to the streams of a container's process.

Sync, one loop: what is typed goes to the daemon, what the process writes comes out, until the
stream ends or the keys that detach are typed. Nothing waits for a slow reader longer than it must:
what the daemon does not take yet is held back, and so is the reading of more.
"""

from __future__ import annotations

import os
import select
import selectors
import signal
import sys
from _socket import SHUT_WR
from contextlib import closing, contextmanager, suppress
lazy import termios
lazy import tty

from swarmlet.cli.app import Failure
from swarmlet.docker.detachkeys import KeyScan, parse_keys
from swarmlet.docker.multiplexing import STDERR, FrameReader
lazy from swarmlet.client.sync import ClientError

TYPE_CHECKING = False
if TYPE_CHECKING:
    import _socket
    from collections.abc import Callable, Iterator
    from typing import Any

READ_BYTES = 64 * 1024
#: Signals that go to the container instead of ending the client (--sig-proxy).
PROXIED = ("HUP", "INT", "QUIT", "TERM", "USR1", "USR2")
#: How often INT or TERM is tried before the client ends by itself, as Docker's does: what the
#: container ignores must not hold a person's terminal.
ENDINGS_MAX = 3


class Detached(Exception):
    """The keys that let go of the container were typed."""


class Duplex:
    """Owns the connection; run() returns at the stream's end. *framed*: without a terminal.

    *keys* None: nothing that is typed detaches. *ends_unheard*: it also returns when the input has
    ended and nobody can read the output any more.
    """

    def __init__(
        self,
        connection: _socket.socket,
        leftover: bytes,
        *,
        framed: bool,
        stdin: bool,
        keys: str | None = "",
        ends_unheard: bool = False,
    ) -> None:
        self._connection = connection
        self._framed = framed
        scans = stdin and not framed and keys is not None
        self._keys = KeyScan(parse_keys(keys or "")) if scans else None
        self._stdin = sys.stdin.fileno() if stdin else -1
        self._unsent = bytearray()
        self._frames = FrameReader()
        self._ending = False
        self._leftover = leftover
        self._ends_unheard = ends_unheard
        self.exit_code: int | None = None  # a node's shell sends it as stream 0

    def run(self) -> None:
        """Raises Detached."""
        self._connection.setblocking(False)
        with (
            closing(self._connection),
            selectors.PollSelector() as selector,
            select.epoll() as unheard,
        ):
            selector.register(unheard, selectors.EVENT_READ)
            selector.register(self._connection, selectors.EVENT_READ)
            if self._stdin >= 0:
                selector.register(self._stdin, selectors.EVENT_READ)
            self._write_out(self._leftover)
            while True:
                for key, events in selector.select():
                    if key.fileobj is unheard:
                        return
                    if key.fd == self._stdin:
                        self._read_in(selector)
                        continue
                    if events & selectors.EVENT_READ and not self._read_out():
                        return
                self._flush(selector, unheard)

    def _read_in(self, selector: selectors.BaseSelector) -> None:
        try:
            data = os.read(self._stdin, READ_BYTES)
        except OSError:
            data = b""  # the terminal is gone
        if data and self._keys is not None:
            data = self._keys.feed(data)
            if self._keys.found:
                # What was typed before the keys is the container's still.
                self._connection.setblocking(True)
                with suppress(OSError):
                    self._connection.sendall(self._unsent + data)
                raise Detached
        elif not data:
            selector.unregister(self._stdin)
            self._stdin = -1
            self._ending = True
        self._unsent += data

    def _read_out(self) -> bool:
        try:
            data = self._connection.recv(READ_BYTES)
        except BlockingIOError:
            return True
        except OSError:
            return False
        self._write_out(data)
        return bool(data)

    def _flush(self, selector: selectors.BaseSelector, unheard: select.epoll) -> None:
        with suppress(BlockingIOError):
            try:
                while self._unsent:
                    del self._unsent[: self._connection.send(self._unsent)]
            except BrokenPipeError, ConnectionResetError:
                self._unsent.clear()  # it reads no more; what it wrote is still to come
        if self._ending and not self._unsent:
            self._ending = False
            with suppress(OSError):
                self._connection.shutdown(SHUT_WR)
            if self._ends_unheard:
                with suppress(PermissionError):  # a file, which has no reader to lose
                    unheard.register(sys.stdout, 0)  # errors and hang-ups need not be asked for
        read, write = selectors.EVENT_READ, selectors.EVENT_WRITE
        selector.modify(self._connection, read | write if self._unsent else read)
        if self._stdin >= 0:
            wanted = len(self._unsent) < READ_BYTES
            is_watched = self._stdin in selector.get_map()
            if wanted and not is_watched:
                selector.register(self._stdin, read)
            elif is_watched and not wanted:
                selector.unregister(self._stdin)

    def _write_out(self, data: bytes) -> None:
        if not self._framed:
            _write(sys.stdout.fileno(), data)
            return
        for stream, text in self._frames.feed(data):
            if not stream:
                self.exit_code = int(text)
                continue
            _write((sys.stderr if stream == STDERR else sys.stdout).fileno(), text)


def _write(fd: int, data: bytes) -> None:
    view = memoryview(data)
    while view:
        view = view[os.write(fd, view) :]


@contextmanager
def raw_terminal() -> Iterator[None]:
    """Every key is the container's; afterwards all is as it was."""
    fd = sys.stdin.fileno()
    before = termios.tcgetattr(fd)
    try:
        tty.setraw(fd, termios.TCSANOW)  # what was typed already is the container's
        yield
    finally:
        termios.tcsetattr(fd, termios.TCSADRAIN, before)


@contextmanager
def told_size(resize: Callable[[int, int], Any]) -> Iterator[None]:
    """The container's terminal is as large as this one, now and whenever that changes."""

    def tell(*_: object) -> None:
        with suppress(Exception):  # the size does not matter enough to end
            size = os.get_terminal_size(sys.stdout.fileno())
            if size.lines or size.columns:  # one that nobody looks at has none
                resize(size.lines, size.columns)

    previous = signal.signal(signal.SIGWINCH, tell)
    try:
        tell()
        yield
    finally:
        signal.signal(signal.SIGWINCH, previous)


@contextmanager
def proxied_signals(send: Callable[[str], Any], container: str) -> Iterator[None]:
    """Signals to this process go to the container's. Raises Failure at the last of ENDINGS_MAX."""
    endings = 0

    def tell(number: int, _: object) -> None:
        nonlocal endings
        endings += number in (signal.SIGINT, signal.SIGTERM)
        if endings >= ENDINGS_MAX:
            text = f"the container keeps running after {endings} signals to end"
            raise Failure(f"{text}; `swarmlet kill {container}` ends it")
        with suppress(ClientError):  # it has ended: that is what is waited for
            send(signal.Signals(number).name)

    names = [signal.Signals[f"SIG{name}"] for name in PROXIED]
    previous = {}
    with suppress(ValueError):  # with --sites this is not the main thread, and gets no signals
        previous = {number: signal.signal(number, tell) for number in names}
    try:
        yield
    finally:
        for number, handler in previous.items():
            signal.signal(number, handler)


def check_terminal(wants_tty: bool, wants_stdin: bool) -> None:
    """Raises Failure: keys cannot come from a pipe."""
    if wants_tty and wants_stdin and not sys.stdin.isatty():
        raise Failure("the input device is not a TTY: leave out -t, or type at a terminal")
