"""Remembers which replicas have their volumes on this node, also after their tasks are gone.

The leader binds them to this node (manager/bindings.py). The list is stored beside the volumes, so
it survives what they survive: a lost journal, and leaving the swarm and joining it again.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Set
from contextlib import suppress
from dataclasses import replace

import trio

from swarmlet.agent.journal import Journal
from swarmlet.agent.replicavolumes import belongs_to
from swarmlet.cluster.assignment import Assignment
from swarmlet.cluster.session import Kind, TaskAssignment
from swarmlet.engine.volumes.directories import has_files, removed_directories
from swarmlet.engine.volumes.store import DATA, Volumes
from swarmlet.model import Desired, NodeId, Observation, TaskId, TaskState
from swarmlet.model.localvolumes import MARKS_MAX, RAN_AFTER, REPLICAS_MAX, Replica, volume_marks
from swarmlet.util.codec import BadMessage, unpack_untrusted
from swarmlet.util.recordfile import DamagedRecord, read_record, write_record
from swarmlet.util.records import dataclass
from swarmlet.util.waiting import Notifier

logger = logging.getLogger(__name__)

#: The list's file in the directory of the volumes. No volume's name begins with a dot.
FILE = ".replicas"
#: The note of the journal in which commit 7331df59 stored the list.
JOURNAL_NOTE = "replicas"
#: Seconds between two looks for volumes that were removed, and at least between two writes.
LOOK, PAUSE = 10.0, 1.0


@dataclass(frozen=True, slots=True)
class _Kept:
    replica: Replica
    volumes: tuple[str, ...]  # all that outlive a task, also the read-only and the remote ones


@dataclass(frozen=True, slots=True)
class _List:
    kept: tuple[_Kept, ...] = ()


@dataclass(frozen=True, slots=True)
class _Trial:
    """A young container. A broken version may try other nodes, and leaves empty volumes there."""

    until: float
    passed: _Kept
    failed: _Kept


class Replicas:
    """*changed* is called when `told` has changed."""

    def __init__(
        self, node: NodeId, journal: Journal, volumes: Volumes, changed: Callable[[], None]
    ) -> None:
        self._node = node
        self._volumes = volumes
        self._changed = changed
        self._stored = self._read()
        found = self._stored or _migrated(journal, node)
        self._kept = {kept.replica.key: kept for kept in found.kept}  # the latest last
        self._running: dict[TaskId, _Trial | None] = {}
        self._data: dict[TaskId, Set[str]] = {}
        self._notifier = Notifier()

    @property
    def told(self) -> tuple[Replica, ...]:
        return tuple(kept.replica for kept in self._kept.values())

    def see(self, id_: TaskId, seen: Observation, assignment: Assignment, data: Set[str]) -> None:
        """Take what is reported of a task, which writes to the node-local volumes in *data*.

        Those that begin with a slash are directories of the host.
        """
        is_new = id_ not in self._running or self._data[id_] != data
        has_begun = is_new and TaskState.STARTING <= seen.state <= TaskState.RUNNING
        if seen.restarts_at or seen.state is TaskState.FAILED:
            if trial := self._running.pop(id_, None):
                self._keep(trial.failed)
        elif has_begun and (trial := self._trial_of(id_, assignment, data)):
            self._running[id_], self._data[id_] = trial, data
            self._keep(trial.failed if seen.attempt else trial.passed)

    def _trial_of(self, id_: TaskId, assignment: Assignment, data: Set[str]) -> _Trial | None:
        task = assignment.find(Kind.TASK, id_, TaskAssignment)
        # Those with the task's id in their names go with it.
        names = {name for name in self._volumes.claims.get(id_, ()) if id_ not in name}
        directories = {name for name in data if name.startswith("/")}
        if task is None or task.desired > Desired.RUNNING or not (names or directories):
            return None
        data = data - directories
        marks = set(volume_marks(task.template))
        # Volumes that an earlier version used still count: a rollback needs them.
        if before := self._kept.get((task.service_name, task.slot)):
            earlier = set(before.replica.volumes or ())
            if before.replica.service_id != task.service:
                earlier = {name for name in earlier if not belongs_to(name, task.service_name)}
            data, names = data | earlier, names | earlier
            marks.update(before.replica.marks if earlier else ())
            if before.replica.service_id == task.service:
                sources = {one.source for part in task.template.containers for one in part.mounts}
                directories |= set(before.replica.directories) - sources
        replica = Replica(
            service=task.service_name,
            slot=task.slot,
            task=id_,
            marks=tuple(sorted(marks))[:MARKS_MAX],
            since=(assignment.epoch, assignment.index),
            service_id=task.service,
            node=self._node,
            directories=tuple(sorted(directories))[:MARKS_MAX],
        )
        passed = _with_data(_Kept(replica, tuple(sorted(names))), data)
        failed = replace(passed.replica, since=before.replica.since if before else ())
        return _Trial(trio.current_time() + RAN_AFTER, passed, replace(passed, replica=failed))

    def _without_empty(self, kept: _Kept) -> _Kept:
        """Beside a replicated volume, an image's own VOLUME is data only while it has files.

        Else one that is never used, as mongo declares, would keep the replica from failing over.
        """
        service, volumes = kept.replica.service, self._volumes
        anonymous = {name for name in kept.volumes if belongs_to(name, service)}
        if not anonymous or volumes.replicated.by_name.keys().isdisjoint(kept.volumes):
            return kept
        written = {name for name in anonymous if has_files(volumes.folder / name / DATA)}
        return _with_data(kept, set(kept.replica.volumes or ()) - anonymous | written)

    def _keep(self, kept: _Kept) -> None:
        kept = self._without_empty(kept)
        if self._kept.get(kept.replica.key) == kept:
            return
        self._kept.pop(kept.replica.key, None)
        self._kept[kept.replica.key] = kept
        if len(self._kept) > REPLICAS_MAX:
            del self._kept[next(iter(self._kept))]
        self._notifier.ring()
        self._changed()

    async def run(self) -> None:
        """Keep the stored list up to date, until cancelled."""
        while True:
            since = self._notifier.rung
            self._end_trials()
            for kept in list(self._kept.values()):
                self._keep(kept)  # a volume may have got its first file
            if self._kept:
                await self._forget_removed()
            await self._store()
            await trio.sleep(PAUSE)
            with trio.move_on_after(LOOK):
                await self._notifier.wait_beyond(since)

    def _end_trials(self) -> None:
        for id_, trial in list(self._running.items()):
            if id_ not in self._volumes.claims:
                del self._running[id_]
            elif trial is not None and trio.current_time() >= trial.until:
                self._running[id_] = None
                self._keep(trial.passed)
        self._data = {id_: self._data[id_] for id_ in self._running}

    async def _forget_removed(self) -> None:
        before = dict(self._kept)
        # A sidecar's volume is made only after its task has begun.
        there = {name for names in self._volumes.claims.values() for name in names}
        there |= await trio.to_thread.run_sync(self._volumes.names)
        idle = (one.replica for one in before.values() if one.replica.task not in self._running)
        paths = {path for replica in idle for path in replica.directories}
        gone: set[str] = set()
        if paths:  # a disk that hangs must not keep the daemon from ending
            gone = await trio.to_thread.run_sync(removed_directories, paths, abandon_on_cancel=True)
        for key, kept in before.items():
            is_whole = there.issuperset(kept.volumes) and gone.isdisjoint(kept.replica.directories)
            if self._kept.get(key) is not kept or is_whole:
                continue
            left = tuple(name for name in kept.volumes if name in there)
            directories = tuple(path for path in kept.replica.directories if path not in gone)
            if left or directories:
                data = kept.replica.volumes
                kept = _Kept(replace(kept.replica, directories=directories), left)
                self._kept[key] = kept if data is None else _with_data(kept, there & set(data))
            else:
                del self._kept[key]
            self._changed()

    def _read(self) -> _List | None:
        try:
            return read_record(self._volumes.folder / FILE, _List)
        except (DamagedRecord, OSError) as exc:
            logger.warning("list of replicas not read reason=%s", exc)
            return None

    async def _store(self) -> None:
        if (found := _List(tuple(self._kept.values()))) != (self._stored or _List()):
            with suppress(OSError):  # the disk is full: at the next look, then
                await trio.to_thread.run_sync(self._write, found)
                self._stored = found

    def _write(self, found: _List) -> None:
        self._volumes.folder.mkdir(mode=0o711, parents=True, exist_ok=True)
        write_record(self._volumes.folder / FILE, found)


def forget_earlier_restore(volumes: Volumes, node: NodeId) -> None:
    """Forget the replicas that ran here as *node*, unless their volumes are still there. Blocks.

    Else the volumes that are restored next would pass for the old copies of those replicas.
    """
    path, there = volumes.folder / FILE, volumes.names()
    with suppress(DamagedRecord):
        if found := read_record(path, _List):
            kept = (it for it in found.kept if it.replica.node != node or there & set(it.volumes))
            write_record(path, _List(tuple(kept)))


def _with_data(kept: _Kept, data: Set[str]) -> _Kept:
    replica = replace(
        kept.replica,
        volumes=tuple(sorted(data))[:MARKS_MAX],
        has_anonymous=any(belongs_to(name, kept.replica.service) for name in data),
    )
    return replace(kept, replica=replica)


def _migrated(journal: Journal, node: NodeId) -> _List:
    try:
        found = unpack_untrusted(_List, journal.note(JOURNAL_NOTE))
    except BadMessage:  # there is none
        return _List()
    return _List(tuple(replace(one, replica=replace(one.replica, node=node)) for one in found.kept))
