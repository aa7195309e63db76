"""The writable layer of a container as a file: what a commit and a build's steps store.

Sync: call it in a worker thread, or in a process of its own.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Callable, Collection
from pathlib import Path
from typing import IO

from swarmlet.agent.standalone.changes import RUNTIME_PLACES, LayerOut
from swarmlet.agent.standalone.rootfs import Stored
from swarmlet.files.beside import Beside
from swarmlet.files.durable import is_disk_full
from swarmlet.images.compression import GZIP_BLOCK, Gzip, take_off
from swarmlet.images.errors import NoSpace
from swarmlet.images.files import WRITE_BYTES, start_writing
from swarmlet.images.manifest import OCI_LAYER, Descriptor
from swarmlet.images.reference import Digest

#: So much of a layer stays in the kernel's cache. Containers run on the unpacked files, and a large
#: layer would push those of all others out of the memory.
CACHED_BYTES = 64 << 20
#: The last bytes that were written are not on the disk yet.
BEHIND_BYTES = 2 * WRITE_BYTES


def write_layer(
    disk: Stored,
    file: IO[bytes],
    go_on: Callable[[], None],
    *,
    latest: int | None = None,
    left_out: Collection[str] = RUNTIME_PLACES,
) -> tuple[Descriptor, Digest]:
    """Write the layer, compressed, and return what it is and the digest of its plain bytes.

    With *latest*, in seconds since 1970, no file is newer than that. Raises what *go_on* does,
    which is called before each piece. Other threads sum and write what this one reads and packs.
    """
    plain, stored = hashlib.sha256(), _Summed(file)
    compressor, waiting = Gzip(), bytearray()

    with Beside(plain.update) as to_plain, Beside(stored.write) as to_stored:

        def give(block: bytes) -> None:
            to_plain.put(block)
            to_stored.put(compressor.compress(block))

        def write(data: bytes) -> None:
            nonlocal waiting
            go_on()
            waiting += data
            while len(waiting) >= GZIP_BLOCK:
                give(take_off(waiting, GZIP_BLOCK))

        layer = LayerOut(write, latest=latest, left_out=left_out)
        layer.add_layer(disk)
        layer.finish()
        give(bytes(waiting))
        to_stored.put(compressor.flush())
    described = Descriptor(stored.digest, stored.size, f"{OCI_LAYER}+gzip")
    return described, Digest(f"sha256:{plain.hexdigest()}")


def store_layer(
    disk: Stored,
    path: Path,
    go_on: Callable[[], None],
    *,
    latest: int | None = None,
    left_out: Collection[str] = RUNTIME_PLACES,
) -> tuple[Descriptor, Digest]:
    """As write_layer(), to the new file *path*, which is on the disk for good then.

    Raises NoSpace. What fails leaves no file.
    """
    try:
        with open(path, "xb") as file:
            os.fchmod(file.fileno(), 0o600)
            made = write_layer(disk, file, go_on, latest=latest, left_out=left_out)
            file.flush()
            os.fdatasync(file.fileno())
        return made
    except BaseException as exc:
        path.unlink(missing_ok=True)
        if is_disk_full(exc):
            raise NoSpace("the disk is full: the layer does not fit") from exc
        raise


class _Summed:
    """A file, and the digest of all that was written to it. The disk begins with it early."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        self._sum = hashlib.sha256()
        self._begun = self.size = 0

    def write(self, data: bytes) -> None:
        self._sum.update(data)
        self.size += len(data)
        self._file.write(data)
        if (waiting := self.size - self._begun) >= WRITE_BYTES:
            start_writing(self._file.fileno(), self._begun, waiting)
            self._begun = self.size
            if self.size > CACHED_BYTES + BEHIND_BYTES:
                # Those that are on the disk go, and their pages take what comes next.
                count = self.size - BEHIND_BYTES - CACHED_BYTES
                os.posix_fadvise(self._file.fileno(), CACHED_BYTES, count, os.POSIX_FADV_DONTNEED)

    @property
    def digest(self) -> Digest:
        return Digest(f"sha256:{self._sum.hexdigest()}")
