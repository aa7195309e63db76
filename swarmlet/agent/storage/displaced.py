"""The copies that a forced promotion has displaced. They may hold the writes that it gave up.

    <state directory>/replicated/displaced/<volume's id>.<epoch of the promotion>/data

Nothing uses them but an operator. They take only room that no copy in use may need.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

from swarmlet.files.durable import sync_folder
from swarmlet.files.trees import remove_all
from swarmlet.model import ReplicatedVolume

logger = logging.getLogger(__name__)

DISPLACED = "displaced"
#: What the disk must have free besides, for images and logs.
SPARE_BYTES = 256 << 20


class DisplacedCopies:
    """*folder* has the node's copies. The methods wait for the disk, and raise OSError.

    Their *held* are the volumes of which the node has a copy in use, or is to build one.
    """

    def __init__(self, folder: Path) -> None:
        self._copies, self._folder = folder, folder / DISPLACED
        #: The id of the volume, by the directory. It is replaced as a whole.
        self.kept: dict[str, str] = {}

    def keep(self, volume: ReplicatedVolume, held: Collection[ReplicatedVolume]) -> None:
        """Move the volume's closed copy aside, if the copies in use then still fit."""
        copy, place = self._copies / volume.id, self._folder / f"{volume.id}.{volume.forced_epoch}"
        if place.exists() or not (copy / "data").exists():
            return
        if not self._has_room(held, rebuilt=volume.id):
            logger.warning("no room to keep a displaced copy name=%s", volume.name)
            return
        self._folder.mkdir(mode=0o700, exist_ok=True)
        copy.rename(place)
        for folder in (self._folder, self._copies):
            sync_folder(folder)
        logger.info("displaced copy kept name=%s directory=%s", volume.name, place)

    def prune(self, removed: Collection[str], held: Collection[ReplicatedVolume]) -> None:
        """Delete those of *removed* volumes, and others while room is short, the oldest first."""
        kept = {}
        for place in sorted(self._folder.glob("*.*"), key=lambda one: one.stat().st_ctime):
            if (id_ := place.stem) in removed or not self._has_room(held):
                remove_all(place)
                logger.info("displaced copy deleted directory=%s", place)
            else:
                kept[str(place)] = id_
        self.kept = kept
        if not kept:
            with suppress(OSError):
                self._folder.rmdir()

    def _has_room(self, held: Collection[ReplicatedVolume], rebuilt: str = "") -> bool:
        needed = SPARE_BYTES
        for volume in held:
            data = self._copies / volume.id / "data"
            allocated = data.stat().st_blocks * 512 if volume.id != rebuilt and data.exists() else 0
            needed += max(0, volume.size - allocated)
        found = os.statvfs(self._copies)
        return found.f_bavail * found.f_frsize >= needed
