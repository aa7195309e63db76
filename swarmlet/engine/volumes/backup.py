"""Backs up a volume from a snapshot, for which its writers are paused only at the end.

A shell around backup.py. The containers that can write to the volume are paused only while the
last changes are copied to the node's own disk, so nothing that the client does keeps them paused.
"""

from __future__ import annotations

import errno
import fcntl
import os
import shutil
import struct
import tarfile
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import field
from functools import partial
from pathlib import Path

import trio

from swarmlet.engine.errors import Conflict, NoSpace
from swarmlet.engine.files import archives
from swarmlet.engine.files.archives import Send
from swarmlet.engine.files.rootfs import Folder, look
from swarmlet.engine.files.tarout import COPY_BYTES, TarOut, Write, volume_keeps_xattr
from swarmlet.engine.files.tarpipes import PIPE_BYTES, add_volume
from swarmlet.engine.volumes.fileservers import touch
from swarmlet.engine.volumes.populate import settle
from swarmlet.engine.volumes.store import GOING, Volumes
from swarmlet.files.trees import remove_all, size_of
from swarmlet.images.files import sync_file_system
from swarmlet.runtime.freezer import standing_still
from swarmlet.runtime.mounttable import mounts_in, read_mountinfo
from swarmlet.runtime.state import ContainerState, Status
from swarmlet.runtime.supervisor import Supervisor
from swarmlet.util.records import dataclass
from swarmlet.util.waiting import run_long, run_until

# A snapshot of a volume that is in use, for which its writers are paused only at the end.
#
# Sync. The steps are those of a live migration:
#
#     copy_live      copies the contents of all files into a scratch directory while writers run
#     copy_paused    with the writers paused, copies what has changed since, and records the tar
#                    headers of the tree as it is now
#     write_archive  makes the tar archive of both, however slowly the client reads it
#
# Contents are stored by inode, so renames cost nothing and deleted files are simply not named. A
# copy's mtime is the ctime of its original if that proves the copy to be current, and 0 otherwise.
#
# Each step writes to a pipe: the archive, or a byte now and then that shows progress. The caller
# stops a step by closing the pipe (archives.py).


#: The coarsest timestamps of a file system (FAT). A ctime that is younger may hide a second write.
SETTLED_NS = 2_000_000_000
#: What a snapshot leaves free on its disk: a tenth, and at most this many bytes.
RESERVE_MAX = 1 << 30
#: Seconds between two signs of progress.
PROGRESS_SECONDS = 0.2
INDEX = "index"
#: A part of the archive in the index: its length, and the device and inode whose copy holds it.
#: With zeros for these two, the bytes follow in the index itself.
_PART = struct.Struct("<3Q")


class NoRoom(OSError):
    """The disk cannot hold a snapshot of the volume."""


def copy_live(view: Folder, scratch: Path, pipe: int) -> None:
    """May be repeated, so that less is left for the pause. Raises NoRoom, Invalid, OSError."""
    if not os.listdir(scratch):
        _check_room(scratch, size_of(Path(view.path)))
    settled = time.time_ns() - SETTLED_NS
    # A write through mmap changes the ctime only if the page was clean. Now all pages are.
    sync_file_system(Path(view.path))
    _walk(view, _Copier(lambda _: None, scratch=scratch, pipe=pipe, settled=settled))


def copy_paused(view: Folder, scratch: Path, pipe: int) -> None:
    """Raises as copy_live()."""
    with open(scratch / INDEX, "wb") as index:

        def write(data: bytes) -> None:
            index.write(_PART.pack(len(data), 0, 0) + data)

        _walk(view, _Copier(write, scratch=scratch, pipe=pipe, note=index.write))


def write_archive(scratch: Path, pipe: int) -> None:
    with open(scratch / INDEX, "rb") as index, open(pipe, "wb", PIPE_BYTES, closefd=False) as out:
        while part := index.read(_PART.size):
            size, device, inode = _PART.unpack(part)
            if not (device or inode):
                out.write(index.read(size))
                continue
            with open(scratch / f"{device}-{inode}", "rb") as copy:
                if os.fstat(copy.fileno()).st_size != size:
                    raise OSError(errno.EAGAIN, "a file was changed from outside its containers")
                shutil.copyfileobj(copy, out, COPY_BYTES)


