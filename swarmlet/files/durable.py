"""Files that are there whole or not at all, whatever stops the machine.

Sync: a write takes two syncs, so call it in a worker thread. The standard library alone.
"""

from __future__ import annotations

import errno
import os
from contextlib import suppress
from pathlib import Path

#: A sector that is worn out, and what file systems say of an inode or an entry that is wrong.
_DAMAGE = (errno.EIO, errno.EBADMSG, errno.EUCLEAN, errno.EISDIR, errno.ENOTDIR)


def is_damage(failure: OSError) -> bool:
    """Whether a read failed for the file itself, not for a lack of memory or descriptors."""
    return failure.errno in _DAMAGE


def is_disk_full(failure: BaseException) -> bool:
    """Whether a write failed for lack of room, on the disk or in a quota."""
    return isinstance(failure, OSError) and failure.errno in (errno.ENOSPC, errno.EDQUOT)


def write_atomically(path: Path, contents: bytes, *, sync: bool = True) -> None:
    """Make *path* hold *contents*, mode 0600: after a power cut it is the old file or the new one.

    Without *sync* it survives the end of this process only: a power cut may leave it empty.

    Raises:
        OSError: the old file is untouched.
    """
    temporary = path.with_name(f".{path.name}.new")  # one name: a crash leaves at most one
    try:
        fd = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
        try:
            view = memoryview(contents)
            while view:
                view = view[os.write(fd, view) :]
            if sync:
                os.fsync(fd)
        finally:
            os.close(fd)
        os.replace(temporary, path)
    except OSError:
        with suppress(OSError):
            os.unlink(temporary)
        raise
    if sync:
        sync_folder(path.parent)


def sync_folder(folder: Path) -> None:
    """Make the names in *folder* durable: a rename is not before its directory is (fsync(2))."""
    _sync(folder, os.O_DIRECTORY)


def sync_file(path: Path) -> None:
    """Make durable what was written to the file without a sync."""
    _sync(path, 0)


def _sync(path: Path, flags: int) -> None:
    fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC | flags)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)
