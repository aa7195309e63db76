"""Derives Docker's events for cluster objects from the difference between two states.

Pure.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from swarmlet.cluster.state import ClusterState
from swarmlet.model import Node, Replicated, Service, Table
from swarmlet.util.records import dataclass

#: The tables whose changes are told, and how Docker calls what is in them.
KINDS = {
    Table.SERVICE: "service",
    Table.NODE: "node",
    Table.NETWORK: "network",
    Table.SECRET: "secret",
    Table.CONFIG: "config",
}


@dataclass(frozen=True, slots=True)
class ClusterEvent:
    """*action* (create, update or remove) was done to the *kind* of thing *id*."""

    kind: str
    action: str
    id: str
    attributes: Mapping[str, str]


def between(before: ClusterState, after: ClusterState) -> Iterator[ClusterEvent]:
    for table, kind in KINDS.items():
        old, new = before.rows(table), after.rows(table)
        if old is new:
            continue
        for id_ in sorted(old.keys() | new.keys()):
            was, now = _seen(old.get(id_)), _seen(new.get(id_))
            if was is now:
                continue
            if was is None:
                yield ClusterEvent(kind, "create", id_, {"name": _name(now)})
            elif now is None:
                yield ClusterEvent(kind, "remove", id_, {"name": _name(was)})
            elif was.version != now.version:
                yield ClusterEvent(kind, "update", id_, {"name": _name(now), **_changes(was, now)})


def _seen(row: Any) -> Any:
    """None for a secret or config that was removed, and stays for old tasks alone."""
    return None if getattr(row, "removed", False) else row


def _name(row: Any) -> str:
    if isinstance(row, Node):
        return row.spec.name or row.facts.hostname
    return str(row.spec.name if hasattr(row, "spec") else row.name)


def _changes(was: Any, now: Any) -> dict[str, str]:
    """The new and the old value of the fields that are asked for most often."""
    old, new = _watched(was), _watched(now)
    # The status of an earlier update goes with the next change: that is not a new state.
    changed = [name for name in new if new[name] not in (old[name], "")]
    olds = {f"{name}.old": old[name] for name in changed if old[name]}
    return {f"{name}.new": new[name] for name in changed} | olds


def _watched(row: Any) -> dict[str, str]:
    match row:
        case Node():
            return {
                "availability": row.spec.availability,
                "role": row.spec.role,
                "state": row.state,
            }
        case Service():
            mode = row.spec.mode
            return {
                "image": row.spec.task.container.image,
                "replicas": str(mode.replicas) if isinstance(mode, Replicated) else "",
                "updatestate": row.update.phase if row.update is not None else "",
            }
    return {}
