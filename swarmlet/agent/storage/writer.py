"""Keeps one volume mounted for as long as this node is its writer."""

from __future__ import annotations

import logging
import math
import os
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

import trio

from swarmlet.agent.storage.client import StorageClient
from swarmlet.agent.storage.reports import OUTDATED, MountFacts
from swarmlet.engine.errors import Conflict
from swarmlet.engine.executor import Executor
from swarmlet.engine.volumes import diskhelper
from swarmlet.engine.volumes.disks import DamagedFileSystem, Disk, folder_in, read_mounts
from swarmlet.engine.volumes.replicated import Mounted, Obstacle, rounded
from swarmlet.model import NodeId, ReplicatedVolume
from swarmlet.model.replicatedvolumes import FileSystemReport
from swarmlet.runtime.failures import RuntimeFailure
from swarmlet.runtime.mounttable import Line
from swarmlet.storage.control import CopyStatus, Serve, State
from swarmlet.util.unusable import BadVolume
from swarmlet.util.waiting import Notifier, leaf_of, wait_any

logger = logging.getLogger(__name__)

#: Seconds between two looks at a mounted file system, and at users that are about to leave.
LOOK_EVERY, LOOK_AT_USERS = 5.0, 0.1
#: Seconds until a mount that has failed is tried again, and for which the leader hears of it.
RETRY_SECONDS, ERROR_SECONDS = 5.0, 60.0
#: Seconds until the same for a damaged file system, or one that could not grow.
RETRY_LATE = 60.0
#: Seconds between two trims. A volume that was not written to is not trimmed.
TRIM_EVERY = 3600.0
#: Begins the names of the descriptors in the zygote's store.
KEPT = "volume/"


