"""Exec, attach and port-forward: what their answers' addresses lead to.

An address is good once, and for a minute. The client upgrades its connection to SPDY, or to a
WebSocket, and each stream, or the first byte of a message, says whether it is stdin, stdout,
stderr, the size of the terminal, or how it all ended (Kubernetes' `v4.channel.k8s.io`).
"""

from __future__ import annotations

import json
import logging
import secrets
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any

import trio

from swarmlet.addons.cri.channels import Channels, SpdyChannels, WebSocketChannels
from swarmlet.addons.cri.commands import Command, read_output, run_command
from swarmlet.addons.cri.forwarding import SpdyForwarding, forward_by_websocket
from swarmlet.api.asyncclient import Daemon
from swarmlet.api.client import ClientError, Refused
from swarmlet.api.http.exchange import (
    Answer,
    ApiError,
    RawStream,
    Request,
    Upgraded,
    error_response,
)
from swarmlet.api.http.websocket import accept
from swarmlet.docker.multiplexing import STDERR
from swarmlet.util.records import dataclass
from swarmlet.util.waiting import leaf_of

logger = logging.getLogger(__name__)

#: For the client to come, and how many may be awaited.
OFFER_SECONDS, OFFERS_MAX = 60.0, 1000
#: From the end of a container's streams until the daemon tells of its exit.
EXIT_SECONDS = 10.0
VERSION, NEWEST = "v4.channel.k8s.io", "v5.channel.k8s.io"
FORWARDING = "portforward.k8s.io"
GONE = (trio.BrokenResourceError, trio.ClosedResourceError)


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
