"""Resolves the images of a stack, and fetches them on the nodes before anything is deployed."""

from __future__ import annotations

import copy
import json
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any

from swarmlet.client.sync import Client, Refused
from swarmlet.stack.checks import DeployError, ask_leader
from swarmlet.stack.compose.translate import Stack
from swarmlet.stack.plan import Present, named
from swarmlet.stack.sidecars import all_containers

type AuthHeaders = Callable[[str], dict[str, str]]
_NOTHING = Present({}, {}, {}, {})


def with_digests(client: Client, stack: Stack, auth_headers: AuthHeaders) -> Stack:
    """*stack* with the digests that its tags have now. Raises ClientError."""
    services = copy.deepcopy(dict(stack.services))
    changing = [row["Spec"]["Name"] for row in client.get("/services")]  # ports are checked later
    for name, spec in services.items():
        containers = all_containers(spec)
        body = {"Spec": named(spec, _NOTHING), "Changing": changing}
        try:
            found = ask_leader(
                client, "service", body, headers=auth_headers(containers[0]["Image"])
            )
        except Refused as exc:
            raise Refused(exc.status, f"service {name}: {exc}") from None
        for container in containers:
            container["Image"] = found["Images"].get(container["Image"], container["Image"])
    return replace(stack, services=services)


def images_of(stack: Stack) -> list[str]:
    """Those that have a digest."""
    containers = (one for spec in stack.services.values() for one in all_containers(spec))
    return sorted({one["Image"] for one in containers if "@" in one["Image"]})


def prefetch(client: Client, stack: Stack, auth_headers: AuthHeaders) -> None:
    """Have each node fetch the new images that it may get tasks of. Raises ClientError.

    The nodes take turns, so that only the first one asks the registry.
    """
    for image, node, name in dict.fromkeys(_needs(client, stack)):
        path, query = f"/swarmlet/nodes/{node}/prefetch", {"image": image}
        lines = b"".join(client.stream("POST", path, query=query, headers=auth_headers(image)))
        for line in map(json.loads, lines.splitlines()):
            if "error" in line:
                tag = image.partition("@")[0]
                raise DeployError(f"node {name} cannot fetch image {tag}: {line['error']}")


def _needs(client: Client, stack: Stack) -> Iterator[tuple[str, str, str]]:
    """Each image with the id and the name of a node that needs it."""
    specs = [named(spec, _NOTHING) for spec in stack.services.values()]
    found = ask_leader(client, "volumes", {"Specs": specs, "Names": []})
    running = {row["Spec"]["Name"]: row for row in client.get("/services")}
    usable = {
        node["ID"]
        for node in client.get("/nodes")
        if (node["Status"]["State"], node["Spec"]["Availability"]) == ("ready", "active")
    }
    for name, spec in stack.services.items():
        current = running.get(name)
        had = {one["Image"] for one in all_containers(current["Spec"])} if current else set()
        nodes = usable & _nodes_for(spec, current, set(found["Eligible"][name]))
        for image in (one["Image"] for one in all_containers(spec)):
            if "@" in image and image not in had:
                yield from ((image, node, found["Nodes"][node]) for node in sorted(nodes))


def _nodes_for(
    spec: dict[str, Any], current: dict[str, Any] | None, eligible: set[str]
) -> set[str]:
    """Replicas that are bound to their volumes stay where they are. Others may go to any node."""
    replicas = (spec["Mode"].get("Replicated") or {}).get("Replicas")
    bindings = (current or {}).get("Bindings") or ()
    if replicas is not None and replicas <= len(bindings):
        return eligible & {one["NodeID"] for one in bindings}
    return eligible
