"""Keeps a site's link to its hub. It serves the daemon at a Unix socket:

GET /state    {"Error", "OriginalRuns"}; the error is empty while the link is up
GET /blobs/DIGEST?offset=    as the hub's daemon answers it (api/fleet/images.py)
"""

from __future__ import annotations

import logging
import random
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import trio

from swarmlet import VERSION
from swarmlet.addons.fleet import escrow, greeting, hardware, images
from swarmlet.addons.fleet.multiplexer import Channel, Multiplexer
from swarmlet.addons.fleet.settings import Settings
from swarmlet.addons.fleet.stacks import Stacks
from swarmlet.addons.fleet.upgrade import Upgrade
from swarmlet.client.asyncclient import Daemon
from swarmlet.client.sync import ClientError
from swarmlet.http.exchange import Answer, ApiError, Request, Send, Streamed, json_response
from swarmlet.http.listeners import serve_unix
from swarmlet.http.serving import contained
from swarmlet.model.fleet import (
    ORIGINAL_SECONDS,
    PROCESS_SOCKET,
    SETTINGS_DRIFT,
    TAKEN_OVER,
    TUNNEL_SOCKET,
    read_report_untrusted,
    rollouts_in,
)
from swarmlet.streams.splice import splice
from swarmlet.util.backoff import Backoff
from swarmlet.util.waiting import Notifier, wait_any

logger = logging.getLogger(__name__)

#: The pause before another try doubles from the first figure to the second.
BACKOFF_MIN, BACKOFF_MAX = 1.0, 30.0
#: The pause after the hub has refused this site. A handshake takes some kilobytes.
REJECTED_SECONDS = 300.0
#: Between two looks at the site's status. Only a change is sent.
LOOK_SECONDS, BUSY_LOOK_SECONDS = 5.0, 1.0
STATUS_SECONDS = 30.0
#: For the stream on which the hub takes the next request for a blob.
OFFER_SECONDS = 20.0
ORDERS_BYTES_MAX = 4 << 20


def dialer_of(credentials: Mapping[str, Any]) -> greeting.Dialer:
    identity = credentials.get("Certificate", "") + credentials.get("Key", "")
    takeover = credentials.get("Takeover", 0)
    return greeting.Dialer(credentials["Addresses"], credentials["Fingerprint"], identity, takeover)


