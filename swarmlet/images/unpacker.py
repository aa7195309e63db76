"""Unpacks an image's layers when a container needs them, and syncs them in the background.

Trio. Two containers that need one layer wait for one unpacking. While run() runs, unpack() returns
before the disk has everything, so that a container's first start does not wait for an SD card.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import trio

from swarmlet.images.blobs import Blobs, Following, holding
from swarmlet.images.catalog import ImageRecord
from swarmlet.images.errors import BadLayer, BlobNotFound, DigestMismatch, ImageError
from swarmlet.images.layers import Layers
from swarmlet.images.reference import Digest
from swarmlet.images.transfer import BlobSource, Fetcher, Workers
from swarmlet.images.unpack import Readable
from swarmlet.util.waiting import Turns

logger = logging.getLogger(__name__)

#: Seconds after an unpacking until the disk is asked to settle it: several layers at once, and the
#: container that waits for them is up by then.
SETTLE_DELAY = 5.0
#: The same after the disk has failed to, as a full one does.
SETTLE_AGAIN = 300.0
#: Seconds that settling may take when the daemon stops.
SETTLE_GRACE = 10.0


class Unpacker:
    def __init__(self, blobs: Blobs, layers: Layers, workers: Workers, fetcher: Fetcher) -> None:
        self._fetcher = fetcher
        self._blobs = blobs
        self._layers = layers
        self._workers = workers
        self._turns = Turns()
        self._held: Counter[Digest] = Counter()
        self._unsettled: trio.Event | None = None

    @property
    def held_chains(self) -> set[Digest]:
        """Layers that are being unpacked, or lie below one that is."""
        return set(self._held)

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Until cancelled make durable what gets unpacked."""
        self._unsettled = trio.Event()
        pause = SETTLE_DELAY
        task_status.started()
        try:
            while True:
                if self._layers.is_settled:
                    await self._unsettled.wait()
                self._unsettled = trio.Event()
                await trio.sleep(pause)
                pause = SETTLE_DELAY if await self._settle() else SETTLE_AGAIN
        finally:
            self._unsettled = None
            with trio.move_on_after(SETTLE_GRACE, shield=True):
                await self._settle()

    async def _settle(self) -> bool:
        """Make durable what was unpacked; False if the disk refuses, which is worth a retry."""
        try:
            await trio.to_thread.run_sync(self._layers.settle, abandon_on_cancel=True)
        except Exception as exc:
            logger.warning("image layers not checked reason=%r", exc)
            return False
        return True

    async def follow(self, image: ImageRecord, ended: Callable[[], bool]) -> None:
        """Unpack the layers of *image* while they come, until they have *ended* to. What fails here
        is left to unpack(), which tells what is wrong."""
        if self._workers.can_follow:
            try:
                await self.unpack(image, ended)
            except (ImageError, OSError) as error:
                logger.info("image layers not followed digest=%s reason=%s", image.digest, error)

    async def bypass(self, kept: ExitStack, image: ImageRecord, sources: list[BlobSource]) -> bool:
        """Unpack *image* straight from *sources*, and keep its layers until *kept* ends.

        False if that has failed. It cannot go on in the middle, so on a bad link the blobs have to
        be stored after all; and what else is wrong is told when they are unpacked.

        Raises:
            BlobNotFound: No source has a layer, or has it yet.
        """
        if any(self._blobs.partial_size(blob.digest) for blob in image.manifest.layers):
            return False
        kept.enter_context(self._holding(image.chain))
        left = [*sources]  # it loses those that fail
        try:
            await self.unpack(image, sources=left)
        except (ImageError, OSError) as error:
            if isinstance(error, BlobNotFound) and left == sources:
                raise
            logger.info("image kept whole digest=%s reason=%s", image.digest, error)
            return False
        return True

    async def unpack(
        self,
        image: ImageRecord,
        ended: Callable[[], bool] | None = None,
        sources: list[BlobSource] | None = None,
    ) -> tuple[Path, ...]:
        """Have every layer of *image* unpacked; return the lower directories, topmost first.

        With *ended* its blobs may be on their way until that is true. With *sources* those that
        are not here are read from there, and not stored.
        """
        blobs = image.manifest.layers
        if not blobs:
            return (await trio.to_thread.run_sync(self._layers.empty),)
        with self._holding(image.chain), holding(self._blobs, [blob.digest for blob in blobs]):
            parents: list[Path] = []
            for blob, chain_id, diff_id in zip(
                blobs, image.chain, image.config.diff_ids, strict=True
            ):
                use = partial(self._unpack, chain_id, diff_id, tuple(parents))
                read = partial(self._read, blob.digest, use, ended)
                async with self._turns.take(chain_id):
                    if self._layers.find(chain_id) is not None:
                        pass
                    elif sources is not None and self._blobs.size(blob.digest) is None:
                        await self._fetcher.pass_on(blob, sources, use)
                    elif ended is None:
                        await self._workers.unpack(read, blob.size)
                    else:
                        await self._workers.follow(read)
                layer = self._layers.find(chain_id)
                assert layer is not None, chain_id
                parents.insert(0, layer.path)
            if self._unsettled is not None:
                self._unsettled.set()
            else:
                await trio.to_thread.run_sync(self._layers.settle)
            return tuple(parents)

    @contextmanager
    def _holding(self, chain: Sequence[Digest]) -> Iterator[None]:
        self._held.update(chain)
        try:
            yield
        finally:
            self._held.subtract(chain)
            self._held = +self._held

    def _unpack(
        self, chain_id: Digest, diff_id: Digest, parents: Sequence[Path], source: Readable
    ) -> None:
        self._layers.unpack(source, chain_id, diff_id, parents, trio.from_thread.check_cancelled)

    def _read(
        self, blob: Digest, use: Callable[[Readable], None], ended: Callable[[], bool] | None
    ) -> None:
        if ended is not None:
            with Following(self._blobs, blob, ended, trio.from_thread.check_cancelled) as coming:
                use(coming)
            return
        try:
            with self._blobs.open(blob) as source:
                use(source)
        except BadLayer, DigestMismatch:
            if not self._blobs.verify(blob):
                raise BlobNotFound(f"{blob} was damaged on this node's disk and is gone") from None
            raise
