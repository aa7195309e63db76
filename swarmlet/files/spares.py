"""Files that hold room, so that a small file can still be replaced on a full disk.

A spare is written in place and renamed. Removing one to make room would not do: whatever has filled
the disk may take that room first.
"""

from __future__ import annotations

import os
import threading
from contextlib import suppress
from pathlib import Path

from swarmlet.files.durable import is_disk_full, sync_folder, write_atomically

COUNT, BYTES = 8, 16 * 1024


class Spares:
    """Those in *folder*, for files of its file system. Any thread may call."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._paths = [folder / str(number) for number in range(COUNT)]
        self._lock = threading.Lock()

    def refill(self) -> None:
        """Make those that are missing, as far as there is room."""
        with self._lock, suppress(OSError):
            self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            for path in self._paths:
                if _size_of(path) < BYTES:
                    path.touch(0o600)
                    with path.open("r+b") as file:
                        os.posix_fallocate(file.fileno(), 0, BYTES)

    def write(self, path: Path, contents: bytes, *, sync: bool = True) -> None:
        """As write_atomically(). A full disk is an error only if no spare is left that fits."""
        try:
            write_atomically(path, contents, sync=sync)
        except OSError as exc:
            if not (is_disk_full(exc) and self._spend(path, contents)):
                raise
        finally:
            self.refill()

    def _spend(self, path: Path, contents: bytes) -> bool:
        with self._lock, suppress(OSError):
            spare = max(self._paths, key=_size_of)
            if _size_of(spare) < len(contents):
                return False
            with spare.open("r+b") as file:
                file.write(contents)
                file.truncate()
                os.fsync(file.fileno())
            spare.replace(path)
            sync_folder(path.parent)
            sync_folder(self._folder)  # else a power cut might leave *path* a spare as well
            return True
        return False


def _size_of(path: Path) -> int:
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return -1
