"""Port-forward: a connection into the pod for each one that the client has.

Over SPDY the client opens two streams for each, for data and for an error, which say the port and
belong together by their header `requestid`. Over a WebSocket (`v4.channel.k8s.io`) it has two
channels for each port that it has asked for, and so one connection.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

import trio

from swarmlet.addons.cri.channels import GONE, WAITING_MAX, SpdyConnection
from swarmlet.addons.cri.spdy import Data, Opened, Reset
from swarmlet.api.asyncclient import Daemon
from swarmlet.api.client import ClientError
from swarmlet.api.http.exchange import RawStream
from swarmlet.api.http.websocket import WebSocketStream

Send = Callable[[bytes], Awaitable[None]]


class Connection:
    """One into the pod. *send* gives the client what comes out of it."""

    def __init__(self, port: int | str, send: Send) -> None:
        self.port = port
        self._send = send
        self._in, self._out = trio.open_memory_channel[bytes](WAITING_MAX)
        self._scope = trio.CancelScope()

    async def give(self, data: bytes, *, is_last: bool = False) -> None:
        """Send *data* to the pod; it is thrown away if nothing there takes it any more."""
        with suppress(*GONE):
            if data:
                await self._in.send(data)
            if is_last:
                self._in.close()

    def drop(self) -> None:
        self._scope.cancel()

    async def carry(self, daemon: Daemon, pod: str) -> str:
        """Return at its end, with the reason if there was no connection."""
        with self._out, self._scope:
            try:
                connected = await daemon.upgrade(
                    f"/swarmlet/containers/{pod}/connect", port=self.port
                )
            except ClientError as exc:
                return str(exc)
            try:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._to_pod, connected)
                    with suppress(*GONE):  # it is one connection of several
                        while data := await connected.receive_some():
                            await self._send(data)
                    nursery.cancel_scope.cancel()
            finally:
                await trio.aclose_forcefully(connected)
        return ""

    async def _to_pod(self, connected: RawStream) -> None:
        with suppress(*GONE), self._out:
            async for data in self._out:
                await connected.send_all(data)
            await connected.send_eof()


class SpdyForwarding(SpdyConnection):
    def __init__(self, raw: RawStream, daemon: Daemon, pod: str) -> None:
        super().__init__(raw)
        self._daemon, self._pod = daemon, pod
        self._errors: dict[str, int] = {}  # streams by their request's id
        self._connections: dict[int, Connection] = {}

    async def run(self) -> None:
        """Serve until the client goes."""
        async with trio.open_nursery() as self._nursery:
            await self.listen()
            self._nursery.cancel_scope.cancel()

    async def take(self, event: Opened | Data | Reset) -> None:
        if isinstance(event, Opened):
            kind, request = (event.headers.get(key, "") for key in ("streamtype", "requestid"))
            if kind == "error":
                self._errors[request] = event.stream
            elif kind == "data":

                async def send(data: bytes) -> None:
                    await self.send_to(event.stream, data)

                one = Connection(event.headers.get("port", ""), send)
                self._connections[event.stream] = one
                error = self._errors.pop(request, 0)
                self._nursery.start_soon(self._serve, event.stream, error, one)
        elif known := self._connections.get(event.stream):  # else it has ended in the pod
            if isinstance(event, Reset):
                known.drop()
            else:
                await known.give(event.data, is_last=event.is_last)

    async def _serve(self, stream: int, error: int, one: Connection) -> None:
        reason = await one.carry(self._daemon, self._pod)
        del self._connections[stream]
        with suppress(*GONE):
            if error:
                await self.send_to(error, reason.encode(), is_last=True)
            await self.send_to(stream, b"", is_last=True)


async def forward_by_websocket(
    raw: RawStream, daemon: Daemon, pod: str, ports: Sequence[int]
) -> None:
    """Serve until the client goes, or a connection ends: nothing else could tell it."""
    client = WebSocketStream(raw)

    def sender(channel: int) -> Send:
        return lambda data: client.send_all(bytes([channel]) + data)

    connections = [Connection(port, sender(2 * place)) for place, port in enumerate(ports)]
    for channel in range(2 * len(ports)):
        await sender(channel)(ports[channel // 2].to_bytes(2, "little"))

    async with trio.open_nursery() as nursery:

        async def serve(place: int) -> None:
            if reason := await connections[place].carry(daemon, pod):
                await sender(2 * place + 1)(reason.encode())
            await client.send_eof()
            nursery.cancel_scope.cancel()

        for place in range(len(ports)):
            nursery.start_soon(serve, place)
        while message := await client.receive_some():
            place, is_error = divmod(message[0], 2)
            if place < len(ports) and not is_error:
                await connections[place].give(message[1:])
        nursery.cancel_scope.cancel()
