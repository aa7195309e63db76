"""A process's standard streams over an upgraded connection: attach and exec."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress

import trio

from swarmlet.api.calls.exchange import ApiError, RawStream
from swarmlet.docker.detachkeys import KeyScan, parse_keys
from swarmlet.docker.multiplexing import STDERR, STDOUT, encode_frame
from swarmlet.quickclass import dataclass
from swarmlet.runtime.sessions import Session
from swarmlet.runtime.state import ExitStatus

#: How long the pipes are waited for after the process has ended, and how much is taken from them
#: then: a child of it may hold them open, and write on. It is far more than pipes hold.
OUTPUT_SECONDS, LATE_BYTES_MAX = 1.0, 8 << 20
#: From one look whether that time is over to the next.
LOOK_SECONDS = 0.1
CHUNK_BYTES = 32 * 1024
#: For which a container waits for a client that only watches; less than pump.STALL_SECONDS.
WATCHER_SECONDS = 10.0
LEFT_OUT = "swarmlet: {} bytes are left out here, which this client did not read in time"


@dataclass(frozen=True, slots=True, kw_only=True)
class Wanted:
    """Which streams a client asked for, and what the end of its input means."""

    stdin: bool = False
    stdout: bool = True
    stderr: bool = True
    #: The process reads the end of its input when the client's has ended.
    ends_input: bool = True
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
) -> ExitStatus | None:
    """Carry the streams until the process has ended; None: the client let go of it.

    *first* sends what comes before them. Meanwhile the client counts as one that is slow to read.

    Raises:
        ClientLeft: before the process has ended.
    """
    carrier = _Carrier(raw, session, wanted)
    return await carrier.run(first)


class _Carrier:
    """Owned by the one task that runs run()."""

    def __init__(self, raw: RawStream, session: Session, wanted: Wanted) -> None:
        self._raw = raw
        self._session = session
        self._wanted = wanted
        self._framed = not session.terminal if wanted.framed is None else wanted.framed
        self._sending = trio.Lock()  # one frame after the other
        self._all_read = trio.Event()
        self._open_outputs = self._sent_bytes = 0
        self._detached = self._has_ended = False
        self._scope = trio.CancelScope()  # cancelled when the client is not there any more

    async def run(self, first: Callable[[], Awaitable[None]] | None) -> ExitStatus | None:
        outputs = [(STDOUT, self._session.stdout, self._wanted.stdout)]
        if self._session.stderr is not None:
            outputs.append((STDERR, self._session.stderr, self._wanted.stderr))
        self._open_outputs = len(outputs)
        end: ExitStatus | None = None
        with self._scope:
            async with trio.open_nursery() as nursery:
                async with self._sending:
                    for number, stream, is_wanted in outputs:
                        nursery.start_soon(self._carry_output, number, stream, is_wanted)
                    if first is not None:
                        with suppress(trio.BrokenResourceError):  # _follow_client notices
                            await first()
                if self._wanted.ends_input and not self._wanted.stdin:
                    await self._session.close_stdin()
                nursery.start_soon(self._follow_client)
                end = await self._session.wait()
                self._has_ended = True
                await self._wait_for_output()
                nursery.cancel_scope.cancel()
        if end is None and not self._detached:
            # Its connection may have broken before the end of its input was read.
            if self._wanted.ends_input:
                await self._session.close_stdin()
            raise ClientLeft
        return None if self._detached else end

    async def _wait_for_output(self) -> None:
        """The time that a slow client takes does not count: it would lose the end of a backup."""
        bytes_max, seconds = self._sent_bytes + LATE_BYTES_MAX, OUTPUT_SECONDS
        while seconds > 0 and self._sent_bytes < bytes_max:
            with trio.move_on_after(LOOK_SECONDS):
                await self._all_read.wait()
                return
            if not self._sending.locked():
                seconds -= LOOK_SECONDS

    async def _carry_output(
        self, number: int, stream: trio.abc.ReceiveStream, is_wanted: bool
    ) -> None:
        while data := bytes(await stream.receive_some(CHUNK_BYTES)):
            if is_wanted and self._wanted.only_watches:
                await self._send_or_skip(number, data, stream)
            elif is_wanted:
                await self._send(number, data)
            self._sent_bytes += len(data)
        self._open_outputs -= 1
        if not self._open_outputs:
            self._all_read.set()

    async def _send(self, number: int, data: bytes) -> None:
        async with self._sending:
            try:
                await self._raw.send_all(encode_frame(number, data) if self._framed else data)
            except trio.BrokenResourceError:
                self._scope.cancel()

    async def _send_or_skip(self, number: int, data: bytes, stream: trio.abc.ReceiveStream) -> None:
        """If sending takes too long, drop what comes from *stream* meanwhile, and say so."""
        skipped = 0

        async def skip() -> None:
            nonlocal skipped
            await trio.sleep(WATCHER_SECONDS)
            while not self._has_ended and (more := await stream.receive_some()):
                skipped += len(more)

        while data:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(skip)
                await self._send(number, data)
                nursery.cancel_scope.cancel()
            end = "\r\n" if self._session.terminal else "\n"
            data = f"{end}{LEFT_OUT.format(skipped)}{end}".encode() if skipped else b""
            number, skipped = STDERR, 0

    async def _follow_client(self) -> None:
        """Else one that has gone would keep its place as long as the process is quiet."""
        with suppress(trio.BrokenResourceError):
            if self._wanted.stdin:
                await self._carry_input()
            if not self._detached:
                await self._raw.wait_hung_up()
        self._scope.cancel()

    async def _carry_input(self) -> None:
        watch = KeyScan(self._wanted.keys) if self._wanted.keys else None
        while data := await self._raw.receive_some():
            if watch is not None:
                data = watch.feed(data)
            if data and self._session.stdin is not None:
                try:
                    await self._session.stdin.send_all(data)
                except (trio.BrokenResourceError, trio.ClosedResourceError):
                    return  # it reads no more
            if watch is not None and watch.found:
                self._detached = True
                return
        if self._wanted.ends_input:
            await self._session.close_stdin()
