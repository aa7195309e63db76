"""Finds a service's container for `exec web` or `logs web`."""

from __future__ import annotations

from swarmlet.cli.app import App, Failure
from swarmlet.client.sync import Refused
from swarmlet.docker.tasks import host_names, place_of
from swarmlet.util.numerals import SHORT_ID

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from typing import Any

#: Of a large service not all tasks are named in a refusal.
NAMED_MAX = 5


def container_or_service[T](
    app: App, name: str, of_container: Callable[[], T], of_service: Callable[[Mapping[str, Any]], T]
) -> T:
    """Call *of_container*; but *of_service* if *name* is a service's, and no container's.

    Raises ClientError.
    """
    if (service := service_like_an_id(app, name)) is None:
        try:
            return of_container()
        except Refused as exc:
            if exc.status != 404 or (service := _service_named(app, name)) is None:
                raise
    return of_service(service)


def only_task_of(app: App, service: Mapping[str, Any]) -> str:
    """Return the name of the one running task. Raises Failure if there is none, or several."""
    name, names = service["Spec"]["Name"], _tasks_of(app, service)
    if not names:
        raise Failure(f"no task of service {name} runs now: see `swarmlet service ps {name}`")
    if len(names) > 1:
        some = ", ".join(names[:NAMED_MAX])
        raise Failure(f"{name} is a service with {len(names)} running tasks: name one, as {some}")
    return names[0]


def service_like_an_id(app: App, name: str) -> Mapping[str, Any] | None:
    """Return the service *name*, if the daemon could take that for the beginning of an ID.

    `db` is such a name: one container in 256 has an ID that begins with it.
    """
    if len(name) >= SHORT_ID or name.strip("0123456789abcdef"):
        return None
    try:
        if app.client.get(f"/containers/{name}/json")["Name"] == f"/{name}":
            return None
    except Refused as exc:
        if exc.status == 404:
            return None
    service = _service_named(app, name)
    return service if service is not None and service["Spec"]["Name"] == name else None


def _service_named(app: App, name: str) -> Mapping[str, Any] | None:
    try:
        found: Mapping[str, Any] = app.client.get(f"/services/{name}")
    except Refused:
        return None
    return found


def _tasks_of(app: App, service: Mapping[str, Any]) -> list[str]:
    """`web.1`, and of a global service `web.h2`."""
    filters = {"service": [service["ID"]], "desired-state": ["running"]}
    tasks = [
        task
        for task in app.client.get("/tasks", brief=True, filters=filters)
        if task["Status"]["State"] == "running"
    ]
    hosts = {}
    if any(not task.get("Slot") for task in tasks):
        hosts = host_names(app.client.get("/nodes"))
    places = {hosts.get(place_of(task), place_of(task)) for task in tasks}
    ordered = sorted(places, key=lambda place: (len(place), place))
    return [f"{service['Spec']['Name']}.{place}" for place in ordered]
