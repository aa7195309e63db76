"""Streams blobs to peers and writes image archives. The disk is read in threads."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Generator, Sequence
from contextlib import aclosing, asynccontextmanager
from functools import partial

from swarmlet.files.malloc import moving_files
from swarmlet.images.archive import Saved, rechunk, save_archive
from swarmlet.images.blobs import Blobs, holding
from swarmlet.images.errors import BlobNotFound
from swarmlet.images.reference import Digest
from swarmlet.images.transfer import BlobStream, Workers
from swarmlet.util.records import dataclass


@dataclass(frozen=True, slots=True)
class Exporter:
    blobs: Blobs
    workers: Workers

    @asynccontextmanager
    async def open_blob(self, digest: Digest, offset: int) -> AsyncIterator[BlobStream]:
        size = self.blobs.size(digest)
        if size is None:
            raise BlobNotFound(f"{digest} is not on this node")
        offset = min(offset, size)
        with holding(self.blobs, [digest]):
            blocks = self.blobs.read_blocks(digest, offset)
            async with aclosing(self._stream(blocks)) as chunks:
                pour = partial(self.blobs.pour, digest, offset)
                yield BlobStream(size, offset, chunks, pour)

    async def archive(self, images: Sequence[Saved]) -> AsyncGenerator[bytes]:
        with holding(self.blobs, [blob.digest for image in images for blob in image.content]):
            async with aclosing(self._stream(rechunk(save_archive(images, self.blobs)))) as blocks:
                async for block in blocks:
                    yield block

    async def _stream(self, blocks: Generator[bytes]) -> AsyncGenerator[bytes]:
        """Take *blocks*, which read the disk, one by one in a thread."""
        try:
            with moving_files():
                while block := await self.workers.run(partial(next, blocks, b"")):
                    yield block
        finally:
            blocks.close()
