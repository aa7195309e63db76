"""The replicated state: immutable tables, and the guarded changes that make the next one.

Pure. The log carries changes, not commands: the objects to put or delete, and the versions they
were computed from. apply() is the only code that must do the same for ever on every version of
swarmlet: it checks the guards, then copies. It reads no clock and no chance; ids and times are
in the change.

    change = Change(guards, puts, deletes)     all of it or, if a guard fails, nothing of it
    version of an object = index of the entry that put it; 0 = there is none

While managers are upgraded one by one, a leader may write records with fields that others do not
know yet. Those keep the record as it came, beside what they understand of it, in their snapshots
too: when they are upgraded themselves, nothing is missing. An older leader that changes such a
record writes only what it knows, so a field whose loss would hurt is refused until all managers
know it (manager/levels.py).
"""

from __future__ import annotations

import dataclasses
import hashlib
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final, TypeAlias, cast, get_args

import msgpack

from swarmlet.model import (
    Binding,
    Cluster,
    JoinToken,
    Network,
    NetworkId,
    Node,
    NodeId,
    Object,
    PortConfig,
    ReplicatedVolume,
    Request,
    Revision,
    Service,
    ServiceId,
    Table,
    Task,
    TaskId,
    TaskTemplate,
    revision_id,
)
from swarmlet.util.codec import BadMessage, PieceReader, encoder_of, pack, unpack_untrusted
from swarmlet.util.mapdiff import Successor
from swarmlet.util.records import dataclass

#: Objects of one table by id.
Rows: TypeAlias = Mapping[str, Any]

CLASSES: dict[Table, type[Any]] = {cls.table: cls for cls in get_args(Object)}

SNAPSHOT_FORMAT = 1
#: The version of the records. The first change of a record after a release raises it, so each
#: release has one (tests/cluster/test_records.py insists).
SCHEMA: Final = 26
#: Bytes of a change that a user asks for, and of one that the managers need themselves: a record
#: that a user has filled to the limit must still take its next state, or its removal.
CHANGE_BYTES_MAX: Final = 512 * 1024
STEP_BYTES_MAX: Final = 1016 * 1024  # below raft.proposals.COMMAND_BYTES_MAX
#: The size of a service's spec. An update writes three: the new one, the one before, and its
#: revision.
SPEC_BYTES_MAX: Final = 320 * 1024


@dataclass(frozen=True, slots=True)
class Guard:
    """The change holds only while the object *id* has this *version* (0: does not exist)."""

    table: Table
    id: str
    version: int


@dataclass(frozen=True, slots=True)
class Put:
    table: Table
    id: str
    body: bytes


@dataclass(frozen=True, slots=True)
class Delete:
    table: Table
    id: str


@dataclass(frozen=True, slots=True)
class Change:
    """What one writer wants changed, as a whole.

    *term* is the Raft term of the leader whose loop computed it: in an entry of another term the
    change is late and does nothing. 0 for changes that a user asked for.
    """

    guards: tuple[Guard, ...] = ()
    puts: tuple[Put, ...] = ()
    deletes: tuple[Delete, ...] = ()
    request: str = ""  # of schema 1, as is *at*: now a request is a record like others
    term: int = 0
    at: float = 0.0
    schema: int = 0  # the writer's SCHEMA


@dataclass(frozen=True, slots=True)
class Applied:
    index: int


@dataclass(frozen=True, slots=True)
class Conflict:
    """A guard failed: another change came first. Look again and compute again."""

    reason: str


Verdict: TypeAlias = Applied | Conflict


@dataclass(frozen=True, slots=True)
class Newer:
    """A record that a newer release has put, as it came, with its version."""

    table: Table
    id: str
    version: int
    schema: int
    body: bytes


