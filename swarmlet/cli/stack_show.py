"""`swarmlet stack ls | ps | services | logs | rm`: stacks by Docker's label."""

from __future__ import annotations

import threading
from collections import Counter
from contextlib import suppress

from swarmlet.cli.app import App, Failure, emit, progress
from swarmlet.cli.common import (
    filter_option,
    filters_query,
    format_option,
    no_trunc_option,
    quiet_option,
    tasks_options,
)
from swarmlet.cli.declare import argument, command, option, pass_app
from swarmlet.cli.output import by_name, show
from swarmlet.cli.service_logs import log_options, show_logs
from swarmlet.cli.service_show import PS_COLUMNS, service_row, show_services, task_rows, tasks_of
from swarmlet.client.sync import Refused
lazy from swarmlet.cli import watch

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

#: As in swarmlet/stack/labels.py, which is not loaded for a look.
NAMESPACE = "com.docker.stack.namespace"
COLUMNS = (("NAME", "Name"), ("SERVICES", "Services"))


def _services(app: App, stack: str, filters: Any = (), **query: Any) -> list[Any]:
    """Raises Failure if the stack is not there."""
    wanted = filters_query(filters) or {}
    labels = [*wanted.pop("label", []), f"{NAMESPACE}={stack}"]
    found: list[Any] = app.client.get("/services", filters={**wanted, "label": labels}, **query)
    if not found and not filters_query(filters):
        raise Failure(f"there is no stack {stack}; `swarmlet stack ls` lists them")
    return found


@command()
@format_option
@pass_app
def ls(app: App, format_: str) -> None:
    """List stacks.

    swarmlet stack ls
    """
    services = app.client.get("/services", filters={"label": [NAMESPACE]})
    counts = Counter(service["Spec"]["Labels"][NAMESPACE] for service in services)
    rows = [
        {"Name": name, "Services": str(count), "Orchestrator": "Swarm"}
        for name, count in counts.items()
    ]
    show(by_name(rows), COLUMNS, format_)


@command()
@filter_option
@format_option
@quiet_option
@no_trunc_option
@argument("stack")
@pass_app
def services(app: App, stack: str, filters: Any, format_: str, quiet: bool, no_trunc: bool) -> None:
    """List the services of a stack.

    swarmlet stack services shop
    """
    found = _services(app, stack, filters, status=True)
    show_services(by_name(service_row(one, no_trunc) for one in found), format_, quiet=quiet)


@command()
@tasks_options
@argument("stack")
@pass_app
def ps(
    app: App,
    stack: str,
    filters: Any,
    format_: str,
    quiet: bool,
    no_trunc: bool,
    no_resolve: bool,
) -> None:
    """List the tasks of a stack, their nodes, and why a task does not run.

    swarmlet stack ps shop
    """
    services = _services(app, stack)
    tasks = tasks_of(app, "service", [service["ID"] for service in services], filters)
    rows = task_rows(app, tasks, {"service": services}, no_trunc=no_trunc, no_resolve=no_resolve)
    show(rows, PS_COLUMNS, format_, quiet=quiet)


@command()
@log_options
@argument("stack")
@pass_app
def logs(app: App, stack: str, **options: Any) -> None:
    """Show the logs of all services of a stack.

    swarmlet stack logs --follow shop
    """

    refused: list[Refused] = []

    def show_one(service: Any) -> None:
        path, template = f"/services/{service['ID']}/logs", service["Spec"]["TaskTemplate"]
        try:
            show_logs(app.for_thread(), path, template, **options)
        except Refused as exc:
            if not options["part"]:
                raise
            refused.append(exc)  # not every service has a container of that name

    found = _services(app, stack)
    if not options["follow"]:
        for service in found:
            show_one(service)
        if len(refused) == len(found):
            raise refused[0]
        return
    threads = [threading.Thread(target=show_one, args=(one,), daemon=True) for one in found]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()


@command()
@option("-d", "--detach", is_flag=True, help="Do not wait until all tasks have stopped.")
@argument("stacks", metavar="STACK...", nargs=-1, required=True)
@pass_app
def rm(app: App, stacks: tuple[str, ...], detach: bool) -> None:
    """Remove stacks: their services, networks, secrets, configs and revisions. Volumes stay.

    swarmlet stack rm shop
    """
    stopping: list[str] = []
    errors = {stack: _remove(app, stack, stopping) for stack in dict.fromkeys(stacks)}
    # The services of one stack may have used what belongs to another.
    again = [stack for stack in errors if errors[stack]] if len(errors) > 1 else []
    errors |= {stack: _remove(app, stack, stopping) for stack in again}
    failed = [error for some in errors.values() for error in some]
    if not detach:
        failed += _wait_for_end(app, stopping)
    if failed:
        raise Failure("\n".join(failed))


def _remove(app: App, stack: str, stopping: list[str]) -> list[str]:
    """Return why some objects stay. *stopping* gets the IDs of the services."""
    try:
        answer = app.client.delete(f"/swarmlet/stacks/{stack.replace('/', ' ')}")
    except Refused as exc:
        if exc.status not in (400, 404):
            raise
        answer = {}
    if "Removed" not in answer:
        answer |= _remove_for_1_0(app, stack)
    if "Followed" not in answer and not any(answer.values()):
        # As with Docker, it succeeds: scripts remove a stack to be sure.
        progress(f"there is no stack {stack}; `swarmlet stack ls` lists them")
    if answer.get("Followed"):
        emit(f"Stopped following stack {stack}")
    for one in answer["Removed"]:
        emit(f"Removed {one['Kind']} {one['Name']}")
        stopping += [one["ID"]] * (one["Kind"] == "service")
    return list(answer["Errors"])


def _remove_for_1_0(app: App, stack: str) -> dict[str, list[Any]]:
    """A leader that runs 1.0.0 only forgets the revisions."""
    answer: dict[str, list[Any]] = {"Removed": [], "Errors": []}
    for kind in ("service", "secret", "config", "network"):
        for row in app.client.get(f"/{kind}s", filters={"label": [f"{NAMESPACE}={stack}"]}):
            id_, name = row.get("ID") or row["Id"], row.get("Spec", row)["Name"]
            try:
                app.client.delete(f"/{kind}s/{id_}")
                answer["Removed"].append({"Kind": kind, "Name": name, "ID": id_})
            except Refused as exc:
                answer["Errors"].append(str(exc))
    return answer


def _wait_for_end(app: App, services: list[str]) -> list[str]:
    """Return why the wait was given up, if it was."""
    try:
        with suppress(KeyboardInterrupt):  # all is removed, so ctrl-c ends only the wait
            for id_ in services:
                watch.watch_removal(app.client, id_, id_, quiet=True)
    except Failure as exc:
        return [str(exc)]
    return []
