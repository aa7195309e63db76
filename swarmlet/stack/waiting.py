"""Waits until services have converged: asks the API, and has convergence.py judge the answers."""

from __future__ import annotations

import time
from contextlib import contextmanager
from itertools import islice

from swarmlet.client.sync import Client, ClientError, Refused, Unreachable
from swarmlet.docker.stalewarning import read_doubt
from swarmlet.docker.tasks import FILTER_IDS_MAX
from swarmlet.docker.times import duration
from swarmlet.stack.convergence import (
    Convergence,
    Line,
    Look,
    awaited_nodes,
    count_failures,
    waiting_places,
)

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator
    from typing import Any

#: The shortest pause between two looks, and all that there is with a leader that has no watch.
POLL_SECONDS = 0.2
#: Where an answer takes long, the pause is so many times that, up to POLL_SECONDS_MAX: the daemon
#: that lists a thousand tasks is the one that has to start them.
POLL_FACTOR = 5
POLL_SECONDS_MAX = 2.0
#: The longest time between two looks while nothing changes: timeouts and countdowns go on.
IDLE_SECONDS = 1.0
WATCHED_KINDS = "cluster", "node", "service", "task"
#: A leader may fall in the middle of it; the next one is there long before this.
TIMEOUT_SECONDS = 30.0


class NotConverged(ClientError):
    """A service does not run as its spec says, and waiting longer would not help."""


def is_temporary(error: BaseException) -> bool:
    """Whether a call has failed only because the daemon or the leader is away."""
    return isinstance(error, Unreachable) or (isinstance(error, Refused) and error.status == 503)


class Watcher:
    """Waits for services one after the other, and meanwhile looks at all that are still to come.

    So their times of verification overlap. Failures of a service before its turn are forgiven,
    unless the swarm has given it up: it may fail because one before it does not run yet.
    """

    def __init__(
        self, client: Client, *, wants_all: bool = False, timeout: float = 0.0, advises: bool = True
    ) -> None:
        """*wants_all*: a replica that waits for its node is a failure, once the others run.

        *timeout*: seconds for all waits together, from the first one on; 0 sets no limit.
        *advises*: an error also says how to look at the service and to correct it.
        """
        self._client = client
        self._wants_all, self._advises = wants_all, advises
        #: The IDs of the services that have not converged.
        self.failed: list[str] = []
        self._unchanged: set[str] = set()
        self._timeout = timeout
        self._began: float | None = None
        self._retries = Retries(client)
        self._ids: dict[str, str] = {}  # this and the next two by the names of the services
        self._convergences: dict[str, Convergence] = {}
        self._looks: dict[str, Look] = {}
        self._looked_at = 0.0
        self._queued: set[str] = set()  # those that have had to wait for their turn

    @property
    def names(self) -> tuple[str, ...]:
        """Of the services that are still to be waited for."""
        return tuple(self._ids)

    def add(self, id_: str, name: str, *, fresh: bool = True, wants_rollback: bool = False) -> None:
        """*fresh*: its tasks are new, so every failure counts; else earlier ones are forgiven."""
        self._ids[name] = id_
        if fresh:
            self._convergences[name] = Convergence(
                name, wants_rollback=wants_rollback, advises=self._advises
            )

    def add_unchanged(self, id_: str, name: str, *, wants_rollback: bool) -> None:
        """Add a service that was not touched: the time that its tasks have run already counts."""
        self._ids[name] = id_
        self._unchanged.add(name)
        self._convergences[name] = Convergence(
            name, wants_rollback=wants_rollback, unchanged_at=time.time(), advises=self._advises
        )

    def forget_if_settled(self, name: str) -> bool:
        """Whether an unchanged service runs as it should, so that there is nothing to wait for."""
        if name not in self._unchanged:
            return False
        look = self._recent_look(name)
        if look.done and not look.error:
            del self._ids[name], self._convergences[name]
        return name not in self._ids

    def _recent_look(self, name: str) -> Look:
        is_recent = time.monotonic() - self._looked_at < POLL_SECONDS_MAX
        return (self._looks.get(name) if is_recent else None) or self._look(name)

    def wait(self, name: str) -> None:
        """Wait until the service has converged, and forget it. Raises NotConverged."""
        self._queued |= self._ids.keys() - {name}
        if self._began is None:
            self._began = time.monotonic()
        try:
            with self._progress(name) as show:
                look = self._recent_look(name)
                while True:
                    show(look.lines)
                    if look.error:
                        raise NotConverged(look.error)
                    if look.done:
                        return
                    if 0 < self._timeout < time.monotonic() - self._began:
                        raise NotConverged(_too_late(name, look, self._timeout))
                    self._retries.pause(min(IDLE_SECONDS, look.due_in))
                    look = self._look(name)
        except NotConverged:
            self.failed.append(self._ids[name])
            raise
        finally:
            del self._ids[name]
            self._convergences.pop(name, None)

    def troubles(self) -> list[str]:
        """What the latest look has found wrong with the services that have not converged yet."""
        return [
            f"service {name} has not converged ({look.error or errors[0]})"
            for name, look in self._looks.items()
            if not look.done
            if (errors := [line.text for line in look.lines if line.is_error]) or look.error
        ]

    def wait_for_dependency(self, name: str) -> None:
        if not self.forget_if_settled(name):
            self.wait(name)

    def wait_for_all(self, *, is_last: bool) -> None:
        for name in self.names:
            self.wait_for_dependency(name)

    @contextmanager
    def _progress(self, name: str) -> Iterator[Callable[[Iterable[Line]], None]]:
        """Yield the function that gets the lines of each look at the service *name*."""
        yield lambda _: None

    def _look(self, first: str) -> Look:
        """Look at the service *first*, and at as many others as one question takes."""
        ids = dict(islice(({first: self._ids[first]} | self._ids).items(), FILTER_IDS_MAX))
        self._looks = {}
        answer = self._retries.ask(lambda: _ask_about(self._client, list(ids.values())))
        if answer is None:
            return Look((Line("overall progress", "waiting for the leader to answer"),))
        found, nodes = answer
        now = self._looked_at = time.monotonic()
        for name, id_ in ids.items():
            if id_ not in found:
                self._looks[name] = Look((), error=f"service {id_} not found")
                continue
            service, tasks, waiting = found[id_]
            if name not in self._convergences:
                self._convergences[name] = Convergence(
                    name, old_failures=count_failures(tasks), advises=self._advises
                )
            if name in self._queued:
                self._convergences[name].forgive(tasks)
            look = self._convergences[name].step(service, tasks, nodes, now, waiting)
            if self._wants_all and waiting and look.done and not look.error:
                look = Look(look.lines, error=_still_waiting(name, waiting))
            self._looks[name] = look
        self._queued.discard(first)
        return self._looks[first]