class Agent:
    def __init__(self, daemon: Daemon, credentials: dict[str, Any]) -> None:
        self._daemon, self._dialer = daemon, dialer_of(credentials)
        self._view_only = credentials["ViewOnly"]
        #: Its link is for images alone, and the hub does not take it for the site.
        self._is_rehearsal = bool(credentials.get("Rehearsal"))
        self._is_restored = self._is_rehearsal or bool(credentials.get("Takeover"))
        self._original_until = 0.0
        self._error, self._gateway = "it is connecting", ""
        self._stacks = Stacks(daemon, credentials["Name"])
        self._upgrade = Upgrade(daemon)
        self._reboot: Mapping[str, Any] | None = None  # the hub's order
        self._offer, self._offered = trio.open_memory_channel[tuple[Channel, trio.Event]](0)
        self._ordered = Notifier()
        self._settings = Settings(daemon, self._ordered)

    async def run(self, folder: Path) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(serve_unix, folder / PROCESS_SOCKET, self._respond)
            nursery.start_soon(self._upgrade.fetch_packages)
            nursery.start_soon(self._settings.run)
            backoff = Backoff(BACKOFF_MIN, BACKOFF_MAX)
            while True:
                began, pause = trio.current_time(), 0.0
                try:
                    action = "images" if self._is_rehearsal else "link"
                    stream, _ = await self._dialer.greet({"Action": action})
                except greeting.Unreached as exc:
                    self._note(str(exc))
                except greeting.Rejected as exc:
                    self._note(str(exc))
                    if not self._is_rehearsal and str(exc) != TAKEN_OVER:
                        await escrow.forget_hub(self._daemon)
                    pause = REJECTED_SECONDS
                else:
                    self._note("")
                    await self._link(stream, folder)
                    self._note("the connection was lost")
                    if trio.current_time() - began > BACKOFF_MIN * 5:
                        backoff.reset()
                # All sites lose a hub at the same moment, and must not return at the same one.
                await trio.sleep(max(pause, backoff.take()) * random.uniform(0.5, 1))

    def _note(self, error: str) -> None:
        if error != self._error:
            logger.info("link %s", f"down reason={error}" if error else "up")
        self._error = error

    async def _respond(self, request: Request) -> Answer:
        if request.path == "/state":
            original_runs = trio.current_time() < self._original_until
            return json_response({"Error": self._error, "OriginalRuns": original_runs})
        with trio.move_on_after(0 if self._error else OFFER_SECONDS):
            channel, done = await self._offered.receive()
            return await self._fetch_blob(request, channel, done)
        raise ApiError(502, self._error or "the link to the hub is busy")

    async def _fetch_blob(self, request: Request, channel: Channel, done: trio.Event) -> Answer:
        async def produce(send: Send) -> None:
            digest, offset = request.path.removeprefix("/blobs/"), request.query.number("offset", 0)
            try:
                await greeting.send(channel, {"Digest": digest, "Offset": offset})
                if error := (await greeting.receive(channel)).get("Error"):
                    raise ApiError(404, error)
                async for piece in channel:
                    await send(bytes(piece))
            except trio.BrokenResourceError:
                raise ApiError(502, "the link to the hub broke") from None

        async def close() -> None:
            done.set()

        return Streamed(200, produce, close=close, may_refuse=True)

    async def _link(self, stream: trio.abc.Stream, folder: Path) -> None:
        try:
            async with trio.open_nursery() as nursery:

                def accept(channel: Channel, headers: Mapping[str, str]) -> None:
                    nursery.start_soon(self._serve, folder, channel, headers)

                # With a disk, the key opens all that a hub with `view` access may not see.
                if not (self._view_only or self._is_rehearsal):
                    nursery.start_soon(escrow.escrow_key, self._daemon, self._dialer)
                if not self._is_rehearsal:
                    nursery.start_soon(escrow.escrow_backup_access, self._daemon, self._dialer)
                if self._is_restored:
                    nursery.start_soon(images.fetch_missing, self._daemon, self._is_rehearsal)
                await Multiplexer(stream, accept).run()
                nursery.cancel_scope.cancel()
        finally:
            await trio.aclose_forcefully(stream)

    async def _serve(self, folder: Path, channel: Channel, headers: Mapping[str, str]) -> None:
        with contained():
            async with channel:
                match headers[":path"]:
                    case "/reports":
                        works = self._send_reports, self._receive_orders
                        await wait_any(partial(work, channel) for work in works)
                    case "/blobs":
                        await self._offer.send((channel, done := trio.Event()))
                        await done.wait()
                    case "/original":
                        self._original_until = trio.current_time() + ORIGINAL_SECONDS
                    case "/api":
                        async with await trio.open_unix_socket(folder / TUNNEL_SOCKET) as api:
                            await api.send_all(f"{headers['caller']}\n".encode())
                            await splice(channel, api)
                await channel.send_eof()

    async def _send_reports(self, channel: Channel) -> None:
        sent = None
        while True:
            rung = self._ordered.rung
            if (report := await self._report()) != sent:
                await greeting.send(channel, sent := report)
            orders = rollouts_in(report).values()
            is_busy = any(one["State"] == "deploying" and not one["DueAt"] for one in orders)
            with trio.move_on_after(BUSY_LOOK_SECONDS if is_busy else LOOK_SECONDS):
                await self._ordered.wait_beyond(rung)

    async def _receive_orders(self, channel: Channel) -> None:
        while True:
            message = await greeting.receive(channel, ORDERS_BYTES_MAX)
            if not self._view_only:
                self._stacks.message = message
                self._settings.take(message.get("Settings"))
                self._upgrade.take(message.get("Upgrade"))
                self._reboot = message.get("Reboot")
                self._ordered.ring()

    async def _report(self) -> dict[str, Any]:
        follows, stacks, upgrade, settings, reboot = {}, {}, None, None, None
        with trio.move_on_after(STATUS_SECONDS), suppress(ClientError):  # the status says why
            follows = await self._stacks.update(holds_new=self._settings.is_pending)
        try:
            status = await self._daemon.ask("GET", "/swarmlet/status", seconds=STATUS_SECONDS)
            if status["Source"] == "leader":  # no other knows whether they are healthy
                stacks = self._stacks.report(follows, status["Conditions"])
                settings = self._settings.report(status["Conditions"])
                with trio.move_on_after(STATUS_SECONDS), suppress(ClientError):
                    upgrade = await self._upgrade.step(status["Conditions"])
                    if order := self._reboot:
                        reboot = await self._daemon.ask(
                            "POST", "/swarmlet/fleet/reboot/order", order
                        )
        except ClientError as exc:
            summary = "the daemon of the manager with the link does not answer"
            lost = {"ID": "no-daemon", "Severity": "critical", "Summary": summary}
            status = {"Verdict": "critical", "Conditions": [lost | {"Cause": str(exc)}]}
        own = {"Version": VERSION, "ViewOnly": self._view_only, "Stacks": stacks}
        drift = (one["Cause"] for one in status["Conditions"] if one["ID"] == SETTINGS_DRIFT)
        own |= {"Upgrade": upgrade, "Settings": settings, "Reboot": reboot, "TakesSettings": True}
        self._gateway = hardware.gateway() or self._gateway  # the kernel forgets it now and then
        own |= {"Drift": next(drift, ""), "Gateway": self._gateway}
        return read_report_untrusted(status | (status.get("Overview") or {}) | own)
