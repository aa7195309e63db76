"""What builds keep in the store: unfinished images, cached layers, and results not yet tagged.

A draft is an image that is not finished: containers are made of it by its digest, and no list shows
it. A step is found again by a key of all that it depends on, so that it is not done twice; its
layer is kept until it was not used for long, or until the steps take too much of the disk.

Sync, in memory but for load() and save().
"""

from __future__ import annotations

import logging
import os
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable, Collection, Iterable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import replace
from functools import cached_property
from json.encoder import encode_basestring as quoted
from pathlib import Path
from typing import Any

import trio

from swarmlet.files.durable import write_atomically
from swarmlet.images.blobs import Blobs
from swarmlet.images.catalog import ImageRecord
from swarmlet.images.catalogfile import CatalogFile
from swarmlet.images.config import ImageConfig, encode_config
from swarmlet.images.document import read_document, write_document
from swarmlet.images.errors import BadManifest, ImageInUse
from swarmlet.images.garbage import Discard
from swarmlet.images.layers import Layers
from swarmlet.images.manifest import (
    OCI_CONFIG,
    OCI_MANIFEST,
    Descriptor,
    Manifest,
    chain_ids,
    describe,
    read_descriptor,
)
from swarmlet.images.reference import Digest, digest_of
from swarmlet.util.records import dataclass

logger = logging.getLogger(__name__)

FILE = "steps.json"
#: Keys of steps that are remembered, those used last. A step has one or two.
STEPS_MAX = 2000
#: Seconds for which an unused step is remembered.
AGE_MAX = 14 * 24 * 3600.0
#: The part of the disk that layers may take which are there for the steps alone.
SHARE = 10


@dataclass(frozen=True)
class Done:
    """A step that was done: its *layer*, None if it changed nothing, and the *chain* up to it.

    *created* says when: an image of known steps alone is the very image that they made before.
    *sources* identify the results of the stages that it took files from (build/cachekeys.py).
    """

    layer: Descriptor | None
    diff_id: Digest | None
    chain: Digest | None
    created: str
    used_at: float = 0.0
    sources: frozenset[str] = frozenset()

    @cached_property
    def members(self) -> bytes:
        """What follows its key in the file, all of which is written after each build."""
        row: dict[str, Any] = {"used_at": int(self.used_at), "chain": self.chain}
        row["created"] = self.created
        if self.sources:
            row["sources"] = sorted(self.sources)
        if self.layer:
            row |= {"layer": describe(self.layer), "diff_id": self.diff_id}
        return write_document(row)[1:-1]


