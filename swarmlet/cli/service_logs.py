"""`swarmlet service logs`: lines of every task, from every node, with who wrote them."""

from __future__ import annotations

from functools import cache

from swarmlet.cli.app import App
from swarmlet.cli.common import moment
from swarmlet.cli.declare import Option, add_options, argument, command, pass_app
from swarmlet.cli.logstream import print_log
from swarmlet.client.sync import Refused
from swarmlet.docker.multiplexing import CONTAINER, PREFIX, read_details
from swarmlet.docker.tasks import place_of
from swarmlet.util.numerals import SHORT_ID

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping
    from typing import Any


#: What show_logs() takes.
log_options = add_options(
    Option("-f", "--follow", is_flag=True, help="Follow the log."),
    Option(
        "-n",
        "--tail",
        default="all",
        help="Number of lines to show from the end of each task's log.",
    ),
    Option(
        "--since",
        default="",
        help="Show what came after a time, such as 2026-01-02T13:23:37Z or 10m.",
    ),
    Option("--until", default="", help="Show what came before a time."),
    Option(
        "--grep",
        default="",
        metavar="TEXT",
        help="Show only the lines that contain this text, in any case. --tail then counts those.",
    ),
    Option("-t", "--timestamps", is_flag=True, help="Show timestamps."),
    Option(
        "-c",
        "--container",
        "part",
        default="",
        metavar="NAME",
        help="Only this container of each task.",
    ),
    Option(
        "--details",
        is_flag=True,
        help="Show the ids of service, task and node, and what --log-opt names.",
    ),
    Option("--no-resolve", is_flag=True, help="Show ids instead of names."),
    Option("--no-task-ids", is_flag=True, help="Do not show the ids of tasks."),
    Option("--no-trunc", is_flag=True, help="Do not shorten ids."),
    Option(
        "--raw",
        is_flag=True,
        help="Show the lines as they were written, without the names of tasks.",
    ),
)


@command()
@log_options
@argument("name", metavar="SERVICE|TASK")
@pass_app
def logs(app: App, name: str, **options: Any) -> None:
    """Show the logs of all tasks of a service, or of one task.

    swarmlet service logs --follow web
    swarmlet service logs --since 24h --grep "order 4711" web
    """
    try:
        found = app.client.get(f"/services/{name}")
        path, template = f"/services/{found['ID']}/logs", found["Spec"]["TaskTemplate"]
    except Refused as exc:
        if exc.status != 404:
            raise
        try:
            found = app.client.get(f"/tasks/{name}")
        except Refused:
            raise exc from None
        path, template = f"/tasks/{found['ID']}/logs", found["Spec"]
    show_logs(app, path, template, **options)


def show_logs(
    app: App,
    path: str,
    template: Mapping[str, Any],
    *,
    follow: bool,
    tail: str,
    since: str,
    timestamps: bool,
    until: str = "",
    grep: str = "",
    part: str = "",
    **options: bool,
) -> None:
    """Show the logs at *path*, whose tasks are made from *template*."""
    query = {
        "stdout": True,
        "stderr": True,
        "follow": follow or None,
        "tail": tail,
        "since": moment(since),
        "until": moment(until),
        "details": True,
        "container": part,
        "grep": grep if grep or until else None,
    }
    terminal = bool(template.get("ContainerSpec", {}).get("TTY"))
    names = _Names(app, options, of_service=path.startswith("/services/"))

    @cache
    def head_of(said: bytes) -> tuple[str, str]:
        """Return the task's name, and what follows it on each of its lines."""
        details = read_details(said)
        pairs = ",".join(f"{key}={value}" for key, value in sorted(details.items()))
        return names.of(details), f" | {pairs} " if options.get("details") else " | "

    heads: dict[bytes, bytes] = {}  # as they are printed, while no longer name comes

    def write_head(said: bytes) -> bytes:
        width = names.width
        name, behind = head_of(said)
        if names.width > width:
            heads.clear()
        heads[said] = f"{name:<{names.width}}{behind}".encode()
        return heads[said]

    def show(lines: list[bytes]) -> list[bytes]:
        parts = (line.partition(b" ") for line in lines)
        if options.get("raw"):
            return [text for _, _, text in parts]
        return [(heads.get(said) or write_head(said)) + text for said, _, text in parts]

    print_log(app.client, path, query, show, timestamps=timestamps, terminal=terminal)


class _Names:
    """`web.1.0jmk2z4ne5rd@h2` for the ids in the details of a line."""

    def __init__(self, app: App, options: Mapping[str, bool], *, of_service: bool) -> None:
        self._client = app.client
        self._known: dict[str, Any] = {}  # by path: many tasks have one node, and all one service
        self._to_list = {"nodes", "tasks"} if of_service else set()
        self._options = options
        self.width = 0

    def of(self, details: dict[str, str]) -> str:
        task, part = details.get(f"{PREFIX}task.id", ""), details.get(CONTAINER, "")
        name = self._resolve(task, part, details)
        self.width = max(self.width, len(name))
        return name

    def _get(self, kind: str, id_: str, **filters: list[str]) -> Any:
        """For a service's log all of a *kind* are asked for at once: the leader may be far."""
        path = f"/{kind}/{id_}"
        if kind in self._to_list:
            self._to_list.remove(kind)
            for row in self._client.get(f"/{kind}", filters=filters or None):
                self._known[f"/{kind}/{row['ID']}"] = row
        if path not in self._known:
            self._known[path] = self._client.get(path)
        return self._known[path]

    def _resolve(self, task: str, part: str, details: dict[str, str]) -> str:
        node = details.get(f"{PREFIX}node.id", "")
        service = details.get(f"{PREFIX}service.id", "")
        short = task if self._options.get("no_trunc") else task[:SHORT_ID]
        slot = ""
        if not self._options.get("no_resolve"):
            try:
                node_document = self._get("nodes", node)
                node = node_document["Description"]["Hostname"]
                task_document = self._get("tasks", task, service=[service])
                slot = place_of(task_document)
                service = self._get("services", service)["Spec"]["Name"]
            except Refused:
                pass  # it is gone by now: its id is what is left
        parts = [word for word in (service, slot, part) if word]
        if not self._options.get("no_task_ids") or not slot:
            parts.append(short)
        return f"{'.'.join(parts)}@{node}"
