"""Checksums by which a cache notices that its files are corrupt.

Against rot, not against anybody's will: CRC-32 is several times as fast as SHA-256 on small boards.
"""

from __future__ import annotations

import os
import zlib

#: In a directory: the sums of its other files, but of those whose names begin with a dot.
SUMS = ".sums"
PIECE_BYTES = 1 << 18


def sum_of(contents: bytes) -> str:
    return f"{zlib.crc32(contents):08x}"


def sum_of_file(path: str) -> str:
    """The same of what the file holds. Raises OSError."""
    found = 0
    with open(path, "rb", buffering=0) as file:
        while piece := file.read(PIECE_BYTES):
            found = zlib.crc32(piece, found)
    return f"{found:08x}"


def note_sums(folder: str | os.PathLike[str]) -> None:
    """Not synced: a folder that has lost them is not whole, and is made again. Raises OSError."""
    sums = _sums_in(folder)
    with open(os.path.join(folder, SUMS), "wb") as file:
        file.write(sums)


def is_whole(folder: str | os.PathLike[str]) -> bool:
    """Whether the files in *folder* can be read, and are as note_sums() found them."""
    try:
        with open(os.path.join(folder, SUMS), "rb") as file:
            return file.read() == _sums_in(folder)
    except OSError:
        return False


def _sums_in(folder: str | os.PathLike[str]) -> bytes:
    with os.scandir(folder) as entries:
        files = [entry for entry in entries if entry.is_file() and not entry.name.startswith(".")]
    return os.fsencode("".join(sorted(f"{one.name} {sum_of_file(one.path)}\n" for one in files)))
