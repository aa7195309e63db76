"""The images of this node: stored by digest, named by a table, unpacked once, shared with peers.

Trio. All work on the disk runs in threads, a few at a time; what is in memory is answered at once.
One store owns its directory:

    oci-layout, index.json, blobs/   an OCI image layout, as skopeo reads it (catalog.py, blobs.py)
    ingest/, layers/                 what is coming, what is unpacked (blobs.py, layers.py)
"""

from __future__ import annotations

import logging
import os
import time
from collections.abc import (
    AsyncGenerator,
    AsyncIterator,
    Awaitable,
    Callable,
    Collection,
    Iterator,
    Mapping,
    Sequence,
)
from contextlib import (
    AbstractAsyncContextManager,
    ExitStack,
    asynccontextmanager,
    contextmanager,
    suppress,
)
from dataclasses import replace
from functools import partial
from pathlib import Path

import trio

from swarmlet.images.archive import saved_of
from swarmlet.images.blobs import Blobs, holding
from swarmlet.images.builds import Builds, Claim, Results, no_claim
from swarmlet.images.catalog import Catalog, ImageRecord, plan_removal, read_new_name
from swarmlet.images.catalogfile import CatalogFile, missing_blobs
from swarmlet.images.config import ImageConfig
from swarmlet.images.errors import ImageError, ImageInUse, ImageNotFound
from swarmlet.images.export import Exporter
from swarmlet.images.extract import Limits
from swarmlet.images.garbage import discard, incoming
from swarmlet.images.hosted import HostedManifests, Uploads
from swarmlet.images.ingest import Hold, Ingester
from swarmlet.images.layers import Layers
from swarmlet.images.manifest import Descriptor, Platform, host_platform
from swarmlet.images.platforms import choose_loaded, choose_saved, plan_partial_removal
from swarmlet.images.policy import RegistryPolicy
from swarmlet.images.reference import Digest, Reference, parse_reference
from swarmlet.images.tags import Tags
from swarmlet.images.transfer import BlobSource, BlobStream, Fetcher, Tar, Workers
from swarmlet.images.unpacker import Unpacker
from swarmlet.images.usage import DiskUsage, ImageSummary, Removal, Sizes
from swarmlet.util.waiting import Notifier, Turns

logger = logging.getLogger(__name__)

#: Seconds for which the blobs of a fetch that broke off wait for the next one.
ORPHAN_AGE = 3600.0


