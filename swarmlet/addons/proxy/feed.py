"""Follows what this node's daemon knows of routed services and their tasks (daemon/proxyfeed.py).

The last word stays in use while the daemon is away. The proxy confirms each one when its requests
to the tasks that have left are over, and only then are those tasks stopped. It also tells the
counts of its requests, a line for each service whose counts have changed.
"""

from __future__ import annotations

import json
import logging
from base64 import b64decode
from collections import defaultdict
from collections.abc import Callable, Mapping
from typing import Any

import trio

from swarmlet.addons.proxy.backends import Backend, User
from swarmlet.addons.proxy.loop import Loop
from swarmlet.client.asyncclient import Daemon
from swarmlet.client.sync import ClientError
from swarmlet.http.exchange import RawStream
from swarmlet.model.requestcounts import RequestCounts
from swarmlet.util.backoff import Backoff
from swarmlet.util.httpstream import FAULTS
from swarmlet.util.records import dataclass
from swarmlet.util.waiting import Notifier, leaf_of

logger = logging.getLogger(__name__)

#: Seconds between two tries to reach the daemon: at first, and at most.
RETRY_SECONDS, RETRY_SECONDS_MAX = 0.05, 0.5
#: Seconds that a task which is to stop is kept running for requests under way.
DRAIN_SECONDS = 10.0
#: Seconds between two reports of the counts of requests.
COUNTS_SECONDS = 2.0


@dataclass(frozen=True, slots=True)
class Task:
    id: str
    node: str
    address: str
    is_ready: bool
    is_outdated: bool = False  # it is of the version that had Service.routes_before


@dataclass(frozen=True, slots=True)
class Service:
    name: str
    tasks: tuple[Task, ...]
    routes: str = ""  # as its label has them
    routes_before: str = ""
    is_function: bool = False


@dataclass(frozen=True, slots=True)
class Secret:
    name: str
    labels: Mapping[str, str]
    data: bytes


@dataclass(frozen=True, slots=True)
class Table:
    services: tuple[Service, ...] = ()
    secrets: tuple[Secret, ...] = ()  # the newest first
    suspect: frozenset[str] = frozenset()  # nodes
    lost: frozenset[str] = frozenset()


def read_table(document: Any) -> Table:
    services = (
        Service(
            one["Name"],
            tuple(
                Task(t["ID"], t["Node"], t["Address"], t["Ready"], t["Outdated"])
                for t in one["Tasks"]
            ),
            one["Routes"],
            one["RoutesBefore"],
            one["Function"],
        )
        for one in document["Services"]
    )
    secrets = (Secret(s["Name"], s["Labels"], b64decode(s["Data"])) for s in document["Secrets"])
    suspect, lost = frozenset(document["Suspect"]), frozenset(document["Lost"])
    return Table(tuple(services), tuple(secrets), suspect, lost)


