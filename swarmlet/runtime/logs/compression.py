"""Compress a rotated log in a process of its own, and put the result in its place.

Stdlib only. The zygote clones a child for each file, reaps it, and only then renames: so of the
files' names one thread decides, also when the log was rotated again meanwhile. What is made is one
gzip member (RFC 1952). A reader in the middle of the file finds its place in it again by the file's
inode, which stands where gzip has a time (reader.py): files may begin with the same text.
"""

from __future__ import annotations

import os
import signal
import zlib
from contextlib import suppress

from swarmlet.runtime import syscalls
from swarmlet.runtime.cloning import close_all_but
from swarmlet.runtime.logs.jsonfile import JsonFileLog

CHUNK_BYTES = 256 * 1024
#: gzip's own default is 6; 3 costs half as much for a tenth more.
LEVEL = 3
#: Where gzip's header has four bytes for a time.
INODE_AT, INODE_MASK = 4, 0xFFFF_FFFF
#: The niceness of a child: logs may wait.
NICENESS = 10


class Compressions:
    """The files that are being compressed, by the pid of the child that does."""

    def __init__(self) -> None:
        self._running: dict[int, tuple[JsonFileLog, int]] = {}

    def start(self, log: JsonFileLog) -> None:
        """Compress the oldest plain file of *log* but the one that is written; one at a time."""
        if any(other is log for other, _ in self._running.values()):
            return  # with its end comes the next
        if not (plain := _plain_files(log)):
            return
        try:
            source = os.open(plain[-1], os.O_RDONLY | os.O_CLOEXEC)
        except OSError:
            return
        try:
            pid, pidfd = syscalls.clone3(0)
        except OSError:
            os.close(source)  # no process could be made: the file stays as it is
            return
        if pid == 0:
            _compress(source, f"{log.path}.new")
        os.close(pidfd)
        # Kept open: its inode is this file's as long as it is, also when it was rotated away.
        self._running[pid] = (log, source)

    def give_up(self, folder: str) -> None:
        """Leave the log in *folder* as it is: the daemon is about to move or remove its files."""
        for pid, (log, source) in list(self._running.items()):
            if os.path.dirname(log.path) == folder:
                os.kill(pid, signal.SIGKILL)  # not reaped yet, so the pid is still its own
                del self._running[pid]
                os.close(source)

    def finish(self, pid: int, wait_status: int) -> bool:
        """Put what *pid* has made in its place, and go on; False if that was no compression."""
        found = self._running.pop(pid, None)
        if found is None:
            return False
        log, source = found
        made = f"{log.path}.new"
        place = _place(log, os.fstat(source).st_ino) if wait_status == 0 else ""
        os.close(source)
        try:
            if place:
                os.replace(made, f"{place}.gz")
                os.unlink(place)
            else:
                os.unlink(made)  # failed, or the file was rotated away
        except FileNotFoundError:
            return True  # the container was removed
        if wait_status == 0:
            self.start(log)
        return True


def _plain_files(log: JsonFileLog) -> list[str]:
    """Return the rotated files of *log* that are not compressed, the newest first."""
    folder, name = os.path.split(log.path)
    try:
        there = set(os.listdir(folder or "."))
    except OSError:  # the container was removed
        return []
    return [f"{log.path}.{n}" for n in range(1, log.files_max) if f"{name}.{n}" in there]


def _place(log: JsonFileLog, inode: int) -> str:
    for path in _plain_files(log):
        with suppress(FileNotFoundError):  # also that of a container that is being removed
            if os.stat(path).st_ino == inode:
                return path
    return ""


def _compress(source: int, target: str) -> None:
    """Be the child: write *target*, and end. Never returns."""
    try:
        close_all_but([source])  # or no stream of any container would end before this child
        os.nice(NICENESS)
        with suppress(FileNotFoundError):
            os.unlink(target)  # the child of an earlier zygote may still write to that one
        out = os.open(target, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o640)
        write_member(source, out)
        os._exit(0)
    finally:
        os._exit(1)


def write_member(source: int, out: int) -> None:
    """Write what *source* holds to *out* as one gzip member."""
    deflate = zlib.compressobj(LEVEL, zlib.DEFLATED, 16 + zlib.MAX_WBITS)  # with gzip's header
    while chunk := os.read(source, CHUNK_BYTES):
        _write(out, deflate.compress(chunk))
    _write(out, deflate.flush())
    os.pwrite(out, (os.fstat(source).st_ino & INODE_MASK).to_bytes(4, "little"), INODE_AT)


def _write(fd: int, data: bytes) -> None:
    left = memoryview(data)
    while left:
        left = left[os.write(fd, left) :]
