"""Compares a stack with the swarm: reads the swarm's objects, and has plan.py find the changes.

Nothing is changed or printed here. Remarks for the user go to the function *note*.
"""

from __future__ import annotations

import copy
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from typing import Any

from swarmlet.client.sync import Client, Refused
from swarmlet.fields.errors import SpecError
from swarmlet.model.routeclaims import check_claims
from swarmlet.model.routes import LABEL as ROUTES
from swarmlet.stack.checks import DeployError
from swarmlet.stack.compose.translate import Stack
from swarmlet.stack.document import Findings
from swarmlet.stack.kubernetes.configmaps import CONFIG_MAP, FILE, Earlier, read_earlier
from swarmlet.stack.labels import FIRST_NAME, first_name, latest, next_name
from swarmlet.stack.plan import CREATE, Change, Present, find_changes, named, renamed, stack_of
from swarmlet.stack.sidecars import mounts, references
from swarmlet.stack.volumes import with_existing_volumes
from swarmlet.util import errorcodes
from swarmlet.util.records import dataclass
lazy from swarmlet.stack.kubernetes.manifests import read_manifests
lazy from swarmlet.stack.kubernetes.partial import with_kept

type Note = Callable[[str], None]
OBJECTS = {"config": "ConfigMap", "secret": "Secret"}


def look_around(client: Client, **configs: Any) -> Present:
    """List the swarm's objects. *configs* is the query for configs, which may be very large."""
    get = client.get
    return Present(
        # Of the networks of this node, those that services may name as well.
        network={
            row["Name"]: row
            for row in get("/networks", asked="true")
            if row["Scope"] == "swarm" or row["Name"] in ("host", "none")
        },
        secret={row["Spec"]["Name"]: row for row in get("/secrets")},
        config={row["Spec"]["Name"]: row for row in get("/configs", **configs)},
        service={row["Spec"]["Name"]: row for row in get("/services")},
    )


def earlier_of(present: Present) -> Earlier:
    """What earlier manifests of Kubernetes have left."""
    rows = (
        sorted(found.values(), key=lambda row: str(row["CreatedAt"]))
        for found in (present.config, present.secret)
    )
    return read_earlier(*rows)


def survey(
    client: Client, stack: Stack, *, prune: bool, note: Note, asks_nodes: bool = False
) -> tuple[Stack, list[Change]]:
    """Return the stack with the names that its secrets and configs have here, and the changes.

    With *asks_nodes* its services also find the volumes that exist already.
    """
    present = look_around(client, brief=True)
    if stack.bound:
        stack = _kept_here(client, stack, note)
    used = {
        one[f"{kind}Name"] for spec in stack.services.values() for kind, one in references(spec)
    }
    for kind, names in stack.external.items():
        needed = set(names) if kind == "network" else used.intersection(names)
        missing = sorted(needed - set(getattr(present, kind)) - {"host", "none", "bridge"})
        if missing:
            raise DeployError(
                f"{kind} {missing[0]} is external and not there; create it with "
                f"`swarmlet {kind} create {missing[0]}`"
            )
    for kind in ("secret", "config"):
        if others := _other_names(client, stack, present, kind, note):
            stack = renamed(stack, kind, others)
    changes = plan_changes(stack, present, prune=prune)
    if asks_nodes and (placed := with_existing_volumes(client, stack, present, note)) != stack:
        return placed, plan_changes(placed, present, prune=prune)
    return stack, changes


def plan_changes(stack: Stack, present: Present, *, prune: bool) -> list[Change]:
    """As find_changes(), but raises DeployError."""
    try:
        return find_changes(stack, present, prune=prune)
    except SpecError as exc:
        raise DeployError(str(exc)) from None


def _other_names(
    client: Client, stack: Stack, present: Present, kind: str, note: Note
) -> dict[str, str]:
    """The swarm's names of secrets or configs by those in the file, where they differ."""
    rows, names = getattr(present, kind), {}
    versions: dict[str, dict[str, Any]] = {}
    for name, own in present.of_stack(kind, stack.name).items():
        versions.setdefault(first_name(own), {})[name] = own
    for name, document in getattr(stack, f"{kind}s").items():
        row = latest(versions.get(name, {}), name) or rows.get(name)
        if row is None:
            continue
        is_same = has_content(client, kind, row, document)
        if is_same and stack_of(row) != stack.name:
            note(f"{kind} {name} is not of stack {stack.name}; it is used, and left as it is")
        new = row["Spec"]["Name"] if is_same else next_name(row, name, rows)
        if new != name:
            names[name] = new
    return names


