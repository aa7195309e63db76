"""A process's standard streams over an upgraded connection: attach and exec."""

from __future__ import annotations

import fcntl
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress

import trio

from swarmlet.docker.detachkeys import KeyScan, parse_keys
from swarmlet.docker.multiplexing import HEADER, STDERR, STDOUT
from swarmlet.files.malloc import give_back_gaps
from swarmlet.http.exchange import ApiError, RawStream
from swarmlet.runtime.sessions import Session
from swarmlet.runtime.state import ExitStatus
from swarmlet.util.records import dataclass
from swarmlet.util.waiting import Notifier

#: How long a terminal is waited for after the process has ended, and how much is taken then: a
#: child of it may hold it open, and write on. It is far more than pipes hold.
OUTPUT_SECONDS, LATE_BYTES_MAX = 1.0, 8 << 20
#: The same time for pipes, as in Docker.
PIPE_SECONDS = 2.0
#: From one look whether that time is over to the next.
LOOK_SECONDS = 0.1
CHUNK_BYTES = 32 * 1024
#: Output that waits here for a client, as in Docker: many read only once the process has ended.
#: Each piece of it counts for PIECE_BYTES more, the memory around it.
UNSENT_BYTES_MAX, PIECE_BYTES = 1 << 20, 128
#: So many clients may be that far behind at once. For each of the others so much waits.
BEHIND_MAX, UNSENT_BYTES_MIN = 16, 64 * 1024
#: For which a container waits for a client that only watches; less than pump.STALL_SECONDS.
WATCHER_SECONDS = 10.0
#: For the input that a client leaves behind: more than its Unix socket holds.
LEFT_INPUT_BYTES = 1 << 20
LEFT_OUT = "swarmlet: {} bytes are left out here, which this client did not read in time"

_behind = trio.CapacityLimiter(BEHIND_MAX)


@dataclass(frozen=True, slots=True, kw_only=True)
class Wanted:
    """Which streams a client asked for, and what the end of its input means."""

    stdin: bool = False
    stdout: bool = True
    stderr: bool = True
    #: The process reads the end of its input when the client's has ended.
    ends_input: bool = True
    #: If it does not, the client is detached then.
    detaches_at_end: bool = False
    #: Whether the client reads frames; None: if there is no terminal.
    framed: bool | None = None
    keys: bytes = b""  # that detach; none without a terminal
    #: The process does not wait long for this client, which misses output if it does not read.
    only_watches: bool = False


class ClientLeft(trio.BrokenResourceError):
    """The client has closed its connection, or lost it."""


def read_keys(text: str) -> bytes:
    """The keys that a client wants to detach with. Raises ApiError."""
    try:
        return parse_keys(text)
    except ValueError as exc:
        raise ApiError(400, f"detachKeys: {exc}") from None


async def carry(
    raw: RawStream,
    session: Session,
    wanted: Wanted,
    first: Callable[[], Awaitable[None]] | None = None,
    ended: Callable[[ExitStatus], None] = lambda _: None,
) -> ExitStatus | None:
    """Carry the streams until the process has ended; None: the client let go of it.

    *first* sends what comes before them. Meanwhile the client counts as one that is slow to read.
    *ended* is called if output is still being carried OUTPUT_SECONDS after the end.

    Raises:
        ClientLeft: before the process has ended.
    """
    carrier = _Carrier(raw, session, wanted)
    try:
        return await carrier.run(first, ended)
    finally:
        carrier.close()


