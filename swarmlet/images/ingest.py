"""Adds images to the store: from a root file system, an archive, or sources of blobs.

Trio. Each way ends with records whose blobs are held, and all here unless they were bypassed; the
store then names them.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial

import trio

from swarmlet.fields.values import ROOT_LAYERS_MAX
from swarmlet.images.archive import Loaded, import_layer, load_archive
from swarmlet.images.blobs import Blobs
from swarmlet.images.catalog import ImageRecord
from swarmlet.images.catalogfile import missing_blobs, read_image
from swarmlet.images.changes import apply_changes
from swarmlet.images.config import History, ImageConfig, encode_config
from swarmlet.images.errors import BadArchive, BadManifest, BlobNotFound, NoPlatform
from swarmlet.images.extract import Limits
from swarmlet.images.manifest import (
    DEPTH_MAX,
    INDEXES,
    NESTED_MAX,
    OCI_CONFIG,
    Descriptor,
    Index,
    Manifest,
    Platform,
    as_oci_layer,
    decode_manifest_untrusted,
    encode_index,
    encode_manifest,
    select_platform,
)
from swarmlet.images.reference import Digest, Reference, digest_of
from swarmlet.images.transfer import BlobSource, Fetcher, Tar, Workers
from swarmlet.util.records import dataclass
from swarmlet.util.waiting import for_each

logger = logging.getLogger(__name__)

Hold = Callable[[Digest], bool]
"""Blobs.hold, where the caller releases the blob: True says that it is here."""

Follow = Callable[[ImageRecord, Callable[[], bool]], Awaitable[None]]
"""Unpacks an image while it comes, until that has ended."""

Bypass = Callable[[ImageRecord, list[BlobSource]], Awaitable[bool]]
"""Unpacks an image straight from its sources; False if its layers have to be stored after all."""


@dataclass(frozen=True, slots=True)
class Ingester:
    blobs: Blobs
    workers: Workers
    fetcher: Fetcher
    platform: Platform
    limits: Limits

    async def import_rootfs(
        self,
        tar: Tar,
        names: Sequence[Reference],
        changes: Sequence[str],
        message: str,
        hold: Hold,
        platform: Platform | None = None,
    ) -> ImageRecord:
        made_for = platform or self.platform
        plain = ImageConfig(made_for.architecture, os=made_for.os, variant=made_for.variant)
        config = await trio.to_thread.run_sync(apply_changes, plain, changes)
        layer, facts = await self.workers.run_with_tar(
            tar, lambda source, pulse: import_layer(source, self.blobs, hold, self.limits, pulse)
        )
        moment = datetime.now(UTC).isoformat().replace("+00:00", "Z")
        history = History(created=moment, comment=message or "Imported from -")
        config = replace(config, created=moment, diff_ids=(facts.diff_id,), history=(history,))
        return await self.make(config, [layer], names, hold)

    async def make(
        self,
        config: ImageConfig,
        layers: Sequence[Descriptor],
        names: Sequence[Reference],
        hold: Hold,
        extras: Mapping[str, str] | None = None,
        annotations: Mapping[str, str] | None = None,
    ) -> ImageRecord:
        """Make an image of *layers* that are here, bottom first."""
        if len(layers) > ROOT_LAYERS_MAX:
            raise BadManifest(
                f"the image would have {len(layers)} layers, and a container runs on at most"
                f" {ROOT_LAYERS_MAX}: use fewer steps in a build, or make one layer of a"
                " container's files with `swarmlet export` and `swarmlet import`"
            )
        data = encode_config(config, extras)

        def put() -> ImageRecord:
            hold(digest_of(data))
            described = Descriptor(self.blobs.put(data), len(data), OCI_CONFIG)
            typed = tuple(map(as_oci_layer, layers))
            manifest = Manifest(described, typed, annotations=annotations or {})
            hold(digest_of(encoded := encode_manifest(manifest)))
            return read_image(self.blobs, self.blobs.put(encoded), names, self.platform)

        return await self.workers.run(put)

    async def join(
        self,
        images: Sequence[ImageRecord],
        names: Sequence[Reference],
        hold: Hold,
        annotations: Mapping[str, str],
    ) -> ImageRecord:
        """Make an index of *images*."""
        entries = tuple(
            replace(image.target, platform=image.config.platform, annotations={})
            for image in images
        )
        for image in images:
            for blob in image.content:
                hold(blob.digest)
        data = encode_index(Index(entries, annotations=annotations))
        hold(digest_of(data))

        def put() -> ImageRecord:
            return read_image(self.blobs, self.blobs.put(data), names, self.platform)

        return await self.workers.run(put)

    async def load(self, tar: Tar, hold: Hold) -> list[ImageRecord]:
        loaded = await self.workers.run_with_tar(
            tar, lambda source, pulse: load_archive(source, self.blobs, hold, pulse)
        )
        return await self.workers.run(partial(self._read_loaded, loaded))

    async def without(self, image: ImageRecord, manifests: Collection[Digest]) -> ImageRecord:
        """Return *image* as it is when those of its *manifests* are gone."""
        read = partial(read_image, self.blobs, image.digest, image.names, self.platform, manifests)
        return await self.workers.run(read) if manifests else image

    def _read_loaded(self, loaded: Iterable[Loaded]) -> list[ImageRecord]:
        images = []
        for item in loaded:
            try:
                image = read_image(self.blobs, item.target.digest, item.names, self.platform)
            except (BadManifest, BlobNotFound, NoPlatform) as error:
                raise BadArchive(f"the archive does not hold a whole image: {error}") from error
            if absent := missing_blobs(self.blobs, image):
                raise BadArchive(f"the archive lacks {absent[0].digest}, which its image needs")
            images.append(image)
        if not images:
            raise BadArchive("the archive holds no image")
        return images

    async def fetch(
        self,
        digest: Digest,
        sources: Sequence[BlobSource],
        names: Sequence[Reference],
        hold: Hold,
        name: str = "",
        follow: Follow | None = None,
        bypass: Bypass | None = None,
    ) -> ImageRecord:
        """*name* is what it is called in Arrivals. *follow* gets it while its layers come, unless
        *bypass* has done without them."""
        asked = list(sources)
        manifest = await self._fetch_manifest(digest, asked, hold)
        content = {blob.digest: blob for blob in (manifest.config, *manifest.layers)}
        missing = [blob for blob in content.values() if not hold(blob.digest)]
        wanted = sum(blob.size for blob in missing)
        begun = (self.blobs.partial_size(blob.digest) for blob in missing)
        await self.workers.run(lambda: self.blobs.check_space(wanted - sum(begun)))
        if name:
            self.fetcher.arrivals.expect(name, missing)
        read = partial(read_image, self.blobs, digest, names, self.platform)

        async def bring(blobs: Sequence[Descriptor]) -> None:
            for blob in blobs:
                await self.fetcher.fetch(blob, asked)

        if follow is None:
            await bring(missing)
        else:
            await bring([blob for blob in missing if blob == manifest.config])
            ended, coming = threading.Event(), await self.workers.run(read)
            if bypass is not None and await bypass(coming, asked):
                logger.info("image fetched unpacked digest=%s", digest)
                return coming

            async def bring_layers() -> None:
                await bring(missing)
                ended.set()

            works: list[Callable[[], Awaitable[None]]] = [bring_layers]
            works.append(partial(follow, coming, ended.is_set))
            await for_each(works, lambda work: work(), at_once=len(works))
        image = await self.workers.run(read)
        if absent := missing_blobs(self.blobs, image):
            raise BadManifest(
                f"{absent[0].digest} has not the {absent[0].size} bytes that the manifest gives it"
            )
        logger.info("image fetched digest=%s blobs=%d bytes=%d", digest, len(missing), wanted)
        return image

    async def read(
        self, digest: Digest, names: Sequence[Reference], platform: Platform
    ) -> ImageRecord:
        """Return *digest* as this host sees it, once it has come for *platform*.

        Raises NoPlatform: it is for another one.
        """
        image = await self.workers.run(
            partial(read_image, self.blobs, digest, names, self.platform)
        )
        with suppress(NoPlatform):
            image.on(platform)
            return image
        raise NoPlatform(f"the image is made for {image.platform}, and not for {platform}")

    async def _fetch_manifest(
        self,
        digest: Digest,
        asked: list[BlobSource],
        hold: Hold,
        kind: str | None = None,
        depth: int = 0,
    ) -> Manifest:
        """Return the manifest for this host that *digest* is or leads to."""
        hold(digest)
        data = await self.fetcher.fetch_document(digest, kind, asked)
        decoded = decode_manifest_untrusted(data, kind)
        if isinstance(decoded, Manifest):
            return decoded
        try:
            entry = select_platform(decoded, self.platform)
        except NoPlatform:
            nested = [entry for entry in decoded.manifests if entry.media_type in INDEXES]
            for inner in nested[:NESTED_MAX] if depth < DEPTH_MAX else ():
                with suppress(NoPlatform):
                    return await self._fetch_manifest(
                        inner.digest, asked, hold, inner.media_type, depth + 1
                    )
            raise
        hold(entry.digest)
        data = await self.fetcher.fetch_document(entry.digest, entry.media_type, asked)
        found = decode_manifest_untrusted(data, entry.media_type)
        if isinstance(found, Index):
            raise BadManifest(f"{entry.digest} is an index, announced as a manifest")
        return found