@dataclass(frozen=True, slots=True)
class ClusterState:
    """Everything the managers agree on, as of one Raft index."""

    index: int = 0
    tables: Mapping[Table, Rows] = frozendict()
    #: The digest of the objects' ids and versions; apply() maintains it. Their content is left out:
    #: a release that knows fewer fields would have another digest.
    digest: int = 0
    #: Records of which this release does not understand all, or nothing: then they are in no table.
    newer: Mapping[tuple[Table, str], Newer] = frozendict()

    def rows(self, table: Table) -> Rows:
        return self.tables.get(table, {})

    @property
    def cluster(self) -> Cluster | None:
        """The cluster's record; None before it was initialised."""
        return next(iter(self.rows(Table.CLUSTER).values()), None)

    @property
    def nodes(self) -> Mapping[NodeId, Node]:
        found: Any = self.tables.get(Table.NODE, {})  # asked for each task: one call less
        nodes: Mapping[NodeId, Node] = found
        return nodes

    @property
    def services(self) -> Mapping[ServiceId, Service]:
        return cast("Mapping[ServiceId, Service]", self.rows(Table.SERVICE))

    @property
    def tasks(self) -> Mapping[TaskId, Task]:
        return cast("Mapping[TaskId, Task]", self.rows(Table.TASK))

    @property
    def networks(self) -> Mapping[NetworkId, Network]:
        return cast("Mapping[NetworkId, Network]", self.rows(Table.NETWORK))

    @property
    def revisions(self) -> Mapping[str, Revision]:
        return self.rows(Table.REVISION)

    @property
    def join_tokens(self) -> Mapping[str, JoinToken]:
        return self.rows(Table.JOIN_TOKEN)

    @property
    def bindings(self) -> Mapping[str, Binding]:
        return self.rows(Table.BINDING)

    @property
    def volumes(self) -> Mapping[str, ReplicatedVolume]:
        """The replicated volumes by id, with those that are being removed."""
        return self.rows(Table.VOLUME)

    @property
    def ingress(self) -> Network | None:
        """The network that carries published ports between the nodes."""
        return next((n for n in self.networks.values() if n.spec.ingress), None)

    def find(self, table: Table, id_: str) -> Any | None:
        return self.rows(table).get(id_)

    def template_of(self, task: Task) -> TaskTemplate | None:
        """What *task* was made from; None if its service and revision are gone."""
        service = self.services.get(task.service)
        if service is not None and service.spec_version == task.spec_version:
            return service.spec.task
        revision = self.revisions.get(revision_id(task.service, task.spec_version))
        return revision.task if revision is not None else None

    def ports_of(self, task: Task) -> tuple[PortConfig, ...]:
        """What *task* publishes, and where on its node."""
        ports = self.asked_ports_of(task)
        if not task.host_ports:
            return ports
        chosen = iter(task.host_ports)
        return tuple(
            port if port.published else dataclasses.replace(port, published=next(chosen, 0))
            for port in ports
        )

    def asked_ports_of(self, task: Task) -> tuple[PortConfig, ...]:
        """What the version of *task* publishes: its service may be gone, or publish others since.

        A port in host mode that is 0 is another one for each task.
        """
        service = self.services.get(task.service)
        if service is not None and service.spec_version == task.spec_version:
            return service.ports
        revision = self.revisions.get(revision_id(task.service, task.spec_version))
        return revision.ports if revision is not None else ()

    def version_of(self, table: Table, id_: str) -> int:
        row = self.rows(table).get(id_) or self.newer.get((table, id_))
        return row.version if row is not None else 0


