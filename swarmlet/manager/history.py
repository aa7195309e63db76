"""Keeps the history of what users have changed within its bounds. Pure.

An entry is written in the same change as what it tells of, and that change also deletes the oldest
entries. The latest entries of a service keep its spec, for `service rollback --to`.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import Final

from swarmlet.cluster.state import ClusterState, Draft
from swarmlet.manager.errors import BadRequest, NoPreviousSpec
from swarmlet.model import HistoryEntry, Service, ServiceSpec, Table
from swarmlet.util.codec import pack, unpack_untrusted

ENTRIES_MAX: Final = 500
BYTES_MAX: Final = 512 << 10
#: Specs that are kept of one service, and the size of one. A larger one would not fit into the
#: same Raft entry as the three that an update writes anyway.
SPECS_MAX: Final = 20
SPEC_BYTES_MAX: Final = 32 << 10
#: Entries that one change adds. Only a prune touches more objects than that.
ADDED_MAX: Final = 50
#: About what an entry takes besides its differences and its spec.
ENTRY_BYTES: Final = 200


def entries(state: ClusterState) -> list[HistoryEntry]:
    """The oldest first."""
    return sorted(state.rows(Table.HISTORY).values(), key=lambda entry: int(entry.id))


def record(draft: Draft, new: Iterable[HistoryEntry]) -> None:
    """Number the *new* entries and add them to *draft*, which has the changes that they tell of."""
    kept = entries(draft.state)
    stored = len(kept)
    for entry in list(new)[:ADDED_MAX]:
        entry = replace(entry, id=str(int(kept[-1].id) + 1 if kept else 1))
        if entry.kind == Table.SERVICE:
            entry = _as_revision(draft, kept, entry)
        draft.put(entry)
        kept.append(entry)
    count, size = len(kept), sum(map(_size, kept))
    for oldest in kept[:stored]:
        if count <= ENTRIES_MAX and size <= BYTES_MAX:
            break
        draft.delete(oldest)
        count, size = count - 1, size - _size(oldest)


def _as_revision(draft: Draft, kept: list[HistoryEntry], entry: HistoryEntry) -> HistoryEntry:
    """Number *entry* among its service's and give it the spec. Older ones may lose theirs."""
    earlier = [one for one in kept if one.object_id == entry.object_id and one.revision]
    service: Service | None = draft.find(Table.SERVICE, entry.object_id)
    for old in earlier[: 1 - SPECS_MAX] if service else earlier:
        if old.spec:
            kept[kept.index(old)] = stripped = replace(old, spec=b"")
            draft.put(stripped)
    if service is None:
        return entry
    spec, revision = pack(service.spec), earlier[-1].revision + 1 if earlier else 1
    return replace(entry, revision=revision, spec=spec if len(spec) <= SPEC_BYTES_MAX else b"")


def _size(entry: HistoryEntry) -> int:
    texts = (f"{one.field}   {one.old}   {one.new}" for one in entry.differences)
    return ENTRY_BYTES + len("".join(texts).encode()) + len(entry.spec)


def spec_before(state: ClusterState, service: Service, revision: int) -> ServiceSpec:
    """The spec of *service* as of that *revision*, or with 0 its previous one.

    Raises BadRequest.
    """
    if not revision:
        if service.previous_spec is None:
            raise NoPreviousSpec(service.spec.name)
        return service.previous_spec
    specs = {
        entry.revision: entry.spec
        for entry in entries(state)
        if entry.object_id == service.id and entry.spec
    }
    if revision not in specs:
        kept = f"those kept are {', '.join(map(str, specs))}" if specs else "none is kept"
        raise BadRequest(
            f"service {service.spec.name} cannot return to revision {revision}: {kept}; "
            f"see `swarmlet service history {service.spec.name}`"
        )
    return unpack_untrusted(ServiceSpec, specs[revision])
