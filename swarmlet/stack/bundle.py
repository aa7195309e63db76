"""A revision of a stack as a part of an image bundle, for a site without any link.

The bundle is an image archive with two more members. HEAD comes first, and has the stack and the
images of the base. BLOBS comes last, and lists the blobs of all of the stack's images, whether the
archive has them or the base. So any bundle can be the base of a later one.
"""

from __future__ import annotations

import copy
from collections.abc import Collection, Iterable
from dataclasses import replace
from typing import Any

from swarmlet.client.sync import Client
from swarmlet.fields.reader import Fields
from swarmlet.stack.checks import DeployError
from swarmlet.stack.compose.translate import Stack
from swarmlet.stack.labels import first_name, latest
from swarmlet.stack.plan import named, renamed, stack_of
from swarmlet.stack.revisions import PATH, wait_for_revision
from swarmlet.stack.serialization import dump_stack, load_stack
from swarmlet.stack.sidecars import references
from swarmlet.stack.survey import look_around
from swarmlet.stack.volumes import VOLUME_NODES
from swarmlet.util.records import dataclass

HEAD, BLOBS = "swarmlet/stack.json", "swarmlet/blobs.json"
FORMAT = 1


@dataclass(frozen=True, kw_only=True)
class Head:
    stack: Stack
    revision: int
    #: The images that the site must have already, and the revision that they are of.
    base: Collection[str] = ()
    base_revision: int = 0


def write_head(head: Head) -> dict[str, Any]:
    return {
        "Format": FORMAT,
        "Revision": head.revision,
        "Stack": dump_stack(head.stack),
        "Base": list(head.base),
        "BaseRevision": head.base_revision,
    }


def read_head(document: Any) -> Head:
    """Raises SpecError."""
    fields = Fields(document)
    if fields.integer("Format") != FORMAT:
        fields.field("Format").refuse("is of a newer release; upgrade swarmlet first")
    return Head(
        stack=load_stack(fields.take("Stack")),
        revision=fields.integer("Revision"),
        base=fields.texts("Base"),
        base_revision=fields.integer("BaseRevision"),
    )


def for_another_swarm(client: Client, name: str) -> Head:
    """The stack's newest revision, with its configs and without its secrets. Raises ClientError."""
    newest = client.get(f"{PATH}/{name}")["Revisions"][-1:]
    newest = [wait_for_revision(client, name, row["Number"]) for row in newest]
    if not newest or not newest[0]["Restorable"]:
        raise DeployError(
            f"stack {name} is not at a deployed revision; see `swarmlet stack history {name}`"
        )
    number = newest[0]["Number"]
    stack = load_stack(client.get(f"{PATH}/{name}/revisions/{number}")["Stack"])
    present = look_around(client, brief=True)
    services = {key: _unbound(named(spec, present)) for key, spec in stack.services.items()}
    used = {
        one["ConfigName"]
        for spec in services.values()
        for kind, one in references(spec)
        if kind == "Config"
    }
    own = sorted(used & present.of_stack("config", name).keys())
    targets = {
        one["Target"]
        for spec in services.values()
        for one in spec["TaskTemplate"].get("Networks") or ()
    }
    external = {
        "network": sorted(targets - stack.networks.keys()),
        "config": sorted(used.difference(own)),
        "secret": stack.external["secret"],
    }
    configs = {one: client.get(f"/configs/{one}")["Spec"] for one in own}
    stack = replace(stack, services=services, configs=configs, external=external)
    secrets = (row for row in present.secret.values() if stack_of(row) == name)
    names = {row["Spec"]["Name"]: first_name(row) for row in secrets}
    return Head(stack=_with_secrets(stack, names), revision=number)


def for_this_swarm(client: Client, stack: Stack) -> Stack:
    """With the newest of this swarm's secrets for each name. Raises ClientError."""
    rows = {row["Spec"]["Name"]: row for row in client.get("/secrets")}
    found = {name: latest(rows, name) for name in stack.external.get("secret", ())}
    return _with_secrets(stack, {name: row["Spec"]["Name"] for name, row in found.items() if row})


def _with_secrets(stack: Stack, names: dict[str, str]) -> Stack:
    """With other *names* for its external secrets."""
    stubs: dict[str, Any] = {name: {"Labels": {}} for name in names}
    services = renamed(replace(stack, secrets=stubs), "secret", names).services
    for spec in services.values():
        for kind, reference in references(spec):
            reference.pop(f"{kind}ID", None)
    secrets = sorted({names.get(name, name) for name in stack.external.get("secret", ())})
    return replace(stack, services=services, external={**stack.external, "secret": secrets})


def _unbound(spec: dict[str, Any]) -> dict[str, Any]:
    """Without the constraint that keeps it with its volumes on this swarm's nodes."""
    spec = copy.deepcopy(spec)
    if constraint := spec["Labels"].pop(VOLUME_NODES, ""):
        placement = spec["TaskTemplate"]["Placement"]
        placement["Constraints"] = [one for one in placement["Constraints"] if one != constraint]
    return spec


def pinned_services(stack: Stack) -> Iterable[str]:
    """Those whose constraints name a node by its id, which no other swarm has."""
    for name, spec in stack.services.items():
        constraints = (spec["TaskTemplate"].get("Placement") or {}).get("Constraints") or ()
        if any(one.replace(" ", "").startswith("node.id==") for one in constraints):
            yield name
