"""Which endpoints are not ready, left for the next daemon.

The journal may be minutes behind in that (storing.py). By it alone a daemon that starts must guess
until a leader knows, and would send clients to other nodes' tasks that cannot serve them. This note
is in the run folder, so it costs the disk nothing.
"""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from swarmlet.agent.assignment import Assignment
from swarmlet.agent.notes import leave_note, read_note
from swarmlet.cluster.session import Kind
from swarmlet.util.codec import pack
from swarmlet.util.records import dataclass

NOTE = "unready"


@dataclass(frozen=True, slots=True)
class Unready:
    boot_id: str  # not every run folder is emptied at a reboot
    epoch: int
    endpoints: tuple[str, ...]


class UnreadyNote:
    def __init__(self, run_dir: Path, boot_id: str) -> None:
        self._path, self._boot_id = run_dir / NOTE, boot_id
        self._last: Unready | None = None

    def keep(self, told: Assignment) -> None:
        """Before *told* is stored: an endpoint of the journal that the note lacks is ready."""
        records = told.records.items()
        ids = (key.id for key, one in records if key.kind is Kind.ENDPOINT and not one.ready)
        unready = Unready(self._boot_id, told.epoch, tuple(ids))
        if unready != self._last:
            leave_note(self._path, unready)
            self._last = unready

    def complete(self, stored: Assignment) -> Assignment:
        """Return *stored* with its endpoints as ready as the last daemon knew them."""
        note = read_note(self._path, Unready)
        if note is None or (note.boot_id, note.epoch) != (self._boot_id, stored.epoch):
            return stored
        unready = set(note.endpoints)
        changed = {
            key: replace(one, ready=not one.ready, opening=False)
            for key, one in stored.records.items()
            if key.kind is Kind.ENDPOINT and one.ready == (key.id in unready)
        }
        items = {**stored.items, **{key: pack(one) for key, one in changed.items()}}
        return replace(stored, items=items, records={**stored.records, **changed}, noted=True)
