"""A limit of what lies in directories, by the project quota of their file system (quotactl_fd(2)).

ext4 and xfs have it where they are mounted with `prjquota`. All directories of one limit belong to
one project, which whatever is made in them inherits; overlayfs renames from one to the other, which
the kernel allows within a project only.

Sync: call it in a worker thread.
"""

from __future__ import annotations

import errno
import fcntl
import os
import struct
from collections.abc import Sequence
lazy import zlib  # few containers have a limit

from swarmlet.runtime import syscalls

# <linux/fs.h>: struct fsxattr is five numbers (xflags, -, -, projid, -) and padding.
FS_IOC_FSGETXATTR, FS_IOC_FSSETXATTR = 0x801C581F, 0x401C5820
FS_XFLAG_PROJINHERIT = 0x200
_XATTR = struct.Struct("=5I8x")
_PROJECT = 3
# <linux/quota.h>: struct if_dqblk, of which the first is a limit in KiB, the sixth files there are.
Q_GETQUOTA, Q_SETQUOTA, PRJQUOTA = 0x800007, 0x800008, 2
QIF_BLIMITS = 1
_BLOCK = struct.Struct("=8QI4x")
_FILES = 5
#: Projects of ours begin here: administrators count theirs from 1.
PROJECT_MIN, PROJECT_BITS = 1 << 30, 29
PROBES_MAX = 1000
#: What a file system without project quota answers.
MISSING = {errno.ENOTTY, errno.EOPNOTSUPP, errno.ESRCH, errno.ENOSYS, errno.EINVAL}


def limit(folders: Sequence[str], size_bytes: int) -> None:
    """Let *folders*, which are on one file system, hold *size_bytes* together at most.

    Done again it keeps their project, and sets the limit again. Raises OSError.
    """
    opened = [os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC) for path in folders]
    try:
        project = _attributes(opened[0])[_PROJECT] or _free_project(opened[0], folders[0])
        for fd in opened:
            attributes = _attributes(fd)
            attributes[0] |= FS_XFLAG_PROJINHERIT
            attributes[_PROJECT] = project
            fcntl.ioctl(fd, FS_IOC_FSSETXATTR, _XATTR.pack(*attributes))
        kib = max(1, size_bytes >> 10)
        _quotactl(opened[0], Q_SETQUOTA, project, (kib, kib, 0, 0, 0, 0, 0, 0, QIF_BLIMITS))
    except OSError as failure:
        if failure.errno not in MISSING:
            raise
        text = "the file system has no project quota"
        raise OSError(errno.EOPNOTSUPP, text, folders[0]) from None
    finally:
        for fd in opened:
            os.close(fd)


def is_missing(folder: str) -> bool:
    """Whether the file system of *folder*, be that there or not, surely has no project quota."""
    try:
        fd = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    except FileNotFoundError:
        return is_missing(os.path.dirname(os.path.abspath(folder)))
    except OSError:
        return False
    try:
        _files_of(fd, PROJECT_MIN)
    except OSError as failure:
        return failure.errno in MISSING
    finally:
        os.close(fd)
    return False


def lift(folder: str) -> None:
    """Forget the limit of the project that *folder* belongs to, if it is one of ours."""
    try:
        fd = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    except FileNotFoundError:
        return
    try:
        project = _attributes(fd)[_PROJECT]
        if project >= PROJECT_MIN:
            _quotactl(fd, Q_SETQUOTA, project, (0, 0, 0, 0, 0, 0, 0, 0, QIF_BLIMITS))
    except OSError as failure:
        if failure.errno not in MISSING:
            raise
    finally:
        os.close(fd)


def _free_project(fd: int, path: str) -> int:
    """Return a project without files, searched from a hash of *path* on: no list need be kept."""
    first = zlib.crc32(path.encode()) >> (32 - PROJECT_BITS)
    for step in range(PROBES_MAX):
        project = PROJECT_MIN + (first + step) % (1 << PROJECT_BITS)
        if not _files_of(fd, project):
            return project
    raise OSError(errno.ENOSPC, "no project id is free", path)


def _files_of(fd: int, project: int) -> int:
    try:
        return _quotactl(fd, Q_GETQUOTA, project)[_FILES]
    except FileNotFoundError:  # xfs says so of a project that was never used
        return 0


def _attributes(fd: int) -> list[int]:
    return list(_XATTR.unpack(fcntl.ioctl(fd, FS_IOC_FSGETXATTR, bytes(_XATTR.size))))


def _quotactl(
    fd: int, command: int, project: int, block: Sequence[int] = (0,) * 9
) -> tuple[int, ...]:
    answer = syscalls.quotactl(fd, command << 8 | PRJQUOTA, project, _BLOCK.pack(*block))
    return _BLOCK.unpack(answer)
