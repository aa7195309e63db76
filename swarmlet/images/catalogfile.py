"""Loads the catalog from the disk, and stores each change of it before the change takes effect.

Sync: call it in a worker thread.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from weakref import WeakValueDictionary

import trio

from swarmlet.files.durable import is_damage, is_disk_full, write_atomically
from swarmlet.images.blobs import Blobs
from swarmlet.images.catalog import (
    ENTRIES_MAX,
    LAYOUT,
    Catalog,
    ImageRecord,
    Row,
    decode_rows,
    join_entries,
)
from swarmlet.images.config import ImageConfig, decode_config_untrusted
from swarmlet.images.document import DOCUMENT_BYTES_MAX
from swarmlet.images.errors import (
    BadManifest,
    BadReference,
    BlobNotFound,
    ImageError,
    ImageInUse,
    NoPlatform,
)
from swarmlet.images.manifest import (
    DEPTH_MAX,
    INDEXES,
    MANIFESTS,
    Descriptor,
    Index,
    Manifest,
    Platform,
    decode_manifest_untrusted,
    is_attestation,
    parts_of,
    rank,
)
from swarmlet.images.reference import Digest, Reference
from swarmlet.images.transfer import Workers
from swarmlet.util.waiting import Notifier

logger = logging.getLogger(__name__)

#: A rank behind every platform that the host can run.
LAST = 1_000

#: The configurations in memory: hundreds of small manifests may name the same large one.
_configs: WeakValueDictionary[Digest, ImageConfig] = WeakValueDictionary()


def read_image(
    blobs: Blobs,
    digest: Digest,
    names: Sequence[Reference],
    host: Platform,
    without: Collection[Digest] = (),
) -> ImageRecord:
    """Return the image *digest* as *host* uses it, as if the manifests *without* were not here.

    Of an index all platforms that are here count as content, for the nodes that run those; where
    none of them is the host's, the first stands for the image.

    Raises:
        BlobNotFound: Its manifest or its configuration is not here; layers may be missing.
        BadManifest: They do not fit together.
        NoPlatform: It is an index, and no image of it is here.
    """
    data = blobs.read(digest, DOCUMENT_BYTES_MAX)
    decoded = decode_manifest_untrusted(data)
    target = Descriptor(digest, len(data), decoded.media_type)
    if isinstance(decoded, Manifest):
        config = read_config(blobs, decoded)
        content = (target, decoded.config, *decoded.layers)
        return ImageRecord(target, digest, decoded, config, _unique(content), tuple(names))
    return _read_index(blobs, target, decoded, names, host, without)


def _read_index(
    blobs: Blobs,
    target: Descriptor,
    index: Index,
    names: Sequence[Reference],
    host: Platform,
    without: Collection[Digest],
) -> ImageRecord:
    found: list[tuple[tuple[int, bool], Descriptor, Manifest, ImageConfig]] = []
    content = [target]
    for entry in _entries(blobs, index, {target.digest, *without}):
        if entry.media_type in INDEXES:
            content.append(entry)
            continue
        manifest = decode_manifest_untrusted(
            blobs.read(entry.digest, DOCUMENT_BYTES_MAX), entry.media_type
        )
        if not isinstance(manifest, Manifest):
            raise BadManifest(f"{entry.digest} is an index, announced as a manifest")
        try:
            config = read_config(blobs, manifest)
        except BlobNotFound:
            continue
        place = rank(host, entry.platform or config.platform)
        lacks = any(blobs.size(layer.digest) is None for layer in manifest.layers)
        typed = replace(entry, media_type=manifest.media_type)
        found.append(((LAST if place is None else place, lacks), typed, manifest, config))
    if not found:
        raise NoPlatform(f"{target.digest} is an index, but no image of it is here")
    best = min(found, key=lambda item: item[0])
    for item in found:
        (_, lacks), entry, manifest, _ = item
        if item is best or not lacks:
            content += [entry, manifest.config, *manifest.layers]
    whole = tuple(
        ImageRecord(
            entry, entry.digest, manifest, config, (entry, manifest.config, *manifest.layers)
        )
        for (_, lacks), entry, manifest, config in found
        if not lacks
    )
    (place, _), entry, manifest, config = best
    offered = [entry.platform for entry in index.manifests if entry.platform is not None]
    here = {one.digest for one in whole}
    return ImageRecord(
        target,
        entry.digest,
        manifest,
        config,
        _unique(content),
        tuple(names),
        variants=whole,
        lacks_own=place == LAST and any(rank(host, one) is not None for one in offered),
        lacks=tuple(sorted(kind for kind, part in parts_of(index).items() if part not in here)),
    )


def _entries(blobs: Blobs, index: Index, seen: set[Digest], depth: int = 0) -> Iterator[Descriptor]:
    """Yield the images of *index* that are here, and the indexes in it before their images."""
    for listed in index.manifests:
        size = blobs.size(listed.digest)
        if listed.digest in seen or size is None or is_attestation(listed):
            continue
        entry = replace(listed, size=size)  # a wrong one would break the archives of `save`
        seen.add(entry.digest)
        if entry.media_type in MANIFESTS:
            yield entry
        elif entry.media_type in INDEXES and depth < DEPTH_MAX:
            data = blobs.read(entry.digest, DOCUMENT_BYTES_MAX)
            inner = decode_manifest_untrusted(data, entry.media_type)
            if isinstance(inner, Index):
                yield entry
                yield from _entries(blobs, inner, seen, depth + 1)


def read_config(blobs: Blobs, manifest: Manifest) -> ImageConfig:
    """Return the configuration that *manifest* names, checked against it."""
    digest = manifest.config.digest
    data = blobs.read(digest, DOCUMENT_BYTES_MAX)  # also of a known one, which may be lost here
    config = _configs[digest] = _configs.get(digest) or decode_config_untrusted(data)
    if len(config.diff_ids) != len(manifest.layers):
        raise BadManifest(
            f"rootfs.diff_ids: {len(config.diff_ids)} for the {len(manifest.layers)} layers"
            " of the manifest"
        )
    return config


def missing_blobs(blobs: Blobs, image: ImageRecord) -> list[Descriptor]:
    """Return what the image needs on this host and does not have (or has in another length)."""
    needed = (*image.content[:1], image.manifest.config, *image.manifest.layers)
    return [blob for blob in needed if blobs.size(blob.digest) != blob.size]


def _unique(content: Sequence[Descriptor]) -> tuple[Descriptor, ...]:
    """An image may use one layer twice; it is one blob."""
    return tuple({blob.digest: blob for blob in content}.values())


def read_catalog(root: Path, blobs: Blobs, host: Platform) -> Catalog:
    """Return the images that the table on the disk names and that can be read."""
    if not (root / "oci-layout").exists():
        write_atomically(root / "oci-layout", LAYOUT)
    images = []
    for digest, row in _read_table(root / "index.json", blobs).items():
        try:
            image = read_image(blobs, digest, row.names, host)
            images.append(
                replace(
                    image,
                    tagged_at=row.tagged_at,
                    kept_at=row.kept_at,
                    is_loaded=row.is_loaded,
                    pushed=row.pushed,
                )
            )
        except ImageError as error:
            logger.warning("image dropped digest=%s reason=%s", digest, error)
        except OSError:
            raise  # the host's matter: what is there must not be forgotten for it
        except Exception as error:
            logger.error("image dropped digest=%s reason=%r", digest, error, exc_info=error)
    return Catalog().with_images(images)


def write_catalog(root: Path, blobs: Blobs, catalog: Catalog) -> None:
    """Make the table durable, after the names of the blobs that it speaks of."""
    blobs.sync_names()
    data = join_entries([entry for image in catalog for entry in image.table_entries])
    write_atomically(root / "index.json", data)


def _read_table(path: Path, blobs: Blobs) -> Mapping[Digest, Row]:
    try:
        return decode_rows(path.read_bytes())
    except FileNotFoundError:
        return {}
    except (BadManifest, BadReference, OSError) as error:
        if isinstance(error, OSError) and not is_damage(error):
            raise
        # Without its names an image is still there for the tasks that pinned its digest.
        logger.error("image table lost names=all reason=%s", error)
        path.replace(path.with_name("index.json.damaged"))
        return dict.fromkeys(_find_manifests(blobs), Row())


def _find_manifests(blobs: Blobs) -> list[Digest]:
    found: list[Digest] = []
    children: set[Digest] = set()
    for digest in blobs.digests():
        try:
            decoded = decode_manifest_untrusted(blobs.read(digest, DOCUMENT_BYTES_MAX))
        except ImageError:
            continue
        found.append(digest)
        if isinstance(decoded, Index):
            children |= {entry.digest for entry in decoded.manifests}
    return [digest for digest in found if digest not in children]


# The catalog of a running store: each change is on the disk before it is believed. Trio.
#
# The exception is a removal on a full disk: only its blobs can make room for the new table. Until
# that is written the old one names images whose manifests are gone, and the next start drops those.


class CatalogFile:
    def __init__(
        self,
        root: Path,
        blobs: Blobs,
        workers: Workers,
        changed: Notifier,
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
