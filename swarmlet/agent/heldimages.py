"""Which images this node tells the leader that it has whole."""

from __future__ import annotations

from swarmlet.images.store import ImageStore
from swarmlet.session import HeldImage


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
    return (*images, *pushed)
