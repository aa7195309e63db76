"""Carries out the records of replicated volumes on this node."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import trio

from swarmlet.agent.storage.client import StorageClient, storage_process
from swarmlet.agent.storage.displaced import DISPLACED, DisplacedCopies
from swarmlet.agent.storage.leftovers import find_leftovers
from swarmlet.agent.storage.reports import MountFacts, report_copy
from swarmlet.agent.storage.writer import KEPT, Writer
from swarmlet.cluster.assignment import Assignment
from swarmlet.cluster.session import Kind, NodeView
from swarmlet.engine.errors import Conflict
from swarmlet.engine.executor import Executor
from swarmlet.engine.taskids import TASK_ID
from swarmlet.engine.volumes.disks import FLUSH_SECONDS, Disk, disks_in, remove_all_disks
from swarmlet.engine.volumes.mounts import all_in_use
from swarmlet.engine.volumes.replicated import FOLDER
from swarmlet.files.trees import remove_all
from swarmlet.model import NodeId, ReplicatedVolume
from swarmlet.model.nodefacts import storage_port
from swarmlet.model.replicatedvolumes import CopyReport, Leftover
from swarmlet.runtime.failures import RuntimeFailure
from swarmlet.storage.control import Desired, Identity, Peer, Record, Volume
from swarmlet.util.boundary import Boundary
from swarmlet.util.unusable import BadVolume
from swarmlet.util.waiting import Notifier, run_long

if TYPE_CHECKING:
    from swarmlet.agent.nodestorage import NodeAccess

logger = logging.getLogger(__name__)

#: Seconds until files that could not be removed, or are in the way, are looked at again.
TIDY_AGAIN = 10.0
#: At a shutdown: the seconds in which hosts that are switched off together have all said so, and
#: those for which a node waits for a leader, and for the writer to go on without it.
TOGETHER_SECONDS, LEADER_SECONDS, DROP_SECONDS = 1.0, 3.0, 2.0


class StorageController:
    """*changed* tells of each new assignment. *report* has the leader told what has changed."""

    def __init__(
        self,
        *,
        node: NodeId,
        access: NodeAccess,
        assignment: Callable[[], Assignment],
        executor: Executor,
        changed: Notifier,
        report: Callable[[], None],
        boundary: Boundary,
    ) -> None:
        self._node, self._access, self._assignment = node, access, assignment
        self._executor, self._volumes = executor, executor.volumes
        self._table = executor.volumes.replicated
        self._changed, self._report, self._boundary = changed, report, boundary
        self._run_dir = executor.supervisor.run_dir
        self._folder = executor.supervisor.state_dir / FOLDER
        self._client = StorageClient(self._run_dir, changed.ring)
        self._writers: dict[str, Writer] = {}
        self._on_disk = set(os.listdir(self._folder)) if self._folder.is_dir() else set()
        self._on_disk.discard(DISPLACED)
        self.displaced = DisplacedCopies(self._folder)
        self.leftovers: tuple[Leftover, ...] | None = None  # until the first look
        self._set_aside: dict[str, int] = {}  # the forced epoch for which that was last done
        self._deleting: set[str] = set()
        self._logged: dict[str, object] = {}
        self._is_closing = False
        self._closing_since = 0.0
        self._closed: set[str] = set()  # copies that take no further part before the next boot
        self._names_taken: set[str] = set()  # the ids of volumes whose names plain volumes have

    async def run(self) -> None:
        """A cancellation leaves the process and all mounts as they are, for the next daemon."""
        self._table.snapshot = self._snapshot
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._boundary.keep_up, self._client.run)
            nursery.start_soon(self._boundary.keep_up, self._tidy_forever)
            nursery.start_soon(self._report_users)
            for id_, disk in disks_in(self._run_dir).items():
                self._begin(nursery, id_, disk)
            while True:
                for record in self._held():
                    if record.writer == self._node and record.id not in self._writers:
                        self._begin(nursery, record.id, None)
                self._log_changes()
                self._client.want(self._desired())
                self._client.remove_directory()
                self._report()
                await self._changed.wait()

    def _held(self) -> list[ReplicatedVolume]:
        return [
            record
            for record in self._table.by_name.values()
            if self._node in record.nodes and record.id not in self._deleting
        ]

    def _log_changes(self) -> None:
        before, self._logged = (
            self._logged,
            {one.id: (one.epoch, one.in_sync) for one in self._held()},
        )
        for one in self._held():
            if before.get(one.id) != self._logged[one.id]:
                text = "volume assigned name=%s epoch=%d writer=%s copies_in_sync=%d"
                logger.info(text, one.name, one.epoch, one.writer, len(one.in_sync))

    def _begin(self, nursery: trio.Nursery, id_: str, disk: Disk | None) -> None:
        writer = self._writers[id_] = Writer(
            id_,
            disk,
            node=self._node,
            executor=self._executor,
            client=self._client,
            changed=self._changed,
            report=self._report,
        )
        if self._is_closing:
            writer.close()

        async def run() -> None:
            await self._boundary.keep_up(writer.run)
            del self._writers[id_]
            self._changed.ring()

        nursery.start_soon(run)

    def _desired(self) -> Desired | None:
        held = [one for one in self._held() if one.id not in self._closed]
        if not (held := [one for one in held if not self._is_displaced(one)]):
            return None
        # Such a replica closes its copy in a moment, and no flush need wait for it then.
        leaving = {node for one in held if one.writer not in one.leaving for node in one.leaving}
        self._on_disk.update(record.id for record in held)
        others = sorted({node for record in held for node in record.nodes} - {self._node})
        views = (self._assignment().find(Kind.NODE, node, NodeView) for node in others)
        credentials, (host, port) = self._access.credentials(), self._access.listen
        return Desired(
            identity=Identity(
                node=self._node,
                pem=credentials.pem,
                roots=tuple(credentials.trust.roots),
                floor=self._access.floor(),
            ),
            volumes=tuple(
                Volume(record=_record_of(one), directory=str(self._folder / one.id)) for one in held
            ),
            peers=tuple(
                Peer(
                    node=view.id,
                    host=view.address,
                    port=storage_port(view.port),
                    is_down=view.id in leaving or self._access.is_dead(view.id),
                )
                for view in views
                if view is not None
            ),
            host="" if host in ("0.0.0.0", "::") else host,
            port=storage_port(port),
        )

    # What the leader is told.

    @property
    def error(self) -> str:
        return self._client.error

    @property
    def reserved_bytes(self) -> int:
        """What the copies may still take of the disk."""
        allocated = {id_: copy.allocated for id_, copy in self._client.copies.items()}
        return sum(max(0, one.size - allocated.get(one.id, 0)) for one in self._held())

    def reports(self) -> tuple[CopyReport, ...]:
        return tuple(map(self._report_of, sorted(self._on_disk)))

    def _report_of(self, id_: str) -> CopyReport:
        record, status = self._table.by_id.get(id_), self._client.copies.get(id_)
        facts = self._writers[id_].facts if id_ in self._writers else MountFacts()
        if record is None or status is None:
            return CopyReport(volume=id_, error=self._client.error, in_use=facts.in_use)
        keepers = self._volumes.keepers(record.name) if not facts.is_unmounted else ()
        return replace(
            report_copy(self._node, record, status, facts),
            is_mounted=id_ in self._writers and not facts.is_unmounted,
            has_containers=any(map(self._is_standalone, keepers)),
            is_name_taken=id_ in self._names_taken,
        )

    def _is_standalone(self, container: str) -> bool:
        state = self._executor.supervisor.state_of(container)
        return state is None or TASK_ID not in state.spec.annotations

    async def _report_users(self) -> None:
        async with self._executor.supervisor.subscribe() as changes:
            async for _ in changes:
                if self._writers:
                    self._report()

    # Files.

    async def _tidy_forever(self) -> None:
        done: object = None
        while True:
            since = self._changed.rung
            # Most news change none of these, and then no file is looked at.
            inputs = (self._table.by_id, self._assignment().hold, self._assignment().remembered)
            is_done = inputs == done or await self._tidy()
            done = inputs if is_done else None
            with trio.move_on_after(float("inf") if is_done else TIDY_AGAIN):
                await self._changed.wait_beyond(since)

    async def _tidy(self) -> bool:
        """Return False if something has to wait."""
        await self._find_leftovers()  # first: a volume's name may still be that of one
        taken = set()
        for held in self._held():
            try:
                await trio.to_thread.run_sync(self._volumes.reserve, held)
            except BadVolume, OSError:  # whoever mounts it is told
                if (await trio.to_thread.run_sync(self._volumes.look_up, held.name))[1]:
                    taken.add(held.id)
        if taken != self._names_taken:
            self._names_taken = taken
            self._report()
        if self._assignment().remembered or self._assignment().hold:
            return not taken
        # Their names could not be released, and the records go when the copies are deleted.
        mounted = {id_ for id_, writer in self._writers.items() if writer.is_mounted}
        is_done = not taken and not self.leftovers  # a user may remove either
        for name, id_ in (await trio.to_thread.run_sync(self._volumes.reserved)).items():
            record = self._table.by_id.get(id_)
            if record is not None and (record not in self._held() or record.name != name):
                # A container that names it must not get a new, empty volume instead.
                is_named = bool(self._volumes.keepers(name))
                release = partial(self._volumes.release, name, id_)
                is_done &= not is_named and await trio.to_thread.run_sync(release)
                self._table.changed.ring()
        for record in filter(self._is_displaced, list(self._table.by_id.values())):
            is_done &= record.id not in mounted and await self._displace(record)
        is_done &= await self._prune_displaced()
        for id_ in sorted(self._on_disk):
            if (record := self._table.by_id.get(id_)) and self._node in record.discarded:
                is_done &= id_ not in mounted and await self._delete(record)
        return is_done

    async def _find_leftovers(self) -> None:
        found = await trio.to_thread.run_sync(tuple, find_leftovers(self._folder, self._volumes))
        if found != self.leftovers:
            gone = {one.volume for one in self.leftovers or ()} - {one.volume for one in found}
            self._on_disk -= gone - self._table.by_id.keys()
            self.leftovers = found
            self._report()

    def _is_closed(self, id_: str) -> bool:
        client = self._client
        return client.is_stopped or (client.status is not None and id_ not in client.copies)

    def _is_displaced(self, record: ReplicatedVolume) -> bool:
        """Whether the copy has to be set aside before it is overwritten or deleted."""
        is_done = self._set_aside.get(record.id) == record.forced_epoch
        return self._node in record.displaced and not is_done

    async def _displace(self, record: ReplicatedVolume) -> bool:
        if not self._is_closed(record.id):
            return False
        try:
            await trio.to_thread.run_sync(self.displaced.keep, record, self._held())
        except OSError as exc:
            logger.warning("displaced copy not kept name=%s reason=%s", record.name, exc)
        self._set_aside[record.id] = record.forced_epoch
        self._changed.ring()
        return True

    async def _prune_displaced(self) -> bool:
        """Return whether none is left. The disk may fill up at any time."""
        before = self.displaced.kept
        removed = {id_ for id_, record in self._table.by_id.items() if record.removed}
        with suppress(OSError):
            await run_long(partial(self.displaced.prune, removed, self._held()))
        if self.displaced.kept != before:
            self._report()
        return not self.displaced.kept

    async def _delete(self, record: ReplicatedVolume) -> bool:
        if not self._is_closed(record.id) or record in self._held() or self._is_displaced(record):
            return False
        self._deleting.add(record.id)
        try:
            await run_long(partial(remove_all, self._folder / record.id))
            self._on_disk.discard(record.id)
            logger.info("copy of a volume deleted name=%s id=%s", record.name, record.id)
        except OSError as exc:
            logger.warning("copy of a volume not deleted id=%s reason=%s", record.id, exc)
            return False
        finally:
            self._deleting.remove(record.id)
        if not self._on_disk and not self._held():
            with suppress(OSError):
                self._folder.rmdir()
        self._changed.ring()
        return True

    def _snapshot(self, id_: str) -> AbstractAsyncContextManager[Path]:
        if id_ not in self._writers:
            raise Conflict("it is not mounted on this node")
        return self._writers[id_].snapshot()

    # The end.

    def unmount_when_unused(self) -> None:
        if not self._is_closing:
            self._is_closing, self._closing_since = True, trio.current_time()
            for writer in self._writers.values():
                writer.close()

    async def hand_over(self) -> None:
        """After close(), at a shutdown: stay while the volumes need this node (replication.py)."""

        def is_needed() -> bool:
            shared = (one for one in self._held() if len(one.nodes) > 1)
            return any(self._node not in one.leaving for one in shared)

        if all(len(one.nodes) == 1 for one in self._held()):
            return
        await trio.sleep_until(self._closing_since + TOGETHER_SECONDS)
        led_at = trio.current_time()
        while is_needed():
            if self._access.has_leader():
                led_at = trio.current_time()
            elif trio.current_time() > led_at + LEADER_SECONDS:
                return
            with trio.move_on_after(LEADER_SECONDS / 4):
                await self._changed.wait()
        # A writer that goes on would wait some seconds for a copy that only falls silent.
        self._closed = {one.id for one in self._held() if one.writer not in one.leaving}
        self._closed -= {one.id for one in self._held() if one.writer == self._node}
        self._changed.ring()
        with trio.move_on_after(DROP_SECONDS):
            while any(one.id in self._closed and self._node in one.in_sync for one in self._held()):
                await self._changed.wait()

    async def close(self) -> None:
        """Stop the containers of all volumes and unmount them, while the other copies answer."""
        self.unmount_when_unused()
        await _stop_containers(
            self._executor, [id_ for one in self._writers.values() for id_ in one.containers()]
        )
        with trio.move_on_after(FLUSH_SECONDS):
            while any(writer.is_mounted for writer in self._writers.values()):
                await self._changed.wait()
        # Else the init would wait for these file systems, after it has taken the network down.
        for id_, disk in disks_in(self._run_dir).items():
            logger.warning("volume not flushed, as in a power cut id=%s", id_)
            with suppress(OSError):
                disk.abort()


async def end_storage(executor: Executor) -> None:
    """Leave no mount and no process on a host that is not a node any more. Its copies stay."""
    supervisor, volumes = executor.supervisor, executor.volumes
    names = (
        all_in_use(supervisor, volumes) & (await trio.to_thread.run_sync(volumes.reserved)).keys()
    )
    await _stop_containers(executor, [id_ for name in names for id_ in volumes.keepers(name)])
    await remove_all_disks(supervisor.run_dir)
    for name in [name for name in supervisor.table.deposit.files if name.startswith(KEPT)]:
        await supervisor.table.deposit.keep_files(name, ())
    await storage_process(supervisor.run_dir).stop()
    if not disks_in(supervisor.run_dir):
        await trio.to_thread.run_sync(remove_all, supervisor.run_dir / FOLDER)


async def _stop_containers(executor: Executor, containers: list[str]) -> None:
    async def stop(container: str) -> None:
        with suppress(RuntimeFailure):  # it has ended, or hangs until its volume fails
            await executor.stop(container)

    async with trio.open_nursery() as nursery:
        for container in containers:
            nursery.start_soon(stop, container)


def _record_of(volume: ReplicatedVolume) -> Record:
    return Record(
        id=volume.id,
        size=volume.size,
        epoch=volume.epoch,
        revision=volume.revision,
        writer=volume.writer,
        nodes=volume.nodes,
        in_sync=volume.in_sync,
        formatted=volume.formatted,
        manual_failover=volume.manual_failover,
        has_generations=volume.has_generations,
        generation=volume.generation,
        forced_epoch=volume.forced_epoch,
    )
