"""Starts and calls the worker process that does a build's work on files (process.py)."""

from __future__ import annotations

import os
import pickle
import socket
import subprocess
import sys
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any, Protocol

import trio

from swarmlet import VERSION
from swarmlet.build import fileops
from swarmlet.build.process import HEAD, SERIAL
from swarmlet.files.malloc import moving_files
from swarmlet.images import proxies
from swarmlet.images.files import open_pipe

#: Seconds that a process waits for the next build. It takes about 20 MB meanwhile.
SPARE_SECONDS = 120.0
#: Of a context, on its way to the process.
PIPE_BYTES = 512 * 1024

#: Of what is loaded nothing is garbage, and to look for some takes a tenth of the time.
_BOOTSTRAP = """
import gc, sys
gc.disable()
sys.path[:0] = sys.argv[1:2]
sys.path += sys.argv[3:]
from swarmlet.build.process import main
gc.enable()
main(sys.argv[2])
"""


class StartSoon(Protocol):
    """Has something done in the background."""

    def __call__(self, act: Callable[..., Awaitable[None]], /, *arguments: object) -> None: ...


class WorkerLost(Exception):
    """The process has ended: out of memory, or killed from outside."""


class FileWorker:
    def __init__(self, process: trio.Process, channel: socket.socket, other_side: int) -> None:
        """Descriptors go through *channel*; *other_side* is the process's number of its end."""
        self._process = process
        self._channel = channel
        self._other_side = other_side
        self._waiting: dict[int, trio.Event] = {}
        self._answers: dict[int, tuple[Any, Exception | None]] = {}
        self._serial = 0
        self._sending = trio.Lock()
        self._is_lost = False

    async def call[T](self, function: Callable[..., T], *arguments: Any) -> T:
        """Have a function of fileops.py done. Raises what it raises, and WorkerLost."""
        self._serial += 1
        serial, answered = self._serial, trio.Event()
        data = SERIAL.pack(serial) + pickle.dumps((function.__name__, arguments))
        self._waiting[serial] = answered
        assert self._process.stdin is not None
        try:
            async with self._sending:
                await self._process.stdin.send_all(HEAD.pack(len(data)) + data)
        except trio.BrokenResourceError:
            self._is_lost = True
        if not self._is_lost:
            await answered.wait()
        if self._is_lost:
            raise WorkerLost("the process of the build has ended: there may be too little memory")
        result, failure = self._answers.pop(serial)
        if failure is not None:
            raise failure
        return result  # type: ignore[no-any-return]

    async def receive(self, context: AsyncIterable[bytes], folder: str) -> None:
        """Unpack the tar *context* into *folder* as it comes: no more than a pipe of it is here."""
        reader, writer = open_pipe(PIPE_BYTES)
        async with trio.lowlevel.FdStream(writer) as pipe, trio.open_nursery() as nursery:
            with suppress(OSError):  # the process has ended, which the call says
                socket.send_fds(self._channel, [b"."], [reader])
            os.close(reader)

            async def feed() -> None:
                async with pipe:
                    with moving_files(), suppress(trio.BrokenResourceError):  # the process says why
                        async for piece in context:
                            await pipe.send_all(piece)

            nursery.start_soon(feed)
            await self.call(fileops.receive_sent, self._other_side, folder)

    @property
    def is_idle(self) -> bool:
        """Whether the process lives, and nothing that it was asked for is under way."""
        return not (self._is_lost or self._waiting) and self._process.poll() is None

    async def end(self) -> None:
        self._process.kill()
        self._channel.close()
        with trio.CancelScope(shield=True):
            await self._process.wait()
            for stream in (self._process.stdin, self._process.stdout):
                assert stream is not None
                await stream.aclose()

    async def _listen(self) -> None:
        assert self._process.stdout is not None
        buffer = bytearray()
        async for piece in self._process.stdout:
            buffer += piece
            while len(buffer) >= HEAD.size:
                end = HEAD.size + HEAD.unpack_from(buffer)[0]
                if len(buffer) < end:
                    break
                serial, result, failure = pickle.loads(buffer[HEAD.size : end])
                del buffer[:end]
                self._answers[serial] = result, failure
                self._waiting.pop(serial).set()
        self._is_lost = True
        for answered in self._waiting.values():
            answered.set()


@asynccontextmanager
async def _listening(hands: FileWorker) -> AsyncIterator[None]:
    async with trio.open_nursery() as nursery:
        nursery.start_soon(hands._listen)
        yield
        nursery.cancel_scope.cancel()


async def _start() -> FileWorker:
    ours, theirs = socket.socketpair()
    with theirs:
        root = str(Path(__file__).parents[2])
        try:
            process = await trio.lowlevel.open_process(
                # Without `site`, which would look through all packages again.
                [sys.executable, "-IS", "-X", "utf8", "-c", _BOOTSTRAP, root, VERSION, *sys.path],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                pass_fds=(theirs.fileno(),),
                env={"PATH": os.defpath, "LANG": "C.UTF-8", **proxies.settings(os.environ)},
            )
        except BaseException:
            ours.close()
            raise
        return FileWorker(process, ours, theirs.fileno())


class WorkerPool:
    """Gives each build a process, and keeps one of a build that went well for the next.

    To start one is a third of a build in which nothing has changed.
    """

    def __init__(self, start_soon: StartSoon) -> None:
        self._start_soon = start_soon
        self._spare: FileWorker | None = None
        self._taken = trio.Event()

    @asynccontextmanager
    async def lend(self) -> AsyncIterator[FileWorker]:
        """Within the block there is a process that works for the caller alone."""
        hands = await self._take_spare() or await _start()
        try:
            async with _listening(hands):
                yield hands
                if hands.is_idle:  # a call that was given up may be only half sent
                    with suppress(WorkerLost):
                        await hands.call(fileops.forget_digests)
        except BaseException:
            await hands.end()
            raise
        if self._spare is None and hands.is_idle:
            self._spare, self._taken = hands, trio.Event()
            self._start_soon(self._keep, hands, self._taken)
        else:
            await hands.end()

    async def _take_spare(self) -> FileWorker | None:
        hands, self._spare = self._spare, None
        self._taken.set()
        if hands is None or hands.is_idle:
            return hands
        await hands.end()  # it was killed while it waited
        return None

    async def _keep(self, hands: FileWorker, taken: trio.Event) -> None:
        try:
            with trio.move_on_after(SPARE_SECONDS):
                await taken.wait()
        finally:
            if not taken.is_set():
                self._spare = None
                await hands.end()
