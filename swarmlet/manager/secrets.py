"""Creates, updates and removes secrets and configs.

Pure. Each function fills a draft, or raises and changes nothing.
"""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Iterator, Mapping

from swarmlet.cluster.state import ClusterState, Draft
from swarmlet.fields.errors import SpecError
from swarmlet.manager.errors import Conflicting, NotFound
from swarmlet.manager.lookup import check_version, find_row
from swarmlet.manager.updater import SETTLED, is_current
from swarmlet.manager.view import is_wanted
from swarmlet.model import Config, FileReference, Secret, Service, ServiceSpec, Task, TaskTemplate
from swarmlet.model.validation import check_labels, check_name
from swarmlet.util.codec import pack

#: The largest content, as with Docker; a change of the state holds little more (STEP_BYTES_MAX).
DATA_BYTES_MAX = 500 * 1024
CONFIG_BYTES_MAX = 1000 * 1024
#: As with Docker: one more than the names that DNS has to take.
NAME_CHARACTERS_MAX = 64
#: DNS never has these names, so one dot may follow another.
NAME = re.compile(r"[a-zA-Z0-9][-a-zA-Z0-9_.]*(?<=[a-zA-Z0-9])\Z")
#: The languages in which their content may be a template.
TEMPLATINGS = ("golang",)
#: A hidden one keeps its labels, which say whose it is, if they are no longer: beside the largest
#: content, longer ones may not fit into the change that hides it or lists it again.
HIDDEN_LABELS_BYTES_MAX = 8 * 1024


def listed[P: (Secret, Config)](state: ClusterState, cls: type[P]) -> dict[str, P]:
    """Those that users see, by id."""
    return {id_: row for id_, row in state.rows(cls.table).items() if not row.removed}


def create[P: (Secret, Config)](
    state: ClusterState,
    draft: Draft,
    cls: type[P],
    *,
    id_: str,
    name: str,
    data: bytes,
    labels: Mapping[str, str],
    now: float,
    templating: str = "",
) -> P:
    """Raises SpecError, Conflicting."""
    kind = cls.table.value
    check_name(name, "Name", kind, NAME_CHARACTERS_MAX, NAME)
    check_labels(labels, "Labels")
    most = CONFIG_BYTES_MAX if cls is Config else DATA_BYTES_MAX
    if not 0 < len(data) <= most:
        raise SpecError("Data", f"{len(data)} bytes; a {kind} has 1 to {most}")
    if any(row.name == name for row in listed(state, cls).values()):
        raise Conflicting(f"{kind} {name} already exists; choose another name")
    if templating not in ("", *TEMPLATINGS):
        raise SpecError("Templating.Name", f"{templating[:40]!r} is not {TEMPLATINGS[0]}")
    made = cls(
        id=id_,
        name=name,
        data=data,
        labels=labels,
        created_at=now,
        updated_at=now,
        templating=templating,
    )
    draft.put(made)
    return made


def relabel[P: (Secret, Config)](
    state: ClusterState,
    draft: Draft,
    cls: type[P],
    *,
    id_: str,
    labels: Mapping[str, str],
    version: int,
    now: float,
) -> P:
    """Change the labels, not the content: running tasks have it. Raises OutOfSequence, ..."""
    current = _find(state, cls, id_)
    check_labels(labels, "Labels")
    check_version(current, version)
    if labels == current.labels:  # a stack that is deployed again asks for what there is
        return current
    changed = dataclasses.replace(current, labels=labels, updated_at=now)
    draft.put(changed)
    return changed


def remove[P: (Secret, Config)](
    state: ClusterState, draft: Draft, cls: type[P], *, id_: str, if_unused: bool = False
) -> P:
    """Raises Conflicting while a service names it.

    It is hidden, and its name is free, while an update may still be rolled back to it or a task
    goes on with it; see unneeded(). With *if_unused* that is refused, too.
    """
    current = _find(state, cls, id_)
    kind = cls.table.value
    may_hide = not if_unused
    users = sorted(
        service.spec.name
        for service in state.services.values()
        if id_ in (_ids_in(service.spec.task, cls) if may_hide else _ids_of(service, cls))
    )
    if users:
        wait = "" if may_hide else ", and let that update end"
        raise Conflicting(
            f"{kind} {current.name} is in use by service {', '.join(users)}; take it out there "
            f"first, with `service update --{kind}-rm {current.name}`{wait} {_as_docker(users)}"
        )
    if may_hide and id_ in _needed(state, cls):
        labels = current.labels if len(pack(current.labels)) <= HIDDEN_LABELS_BYTES_MAX else {}
        draft.put(dataclasses.replace(current, removed=True, labels=labels))
        return current
    for service, task in _older_tasks(state):
        if id_ in _ids_in(state.template_of(task), cls):
            node = state.nodes.get(task.node)
            where = f" on {node.facts.hostname}" if node else ""
            raise Conflicting(
                f"{kind} {current.name} is in use by service {service.spec.name}: a task of an "
                f"earlier version{where} still has it; wait until that is replaced (see `service "
                f"ps {service.spec.name}`) {_as_docker([service.spec.name])}"
            )
    draft.delete(current)
    return current


