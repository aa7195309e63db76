"""Waits until the swarm has done what a command asked for, and shows the progress.

On a terminal the lines are redrawn in place; in a pipe each piece of news is one line, once.
"""

from __future__ import annotations

import time
from contextlib import AbstractContextManager, contextmanager, suppress

lazy from rich.console import Console
lazy from rich.live import Live
lazy from rich.text import Text

from swarmlet.cli.app import Failure
from swarmlet.cli.terminal import can_redraw
from swarmlet.client.sync import Client
from swarmlet.stack.convergence import Line, rotation_lines
from swarmlet.stack.waiting import Retries, Watcher

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator
    from typing import Any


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


class ShownWatcher(Watcher):
    def __init__(self, client: Client, *, quiet: bool, **options: Any) -> None:
        super().__init__(client, **options)
        self._quiet = quiet

    @contextmanager
    def _progress(self, name: str) -> Iterator[Callable[[Iterable[Line]], None]]:
        advice = f"Use `swarmlet service ps {name}` to check progress."
        with Screen(quiet=self._quiet, advice=advice) as screen:
            yield screen.show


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
    time_limit = Retries(client)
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
    time_limit = Retries(client)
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
