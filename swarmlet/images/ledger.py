"""The catalog of a running store: each change is on the disk before it is believed. Trio."""

from __future__ import annotations

from collections.abc import Callable, Collection
from functools import partial
from pathlib import Path

import trio

from swarmlet.images.blobs import Blobs
from swarmlet.images.catalog import Catalog
from swarmlet.images.errors import ImageError, ImageInUse
from swarmlet.images.manifest import Platform
from swarmlet.images.records import read_catalog, write_catalog
from swarmlet.images.reference import Digest
from swarmlet.images.table import ENTRIES_MAX
from swarmlet.images.transfer import Workers
from swarmlet.waiting import Bell


class Ledger:
    def __init__(
        self,
        root: Path,
        blobs: Blobs,
        workers: Workers,
        changed: Bell,
        in_use: Callable[[], Collection[Digest]],
    ) -> None:
        self._root = root
        self._blobs = blobs
        self._workers = workers
        self._changed = changed
        self._in_use = in_use
        self.catalog = Catalog()
        #: Held during a change of the catalog, from reading it to having written it.
        self.changing = trio.Lock()

    def load(self, host: Platform) -> None:
        """Read the table from the disk. Sync."""
        self.catalog = read_catalog(self._root, self._blobs, host)

    async def commit(self, catalog: Catalog) -> None:
        """Write *catalog*, then believe it. The caller has the lock. Raises ImageInUse."""
        entries = sum(max(1, len(image.names)) for image in catalog)
        if entries > ENTRIES_MAX:
            raise ImageError(f"the store would have {entries} names; {ENTRIES_MAX} are allowed")
        await self._write(catalog)
        # The disk may have taken seconds, and a container may run on these layers by now.
        lost = self.catalog.lost_in(catalog)
        if lost.images and lost.unwanted(self._in_use(), tagged_too=True) != {*lost.images}:
            with trio.CancelScope(shield=True):
                await self._write(self.catalog)
            raise ImageInUse("conflict: unable to delete the image - a container has just taken it")
        self.catalog = catalog
        self._changed.ring()

    async def _write(self, catalog: Catalog) -> None:
        await self._workers.run(partial(write_catalog, self._root, self._blobs, catalog))