def _too_late(name: str, look: Look, timeout: float) -> str:
    lines = [line for line in look.lines if line.is_error] or look.lines
    state = f" ({lines[0].text})" if lines else ""
    return f"service {name} has not converged within {duration(timeout)}{state}"


def _still_waiting(name: str, places: set[str]) -> str:
    first = f"{name}.{min(places, key=int)}"
    which = f"{first} and {len(places) - 1} more wait" if len(places) > 1 else f"{first} waits"
    return (
        f"{which} for a node that cannot run it now; the swarm continues when the node is back, "
        f"see `swarmlet service ps {name}`"
    )


def _ask_about(client: Client, ids: list[str]) -> tuple[dict[str, tuple[Any, Any, set[str]]], Any]:
    """Each service with its tasks and the places that wait for their nodes; and the nodes."""
    services = {row["ID"]: row for row in client.get("/services", filters={"id": ids})}
    if jobs := [id_ for id_, row in services.items() if "GlobalJob" in row["Spec"]["Mode"]]:
        counted = client.get("/services", status=True, filters={"id": jobs})
        services |= {row["ID"]: row for row in counted}
    tasks = _tasks_of(client, ids, {"_up-to-date": ["true"]})
    nodes = client.get("/nodes")
    awaited = {id_: away for id_, row in services.items() if (away := awaited_nodes(row, nodes))}
    wanted = _tasks_of(client, list(awaited), {"desired-state": ["running", "ready"]})
    found = {
        id_: (row, tasks[id_], waiting_places(wanted.get(id_, ()), awaited.get(id_, ())))
        for id_, row in services.items()
    }
    return found, nodes


def _tasks_of(client: Client, ids: list[str], filters: dict[str, Any]) -> dict[str, list[Any]]:
    tasks: dict[str, list[Any]] = {id_: [] for id_ in ids}
    for row in client.get("/tasks", brief=True, filters={"service": ids, **filters}) if ids else ():
        if "ContainerOf" not in row:  # a task tells itself how often it was started again
            tasks[row["ServiceID"]].append(row)
    return tasks


class Retries:
    """Bears with a cluster that has no leader for a moment, and leaves a busy one its time."""

    def __init__(self, client: Client, kinds: tuple[str, ...] = WATCHED_KINDS) -> None:
        self._client, self._kinds = client, kinds
        self._since: float | None = None
        self._asked_at = time.monotonic()
        self._cursor: str | None = ""  # None: the leader has no watch

    def pause(self, within: float = IDLE_SECONDS) -> None:
        """Wait until something has changed, or until *within* seconds after the last question."""
        took = time.monotonic() - self._asked_at
        time.sleep(min(max(POLL_SECONDS, POLL_FACTOR * took), POLL_SECONDS_MAX))  # noqa: TID251
        wait = round(self._asked_at + within - time.monotonic(), 3)
        if wait <= 0 or self._cursor is None:
            return
        try:
            query = {"kind": self._kinds, "since": self._cursor, "wait": wait}
            self._cursor = self._client.get("/swarmlet/watch", **query)["Cursor"]
        except ClientError as exc:  # the next question says what is wrong
            if isinstance(exc, Refused) and exc.status == 404:
                self._cursor = None

    def ask[T](self, call: Callable[[], T]) -> T | None:
        """Return what *call* returns, None if it has to be tried again. Raises ClientError."""
        self._asked_at = time.monotonic()
        self._client.warning = ""
        try:
            answer = call()
            if reason := read_doubt(self._client.warning):
                raise Refused(503, reason)  # that copy may lack the very change that is watched
        except ClientError as exc:
            now = time.monotonic()
            self._since = self._since if self._since is not None else now
            if not is_temporary(exc) or now - self._since > TIMEOUT_SECONDS:
                raise
            return None
        self._since = None
        return answer
