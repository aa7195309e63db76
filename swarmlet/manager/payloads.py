"""Secrets and configs: files that the cluster keeps for its services.

Pure. Each function fills a draft, or raises and changes nothing.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator, Mapping
from typing import TypeVar

from swarmlet.fields.errors import SpecError
from swarmlet.manager.errors import Conflicting
from swarmlet.manager.rows import check_version, find_row
from swarmlet.manager.updater import SETTLED, is_current
from swarmlet.manager.view import is_wanted
from swarmlet.model import Config, FileReference, Secret, Service, ServiceSpec, Task, TaskTemplate
from swarmlet.model.validation import check_labels, check_name
from swarmlet.state import ClusterState, Draft

P = TypeVar("P", Secret, Config)

#: The largest content, as with Docker; a change of the state holds little more (STEP_BYTES_MAX).
DATA_BYTES_MAX = {Secret: 500 * 1024, Config: 1000 * 1024}
#: As with Docker: one more than the names that DNS has to take.
NAME_CHARACTERS_MAX = 64
#: The languages in which their content may be a template.
TEMPLATINGS = ("golang",)


def create(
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
    check_name(name, "Name", kind, NAME_CHARACTERS_MAX)
    check_labels(labels, "Labels")
    most = DATA_BYTES_MAX[cls]
    if not 0 < len(data) <= most:
        raise SpecError("Data", f"{len(data)} bytes; a {kind} has 1 to {most}")
    if any(row.name == name for row in state.rows(cls.table).values()):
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


def relabel(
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
    current: P = find_row(state, cls.table, id_)
    check_labels(labels, "Labels")
    check_version(current, version)
    if labels == current.labels:  # a stack that is deployed again asks for what there is
        return current
    changed = dataclasses.replace(current, labels=labels, updated_at=now)
    draft.put(changed)
    return changed


def remove(state: ClusterState, draft: Draft, cls: type[P], *, id_: str) -> P:
    """Raises Conflicting while a service names it, or did before an update that is under way, or
    has a task that goes on with it."""
    current: P = find_row(state, cls.table, id_)
    kind = cls.table.value
    users = sorted(s.spec.name for s in state.services.values() if id_ in _ids_of(s, cls))
    if users:
        raise Conflicting(
            f"{kind} {current.name} is in use by service {', '.join(users)}; take it out there "
            f"first, with `service update --{kind}-rm {current.name}`, and let that update end"
        )
    for service, task in _older_tasks(state):
        template = state.template_of(task)
        if template and any(one.id == id_ for one in _references(template, cls)):
            node = state.nodes.get(task.node)
            where = f" on {node.facts.hostname}" if node else ""
            raise Conflicting(
                f"{kind} {current.name} is in use by service {service.spec.name}: a task of an "
                f"earlier version{where} still has it; wait until that is replaced (see `service "
                f"ps {service.spec.name}`)"
            )
    draft.delete(current)
    return current


def check_references(state: ClusterState, spec: ServiceSpec) -> None:
    """Raise SpecError if *spec* names a secret or config that is not there."""
    for cls in (Secret, Config):
        for position, reference in enumerate(_references(spec.task, cls)):
            if state.find(cls.table, reference.id) is None:
                kind = cls.table.value
                raise SpecError(
                    f"task_template.container_spec.{kind}s[{position}]",
                    f"{kind} {reference.name} not found; create it with `{kind} create "
                    f"{reference.name} FILE`",
                )


def _ids_of(service: Service, cls: type[P]) -> set[str]:
    """What its tasks have now; in an update also what those of the version before have."""
    specs = [service.spec]
    if service.previous_spec and service.update and service.update.phase not in SETTLED:
        specs.append(service.previous_spec)
    return {reference.id for spec in specs for reference in _references(spec.task, cls)}


def _older_tasks(state: ClusterState) -> Iterator[tuple[Service, Task]]:
    """Those of earlier versions that are to go on. A job without a schedule stops its own."""
    for task in state.tasks.values():
        service = state.services.get(task.service)
        if service is None or is_current(service, task) or not is_wanted(task):
            continue
        if not service.spec.is_job or service.spec.schedule is not None:
            yield service, task


def _references(template: TaskTemplate, cls: type[Secret | Config]) -> list[FileReference]:
    """Of all its containers."""
    field = f"{cls.table.value}s"
    return [one for container in template.containers for one in getattr(container, field)]