class Builds:
    def __init__(self, root: Path, blobs: Blobs, layers: Layers) -> None:
        self._path = root / FILE
        self._blobs = blobs
        self._layers = layers
        self._steps: dict[str, Done] = {}
        #: Layers of steps that were forgotten or done again, until they are off the disk.
        self._loose: set[Digest] = set()
        self._drafts: dict[Digest, ImageRecord] = {}
        self._uses: Counter[Digest] = Counter()
        self._watches: dict[object, set[Digest]] = {}

    # Results.
    @contextmanager
    def sparing(self) -> Iterator[None]:
        """No image that comes within the block is collected before its end.

        The result of a build gets its name last.
        """
        self._watches[key := object()] = set()
        try:
            yield
        finally:
            del self._watches[key]

    def note_image(self, digest: Digest) -> None:
        for came in self._watches.values():
            came.add(digest)

    def spared(self) -> set[Digest]:
        return {digest for came in self._watches.values() for digest in came}

    # Drafts.

    @contextmanager
    def draft(
        self, layers: Sequence[Descriptor], diff_ids: Sequence[Digest], architecture: str
    ) -> Iterator[Digest]:
        """Within the block there is an image of *layers*, bottom first, that says nothing more."""
        draft = draft_of(layers, diff_ids, architecture)
        self._drafts[draft.digest] = draft
        self._uses[draft.digest] += 1
        try:
            yield draft.digest
        finally:
            self._uses[draft.digest] -= 1
            if not self._uses[draft.digest]:
                del self._drafts[draft.digest], self._uses[draft.digest]

    def find_draft(self, digest: str) -> ImageRecord | None:
        return self._drafts.get(Digest(digest))

    # Steps.

    def find(self, key: str) -> Done | None:
        """Return what the step with that key did, if its layer is still here."""
        done = self._steps.get(key)
        if done is None or (done.layer and self._blobs.size(done.layer.digest) is None):
            return None
        self._steps[key] = done = replace(done, used_at=time.time())
        return done

    def peek(self, key: str) -> Done | None:
        """As find(), but it does not count as a use, and the layer may be gone."""
        return self._steps.get(key)

    def remember(self, key: str, done: Done) -> None:
        if (before := self._steps.get(key)) and before.layer and before.layer != done.layer:
            self._loose.add(before.layer.digest)
        self._steps[key] = replace(done, used_at=time.time())

    def take_tree(self, tree: Path, chain: Digest, size: int, entries: int) -> None:
        """Have what a step left as its unpacked layer, so that it need not be unpacked. Blocks."""
        if self._layers.find(chain) is None:
            with suppress(OSError):  # it is unpacked when it is needed
                self._layers.adopt(tree, chain, size, entries)

    def blobs(self) -> set[Digest]:
        """What must stay for drafts and steps."""
        found = {layer.digest for draft in self._drafts.values() for layer in draft.content}
        return found | {done.layer.digest for done in self._steps.values() if done.layer}

    def chains(self) -> set[Digest]:
        found = {chain for draft in self._drafts.values() for chain in draft.chain}
        return found | {done.chain for done in self._steps.values() if done.chain}

    def size(self, besides: Collection[Digest] = ()) -> int:
        """Bytes of the layers that steps have, but for blobs and chains that *besides* names."""
        return sum(size for _, size in self.uses(besides))

    def uses(self, besides: Collection[Digest]) -> list[tuple[float, int]]:
        """When each layer that size() counts was used last, and its bytes."""
        return [(done.used_at, size) for _, done, size in self._costs(besides) if size]

    def _costs(self, besides: Collection[Digest]) -> Iterator[tuple[str, Done, int]]:
        """Yield the steps by their keys, the latest first, with the bytes that each one adds.

        A blob is on the disk once, and unpacked once for each chain that it ends.
        """
        blobs, chains = set(besides), set(besides)
        for key, done in sorted(self._steps.items(), key=lambda one: one[1].used_at, reverse=True):
            size = 0
            if done.layer and done.layer.digest not in blobs:
                blobs.add(done.layer.digest)
                size += done.layer.size
            if done.layer and done.chain and done.chain not in chains:
                chains.add(done.chain)
                size += tree.size if (tree := self._layers.find(done.chain)) else 0
            yield key, done, size

    def forget(
        self, *, older_than: float = AGE_MAX, besides: Collection[Digest] = ()
    ) -> set[Digest]:
        """Forget steps that are old, too many or too large; return the blobs that steps left.

        *besides* are blobs and chains that images have anyway, so that they cost nothing here.
        """
        disk = os.statvfs(self._path.parent)
        room = disk.f_blocks * disk.f_frsize // SHARE
        now = time.time()
        kept: dict[str, Done] = {}
        for key, done, size in self._costs(besides):
            room -= size
            if now - done.used_at < older_than and len(kept) < STEPS_MAX and room >= 0:
                kept[key] = done
            elif done.layer:
                self._loose.add(done.layer.digest)
        self._steps = dict(reversed(kept.items()))
        # One that a build holds cannot be discarded now, and is returned again the next time.
        self._loose = {digest for digest in self._loose if self._blobs.size(digest) is not None}
        return self._loose - self.blobs() if self._loose else set()

    def __len__(self) -> int:
        return len(self._steps)

    # On the disk.

    def load(self) -> None:
        """Steps that cannot be read are done again."""
        try:
            document = read_document(self._path.read_bytes(), what="the steps of builds")
            for entry in document["steps"].required().items(most=STEPS_MAX):
                has_layer = entry["layer"].is_given
                self._steps[entry["key"].text()] = Done(
                    read_descriptor(entry["layer"]) if has_layer else None,
                    Digest(entry["diff_id"].text()) if has_layer else None,
                    Digest(entry["chain"].text()) if entry["chain"].is_given else None,
                    entry["created"].text(),
                    float(entry["used_at"].integer(least=0)),
                    frozenset(entry["sources"].texts()),
                )
        except FileNotFoundError:
            pass
        except (BadManifest, OSError) as error:
            logger.warning("steps of builds forgotten reason=%s", error)

    def save(self) -> None:
        """Raises OSError."""
        steps = self._steps.copy()  # other builds go on meanwhile
        rows = [b'{"key":%b,%b}' % (quoted(key).encode(), steps[key].members) for key in steps]
        write_atomically(self._path, b'{"steps":[%b]}' % b",".join(rows[-STEPS_MAX:]))


def draft_of(
    layers: Sequence[Descriptor], diff_ids: Sequence[Digest], architecture: str
) -> ImageRecord:
    """Return an image of *layers*, bottom first, that says nothing more and is in no store."""
    config = ImageConfig(architecture, diff_ids=tuple(diff_ids))
    written = encode_config(config)
    described = Descriptor(digest_of(written), len(written), OCI_CONFIG)
    target = Descriptor(described.digest, 0, OCI_MANIFEST)
    manifest = Manifest(described, tuple(layers))
    return ImageRecord(target, target.digest, manifest, config, tuple(layers))


def chain_of(diff_ids: Sequence[Digest]) -> Digest | None:
    """Return the name of all *diff_ids* together; None for no layer at all."""
    return chain_ids(diff_ids)[-1] if diff_ids else None


# Images that builds have made, and have yet to name or to send to their clients. Trio.
#
# Equal builds make one image. A build that wants only its files must not take it from the others,
# so each claims its result, and a removal takes effect when the last claim ends.


Claim = Callable[[Digest], None]


def no_claim(_: Digest) -> None:
    """For an image that gets its names as it is made."""


class Results:
    def __init__(
        self, ledger: CatalogFile, discard: Discard, in_use: Callable[[], Collection[Digest]]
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
