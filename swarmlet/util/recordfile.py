"""Reads and writes a record in a file of its own, so that it survives a power cut.

Sync: call it in a worker thread. A file is magic, version and the record (swarmlet.util.codec).
Only the daemon's user can read it: an environment may hold passwords.
"""

from __future__ import annotations

from pathlib import Path

from swarmlet.files.durable import is_damage, write_atomically
from swarmlet.files.spares import Spares
from swarmlet.files.trees import remove_all
from swarmlet.util.codec import BadMessage, pack, unpack_untrusted

MAGIC = b"SWLL"
VERSION = 1
_HEAD = MAGIC + bytes([VERSION])


class DamagedRecord(ValueError):
    """A file is there and cannot be read; the text says what to do."""


def write_record(
    path: Path, record: object, *, sync: bool = True, spares: Spares | None = None
) -> None:
    """Leave *record* at *path*, on the disk for good when this returns. Raises OSError.

    Without *sync* a power cut may take it back: for what would not survive one anyway.
    """
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    contents = _HEAD + pack(record)
    write = spares.write if spares else write_atomically
    try:
        write(path, contents, sync=sync)
    except IsADirectoryError:  # damage, which is written over as any other
        remove_all(path)
        write(path, contents, sync=sync)


def read_record[R](path: Path, cls: type[R]) -> R | None:
    """Return the record at *path*; None if there is none.

    Raises:
        DamagedRecord: it is not ours, not whole, or the disk cannot read it.
    """
    try:
        data = path.read_bytes()
    except FileNotFoundError:
        return None
    except OSError as exc:
        if not is_damage(exc):
            raise
        text = f"{path} cannot be read ({exc.strerror}): put a copy back, or remove it"
        raise DamagedRecord(text) from exc
    if not data.startswith(MAGIC):
        raise DamagedRecord(f"{path} is not a record of swarmlet's: put a copy back, or remove it")
    if not data.startswith(_HEAD):
        raise DamagedRecord(
            f"{path} has format {data[len(MAGIC) : len(_HEAD)].hex()}, this release reads "
            f"{VERSION:02x}: start the newer release again"
        )
    try:
        return unpack_untrusted(cls, data[len(_HEAD) :])
    except BadMessage as exc:
        raise DamagedRecord(f"{path} is damaged ({exc}): put a copy back, or remove it") from exc