class Draft:
    """Collects one change against *state*; every object it writes is guarded by its version.

    Mutable and short-lived: one writer makes it, fills it and takes its change().
    """

    def __init__(self, state: ClusterState) -> None:
        self._state = state
        self._guards: dict[tuple[Table, str], int] = {}
        self._writes: dict[tuple[Table, str], Any | None] = {}

    def put(self, row: Object) -> None:
        """Write *row*, new or changed; conflicts if it is not as *state* has it."""
        self._guard(row.table, row.id)
        self._writes[(row.table, row.id)] = row

    def delete(self, row: Object) -> None:
        self._guard(row.table, row.id)
        self._writes[(row.table, row.id)] = None

    def require(self, row: Object) -> None:
        """Let the change hold only while *row* stays as it is, though nothing is written to it."""
        self._guard(row.table, row.id)

    def find(self, table: Table, id_: str) -> Any | None:
        """Return the object as this draft would leave it."""
        if (table, id_) in self._writes:
            return self._writes[(table, id_)]
        return self._state.find(table, id_)

    @property
    def state(self) -> ClusterState:
        """What it changes."""
        return self._state

    @property
    def tables(self) -> set[Table]:
        """What it writes to."""
        return {table for table, _ in self._writes}

    @property
    def written(self) -> list[tuple[Table, str]]:
        """The objects that it puts or deletes."""
        return list(self._writes)

    @property
    def is_empty(self) -> bool:
        return not self._writes

    def change(self, *, term: int = 0) -> Change:
        puts = tuple(
            Put(table, id_, pack(row)) for (table, id_), row in self._writes.items() if row
        )
        deletes = tuple(Delete(table, id_) for (table, id_), row in self._writes.items() if not row)
        guards = tuple(Guard(table, id_, version) for (table, id_), version in self._guards.items())
        return Change(guards, puts, deletes, term=term, schema=SCHEMA)

    def _guard(self, table: Table, id_: str) -> None:
        self._guards.setdefault((table, id_), self._state.version_of(table, id_))


def apply(
    state: ClusterState, change: Change, *, index: int, entry_term: int
) -> tuple[ClusterState, Verdict]:
    """Return the state after *change* at *index*, and what became of it. Total: never raises.

    Deterministic for ever: what a line here does to a log that exists must not change.
    """
    if change.term and change.term != entry_term:
        return _at(state, index), Conflict(f"computed in term {change.term}, not {entry_term}")
    if change.request and state.find(Table.REQUEST, change.request) is not None:
        return _at(state, index), Applied(state.version_of(Table.REQUEST, change.request))
    for guard in change.guards:
        version = state.version_of(guard.table, guard.id)
        if version != guard.version:
            text = f"{guard.table} {guard.id} is at version {version}, not {guard.version}"
            return _at(state, index), Conflict(text)
    rows: list[tuple[Table, str, Any | None]] = []
    for put in change.puts:
        try:
            row = _read(put.table, put.id, put.body, index)
        except BadMessage as exc:
            if change.schema <= SCHEMA:
                # Nonsense, and refused alike on every manager.
                return _at(state, index), Conflict(f"unreadable record: {exc}")
            # What was there before is the best guess at it.
            before = state.find(put.table, put.id)
            row = dataclasses.replace(before, version=index) if before is not None else None
        rows.append((put.table, put.id, row))
    if change.request:
        rows.append((Table.REQUEST, change.request, _request(change, index)))
    tables = dict(state.tables)
    written: dict[Table, list[str]] = {}
    for table, id_, _ in rows:
        written.setdefault(table, []).append(id_)
    for delete in change.deletes:
        written.setdefault(delete.table, []).append(delete.id)
    fresh = {
        table: Successor(state.rows(table), state.rows(table), ids)
        for table, ids in written.items()
    }
    digest = state.digest
    for table, id_, row in rows:
        digest ^= _mark(table, id_, state.version_of(table, id_)) ^ _mark(table, id_, index)
        if row is not None:
            fresh[table][id_] = row
    for delete in change.deletes:
        digest ^= _mark(delete.table, delete.id, state.version_of(delete.table, delete.id))
        fresh[delete.table].pop(delete.id, None)
    tables.update(fresh)
    newer = state.newer
    if newer or change.schema > SCHEMA:
        newer = _newer_after(newer, change, index)
    return ClusterState(index, tables, digest, newer), Applied(index)


def _newer_after(
    newer: Mapping[tuple[Table, str], Newer], change: Change, index: int
) -> Mapping[tuple[Table, str], Newer]:
    written = {(put.table, put.id) for put in change.puts}
    written |= {(delete.table, delete.id) for delete in change.deletes}
    after = {key: record for key, record in newer.items() if key not in written}
    if change.schema > SCHEMA:
        for put in change.puts:
            after[put.table, put.id] = Newer(put.table, put.id, index, change.schema, put.body)
    return after


def _mark(table: Table, id_: str, version: int) -> int:
    """What an object adds to the digest of a state, and takes away again: 63 bits."""
    if not version:
        return 0
    text = f"{table}/{id_}@{version}".encode()
    return int.from_bytes(hashlib.blake2b(text, digest_size=8).digest(), "big") >> 1