class ImageStore:
    """See the module. Call open() first, or start run() and let it settle layers behind you."""

    def __init__(
        self,
        root: Path,
        *,
        platform: Platform | None = None,
        limits: Limits | None = None,
        boot: str | None = None,
        registries: RegistryPolicy | None = None,
        is_lean: bool = False,
    ) -> None:
        """The images of a host with *platform* (this one's), in the kernel's *boot* (the present
        one).

        *registries* are that host's settings for registries. One that *is_lean* keeps what other
        nodes have only unpacked.
        """
        self.is_lean = is_lean
        limits = limits or Limits()
        self.registries = registries or RegistryPolicy()
        self.tags = Tags(self.registries)
        #: What plain layers are when they are compressed for a registry (push.py).
        self.packed: dict[Digest, Descriptor] = {}
        #: What is sent just now: by repository and digest (push.py), or by a cache's directory.
        self.sending = Turns()
        self.platform = platform or host_platform(os.uname().machine)
        self._root = root
        #: Notified when images or names came or went.
        self.changed = Notifier()
        self._limits = limits
        self._blobs = Blobs(root, free_bytes_min=limits.free_bytes_min)
        self._layers = Layers(root, limits, boot=boot)
        self._sizes = Sizes(self._blobs, self._layers)
        self.builds = Builds(root, self._blobs, self._layers)
        self.workers = Workers()
        self._fetcher = Fetcher(self._blobs, self.workers)
        self.arrivals = self._fetcher.arrivals
        self._intake = Ingester(self._blobs, self.workers, self._fetcher, self.platform, limits)
        self._incoming = partial(incoming, self._blobs, self._discard)
        self._outlet = Exporter(self._blobs, self.workers)
        #: What this node's registry was given.
        self.hosted = HostedManifests(root, self._blobs, self.workers, self.changed)
        self.uploads = Uploads(self._blobs, self.workers)
        self._unpacking = Unpacker(self._blobs, self._layers, self.workers, self._fetcher)
        #: Has other nodes give an image by its name; False if none does. The daemon sets it.
        self.ask_others: Callable[[str], Awaitable[bool]] = _ask_nobody
        #: The same for its parts for other platforms.
        self.ask_for_parts: Callable[[str], Awaitable[object]] = _ask_nobody
        #: The image that is about to be removed for room; peers are not given its manifest.
        self.leaving: Digest | None = None
        #: The images that containers have at this moment; none is removed. The daemon sets it.
        self.in_use: Callable[[], Collection[Digest]] = tuple
        self._ledger = CatalogFile(
            root, self._blobs, self.workers, self.changed, lambda: self.in_use()
        )
        self.results = Results(self._ledger, self._discard, lambda: self.in_use())

    # Life.
    async def open(self) -> None:
        """Make or find the directories, remove what a crash left, and read the table."""
        await self.workers.run(self._open)

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Open the store, and until cancelled make durable what gets unpacked (unpacker.py)."""
        await self.open()
        await self._unpacking.run(task_status=task_status)

    def _open(self) -> None:
        self._root.mkdir(parents=True, exist_ok=True, mode=0o700)
        self._blobs.recover()
        self._layers.recover()
        self._ledger.load(self.platform)
        self.builds.load()
        self.hosted.load()
        logger.info("image store opened images=%d", len(self.catalog.images))

    # Asking.
    @property
    def catalog(self) -> Catalog:
        return self._ledger.catalog

    @property
    def revision(self) -> int:
        """Grows whenever an image, a name or a blob comes or goes."""
        return self.changed.rung + self._blobs.changes

    @property
    def losses(self) -> int:
        """Until this grows, an image that was complete still is."""
        return self._blobs.losses

    def images(self) -> tuple[ImageSummary, ...]:
        return tuple(self.summary(image) for image in self.catalog)

    def summary(self, image: ImageRecord) -> ImageSummary:
        return self._sizes.summary(image)

    def resolve(self, text: str) -> ImageRecord:
        """Return the image that a name, a digest, an id or its beginning means.

        Raises:
            ImageNotFound, AmbiguousImage, BadReference: With what to do.
        """
        return self.builds.find_draft(text) or self.catalog.resolve(text)

    def named(self, text: str) -> list[ImageRecord]:
        """As resolve(), but a name without a tag means all of its tags."""
        return [image for image, _ in self.catalog.named(text)]

    def find(self, digest: Digest) -> ImageRecord:
        """Return the image with this target, manifest or id. Raises ImageNotFound."""
        image = self.catalog.by_digest(digest) or self.builds.find_draft(digest)
        if image is None:
            raise ImageNotFound(f"{digest} is not on this node; fetch it from a node that has it")
        return image

    def config(self, digest: Digest) -> ImageConfig:
        return self.find(digest).config

    def blobs(self, digest: Digest) -> tuple[Descriptor, ...]:
        """Return all that belongs to an image, its manifest or index first."""
        return self.find(digest).content

    def has(self, digest: Digest) -> bool:
        """Whether the blob *digest* is here."""
        return self._blobs.size(digest) is not None

    def arrived(self, digest: Digest) -> int:
        """How many bytes of a blob are here that is being fetched."""
        return self._blobs.partial_size(digest)

    def is_complete(self, digest: Digest) -> bool:
        """Whether the image *digest* is here whole, for this host or for others."""
        image = self.catalog.by_digest(digest)
        return image is not None and not missing_blobs(self._blobs, image)

    def is_ready(self, digest: Digest) -> bool:
        """Whether the image *digest* is here with all that this host needs to run it."""
        return self.is_complete(digest) and not self.find(digest).lacks_own

    def is_unpacked(self, digest: Digest) -> bool:
        """Whether this host can run the image *digest*, with or without its blobs."""
        image = self.catalog.by_digest(digest)
        return (
            image is not None and not image.lacks_own and all(map(self._layers.find, image.chain))
        )

    def layers(self, digest: Digest) -> tuple[Path, ...]:
        """Return the lower directories of an image, topmost first.

        Raises:
            ImageError: unpack() did not bring them all into being yet.
        """
        found = [self._layers.find(chain_id) for chain_id in self.find(digest).chain]
        paths = [layer.path for layer in found if layer]
        if len(paths) != len(found):
            raise ImageError(f"{digest} is not unpacked; unpack it before it is used")
        return tuple(reversed(paths))

    def disk_usage(self) -> DiskUsage:
        return DiskUsage(self._blobs.total_bytes, self._layers.total_bytes)

    # Bringing in.
    async def import_rootfs(
        self,
        tar: Tar,
        *,
        reference: str | None,
        changes: Sequence[str] = (),
        message: str = "",
        platform: Platform | None = None,
    ) -> ImageSummary:
        """Make an image of one layer from a root file system's tar, as `docker import` does.

        Raises:
            BadReference, BadChange: Before a byte is read.
            BadLayer: The tar is none, or is hostile. Nothing is left of it.
        """
        names = (read_new_name(reference),) if reference else ()
        async with self._incoming() as hold:
            image = await self._intake.import_rootfs(tar, names, changes, message, hold, platform)
            (image,) = await self._add([image])
        return self.summary(image)

    async def make(
        self,
        config: ImageConfig,
        layers: Sequence[Descriptor],
        names: Sequence[Reference] = (),
        extras: Mapping[str, str] | None = None,
        annotations: Mapping[str, str] | None = None,
        by_hand: bool = True,
        claim: Claim = no_claim,
    ) -> ImageRecord:
        """Make an image of *layers* that are here, bottom first. Raises NoSpace, BadManifest.

        *extras* are further members of its configuration, *annotations* are its manifest's.
        One that a user asked for *by_hand* stays without a tag.
        """
        async with self._incoming() as hold:
            image = await self._intake.make(config, layers, names, hold, extras, annotations)
            claim(image.digest)
            (image,) = await self._add([image], by_hand=by_hand)
        return image

    async def load(self, tar: Tar, platforms: Sequence[Platform] = ()) -> tuple[str, ...]:
        """Take in the images of an archive; return their names, or ids where they have none.

        The archive is `docker save`'s or an OCI layout, compressed or not. All of it, or all that
        is for *platforms*, or nothing.

        Raises:
            BadArchive, NoPlatform: What is wrong with it.
        """
        async with self._incoming() as hold:
            images = await self._intake.load(tar, hold)
            if platforms:
                chosen = choose_loaded(images, platforms, self.catalog)
                images = [await self._intake.without(*one) for one in chosen]
            await self._add(images, is_loaded=True)
        return tuple(text for image in images for text in (image.references or (image.id,)))

    async def fetch(
        self,
        digest: Digest,
        *sources: BlobSource,
        reference: str | None = None,
        unpacks: bool = False,
        is_kept: bool = True,
        platform: Platform | None = None,
        by_hand: bool = False,
    ) -> ImageRecord:
        """Bring the image *digest* from the first of *sources* that has it, blob by blob.

        A transfer that broke off goes on, now or later and from any source. *reference* is the name
        it is known by in the cluster; it is stored with the digest and moves no tag. An image that
        shall run *unpacks* while it comes; unless it *is_kept*, its layers are not stored besides.
        One for other nodes is brought for their *platform*. One that a user asked for *by_hand*
        gets the tag of *reference* as it comes, unless that has a digest.

        Raises:
            BlobNotFound: No source has all of it; says why for each.
            NoSpace: It does not fit beside the disk's reserve.
            BadManifest, NoPlatform: It is not an image, or none for such hosts.
        """
        intake = replace(self._intake, platform=platform) if platform else self._intake
        names = []
        if reference:
            asked = parse_reference(reference)
            names.append(replace(asked, tag=None, digest=digest))
            if by_hand and not asked.digest:
                names.append(asked)
        name = reference or digest
        follow = self._unpacking.follow if unpacks else None
        with holding(self._blobs) as hold, ExitStack() as kept, self.arrivals.fetching(name):
            bypass = None if is_kept else partial(self._unpacking.bypass, kept)
            image = await intake.fetch(digest, sources, names, hold, name, follow, bypass)
            if platform:
                image = await self._intake.read(digest, names, platform)
            (image,) = await self._add([image], by_hand=by_hand)
        return image

    async def fetch_for(
        self, platform: Platform, digest: Digest, *sources: BlobSource
    ) -> ImageRecord:
        """Bring the image *digest* as hosts with *platform* use it. It gets into no list: hold its
        blobs. Raises as fetch()."""
        intake = replace(self._intake, platform=platform)
        with holding(self._blobs) as hold, self.arrivals.fetching(digest):
            return await intake.fetch(digest, sources, (), hold, digest)

    async def join(
        self,
        images: Sequence[ImageRecord],
        names: Sequence[Reference],
        notes: Mapping[str, str],
        by_hand: bool = True,
        claim: Claim = no_claim,
    ) -> ImageRecord:
        """Make one image of those for several platforms; *notes* are its annotations."""
        async with self._incoming() as hold:
            joined = await self._intake.join(images, names, hold, notes)
            claim(joined.digest)
            (joined,) = await self._add([joined], by_hand=by_hand)
        await self.results.drop(image.digest for image in images)
        return joined

    async def fetch_blob(self, blob: Descriptor, sources: list[BlobSource]) -> None:
        """Bring one blob, unless it is here. Raises BlobNotFound, NoSpace.

        A source that fails is taken out of *sources*.
        """
        await self._fetcher.fetch(blob, sources)

    async def read_document(self, digest: Digest, sources: Sequence[BlobSource] = ()) -> bytes:
        """Return a manifest, or whatever small a digest means; it is brought if it is not here.

        Raises:
            BlobNotFound: No source has it.
        """
        return await self._fetcher.fetch_document(digest, None, list(sources))

    async def ingest(self, digest: Digest, size: int, chunks: AsyncIterator[bytes]) -> None:
        """Store one blob. Raises DigestMismatch, NoSpace."""

        @asynccontextmanager
        async def opened(_: int) -> AsyncIterator[BlobStream]:
            yield BlobStream(size, 0, chunks)

        await self._fetcher.ingest(digest, size, opened)

    # Giving out.
    def open_blob(
        self,
        digest: Digest,
        *,
        offset: int = 0,
        media_type: str | None = None,
        urls: Sequence[str] = (),
    ) -> AbstractAsyncContextManager[BlobStream]:
        """Open a blob for a peer: a store is a BlobSource.

        A blob that is read from its start is verified on the way, and the last bytes of a rotten
        one never leave: DigestMismatch ends the stream, and the blob is gone from here.
        """
        return self._outlet.open_blob(digest, offset)

    def save(
        self,
        texts: Sequence[str],
        *,
        whole: bool = False,
        names: Sequence[Reference] = (),
        platforms: Sequence[Platform] = (),
    ) -> AsyncGenerator[bytes]:
        """Return an archive of the images *texts*, for `docker load`, skopeo and load().

        One that is asked for by a name with a tag carries that name alone; a name without a tag
        means all of its tags; one that is asked for by its id carries none.

        With *whole* an image keeps its digest, by which services name it, and has all platforms
        that are here. *names* are given to all of them there. Otherwise it is as hosts with
        *platforms* use it, or this one.

        Raises:
            ImageNotFound, NoPlatform: At once, before the first byte.
        """
        chosen = choose_saved(self.catalog, texts, platforms, whole=whole)
        is_whole = whole or len(platforms) > 1
        return self._outlet.archive(
            [saved_of(one, [*dict.fromkeys((*names, *own))], whole=is_whole) for one, own in chosen]
        )

    async def unpack(self, digest: Digest) -> tuple[Path, ...]:
        """Have every layer of an image unpacked; return the lower directories, topmost first.

        An image without layers gets an empty one.

        Raises:
            BlobNotFound: A layer is missing or was rotten: fetch the image again.
            BadLayer, DigestMismatch, NoSpace: The image cannot be unpacked here.
        """
        return await self._unpacking.unpack(self.find(digest))

    # Naming and removing.
    async def tag(self, source: str, target: str) -> None:
        """Give the image *source* the name *target*, taking it from the one that had it."""
        name = read_new_name(target)
        async with self._ledger.changing:
            image = self.resolve(source)
            await self._ledger.commit(self.catalog.with_name(image.digest, name, time.time()))
        logger.info("image tagged reference=%s digest=%s", name.familiar, image.digest)

    async def note_push(self, digest: Digest, name: Reference) -> None:
        async with self._ledger.changing:
            if (catalog := self.catalog.with_push(digest, name)) is not self.catalog:
                await self._ledger.commit(catalog)

    async def remove(
        self,
        text: str,
        *,
        force: bool = False,
        pins: Collection[Digest] = (),
        running: Collection[Digest] = (),
        users: Mapping[Digest, str] | None = None,
        platforms: Sequence[Platform] = (),
    ) -> Removal:
        """Take a name away, and with its last name the image, as `docker image rm` does.

        *pins* are the images that something on this node or in the cluster's specs needs. With
        *force* a pinned image loses its names only, and an id may stand for all of its names; not
        for those of an image that is *running*, as in Docker. With *platforms* it loses those
        alone, if it has others. *users* names the containers of an image, for a refusal.

        Raises:
            ImageNotFound, ImageInUse, NoPlatform: Nothing was done.
        """
        async with self._ledger.changing:
            image, pins = self.resolve(text), {*pins, *self.in_use()}
            meant = [image] if platforms else self.catalog.to_remove(image, text, force=force)
            parts, others = plan_partial_removal(image, platforms, self.catalog, pins)
            if parts:
                rest = await self._intake.without(image, parts)
                await self._ledger.commit(
                    self.catalog.without(others).with_image(rest), removes=True
                )
            else:
                gone, deleted = plan_removal(meant, text, pins, running, users or {}, force=force)
                deleted = self.results.put_off(deleted)
                catalog = self.catalog.without_names(gone).without([one.digest for one in deleted])
                await self._ledger.commit(catalog, removes=True)
        if parts:
            freed = await self._discard({blob.digest for blob in image.content})
            return Removal.of([v for v in image.variants if v.digest in parts], {}, freed)
        freed = await self._discard({blob.digest for item in deleted for blob in item.content})
        owners = {item.familiar: image.id for item in gone}
        return Removal.of(deleted, owners, freed)

    async def collect(
        self, pins: Collection[Digest], *, tagged_too: bool = False, by_hand: bool = True
    ) -> Removal:
        """Remove the images that no pin needs and that have no tag, and all that belongs to none.

        *pins* are digests of targets, manifests or ids: what tasks on this node use, and what
        current and previous specs of the cluster say. With *tagged_too* a tag protects no more
        (`image prune --all`). Unless it is *by_hand*, images stay that users brought without a tag.
        """
        async with self._ledger.changing:
            while True:
                kept = {*pins, *self.in_use(), *self.builds.spared(), *self.results.claimed()}
                kept |= set() if by_hand else self.catalog.kept()
                unwanted = self.catalog.unwanted(kept, tagged_too=tagged_too)
                images = [image for image in self.catalog if image.digest in unwanted]
                with suppress(ImageInUse):
                    if images:
                        await self._ledger.commit(self.catalog.without(unwanted), removes=True)
                    break
        freed = await self.sweep({blob.digest for image in images for blob in image.content})
        owners = {text: image.id for image in images for text in image.references}
        if images or freed:
            logger.info("images collected images=%d bytes=%d", len(images), freed)
        return Removal.of(images, owners, freed)

    async def sweep(self, gone: Collection[Digest] = ()) -> int:
        """Remove what belongs to no image, and return its bytes.

        Blobs wait for ORPHAN_AGE, for a fetch to go on with, unless their image is *gone*.
        """
        orphans = set(self._blobs.digests()) - self._needed()
        age = ORPHAN_AGE + self.uploads.busy_seconds()
        aged = await self.workers.run(partial(self._blobs.older, orphans, age))
        freed = await self._discard({*gone, *aged})
        await self.workers.run(self._blobs.discard_partials)
        return freed

    def idle_bytes(self, pins: Collection[Digest]) -> int:
        """Return what collect() would free with *tagged_too*, without what broke off."""
        idle = self.catalog.unwanted(pins, tagged_too=True)
        left = Catalog({key: one for key, one in self.catalog.images.items() if key not in idle})
        blobs = self.catalog.blobs() - left.blobs() - self.builds.blobs() - self.hosted.blobs()
        chains = self.catalog.chains() - left.chains() - self.builds.chains()
        return self._sizes.total(blobs, chains)

    async def _discard(self, candidates: Collection[Digest]) -> int:
        """Drop those blobs, and all layers, that no image needs. Slow, so not under the lock."""
        freed = await discard(self._blobs, self._layers, candidates, self._needed, self._chains)
        await self._ledger.catch_up()
        return freed

    def _chains(self) -> set[Digest]:
        return self.catalog.chains() | self.builds.chains() | self._unpacking.held_chains

    def _needed(self) -> set[Digest]:
        return self.catalog.blobs() | self.builds.blobs() | self.hosted.blobs()

    # Builds.
    @property
    def steps_size(self) -> int:
        """Bytes that are kept for the steps of builds alone."""
        return self.builds.size(self.catalog.parts())

    @property
    def step_uses(self) -> list[tuple[float, int]]:
        """When each part of those was used last, and its bytes."""
        return self.builds.uses(self.catalog.parts())

    async def forget_steps(self, *, older_than: float) -> int:
        """Forget what builds did that long ago, in seconds; return the bytes that came free."""
        gone = self.builds.forget(older_than=older_than, besides=self.catalog.parts())
        freed = await self._discard(gone)  # first, for a full disk has no room for the new list
        async with self._ledger.changing:
            await self.workers.run(self.builds.save)
        return freed

    @contextmanager
    def holding(self) -> Iterator[Hold]:
        """Give what forbids to discard a blob, until the end of the block."""
        with holding(self._blobs) as hold:
            yield hold

    def new_layer(self) -> Path:
        """Return where a layer may be written that take_layer() takes. Raises NoSpace."""
        return self._blobs.new_file()

    async def take_layer(self, file: Path, digest: Digest) -> None:
        """Take a whole layer that is on the disk for good. Hold it before."""
        await self.workers.run(partial(self._blobs.adopt, file, digest))

    # The catalog.
    async def _add(
        self, images: Sequence[ImageRecord], *, by_hand: bool = True, is_loaded: bool = False
    ) -> list[ImageRecord]:
        async with self._ledger.changing:
            images = self.catalog.new_of(images) if is_loaded else images
            stamped = []
            for image in images:
                self.builds.note_image(image.digest)
                tagged_at = time.time() if image.references else 0.0
                kept_at = time.time() if by_hand and not image.references else 0.0
                stamped.append(replace(image, tagged_at=tagged_at, kept_at=kept_at))
            catalog = self.catalog.with_images(stamped)
            await self._ledger.commit(catalog)
        for image in images:
            logger.info("image added digest=%s names=%s", image.digest, ",".join(image.references))
        return [catalog.images[image.digest] for image in images]  # with all of their names


async def _ask_nobody(_: str) -> bool:
    return False
