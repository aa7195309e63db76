"""Blobs that clients send to this node's registry: in one piece, or in several, with breaks.

Trio. An upload that broke off waits for an hour; a restart of the daemon ends it.
"""

from __future__ import annotations

import math
import secrets
from collections.abc import AsyncIterator
from contextlib import aclosing
from dataclasses import dataclass, field
from functools import partial

import trio

from swarmlet.images.blobs import Blobs, BlobWriter
from swarmlet.images.errors import BlobNotFound, DigestMismatch, ImageError
from swarmlet.images.reference import Digest
from swarmlet.images.transfer import Workers, in_blocks

#: Uploads that are open at a time, and seconds for which one waits for its next piece.
UPLOADS_MAX = 100
IDLE_MAX = 3600.0
#: Seconds between two uploads of one push, and for a whole push.
PAUSE_MAX, PUSH_MAX = 60.0, 24 * 3600.0


class UploadNotFound(BlobNotFound):
    """It was never begun, or was given up."""


class OutOfOrder(ImageError):
    """A piece does not begin where the one before it ended."""


@dataclass(slots=True)
class Upload:
    id: str
    writer: BlobWriter
    seen_at: float = 0.0
    turn: trio.Lock = field(default_factory=trio.Lock)

    @property
    def offset(self) -> int:
        """The bytes that are here."""
        return self.writer.offset


class Uploads:
    def __init__(self, blobs: Blobs, workers: Workers) -> None:
        self._blobs = blobs
        self._workers = workers
        self._open: dict[str, Upload] = {}
        self._busy_since = self._ended_at = -math.inf

    def busy_seconds(self) -> float:
        """How long a push may have been going on, whose blobs still wait for their manifest."""
        now = trio.current_time()
        is_busy = self._open or now - self._ended_at < PAUSE_MAX
        return min(now - self._busy_since, PUSH_MAX) if is_busy else 0.0

    async def begin(self) -> Upload:
        """Raises NoSpace, ImageError: there are too many."""
        self.cancel_idle()
        if len(self._open) >= UPLOADS_MAX:
            raise ImageError(f"{UPLOADS_MAX} uploads are open; try again when some have ended")
        writer = await self._workers.run(self._blobs.write)
        upload = Upload(secrets.token_hex(16), writer, trio.current_time())
        self._busy_since = upload.seen_at - self.busy_seconds()
        self._open[upload.id] = upload
        return upload

    def find(self, id_: str) -> Upload:
        """Raises UploadNotFound."""
        try:
            return self._open[id_]
        except KeyError:
            raise UploadNotFound("there is no such upload (any more): begin it again") from None

    async def append(
        self, upload: Upload, chunks: AsyncIterator[bytes], start: int | None = None
    ) -> None:
        """Add what comes, which begins at *start* of the blob if the client says so.

        When it breaks off, what came stays.

        Raises:
            OutOfOrder: Another piece is wanted next.
            NoSpace, DigestMismatch, UploadNotFound: The upload has ended.
        """
        async with upload.turn, aclosing(in_blocks(chunks)) as blocks:
            if start not in (None, upload.offset):
                raise OutOfOrder(f"the upload goes on at byte {upload.offset}, not {start}")
            upload.seen_at = trio.current_time()
            async for block in blocks:
                try:
                    await self._workers.run(partial(self._write, upload, block))
                except ImageError:
                    self.cancel(upload.id)
                    raise
                except ValueError:  # its file is closed if another request has ended it
                    self.find(upload.id)
                    raise
                upload.seen_at = trio.current_time()

    def _write(self, upload: Upload, block: bytes) -> None:
        self._blobs.check_space(len(block))
        upload.writer.write(block)

    async def finish(self, upload: Upload, digest: Digest) -> None:
        """Give the blob its name. Raises DigestMismatch: these are other bytes, and gone."""
        async with upload.turn:
            self.find(upload.id)
            try:
                if upload.writer.digest != digest:
                    raise DigestMismatch(f"{digest} was announced, {upload.writer.digest} came")
                await self._workers.run(upload.writer.commit)
                self._ended_at = trio.current_time()
            finally:
                self.cancel(upload.id)

    def cancel_idle(self) -> None:
        """Give up those that have waited too long for their next piece."""
        for old in list(self._open.values()):
            if old.seen_at < trio.current_time() - IDLE_MAX and not old.turn.locked():
                self.cancel(old.id)

    def cancel(self, id_: str) -> None:
        """Forget an upload, and what came of it unless it got its name."""
        upload = self._open.pop(id_, None)
        if upload is not None:
            upload.writer.close()
