"""Under disk pressure, chooses which images to evict among those that can be pulled again.

Trio. First what builds did, then images that were fetched, that nothing here or in the cluster's
specs needs and that another node still has, those longest here first. Their registry does not
count: a site may be offline when it needs them again.
"""

from __future__ import annotations

import logging
import os
import time
from collections.abc import Awaitable, Callable, Collection, Iterator
from contextlib import suppress
from pathlib import Path

import trio

from swarmlet.images.catalog import ImageRecord, is_pinned
from swarmlet.images.errors import ImageError
from swarmlet.images.reference import Digest
from swarmlet.images.store import ImageStore

logger = logging.getLogger(__name__)

#: Parts of the disk that are free: with less something is removed, until there is so much.
FREE_LEAST, FREE_ENOUGH = 0.10, 0.15
#: Seconds for which an image is spared after it came: somebody may be about to use it.
SPARED = 24 * 3600.0

#: Asks whether a node in reach has an image under all of its tags.
type IsElsewhere = Callable[[ImageRecord], Awaitable[bool]]


async def is_nearly_full(root: Path) -> bool:
    return await _free(root) < FREE_LEAST


async def relieve(
    store: ImageStore, root: Path, pins: Collection[Digest], is_elsewhere: IsElsewhere
) -> int:
    """Remove what can be had again until the disk of *root* has room; return how many images.

    *pins* are the images that something needs.
    """
    with suppress(OSError):  # no room for the list of steps yet: all the more reason to go on
        await store.forget_steps(older_than=0.0)
    gone = 0
    for digest in list(_candidates(store, pins)):
        if await _free(root) >= FREE_ENOUGH:
            break
        # Set before asking, so that two full nodes cannot each rely on the other's copy.
        store.leaving = digest
        try:
            with suppress(ImageError):  # somebody has removed it meanwhile, or has taken it
                image = store.find(digest)
                if await is_elsewhere(image) and store.find(digest).names == image.names:
                    running = store.in_use()
                    removal = await store.remove(digest, force=True, pins=pins, running=running)
                    gone += len(removal.deleted)
        finally:
            store.leaving = None
    logger.warning("disk nearly full: images removed images=%d", gone)
    return gone


async def _free(root: Path) -> float:
    disk = await trio.to_thread.run_sync(os.statvfs, root)
    return disk.f_bavail / max(1, disk.f_blocks)


def _candidates(store: ImageStore, pins: Collection[Digest]) -> Iterator[Digest]:
    latest = time.time() - SPARED
    for image in sorted(store.images(), key=lambda image: image.tagged_at):
        record = store.find(image.digest)
        # What was fetched has a name with its digest as well.
        was_fetched = not record.is_loaded and any(name.digest for name in record.names)
        came_at = max(record.tagged_at, record.kept_at)
        if was_fetched and came_at < latest and not is_pinned(record, pins):
            yield image.digest
