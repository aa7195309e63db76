"""A blob that is read while it comes, so that its layer is unpacked when the last byte is here.

Sync: call it in a worker thread.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import BinaryIO

from swarmlet.images.blobs import BLOCK_BYTES, Blobs
from swarmlet.images.errors import DigestMismatch
from swarmlet.images.files import open_pipe
from swarmlet.images.reference import Digest

#: Seconds between two looks at whether more has come.
LOOK_EVERY = 0.05


class Following:
    """The bytes of a blob that another thread writes. Nothing has verified them yet."""

    def __init__(
        self,
        blobs: Blobs,
        digest: Digest,
        ended: Callable[[], bool],
        pulse: Callable[[], None],
    ) -> None:
        """*ended* tells that nothing more comes. *pulse* is called while it waits, and may raise to
        give up."""
        self._blobs = blobs
        self._digest = digest
        self._ended = ended
        self._pulse = pulse
        self._file: BinaryIO | None = None

    def __enter__(self) -> Following:
        return self

    def __exit__(self, *_: object) -> None:
        if self._file is not None:
            self._file.close()

    def read(self, count: int, /) -> bytes:
        """Return up to *count* bytes, b"" at the end: too early if the blob came to nothing."""
        while True:
            is_last = self._blobs.size(self._digest) is not None or self._ended()
            if self._file is None:
                self._file = self._blobs.open_coming(self._digest)
            data = self._file.read(count) if self._file is not None else b""
            if data or is_last:
                return data
            self._pulse()
            time.sleep(LOOK_EVERY)  # noqa: TID251 (in a worker thread)


class Pipe:
    """A blob of *size* bytes from the thread that receives it to one that reads it, past the disk.

    Neither waits for ever: whoever ends closes its side, and so the other one ends too.
    """

    def __init__(self, size: int) -> None:
        out, into = open_pipe(BLOCK_BYTES)
        self.out = open(out, "rb", buffering=0)  # noqa: SIM115
        self.into = open(into, "wb", buffering=0)  # noqa: SIM115
        self._size = size
        self.offset = 0

    def write(self, data: bytes | memoryview) -> None:
        self.offset += len(data)
        if self.offset > self._size:
            raise DigestMismatch(f"a blob is longer than {self._size} bytes")
        view = memoryview(data)
        while view:
            view = view[self.into.write(view) :]

    def close(self) -> None:
        self.out.close()
        self.into.close()
