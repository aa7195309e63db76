"""The table of simple object kinds, and the generic put, list, delete and watch.

Pure. A kind is simple if a change of one object changes nothing else; services, nodes and networks
are not. Each function fills a draft, or raises and changes nothing.

To add a kind:
    1. model/objects.py: its record, its Table, and its entry in SINCE.
    2. Here: its entry in KINDS, with its rules if it has any.
    3. api/cluster/: a Resource (resources.py) that reads and writes its JSON.
    4. api/cluster/routes.py: that resource's routes.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterable
from typing import Any, Final

from swarmlet.cluster.state import ClusterState, Draft
from swarmlet.manager import attachments, floatingips, imagetags, routing, secrets
from swarmlet.manager.allocator import Allocator
from swarmlet.manager.errors import NameTaken, NotFound
from swarmlet.manager.lookup import check_version
from swarmlet.model import NodeId, Object, Role, Table
from swarmlet.util.records import dataclass
lazy from swarmlet.manager import alerts, fleet


@dataclass(frozen=True, slots=True, kw_only=True)
class Put:
    """What the rules for storing an object may use."""

    state: ClusterState
    now: float
    new_id: Callable[[], str]
    allocator: Callable[[], Allocator]


@dataclass(frozen=True, slots=True, kw_only=True)
class Delete:
    """A request to delete objects of one kind, and the node that makes it."""

    table: Table
    ids: tuple[str, ...]
    node: NodeId = NodeId("")
    role: Role = Role.MANAGER
    if_unused: bool = False  # refuse, where the object would otherwise be hidden until it is unused


@dataclass(frozen=True, slots=True, kw_only=True)
class Kind:
    """The rules of one kind. They refuse by raising ControlError or SpecError."""

    #: Users name its objects: names are unique, the leader chooses ids, and an update gives the
    #: version that it is based on. Otherwise the caller chooses the id, the last put wins, and
    #: deleting what is not there is no error.
    is_named: bool = True
    #: Gets the object as it was asked for and the stored one, if any. Returns the one to store.
    admit: Callable[[Put, Any, Any], Any] = lambda put, asked, current: asked
    #: Gets an object that is to be deleted. Returns None, or what stays in its place.
    release: Callable[[ClusterState, Delete, Any], Any] = lambda state, delete, current: None
    #: Whether an object is still stored although users have deleted it.
    is_hidden: Callable[[Any], bool] = lambda row: False
    #: What is remembered of a put, to answer a repeated request.
    receipt: Callable[[Any], str] = lambda row: row.id


def _admit_if_current(put: Put, asked: Any, current: Any) -> Any:
    """A changed copy of a stored object must not undo a later change, or a removal."""
    if asked.version:
        if current is None:
            raise NotFound(asked.table.value, asked.id)
        check_version(current, asked.version)
    return asked


_PAYLOAD = Kind(
    admit=lambda put, asked, current: secrets.admit(asked, current),
    release=lambda state, delete, row: secrets.release(state, row, if_unused=delete.if_unused),
    is_hidden=lambda row: row.removed,
)
KINDS: Final[frozendict[Table, Kind]] = frozendict(
    {
        Table.SECRET: _PAYLOAD,
        Table.CONFIG: _PAYLOAD,
        Table.BACKUP_SCHEDULE: Kind(is_named=False, admit=_admit_if_current),
        Table.UPGRADE: Kind(is_named=False, admit=_admit_if_current),
        Table.FLOATING_IP: Kind(
            is_named=False, admit=lambda put, asked, current: floatingips.admit(put.state, asked)
        ),
        Table.PROXY: Kind(
            is_named=False, admit=lambda put, asked, current: routing.admit(put.state, asked)
        ),
        Table.ALERT: Kind(
            is_named=False,
            admit=lambda put, asked, current: alerts.admit(put.state, asked, current),
        ),
        Table.FLEET: Kind(
            is_named=False,
            admit=lambda put, asked, current: fleet.admit(
                _admit_if_current(put, asked, current), current
            ),
        ),
        Table.FLEET_SITE: Kind(
            is_named=False,
            admit=lambda put, asked, current: fleet.admit_site(
                put.state, _admit_if_current(put, asked, current), current
            ),
        ),
        Table.IMAGE_TAG: Kind(
            is_named=False,
            admit=lambda put, asked, current: imagetags.admit(put.state, asked, current),
            release=lambda state, delete, row: imagetags.check_right(row, delete.role, "remove"),
        ),
        Table.CONTAINER_ENDPOINT: Kind(
            is_named=False,
            admit=lambda put, asked, current: attachments.admit(
                put.state, asked, current, put.allocator()
            ),
            release=lambda state, delete, row: None if row.node == delete.node else row,
            receipt=lambda row: f"{row.endpoint.address} {row.endpoint.mac}",
        ),
    }
)


def listed(state: ClusterState, table: Table) -> dict[str, Any]:
    """The objects that users see, by id."""
    is_hidden = KINDS[table].is_hidden
    return {id_: row for id_, row in state.rows(table).items() if not is_hidden(row)}


def cursor(state: ClusterState, tables: Iterable[Table], reports: str) -> str:
    """A text that differs whenever the objects of *tables* do. Any table can be watched.

    *reports* stands for what nodes have told the leader, which is part of tasks and nodes.
    """
    parts = []
    for table in tables:
        # A put raises the highest version, and a delete alone lowers the count.
        rows = state.rows(table).values()
        parts.append(f"{len(rows)}.{max((row.version for row in rows), default=0)}")
        if table in (Table.TASK, Table.NODE):
            parts.append(reports)
    return "-".join(parts)


def put[R: Object](context: Put, draft: Draft, asked: R) -> R:
    """Store *asked*, and return it as it is stored. One of a named kind is new if it has no id.

    Raises:
        NotFound, OutOfSequence, Conflicting; and what the kind's rules raise.
    """
    state, table, kind = context.state, asked.table, KINDS[asked.table]
    current = _find(state, table, asked.id) if asked.id else None
    row = kind.admit(context, asked, current)
    if kind.is_named:
        if current is not None:
            check_version(current, asked.version)
            if row == current:  # a stack that is deployed again asks for what there is
                return current  # type: ignore[no-any-return]
        if current is None or row.name != current.name:
            _refuse_taken_name(table, row.name, listed(state, table).values())
    stored: R = dataclasses.replace(
        row,
        id=row.id or context.new_id(),
        created_at=context.now if current is None else current.created_at,
        updated_at=context.now,
    )
    draft.put(stored)
    return stored


def delete(state: ClusterState, draft: Draft, asked: Delete) -> str:
    """Delete or hide the objects, and return the ids of those, with spaces between.

    Raises:
        NotFound; and what the kind's rules raise.
    """
    deleted = []
    for id_ in asked.ids:
        if (current := _find(state, asked.table, id_)) is None:
            continue
        stays = KINDS[asked.table].release(state, asked, current)
        if stays is current:
            continue
        if stays is None:
            draft.delete(current)
        else:
            draft.put(stays)
        deleted.append(id_)
    return " ".join(deleted)


def _find(state: ClusterState, table: Table, id_: str) -> Any | None:
    """Raises NotFound if the kind is named."""
    row, kind = state.find(table, id_), KINDS[table]
    if row is not None and not kind.is_hidden(row):
        return row
    if kind.is_named:
        raise NotFound(table.value, id_)
    return None


def _refuse_taken_name(table: Table, name: str, rows: Iterable[Any]) -> None:
    if any(row.name == name for row in rows):
        raise NameTaken(f"{table.value} {name} already exists; choose another name")
