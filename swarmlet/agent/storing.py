"""Keeping the assignment on the disk, also when the disk refuses for a while.

A full disk must not end the daemon, nor keep a node from its work: what is assigned is carried out,
and stored as soon as there is room. Until then a reboot would bring back an older assignment.

What passes anyway is stored with the next thing that does not, or after a while: else a container
that fails its health check now and then would write to the disk of every node, day and night.
"""

from __future__ import annotations

import logging

import trio

from swarmlet.agent.assignment import Assignment, Difference
from swarmlet.agent.journal import Journal, JournalRefused
from swarmlet.session import EndpointView, ItemKey, Kind

logger = logging.getLogger(__name__)

#: Seconds between tries while the disk refuses.
RETRY_SECONDS = 5.0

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


class Storing:
    def __init__(self, journal: Journal, stored: Assignment) -> None:
        self._journal = journal
        self._alone = trio.Lock()
        self._missing = NOTHING
        self._assignment = stored
        self._unstored = trio.Event()  # something is missing on the disk
        self._refused = trio.Event()  # and the disk was asked to take it

    async def store(self, assignment: Assignment, difference: Difference) -> None:
        """Store *assignment*, which *difference* led to, now, when there is room, or later."""
        async with self._alone:
            may_wait = is_passing(difference, self._assignment) and all(
                _ipv6_ports(assignment, key) == _ipv6_ports(self._assignment, key)
                for key in difference.puts
            )
            self._assignment, self._missing = assignment, merge(self._missing, difference)
            if may_wait:
                self._unstored.set()
            else:
                await self._try()

    async def run(self) -> None:
        """Store what waits, and try again while the disk refuses, until cancelled."""
        while True:
            await self._unstored.wait()
            with trio.move_on_after(LATER_SECONDS):
                await self._refused.wait()
                await trio.sleep(RETRY_SECONDS)
            async with self._alone:
                if self._unstored.is_set():
                    await self._try()

    async def _try(self) -> None:
        arguments = (self._assignment, self._missing)
        try:
            await trio.to_thread.run_sync(self._journal.store_assignment, *arguments)
        except Exception as exc:  # also a lack of memory or threads: the work must be done
            if not self._refused.is_set():
                is_odd = not isinstance(exc, JournalRefused)
                logger.error("assignment not stored reason=%s", exc, exc_info=is_odd)
            self._refused.set()
            self._unstored.set()
            return
        if self._refused.is_set():
            logger.info("assignment stored again index=%d", self._assignment.index)
            self._refused = trio.Event()
        if self._unstored.is_set():  # else run() waits for this very one
            self._unstored = trio.Event()
        self._missing = NOTHING
