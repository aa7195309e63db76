"""The rules for the records of volumes that are moved or converted.

Pure. An operation that fails is undone as one that is cancelled, and keeps its error:

    running ─────────────────────────────> done
       └─ cancel, or an error ─> cancelling ─> cancelled, failed; done if it was too late
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from swarmlet.cluster.state import ClusterState, Draft
from swarmlet.manager.errors import Conflicting, NotFound
from swarmlet.manager.view import View
from swarmlet.model import Table, VolumeOperation

#: Each active one has a process on the leader. Ended ones are kept for those who follow them.
ACTIVE_MAX, ENDED_MAX = 8, 20
LINES_MAX, CHARACTERS_MAX = 100, 1000


def in_order(state: ClusterState) -> list[VolumeOperation]:
    return sorted(state.rows(Table.VOLUME_OPERATION).values(), key=lambda one: one.created_at)


def find(state: ClusterState, id_: str) -> VolumeOperation:
    found: VolumeOperation | None = state.find(Table.VOLUME_OPERATION, id_)
    if found is None:
        raise NotFound("volume operation", id_)
    return found


def submit(view: View, draft: Draft, asked: VolumeOperation) -> str:
    """Return the id of the operation that does what was *asked*, perhaps one that is under way."""
    rows = in_order(view.state)
    active = [one for one in rows if one.is_active]
    for one in active:
        if asked.volume not in (one.volume, *one.volumes):
            continue
        if asked.action == "cancel-move" and _is_same(one, asked):
            return cancel(view, draft, one.id)
        if not _is_same(one, asked) or one.state != "running":
            raise Conflicting(
                f"volume {asked.volume} is busy: {_describe(one)}; wait until it ends"
            )
        draft.put(one)  # so that a repetition of this request is answered with the same id
        return one.id
    if len(active) >= ACTIVE_MAX:
        raise Conflicting(f"{len(active)} volumes are being moved or converted; wait for one")
    for one in [one for one in rows if not one.is_active][:-ENDED_MAX]:
        draft.delete(one)
    state = "cancelling" if asked.action == "cancel-move" else "running"
    draft.put(replace(asked, state=state, created_at=view.now, updated_at=view.now))
    return asked.id


def _is_same(one: VolumeOperation, asked: VolumeOperation) -> bool:
    if "update" in (one.action, asked.action):
        return (one.action, one.arguments) == (asked.action, asked.arguments)
    origin = asked.arguments.get("From")
    is_same_source = origin in (None, one.arguments.get("From"), one.source)
    return is_same_source and asked.arguments["Node"] in (one.arguments["Node"], one.target)


def _describe(one: VolumeOperation) -> str:
    what = "an update" if one.action == "update" else f"a move to node {one.arguments['Node']}"
    return f"{what} is {'under way' if one.state == 'running' else 'being undone'}"


def cancel(view: View, draft: Draft, id_: str) -> str:
    one = find(view.state, id_)
    state = "cancelling" if one.state == "running" else one.state
    draft.put(replace(one, state=state, size=0, updated_at=view.now))
    return id_


def report(view: View, draft: Draft, id_: str, *, note: str, warning: str, **facts: Any) -> None:
    """Store what the process of an operation has found, or how far it is."""
    one = find(view.state, id_)
    if not one.is_active:
        raise Conflicting("the operation has ended")

    def added(lines: tuple[str, ...], text: str) -> tuple[str, ...]:
        is_new = text and len(lines) < LINES_MAX and text[:CHARACTERS_MAX] not in lines[-1:]
        return (*lines, text[:CHARACTERS_MAX]) if is_new else lines

    notes, warnings = added(one.notes, note), added(one.warnings, warning)
    draft.put(replace(one, notes=notes, warnings=warnings, updated_at=view.now, **facts))


def conclude(view: View, draft: Draft, began: VolumeOperation, error: str, is_done: bool) -> None:
    """Store the result of the process that was started for *began*."""
    one, error = find(view.state, began.id), error[:CHARACTERS_MAX]
    if is_done:
        one = replace(one, state="done", error="")
    elif began.state == "running":
        one = replace(one, state="cancelling", error=error)
    else:
        errors = "; it was not undone: ".join(dict.fromkeys(filter(None, (one.error, error))))
        one = replace(one, state="failed" if errors else "cancelled", error=errors)
    draft.put(replace(one, size=0, updated_at=view.now))
