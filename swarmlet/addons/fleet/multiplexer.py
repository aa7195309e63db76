"""Many byte streams over one connection, as HTTP/2 streams with its flow control.

A stream whose reader is slow holds up no other. The server pings, so both sides notice a dead line.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress

import h2.config
import h2.connection
import h2.events
import h2.exceptions
import trio
from h2.settings import SettingCodes

from swarmlet.util.waiting import Notifier, wait_any

STREAMS_MAX = 64
#: What one stream may have under way.
WINDOW_BYTES = 256 << 10
#: Streams wait while more than the first is unsent. Only a peer that floods us with frames which
#: need an answer, and reads none, reaches the second.
UNSENT_BYTES, UNSENT_BYTES_MAX = 32 << 10, 1 << 20
#: Below the 30 seconds after which some routers forget a connection.
PING_SECONDS = 25.0
SILENCE_SECONDS = 70.0


class Multiplexer:
    """The server's side has *accept*, which gets each new stream and its headers."""

    def __init__(
        self,
        stream: trio.abc.Stream,
        accept: Callable[[Channel, Mapping[str, str]], None] | None = None,
    ) -> None:
        self._stream, self._accept = stream, accept
        config = h2.config.H2Configuration(client_side=accept is None, header_encoding="latin-1")
        self.protocol = h2.connection.H2Connection(config)
        self.protocol.initiate_connection()
        self.protocol.update_settings(
            {SettingCodes.INITIAL_WINDOW_SIZE: WINDOW_BYTES, SettingCodes.ENABLE_PUSH: 0}
        )
        # h2 returns credit only when half of a window is used, hence twice the sum.
        self.protocol.increment_flow_control_window(2 * STREAMS_MAX * WINDOW_BYTES)
        self.channels: dict[int, Channel] = {}
        self.unsent = bytearray()
        self.changed, self._queued = Notifier(), Notifier()
        self.heard_at = trio.current_time()
        self._has_ended = False

    async def run(self) -> None:
        """Return when the connection has ended, which breaks all streams."""
        try:
            self.flush()
            await wait_any([self._read, self._write, *([self._ping] if self._accept else [])])
        finally:
            self._has_ended = True
            for channel in list(self.channels.values()):
                channel.drop()

    def open(self, path: str, headers: Mapping[str, str] = frozendict()) -> Channel:
        """Raises trio.BrokenResourceError."""
        if self._has_ended:
            raise trio.BrokenResourceError("the link has ended")
        if len(self.channels) >= STREAMS_MAX:
            raise trio.BrokenResourceError(f"the link already carries {STREAMS_MAX} connections")
        head = {":method": "POST", ":scheme": "https", ":authority": "site", ":path": path}
        try:
            number = self.protocol.get_next_available_stream_id()
            self.protocol.send_headers(number, list({**head, **headers}.items()))
        except h2.exceptions.H2Error as exc:
            raise trio.BrokenResourceError(str(exc)) from exc
        self.flush()
        return Channel(self, number)

    def flush(self) -> None:
        if data := self.protocol.data_to_send():
            self.unsent += data
            self._queued.ring()

    async def _write(self) -> None:
        with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
            while True:
                while not self.unsent:
                    await self._queued.wait()
                data, self.unsent = self.unsent, bytearray()
                await self._stream.send_all(data)
                self.changed.ring()

    async def _ping(self) -> None:
        while True:
            await trio.sleep(PING_SECONDS)
            self.protocol.ping(bytes(8))
            self.flush()

    async def _read(self) -> None:
        faults = trio.BrokenResourceError, trio.ClosedResourceError, h2.exceptions.H2Error
        with suppress(*faults), trio.move_on_after(SILENCE_SECONDS) as silence:
            while len(self.unsent) < UNSENT_BYTES_MAX:
                if not (data := await self._stream.receive_some(1 << 16)):
                    return
                self.heard_at = trio.current_time()
                silence.deadline = self.heard_at + SILENCE_SECONDS
                events = self.protocol.receive_data(bytes(data))
                if any(isinstance(one, h2.events.ConnectionTerminated) for one in events):
                    return
                for event in events:
                    self._handle(event)
                self.flush()
                self.changed.ring()

    def _handle(self, event: h2.events.Event) -> None:
        channel = self.channels.get(getattr(event, "stream_id", 0))
        match event:
            case h2.events.RequestReceived() if self._accept:
                with suppress(h2.exceptions.StreamClosedError):  # it was reset in the same packet
                    self.protocol.send_headers(event.stream_id, [(":status", "200")])
                headers = {str(name): str(value) for name, value in event.headers}
                self._accept(Channel(self, event.stream_id), headers)
            case h2.events.DataReceived():
                kept = len(event.data) if channel else 0
                self.protocol.acknowledge_received_data(
                    event.flow_controlled_length - kept, event.stream_id
                )
                if channel:
                    channel.unread += event.data
            case h2.events.StreamEnded() if channel:
                channel.has_input_ended = True
            case h2.events.StreamReset() if channel:
                channel.drop()


class Channel(trio.abc.HalfCloseableStream):
    """One stream of a multiplexer. Close it, or it keeps its place."""

    def __init__(self, owner: Multiplexer, number: int) -> None:
        self._owner, self._protocol, self._number = owner, owner.protocol, number
        self.unread = bytearray()
        self.has_input_ended = self._is_dropped = False
        owner.channels[number] = self

    def drop(self) -> None:
        """Nothing more comes or goes. What has come can still be read."""
        self._is_dropped = True
        self._owner.channels.pop(self._number, None)
        self._owner.changed.ring()

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        await trio.lowlevel.checkpoint()
        while not (self.unread or self.has_input_ended):
            self._check()
            await self._owner.changed.wait()
        data = bytes(self.unread[:max_bytes])
        self._consume(len(data))
        return data

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        left = memoryview(data)
        while left:
            await self.wait_send_all_might_not_block()
            size = min(self._room(), UNSENT_BYTES, self._protocol.max_outbound_frame_size)
            try:
                self._protocol.send_data(self._number, bytes(left[:size]))
            except h2.exceptions.H2Error as exc:
                raise trio.BrokenResourceError(str(exc)) from exc
            self._owner.flush()
            left = left[size:]

    async def wait_send_all_might_not_block(self) -> None:
        await trio.lowlevel.checkpoint()
        while self._room() <= 0 or len(self._owner.unsent) > UNSENT_BYTES:
            await self._owner.changed.wait()

    async def send_eof(self) -> None:
        await trio.lowlevel.checkpoint()
        with suppress(h2.exceptions.H2Error):
            if not self._is_dropped:
                self._protocol.end_stream(self._number)
        self._owner.flush()

    async def wait_hung_up(self) -> None:
        while not self._is_dropped:
            await self._owner.changed.wait()

    async def aclose(self) -> None:
        with suppress(h2.exceptions.H2Error):  # both sides have ended it
            if not self._is_dropped:
                self._protocol.reset_stream(self._number)
        self._consume(len(self.unread))
        self.drop()
        await trio.lowlevel.checkpoint()

    def _consume(self, size: int) -> None:
        del self.unread[:size]
        with suppress(h2.exceptions.H2Error):
            self._protocol.acknowledge_received_data(size, self._number)
        self._owner.flush()

    def _room(self) -> int:
        self._check()
        try:
            return self._protocol.local_flow_control_window(self._number)
        except h2.exceptions.H2Error as exc:
            raise trio.BrokenResourceError(str(exc)) from exc

    def _check(self) -> None:
        if self._is_dropped:
            raise trio.BrokenResourceError("the other side has closed the stream")