def _kept_here(client: Client, stack: Stack, note: Note) -> Stack:
    """Keep services with directories beside the file on this node, which has them.

    As with Compose, a relative path that is missing is made. An absolute one may be on a disk that
    is not mounted, so it has to be there.
    """
    node, services = client.get("/info")["Swarm"]["NodeID"], dict(stack.services)
    for name in stack.bound:
        spec = services[name] = copy.deepcopy(services[name])
        spec["TaskTemplate"]["Placement"]["Constraints"] = [f"node.id=={node}"]
        for mount in mounts(spec, "bind"):
            if mount["Source"] in stack.relative_paths:
                mount["BindOptions"] = {"CreateMountpoint": True, **mount.get("BindOptions", {})}
    if len(client.get("/nodes")) > 1:
        names = ", ".join(stack.bound)
        note(
            f"{names}: kept on this node, which has the directories beside the file; use volumes, "
            "or write deploy.placement.constraints, to have it otherwise"
        )
    return replace(stack, services=services)


def has_content(
    client: Client, kind: str, row: Mapping[str, Any], document: Mapping[str, Any]
) -> bool:
    """Whether a secret or config has the wanted content, which of a secret only the daemon knows.

    With the labels that it has nothing is written.
    """
    asked = {**document, "Name": row["Spec"]["Name"], "Labels": row["Spec"].get("Labels") or {}}
    try:
        client.post(f"/{kind}s/{row['ID']}/update", asked, version=row["Version"]["Index"])
    except Refused as exc:
        if exc.code != errorcodes.IMMUTABLE:
            raise
        return False
    return True


@dataclass(frozen=True)
class Namespace:
    """A namespace of Kubernetes manifests as a stack, and the changes that deploy it."""

    stack: Stack
    changes: list[Change]
    #: Whether these manifests have an Ingress for one of its services.
    has_routes: bool


def survey_manifests(
    client: Client,
    documents: list[Any],
    findings: Findings,
    namespace: str,
    *,
    prune: bool,
    note: Note,
) -> list[Namespace]:
    """As survey(), for each namespace of the manifests *documents*. Raises DeployError.

    *namespace* is that of objects that name none. *findings* gets the fields that are ignored.
    """
    present = look_around(client, filters={"label": [CONFIG_MAP]})
    specs = {name: row["Spec"] for name, row in present.service.items()}
    earlier = replace(earlier_of(present), services=specs)
    stacks = read_manifests(documents, findings, namespace, earlier, prunes=prune)
    if findings.refusals:
        raise DeployError("\n".join(map(str, findings.refusals)))
    found = []
    for stack in stacks:
        rows = {} if prune else present.of_stack("service", stack.name)
        whole, said = with_kept(stack, {name: named(rows[name]["Spec"], present) for name in rows})
        wanted, changes = survey(client, whole, prune=prune, note=note)
        if rows.keys() - wanted.services.keys():
            said += [
                f"{one} has changed; what uses it and is not in these files keeps the old content "
                "until it is applied again"
                for one in _renewed(wanted, changes)
            ]
        for line in said:
            note(line)
        has_routes = any(ROUTES in spec["Labels"] for spec in stack.services.values())
        found.append(Namespace(wanted, changes, has_routes))
    if len(found) > 1:
        _check_routes_across([one.stack for one in found], specs)
    return found


def _check_routes_across(stacks: Iterable[Stack], present: Mapping[str, Any]) -> None:
    """The leader checks each namespace without the routes that the earlier ones will bring."""
    services = {name: spec.get("Labels") or {} for name, spec in present.items()}
    for stack in stacks:
        for name, spec in stack.services.items():
            try:
                check_claims(services, name, spec["Labels"])
            except SpecError as exc:
                raise DeployError(f"service {name}: {exc}") from None
        services |= {name: spec["Labels"] for name, spec in stack.services.items()}


def _renewed(stack: Stack, changes: Iterable[Change]) -> list[str]:
    """The ConfigMaps and Secrets that get another content."""
    found = set()
    for change in changes:
        if change.verb == CREATE and change.kind in OBJECTS:
            labels = getattr(stack, f"{change.kind}s")[change.name]["Labels"]
            name = labels.get(CONFIG_MAP) or labels.get(FILE, "").partition("/")[0]
            if name and FIRST_NAME in labels:
                found.add(f"{OBJECTS[change.kind]} {name}")
    return sorted(found)
