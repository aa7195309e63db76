"""Reads and writes a small file that a daemon leaves for the next one, which can do without it.

Nothing is forced to the disk, and a file that is missing or damaged is not an error.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from swarmlet.files.durable import write_atomically
from swarmlet.util.codec import BadMessage, pack, unpack_untrusted


def leave_note(path: Path, record: object | None) -> None:
    """With None, or if it cannot be written, no older note stays there."""
    if record is not None:
        with suppress(OSError):  # its directory is gone, or there is no room
            write_atomically(path, pack(record), sync=False)
            return
    with suppress(OSError):
        path.unlink()


def read_note[R](path: Path, cls: type[R]) -> R | None:
    with suppress(OSError, BadMessage):
        return unpack_untrusted(cls, path.read_bytes())
    return None
