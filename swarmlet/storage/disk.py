"""The real files of a copy, and the room that is promised to them.

A copy is sparse, and gives trimmed space back to the host. So its room is reserved by accounting: a
copy is created or grown only if the disk could hold all copies on it in full. Other programs can
still fill the disk. A write then fails cleanly, and is repeated when there is room.
"""

from __future__ import annotations

import ctypes
import errno
import os
import threading
from contextlib import ExitStack, suppress
from pathlib import Path

from swarmlet.files.durable import sync_folder
from swarmlet.storage.copy import Copy
from swarmlet.storage.protocol import Data

#: Writeback starts after so many bytes, which keeps dirty pages few and flushes short.
WRITEBACK_BYTES = 2 << 20
#: The file system on the volume caches the same data, so ours is dropped after so many bytes.
CACHED_BYTES_MAX = 32 << 20
#: After a small write into a hole, zeros are written up to a multiple of this. Otherwise each flush
#: of a growing log would allocate, and wait for the host's journal too.
FILL_BYTES = 256 << 10
FILLED_MAX = 4096

_NO_MORE_DATA = 1 << 63
_PUNCH_HOLE = 3  # FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE
_WAIT_THEN_WRITE = 3  # SYNC_FILE_RANGE_WAIT_BEFORE | SYNC_FILE_RANGE_WRITE

_libc = ctypes.CDLL(None, use_errno=True)
_fallocate = getattr(_libc, "fallocate64", None) or _libc.fallocate
_fallocate.argtypes = (ctypes.c_int, ctypes.c_int, ctypes.c_int64, ctypes.c_int64)
_libc.sync_file_range.argtypes = (ctypes.c_int, ctypes.c_int64, ctypes.c_int64, ctypes.c_uint)


class LostWrites(OSError):
    """Writeback failed, so writes that had succeeded may be gone. The kernel says so only once."""


class PlainFile:
    """See copy.File."""

    def __init__(self, fd: int) -> None:
        self.fd = fd

    def close(self) -> None:
        with suppress(OSError):
            os.close(self.fd)

    def size(self) -> int:
        return os.fstat(self.fd).st_size

    def resize(self, size: int) -> None:
        os.ftruncate(self.fd, size)

    def read(self, offset: int, length: int) -> bytes:
        data = os.pread(self.fd, length, offset)
        # A read stops short before a bad sector, and only the next one fails.
        while len(data) < length and (more := os.pread(self.fd, 1, offset + len(data))):
            data += more + os.pread(self.fd, length - len(data) - 1, offset + len(data) + 1)
        return data

    def write(self, offset: int, data: Data) -> None:
        done = os.pwrite(self.fd, data, offset)
        while done < len(data):
            done += os.pwrite(self.fd, memoryview(data)[done:], offset + done)

    def punch(self, offset: int, length: int) -> None:
        if not _fallocate(self.fd, _PUNCH_HOLE, offset, length):
            return
        if (code := ctypes.get_errno()) != errno.EOPNOTSUPP:
            raise OSError(code, os.strerror(code))
        end = offset + length
        while (offset := self.next_data(offset)) < end:
            self.write(offset, bytes(min(FILL_BYTES, end - offset)))
            offset += FILL_BYTES

    def sync(self) -> None:
        try:
            os.fdatasync(self.fd)
        except OSError as exc:
            raise LostWrites(exc.errno, exc.strerror) from exc

    def next_data(self, offset: int) -> int:
        try:
            return os.lseek(self.fd, offset, os.SEEK_DATA)
        except OSError as exc:
            if exc.errno != errno.ENXIO:
                raise
            return _NO_MORE_DATA


