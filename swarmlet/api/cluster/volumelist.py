"""The rows of `volume ls --all-nodes`: what a node says of its volumes, and what the swarm adds.

Pure. A node knows which volumes it has, their sizes and their containers. The replicated state
knows which services they belong to, and is all there is of a node that does not answer.
"""

from __future__ import annotations

import posixpath
import re
from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import field
from typing import Any

from swarmlet.agent.replicavolumes import belongs_to
from swarmlet.api.convert.node import node_name
from swarmlet.api.convert.task import task_name
from swarmlet.api.http.filters import (
    Filters,
    matches_exactly,
    matches_labels,
    wants_true,
    with_pattern,
)
from swarmlet.cluster.state import ClusterState
from swarmlet.docker.times import timestamp
from swarmlet.engine.templates import task_words
from swarmlet.engine.volumes.options import DRIVER
from swarmlet.manager.replication import by_name
from swarmlet.manager.view import is_wanted
from swarmlet.model import Mount, MountType, NodeId, Service, Table, Task, TaskTemplate
from swarmlet.model.backups import saved_at
from swarmlet.model.localvolumes import is_per_task, is_system_path
from swarmlet.model.replicatedvolumes import asks_for_copies
from swarmlet.util.records import dataclass

FILTERS = ("dangling", "driver", "label", "name", "node", "service")
#: The status of a volume that only the replicated state tells of.
DOWN, UNREACHABLE, REMOVED = "node down", "node unreachable", "node removed"

_FIELD = re.compile(r"\{\{\s*(\S+?)\s*\}\}")


@dataclass(frozen=True, slots=True)
class Volume:
    """What a node says of one volume. None means that it is not known."""

    labels: Mapping[str, str] = field(default_factory=dict)
    in_use: bool | None = None
    size: int | None = None
    options: Mapping[str, str] = field(default_factory=dict)
    created_at: float = 0.0


class Owners:
    """The services that the volumes of one node belong to."""

    def __init__(self) -> None:
        self.hostname = ""  # of a node that was removed
        #: These three hold the names of services, by volume.
        self.using: defaultdict[str, set[str]] = defaultdict(set)
        self.removed: defaultdict[str, set[str]] = defaultdict(set)
        self.abandoned: defaultdict[str, set[str]] = defaultdict(set)
        #: The service of each task, by its id: the anonymous volumes of a task begin with that.
        self.tasks: dict[str, str] = {}

    def known_volumes(self) -> set[str]:
        return {*self.using, *self.removed, *self.abandoned}

    def services(self, volume: str) -> list[str]:
        found = set(self.using.get(volume, ()))
        if of_task := self.tasks.get(volume.partition("-")[0]):
            found.add(of_task)
        if ".global" in volume:  # the replicas of global services have no bindings
            found.update(name for name in set(self.tasks.values()) if belongs_to(volume, name))
        return sorted(found)

    def status(self, volume: str) -> str:
        """Say why no service has *volume* any more; "" if one has it, or none ever had."""
        if self.services(volume):
            return ""
        if names := self.abandoned.get(volume):
            return f"abandoned by {', '.join(sorted(names))}"
        if names := self.removed.get(volume):
            return f"service {', '.join(sorted(names))} removed"
        return ""


def owners_by_node(state: ClusterState) -> dict[NodeId, Owners]:
    """Return an entry for each node, also for a removed one that a replica is still bound to."""
    found = {node: Owners() for node in state.nodes}
    replicated = by_name(state).keys()
    existing = {service.spec.name for service in state.services.values()}
    for row in state.bindings.values():
        if row.node:
            owners = found.setdefault(row.node, Owners())
            owners.hostname = row.hostname
            by_volume = owners.using if row.service in existing else owners.removed
            for volume in row.volumes:
                by_volume[volume].add(row.service)
        for node in found.keys() & row.abandoned:
            for volume in row.volumes:
                found[node].abandoned[volume].add(row.service)
    for task in filter(is_wanted, state.tasks.values()):
        service = state.services.get(task.service)
        if service is not None and task.node in state.nodes:
            owners = found[task.node]
            owners.tasks[task.id] = service.spec.name
            for volume in set(_named_volumes(state, service, task)) - replicated:
                owners.using[volume].add(service.spec.name)
    return found


def _named_volumes(state: ClusterState, service: Service, task: Task) -> Iterator[str]:
    mounts = _mounts(state, service, task, state.template_of(task) or service.spec.task)
    return (source for mount, source in mounts if mount.type is MountType.VOLUME)


