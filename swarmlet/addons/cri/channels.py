"""Named streams over one connection: SPDY's, or the messages of a WebSocket."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Protocol, TypeAlias

import trio

from swarmlet.addons.cri.spdy import BadFrame, Data, Opened, Reset, Session
from swarmlet.http.exchange import RawStream
from swarmlet.http.websocket import WebSocketStream
from swarmlet.streams.writer import SharedWriter

#: Pieces of input that wait for the program.
WAITING_MAX = 16
#: For the client to open a stream that there is something for, and to leave when all is said.
OPEN_SECONDS, LEAVE_SECONDS = 30.0, 5.0
GONE = (trio.BrokenResourceError, trio.ClosedResourceError)

#: A channel, what came on it, and whether that was the last.
Piece: TypeAlias = tuple[str, bytes, bool]


class Channels(Protocol):
    async def receive(self) -> Piece: ...

    async def send(self, name: str, data: bytes) -> None: ...


class SpdyConnection:
    """Streams that the client opens: *take* gets what happens to them, one after the other."""

    def __init__(self, raw: RawStream) -> None:
        self._raw = raw
        self._session = Session()
        self._outlet = SharedWriter(self._session.take_out, raw.send_all)

    async def take(self, event: Opened | Data | Reset) -> None:
        raise NotImplementedError

    async def listen(self) -> None:
        """Return when the client has gone."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._outlet.run)
            with suppress(*GONE, BadFrame):
                while data := await self._raw.receive_some():
                    for event in self._session.feed(data):
                        await self.take(event)
                    await self._outlet.flush()
            nursery.cancel_scope.cancel()

    async def send_to(self, stream: int, data: bytes, *, is_last: bool = False) -> None:
        self._session.send(stream, data, is_last=is_last)
        await self._outlet.flush()


class SpdyChannels(SpdyConnection):
    """A stream is known by its header `streamtype`."""

    def __init__(self, raw: RawStream) -> None:
        super().__init__(raw)
        self._names: dict[int, str] = {}
        self._opened = trio.Event()
        self._in, self._out = trio.open_memory_channel[Piece](WAITING_MAX)

    async def run(self, serve: Callable[[], Awaitable[None]]) -> None:
        """Carry the streams while *serve* runs, and end them."""
        async with trio.open_nursery() as nursery:

            async def listen() -> None:
                await self.listen()
                nursery.cancel_scope.cancel()  # the client has gone

            nursery.start_soon(listen)
            await serve()
            for stream in tuple(self._names):
                await self.send_to(stream, b"", is_last=True)
            await trio.sleep(LEAVE_SECONDS)
            nursery.cancel_scope.cancel()

    async def take(self, event: Opened | Data | Reset) -> None:
        if isinstance(event, Opened):
            self._names[event.stream] = event.headers.get("streamtype", "")
            self._opened.set()
            self._opened = trio.Event()
            return
        name = self._names.get(event.stream, "")
        if name in ("stdin", "resize"):
            data, is_last = (event.data, event.is_last) if isinstance(event, Data) else (b"", True)
            await self._in.send((name, data, is_last))

    async def receive(self) -> Piece:
        return await self._out.receive()

    async def send(self, name: str, data: bytes) -> None:
        """Send *data* on the stream of that name, once the client has opened it."""
        with trio.move_on_after(OPEN_SECONDS):
            while name not in self._names.values():
                await self._opened.wait()
            stream = next(number for number, known in self._names.items() if known == name)
            await self.send_to(stream, data)


class WebSocketChannels:
    """The first byte of a message is the channel's number; in v5 255 closes the one behind it."""

    NAMES = ("stdin", "stdout", "stderr", "error", "resize")
    CLOSE = 255

    def __init__(self, raw: RawStream, *, terminal: bool) -> None:
        self._stream = WebSocketStream(raw)
        self._terminal = terminal
        self._serving = trio.CancelScope()
        self._has_gone = False

    async def run(self, serve: Callable[[], Awaitable[None]]) -> None:
        await self.send("stdout", b"")  # so that the client knows that it is connected
        with self._serving:
            await serve()
        if self._has_gone:
            return
        await self._stream.send_eof()
        with trio.move_on_after(LEAVE_SECONDS):
            while await self._stream.receive_some():
                pass

    async def receive(self) -> Piece:
        if self._has_gone:
            raise trio.ClosedResourceError("the client has gone")
        message = b""
        with suppress(*GONE):
            message = await self._stream.receive_some()
        if not message:
            # Before v5 a client can end its input only by leaving, and the command is to finish.
            # A terminal's input has no end.
            self._has_gone = True
            if self._terminal:
                self._serving.cancel()
            return "stdin", b"", True
        if message[0] == self.CLOSE:
            return self._name_of(message[1:]), b"", True
        return self._name_of(message), message[1:], False

    def _name_of(self, message: bytes) -> str:
        return self.NAMES[message[0]] if message and message[0] < len(self.NAMES) else ""

    async def send(self, name: str, data: bytes) -> None:
        await self._stream.send_all(bytes([self.NAMES.index(name)]) + data)
