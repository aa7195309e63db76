"""On the hub: sends each site its orders and its blobs, and keeps the rollouts going."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import trio

from swarmlet.addons.fleet import greeting
from swarmlet.addons.fleet.multiplexer import Channel, Multiplexer
from swarmlet.addons.fleet.settings import for_site
from swarmlet.client.asyncclient import Daemon
from swarmlet.client.sync import ClientError
from swarmlet.http.upstream import Broken
from swarmlet.images.reference import is_blob_digest
from swarmlet.model.fleet import REBOOT, SETTINGS, UPGRADE, rollouts_in
from swarmlet.util.waiting import Notifier
lazy from swarmlet.addons.fleet.project import Project

logger = logging.getLogger(__name__)

#: Between two steps of a rollout, and after a request for a blob that was refused.
STEP_SECONDS = 1.0


class LatestReport:
    """The last report of one link, and since when it has said that each stack is healthy."""

    def __init__(self) -> None:
        self.report: dict[str, Any] = {}
        self.changed = Notifier()
        self._since: dict[tuple[str, str], float] = {}  # by the stack and the ID of its order

    def take(self, report: dict[str, Any]) -> None:
        stacks, now = rollouts_in(report).items(), trio.current_time()
        healthy = ((name, one["ID"]) for name, one in stacks if one["State"] == "deployed")
        self.report, self._since = report, {key: self._since.get(key, now) for key in healthy}
        self.changed.ring()

    def healthy_seconds(self) -> dict[str, float]:
        return {name: trio.current_time() - since for (name, _), since in self._since.items()}


def with_shares(site: str, message: Mapping[str, Any]) -> dict[str, Any]:
    """Return *message* with only the files and variables that *site* uses. It may take a second."""
    orders, variables = {}, dict[str, str]()
    for name, order in message["Orders"].items():
        try:
            share, used = Project.unpack(order["Project"]).share_of(site, message["Variables"])
        except Exception:  # the other stacks and sites go on
            logger.exception("project cannot be read stack=%s site=%s", name, site)
            fault = "the hub cannot read its files; run `swarmlet fleet deploy` again"
            share, used = Project(stack=name, directory="/", fault=fault), {}
        orders[name] = {**order, "Project": share.pack(), "Variables": used}
        variables |= used  # for a site of 1.0.0
    settings = message["Settings"] and for_site(site, message["Settings"], message["Variables"])
    return {**message, "Orders": orders, "Variables": variables, "Settings": settings}


class Orders:
    def __init__(self, daemon: Daemon) -> None:
        self._daemon = daemon
        self._known: Mapping[str, Any] | None = None  # the answer of /swarmlet/fleet/orders
        self._changed = Notifier()
        #: Each link waits for one of these alone: a second wait would take two tasks, or 8 KB.
        self._senders: set[Notifier] = set()
        self._translating = trio.CapacityLimiter(1)

    async def load(self) -> None:
        """Raises ClientError."""
        self._known = await self._daemon.ask("GET", "/swarmlet/fleet/orders")
        for changed in self._changed, *self._senders:
            changed.ring()

    async def advance(self) -> None:
        """For ever. The daemon decides, from the reports."""
        while True:
            stacks = self._known["Stacks"] if self._known else {}
            if not any(stacks.values()):
                await self._changed.wait()
            for name in filter(stacks.get, stacks):
                with suppress(ClientError):
                    await self._daemon.ask("POST", f"/swarmlet/fleet/stacks/{name}/advance")
            await trio.sleep(STEP_SECONDS)

    def message_for(self, site: str, report: Mapping[str, Any]) -> dict[str, Any] | None:
        """Only those stacks that the site does not report yet, since a project may be large."""
        if not (self._known and report and site in self._known["Sites"]) or report["ViewOnly"]:
            return None
        own, revisions = self._known["Sites"][site], self._known["Revisions"]
        orders = {
            name: {"ID": order["ID"], **revisions[order["Revision"]]}
            for name, order in own["Orders"].items()
        }
        upgrade, settings = orders.pop(UPGRADE, None), orders.pop(SETTINGS, None)
        settings, reboot = settings if report["TakesSettings"] else None, orders.pop(REBOOT, None)
        new = {
            name: order
            for name, order in orders.items()
            if report["Stacks"].get(name, {}).get("ID") != order["ID"]
        }
        # It keeps following a stack for which it has no order now, as while a rollout is halted.
        names = sorted({*orders, *(report["Stacks"].keys() & self._known["Stacks"].keys())})
        variables = own["Variables"] if new or settings else {}
        message = {"Stacks": names, "Orders": new, "Variables": variables}
        return message | {"Upgrade": upgrade, "Settings": settings, "Reboot": reboot}

    async def send(self, site: str, channel: Channel, reports: LatestReport) -> None:
        """Return when the link has ended."""
        sent = None
        self._senders.add(reports.changed)
        try:
            while True:
                rung = reports.changed.rung
                if (new := self.message_for(site, reports.report)) and new != sent:
                    sent = new
                    if new["Orders"] or new["Settings"]:
                        new = await trio.to_thread.run_sync(
                            with_shares, site, new, limiter=self._translating
                        )
                    await greeting.send(channel, new)
                await reports.changed.wait_beyond(rung)
        except trio.BrokenResourceError:
            pass
        finally:
            self._senders.remove(reports.changed)

    async def serve_blobs(self, site: str, link: Multiplexer) -> None:
        """One at a time. A site cannot open a stream, so one is kept open for its next request."""
        while True:
            try:
                async with link.open("/blobs") as channel:
                    await self._serve_blob(site, channel)
                    await channel.send_eof()
            except trio.BrokenResourceError, Broken:
                await trio.sleep(STEP_SECONDS)

    async def _serve_blob(self, site: str, channel: Channel) -> None:
        request = await greeting.receive(channel)
        digest, offset = request.get("Digest"), request.get("Offset")
        if not (isinstance(digest, str) and is_blob_digest(digest) and isinstance(offset, int)):
            raise trio.BrokenResourceError("it is not a request for a blob")
        try:
            path = f"/swarmlet/fleet/sites/{site}/blobs/{digest}"
            async with self._daemon.stream("GET", path, offset=offset) as blob:
                await greeting.send(channel, {})
                while piece := await blob.receive():
                    await channel.send_all(piece)
        except ClientError as exc:
            await greeting.send(channel, {"Error": str(exc)})
            await trio.sleep(STEP_SECONDS)
