"""The streaming server for exec, attach and port-forward.

An address is good once, and for a minute. The client upgrades its connection to SPDY, or to a
WebSocket, and each stream, or the first byte of a message, says whether it is stdin, stdout,
stderr, the size of the terminal, or how it all ended (Kubernetes' `v4.channel.k8s.io`).
"""

from __future__ import annotations

import json
import logging
import os
import secrets
import signal
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import trio

from swarmlet.addons.cri.channels import (
    GONE,
    WAITING_MAX,
    Channels,
    SpdyChannels,
    SpdyConnection,
    WebSocketChannels,
)
from swarmlet.addons.cri.spdy import Data, Opened, Reset
from swarmlet.client.asyncclient import Daemon
from swarmlet.client.sync import ClientError, Refused
from swarmlet.docker.multiplexing import STDERR, STDOUT, FrameReader
from swarmlet.http.exchange import (
    Answer,
    ApiError,
    RawStream,
    Request,
    Upgraded,
    error_response,
)
from swarmlet.http.websocket import WebSocketStream, accept
from swarmlet.util.records import dataclass
from swarmlet.util.waiting import leaf_of

logger = logging.getLogger(__name__)

# A command in a container, with its streams and its exit code.


#: Seconds between two looks at a command that is to be killed, and has no process yet.
LOOK_AGAIN = 0.02

Take = Callable[[int, bytes], Awaitable[None]]


@dataclass(frozen=True, slots=True)
class Command:
    container: str
    words: tuple[str, ...]
    terminal: bool = False
    stdin: bool = False


async def run_command(
    daemon: Daemon,
    command: Command,
    take: Take,
    feed: Callable[[RawStream, str], Awaitable[None]] | None = None,
) -> int:
    """Run *command*, whose output *take* gets, and return its exit code.

    *feed* gets the stream for its input, and its id, which the size of a terminal is set by. If it
    is cancelled, or *take* fails, the command is killed. Raises ClientError.
    """
    document = {
        "Cmd": list(command.words),
        "Tty": command.terminal,
        "AttachStdin": command.stdin,
        "AttachStdout": True,
        "AttachStderr": not command.terminal,
    }
    made = await daemon.ask("POST", f"/containers/{command.container}/exec", document)
    path = f"/exec/{made['Id']}"
    stream = None
    try:
        stream = await daemon.upgrade(f"{path}/start", {"Tty": command.terminal})
        async with trio.open_nursery() as nursery:
            if feed is not None:
                nursery.start_soon(feed, stream, made["Id"])
            await read_output(stream, take, terminal=command.terminal)
            nursery.cancel_scope.cancel()
        found = await daemon.ask("GET", f"{path}/json")
        if found["ExitCode"] is None:  # a probe must not pass by that
            raise ClientError("the connection to the daemon ended before the command did")
    except BaseException:
        with trio.CancelScope(shield=True), trio.move_on_after(5), suppress(ClientError):
            found = await daemon.ask("GET", f"{path}/json")
            while found["Running"] and not found["Pid"]:
                await trio.sleep(LOOK_AGAIN)
                found = await daemon.ask("GET", f"{path}/json")
            if found["Running"]:
                kill(found["Pid"], command.container)
        raise
    finally:
        if stream is not None:
            await trio.aclose_forcefully(stream)
    return int(found["ExitCode"])


def kill(pid: int, container: str) -> None:
    """Kill the process group that *pid* leads, if that is a process of *container*.

    Outside of the daemon's PID namespace the number names another process.
    """
    with suppress(FileNotFoundError, ProcessLookupError):
        if pid > 1 and container in Path(f"/proc/{pid}/cgroup").read_text():
            os.killpg(pid, signal.SIGKILL)


async def read_output(stream: RawStream, take: Take, *, terminal: bool) -> None:
    """Give *take* what comes, until the end."""
    reader = FrameReader()
    while data := await stream.receive_some():
        if terminal:
            await take(STDOUT, data)
            continue
        for kind, piece in reader.feed(data):
            await take(kind, piece)


# Port-forward: a connection into the pod for each one that the client has.
#
# Over SPDY the client opens two streams for each, for data and for an error, which say the port and
# belong together by their header `requestid`. Over a WebSocket (`v4.channel.k8s.io`) it has two
# channels for each port that it has asked for, and so one connection.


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


#: For the client to come, and how many may be awaited.
OFFER_SECONDS, OFFERS_MAX = 60.0, 1000
#: From the end of a container's streams until the daemon tells of its exit.
EXIT_SECONDS = 10.0
VERSION, NEWEST = "v4.channel.k8s.io", "v5.channel.k8s.io"
FORWARDING = "portforward.k8s.io"


@dataclass(frozen=True, slots=True)
class Offer:
    kind: str
    container: str
    request: Any
    until: float