class Feed:
    """Keeps a Backend for each port of a task that was asked for. *changed* gets each table."""

    def __init__(self, loop: Loop, changed: Callable[[Table], None]) -> None:
        self._loop, self._tell = loop, changed
        self.table: Table | None = None
        self.tasks: dict[str, Task] = {}
        self.changed = Notifier()
        #: Why there is no table yet.
        self.failure = "the daemon has not named the routes yet"
        #: By service, and under "" for the requests without a route.
        self.counts: defaultdict[str, RequestCounts] = defaultdict(RequestCounts)
        self._backends: dict[tuple[str, int, str | None], Backend] = {}
        self._draining: list[tuple[int, float, list[Backend]]] = []  # by version, until when
        self._taken = 0
        self._error: str | None = None  # until it listens, or fails to
        self._news = Notifier()

    def backend(self, task: Task, port: int, tls_name: str | None = None) -> Backend:
        if (backend := self._backends.get(key := (task.id, port, tls_name))) is None:
            backend = self._backends[key] = Backend(
                self._loop, task.id, task.address, port, tls_name
            )
            self._update(backend)
        return backend

    def _update(self, backend: Backend) -> None:
        task, table = self.tasks.get(backend.task), self.table
        assert table is not None
        backend.is_ready = task is not None and task.is_ready
        if task is not None:
            backend.address, backend.is_lost = task.address, task.node in table.lost
            backend.is_suspect = backend.is_lost or task.node in table.suspect

    def take(self, table: Table, version: int = 0) -> None:
        self.table = table
        self.tasks = {task.id: task for service in table.services for task in service.tasks}
        for name in self.counts.keys() - {"", *(service.name for service in table.services)}:
            del self.counts[name]
        left, lost = list[Backend](), list[User]()
        for key, backend in tuple(self._backends.items()):
            was_ready, was_lost = backend.is_ready, backend.is_lost
            self._update(backend)
            if was_ready and not backend.is_ready:
                backend.close_kept()
                left.append(backend)
            if backend.is_lost and not was_lost:
                backend.close_kept()
                lost += backend.users
            if backend.task not in self.tasks:
                del self._backends[key]
        self._tell(table)
        for user in lost:  # only now, so that they find the other tasks
            user.on_node_lost()
        if left:
            self._draining.append((version, trio.current_time() + DRAIN_SECONDS, left))
        self._taken = version
        self.changed.ring()
        self._news.ring()

    def report(self, error: str | None) -> None:
        """Tell the daemon why this proxy does not serve; "" if it does, and None if it ends."""
        self._error = error
        self._news.ring()

    async def follow(self, daemon: Daemon, **query: Any) -> None:
        """Follow until cancelled. The *query* is that of /swarmlet/routes/follow."""
        backoff = Backoff(RETRY_SECONDS, RETRY_SECONDS_MAX)
        while True:
            try:
                async with await daemon.upgrade("/swarmlet/routes/follow", **query) as stream:
                    backoff.reset()
                    self._draining, self._taken = [], 0
                    async with trio.open_nursery() as nursery:
                        nursery.start_soon(self._confirm, stream)
                        await self._read(stream)
                        nursery.cancel_scope.cancel()
            except Exception as group:  # also a bug, which must not end the requests under way
                exc = leaf_of(group)
                if str(exc) != self.failure:
                    is_bug = not isinstance(exc, (ClientError, *FAULTS))
                    logger.warning("routes not read reason=%s", exc, exc_info=is_bug)
                self.failure = str(exc)
            await backoff.sleep()

    async def _read(self, stream: RawStream) -> None:
        pending = bytearray()
        while piece := await stream.receive_some(1 << 18):
            pending += piece
            if b"\n" in piece:
                *lines, pending = pending.split(b"\n")
                document = json.loads(lines[-1])
                self.take(read_table(document), document["Version"])

    async def _confirm(self, stream: RawStream) -> None:
        told, counted = None, dict[str, list[float]]()
        while True:
            since, now = self._news.rung, trio.current_time()
            self._draining = [
                (version, until, backends)
                for version, until, backends in self._draining
                if now < until and any(one.users and not one.is_lost for one in backends)
            ]
            drained = self._draining[0][0] - 1 if self._draining else self._taken
            if (news := {"Version": drained, "Error": self._error}) != told:
                await stream.send_all(json.dumps(told := news).encode() + b"\n")
            if not self._draining:
                counted = await self._tell_counts(stream, counted)
            with trio.move_on_after(0.02 if self._draining else COUNTS_SECONDS):
                await self._news.wait_beyond(since)

    async def _tell_counts(
        self, stream: RawStream, before: Mapping[str, list[float]]
    ) -> dict[str, list[float]]:
        """Return what the daemon knows now. It is told null for a service that is gone."""
        now = {name: counts.write() for name, counts in self.counts.items()}
        changed = (name for name in {*before, *now} if before.get(name) != now.get(name))
        lines = (json.dumps({"Service": name, "Counts": now.get(name)}) for name in changed)
        if text := "".join(f"{line}\n" for line in lines):
            await stream.send_all(text.encode())
        return now