class Writer:
    """*disk* is what an earlier daemon has left. *changed* is called for any news of the volume."""

    def __init__(
        self,
        id_: str,
        disk: Disk | None,
        *,
        node: NodeId,
        executor: Executor,
        client: StorageClient,
        changed: Notifier,
        report: Callable[[], None],
    ) -> None:
        self._id, self._disk, self._node = id_, disk, node
        self._executor, self._supervisor = executor, executor.supervisor
        self._volumes, self._table = executor.volumes, executor.volumes.replicated
        self._store = executor.supervisor.table.deposit
        self._client, self._changed, self._report = client, changed, report
        self._name = ""  # at whose directory the data is shown
        self._formatted_in = 0
        self._used_bytes: int | None = None
        self._file_system: FileSystemReport | None = None
        self._error, self._failed_at = "", -math.inf
        self._is_closing = False
        self._snapshots = trio.Lock()

    @property
    def is_mounted(self) -> bool:
        return self._disk is not None

    @property
    def facts(self) -> MountFacts:
        return MountFacts(
            formatted_in=self._formatted_in,
            is_unmounted=self._disk is None,
            in_use=self._is_in_use(),
            used_bytes=self._used_bytes,
            file_system=self._file_system,
            error=self._error if trio.current_time() < self._failed_at + ERROR_SECONDS else "",
        )

    def close(self) -> None:
        """Unmount it once its users have left, and do not mount it again."""
        self._is_closing = True
        self._table.note(self._id, Obstacle("is unmounted, because this node stops"))
        self._changed.ring()

    async def run(self) -> None:
        """Return when nothing is mounted and another node is the writer."""
        while self._disk is not None or self._record() is not None or self.facts.error:
            try:
                if self._disk is None and not await self._open():
                    continue
                await self._hold()
            except* OSError as failures:
                self._error, self._failed_at = str(leaf_of(failures)), trio.current_time()
                logger.warning("volume not mounted id=%s reason=%s", self._id, self._error)
                self._note(Obstacle(f"cannot be mounted: {self._error}"))
                self._report()
                await trio.sleep(RETRY_SECONDS)

    def _record(self) -> ReplicatedVolume | None:
        """Return the volume's record while it names this node as the writer."""
        record = self._table.by_id.get(self._id)
        return record if record and record.writer == self._node and not record.removed else None

    def _status(self) -> CopyStatus | None:
        return self._client.copies.get(self._id)

    def _note(self, state: Mounted | Obstacle) -> None:
        if not self._is_closing:
            self._table.note(self._id, state)

    async def _wait(self, seconds: float = LOOK_EVERY, since: int | None = None) -> None:
        with trio.move_on_after(seconds):
            await self._changed.wait_beyond(self._changed.rung if since is None else since)

    def _obstacle(self, epoch: int) -> Obstacle | None:
        """Return why the storage process would not complete a flush now."""
        status = self._status()
        if status is None or status.epoch < epoch:
            text = status.error if status else self._client.error
            return Obstacle((text and f"cannot be opened: {text}") or "is being opened", not text)
        match status.state:
            case State.WRITER:
                return None
            case State.FENCED:
                return Obstacle("has been taken over by another node")
            case State.OUTDATED:
                return Obstacle(f"has no usable copy on this node: {OUTDATED}")
            case State.EMPTY | State.FAILED:
                return Obstacle(f"has no usable copy on this node: {status.error or 'it is empty'}")
        return Obstacle("waits for its other copies, or for a manager to drop them", is_brief=True)

    async def _open(self) -> bool:
        """Mount the file if its time has come; else wait for news and return False."""
        record, status = self._record(), self._status()
        obstacle = self._obstacle(record.epoch) if record else None
        self._note(obstacle or Obstacle("is being mounted", is_brief=True))
        is_wanted = record is not None and not record.next_writer and not self._is_closing
        # The process may not have noticed yet that the previous file was unmounted.
        if record is None or not is_wanted or obstacle or status is None or status.is_served:
            await self._wait()
            return False
        self._disk = Disk(folder_in(self._supervisor.run_dir) / self._id, record.epoch)
        await self._store.keep_files(KEPT + self._id, self._disk.open())
        return True

    async def _hold(self) -> None:
        """Use the disk until it is released or lost, and then remove it."""
        disk = self._disk
        assert disk is not None
        request, reason = Serve(volume=self._id, epoch=disk.epoch), ""

        async def note_reason(work: Callable[[Disk], Awaitable[str]]) -> None:
            nonlocal reason
            reason = await work(disk)

        mounts = await read_mounts()
        self._name = next((path.parent.name for path in disk.binds(mounts)), "")
        try:
            if not disk.is_open(mounts):
                reason = "its file was unmounted"
            else:
                if descriptors := self._store.files.get(KEPT + self._id):
                    self._client.serve(request, descriptors)
                await wait_any([partial(note_reason, one) for one in (self._watch, self._use)])
        except* OSError as failures:
            reason = str(leaf_of(failures))
            if not self._why_lost(disk):
                await self._remove(disk, request, reason)
                raise
        await self._remove(disk, request, reason)

    def _why_lost(self, disk: Disk) -> str:
        record, status = self._record(), self._status()
        if record is None or record.epoch != disk.epoch:
            return "it was removed, or another node has taken it over"
        if status is not None and status.is_broken:
            reasons = {State.FENCED: "another node has taken it over", State.OUTDATED: OUTDATED}
            return reasons.get(status.state) or status.error or "it failed"
        if status is not None and not status.is_served and KEPT + self._id not in self._store.files:
            return "the daemon, the zygote and the storage process have all ended"
        return ""

    async def _watch(self, disk: Disk) -> str:
        while not (reason := self._why_lost(disk)):
            await self._changed.wait()
        return reason

    async def _use(self, disk: Disk) -> str:
        """Return "" once the volume is flushed for the next writer, or else why it is unusable."""
        await self._mount(disk)
        looked_at, trimmed_at, grow_at = -math.inf, trio.current_time(), math.inf
        tried, written = 0, None  # the size of the last growth
        while record := self._record():
            since, now = self._changed.rung, trio.current_time()
            if self._is_closing or record.next_writer:
                if not self._is_in_use():
                    self._note(Obstacle("is being mounted", is_brief=True))
                    await disk.flush()
                    return ""
                await self._wait(LOOK_AT_USERS)
                continue
            if now >= looked_at + LOOK_EVERY:
                mount, looked_at = self._intact(disk, await read_mounts()), now
                if mount is None:
                    return "its file system has failed or was unmounted"
                self._measure(disk)
                written = _sectors_written(mount) if written is None else written
                if now >= trimmed_at + TRIM_EVERY and written != _sectors_written(mount):
                    await self._trim(disk)
                    trimmed_at, written = now, _sectors_written(mount)
            clash = await self._show_as(disk, record)
            self._note(clash or self._obstacle(disk.epoch) or Mounted(self._name, disk.epoch))
            if (status := self._status()) and (status.size > tried or now >= grow_at):
                tried = status.size
                grow_at = math.inf if await self._grow(disk, tried) else now + RETRY_LATE
            await self._wait(
                LOOK_AT_USERS if self._name != record.name and not clash else LOOK_EVERY, since
            )
        await trio.sleep_forever()  # _watch() says why

    async def _mount(self, disk: Disk) -> None:
        while record := self._record():
            try:
                mode = "suspect" if record.inconsistent_epoch == record.epoch else "old"
                await disk.mount(mode if record.formatted else "new")
            except DamagedFileSystem as damage:
                # Every copy has the same damage, so another writer would not help.
                repair = f"flock {disk.folder / diskhelper.LOCK} e2fsck -f {disk.file}"
                logger.error("volume damaged name=%s reason=%s", record.name, damage)
                self._note(Obstacle(f"is damaged ({damage}); repair it on this node: {repair}"))
                await trio.sleep(RETRY_LATE)
            else:
                logger.info("volume mounted name=%s epoch=%d", record.name, disk.epoch)
                self._formatted_in, self._error = disk.epoch, ""
                self._report()
                return

    def _intact(self, disk: Disk, mounts: list[Line]) -> Line | None:
        """Return the mount of the file system, unless an error has made it read-only."""
        mount = disk.file_system(mounts)
        if mount is None or {"ro", "emergency_ro", "shutdown"} & set(mount.fs_options.split(",")):
            return None
        if disk.has_new_errors(mount):
            return None
        return mount if disk.is_open(mounts) and (disk.binds(mounts) or not self._name) else None

    def _measure(self, disk: Disk) -> None:
        found = os.statvfs(disk.place)  # ext4 answers from memory
        self._used_bytes = rounded((found.f_blocks - found.f_bfree) * found.f_frsize)
        self._file_system = replace(
            self._file_system or FileSystemReport(),
            space_percent=_per_cent(found.f_blocks - found.f_bfree, found.f_bavail),
            inode_percent=_per_cent(found.f_files - found.f_ffree, found.f_favail),
        )
        self._report()

    async def _grow(self, disk: Disk, size: int) -> bool:
        """Let the file system fill *size*, and report whether it does."""
        known = self._file_system or FileSystemReport()
        try:
            await disk.grow()
        except OSError as exc:
            if known.failed_size != size:
                logger.warning("volume not grown name=%s reason=%s", self._name, exc)
            known = replace(known, failed_size=size, growth_error=str(exc))
            with suppress(OSError):
                known = replace(known, size=await disk.size())
        else:
            known = replace(known, size=size, failed_size=0, growth_error="")
        self._file_system = known
        self._measure(disk)
        return not known.failed_size

    async def _trim(self, disk: Disk) -> None:
        try:
            await disk.trim()
        except OSError as exc:
            logger.warning("volume not trimmed name=%s reason=%s", self._name, exc)

    async def _show_as(self, disk: Disk, record: ReplicatedVolume) -> Obstacle | None:
        """Bind the data at the directory of the record's name, once the old name has no users."""
        if self._name == record.name or self._is_in_use():
            return None
        if self._name:
            self._note(Obstacle("is being mounted", is_brief=True))
            await disk.unbind(self._volumes.data(self._name))
            self._name = ""
            self._changed.ring()
        try:
            await trio.to_thread.run_sync(self._volumes.reserve, record)
        except BadVolume:
            return Obstacle("has the name of a local volume of this node")
        await disk.bind(self._volumes.data(record.name))
        self._name = record.name
        return None

    def containers(self) -> list[str]:
        """Return those that have a process with the volume mounted."""
        states = map(self._supervisor.state_of, self._volumes.keepers(self._name))
        return [state.id for state in states if state and state.status.alive]

    def _is_in_use(self) -> bool:
        return bool(self._name and (self._volumes.users(self._name) or self.containers()))

    async def _remove(self, disk: Disk, request: Serve, reason: str) -> None:
        self._note(Obstacle("is being mounted", is_brief=True))
        self._formatted_in, self._used_bytes, self._file_system = 0, None, None
        if reason:
            logger.warning("volume lost name=%s reason=%s", self._name or self._id, reason)
        disk.abort()
        self._client.forget(request)
        await self._store.keep_files(KEPT + self._id, ())
        # A container that is being created would otherwise get the empty directory below.
        while self._is_in_use():
            for container in self.containers():
                with suppress(RuntimeFailure):
                    await self._executor.blame(container, f"lost volume {self._name}: {reason}")
                    await self._supervisor.kill(container)
            await trio.sleep(LOOK_AT_USERS)
        await disk.remove()
        logger.info("volume unmounted name=%s", self._name or self._id)
        self._disk, self._name = None, ""
        self._changed.ring()

    @asynccontextmanager
    async def snapshot(self) -> AsyncIterator[Path]:
        """Yield a directory with the files as they are now. Raises Conflict, OSError."""
        async with self._snapshots:
            if (disk := self._disk) is None:
                raise Conflict("it is not mounted on this node")
            copy = disk.snapshot
            await copy.remove()  # an earlier daemon may have left one
            try:
                await self._take_snapshot(disk, copy)
                await copy.mount("snapshot")
                yield copy.data
            finally:
                copy.abort()
                with trio.move_on_after(RETRY_SECONDS, shield=True), suppress(OSError):
                    await copy.remove()

    async def _take_snapshot(self, disk: Disk, copy: Disk) -> None:
        request = Serve(volume=self._id, epoch=disk.epoch, is_snapshot=True)
        await self._until_snapshot(exists=False)
        # Only the storage process keeps these, so the snapshot's I/O fails if it ends.
        descriptors = copy.open()
        try:
            async with disk.frozen():
                self._client.serve(request, descriptors)
                await self._until_snapshot(exists=True)
        finally:
            self._client.forget(request)
            for fd in descriptors:
                os.close(fd)

    async def _until_snapshot(self, *, exists: bool) -> None:
        with trio.move_on_after(diskhelper.FROZEN_SECONDS / 2):
            while (status := self._status()) is None or status.has_snapshot != exists:
                await self._changed.wait()
            return
        raise Conflict("the storage process has not taken a snapshot: try again")


def _per_cent(used: int, available: int) -> int:
    """As df(1) counts: what ext4 keeps for itself is neither."""
    return 100 * used // max(1, used + available)


def _sectors_written(mount: Line) -> int:
    return int(Path(f"/sys/dev/block/{mount.device}/stat").read_text().split()[6])
