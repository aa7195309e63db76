"""The mounts of a replicated volume on its writer: ext4 on a loop device over a file of FUSE.

    <run directory>/replicated/<id>/disk-<epoch>    the file that the storage process serves
    <run directory>/replicated/<id>/fs              the file system in it
    <state directory>/volumes/<name>/_data          a bind of its directory `data`
    <run directory>/replicated/<id>/snapshot/       a second file and file system, during a backup

The kernel's table of mounts is the only record of them, so any daemon finds what another has left.
Whatever may wait for the storage process is done by diskhelper.py.
"""

from __future__ import annotations

import errno
import os
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager, suppress
from pathlib import Path

import trio

from swarmlet.engine.volumes import diskhelper
from swarmlet.engine.volumes.replicated import FOLDER, PATH
from swarmlet.files.memfd import memory_file
from swarmlet.runtime import syscalls
from swarmlet.runtime.mounttable import Line, mounts_around, read_mountinfo
from swarmlet.storage.control import FUSE_OPTIONS, REQUEST_MEMORY_BYTES

FUSE_TYPE = "fuse.swarmlet"
MNT_FORCE = 1
#: Seconds that a clean unmount may wait for the other copies when the node stops for good.
FLUSH_SECONDS = 20.0
_PROGRAM = (
    "import sys; sys.path.insert(0, sys.argv[1]); "
    "from swarmlet.engine.volumes.diskhelper import main; sys.exit(main(*sys.argv[2:]))"
)


class DamagedFileSystem(OSError):
    """e2fsck has found what it does not repair by itself."""


