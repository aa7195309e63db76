"""/tasks: list and inspect."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from itertools import compress
from typing import Any

import trio

from swarmlet.api.cluster.lookup import find_node, find_row, find_service
from swarmlet.api.cluster.redaction import mask_template
from swarmlet.api.cluster.taskhistory import Row, in_slots_of, recent, rows_of
from swarmlet.api.convert.network import write_network_brief
from swarmlet.api.convert.service import write_task_template
from swarmlet.api.convert.task import desired_of, in_brief, state_name, task_name, write_task
from swarmlet.api.host.batches import in_turns
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.filters import (
    Filters,
    in_lower_case,
    matches_exactly,
    matches_prefix,
    matches_swarm_labels,
    parse_filters,
    wants_true,
)
from swarmlet.api.http.rights import VIEWER, Right
from swarmlet.cluster.state import ClusterState, by_service
from swarmlet.engine.taskids import task_of
from swarmlet.http.exchange import Answer, ApiError, json_list_response, json_response
from swarmlet.manager.constraints import may_start
from swarmlet.manager.errors import NotFound
from swarmlet.manager.filters import version_id
from swarmlet.manager.hostconflicts import faults_by_task, holders_in
from swarmlet.manager.updater import UNDER_WAY
from swarmlet.manager.view import View, is_wanted
from swarmlet.model import (
    Global,
    Network,
    NetworkId,
    Observation,
    Replicated,
    Service,
    Task,
    TaskId,
    TaskState,
)

# The tasks by which Docker's client sees that a global service has converged.
#
# It counts the nodes that have an up-to-date task, and waits until each of them runs one. So it
# must be shown exactly the nodes that are to run one. With too few it reports success while an
# update still watches its first node, and with one that is down or drained it waits for ever.


_COMING = Observation(state=TaskState.NEW, message="waits for its turn in the update")


def as_awaited(view: View, rows: Iterable[Row]) -> Iterator[Row]:
    """Yield *rows*, which are of all versions, as that client needs them."""
    of_global: dict[str, list[Row]] = {}
    for row in rows:
        service = view.state.services.get(row.task.service)
        if service is not None and isinstance(service.spec.mode, Global):
            of_global.setdefault(service.id, []).append(row)
        else:
            yield row
    for mine in of_global.values():
        shown = list(_of_service(view, view.state.services[mine[0].task.service], mine))
        yield from shown or mine  # with no node left, it would take 0 out of 0 for success


def _of_service(view: View, service: Service, rows: Sequence[Row]) -> Iterator[Row]:
    version = service.spec_version
    is_updating = service.update is not None and service.update.phase in UNDER_WAY
    reached = {
        r.task.only_node for r in rows if is_wanted(r.task) and r.task.spec_version == version
    }
    for row in rows:
        task, node = row.task, view.state.nodes.get(row.task.only_node)
        if node is None:
            if not task.only_node:  # it stands for tasks that cannot be made, and says why
                yield row
        elif view.is_up(node.id) and (node.id in reached or may_start(service.spec.task, node)):
            yield row
            if is_updating and node.id not in reached and is_wanted(task):
                yield Row(replace(task, spec_version=version), _COMING, task.id)


FILTERS = ("_up-to-date", "desired-state", "id", "label", "name", "node", "runtime", "service")
#: As with Docker, also those that are wanted of no task.
DESIRED_STATES = tuple(map(state_name, TaskState))
#: Seconds after its creation in which a service's first task is waited for, and between two looks.
FIRST_TASK_WITHIN, LOOK_EVERY = 1.0, 0.05


async def list_tasks(call: Call) -> Answer:
    filters = in_lower_case(parse_filters(call.request.query, FILTERS), "desired-state")
    for state in filters.get("desired-state", ()):
        if state not in DESIRED_STATES:
            known = ", ".join(DESIRED_STATES)
            raise ApiError(400, f"filters.desired-state: {state[:60]!r} is not one of {known}")
    view = call.view
    if view.after_boot and view.awaits_nodes():  # or proxies would drop what does run
        await call.control.hear_nodes(until=lambda: False)
        view = call.view
    filters = _resolve(filters, view.state)
    view = await _with_first_task(call, view, filters)
    is_awaited = wants_true(filters, "_up-to-date") and call.request.is_of_docker_cli
    made = rows_of(view, _candidates(view, filters, whole=is_awaited), masked=call.masked)
    listed = recent(view, await in_turns(lambda row: row, made))
    if is_awaited:
        listed = await in_turns(lambda row: row, as_awaited(view, listed))
    wanted = await in_turns(lambda row: _matches(row.task, filters, view.state), listed)
    rows = list(compress(listed, wanted))
    writer = _Writer(view, [row.task for row in rows], masked=call.masked)
    documents = map(writer.write, rows)
    is_brief = call.request.query.flag("brief")
    return await json_list_response(map(in_brief, documents) if is_brief else documents)


def _candidates(view: View, filters: Filters, *, whole: bool) -> list[Task]:
    """The tasks of the places in which a row may match, or with *whole* of such services.

    `node ps` and `stack ps` are not to pay for the rows of the whole swarm.
    """
    tasks = [*view.state.tasks.values(), *view.unmade_tasks()]
    if (services := filters.get("service")) is not None:
        tasks = [task for task in tasks if task.service in services]
    if filters.get("label"):
        one_of_each = {version_id(task): task for task in tasks}.values()
        labelled = {task.service for task in one_of_each if _has_labels(task, filters, view.state)}
        tasks = [task for task in tasks if task.service in labelled]
    if (nodes := filters.get("node")) and not whole:
        tasks = in_slots_of(tasks, (task for task in tasks if task.node in nodes))
    return tasks


async def _with_first_task(call: Call, view: View, filters: Filters) -> View:
    """Return *view*, or a later one if the services asked for are new and have no task yet.

    Scripts list tasks right after `create` or `deploy`, and `docker stack ps` fails without any.
    """
    services = view.state.services.values() if filters.keys() & {"label", "service"} else ()
    new = {
        service.id
        for service in services
        if view.now - service.created_at < FIRST_TASK_WITHIN
        and service.spec.mode != Replicated(0)
        and matches_exactly(filters, "service", service.id)
        and matches_swarm_labels(filters, "label", service.spec.labels)
    }
    with trio.move_on_after(FIRST_TASK_WITHIN):
        while new and not any(task.service in new for task in view.state.tasks.values()):
            await trio.sleep(LOOK_EVERY)
            view = call.view
    return view


async def inspect_task(call: Call) -> Answer:
    view = call.view
    row = find_row(view, call.params["id"], masked=call.masked)
    document = _Writer(view, [row.task], masked=call.masked).write(row)
    return json_response(document)


class _Writer:
    """Writes tasks as of one moment; what all tasks of a service share is written once."""

    def __init__(self, view: View, tasks: Sequence[Task], *, masked: bool) -> None:
        self._view = view
        self._masked = masked
        self._holders = holders_in(view)
        self._unjudged = by_service(tasks)
        self._faults: dict[TaskId, str] = {}
        self._networks: dict[NetworkId, dict[str, Any]] = {}
        self._specs: dict[tuple[str, int], dict[str, Any]] = {}

    def write(self, row: Row) -> dict[str, Any]:
        task = row.task
        version = task.service, task.spec_version
        if version not in self._specs:
            self._specs[version] = self._spec_of(task)
        if tasks := self._unjudged.pop(task.service, None):
            self._faults |= faults_by_task(self._view, tasks, self._holders)
        document = write_task(
            task,
            row.seen,
            self._view,
            self._specs[version],
            fault=self._faults.get(task.id, ""),
            masked=self._masked,
            brief=self._brief_of,
        )
        if row.is_past:
            document["ContainerOf"] = task_of(row.source)  # ours: the task that had it
        return document

    def _brief_of(self, network: Network) -> dict[str, Any]:
        if network.id not in self._networks:
            self._networks[network.id] = write_network_brief(network)
        return self._networks[network.id]

    def _spec_of(self, task: Task) -> dict[str, Any]:
        template = self._view.state.template_of(task)
        if template is None:
            return {}
        return write_task_template(mask_template(template) if self._masked else template)


def _resolve(filters: Filters, state: ClusterState) -> Filters:
    """Turn names of services and nodes into ids.

    An id that is not found stays as it is if tasks have it: those of a removed service are listed.
    Raises NotFound for any other node, as Docker does.
    """
    resolved = dict(filters)
    for name, find in (("service", find_service), ("node", find_node)):
        if name not in filters:
            continue
        ids: list[str] = []
        for reference in filters[name]:
            try:
                ids.append(find(state, reference).id)
            except NotFound:
                if name == "node" and all(task.node != reference for task in state.tasks.values()):
                    raise
                ids.append(reference)
        resolved[name] = tuple(ids)
    return resolved


def _matches(task: Task, filters: Filters, state: ClusterState) -> bool:
    service = state.services.get(task.service)
    if wants_true(filters, "_up-to-date") and (
        service is None or service.due_version != task.spec_version
    ):
        return False
    return (
        matches_exactly(filters, "node", task.node)
        and matches_exactly(filters, "desired-state", desired_of(task, service))
        and matches_prefix(filters, "id", task.id)
        and matches_prefix(filters, "name", task_name(task, service))
        and (not filters.get("label") or _has_labels(task, filters, state))
        and matches_exactly(filters, "runtime", "container")
    )


def _has_labels(task: Task, filters: Filters, state: ClusterState) -> bool:
    """The service's, as with Docker; of one that was removed only its containers' are known."""
    service, template = state.services.get(task.service), state.template_of(task)
    labels = dict(template.container.labels) if template is not None else {}
    labels |= service.spec.labels if service is not None else {}
    return matches_swarm_labels(filters, "label", labels)


ROUTES = (
    Route("GET", "/tasks", list_tasks, Right.READ, VIEWER),
    Route("GET", "/tasks/{id}", inspect_task, Right.READ, VIEWER),
)
