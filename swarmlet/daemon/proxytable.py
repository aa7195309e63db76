"""Makes the table that the ingress and the gateway follow, from this node's assignment. Pure."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Container, Iterable
from operator import attrgetter
from typing import Any

from swarmlet.cluster.assignment import Assignment
from swarmlet.cluster.session import (
    EndpointView,
    Kind,
    NetworkView,
    NodeView,
    ProxySecret,
    RouteView,
)
from swarmlet.model import NodeId
from swarmlet.streams.addresses import is_loopback


def write_services(
    assignment: Assignment,
    *,
    own: NodeId,
    own_address: str,
    serving: Container[str],
    alive: Container[NodeId],
) -> list[dict[str, Any]]:
    """*own_address* is one of this host's that is not loopback.

    After a boot, until a manager says who is ready, those are: the *serving* tasks of this node,
    and all tasks of the nodes that gossip has found *alive*. The load balancers do the same.
    """
    routes = list(assignment.all(Kind.ROUTE, RouteView))
    found: dict[str, list[tuple[str, NodeId, str, bool]]] = {route.id: [] for route in routes}
    ingress = next((n.id for n in assignment.all(Kind.NETWORK, NetworkView) if n.ingress), None)
    for one in assignment.all(Kind.ENDPOINT, EndpointView) if routes else ():
        if one.network == ingress and one.service in found:
            found[one.service].append((one.task, one.node, one.address, one.ready))
    for route in routes:
        for task in route.on_host:
            node = assignment.find(Kind.NODE, task.node, NodeView)
            address = node.address if node is not None else ""
            if address and is_loopback(address):  # many programs trust clients from there
                address = own_address if task.node == own else ""
            if address:
                found[route.id].append((task.task, task.node, address, task.ready))

    def is_ready(task: str, node: NodeId, as_told: bool) -> bool:
        if not assignment.remembered:
            return as_told
        if node == own:
            return task in serving
        return as_told if assignment.knows_ready else node in alive

    return [
        {
            "Name": route.name,
            "Routes": route.routes,
            "RoutesBefore": route.routes_before,
            "Function": route.is_function,
            "Tasks": [
                {
                    "ID": task,
                    "Node": node,
                    "Address": address,
                    "Ready": is_ready(task, node, as_told),
                    "Outdated": task in route.outdated,
                }
                for task, node, address, as_told in found[route.id]
            ],
        }
        for route in routes
    ]


def write_secrets(secrets: Iterable[ProxySecret]) -> list[dict[str, Any]]:
    """The newest first."""
    return [
        {"Name": one.name, "Labels": dict(one.labels), "Data": b64encode(one.data).decode()}
        for one in sorted(secrets, key=attrgetter("created_at", "name"), reverse=True)
    ]