class Streaming:
    """Serves the addresses that it has offered; *address* is its own."""

    def __init__(self, daemon: Daemon) -> None:
        self._daemon = daemon
        self._offers: dict[str, Offer] = {}
        self.address = ""

    def offer(self, kind: str, container: str, request: Any) -> str:
        """Return the address for a client that is let do what *request* says."""
        now = trio.current_time()
        self._offers = {t: offer for t, offer in self._offers.items() if offer.until > now}
        while len(self._offers) >= OFFERS_MAX:
            self._offers.pop(next(iter(self._offers)))
        token = secrets.token_urlsafe(16)
        self._offers[token] = Offer(kind, container, request, now + OFFER_SECONDS)
        return f"{self.address}/{kind}/{token}"

    async def respond(self, request: Request) -> Answer:
        try:
            return self._accept(request)
        except ApiError as exc:
            return error_response(exc.status, str(exc))

    def _accept(self, request: Request) -> Answer:
        """Raises ApiError."""
        _, kind, token = (*request.path.split("/", 2), "", "")[:3]
        offer = self._offers.pop(token, None)
        if offer is None or offer.kind != kind or offer.until < trio.current_time():
            raise ApiError(404, "this address is not known any more; ask for another one")
        protocol = request.headers.get("upgrade", "").lower()
        if protocol == "spdy/3.1":
            chosen = FORWARDING if kind == "portforward" else VERSION
            headers = (("X-Stream-Protocol-Version", chosen),)
            return Upgraded(partial(self._spdy, offer), "", protocol="SPDY/3.1", headers=headers)
        if protocol == "websocket":
            offered = request.headers.get("sec-websocket-protocol", "")
            chosen = NEWEST if NEWEST in offered and kind != "portforward" else VERSION
            agreed = (*accept(request), ("Sec-WebSocket-Protocol", chosen))
            run = partial(self._websocket, offer)
            return Upgraded(run, "", protocol="websocket", headers=agreed)
        raise ApiError(400, "the connection has to be upgraded to SPDY/3.1, or to a WebSocket")

    async def _spdy(self, offer: Offer, raw: RawStream) -> None:
        if offer.kind == "portforward":
            await SpdyForwarding(raw, self._daemon, offer.container).run()
        else:
            channels = SpdyChannels(raw)
            await channels.run(partial(self._serve, offer, channels))

    async def _websocket(self, offer: Offer, raw: RawStream) -> None:
        if offer.kind == "portforward":
            await forward_by_websocket(raw, self._daemon, offer.container, offer.request.port)
        else:
            channels = WebSocketChannels(raw, terminal=offer.request.tty)
            await channels.run(partial(self._serve, offer, channels))

    async def _serve(self, offer: Offer, channels: Channels) -> None:
        """Run the command, or attach, and say how it ended."""
        request = offer.request

        async def take(stream: int, data: bytes) -> None:
            name = "stderr" if stream == STDERR else "stdout"
            if getattr(request, name):
                await channels.send(name, data)

        try:
            if offer.kind == "exec":
                words = tuple(request.cmd)
                command = Command(offer.container, words, request.tty, request.stdin)
                code = await run_command(
                    self._daemon, command, take, partial(self._feed, channels, "/exec/")
                )
                status = _status(code)
            else:
                await self._attach(offer, channels, take)
                status = _status(0)
        except* (ClientError, trio.BrokenResourceError) as failures:
            # A client takes an end without a status for a success.
            status = {"metadata": {}, "status": "Failure", "message": str(leaf_of(failures))}
        await channels.send("error", json.dumps(status).encode())

    async def _attach(
        self, offer: Offer, channels: Channels, take: Callable[[int, bytes], Awaitable[None]]
    ) -> None:
        request = offer.request
        options = {"stream": True, "stdin": request.stdin, "stdout": True, "stderr": True}
        # As with containerd. The daemon does it, since it knows when all input is delivered.
        options["detachAtEnd"] = True
        path = f"/containers/{offer.container}"
        stream = await self._daemon.upgrade(f"{path}/attach", **options)
        try:
            # Only now: if it has ended, the daemon waits for a next run, which never comes.
            found = await self._daemon.ask("GET", f"{path}/json")
            if not found["State"]["Pid"]:
                raise ClientError(f"container {offer.container} is not running")
            async with trio.open_nursery() as nursery:
                feed = partial(self._feed, channels, "/containers/", stream, offer.container)
                nursery.start_soon(feed)
                await read_output(stream, take, terminal=found["Config"]["Tty"])
                nursery.cancel_scope.cancel()
        finally:
            await trio.aclose_forcefully(stream)
        config = found["Config"]
        keeps_input = config.get("OpenStdin") and not config.get("StdinOnce")
        if request.stdin and (config["Tty"] or keeps_input):
            # Keys, or the end of its input, may have detached it: enough that the daemon is there.
            await self._daemon.ask("GET", "/version")
        else:
            await self._check_exit(offer.container)

    async def _check_exit(self, container: str) -> None:
        """Raises ClientError unless it has ended: a daemon that stops also closes its streams."""
        with trio.move_on_after(EXIT_SECONDS):
            try:
                await self._daemon.ask("POST", f"/containers/{container}/wait")
            except Refused as exc:
                if exc.status != 404:
                    raise
            return
        raise ClientError("the connection to the daemon ended before the container did")

    async def _feed(self, channels: Channels, kind: str, stream: RawStream, id_: str) -> None:
        """Give the command what the client types, and its terminal the client's size."""
        with suppress(*GONE):
            while True:
                name, data, is_last = await channels.receive()
                if name == "stdin":
                    if data:
                        await stream.send_all(data)
                    if is_last:
                        await stream.send_eof()
                elif name == "resize" and data:
                    await self._resize(f"{kind}{id_}/resize", data)

    async def _resize(self, path: str, data: bytes) -> None:
        try:
            size = json.loads(data)
            await self._daemon.ask("POST", path, h=int(size["Height"]), w=int(size["Width"]))
        except (ValueError, KeyError, TypeError, ClientError) as exc:
            logger.debug("terminal not resized reason=%s", exc)


def _status(code: int) -> dict[str, Any]:
    """Kubernetes' Status of a command's end."""
    if not code:
        return {"metadata": {}, "status": "Success"}
    return {
        "metadata": {},
        "status": "Failure",
        "reason": "NonZeroExitCode",
        "message": f"command terminated with non-zero exit code: {code}",
        "details": {"causes": [{"reason": "ExitCode", "message": str(code)}]},
    }
