"""Which images this node tells the leader that it has whole."""

from __future__ import annotations

import logging
from collections.abc import Sequence

from swarmlet.images.store import ImageStore
from swarmlet.session import HeldImage

logger = logging.getLogger(__name__)

#: What a message has room for beside the reports of tasks: some three thousand images.
LIST_BYTES_MAX = 448 * 1024


class HeldImages:
    """The list is asked for with every report, and made again only after a change of the store."""

    def __init__(self, store: ImageStore) -> None:
        self._store = store
        self._revision: int | None = None
        self._held: tuple[HeldImage, ...] = ()

    def current(self) -> tuple[HeldImage, ...]:
        # Read first: a thread may lose a blob while the list is made.
        revision = self._store.revision
        if revision != self._revision:
            self._held, self._revision = _list(self._store), revision
        return self._held


def _list(store: ImageStore) -> tuple[HeldImage, ...]:
    images = [
        HeldImage(digest, image.references, image.tagged_at)
        for digest, image in sorted(store.catalog.images.items())
        if store.is_complete(digest)
    ]
    pushed = [
        HeldImage(entry.target.digest, store.shelf.names(*key), entry.at)
        for key, entry in sorted(store.shelf.entries().items())
    ]
    return newest_that_fit([*images, *pushed])


def newest_that_fit(held: Sequence[HeldImage]) -> tuple[HeldImage, ...]:
    """With a list that is too long for a message the node would get no session at all."""
    room, left_out = LIST_BYTES_MAX, set()
    for image in sorted(held, key=lambda image: -image.tagged_at):
        size = 16 + sum(len(text.encode()) + 3 for text in (image.digest, *image.references))
        if size <= room:
            room -= size
        else:
            left_out.add(image)
    if left_out:
        logger.warning(
            "too many images: the swarm is not told of the oldest count=%d", len(left_out)
        )
    return tuple(image for image in held if image not in left_out)
