"""Writes the assignment to the journal, and tries again while the disk refuses.

A disk that is full or stalls must not end the daemon, nor keep a node from its work: what is
assigned is carried out, and stored as soon as the disk takes it. Until then a reboot would bring
back an older assignment.

What passes anyway is stored with the next thing that does not, or after a while: else a container
that fails its health check now and then would write to the disk of every node, day and night.
"""

from __future__ import annotations

import logging
import math
from dataclasses import replace
from pathlib import Path

import trio

from swarmlet.agent.journal import Journal, JournalRefused
from swarmlet.cluster.assignment import Assignment, Difference
from swarmlet.cluster.session import EndpointView, ItemKey, Kind
from swarmlet.engine.notes import leave_note, read_note
from swarmlet.util.codec import pack
from swarmlet.util.records import dataclass

logger = logging.getLogger(__name__)

#: Seconds between tries while the disk refuses.
RETRY_SECONDS = 5.0

#: Seconds that a write holds up the next changes. They may be that a task elsewhere is gone.
STALL_SECONDS = 1.0

#: Seconds that what passes may wait.
LATER_SECONDS = 900.0

NOTHING = Difference({}, frozenset())


def is_passing(difference: Difference, known: Assignment) -> bool:
    """Whether *difference* to *known* is only in who is ready, and who has an image."""
    kinds = {key.kind for key in difference.puts if key not in known.items}
    kinds |= {key.kind for key in difference.puts if key.kind is not Kind.ENDPOINT}
    return kinds | {key.kind for key in difference.removes} <= {Kind.IMAGE}


def _ipv6_ports(assignment: Assignment, key: ItemKey) -> tuple[str, ...] | None:
    """They seldom change, and a daemon that starts without them takes clients from the kernel."""
    record = assignment.records.get(key)
    return record.ipv6_ports if isinstance(record, EndpointView) else ()


def merge(older: Difference, newer: Difference) -> Difference:
    """What has to be written to make up for both."""
    puts = {key: body for key, body in older.puts.items() if key not in newer.removes}
    return Difference({**puts, **newer.puts}, (older.removes - newer.puts.keys()) | newer.removes)


class AssignmentWriter:
    def __init__(self, journal: Journal, stored: Assignment) -> None:
        self._journal = journal
        self._missing = NOTHING  # and not being written
        self._assignment = stored
        self._unstored = trio.Event()  # something is missing on the disk
        self._urgent = trio.Event()  # and may not wait
        self._tried = trio.Event()  # the next write has ended
        self._busy_since = math.inf
        self._is_refused = False

    async def store(self, assignment: Assignment, difference: Difference) -> None:
        """Have run() store *assignment*, which *difference* led to, now or later.

        What may not wait is on the disk when this returns, unless the disk is full or stalls.
        """
        may_wait = is_passing(difference, self._assignment) and all(
            _ipv6_ports(assignment, key) == _ipv6_ports(self._assignment, key)
            for key in difference.puts
        )
        self._assignment, self._missing = assignment, merge(self._missing, difference)
        self._unstored.set()
        if not may_wait:
            self._urgent.set()
            with trio.move_on_at(min(self._busy_since, trio.current_time()) + STALL_SECONDS):
                await self._tried.wait()

    async def run(self) -> None:
        """Store what waits, and try again while the disk refuses, until cancelled."""
        while True:
            await self._unstored.wait()
            with trio.move_on_after(RETRY_SECONDS if self._is_refused else LATER_SECONDS):
                await self._urgent.wait()
            tried, self._busy_since = self._tried, trio.current_time()
            self._unstored, self._urgent, self._tried = trio.Event(), trio.Event(), trio.Event()
            await self._try()
            self._busy_since = math.inf
            tried.set()

    async def _try(self) -> None:
        missing, self._missing = self._missing, NOTHING
        try:
            with trio.CancelScope(shield=True):  # the daemon may be stopping
                await trio.to_thread.run_sync(
                    self._journal.store_assignment, self._assignment, missing
                )
        except Exception as exc:  # also a lack of memory or threads: the work must be done
            if not self._is_refused:
                is_odd = not isinstance(exc, JournalRefused)
                logger.error("assignment not stored reason=%s", exc, exc_info=is_odd)
            self._missing, self._is_refused = merge(missing, self._missing), True
            self._unstored.set()
            return
        if self._is_refused:
            logger.info("assignment stored again index=%d", self._assignment.index)
            self._is_refused = False


# Which endpoints are not ready, left for the next daemon.
#
# The journal may be minutes behind in that (persistence.py). By it alone a daemon that starts must
# guess until a leader knows, and would send clients to other nodes' tasks that cannot serve them.
# This note is in the run directory, so it costs the disk nothing.


NOTE = "unready"


@dataclass(frozen=True, slots=True)
class Unready:
    boot_id: str  # not every run directory is emptied at a reboot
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
