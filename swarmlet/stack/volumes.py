"""Volumes that a stack finds on the nodes: external ones, and those that Compose has made.

A node makes an empty volume for a task that names one it does not have. So a service that starts
to use an existing volume is kept to the nodes that have it, by a constraint.
"""

from __future__ import annotations

import copy
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from typing import Any

from swarmlet.client.sync import Client
from swarmlet.model.validation import EITHER
from swarmlet.stack.checks import DeployError, ask_leader
from swarmlet.stack.compose.translate import Stack
from swarmlet.stack.labels import project_name
from swarmlet.stack.plan import Present, named, stack_of
from swarmlet.stack.sidecars import mounts

Document = dict[str, Any]
#: Compose's label on its volumes and containers.
PROJECT = "com.docker.compose.project"
#: A service's label: the constraint that keeps it with its volumes, which its file does not have.
VOLUME_NODES = "swarmlet.stack.volume-nodes"
NODE = "node.id=="


def with_existing_volumes(
    client: Client, stack: Stack, present: Present, note: Callable[[str], None]
) -> Stack:
    """Return *stack* with the names and nodes of the volumes that exist. Raises DeployError."""
    users = {name: spec for name, spec in stack.services.items() if volume_names([spec])}
    names = volume_names(users.values())
    external = {name for some in stack.external_volumes.values() for name in some}
    # Compose spells a project in lower case, and without most punctuation.
    prefix = f"{stack.name}_"
    others = {
        name: f"{project_name(stack.name)}_{name.removeprefix(prefix)}"
        for name in names - external
        if name.startswith(prefix)
    }
    specs = [named(spec, present) for spec in users.values()]
    asked = {"Names": sorted(names.union(others.values())), "Specs": specs}
    if not names or (found := ask_leader(client, "volumes", asked)) is None:
        return stack
    nodes = _Nodes(found)
    running = [row["Spec"] for row in present.service.values()]
    ours = volume_names(spec for spec in running if stack_of(spec) == stack.name)
    theirs = volume_names(spec for spec in running if stack_of(spec) != stack.name)
    renamed = {
        name: other
        for name, other in others.items()
        if name not in ours and name not in nodes.replicated
        if other in ours
        or (nodes.of_compose(other) and not nodes.having(name) and other not in theirs)
    }
    services = copy.deepcopy(dict(stack.services))
    for name in users:
        for mount in mounts(services[name], "volume"):
            if mount.get("Source") in renamed:
                mount["Source"] = renamed[mount["Source"]]
        _keep_with_volumes(services[name], present.service.get(name), external, nodes, note)
    taken_over = {name for name in volume_names(services.values()) - ours if nodes.of_compose(name)}
    _refuse_running_project(client, stack.name, taken_over - external)
    return replace(stack, services=services)


def new_volumes(client: Client, stack: Stack) -> set[str]:
    """The volumes that would be created, empty. None counts as new while a node is silent."""
    names = volume_names(stack.services.values())
    asked = {"Names": sorted(names), "Specs": []}
    if not names or (found := ask_leader(client, "volumes", asked)) is None:
        return set()
    nodes = _Nodes(found)
    return {name for name in names - nodes.replicated if not (nodes.silent or nodes.having(name))}


class _Nodes:
    """The leader's answer about the nodes and their volumes."""

    def __init__(self, found: Mapping[str, Any]) -> None:
        self._names: Mapping[str, str] = found["Nodes"]
        self._labels: Mapping[str, Mapping[str, Mapping[str, str]]] = found["Volumes"]
        self.eligible = {name: set(ids) for name, ids in found["Eligible"].items()}
        self.replicated = set(found.get("Replicated", ()))  # these go where their tasks do
        self.silent = self._names.keys() - self._labels.keys()

    def having(self, volume: str) -> set[str]:
        return {node for node, labels in self._labels.items() if volume in labels}

    def of_compose(self, volume: str) -> set[str]:
        return {node for node in self.having(volume) if PROJECT in self._labels[node][volume]}

    def named(self, nodes: Iterable[str]) -> str:
        return ", ".join(sorted(self._names.get(node, node) for node in nodes))


def volume_names(specs: Iterable[Mapping[str, Any]]) -> set[str]:
    """The names of their volumes, except those that differ from task to task."""
    sources = (mount.get("Source", "") for spec in specs for mount in mounts(spec, "volume"))
    return {source for source in sources if source and "{{" not in source}


def _constraints(spec: Mapping[str, Any]) -> list[str]:
    return list((spec["TaskTemplate"].get("Placement") or {}).get("Constraints") or ())


def _keep_with_volumes(
    spec: Document,
    current: Document | None,
    external: set[str],
    nodes: _Nodes,
    note: Callable[[str], None],
) -> None:
    """Add a constraint to *spec* if it could run where one of its existing volumes is not.

    A running service only keeps the constraint that it has, so that deploying the same file again
    changes nothing while a node is away.
    """
    name, had = spec["Name"], volume_names([current["Spec"]] if current else [])
    before = current["Spec"]["Labels"].get(VOLUME_NODES, "") if current else ""
    earlier = set[str]()
    if current and before in _constraints(current["Spec"]):
        earlier = {one.strip().removeprefix(NODE) for one in before.split(EITHER)}
    allowed = eligible = nodes.eligible[name]
    for volume in sorted(volume_names([spec]) - nodes.replicated):
        holders = nodes.having(volume) if volume in external else nodes.of_compose(volume)
        if volume in had:
            holders = holders | (earlier & nodes.silent) if earlier else set()
        elif volume in external and not holders:
            silent = f" ({nodes.named(nodes.silent)} did not answer)" if nodes.silent else ""
            raise DeployError(
                f"volume {volume} is external and on no node{silent}; correct its name, or create "
                f"it with `swarmlet volume create {volume}` on the node that is to run {name}"
            )
        if not holders or not eligible:
            continue
        if not (allowed := allowed & holders):
            raise DeployError(
                f"service {name}: volume {volume} is on {nodes.named(holders)}, where its "
                "constraints or its other volumes do not let it run; it would start with an empty "
                "one elsewhere"
            )
    if allowed != eligible:
        constraint = f" {EITHER} ".join(f"{NODE}{node}" for node in sorted(allowed))
        placement = spec["TaskTemplate"].setdefault("Placement", {})
        placement["Constraints"] = [*_constraints(spec), constraint]
        spec["Labels"][VOLUME_NODES] = constraint
        if allowed != earlier:
            note(f"{name}: kept on {nodes.named(allowed)}, where its volumes are")


def _refuse_running_project(client: Client, stack: str, volumes: set[str]) -> None:
    """Two databases on one directory would destroy it."""
    for row in client.get("/containers/json", filters={"label": [PROJECT]}) if volumes else ():
        written = {one.get("Name") for one in row.get("Mounts") or () if one.get("RW")}
        if shared := sorted(written & volumes):
            raise DeployError(
                f"stack {stack} takes over the volume {shared[0]}, which Compose's container "
                f"{row['Names'][0].lstrip('/')} still writes to; first run `swarmlet compose "
                f"-p {row['Labels'][PROJECT]} down`, which keeps the volumes"
            )
