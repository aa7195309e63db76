"""The routes and the tasks of their services, as the leader told them last.

They are listed only while requests come, and only after the watch has seen a change. Tasks run on
without a leader, so what is known stays in use while none answers.
"""

from __future__ import annotations

import logging
import math
import random
from collections.abc import Collection, Iterable
from contextlib import suppress
from operator import attrgetter
from typing import Any, NamedTuple

import trio

from swarmlet.addons.ingress.routes import LABEL, Route, read_routes
from swarmlet.client.asyncclient import Daemon
from swarmlet.client.sync import ClientError
from swarmlet.client.watch import Watch, expired
from swarmlet.fields.errors import SpecError
from swarmlet.util.numerals import is_number
from swarmlet.util.waiting import Notifier

logger = logging.getLogger(__name__)

#: The fewest seconds between two looks, however much changes.
FRESH_SECONDS = 1.0
#: From the beginning of a look, until requests go on with what is known.
TIMEOUT_SECONDS = 0.5


class Place(NamedTuple):
    task: str
    node: str
    port: int
    service: str


class Table:
    """Its owner runs follow()."""

    def __init__(self, daemon: Daemon) -> None:
        self._daemon = daemon
        self._watch = Watch(daemon, "service", "task", "node")
        self._changed = expired()  # since the last look began
        self.routes: list[Route] = []
        self._tasks: dict[str, list[tuple[str, str]]] = {}  # by service: task and node
        self._old_ports: dict[tuple[str, Route], int] = {}  # of tasks that await their update
        self._warned: dict[str, str] = {}  # of which label, by service
        self._is_known = False
        self._failure = ""  # of the last look
        self._began_at = self._ended_at = -math.inf
        self._wanted = trio.Event()  # set until the look has ended
        self._ended = Notifier()

    def places(self, routes: Iterable[Route]) -> list[Place]:
        """Where tasks run for *routes*, in any order."""
        places = [
            Place(task, node, self._old_ports.get((task, route), route.port), route.service)
            for route in routes
            for task, node in self._tasks.get(route.service, ())
        ]
        random.shuffle(places)
        return places

    def successors(self, routes: Iterable[Route]) -> list[Route]:
        """The routes that take the same requests now, to whichever service and port."""
        requests_of = attrgetter("host", "path", "is_exact", "is_plain")
        taken = set(map(requests_of, routes))
        return [route for route in self.routes if requests_of(route) in taken]

    async def refresh(self, age: float = FRESH_SECONDS) -> None:
        """Look if something may have changed, and the last look is older than *age*.

        Raises ClientError if nothing is known.
        """
        now = trio.current_time()
        if self._changed.is_set() and now - self._ended_at >= age:
            if not self._wanted.is_set():
                self._began_at = now
                self._wanted.set()
            if not self._is_known:
                await self._ended.wait()
            elif not self._failure:
                with trio.move_on_at(self._began_at + TIMEOUT_SECONDS):
                    await self._ended.wait()
        if not self._is_known:
            raise ClientError(self._failure)

    async def follow(self) -> None:
        """Look whenever that is wanted, until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._watch.run)
            await self._look_when_wanted()

    async def _look_when_wanted(self) -> None:
        while True:
            await self._wanted.wait()
            try:
                changed = self._watch.mark()
                await self._look()
                self._changed = changed
                self._is_known, self._failure = True, ""
            except Exception as exc:  # also a bug, which must not end the requests under way
                if not self._failure:
                    trace = not isinstance(exc, ClientError)
                    logger.warning("routes not read, those known are used: %s", exc, exc_info=trace)
                self._failure = str(exc)
            self._wanted, self._ended_at = trio.Event(), trio.current_time()
            self._ended.ring()

    async def _look(self) -> None:
        routes: list[Route] = []
        names, moved = {}, {}
        for service in await self._daemon.ask("GET", "/services", filters={"label": [LABEL]}):
            name, label = service["Spec"]["Name"], service["Spec"]["Labels"][LABEL]
            names[service["ID"]] = name
            routes += (own := self._read(name, label))
            if ports := _ports_before(service, own):
                moved[service["ID"]] = ports
        running = await self._running(names)
        updated = {task["ID"] for task in await self._running(moved, up_to_date=True)}
        tasks: dict[str, list[tuple[str, str]]] = {name: [] for name in names.values()}
        for task in running:
            tasks[names[task["ServiceID"]]].append((task["ID"], task["NodeID"]))
        self.routes, self._tasks = routes, tasks
        self._old_ports = {
            (task["ID"], route): port
            for task in running
            if task["ID"] not in updated
            for route, port in moved.get(task["ServiceID"], {}).items()
        }

    async def _running(self, services: Collection[str], *, up_to_date: bool = False) -> list[Any]:
        if not services:
            return []
        # A task of a job is wanted as `complete` from its start.
        filters = {"service": list(services), "desired-state": ["running", "complete"]}
        filters |= {"_up-to-date": ["true"]} if up_to_date else {}
        found = await self._daemon.ask("GET", "/tasks", brief=True, filters=filters)
        return [task for task in found if task["Status"]["State"] == "running"]

    def _read(self, service: str, label: str) -> list[Route]:
        """Return the routes in *label*; what is wrong with it is logged once."""
        try:
            routes, fault = read_routes(service, label), ""
        except SpecError as exc:
            routes, fault = [], f"routes ignored service={service}: {exc}"
        # Taken for a port, a slip such as `shop, 8080` would open the service to every host.
        if number := next((route.host for route in routes if is_number(route.host)), ""):
            advice = f"for a port of all hosts write `/ {number}`"
            fault = f"route for a host named {number} service={service}: {advice}"
        if fault and self._warned.get(service) != label:
            logger.warning("%s", fault)
            self._warned[service] = label
        return routes


def _ports_before(service: dict[str, Any], routes: Iterable[Route]) -> dict[Route, int]:
    """Those of its *routes* that led to another port in the version before, each with that port."""
    requests_of = attrgetter("host", "path", "is_exact")
    labels = (service.get("PreviousSpec") or {}).get("Labels") or {}
    before: dict[object, list[int]] = {}
    with suppress(SpecError):
        for old in read_routes("", labels.get(LABEL, "")):
            before.setdefault(requests_of(old), []).append(old.port)
    return {
        route: ports[0]
        for route in routes
        if (ports := before.get(requests_of(route))) and route.port not in ports
    }