def bind_mounts(state: ClusterState) -> dict[tuple[NodeId, str], set[str]]:
    """Return the services that write to each path of each node, but for the system's paths.

    A service without tasks, such as one that is scaled to 0, may have written on any node.
    """
    found: defaultdict[tuple[NodeId, str], set[str]] = defaultdict(set)
    tasks = [one for one in state.tasks.values() if one.node in state.nodes]
    idle = state.services.keys() - {one.service for one in tasks}
    for task in tasks:
        if service := state.services.get(task.service):
            for mount, path in _mounts(state, service, task, service.spec.task):
                if _is_written(mount):
                    found[task.node, posixpath.normpath(path)].add(service.spec.name)
    for service in map(state.services.__getitem__, idle):
        for mount in (mount for one in service.spec.task.containers for mount in one.mounts):
            for node in state.nodes if _is_written(mount) and "{{" not in mount.source else ():
                found[node, posixpath.normpath(mount.source)].add(service.spec.name)
    names = {one.spec.name for one in state.services.values()}
    for row in state.bindings.values():
        for path in row.directories if row.node in state.nodes and row.service in names else ():
            found[row.node, posixpath.normpath(path)].add(row.service)
    return found


def _is_written(mount: Mount) -> bool:
    is_bind = mount.type is MountType.BIND and not mount.read_only
    return is_bind and not is_system_path(mount.source) and not is_per_task(mount.source)


def _mounts(
    state: ClusterState, service: Service, task: Task, template: TaskTemplate
) -> Iterator[tuple[Mount, str]]:
    """Yield the mounts that have a source, with it. Templates with functions are left out."""
    words = task_words(task.id, task_name(task, service), task.slot, task.node)
    values = {
        ".Service.ID": service.id,
        ".Service.Name": service.spec.name,
        ".Node.ID": task.node,
        ".Node.Hostname": node_name(state.nodes.get(task.node), task.node),
        **{f".Task.{name}": value for name, value in words.items()},
    }
    for container in template.containers:
        for mount in container.mounts:
            source = _FIELD.sub(lambda found: values.get(found[1], found[0]), mount.source)
            if source and "{{" not in source:
                yield mount, source


def write_rows(
    state: ClusterState, node: NodeId, name: str, owners: Owners, answer: Mapping[str, Volume] | str
) -> Iterator[dict[str, Any]]:
    """Yield the rows of one node. *answer* is its volumes, or the status that says why not."""
    absence = answer if isinstance(answer, str) else ""
    volumes = dict.fromkeys(owners.known_volumes(), Volume()) if isinstance(answer, str) else answer
    for volume in sorted(volumes):
        saved = saved_at(state.rows(Table.BACKUP_SCHEDULE).values(), node, volume)
        # A node lists the name of a replicated volume only if the swarm does not know that volume.
        is_leftover = asks_for_copies(volumes[volume].options)
        note = f"leftover copy; `swarmlet volume adopt {volume}` takes it over" * is_leftover
        yield {
            "Name": volume,
            "Driver": DRIVER,
            "NodeID": node,
            "Node": name,
            "Labels": dict(volumes[volume].labels),
            "Options": dict(volumes[volume].options),
            "Size": None if is_leftover else volumes[volume].size,
            "InUse": None if is_leftover else volumes[volume].in_use,
            "Services": owners.services(volume),
            "Status": "; ".join(filter(None, (absence, note, owners.status(volume)))),
            "LastBackup": timestamp(saved) if saved > volumes[volume].created_at else None,
        }


def write_replicated_row(document: Mapping[str, Any]) -> dict[str, Any]:
    """The one row of a replicated volume, from the leader's *document*. Its node is the writer."""
    status = document["Status"]
    return {
        **{key: document[key] for key in ("Name", "Driver", "Options")},
        **{key: status[key] for key in ("NodeID", "Node", "InUse", "Services", "Health", "Copies")},
        "Labels": document["Labels"] or {},
        "Size": status["Used"],
        "Capacity": status["Size"],
        "Status": ": ".join(filter(None, (status["Health"], status["Message"]))),
        "LastBackup": status["LastBackup"],
    }


def filter_rows(rows: list[dict[str, Any]], filters: Filters) -> list[dict[str, Any]]:
    """Apply all filters but `node`, which chooses whom to ask. Raises ApiError."""
    dangling = wants_true(filters, "dangling") if "dangling" in filters else None
    return [
        row
        for row in with_pattern(filters, "name", rows, lambda row: (row["Name"],))
        if dangling in (None, row["InUse"] is False and not row["Services"])
        if matches_exactly(filters, "driver", row["Driver"])
        if matches_labels(filters, "label", row["Labels"])
        if "service" not in filters or not set(filters["service"]).isdisjoint(row["Services"])
    ]
