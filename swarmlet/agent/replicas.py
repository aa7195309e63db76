"""The replicas whose named volumes this node has, also after their tasks are forgotten.

The leader sends them here again after `scale db=0` or `stack rm` (manager/homes.py).
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace

import trio

from swarmlet.agent.assignment import Assignment
from swarmlet.agent.journal import Journal, JournalRefused
from swarmlet.agent.standalone.volumes import Volumes
from swarmlet.codec import BadMessage, pack, unpack_untrusted
from swarmlet.model import Desired, Observation, TaskId, TaskState
from swarmlet.model.replicas import RAN_AFTER, REPLICAS_MAX, Replica, volume_marks
from swarmlet.quickclass import dataclass
from swarmlet.session import Kind, TaskAssignment
from swarmlet.waiting import Bell

NOTE = "replicas"
#: Seconds between two looks for volumes that were removed, and at least between two writes.
LOOK, PAUSE = 10.0, 1.0


@dataclass(frozen=True, slots=True)
class _Kept:
    replica: Replica
    volumes: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class _Note:
    kept: tuple[_Kept, ...] = ()


@dataclass(frozen=True, slots=True)
class _Trial:
    """A young container. A broken version tries other nodes, and leaves empty volumes there."""

    until: float
    passed: _Kept
    failed: _Kept


class Replicas:
    """*changed* is called when `told` has changed."""

    def __init__(self, journal: Journal, volumes: Volumes, changed: Callable[[], None]) -> None:
        self._journal = journal
        self._volumes = volumes
        self._changed = changed
        self._stored = _Note()
        with suppress(BadMessage):  # there is none yet
            self._stored = unpack_untrusted(_Note, journal.note(NOTE))
        self._kept = {kept.replica.key: kept for kept in self._stored.kept}  # the latest last
        self._running: dict[TaskId, _Trial | None] = {}
        self._bell = Bell()

    @property
    def told(self) -> tuple[Replica, ...]:
        return tuple(kept.replica for kept in self._kept.values())

    def see(self, id_: TaskId, seen: Observation, assignment: Assignment) -> None:
        """Take what is reported of a task."""
        has_begun = seen.state is TaskState.RUNNING and id_ not in self._running
        if seen.restarts_at or seen.state is TaskState.FAILED:
            if trial := self._running.pop(id_, None):
                self._keep(trial.failed)
        elif has_begun and (trial := self._trial_of(id_, assignment)):
            self._running[id_] = trial
            self._keep(trial.failed if seen.attempt else trial.passed)

    def _trial_of(self, id_: TaskId, assignment: Assignment) -> _Trial | None:
        task = assignment.find(Kind.TASK, id_, TaskAssignment)
        # Those with the task's id in their names go with it.
        names = tuple(sorted(name for name in self._volumes.claims.get(id_, ()) if id_ not in name))
        if task is None or task.desired > Desired.RUNNING or not task.slot or not names:
            return None
        marks, since = volume_marks(task.template), (assignment.epoch, assignment.index)
        passed = _Kept(
            Replica(task.service_name, task.slot, id_, marks, since, task.service), names
        )
        before = self._kept.get(passed.replica.key)
        failed = replace(passed.replica, since=before.replica.since if before else ())
        return _Trial(trio.current_time() + RAN_AFTER, passed, _Kept(failed, names))

    def _keep(self, kept: _Kept) -> None:
        if self._kept.get(kept.replica.key) == kept:
            return
        self._kept.pop(kept.replica.key, None)
        self._kept[kept.replica.key] = kept
        if len(self._kept) > REPLICAS_MAX:
            del self._kept[next(iter(self._kept))]
        self._bell.ring()
        self._changed()

    async def run(self) -> None:
        """Keep the journal's note up to date, until cancelled."""
        while True:
            rung = self._bell.rung
            self._end_trials()
            if self._kept:
                await self._forget_removed()
            await self._store()
            await trio.sleep(PAUSE)
            with trio.move_on_after(LOOK):
                await self._bell.wait_beyond(rung)

    def _end_trials(self) -> None:
        for id_, trial in list(self._running.items()):
            if id_ not in self._volumes.claims:
                del self._running[id_]
            elif trial is not None and trio.current_time() >= trial.until:
                self._running[id_] = None
                self._keep(trial.passed)

    async def _forget_removed(self) -> None:
        before = dict(self._kept)
        # A companion's volume is made only after its task has begun.
        there = {name for names in self._volumes.claims.values() for name in names}
        there |= await trio.to_thread.run_sync(self._volumes.names)
        for key, kept in before.items():
            if self._kept.get(key) is kept and there.isdisjoint(kept.volumes):
                del self._kept[key]
                self._changed()

    async def _store(self) -> None:
        if (note := _Note(tuple(self._kept.values()))) != self._stored:
            with suppress(JournalRefused):  # the disk is full: at the next look, then
                await trio.to_thread.run_sync(self._journal.set_note, NOTE, pack(note))
                self._stored = note
