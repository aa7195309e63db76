"""When the disk gets full: which images go that can be had again.

Trio. First what builds did, then images that came from a registry or from another node and that
nothing here or in the cluster's specs needs, those longest here first. Images that were built,
loaded or imported on this node stay: there may be no other copy.
"""

from __future__ import annotations

import logging
import os
import time
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path

import trio

from swarmlet.images.catalog import is_pinned
from swarmlet.images.errors import ImageError
from swarmlet.images.reference import Digest
from swarmlet.images.store import ImageStore

logger = logging.getLogger(__name__)

#: Parts of the disk that are free: with less something is removed, until there is so much.
FREE_LEAST, FREE_ENOUGH = 0.10, 0.15
#: Seconds for which an image is spared after it came: somebody may be about to use it.
SPARED = 24 * 3600.0


async def is_nearly_full(root: Path) -> bool:
    return await _free(root) < FREE_LEAST


async def relieve(store: ImageStore, root: Path, pins: Collection[Digest]) -> int:
    """Remove what can be had again until the disk of *root* has room; return how many images.

    *pins* are the images that something needs.
    """
    with suppress(OSError):  # no room for the list of steps yet: all the more reason to go on
        await store.forget_steps(older_than=0.0)
    gone = 0
    for digest in list(_candidates(store, pins)):
        if await _free(root) >= FREE_ENOUGH:
            break
        with suppress(ImageError):  # somebody has removed it meanwhile, or has taken it
            removal = await store.remove(digest, force=True, pins=pins, running=store.in_use())
            gone += len(removal.deleted)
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
        is_elsewhere = not record.is_loaded and any(name.digest for name in record.names)
        came_at = max(record.tagged_at, record.kept_at)
        if is_elsewhere and came_at < latest and not is_pinned(record, pins):
            yield image.digest
