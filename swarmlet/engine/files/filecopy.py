"""From one open file to another: for a new volume, and for a build's COPY. Sync."""

from __future__ import annotations

import errno
import os
from collections.abc import Callable, Iterator

from swarmlet.images.extract import keeps_xattr

COPY_BYTES = 1 << 20
#: The unit of st_blocks.
BLOCK_BYTES = 512


def copy_content(
    reader: int, writer: int, found: os.stat_result, go_on: Callable[[], None] = lambda: None
) -> None:
    """Fill the empty file *writer*. *found* describes *reader*, whose holes stay holes.

    Raises OSError, and what *go_on* does, which is called after each piece.
    """

    def copy(start: int, end: int) -> None:
        while start < end and (
            sent := os.sendfile(writer, reader, start, min(end - start, COPY_BYTES))
        ):
            start += sent
            go_on()

    if found.st_blocks * BLOCK_BYTES >= found.st_size:
        copy(0, found.st_size)
        return
    for start, end in _between_holes(reader):
        os.lseek(writer, start, os.SEEK_SET)
        copy(start, end)
    os.ftruncate(writer, found.st_size)


def _between_holes(file: int) -> Iterator[tuple[int, int]]:
    end = 0
    try:
        while True:
            start = os.lseek(file, end, os.SEEK_DATA)
            end = os.lseek(file, start, os.SEEK_HOLE)
            yield start, end
    except OSError as failure:
        if failure.errno != errno.ENXIO:  # no more data
            raise


def copy_xattrs(source: int, target: int) -> None:
    """Copy those that an image may have, if the file system of *target* knows such attributes.

    Call it after a change of owner, which takes file capabilities away. Raises OSError.
    """
    for key in filter(keeps_xattr, os.listxattr(source)):
        try:
            os.setxattr(target, key, os.getxattr(source, key))
        except OSError as failure:
            if failure.errno != errno.EOPNOTSUPP:
                raise
