"""Tells whether a volume has changed between two moments, without reading its files. Sync."""

from __future__ import annotations

import hashlib
import os
import stat
from contextlib import suppress
from pathlib import Path

from swarmlet.util.records import dataclass


@dataclass(frozen=True, slots=True)
class Contents:
    fingerprint: str  # of each file's inode, size and ctime
    size: int
    devices: int  # how many device nodes it has
    settled_size: int  # of the files that have not changed since a given moment


def survey(data: Path, settled: int = 0) -> Contents:
    """*settled* is that moment, in nanoseconds. Raises OSError."""
    total = size = devices = settled_size = 0
    waiting = [str(data)]
    while waiting:
        path = waiting.pop()
        with suppress(FileNotFoundError, NotADirectoryError):  # it may be in use
            found = os.lstat(path)
            facts = f"{path}\0{found.st_ino} {found.st_size} {found.st_ctime_ns}"
            # A sum does not depend on the order in which directories are listed.
            total += int.from_bytes(hashlib.sha256(os.fsencode(facts)).digest())
            if stat.S_ISDIR(found.st_mode):
                waiting += (f"{path}/{name}" for name in os.listdir(path))
            elif stat.S_ISREG(found.st_mode):
                size += found.st_size
                settled_size += found.st_size * (found.st_ctime_ns < settled)
            devices += stat.S_ISCHR(found.st_mode) or stat.S_ISBLK(found.st_mode)
    return Contents(f"{total % (1 << 128):032x}", size, devices, settled_size)