def _as_docker(users: list[str]) -> str:
    """Programs that rotate secrets try to remove all old ones, and go on only at these words."""
    services = "services" if len(users) > 1 else "service"
    return f"(in Docker's words: it is in use by the following {services}: {', '.join(users)})"


def unneeded(state: ClusterState) -> Iterator[Secret | Config]:
    """Those that were removed, and that nothing has any more."""
    for cls in (Secret, Config):
        if removed := [row for row in state.rows(cls.table).values() if row.removed]:
            needed = _needed(state, cls)
            yield from (row for row in removed if row.id not in needed)


def named_again(state: ClusterState) -> Iterator[Secret | Config]:
    """Those that were removed, that a rollback has brought back, and whose names are free."""
    for cls in (Secret, Config):
        rows = state.rows(cls.table).values()
        if removed := [row for row in rows if row.removed]:
            named = {id_ for one in state.services.values() for id_ in _ids_in(one.spec.task, cls)}
            taken = {row.name for row in rows if not row.removed}
            found = {row.name: row for row in removed if row.id in named and row.name not in taken}
            yield from found.values()


def check_references(state: ClusterState, spec: ServiceSpec, old: Service | None = None) -> None:
    """Raise SpecError if *spec* names a secret or config that is not there.

    *old* is the service that gets it: what that still has, it may keep though it was removed.
    """
    for cls in (Secret, Config):
        kept = _ids_of(old, cls) if old else set()
        for position, reference in enumerate(_references(spec.task, cls)):
            row = state.find(cls.table, reference.id)
            if row is not None and (not row.removed or row.id in kept):
                continue
            kind, name = cls.table.value, reference.name
            reason = f"{kind} {name} not found; create it with `{kind} create {name} FILE`"
            if old and spec == old.previous_spec:
                reason = (
                    f"{kind} {name} was removed, so there is no way back to the spec that has it; "
                    f"create it again, and give it with `service update --{kind}-add {name}`"
                )
            raise SpecError(f"task_template.container_spec.{kind}s[{position}]", reason)


def _find[P: (Secret, Config)](state: ClusterState, cls: type[P], id_: str) -> P:
    row: P = find_row(state, cls.table, id_)
    if row.removed:
        raise NotFound(cls.table.value, id_)
    return row


def _needed(state: ClusterState, cls: type[Secret | Config]) -> set[str]:
    of_services = (_ids_of(service, cls) for service in state.services.values())
    of_tasks = (_ids_in(state.template_of(task), cls) for _, task in _older_tasks(state))
    return set[str]().union(*of_services, *of_tasks)


def _ids_in(template: TaskTemplate | None, cls: type[Secret | Config]) -> set[str]:
    return {reference.id for reference in _references(template, cls)} if template else set()


def _ids_of(service: Service, cls: type[Secret | Config]) -> set[str]:
    """What its tasks have now; in an update also what those of the version before have."""
    specs = [service.spec]
    if service.previous_spec and service.update and service.update.phase not in SETTLED:
        specs.append(service.previous_spec)
    return {reference.id for spec in specs for reference in _references(spec.task, cls)}


def _older_tasks(state: ClusterState) -> Iterator[tuple[Service, Task]]:
    """Those of earlier versions that are to go on. A job without a schedule stops its own."""
    services = state.services
    for task in filter(is_wanted, state.tasks.values()):
        service = services.get(task.service)
        if service is None or is_current(service, task):
            continue
        if not service.spec.is_job or service.spec.schedule is not None:
            yield service, task


def _references(template: TaskTemplate, cls: type[Secret | Config]) -> list[FileReference]:
    """Of all its containers."""
    field = f"{cls.table.value}s"
    return [one for container in template.containers for one in getattr(container, field)]
