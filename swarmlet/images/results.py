"""Images that builds have made, and have yet to name or to send to their clients. Trio.

Equal builds make one image. A build that wants only its files must not take it from the others, so
each claims its result, and a removal takes effect when the last claim ends.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator, Callable, Collection, Iterable, Sequence
from contextlib import asynccontextmanager

import trio

from swarmlet.images.catalog import ImageRecord
from swarmlet.images.discarding import Discard
from swarmlet.images.errors import ImageInUse
from swarmlet.images.ledger import Ledger
from swarmlet.images.reference import Digest

logger = logging.getLogger(__name__)

Claim = Callable[[Digest], None]


def no_claim(_: Digest) -> None:
    """For an image that gets its names as it is made."""


class Results:
    def __init__(
        self, ledger: Ledger, discard: Discard, in_use: Callable[[], Collection[Digest]]
    ) -> None:
        self._ledger = ledger
        self._discard = discard
        self._in_use = in_use
        self._claims: dict[object, set[Digest]] = {}
        self._unwanted: set[Digest] = set()

    def claimed(self) -> set[Digest]:
        return {digest for claims in self._claims.values() for digest in claims}

    @asynccontextmanager
    async def claiming(self, *, stays: bool) -> AsyncIterator[Claim]:
        """Give what keeps an image within the block. Then it is dropped, unless it *stays*."""
        claims = self._claims[key := object()] = set[Digest]()
        try:
            yield claims.add
        finally:
            del self._claims[key]
            with trio.CancelScope(shield=True):
                await self.drop(() if stays else claims)

    def put_off(self, images: Sequence[ImageRecord]) -> list[ImageRecord]:
        """Return those of *images* that can be removed now; the others are dropped later."""
        claimed = self.claimed() & {image.digest for image in images}
        self._unwanted |= claimed
        return [image for image in images if image.digest not in claimed]

    async def drop(self, digests: Iterable[Digest]) -> None:
        """Remove these images once no build claims them, unless they are named, kept or in use."""
        self._unwanted.update(digests)
        if not self._unwanted:
            return
        async with self._ledger.changing:
            catalog, due = self._ledger.catalog, self._unwanted - self.claimed()
            self._unwanted -= due
            gone = due & (catalog.unwanted(self._in_use()) - catalog.kept())
            if not gone:
                return
            try:
                await self._ledger.commit(catalog.without(gone), removes=True)
            except (ImageInUse, OSError) as error:  # they are collected like any without a tag
                logger.warning("results of builds not removed reason=%s", error)
                return
        await self._discard({blob.digest for one in gone for blob in catalog.images[one].content})
