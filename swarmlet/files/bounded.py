"""Reads a file that a user names, up to a limit: it may be a disk image, or never end."""

from __future__ import annotations

import errno

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import IO

#: Compose files, manifests, env files and the like. The largest Helm charts render about 10 MB.
TEXT_BYTES_MAX = 16 << 20


def read_stream(file: IO[bytes], limit: int = TEXT_BYTES_MAX) -> bytes:
    """Return all of the buffered *file*. Raises OSError, also if it has more than *limit* bytes."""
    data = file.read(limit + 1)
    if len(data) > limit:
        size = f"{limit >> 10:,} KiB" if limit % (1 << 20) else f"{limit >> 20} MiB"
        raise OSError(errno.EFBIG, f"is larger than the limit of {size}")
    return data


def read_file(path: str, limit: int = TEXT_BYTES_MAX) -> bytes:
    """As read_stream(), for the file at *path*."""
    with open(path, "rb") as file:
        return read_stream(file, limit)