class Disk:
    """One mount of a volume's file, in *folder*. Every method may raise OSError."""

    def __init__(self, folder: Path, epoch: int) -> None:
        self.folder, self.epoch = folder, epoch
        self.file = folder / f"disk-{epoch}"
        self.place = folder / "fs"

    @property
    def snapshot(self) -> Disk:
        return Disk(self.folder / "snapshot", self.epoch)

    @property
    def data(self) -> Path:
        return self.place / diskhelper.DATA

    def open(self) -> tuple[int, int]:
        """Mount the file, and return the descriptors that the storage process needs to serve it."""
        self.folder.mkdir(mode=0o700, exist_ok=True)
        self.file.touch(mode=0o600)
        with ExitStack() as undo:
            undo.callback(os.close, fuse := os.open("/dev/fuse", os.O_RDWR | os.O_CLOEXEC))
            undo.callback(os.close, memory := memory_file("swarmlet-requests"))
            os.ftruncate(memory, REQUEST_MEMORY_BYTES)
            flags, options = syscalls.MS_NOSUID | syscalls.MS_NODEV, FUSE_OPTIONS.format(fd=fuse)
            syscalls.mount("swarmlet", str(self.file), FUSE_TYPE, flags, options)
            undo.pop_all()
        return fuse, memory

    async def mount(self, mode: str) -> None:
        """*mode* is "new", "old", "suspect" or "snapshot". Raises DamagedFileSystem besides."""
        await self._do("mount", self.file, self.place, mode)

    async def bind(self, target: Path) -> None:
        await self._do("bind", self.place, target)

    async def unbind(self, target: Path) -> None:
        await self._do("unbind", target)

    async def flush(self) -> None:
        """Leave a clean file system on all copies. It is read-only afterwards."""
        await self._do("flush", self.place)

    async def grow(self) -> None:
        await self._do("grow", self.file, self.place)

    async def size(self) -> int:
        """Return the bytes of its file that the file system takes."""
        async with self._running("measure", self.place) as process:
            assert process.stdout is not None
            said = b"".join([part async for part in process.stdout])
        return int(said)

    def has_new_errors(self, mount: Line) -> bool:
        """Whether ext4 has met an error since it was mounted.

        Linux 6.1 and 6.12 then refuse all writes, but do not show that in the mount's options.
        """
        loop = Path(f"/sys/dev/block/{mount.device}").readlink().name
        before = int((self.folder / diskhelper.LOCK).read_text() or 0)  # release 1.0 left it empty
        return int(Path(f"/sys/fs/ext4/{loop}/errors_count").read_text()) > before

    async def trim(self) -> None:
        await self._do("trim", self.place)

    @asynccontextmanager
    async def frozen(self) -> AsyncIterator[None]:
        """Within the block the file system is complete on the disk, and writes to it wait."""
        async with self._running("freeze", self.place) as process:
            assert process.stdout is not None
            if await process.stdout.receive_some():
                yield

    def abort(self) -> None:
        """Fail all I/O from now on, also that which waits. This itself never waits."""
        for file in (self.snapshot.file, self.file):
            try:
                syscalls.umount(str(file), MNT_FORCE | diskhelper.MNT_DETACH)
            except OSError as failure:
                if failure.errno not in (errno.EINVAL, errno.ENOENT):
                    raise

    async def remove(self) -> None:
        """Take every mount away. What was not flushed is lost, as in a power cut."""
        if not self.folder.exists():
            return
        self.abort()
        await self.snapshot.remove()
        # The binds go first: only the file system's own mount tells which they are.
        await self._do("unmount", *self.binds(await read_mounts()), self.place)
        for path in (*self.folder.glob("disk-*"), self.folder / diskhelper.LOCK):
            path.unlink(missing_ok=True)
        self.folder.rmdir()

    def file_system(self, mounts: list[Line]) -> Line | None:
        return next((one for one in mounts if one.target == str(self.place)), None)

    def binds(self, mounts: list[Line]) -> list[Path]:
        """Return the directories of volumes at which the data is shown."""
        own = self.file_system(mounts)
        same = (one for one in mounts if own and one.device == own.device and one is not own)
        return [Path(one.target) for one in same if one.target.endswith("/_data")]

    def is_open(self, mounts: list[Line]) -> bool:
        return any(one.target == str(self.file) for one in mounts)

    async def _do(self, operation: str, *arguments: Path | str) -> None:
        async with self._running(operation, *arguments):
            pass

    @asynccontextmanager
    async def _running(self, operation: str, *arguments: Path | str) -> AsyncIterator[trio.Process]:
        """A cancellation lets the process finish: e2fsck or a freeze must not be cut off."""
        python = [sys.executable, "-I", "-S", "-X", "utf8", "-c", _PROGRAM]
        process = await trio.lowlevel.open_process(
            [*python, Path(__file__).parents[3], operation, self.folder, *arguments],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            env={"PATH": PATH, "LANG": "C.UTF-8"},
            start_new_session=True,
        )
        assert process.stdin is not None
        assert process.stdout is not None
        assert process.stderr is not None
        try:
            yield process
            await process.stdin.aclose()
            said = b"".join([part async for part in process.stderr]).decode(errors="replace")
            if code := await process.wait():
                kind = DamagedFileSystem if code == diskhelper.DAMAGED else OSError
                raise kind(said.strip()[-500:] or f"{operation} was killed")
        finally:
            for stream in (process.stdin, process.stdout, process.stderr):
                await trio.aclose_forcefully(stream)
            if process.returncode is None:
                trio.lowlevel.spawn_system_task(process.wait)


async def read_mounts() -> list[Line]:
    return await trio.to_thread.run_sync(lambda: mounts_around("", read_mountinfo()))


def folder_in(run_dir: Path) -> Path:
    """Return the directory of all disks, spelled as the kernel's table does."""
    return Path(os.path.realpath(run_dir)) / FOLDER


def disks_in(run_dir: Path) -> dict[str, Disk]:
    """Return the disks that were begun and not removed, by the ids of their volumes."""
    found = {}
    for folder in folder_in(run_dir).glob("*/"):
        # Listed by name only: to look at the file would wait for the storage process.
        names = (name for name in os.listdir(folder) if name.startswith("disk-"))
        found[folder.name] = Disk(folder, max((int(name[5:]) for name in names), default=0))
    return found


async def remove_all_disks(run_dir: Path) -> None:
    """Unmount every volume, cleanly if its copies answer in time. No container may use one."""

    async def remove(disk: Disk) -> None:
        with trio.move_on_after(FLUSH_SECONDS), suppress(OSError):
            await disk.flush()
        with trio.move_on_after(FLUSH_SECONDS), suppress(OSError):
            await disk.remove()

    async with trio.open_nursery() as nursery:
        for disk in disks_in(run_dir).values():
            nursery.start_soon(remove, disk)
