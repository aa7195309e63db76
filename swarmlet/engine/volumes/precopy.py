"""Sends a volume in two archives, so that its writers have to stop only for the second. Sync.

A file is at rest if its ctime is older than a given moment. It cannot change without getting a new
ctime (backup.py), so its inode and ctime identify its content.

    first     the content of each file at rest, under a name made of those two; writers may run
    second    the whole tree as usual, but a file that is still at rest has only that name

The receiver keeps the first in a volume of its own, and links those files into the second.
"""

from __future__ import annotations

import os
import tarfile
from pathlib import Path

from swarmlet.engine.files.rootfs import Folder, look
from swarmlet.engine.files.tarout import SENT_BEFORE, TarOut, volume_keeps_xattr
from swarmlet.engine.files.tarpipes import PIPE_BYTES, add_volume
from swarmlet.engine.volumes.backup import in_memory
from swarmlet.files.tarheaders import encode_head
from swarmlet.images.files import sync_file_system
from swarmlet.util.records import dataclass


def write_part(view: Folder, settled: int, is_first: bool, pipe: int) -> None:
    """*settled* is that moment in nanoseconds, the same for both. Raises Invalid, OSError."""
    if is_first:
        sync_file_system(Path(view.path))  # then a write through mmap changes the ctime, too
    with open(pipe, "wb", PIPE_BYTES, closefd=False) as file:
        out = (_First if is_first else _Second)(
            file.write,
            complete=True,
            comes_back=True,
            keeps=volume_keeps_xattr,
            settled=settled,
            without_ctime=in_memory(),
        )
        look(view, lambda root: add_volume(out, root))


@dataclass(slots=True, kw_only=True)
class _Part(TarOut):
    settled: int
    without_ctime: frozenset[int]
    _is_at_rest: bool = False  # the file whose header was written last

    def _name_at_rest(self, entry: tarfile.TarInfo, file: int | str) -> str:
        self._is_at_rest = False
        if not entry.isreg() or not entry.size:
            return ""
        found = os.fstat(int(file))
        if found.st_ctime_ns >= self.settled or found.st_dev in self.without_ctime:
            return ""
        self._is_at_rest = True
        return f"{found.st_dev}-{found.st_ino}-{found.st_ctime_ns}-{entry.size}"


class _First(_Part):
    def _head(self, entry: tarfile.TarInfo, file: int | str = -1) -> None:
        if name := self._name_at_rest(entry, file):
            content = tarfile.TarInfo(name)
            content.size, content.mode = entry.size, 0o600
            self.write(encode_head(content))

    def _copy(self, file: int, size: int) -> None:
        if self._is_at_rest:
            TarOut._copy(self, file, size)


class _Second(_Part):
    def _head(self, entry: tarfile.TarInfo, file: int | str = -1) -> None:
        if name := self._name_at_rest(entry, file):
            entry.size, entry.pax_headers = 0, {f"SCHILY.xattr.{SENT_BEFORE}": name}
        TarOut._head(self, entry, file)

    def _copy(self, file: int, size: int) -> None:
        if not self._is_at_rest:
            TarOut._copy(self, file, size)