def _request(change: Change, index: int) -> Request:
    at = change.at
    return Request(id=change.request, version=index, created_at=at, updated_at=at)


def _at(state: ClusterState, index: int) -> ClusterState:
    return dataclasses.replace(state, index=index)


def _read(table: Table, id_: str, body: bytes, index: int) -> Any:
    row = unpack_untrusted(CLASSES[table], body)
    if row.id != id_:
        raise BadMessage(f"{table} {id_} holds {row.id}")
    # Nobody else has it yet, and a copy would be a third of what a task costs apply().
    object.__setattr__(row, "version", index)
    return row


@dataclass(frozen=True, slots=True)
class Snapshot:
    """The whole state as a record: rows as bytes, so that a table is read one row at a time."""

    format: int
    index: int
    rows: Mapping[Table, tuple[bytes, ...]]
    newer: tuple[Newer, ...] = ()


#: Rows that are packed at a time for a snapshot, or their bytes: a millisecond's work.
ROWS_AT_ONCE: Final = 64
BYTES_AT_ONCE: Final = 256 << 10


def encode_snapshot(state: ClusterState) -> Iterator[bytes]:
    """Pack *state* as a Snapshot, in pieces: each is a moment's work."""
    packer = msgpack.Packer(autoreset=False)
    packer.pack_array_header(len(dataclasses.fields(Snapshot)))
    packer.pack(SNAPSHOT_FORMAT)
    packer.pack(state.index)
    packer.pack_map_header(len(state.tables))
    for table, rows in state.tables.items():
        packer.pack(table.value)
        packer.pack_array_header(len(rows))
        for number, row in enumerate(rows.values(), 1):
            packer.pack(pack(row))
            if number % ROWS_AT_ONCE == 0 or len(packer.getbuffer()) >= BYTES_AT_ONCE:
                yield packer.bytes()
                packer.reset()
    packer.pack([encoder_of(Newer)(record) for record in state.newer.values()])
    yield packer.bytes()


def decode_snapshot_untrusted(pieces: Iterable[bytes]) -> ClusterState:
    """Raises BadMessage."""
    *_, state = decode_snapshot_in_steps(pieces)
    assert state is not None
    return state


def decode_snapshot_in_steps(pieces: Iterable[bytes]) -> Iterator[ClusterState | None]:
    """Yield None after each row, and the state at last. Raises BadMessage."""
    reader = PieceReader(pieces)
    if (fields := reader.array_length() - 3) < 0:  # those that are left behind the rows
        raise BadMessage("a snapshot has a format, an index and rows")
    if (format_ := reader.value(int)) != SNAPSHOT_FORMAT:
        raise BadMessage(f"snapshot format {format_}; this release reads {SNAPSHOT_FORMAT}")
    index = reader.value(int)
    tables: dict[Table, dict[str, Object]] = {}
    for _ in range(reader.map_length()):
        table = reader.value(Table)
        tables[table] = rows = {}
        for _ in range(reader.array_length()):
            row = unpack_untrusted(CLASSES[table], reader.value(bytes))
            rows[row.id] = row
            yield None
    newer = {}
    for _ in range(reader.array_length() if fields else 0):
        record = reader.value(Newer)
        if record.schema > SCHEMA:
            newer[record.table, record.id] = record
        else:  # this release is as new as the one that put it
            row = _read(record.table, record.id, record.body, record.version)
            tables.setdefault(record.table, {})[record.id] = row
        yield None
    reader.end(max(fields - 1, 0))
    digest = 0
    for table, by_id in tables.items():
        for id_, row in by_id.items():
            digest ^= _mark(table, id_, row.version)
            yield None
    for table, id_ in newer:
        if id_ not in tables.get(table, {}):
            digest ^= _mark(table, id_, newer[table, id_].version)
    yield ClusterState(index, tables, digest, newer)


def by_service(tasks: Iterable[Task]) -> dict[ServiceId, list[Task]]:
    groups: dict[ServiceId, list[Task]] = {}
    for task in tasks:
        groups.setdefault(task.service, []).append(task)
    return groups
