"""Standard streams in the daemon's hands: of an exec, and of a container that is attached to.

A `Session` owns its descriptors: close it with `aclose` or `async with`.
"""

from __future__ import annotations

import errno
import fcntl
import os
import signal
import struct
import termios
from collections.abc import Awaitable, Callable
from contextlib import suppress

import trio

from swarmlet.runtime.state import ExitStatus
from swarmlet.runtime.terminals import keep_open
from swarmlet.util.waiting import wait_any
lazy from swarmlet.runtime.logs.reader import LogEnd


def _stream_of(fd: int) -> trio.lowlevel.FdStream:
    # Trio restores the mode when it closes, also for the zygote's copy, which must never block.
    os.set_blocking(fd, False)
    return trio.lowlevel.FdStream(fd)


def _hang_up_session(leader: int) -> None:
    for pid in map(int, filter(str.isdigit, os.listdir("/proc"))) if leader > 0 else ():
        with suppress(OSError):  # it has ended meanwhile
            if os.getsid(pid) == leader:
                os.kill(pid, signal.SIGHUP)
                os.kill(pid, signal.SIGCONT)


class TerminalStream(trio.abc.Stream):
    """The master of a pseudo terminal; that its other side is gone is the end of file.

    Until its process has *ended*, that may open the other side again, as `login` does.
    """

    def __init__(self, fd: int, ended: trio.Event | None = None) -> None:
        self._stream = _stream_of(fd)
        self._ended = ended

    def fileno(self) -> int:
        return self._stream.fileno()

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        while True:
            # Before the read: what it wrote last may come between that and its end.
            ended = None if self._ended is None or self._ended.is_set() else self._ended
            try:
                return bytes(await self._stream.receive_some(max_bytes))
            except trio.BrokenResourceError as failure:
                cause = failure.__cause__
                if not (isinstance(cause, OSError) and cause.errno == errno.EIO):
                    raise
            if ended is None or (other := keep_open(self.fileno())) < 0:
                return b""
            try:
                await wait_any([self._wait_readable, ended.wait])
            finally:
                os.close(other)

    async def _wait_readable(self) -> None:
        with suppress(trio.ClosedResourceError):  # the next read says so
            if (fd := self.fileno()) >= 0:
                await trio.lowlevel.wait_readable(fd)

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        await self._stream.send_all(data)

    async def wait_send_all_might_not_block(self) -> None:
        await self._stream.wait_send_all_might_not_block()

    async def aclose(self) -> None:
        await self._stream.aclose()


class Session:
    """Streams of a process in a container.

    With a terminal there is no *stderr*, and *stdin* and *stdout* are what a person types and
    sees. *stdin* is None when the process has none.
    """

    def __init__(
        self,
        *,
        stdin: trio.abc.SendStream | None,
        stdout: trio.abc.ReceiveStream,
        stderr: trio.abc.ReceiveStream | None,
        terminal_fd: int = -1,
        pid: int = 0,
        wait: Callable[[], Awaitable[ExitStatus]],
        end_input: Callable[[], Awaitable[None]] | None = None,
        log_end: LogEnd | None = None,
    ) -> None:
        self.stdin = stdin
        self.stdout = stdout
        self.stderr = stderr
        self.pid = pid
        self.log_end = log_end
        self._terminal_fd = terminal_fd
        self._wait = wait
        self._end_input = end_input

    @property
    def terminal(self) -> bool:
        return self._terminal_fd >= 0

    @property
    def output_fds(self) -> list[int]:
        kinds = TerminalStream, trio.lowlevel.FdStream
        return [one.fileno() for one in (self.stdout, self.stderr) if isinstance(one, kinds)]

    async def wait(self) -> ExitStatus:
        """Wait for the end of the process; its output may still be in the streams."""
        return await self._wait()

    def resize(self, rows: int, columns: int) -> None:
        """Tell the terminal its size; the process gets SIGWINCH. Nothing without a terminal."""
        if self._terminal_fd >= 0:
            size = struct.pack("HHHH", rows, columns, 0, 0)
            fcntl.ioctl(self._terminal_fd, termios.TIOCSWINSZ, size)

    async def close_stdin(self) -> None:
        """Let the process read the end of its input. A terminal goes on: send it b"\\x04"."""
        if self.stdin is not None and not self.terminal:
            await self.stdin.aclose()
            if self._end_input is not None:
                await self._end_input()

    async def hang_up(self) -> None:
        """Close the terminal, and send SIGHUP to each process of its session, as at a logout."""
        with trio.CancelScope(shield=True):
            # The kernel tells only the foreground, and not every shell tells its jobs.
            await trio.to_thread.run_sync(_hang_up_session, self.pid)
            await self.aclose()

    async def aclose(self) -> None:
        """Let go of the streams; the process goes on."""
        if self.log_end is not None:
            self.log_end.close()
        for stream in (self.stdin, self.stdout, self.stderr):
            if stream is not None:
                with trio.CancelScope(shield=True):
                    await stream.aclose()

    async def __aenter__(self) -> Session:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()


class Pipes:
    """Three pipes for a process: *theirs* go to the child, *ours* become streams.

    *open_to_all*: the process may be anyone (the root of a user namespace) and opens /dev/stdout.
    *owner*: the container's root, as user and group of the host.
    """

    def __init__(self, *, open_to_all: bool = False, owner: tuple[int, int] = (0, 0)) -> None:
        self.theirs: list[int] = []
        self.ours: list[int] = []
        try:
            for stream in range(3):
                reader, writer = os.pipe2(os.O_CLOEXEC)
                self.theirs.append(reader if stream == 0 else writer)
                self.ours.append(writer if stream == 0 else reader)
                if open_to_all or stream == 0:  # the outputs become the user's at the launch
                    os.fchmod(reader, 0o666)
                if any(owner):
                    os.fchown(reader, *owner)
        except OSError:
            close_all(self.theirs + self.ours)
            raise

    def close_theirs(self) -> None:
        close_all(self.theirs)
        self.theirs.clear()

    def close(self) -> None:
        self.close_theirs()
        close_all(self.ours)
        self.ours.clear()

    def streams(self) -> list[trio.lowlevel.FdStream]:
        """Return our ends as streams, which own them from now on."""
        streams = [_stream_of(fd) for fd in self.ours]
        self.ours.clear()
        return streams


def close_all(descriptors: list[int]) -> None:
    for fd in descriptors:
        os.close(fd)
