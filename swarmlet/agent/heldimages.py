"""Which images this node tells the leader that it has whole."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from typing import NamedTuple

from swarmlet.cluster.session import IMAGES_BYTES_MAX, HeldImage, Images
from swarmlet.images.store import ImageStore

logger = logging.getLogger(__name__)


class _Row(NamedTuple):
    source: object  #: the record of the store that it was made from
    image: HeldImage
    size: int


class HeldImages:
    """The list is asked for with every report, so only what has changed is made again."""

    def __init__(self, store: ImageStore) -> None:
        self._store = store
        self._revision: int | None = None
        self._held: tuple[HeldImage, ...] = ()
        self._rows: dict[object, _Row] = {}
        self._losses = 0
        self._is_cut = False

    def current(self) -> tuple[HeldImage, ...]:
        # Read first: a thread may lose a blob while the list is made.
        revision = self._store.revision
        if revision != self._revision:
            self._held, self._revision = self._list(), revision
        return self._held

    def _list(self) -> tuple[HeldImage, ...]:
        losses = self._store.losses
        self._rows = self._make_rows(self._rows if losses == self._losses else {})
        self._losses = losses
        held = every = tuple(row.image for row in self._rows.values())
        if is_cut := sum(row.size for row in self._rows.values()) > IMAGES_BYTES_MAX:
            held = newest_that_fit(every)
        if is_cut and not self._is_cut:
            count = len(every) - len(held)
            logger.warning("too many images: the swarm is not told of the oldest count=%d", count)
        self._is_cut = is_cut
        return held

    def _make_rows(self, known: dict[object, _Row]) -> dict[object, _Row]:
        store = self._store
        rows: dict[object, _Row] = {}
        for digest, record in store.catalog.images.items():
            if (row := known.get(digest)) and row.source is record:
                rows[digest] = row
            elif store.is_complete(digest):
                image = HeldImage(digest, record.references, record.tagged_at, record.lacks)
                rows[digest] = _Row(record, image, image.bytes_max)
        for key, entry in store.shelf.entries().items():
            if (row := known.get(key)) and row.source is entry:
                rows[key] = row
            else:
                names = store.shelf.names(*key)
                image = HeldImage(entry.target.digest, names, entry.at, is_pushed=True)
                rows[key] = _Row(entry, image, image.bytes_max)
        return rows


def news_of(told: tuple[HeldImage, ...], held: tuple[HeldImage, ...]) -> Images:
    """Return the message for a leader that was *told* an earlier list of HeldImages."""
    # What has not changed is the same object in both.
    before, now = ({id(image): image for image in images} for images in (told, held))
    changed = {(now.get(key) or before[key]).digest for key in before.keys() ^ now.keys()}
    if not 0 < len(changed) < len(held):
        return Images(held)
    return Images(tuple(one for one in held if one.digest in changed), tuple(sorted(changed)))


def newest_that_fit(held: Sequence[HeldImage]) -> tuple[HeldImage, ...]:
    """With a list that is too long for a message the node would get no session at all."""
    room, left_out = IMAGES_BYTES_MAX, set()
    for image in sorted(held, key=lambda image: -image.tagged_at):
        if (size := image.bytes_max) <= room:
            room -= size
        else:
            left_out.add(image)
    return tuple(image for image in held if image not in left_out)
