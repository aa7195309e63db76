"""The catalog of a running store: each change is on the disk before it is believed. Trio.

The exception is a removal on a full disk: only its blobs can make room for the new table. Until
that is written the old one names images whose manifests are gone, and the next start drops those.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from pathlib import Path

import trio

from swarmlet.files.durable import is_disk_full
from swarmlet.images.blobs import Blobs
from swarmlet.images.catalog import Catalog
from swarmlet.images.errors import ImageError, ImageInUse
from swarmlet.images.manifest import Platform
from swarmlet.images.records import read_catalog, write_catalog
from swarmlet.images.reference import Digest
from swarmlet.images.table import ENTRIES_MAX
from swarmlet.images.transfer import Workers
from swarmlet.util.waiting import Bell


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
        self._is_behind = False  # the table on the disk still has what was removed
        self.catalog = Catalog()
        #: Held during a change of the catalog, from reading it to having written it.
        self.changing = trio.Lock()

    def load(self, host: Platform) -> None:
        """Read the table from the disk. Sync."""
        self.catalog = read_catalog(self._root, self._blobs, host)

    async def commit(self, catalog: Catalog, *, removes: bool = False) -> None:
        """Write *catalog*, then believe it. The caller has the lock. Raises ImageInUse.

        One that *removes* images is believed on a full disk, too: discard their blobs, and then
        call catch_up().
        """
        entries = catalog.count_entries()
        if entries > ENTRIES_MAX:
            raise ImageError(f"the store would have {entries} names; {ENTRIES_MAX} are allowed")
        is_written = True
        try:
            await self._write(catalog)
        except OSError as error:
            if not (is_disk_full(error) and removes and self.catalog.blobs() - catalog.blobs()):
                raise
            is_written = False
        # The disk may have taken seconds, and a container may run on these layers by now.
        lost = self.catalog.lost_in(catalog)
        if lost.images and lost.unwanted(self._in_use(), tagged_too=True) != {*lost.images}:
            if is_written:
                with trio.CancelScope(shield=True):
                    await self._write(self.catalog)
            raise ImageInUse("conflict: unable to delete the image - a container has just taken it")
        self.catalog, self._is_behind = catalog, not is_written
        self._changed.ring()

    async def catch_up(self) -> None:
        """Write the table if a full disk has prevented that. A later call tries again."""
        if self._is_behind:
            async with self.changing:
                with suppress(OSError):
                    await self._write(self.catalog)
                    self._is_behind = False

    async def _write(self, catalog: Catalog) -> None:
        await self._workers.run(partial(write_catalog, self._root, self._blobs, catalog))
