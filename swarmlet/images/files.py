"""Other calls of the file system and the kernel. Sync: call it in a worker thread."""

from __future__ import annotations

import ctypes
import fcntl
import os
from contextlib import suppress
from pathlib import Path

_libc = ctypes.CDLL(None, use_errno=True)
#: linux/fs.h
SYNC_FILE_RANGE_WRITE = 2
#: Bytes of a large file after which start_writing() is worth a call.
WRITE_BYTES = 8 * 1024 * 1024


def open_pipe(size: int) -> tuple[int, int]:
    """Return the ends of a pipe for *size* bytes, as os.pipe() does. It waits for no disk."""
    reader, writer = os.pipe()
    with suppress(OSError):  # the usual 64 KiB only cost more switches between the two sides
        fcntl.fcntl(writer, fcntl.F_SETPIPE_SZ, size)
    return reader, writer


def sync_file_system(path: Path) -> None:
    """Make all that was written to the file system of *path* durable (syncfs(2)).

    One call for a tree of ten thousand files, where an fsync for each would rewrite the journal
    ten thousand times.
    """
    handle = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        if _libc.syncfs(handle) != 0:
            number = ctypes.get_errno()
            raise OSError(number, os.strerror(number), str(path))
    finally:
        os.close(handle)


def start_writing(file: int, offset: int, count: int) -> None:
    """Have the kernel begin to write a part of *file* to the disk; do not wait for it.

    Left alone it keeps half a gigabyte in memory, and the sync at the end waits for all of it. No
    promise comes of it, so an error, as of a file system that cannot do it, means nothing.
    """
    _libc.sync_file_range(
        file, ctypes.c_int64(offset), ctypes.c_int64(count), SYNC_FILE_RANGE_WRITE
    )
