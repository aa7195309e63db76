"""A volume as it was at one instant, for a backup.

Pure. Before a block of the volume changes, its old contents are saved in a sparse side file. Writes
to the snapshot go there too. The volume never suffers for it: if saving fails, the snapshot ends.
"""

from __future__ import annotations

import errno
from collections.abc import Callable

from swarmlet.storage.copy import Copy, File
from swarmlet.storage.protocol import Data


class Snapshot:
    def __init__(self, copy: Copy, side: File, read: Callable[[int, int], bytes]) -> None:
        """*read* reads the volume, and has its damaged blocks repaired."""
        self._copy, self._side, self._read = copy, side, read
        self.size = copy.size
        self.is_valid = True
        self._saved = bytearray(-(-copy.blocks // 8))  # a bit for each block
        side.resize(self.size)
        copy.before_change = self._save

    def end(self) -> None:
        if self.is_valid:
            self.is_valid = False
            self._copy.before_change = None

    def _blocks(self, offset: int, length: int) -> range:
        each = self._copy.block_bytes
        return range(offset // each, -(-min(offset + length, self.size) // each))

    def _is_saved(self, block: int) -> bool:
        return bool(self._saved[block // 8] >> block % 8 & 1)

    def _save(self, offset: int, length: int) -> None:
        copy, each = self._copy, self._copy.block_bytes
        try:
            for block in self._blocks(offset, length):
                if self._is_saved(block):
                    continue
                if not copy.is_hole(block):
                    self._side.write(block * each, copy.read(block * each, each))
                self._saved[block // 8] |= 1 << block % 8
        except OSError:
            self.end()

    def read(self, offset: int, length: int) -> bytes:
        each, end = self._copy.block_bytes, offset + length
        pieces = []
        for block in self._blocks(offset, length):
            start, stop = max(offset, block * each), min(end, (block + 1) * each)
            read = self._side.read if self._is_saved(block) else self._read
            pieces.append(read(start, stop - start))
        return b"".join(pieces)

    def write(self, offset: int, data: Data) -> None:
        self._own(offset, len(data))
        self._side.write(offset, data)

    def trim(self, offset: int, length: int) -> None:
        self._own(offset, length)
        self._side.punch(offset, length)

    def _own(self, offset: int, length: int) -> None:
        self._save(offset, length)
        if not self.is_valid:
            raise OSError(errno.EIO, "the snapshot could not save a block")

    def flush(self) -> int:
        return 0  # it does not outlive the process

    def is_flushed(self, position: int) -> bool:
        return True
