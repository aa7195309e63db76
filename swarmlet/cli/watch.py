"""Waits until the swarm has done what a command asked for, and shows the progress.

On a terminal the lines are redrawn in place; in a pipe each piece of news is one line, once.
"""

from __future__ import annotations

import time
from contextlib import AbstractContextManager, suppress
from itertools import islice

lazy from rich.console import Console
lazy from rich.live import Live
lazy from rich.text import Text

from swarmlet.cli.app import Failure
from swarmlet.cli.convergence import (
    Convergence,
    Line,
    Look,
    awaited_nodes,
    count_failures,
    rotation_lines,
    waiting_places,
)
from swarmlet.cli.tasks import FILTER_IDS_MAX
from swarmlet.cli.terminal import can_redraw
from swarmlet.client.sync import Client, ClientError, Refused, Unreachable
from swarmlet.docker.stalewarning import read_doubt

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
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
#: For the tasks of a removed service to stop: their grace, and the rest.
REMOVAL_SECONDS = 120.0


class Screen(AbstractContextManager["Screen"]):
    """Shows lines: redrawn with rich on a terminal, news alone in a pipe, nothing if quiet.

    Ctrl-c ends the watching, not what is watched: it says so, and *advice* if there is any. The
    KeyboardInterrupt goes on, for a command may have more to do that is no longer wanted.
    """

    def __init__(self, *, quiet: bool = False, advice: str = "") -> None:
        self._quiet = quiet
        self._advice = advice
        self._live: Live | None = None
        self._last: dict[str, str] = {}

    def __enter__(self) -> Screen:
        if not self._quiet and can_redraw():
            console = Console(highlight=False, markup=False)
            self._live = Live(console=console, auto_refresh=False)
            self._live.start()
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if self._live is not None:
            self._live.stop()
        if kind is KeyboardInterrupt:
            print("Operation continuing in background.")
            if self._advice:
                print(self._advice)

    def show(self, lines: Iterable[Line]) -> None:
        if self._quiet:
            return
        if self._live is not None:
            self._redraw(self._live, list(lines))
            return
        for line in lines:
            if self._last.get(line.key) == line.text:
                continue
            self._last[line.key] = line.text
            if line.is_news:
                print(line, flush=True)

    def _redraw(self, live: Live, lines: list[Line]) -> None:
        text = Text("\n", no_wrap=True, overflow="ellipsis").join(
            Text(str(line), style="red" if line.is_error else "") for line in lines
        )
        live.update(text, refresh=True)


class Watcher:
    """Waits for services one after the other, and meanwhile looks at all that are still to come.

    So their times of verification overlap. Failures of a service before its turn are forgiven,
    unless the swarm has given it up: it may fail because one before it does not run yet.
    """

    def __init__(self, client: Client, *, quiet: bool, wants_all: bool = False) -> None:
        """*wants_all*: a replica that waits for its node is a failure, once the others run."""
        self._client = client
        self._wants_all = wants_all
        self._unchanged: set[str] = set()
        self._quiet = quiet
        self._retries = _Retries(client)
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
            self._convergences[name] = Convergence(name, wants_rollback=wants_rollback)

    def add_unchanged(self, id_: str, name: str, *, wants_rollback: bool) -> None:
        """Add a service that was not touched: the time that its tasks have run already counts."""
        self._ids[name] = id_
        self._unchanged.add(name)
        self._convergences[name] = Convergence(
            name, wants_rollback=wants_rollback, unchanged_at=time.time()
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
        """Wait until the service has converged, and forget it. Raises Failure if it will not."""
        self._queued |= self._ids.keys() - {name}
        advice = f"Use `swarmlet service ps {name}` to check progress."
        try:
            with Screen(quiet=self._quiet, advice=advice) as screen:
                look = self._recent_look(name)
                while True:
                    screen.show(look.lines)
                    if look.error:
                        raise Failure(look.error)
                    if look.done:
                        return
                    self._retries.pause(min(IDLE_SECONDS, look.due_in))
                    look = self._look(name)
        finally:
            del self._ids[name]
            self._convergences.pop(name, None)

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
                self._convergences[name] = Convergence(name, old_failures=count_failures(tasks))
            if name in self._queued:
                self._convergences[name].forgive(tasks)
            look = self._convergences[name].step(service, tasks, nodes, now, waiting)
            if self._wants_all and waiting and look.done and not look.error:
                look = Look(look.lines, error=_still_waiting(name, waiting))
            self._looks[name] = look
        self._queued.discard(first)
        return self._looks[first]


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


def watch_removal(client: Client, id_: str, name: str, *, quiet: bool) -> None:
    """Wait until no task of a removed service is left to be stopped."""
    _watch_tasks(
        client,
        {"service": {id_: True}},
        lambda left: Line(name, f"{left} task{'s' * (left != 1)} still to stop"),
        quiet=quiet,
        advice=f"`swarmlet node ls` shows whether a node is away; service {name} itself is removed",
    )


def watch_drain(client: Client, node: str, name: str, *, quiet: bool) -> None:
    """Wait until no task runs on a drained node any more."""
    with suppress(KeyboardInterrupt):
        _watch_tasks(
            client,
            {"node": {node: True}},
            lambda left: Line(name, f"{left} task{'s' * (left != 1)} still to move"),
            quiet=quiet,
            advice=f"`swarmlet node ps {name}` shows what stays, and why",
        )


def _watch_tasks(
    client: Client, filters: Any, line: Callable[[int], Line], *, quiet: bool, advice: str
) -> None:
    time_limit = _Retries(client)
    deadline = time.monotonic() + REMOVAL_SECONDS
    with Screen(quiet=quiet) as screen:
        while True:
            tasks = time_limit.ask(lambda: client.get("/tasks", brief=True, filters=filters))
            if tasks is not None:
                left = sum(_is_alive(task) for task in tasks)
                if not left:
                    return
                screen.show([line(left)])
            if time.monotonic() > deadline:
                raise Failure(f"tasks still run after {REMOVAL_SECONDS:g} s; {advice}")
            time_limit.pause()


def watch_rotation(client: Client, *, quiet: bool) -> None:
    """Wait until every connected node has moved to the cluster's new root certificate."""
    time_limit = _Retries(client)
    advice = "Use `swarmlet ca` to check progress."
    with suppress(KeyboardInterrupt), Screen(quiet=quiet, advice=advice) as screen:
        while True:
            looked = time_limit.ask(lambda: (client.get("/swarm"), client.get("/nodes")))
            if looked is not None:
                screen.show(rotation_lines(*looked))
                if not looked[0]["RootRotationInProgress"]:
                    return
            time_limit.pause()


def _is_alive(task: Any) -> bool:
    ended = ("complete", "shutdown", "failed", "rejected", "remove", "orphaned")
    return bool(task.get("NodeID")) and task["Status"]["State"] not in ended


class _Retries:
    """Bears with a cluster that has no leader for a moment, and leaves a busy one its time."""

    def __init__(self, client: Client) -> None:
        self._client = client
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
            query = {"kind": WATCHED_KINDS, "since": self._cursor, "wait": wait}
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
            passing = isinstance(exc, Unreachable) or (
                isinstance(exc, Refused) and exc.status == 503
            )
            now = time.monotonic()
            self._since = self._since if self._since is not None else now
            if not passing or now - self._since > TIMEOUT_SECONDS:
                raise
            return None
        self._since = None
        return answer
