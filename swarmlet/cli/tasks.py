"""The names and states of tasks, and finding a service's container for `exec web` or `logs web`."""

from __future__ import annotations

from swarmlet.cli.app import App, Failure
from swarmlet.client.sync import Refused
from swarmlet.util.numerals import SHORT_ID

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence
    from typing import Any

#: Ids in the filter of one question: half of what a daemon takes.
FILTER_IDS_MAX = 500


def place_of(task: Mapping[str, Any]) -> str:
    """What stands behind the service's name in a task's: its slot, or its node."""
    if name := task.get("Name"):  # of a job, whose slots the API counts from 0
        return str(name.split(".")[-2])
    return str(task.get("Slot") or task.get("NodeID", ""))


def host_names(nodes: Sequence[Mapping[str, Any]]) -> dict[str, str]:
    """By the nodes' ids. Those that share a name, as Raspberry Pis do at first, go by their id."""
    names = {node["ID"]: node["Description"]["Hostname"] for node in nodes}
    counts: dict[str, int] = {}
    for node in nodes:
        if node["Status"]["State"] != "down":  # one that has joined again leaves such a row
            counts[names[node["ID"]]] = counts.get(names[node["ID"]], 0) + 1
    return {id_: name if counts.get(name, 0) < 2 else id_ for id_, name in names.items()}


def how_far(task: Mapping[str, Any]) -> str:
    """`fetching the image: 45% of 120 MB` or `waiting for …`, while its node does that."""
    status = task["Status"]
    message = str(status.get("Message", ""))
    is_fetching = status["State"] == "preparing" and message.startswith("fetching")
    return message if is_fetching or message.startswith("waiting for ") else ""


def remark_on(task: Mapping[str, Any]) -> str:
    """What there is to say of a task beside its state: how far it is, or what is amiss."""
    _, _, amiss = str(task["Status"].get("Message", "")).partition("started; ")
    return how_far(task) or amiss


# Names of services where a container is asked for: `exec web`, `logs web`.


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
