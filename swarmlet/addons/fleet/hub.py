"""Accepts the links of sites, and keeps what they report. It serves the daemon at a Unix socket:

GET /state                  {"Error", "Uptime", "Sites"}; Site.state() says what a site has
GET /machines               {"Machines"}: the blank machines that are connected
POST /sites/NAME            upgrades to a connection to that site's API, for ?user= with ?role=
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from dataclasses import field
from functools import partial
from pathlib import Path
from typing import Any

import trio

from swarmlet.addons.fleet import greeting, machines
from swarmlet.addons.fleet.incidents import report_problems
from swarmlet.addons.fleet.listening import Listener
from swarmlet.addons.fleet.multiplexer import Channel, Multiplexer
from swarmlet.addons.fleet.orders import LatestReport, Orders
from swarmlet.client.asyncclient import Daemon
from swarmlet.client.sync import ClientError, Refused
from swarmlet.fields.errors import SpecError
from swarmlet.http.exchange import (
    Answer,
    ApiError,
    RawStream,
    Request,
    Upgraded,
    as_json,
    json_response,
)
from swarmlet.http.listeners import serve_unix
from swarmlet.model.fleet import (
    ORIGINAL_SECONDS,
    PROCESS_SOCKET,
    TAKEN_OVER,
    fingerprint,
    read_report_untrusted,
)
from swarmlet.model.restores import TAKEOVER_MAX
from swarmlet.streams.splice import splice
from swarmlet.streams.tls import TlsStream
from swarmlet.util.records import dataclass

logger = logging.getLogger(__name__)

#: Connections that have not shown a certificate or a token yet. One more ends the oldest.
STRANGERS_MAX = 256
#: Links of one site. It has several while its managers know no leader, or an old one is dead.
LINKS_MAX = 3
#: The least time between two reports of a link, and between two tries to ask the daemon.
REPORT_SECONDS = RETRY_SECONDS = 1.0
#: The least time between two writes that a site asks for.
KEY_SECONDS = 5.0
#: For a site to show that it is alive. A dead one's link is noticed only much later.
PROBE_SECONDS, PROBE_LOOK_SECONDS = 8.0, 0.1
WATCHED = "fleet_site", "rollout", "enrollment_file", "fleet_machine"


@dataclass(slots=True)
class Site:
    name: str
    links: dict[Multiplexer, trio.CancelScope] = field(default_factory=dict)
    #: By link, in the order in which they came.
    reports: dict[Multiplexer, LatestReport] = field(default_factory=dict)
    #: Of the last link that has ended.
    last_report: dict[str, Any] | None = None
    heard_at: float | None = None
    key_due_at: float = 0.0
    takeover: int = 0
    original_until: float = 0.0
    rehearsals: dict[trio.CancelScope, None] = field(default_factory=dict)
    #: One change at a time, so that a site cannot keep the others waiting.
    changing_dns: trio.Lock = field(default_factory=trio.Lock)

    async def signal(self, path: str) -> bool:
        """Open a stream without content on each link. Return whether the site answers."""
        links, began = list(self.links), trio.current_time()
        async with AsyncExitStack() as channels:
            for link in links:
                with suppress(trio.BrokenResourceError):
                    await channels.enter_async_context(link.open(path))
            with trio.move_on_after(PROBE_SECONDS if links else 0):
                while all(link.heard_at <= began for link in links):  # noqa: ASYNC110
                    await trio.sleep(PROBE_LOOK_SECONDS)
                return True
        return False

    def best_link(self) -> Multiplexer | None:
        """The one that has reported last. A manager that is cut off from a leader comes second."""

        def has_leader(link: Multiplexer) -> bool:
            conditions = self.reports[link].report["Conditions"]
            return all(one["ID"] != "no-leader" for one in conditions)

        return max(reversed(self.reports), key=has_leader, default=None)

    def state(self) -> dict[str, Any]:
        heard_at = max((link.heard_at for link in self.links), default=self.heard_at)
        best = self.best_link()
        return {
            "Connected": best is not None,
            "OriginalRuns": trio.current_time() < self.original_until,
            "SilentSeconds": None if heard_at is None else trio.current_time() - heard_at,
            "Report": self.reports[best].report if best else self.last_report,
            "HealthySeconds": self.reports[best].healthy_seconds() if best else {},
        }


class Hub:
    def __init__(self, daemon: Daemon, credentials: dict[str, Any]) -> None:
        self._daemon, self._orders, self._started_at = daemon, Orders(daemon), trio.current_time()
        self._context = greeting.hub_context(credentials["Certificate"], credentials["Key"])
        self._listener = Listener(credentials["Listen"], self._serve)
        self._sites: dict[str, Site] = {}  # by the fingerprints of their certificates
        self._strangers: dict[trio.CancelScope, None] = {}
        self._loading = trio.Lock()
        self._asking = trio.CapacityLimiter(4)  # strangers must not keep the daemon busy
        self._changing_dns = trio.CapacityLimiter(4)  # each is a process
        self._machines = machines.Machines(daemon, credentials["Key"], self._load_sites)
        self._keep(credentials)

    async def run(self, folder: Path) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(serve_unix, folder / PROCESS_SOCKET, self._respond)
            nursery.start_soon(self._listener.run)
            nursery.start_soon(self._follow_sites)
            nursery.start_soon(self._orders.advance)
            nursery.start_soon(report_problems, self._daemon, self._states)

    def _states(self) -> dict[str, dict[str, Any]]:
        return {site.name: site.state() for site in self._sites.values()}

    # The list of sites.

    async def _follow_sites(self) -> None:
        cursor = ""
        while True:
            try:
                found = await self._daemon.ask("GET", "/swarmlet/watch", kind=WATCHED, since=cursor)
                if found["Cursor"] != cursor:
                    await self._load_sites()
                    await self._orders.load()
                cursor = found["Cursor"]
            except ClientError:
                await trio.sleep(RETRY_SECONDS)

    async def _load_sites(self) -> None:
        """Raises ClientError."""
        async with self._loading:
            self._keep(await self._daemon.ask("GET", "/swarmlet/fleet/credentials"))

    def _keep(self, credentials: dict[str, Any]) -> None:
        self._machines.keep(credentials)
        names, takeovers = credentials["Sites"], credentials.get("Takeovers", {})
        for key in self._sites.keys() - names.keys():
            gone = self._sites.pop(key)
            for scope in *gone.links.values(), *gone.rehearsals:
                scope.cancel()
        for key in names.keys() - self._sites.keys():
            self._sites[key] = Site(names[key])
        for site in self._sites.values():
            site.takeover = max(site.takeover, takeovers.get(site.name, 0))

    # Connections.

    async def _serve(self, plain: trio.SocketStream) -> None:
        stream, follows = TlsStream(plain, self._context, server_side=True), None
        with trio.move_on_after(greeting.GREETING_SECONDS) as scope:
            if len(self._strangers) >= STRANGERS_MAX:
                del self._strangers[oldest := next(iter(self._strangers))]
                oldest.cancel()
            self._strangers[scope] = None
            try:
                await stream.do_handshake()
                follows = await self._greet(stream)
            finally:
                self._strangers.pop(scope, None)
        if follows is not None:
            await follows()

    async def _greet(self, stream: TlsStream) -> Callable[[], Awaitable[None]] | None:
        """Answer the greeting. Return what serves the connection, if it goes on."""
        request = await greeting.receive(stream)
        action, key = request.pop("Action", None), fingerprint(stream.peer_certificate() or b"")
        if action in machines.ACTIONS:
            return await self._machines.greet(stream, action, request)
        site, takeover = self._sites.get(key), request.pop("Takeover", 0)
        answer: dict[str, Any] = {}
        try:
            if action == "join":
                async with self._asking:
                    answer = await self._daemon.ask("POST", "/swarmlet/fleet/sites", request)
                await self._load_sites()
            elif site is None:
                answer = {"Error": "the hub does not know this site, or has removed it"}
            elif action == "probe":
                answer = {"Alive": await site.signal("/probe"), "Takeover": site.takeover}
            elif action == "images":
                pass
            elif not await self._is_newest_copy(site, takeover):
                answer = {"Error": TAKEN_OVER}
            elif action == "leave":
                await self._daemon.ask("POST", f"/swarmlet/fleet/sites/{site.name}/leave")
            elif action == "escrow":
                name, part = (
                    ("backup-access", "Access") if "Access" in request else ("recovery-key", "Key")
                )
                await self._store(site, name, {part: request.get(part)})
            elif action == "dns":
                async with site.changing_dns, self._changing_dns:
                    path = f"/swarmlet/fleet/sites/{site.name}/dns"
                    answer = await self._daemon.ask("POST", path, request.get("Change") or {})
            elif action != "link":
                answer = {"Error": "the hub does not know this request; upgrade it"}
        except ClientError as exc:
            is_final = isinstance(exc, Refused) and exc.status < 500
            answer = answer or {"Error": str(exc) if is_final else "the hub is busy; try again"}
        await greeting.send(stream, answer)
        if answer or (site := self._sites.get(key)) is None:
            return None
        if action == "link" and takeover == site.takeover:  # no other has come meanwhile
            return partial(self._link, site, stream)
        return partial(self._serve_rehearsal, site, stream) if action == "images" else None

    async def _is_newest_copy(self, site: Site, takeover: object) -> bool:
        """A copy that has taken the site over ends the original's links. Raises ClientError."""
        if not isinstance(takeover, int) or takeover >= TAKEOVER_MAX:
            return False
        if takeover > site.takeover:
            try:
                await self._store(site, "takeover", {"Takeover": takeover})
            except Refused as exc:  # during its own upgrade, the hub keeps it in memory
                if exc.status >= 500:
                    raise
            if takeover >= site.takeover:
                site.takeover, site.original_until = takeover, 0.0
                for scope in site.links.values():
                    scope.cancel()
        if takeover < site.takeover:
            site.original_until = trio.current_time() + ORIGINAL_SECONDS
            await site.signal("/original")
        return takeover == site.takeover

    async def _store(self, site: Site, name: str, body: dict[str, Any]) -> None:
        """Raises ClientError."""
        # It may be a write, so a site must not send them as fast as it likes.
        due = site.key_due_at = max(trio.current_time(), site.key_due_at) + KEY_SECONDS
        await trio.sleep_until(due - KEY_SECONDS)
        async with self._asking:
            await self._daemon.ask("PUT", f"/swarmlet/fleet/sites/{site.name}/{name}", body)

    async def _serve_rehearsal(self, site: Site, stream: TlsStream) -> None:
        """It gets blobs, and neither orders nor calls. Nothing counts it as the site."""
        link = Multiplexer(stream)
        for old in list(site.rehearsals)[: 1 - LINKS_MAX]:
            old.cancel()
        async with trio.open_nursery() as nursery:
            site.rehearsals[nursery.cancel_scope] = None
            try:
                nursery.start_soon(self._orders.serve_blobs, site.name, link)
                await link.run()
            finally:
                del site.rehearsals[nursery.cancel_scope]
            nursery.cancel_scope.cancel()

    async def _link(self, site: Site, stream: TlsStream) -> None:
        link = Multiplexer(stream)
        for old in list(site.links.values())[: 1 - LINKS_MAX]:
            old.cancel()
        with trio.CancelScope() as site.links[link]:
            try:
                channel, latest = link.open("/reports"), LatestReport()
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(link.run)
                    nursery.start_soon(self._orders.send, site.name, channel, latest)
                    nursery.start_soon(self._orders.serve_blobs, site.name, link)
                    await self._read_reports(site, link, channel, latest)  # as long as it lasts
                    nursery.cancel_scope.cancel()
            finally:
                del site.links[link]
                if last := site.reports.pop(link, None):
                    site.last_report = last.report
                site.heard_at = max(link.heard_at, site.heard_at or link.heard_at)

    async def _read_reports(
        self, site: Site, link: Multiplexer, channel: Channel, latest: LatestReport
    ) -> None:
        with suppress(trio.BrokenResourceError):
            while True:
                try:
                    latest.take(read_report_untrusted(await greeting.receive(channel)))
                except SpecError as exc:
                    logger.warning("report refused site=%s reason=%r", site.name, str(exc)[:200])
                    return
                site.reports.pop(link, None)
                site.reports[link] = latest
                await trio.sleep(REPORT_SECONDS)

    # What the daemon asks.

    async def _respond(self, request: Request) -> Answer:
        if request.path == "/state":
            sites, uptime = self._states(), trio.current_time() - self._started_at
            return json_response({"Error": self._listener.error, "Uptime": uptime, "Sites": sites})
        if request.path == "/machines":
            reports = {name: one["Report"] or {} for name, one in self._states().items()}
            gateways = {name: report.get("Gateway", "") for name, report in reports.items()}
            return json_response({"Machines": self._machines.states(gateways)})
        name = request.path.removeprefix("/sites/")
        site = next((one for one in self._sites.values() if one.name == name), None)
        if site is None or (link := site.best_link()) is None:
            raise ApiError(502, f"site {name} is not connected; see `swarmlet fleet ls`")
        caller = as_json([request.query.text("user"), request.query.text("role")]).decode()
        try:
            channel = link.open("/api", {"caller": caller})
        except trio.BrokenResourceError as exc:
            raise ApiError(502, f"site {name}: {exc}") from None

        async def join(client: RawStream) -> None:
            await splice(client, channel)

        return Upgraded(join, close=channel.aclose)
