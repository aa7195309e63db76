"""Keeps the record of each run of a container, for this daemon and for the next one.

It is a ContainerRecord with what neither the runtime nor the journal can tell. It is never synced,
and it lies in the runtime's directories of the container, so it goes with the run. Its fields have
one of two durabilities:

- What changes while the container runs, such as its health, is stored in the run directory. That is
  in memory, so neither the start of a task nor a check writes to the disk.
- What must outlive a reboot, such as why the container was ended, is stored beside its log. Most
  containers never have any of that.

The configuration is left out: a task's is derived from the journal, where it is sealed, and that of
any other container is in its synced record (recordfiles.py).
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any

import trio

from swarmlet.engine.notes import leave_note, read_note
from swarmlet.engine.records import NO_CAUSE, Cause, ContainerConfig, ContainerRecord, SavedHealth
from swarmlet.model import End
from swarmlet.runtime.state import ContainerState
from swarmlet.runtime.supervisor import Supervisor
from swarmlet.util.records import dataclass
from swarmlet.util.waiting import Turns

FILE = "record"
#: The fields that are stored in the run directory, and those that are stored beside the log.
VOLATILE = ("checks", "grace_ends", "most_ports")
PERSISTENT = ("cause", "earlier", "is_removed")

_NO_CONFIG = ContainerConfig(image="")


def _record(id_: str, created_at: float, **fields: Any) -> ContainerRecord:
    """Several times faster than changed(), which counts when a thousand tasks start."""
    return ContainerRecord(
        id=id_, name="", created_at=created_at, config=_NO_CONFIG, image="", image_id="", **fields
    )


_EMPTY = _record("", 0.0)


class RunRecords:
    """One for each host. A record that cannot be stored still holds until this daemon ends."""

    def __init__(self, supervisor: Supervisor) -> None:
        self._supervisor = supervisor
        self._known: dict[str, ContainerRecord] = {}
        self._writers = Turns()

    async def load(self) -> None:
        """Read the records of all containers in a thread, so that of() need not block."""
        states = list(self._supervisor.containers.values())
        found = await trio.to_thread.run_sync(lambda: {s.id: self._read(s) for s in states})
        self._known = found | self._known

    def begin(self, id_: str) -> None:
        """The container has just been created, so there is nothing to read."""
        if (state := self._supervisor.state_of(id_)) is not None:
            self._known[id_] = _record(id_, state.created_at)
        # The runtime removes some containers by itself, and forget() is not called for those.
        if len(self._known) > 2 * len(there := self._supervisor.containers):
            self._known = {key: record for key, record in self._known.items() if key in there}

    def forget(self, id_: str) -> None:
        self._known.pop(id_, None)

    def of(self, id_: str) -> ContainerRecord:
        """The record of the container's present or last run; an empty one if it has none."""
        if (state := self._supervisor.state_of(id_)) is None:
            return _EMPTY
        record = self._known.get(id_)
        if record is None or record.created_at != state.created_at:  # an id can be used again
            record = self._known[id_] = self._read(state)
        return record

    def cause_of(self, id_: str) -> Cause:
        return self.of(id_).cause

    def expect(self, id_: str, **changes: object) -> None:
        """Change fields in memory alone. If what they say comes true, store() must follow."""
        if (record := self.of(id_)) is not _EMPTY:
            self._known[id_] = _changed(record, changes)

    def expect_cause(self, id_: str, cause: Cause) -> None:
        """As expect(), unless the container is being ended for another cause already."""
        if self.cause_of(id_) == NO_CAUSE:
            self.expect(id_, cause=cause)

    def note(self, id_: str, **changes: object) -> None:
        """Change VOLATILE fields, and write them to the run directory if they differ."""
        record = self.of(id_)
        if record is not _EMPTY and _fields(record, changes) != changes:
            record = self._known[id_] = _changed(record, changes)
            path = Path(self._supervisor.table.place_of(id_).run, FILE)
            leave_note(path, _only(record, VOLATILE))

    async def store(self, id_: str, **changes: object) -> None:
        """Change PERSISTENT fields, and write all of those to the disk, even if cancelled."""
        self.expect(id_, **changes)
        with trio.CancelScope(shield=True):
            async with self._writers.take(id_):
                if (record := self.of(id_)) is not _EMPTY:
                    path = Path(self._supervisor.table.place_of(id_).state, FILE)
                    await trio.to_thread.run_sync(leave_note, path, _only(record, PERSISTENT))

    def _read(self, state: ContainerState) -> ContainerRecord:
        place = self._supervisor.table.place_of(state.id)
        found = _read_fields(place.run, VOLATILE, state)
        found |= _read_fields(place.state, PERSISTENT, state)
        if state.status.running:  # then its removal was cut off
            found.pop("is_removed", None)
        return _record(state.id, state.created_at, **found)


def _fields(record: ContainerRecord, names: Iterable[str]) -> dict[str, Any]:
    return {name: getattr(record, name) for name in names}


def _changed(record: ContainerRecord, changes: dict[str, object]) -> ContainerRecord:
    return _record(record.id, record.created_at, **_fields(record, VOLATILE + PERSISTENT) | changes)


def _only(record: ContainerRecord, names: Iterable[str]) -> ContainerRecord:
    return _record(record.id, record.created_at, **_fields(record, names))


def _read_fields(directory: str, names: Iterable[str], state: ContainerState) -> dict[str, Any]:
    files: list[str] = []
    with suppress(OSError):
        files = os.listdir(directory)
    if FILE not in files:
        return _migrate([Path(directory, name) for name in files if name in _OLD_FILES], state)
    record = read_note(Path(directory, FILE), ContainerRecord)
    return _fields(record, names) if record and record.created_at == state.created_at else {}


# Release 0.2.0 kept each field in a file of its own. These files count until a record is written
# beside them, and go with their container.


@dataclass(frozen=True, slots=True)
class _Number:
    value: float


@dataclass(frozen=True, slots=True)
class _Count:
    value: int


@dataclass(frozen=True, slots=True)
class _Ends:
    value: tuple[End, ...]


_OLD_FILES: dict[str, tuple[str, type]] = {
    "standing": ("checks", SavedHealth),
    "signalled": ("grace_ends", _Number),
    "ports": ("most_ports", _Count),
    "cause": ("cause", Cause),
    "earlier": ("earlier", _Ends),
    "removed": ("is_removed", _Number),  # when the container that was removed had been created
}


def _migrate(paths: Iterable[Path], state: ContainerState) -> dict[str, Any]:
    found = {}
    for path in paths:
        name, kind = _OLD_FILES[path.name]
        note: Any = read_note(path, kind)
        if note is not None:
            value = getattr(note, "value", note)
            found[name] = value == state.created_at if name == "is_removed" else value
    return found
