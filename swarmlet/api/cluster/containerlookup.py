"""/swarmlet/containers: finds the node that has a task's container, by name or id."""

from __future__ import annotations

from swarmlet.api.convert.node import node_name
from swarmlet.api.convert.task import task_name
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.rights import VIEWER, Right
from swarmlet.engine.taskids import dotted, task_of
from swarmlet.http.exchange import Answer, json_response
from swarmlet.manager.errors import Ambiguous, NotFound
from swarmlet.manager.view import View, is_wanted
from swarmlet.model import Service, Task, TaskId, TaskState
from swarmlet.model.identifiers import ID_CHARACTERS, is_row_of
from swarmlet.util.numerals import is_number

#: A match of so many characters of an id is not by chance.
PREFIX_MIN = 4


async def where_is(call: Call) -> Answer:
    """What a manager asks the leader: the node and the id of a task's container."""
    document = await look_for(call, call.params["id"], rows=call.request.query.flag("rows"))
    if document is None:
        raise NotFound("container", call.params["id"])
    return json_response(document)


async def look_for(call: Call, reference: str, *, rows: bool = False) -> dict[str, str] | None:
    """A new leader knows the containers of a node only when that has reported.

    With *rows*, the id that `service ps` shows for an earlier container means that container.
    """

    def find() -> dict[str, str] | None:
        view = call.view
        return find_place(view, reference) or (_find_row(view, reference) if rows else None)

    if call.known is None:
        await call.control.hear_nodes(until=find)
    return find() or _find_unreported(call.view, reference)


def _find_row(view: View, reference: str) -> dict[str, str] | None:
    for id_, seen in view.observations.items():
        for end in seen.ends:
            if is_row_of(reference, end.container) and (task := view.state.tasks.get(id_)):
                return {"Node": task.node, "Container": end.container}
    return None


def _find_unreported(view: View, reference: str) -> dict[str, str] | None:
    """Find a task whose node has not reported: "No such container" is for that node to say."""
    for task in _candidates(view, reference.removeprefix("/")):
        if not task.node or task.outcome is not None or task.id in view.observations:
            continue
        if service := view.state.services.get(task.service):
            name = task_name(task, service)
            if reference.removeprefix("/") in (name, *_place_names(view, service, task)):
                return {"Node": task.node, "Container": name}
    return None


def find_place(view: View, reference: str) -> dict[str, str] | None:
    """Find it by id, name (web.1.<task>), task's id, the beginning of an id, or place."""
    reference = reference.removeprefix("/")
    if (sidecar := _find_sidecar(view, reference)) is not None:
        return sidecar
    exact: list[tuple[Task, str]] = []
    begins: list[tuple[Task, str]] = []
    of_place: list[Task] = []
    for task in _candidates(view, reference):
        if not task.node:
            continue
        service = view.state.services.get(task.service)
        if service is not None and reference in _place_names(view, service, task):
            of_place.append(task)
        container = _container_of(view, task)
        if not container:
            continue
        if reference in (container, dotted(container), task.id, task_name(task, service)):
            exact.append((task, container))
        elif len(reference) >= PREFIX_MIN and container.startswith(reference):
            begins.append((task, container))
    if len(namesakes := {task.node for task in of_place if not task.slot and is_wanted(task)}) > 1:
        raise Ambiguous("container", reference, len(namesakes))
    found = exact or _present(view, of_place) or begins
    if len(found) > 1:
        raise Ambiguous("container", reference, len(found))
    return {"Node": found[0][0].node, "Container": found[0][1]} if found else None


def _candidates(view: View, reference: str) -> list[Task]:
    """The tasks that *reference* may mean. Each "No such container" of a manager comes here."""
    tasks, (first, _, last) = view.state.tasks, reference.rpartition(".")
    start = task_of(reference)[:ID_CHARACTERS]
    ids = [id_ for id_ in tasks if id_.startswith(start)] if start else []
    ids += [TaskId(last)] if last in tasks else []
    # The name of a node may have dots, as that of a service may.
    services = view.state.services.values() if first else ()
    if named := {one.id for one in services if reference.startswith(f"{one.spec.name}.")}:
        slots = 0, int(last) if is_number(last) else 0
        ids += [t.id for t in tasks.values() if t.service in named and t.slot in slots]
    return [tasks[id_] for id_ in dict.fromkeys(ids)]


def _find_sidecar(view: View, reference: str) -> dict[str, str] | None:
    """Find `web.1.proxy`, by its place: its node knows the container by that name."""
    place, _, name = reference.rpartition(".")
    if "." not in place:
        return None
    for service in view.state.services.values():
        if not place.startswith(f"{service.spec.name}.") or name not in (
            sidecar.name for sidecar in service.spec.task.sidecars
        ):
            continue
        tasks = [task for task in view.state.tasks.values() if task.service == service.id]
        here = [task for task in tasks if task.node and place in _place_names(view, service, task)]
        for task, _ in _present(view, here):
            return {"Node": task.node, "Container": f"{place}.{name}.{task.id}"}
    return None


def _place_names(view: View, service: Service, task: Task) -> tuple[str, ...]:
    """`web.1`; of a global service `web.h2`, and the same with the node's id."""
    node = view.state.nodes.get(task.node)
    places = (task.slot,) if task.slot else (node_name(node, task.node), task.node)
    return tuple(f"{service.spec.name}.{place}" for place in places)


def _present(view: View, tasks: list[Task]) -> list[tuple[Task, str]]:
    """The one of a place's *tasks* that runs, or else the last that did."""
    had_one = [task for task in tasks if _container_of(view, task)]

    def rank(task: Task) -> tuple[bool, float]:
        runs = task.outcome is None and view.status_of(task).state is TaskState.RUNNING
        return runs, task.created_at

    return [(task, _container_of(view, task)) for task in sorted(had_one, key=rank)[-1:]]


def _container_of(view: View, task: Task) -> str:
    """The task's container, or while there is none the last that it had."""
    seen = view.observations.get(task.id)
    if seen is None:
        return ""
    return seen.container or (seen.ends[-1].container if seen.ends else "")


ROUTES = (Route("GET", "/swarmlet/containers/{id}", where_is, Right.READ, VIEWER),)
