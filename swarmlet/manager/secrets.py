"""The rules for secrets and configs, the files that the cluster keeps for its services. Pure."""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Iterator

from swarmlet.cluster.state import ClusterState
from swarmlet.docker.wellknown import CONTENT_BYTES_MAX
from swarmlet.fields.errors import SpecError
from swarmlet.manager.errors import Conflicting
from swarmlet.manager.stacks import payloads_to_restore
from swarmlet.manager.updater import SETTLED, is_current
from swarmlet.manager.view import is_wanted
from swarmlet.model import (
    Config,
    FileReference,
    Secret,
    Service,
    ServiceSpec,
    Table,
    Task,
    TaskTemplate,
)
from swarmlet.model.validation import check_labels, check_name
from swarmlet.util.codec import pack

#: As with Docker: one more than the names that DNS has to take.
NAME_CHARACTERS_MAX = 64
#: DNS never has these names, so one dot may follow another.
NAME = re.compile(r"[a-zA-Z0-9][-a-zA-Z0-9_.]*(?<=[a-zA-Z0-9])\Z")
#: The languages in which their content may be a template.
TEMPLATINGS = ("golang",)
#: A hidden one keeps its labels, which say whose it is, if they are no longer: beside the largest
#: content, longer ones may not fit into the change that hides it or lists it again.
HIDDEN_LABELS_BYTES_MAX = 8 * 1024


def admit[P: (Secret, Config)](asked: P, current: P | None) -> P:
    """Check a new one. Of a stored one only the labels change, for running tasks have its content.

    Raises SpecError.
    """
    if current is None:
        check_new(asked)
        return asked
    check_labels(asked.labels, "Labels")
    return dataclasses.replace(current, labels=asked.labels)


def check_new(asked: Secret | Config) -> None:
    """Raises SpecError."""
    kind = asked.table.value
    check_name(asked.name, "Name", kind, NAME_CHARACTERS_MAX, NAME)
    check_labels(asked.labels, "Labels")
    most = CONTENT_BYTES_MAX["config" if isinstance(asked, Config) else "secret"]
    if not 0 < len(asked.data) <= most:
        raise SpecError("Data", f"{len(asked.data)} bytes; a {kind} has 1 to {most}")
    if asked.templating not in ("", *TEMPLATINGS):
        raise SpecError("Templating.Name", f"{asked.templating[:40]!r} is not {TEMPLATINGS[0]}")


def release[P: (Secret, Config)](state: ClusterState, current: P, *, if_unused: bool) -> P | None:
    """Return what stays when *current* is deleted. Raises Conflicting while a service names it.

    It is hidden, and its name is free, while an update may still be rolled back to it or a task
    goes on with it; see unneeded(). With *if_unused* that is refused, too. It is also hidden
    while a revision of a stack has it.
    """
    cls, id_ = type(current), current.id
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
        return _hidden(current)
    for service, task in _older_tasks(state):
        if id_ in _ids_in(state.template_of(task), cls):
            node = state.nodes.get(task.node)
            where = f" on {node.facts.hostname}" if node else ""
            raise Conflicting(
                f"{kind} {current.name} is in use by service {service.spec.name}: a task of an "
                f"earlier version{where} still has it; wait until that is replaced (see `service "
                f"ps {service.spec.name}`) {_as_docker([service.spec.name])}"
            )
    return _hidden(current) if id_ in _of_revisions(state) else None


def _hidden[P: (Secret, Config)](row: P) -> P:
    labels = row.labels if len(pack(row.labels)) <= HIDDEN_LABELS_BYTES_MAX else {}
    return dataclasses.replace(row, removed=True, labels=labels)


def _of_revisions(state: ClusterState) -> set[str]:
    return {id_ for row in state.rows(Table.STACK_REVISION).values() for id_ in row.payloads}


def _as_docker(users: list[str]) -> str:
    """Programs that rotate secrets try to remove all old ones, and go on only at these words."""
    services = "services" if len(users) > 1 else "service"
    return f"(in Docker's words: it is in use by the following {services}: {', '.join(users)})"


def unneeded(state: ClusterState) -> Iterator[Secret | Config]:
    """Those that were removed, and that nothing has any more."""
    for cls in (Secret, Config):
        if removed := [row for row in state.rows(cls.table).values() if row.removed]:
            needed = _needed(state, cls) | _of_revisions(state)
            yield from (row for row in removed if row.id not in needed)


def named_again(state: ClusterState) -> Iterator[Secret | Config]:
    """Those that were removed, that a rollback has brought back, and whose names are free."""
    for cls in (Secret, Config):
        rows = state.rows(cls.table).values()
        if removed := [row for row in rows if row.removed]:
            named = {id_ for one in state.services.values() for id_ in _ids_in(one.spec.task, cls)}
            named |= payloads_to_restore(state)
            taken = {row.name for row in rows if not row.removed}
            found = {row.name: row for row in removed if row.id in named and row.name not in taken}
            yield from found.values()


def check_references(state: ClusterState, spec: ServiceSpec, old: Service | None = None) -> None:
    """Raise SpecError if *spec* names a secret or config that is not there.

    *old* is the service that gets it: what that still has, it may keep though it was removed.
    """
    for cls in (Secret, Config):
        kept = payloads_to_restore(state) | (_ids_of(old, cls) if old else set())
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
