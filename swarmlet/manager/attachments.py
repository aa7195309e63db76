"""Attaches standalone containers to swarm networks: each gets an endpoint, as a task does.

Pure but for the chance that the allocator has. A worker asks for its own containers, so what it
says is checked here.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator

from swarmlet.cluster.state import ClusterState
from swarmlet.fields.errors import SpecError
from swarmlet.manager.allocator import Allocator
from swarmlet.manager.encryption import WHAT_TO_DO, can_join
from swarmlet.manager.errors import Denied
from swarmlet.manager.lookup import find_row, is_away
from swarmlet.model import ContainerEndpoint, Network, NetworkId, Node, Table
from swarmlet.util.numerals import SHORT_ID


def admit(
    state: ClusterState,
    asked: ContainerEndpoint,
    known: ContainerEndpoint | None,
    allocator: Allocator,
) -> ContainerEndpoint:
    """Give the container its endpoint; one that it has it keeps, with the names of *asked*.

    Raises:
        NotFound, Denied: there is no such network, or it is for tasks alone.
        SpecError, Exhausted: the address is taken, or none is free.
    """
    network: Network = find_row(state, Table.NETWORK, asked.endpoint.network)
    if network.spec.ingress or not network.spec.attachable:
        raise Denied(
            f"network {network.spec.name} not manually attachable: only tasks of services can join "
            "it. Make one for containers, too, with `network create -d overlay --attachable`"
        )
    node: Node = find_row(state, Table.NODE, asked.node)  # it may have been removed a moment ago
    if not can_join(node, network):
        raise Denied(f"network {network.spec.name} is encrypted, and this node: {WHAT_TO_DO}")
    if known is not None and known.node != asked.node and not is_away(state, known.node):
        raise Denied(
            f"container {asked.container[:SHORT_ID]} is one of another node. If this host's disk "
            "is a copy of that node's, remove the container here and create it again"
        )
    if known is not None and asked.endpoint.address in ("", known.endpoint.address):
        return dataclasses.replace(known, node=asked.node, names=asked.names)
    if asked.endpoint.mac and asked.endpoint.mac in _macs_beside(state, asked):
        reason = f"{asked.endpoint.mac} is taken on network {network.spec.name}"
        raise SpecError("MacAddress", reason)
    endpoint = allocator.endpoint_as_asked(network, asked.endpoint, asked.address_ipv6)
    return dataclasses.replace(asked, endpoint=endpoint)


def _macs_beside(state: ClusterState, asked: ContainerEndpoint) -> Iterator[str]:
    """Those in use on its network. What a node that is away had may go to another one."""
    network = asked.endpoint.network
    for row in on_network(state, network):
        if row.id != asked.id and not is_away(state, row.node):
            yield row.endpoint.mac
    for task in state.tasks.values():
        yield from (one.mac for one in task.endpoints if one.network == network)


def on_network(state: ClusterState, network: NetworkId) -> list[ContainerEndpoint]:
    return [
        row
        for row in state.rows(Table.CONTAINER_ENDPOINT).values()
        if row.endpoint.network == network
    ]