def _walk(view: Folder, copier: _Copier) -> None:
    copier.unread_folders, copier.unread = view.left_out, view.unread
    look(view, lambda root: add_volume(copier, root))


def in_memory() -> frozenset[int]:
    """The file systems, by st_dev, whose pages are never clean: their ctimes miss mmap's writes."""
    mounts = (one for one in mounts_in(read_mountinfo()) if one.fstype in ("tmpfs", "ramfs"))
    return frozenset(os.makedev(*map(int, one.device.split(":"))) for one in mounts)


def _check_room(scratch: Path, size: int) -> None:
    disk = os.statvfs(scratch)
    reserve = min(disk.f_blocks * disk.f_frsize // 10, RESERVE_MAX)
    if disk.f_bavail * disk.f_frsize < size + reserve:
        raise NoRoom(errno.ENOSPC, f"the disk of {scratch.parent} has no space for a copy of it")


@dataclass(slots=True, kw_only=True)
class _Copier(TarOut):
    """Walks the volume as for an archive, but brings the copies in *scratch* up to date."""

    scratch: Path
    pipe: int
    settled: int = 0  # a file whose ctime is older cannot change without getting a new one
    note: Write = lambda _: None  # takes the index's references to copies
    complete: bool = True
    comes_back: bool = True
    keeps: Callable[[str], bool] = volume_keeps_xattr
    _without_ctime: frozenset[int] = field(default_factory=in_memory)
    _shown_at: float = 0.0

    def _head(self, entry: tarfile.TarInfo, file: int | str = -1) -> None:
        self._show_progress()
        TarOut._head(self, entry, file)

    def _copy(self, file: int, size: int) -> None:
        found = os.fstat(file)
        if size:
            self._update(file, found, size)
            self.note(_PART.pack(size, found.st_dev, found.st_ino))
        self.write(bytes(-size % tarfile.BLOCKSIZE))

    def _update(self, file: int, found: os.stat_result, size: int) -> None:
        path = self.scratch / f"{found.st_dev}-{found.st_ino}"
        with suppress(FileNotFoundError):
            known = path.stat()
            if known.st_mtime_ns == found.st_ctime_ns != 0 and known.st_size == size:
                return
        copy = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            try:
                os.ftruncate(copy, min(size, os.fstat(copy).st_size))
                fcntl.ioctl(copy, fcntl.FICLONE, file)  # at once, on btrfs and XFS
            except OSError:
                self._copy_changed_blocks(file, copy, size)
            os.ftruncate(copy, size)
            is_sure = found.st_ctime_ns < self.settled and found.st_dev not in self._without_ctime
            os.utime(copy, ns=(0, found.st_ctime_ns if is_sure else 0))
        finally:
            os.close(copy)

    def _copy_changed_blocks(self, file: int, copy: int, size: int) -> None:
        """Most of a database's file stays as it was, and holes stay holes."""
        os.ftruncate(copy, size)
        for offset in range(0, size, COPY_BYTES):
            length = min(COPY_BYTES, size - offset)
            data = _read_at(file, length, offset)
            if data != os.pread(copy, length, offset):
                _check_room(self.scratch, length)
                written = 0
                while written < length:
                    written += os.pwrite(copy, data[written:], offset + written)
            self._show_progress()

    def _show_progress(self) -> None:
        if time.monotonic() >= self._shown_at + PROGRESS_SECONDS:
            os.write(self.pipe, b".")
            self._shown_at = time.monotonic()


def _read_at(file: int, length: int, offset: int) -> bytes:
    """Read *length* bytes; a file that has shrunk meanwhile is filled up with zeros."""
    data = b""
    while len(data) < length and (more := os.pread(file, length - len(data), offset + len(data))):
        data += more
    return data.ljust(length, b"\0")


#: Seconds without progress after which paused containers are resumed and the backup fails. The
#: kernel takes 45 to break the lease that a paused file server has on a file.
STALL_SECONDS = 60.0
#: A live copy that took longer than this is repeated once, since much may have changed meanwhile.
QUICK_SECONDS = 2.0
#: How often the paused copy is tried if containers start to write in the middle of it.
TRIES_MAX = 3


class _Disturbed(Conflict):
    """A container that can write to the volume has run when none should."""


async def send_backup(
    volumes: Volumes,
    supervisor: Supervisor,
    view: Folder,
    send: Send,
    *,
    has_users: bool,
    may_pause_throughout: bool = False,
    is_live: bool = False,
) -> None:
    """Send the archive of a mounted volume or a directory. Raises Conflict, Invalid, OSError.

    One without users is read directly. So is one for whose snapshot there is no room, if nothing
    writes to it now or its writers *may_pause_throughout*. If it *is_live*, no snapshot is
    tried, and nothing is paused.
    """
    data = Path(view.path)
    if is_live:
        return await archives.send_volume(view, send)
    if has_users or writers_of(supervisor, data):
        try:
            return await _send_snapshot(volumes, supervisor, view, send)
        except NoRoom as exc:
            if writers_of(supervisor, data) and not may_pause_throughout:
                raise NoSpace(
                    f"it is in use, and {exc.strerror}: free some space, or give --pause to "
                    "keep its containers paused for the whole backup"
                ) from None
    await _while_paused(supervisor, data, partial(archives.send_volume, view), send)


async def _send_snapshot(
    volumes: Volumes, supervisor: Supervisor, view: Folder, send: Send
) -> None:
    data = Path(view.path)
    await touch([view.path], partial(settle, data))
    # By its name, the next daemon removes it if this one is killed.
    scratch = Path(tempfile.mkdtemp(GOING, ".backup-", volumes.folder))
    try:
        live = partial(archives.send_from, view, partial(copy_live, view, scratch))
        began = trio.current_time()
        await live(_discard)
        if trio.current_time() - began > QUICK_SECONDS:
            await live(_discard)
        last = partial(archives.send_from, view, partial(copy_paused, view, scratch))
        for tries_left in reversed(range(TRIES_MAX)):
            try:
                await _while_paused(supervisor, data, last, _discard)
                break
            except _Disturbed:
                if not tries_left:
                    raise
        write = partial(write_archive, scratch)
        await archives.send_from(Folder(str(scratch)), write, send)
    finally:
        with trio.CancelScope(shield=True):
            await run_long(partial(remove_all, scratch))


async def _discard(progress: bytes) -> None:
    await trio.lowlevel.checkpoint()


async def _while_paused(
    supervisor: Supervisor, data: Path, copy: Callable[[Send], Awaitable[None]], send: Send
) -> None:
    """Run *copy* while no container can write to *data*. Raises Conflict, also if it stalls."""
    scope, is_disturbed = trio.CancelScope(), False
    has_paused = bool(writers_of(supervisor, data))

    def note_progress() -> None:
        if has_paused:
            scope.deadline = trio.current_time() + STALL_SECONDS

    async def send_on(piece: bytes) -> None:
        await send(piece)
        note_progress()

    def look() -> None:
        nonlocal is_disturbed
        if any(state.status is Status.RUNNING for state in writers_of(supervisor, data)):
            is_disturbed = True
            scope.cancel()

    async def watch() -> None:
        async with supervisor.subscribe() as changes:
            look()
            async for _ in changes:
                look()

    async def copy_all() -> None:
        note_progress()
        with scope:
            await copy(send_on)
        look()

    async with at_rest(supervisor, data):
        await run_until(copy_all, watch)
    if is_disturbed:
        raise _Disturbed("a container began to write to the volume during its backup: try again")
    if scope.cancelled_caught:
        raise Conflict(f"the backup stalled for {STALL_SECONDS:g} s; its containers are resumed")


@asynccontextmanager
async def at_rest(supervisor: Supervisor, data: Path) -> AsyncIterator[None]:
    """Within the block the containers that could write to the volume at *data* are paused."""
    async with AsyncExitStack() as stack:
        for state in writers_of(supervisor, data):
            await stack.enter_async_context(standing_still(supervisor, state.id))
        yield


def writers_of(supervisor: Supervisor, data: Path) -> list[ContainerState]:
    """Return the containers with a process that have *data*, or a part of it, mounted writable."""
    return [
        state
        for state in supervisor.containers.values()
        if state.status.alive
        and any(
            not mount.readonly and Path(mount.source).is_relative_to(data)
            for mount in state.spec.mounts
        )
    ]