class DataFile(PlainFile):
    """A file with much traffic, which keeps little of it in the page cache."""

    def __init__(self, fd: int) -> None:
        super().__init__(fd)
        self._size = self.size()
        self._dirty = self._cached = 0
        self._filled: set[int] = set()

    def resize(self, size: int) -> None:
        super().resize(size)
        self._size = size

    def read(self, offset: int, length: int) -> bytes:
        self._cached += length
        if self._cached > CACHED_BYTES_MAX:
            self.drop_cache()
        return super().read(offset, length)

    def write(self, offset: int, data: Data) -> None:
        length = len(data)
        super().write(offset, data)
        end = offset + length
        if length < FILL_BYTES // 2 and end % FILL_BYTES and end // FILL_BYTES not in self._filled:
            self._fill(end)
        self._cached += length
        self._dirty += length
        if self._dirty >= WRITEBACK_BYTES:
            self._dirty = 0
            if _libc.sync_file_range(self.fd, 0, 0, _WAIT_THEN_WRITE):
                raise LostWrites(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
            if self._cached > CACHED_BYTES_MAX:
                self.drop_cache()

    def _fill(self, start: int) -> None:
        if len(self._filled) >= FILLED_MAX:
            self._filled.clear()
        self._filled.add(start // FILL_BYTES)
        end = min(start - start % FILL_BYTES + FILL_BYTES, self._size, self.next_data(start))
        if end > start:
            super().write(start, bytes(end - start))

    def punch(self, offset: int, length: int) -> None:
        self._filled.clear()
        super().punch(offset, length)

    def sync(self) -> None:
        super().sync()
        self._dirty = 0
        if self._cached > CACHED_BYTES_MAX:
            self.drop_cache()

    def drop_cache(self) -> None:
        self._cached = 0
        os.posix_fadvise(self.fd, 0, 0, os.POSIX_FADV_DONTNEED)


class Reservations:
    """The sizes that the open copies of this process may reach. Any thread may call it."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._sizes: dict[int, int] = {}  # by the descriptor of the data file

    def note(self, fd: int, size: int) -> None:
        with self._lock:
            self._sizes[fd] = size

    def release(self, fd: int) -> None:
        with self._lock:
            del self._sizes[fd]

    def reserve(self, fd: int, size: int) -> None:
        """Raises OSError."""
        with self._lock:
            device, needed = os.fstat(fd).st_dev, 0
            for other, its_size in (self._sizes | {fd: size}).items():
                if (found := os.fstat(other)).st_dev == device:
                    needed += max(0, its_size - found.st_blocks * 512)
            if needed > (free := free_bytes(fd)):
                text = (
                    f"the disk has {free >> 20} MiB free, and its volumes need {needed >> 20} MiB"
                )
                raise OSError(errno.ENOSPC, text)
            self._sizes[fd] = size


def free_bytes(path: int | Path) -> int:
    found = os.statvfs(path)
    return found.f_bavail * found.f_frsize


class CopyOnDisk:
    """Opens the copy in *directory*, or creates an empty one. Raises OSError."""

    def __init__(self, volume: str, directory: Path, reservations: Reservations) -> None:
        self._directory = directory
        missing = [one for one in (directory, *directory.parents) if not one.exists()]
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        with ExitStack() as stack:

            def opened[F: PlainFile](cls: type[F], name: str) -> F:
                file = cls(os.open(directory / name, os.O_RDWR | os.O_CREAT, 0o600))
                stack.callback(file.close)
                return file

            self._data = data = opened(DataFile, "data")
            state, checksums = opened(PlainFile, "state"), opened(PlainFile, "checksums")
            for one in {directory, directory.parent, *(made.parent for made in missing)}:
                sync_folder(one)
            data.drop_cache()  # after failed writeback, it shows data that the disk lacks
            reservations.note(data.fd, data.size())
            stack.callback(reservations.release, data.fd)
            self.copy = Copy(
                volume, data, state, checksums, lambda size: reservations.reserve(data.fd, size)
            )
            self.close = stack.pop_all().close

    def allocated(self) -> int:
        return os.fstat(self._data.fd).st_blocks * 512

    def side_file(self) -> PlainFile:
        """Return a new file on the same disk, which disappears when it is closed."""
        path = self._directory / "snapshot"
        file = PlainFile(os.open(path, os.O_RDWR | os.O_CREAT | os.O_TRUNC, 0o600))
        path.unlink()
        return file
