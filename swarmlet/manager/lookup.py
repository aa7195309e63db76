"""Looks up the rows that a user's change refers to, or raises the reason why it cannot. Pure."""

from __future__ import annotations

from typing import Any

from swarmlet.cluster.state import ClusterState
from swarmlet.manager.errors import NameTaken, NotFound, OutOfSequence
from swarmlet.model import Cluster, NodeId, NodeState, PublishMode, Table, Task
from swarmlet.model.objects import needs_proxy_address


def cluster_of(state: ClusterState) -> Cluster:
    assert state.cluster is not None, "a leader has a cluster"
    return state.cluster


def find_row(state: ClusterState, table: Table, id_: str) -> Any:
    """Raises NotFound."""
    row = state.find(table, id_)
    if row is None:
        raise NotFound(table.value, id_)
    return row


def is_away(state: ClusterState, node: NodeId) -> bool:
    """Whether *node* is down. One that was removed is not."""
    return node in state.nodes and state.nodes[node].state is NodeState.DOWN


def check_version(row: Any, version: int) -> None:
    """Raise OutOfSequence if the spec of *row* has changed since the user saw it.

    The managers write to nodes, services and the cluster, too. That does not refuse a user.
    """
    settled_after = getattr(row, "settled_after", -1)
    if settled_after < 0:  # of a release that did not keep it
        settled_after = row.version - 1
    if not settled_after < version <= row.version:
        raise OutOfSequence(row.table.value, version, row.version)


def refuse_taken_name(state: ClusterState, table: Table, name: str) -> None:
    """Raise Conflicting if a row of *table* has this *name* in its spec."""
    for row in state.rows(table).values():
        if row.spec.name == name:
            # Docker's words, which clients look for.
            kind = f"name conflicts with an existing object: {table.value}"
            if table is Table.NETWORK:
                kind = "network with name"
            raise NameTaken(f"{kind} {name} already exists (id {row.id}); choose another name")


def is_on_ingress(state: ClusterState, task: Task) -> bool:
    """Whether *task* needs an address there: for published ports, or for the proxies."""
    if any(port.mode is PublishMode.INGRESS for port in state.asked_ports_of(task)):
        return True
    service, template = state.services.get(task.service), state.template_of(task)
    return bool(service and template and needs_proxy_address(service.spec.labels, template))
