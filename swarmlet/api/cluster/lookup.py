"""Rows of the state as users name them, and what is wrong with one.

Found by whole id, by name, by the beginning of the id; in this order. Pure. Raises NotFound or
Ambiguous.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from swarmlet.api.cluster.taskhistory import Row, ids_beginning, in_slots_of, rows_of
from swarmlet.api.convert.task import task_name
from swarmlet.cluster.state import ClusterState
from swarmlet.manager.errors import Ambiguous, NotFound
from swarmlet.manager.kinds import listed
from swarmlet.manager.view import View
from swarmlet.model import JoinToken, Network, Node, Object, Service, Table


def find_service(state: ClusterState, reference: str) -> Service:
    return _find(state.services, "service", reference, lambda service: [service.spec.name])


def find_network(state: ClusterState, reference: str, shown: Iterable[Network] = ()) -> Network:
    """Those that are *shown* need not be in the state."""
    rows = {network.id: network for network in (*state.networks.values(), *shown)}
    return _find(rows, "network", reference, lambda network: [network.spec.name])


def find_node(state: ClusterState, reference: str) -> Node:
    return _find(state.nodes, "node", reference, lambda node: [node.facts.hostname, node.spec.name])


def find_token(state: ClusterState, reference: str) -> JoinToken:
    return _find(state.join_tokens, "token", reference, lambda token: [])


def find_named(state: ClusterState, table: Table, reference: str) -> Any:
    """An object of a simple kind that users name."""
    return _find(listed(state, table), table.value, reference, lambda row: [row.name])


def find_row(view: View, reference: str, *, masked: bool = False) -> Row:
    """A task, or one of the containers that it had before."""
    start = reference.rpartition(".")[2]  # a name ends with the id
    meant = ids_beginning(view, start) if start else {}
    if start != reference:  # a name has all of it
        meant = {id_: task for id_, task in meant.items() if id_ == start}
    if len(meant) > 1:
        raise Ambiguous("task", reference, len(meant))
    tasks = in_slots_of(view.state.tasks.values(), meant.values())
    rows = {row.task.id: row for row in rows_of(view, tasks, masked=masked)}
    services = view.state.services
    return _find(
        rows, "task", reference, lambda row: [task_name(row.task, services.get(row.task.service))]
    )


def _find[R](
    rows: Mapping[Any, R], kind: str, reference: str, names_of: Callable[[R], list[str]]
) -> R:
    if not reference:
        raise NotFound(kind, '""')
    if (row := rows.get(reference)) is not None:
        return row
    named = [row for row in rows.values() if reference in names_of(row)]
    found = named or [row for id_, row in rows.items() if id_.startswith(reference)]
    if not found:
        raise NotFound(kind, reference)
    if len(found) > 1:
        raise Ambiguous(kind, reference, len(found))
    return found[0]


def error_of(row: Object, view: View) -> dict[str, str]:
    """What the record of *row* says beside Docker's fields: why the leader cannot handle it."""
    why = view.why_failed(row)
    return {"Error": why} if why else {}