class _Carrier:
    """Owned by the one task that runs run()."""

    def __init__(self, raw: RawStream, session: Session, wanted: Wanted) -> None:
        self._raw = raw
        self._session = session
        self._wanted = wanted
        self._framed = not session.terminal if wanted.framed is None else wanted.framed
        self._unsent: deque[tuple[int, bytearray]] = deque()  # the first is being sent
        self._unsent_bytes = 0
        self._room_bytes = UNSENT_BYTES_MIN
        self._queued, self._filled = Notifier(), Notifier()
        self._eased = Notifier()  # something was sent, or there is more room
        self._all_read = trio.Event()
        self._open_outputs = self._read_bytes = 0
        self._detached = self._has_ended = self._was_behind = False
        self._scope = trio.CancelScope()  # cancelled when the client is not there any more

    async def run(
        self, first: Callable[[], Awaitable[None]] | None, ended: Callable[[ExitStatus], None]
    ) -> ExitStatus | None:
        async def tell_late(end: ExitStatus) -> None:
            await trio.sleep(OUTPUT_SECONDS)
            ended(end)

        outputs = [(STDOUT, self._session.stdout, self._wanted.stdout)]
        if self._session.stderr is not None:
            outputs.append((STDERR, self._session.stderr, self._wanted.stderr))
        self._open_outputs = len(outputs)
        end: ExitStatus | None = None
        with self._scope:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._borrow_room)
                async with trio.open_nursery() as readers:
                    for number, stream, is_wanted in outputs:
                        readers.start_soon(self._read_output, number, stream, is_wanted)
                    if first is not None:
                        with suppress(trio.BrokenResourceError):  # _follow_client notices
                            await first()
                    nursery.start_soon(self._send_output)
                    if self._wanted.ends_input and not self._wanted.stdin:
                        await self._session.close_stdin()
                    nursery.start_soon(self._follow_client)
                    nursery.start_soon(self._make_room_for_left_input)
                    end = await self._session.wait()
                    self._has_ended = True
                    nursery.start_soon(tell_late, end)
                    await self._wait_for_output()
                    readers.cancel_scope.cancel()
                await self._wait_sent()
                nursery.cancel_scope.cancel()
        if end is None and not self._detached:
            # Its connection may have broken before the end of its input was read.
            if self._wanted.ends_input:
                await self._session.close_stdin()
            raise ClientLeft
        return None if self._detached else end

    def close(self) -> None:
        """Give back the memory in which output has waited."""
        self._unsent.clear()
        if self._was_behind:
            give_back_gaps()

    async def _wait_for_output(self) -> None:
        """The time that a slow client takes does not count: it would lose the end of a backup."""
        bytes_max = self._read_bytes + LATE_BYTES_MAX
        seconds = OUTPUT_SECONDS if self._session.terminal else PIPE_SECONDS
        while seconds > 0 and self._read_bytes < bytes_max:
            with trio.move_on_after(LOOK_SECONDS):
                await self._all_read.wait()
                return
            if not self._unsent:
                seconds -= LOOK_SECONDS

    async def _read_output(
        self, number: int, stream: trio.abc.ReceiveStream, is_wanted: bool
    ) -> None:
        while data := await stream.receive_some(CHUNK_BYTES):
            self._read_bytes += len(data)
            if is_wanted:
                self._queue(number, data)
                del data  # hundreds may wait here
                if self._wanted.only_watches and self._is_full:
                    await self._wait_or_skip(stream)
                else:
                    await self._wait_for_room()
        self._open_outputs -= 1
        if not self._open_outputs:
            self._all_read.set()

    def _queue(self, number: int, data: bytes | bytearray) -> None:
        last = self._unsent[-1] if len(self._unsent) > 1 else None
        if last and last[0] == number and len(last[1]) + len(data) <= CHUNK_BYTES:
            last[1].extend(data)
        else:
            self._unsent.append((number, bytearray(data)))
            self._unsent_bytes += PIECE_BYTES
        self._unsent_bytes += len(data)
        self._queued.ring()
        if self._is_full:
            self._was_behind = True
            self._filled.ring()

    @property
    def _is_full(self) -> bool:
        return self._unsent_bytes > self._room_bytes

    async def _borrow_room(self) -> None:
        """Whenever the client falls behind, until it has caught up."""
        while True:
            while not self._is_full:
                await self._filled.wait()
            async with _behind:
                self._room_bytes = UNSENT_BYTES_MAX
                self._eased.ring()
                await self._wait_sent()
                self._room_bytes = UNSENT_BYTES_MIN

    async def _send_output(self) -> None:
        with suppress(trio.BrokenResourceError):
            while True:
                while not self._unsent:
                    await self._queued.wait()
                number, piece = self._unsent[0]
                size = len(piece)
                if self._framed:  # in place: a copy would wait for the client, too
                    piece[:0] = HEADER.pack(number, size)
                await self._raw.send_all(piece)
                self._unsent.popleft()
                self._unsent_bytes -= size + PIECE_BYTES
                self._eased.ring()
        self._scope.cancel()

    async def _wait_sent(self) -> None:
        while self._unsent:
            await self._eased.wait()

    async def _wait_for_room(self) -> None:
        while self._is_full:
            await self._eased.wait()

    async def _wait_or_skip(self, stream: trio.abc.ReceiveStream) -> None:
        """Wait for room. If that takes too long, drop what comes from *stream*, and say so."""
        skipped = 0

        async def skip() -> None:
            nonlocal skipped
            await trio.sleep(WATCHER_SECONDS)
            while not self._has_ended and (size := len(await stream.receive_some(CHUNK_BYTES))):
                skipped += size

        async with trio.open_nursery() as nursery:
            nursery.start_soon(skip)
            await self._wait_for_room()
            nursery.cancel_scope.cancel()
        if skipped:
            end = "\r\n" if self._session.terminal else "\n"
            self._queue(STDERR, f"{end}{LEFT_OUT.format(skipped)}{end}".encode())

    async def _follow_client(self) -> None:
        """Else one that has gone would keep its place as long as the process is quiet."""
        with suppress(trio.BrokenResourceError):
            if self._wanted.stdin:
                await self._carry_input()
            if not self._detached:
                await self._raw.wait_hung_up()
        self._scope.cancel()

    async def _make_room_for_left_input(self) -> None:
        """What a client has sent before it left waits in the pipe, so its connection can end."""
        pipe = self._session.stdin
        if self._wanted.stdin and isinstance(pipe, trio.lowlevel.FdStream):
            await RawStream.wait_hung_up(self._raw)  # that of a WebSocket would drop the input
            with suppress(OSError, ValueError):  # it is closed, or the kernel has no room
                fcntl.fcntl(pipe, fcntl.F_SETPIPE_SZ, LEFT_INPUT_BYTES)

    async def _carry_input(self) -> None:
        watch = KeyScan(self._wanted.keys) if self._wanted.keys else None
        while data := await self._raw.receive_some():
            if watch is not None:
                data = watch.feed(data)
            if data and self._session.stdin is not None:
                try:
                    await self._session.stdin.send_all(data)
                except trio.BrokenResourceError, trio.ClosedResourceError:
                    return  # it reads no more
            if watch is not None and watch.found:
                self._detached = True
                return
        if self._wanted.ends_input:
            await self._session.close_stdin()
        elif self._wanted.detaches_at_end:
            self._detached = True
