"""`--cache-from` and `--cache-to`: imports and exports the build cache.

Trio. Loaded when a build asks for it. A cache is in a registry, in a directory of this host, or in
the configuration of an image. It is read once, before the first step; its layers come when a step
needs them. What is wrong with one is told, and the build goes on without it, as BuildKit does.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Iterable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial

from swarmlet.build.cacheconfig import (
    Record,
    Table,
    find_config,
    read_inline,
    read_table,
    write_manifest,
    write_table,
)
from swarmlet.build.cachekeys import Recipes
from swarmlet.build.environment import BuildEnvironment
from swarmlet.build.errors import BuildError
from swarmlet.build.request import BuildRequest, CachePlace
from swarmlet.build.snapshot import Snapshot
from swarmlet.images.builds import Done
from swarmlet.images.credentials import decode_credentials_untrusted
from swarmlet.images.document import DOCUMENT_BYTES_MAX, read_document
from swarmlet.images.errors import BlobNotFound, ImageError, ImageNotFound, NoPlatform
from swarmlet.images.manifest import (
    INDEXES,
    MANIFESTS,
    OCI_MANIFEST,
    Descriptor,
    Index,
    Platform,
    decode_manifest_untrusted,
    select_platform,
)
from swarmlet.images.reference import Digest, digest_of, parse_reference
from swarmlet.images.registry import Registry
from swarmlet.images.store import ImageStore
from swarmlet.images.transfer import BlobSource
from swarmlet.util.records import dataclass
lazy from swarmlet.images.push import Document, Piece, PushContent, send_parcel

LATEST = "latest"


@dataclass(frozen=True, slots=True)
class Cache:
    name: str
    table: Table
    source: BlobSource


class Offers:
    """The caches that a build was told of."""

    def __init__(self, images: ImageStore, caches: Sequence[Cache] = ()) -> None:
        self._images = images
        self._caches = caches
        self._sources: dict[Digest, BlobSource] = {}

    def find(self, key: str, before: Snapshot) -> Done | None:
        """Return what the step with *key* did after *before*; its layer may not be here yet."""
        for cache in self._caches:
            if done := cache.table.find(key, before):
                if done.layer:
                    self._sources[done.layer.digest] = cache.source
                return done
        return None

    async def bring(self, layer: Descriptor) -> bool:
        """Fetch a layer that find() has named; False if it cannot be had any more."""
        if self._images.has(layer.digest):
            return True
        if (source := self._sources.get(layer.digest)) is None:
            return False
        try:
            await self._images.fetch_blob(layer, [source])
        except BlobNotFound:
            return False
        return True


@asynccontextmanager
async def open_caches(site: BuildEnvironment) -> AsyncIterator[Offers]:
    """Within the block the layers of `--cache-from` can be had."""
    async with AsyncExitStack() as stack:
        caches = []
        for place in site.request.cache_from:
            try:
                caches += await _open(site.images, site.request, place, stack)
            except (ImageError, OSError) as error:
                await site.note(f"--cache-from {place}: {error}; building without it")
        yield Offers(site.images, caches)


async def _open(
    images: ImageStore, request: BuildRequest, place: CachePlace, stack: AsyncExitStack
) -> list[Cache]:
    async def read(source: BlobSource, target: Descriptor) -> list[Cache]:
        tables = await _read(source, target, request.platforms or (images.platform,))
        return [Cache(str(place), table, source) for table in tables]

    if place.folder:
        store = request.open_store(place.folder)
        target = await store.find(place.digest, place.tag or LATEST)
        return await read(store, target)
    reference = parse_reference(place.name)
    try:
        image = images.resolve(place.name)
        if request.platforms and image.target.media_type in INDEXES:
            with suppress(ImageError):  # this node may have only some of its platforms
                return await read(images, image.target)
        config = await images.read_document(image.id)
        if (table := read_inline(config, image.manifest.layers)) is not None:
            return [Cache(str(place), table, images)]
    except ImageNotFound:
        pass
    login = await request.find_login(reference.registry)
    registry = Registry(
        reference, credentials=decode_credentials_untrusted(login), policy=images.registries
    )
    source = await stack.enter_async_context(registry)
    return await read(source, await registry.resolve())


async def _read(
    source: BlobSource, target: Descriptor, platforms: Sequence[Platform]
) -> list[Table]:
    """Of an image for several platforms, each of *platforms* has its own table."""
    data = await _fetch(source, target)
    manifest = read_document(data, what="a cache's manifest")
    config, layers = find_config(manifest)
    if config is not None:
        return [read_table(await _fetch(source, config), layers)]
    if manifest["manifests"].is_given:
        index = decode_manifest_untrusted(data)
        assert isinstance(index, Index)
        parts = []
        for platform in platforms:
            with suppress(NoPlatform):
                parts.append(select_platform(index, platform))
        if not parts:
            raise ImageError("this image is for other platforms")
        return [table for part in parts for table in await _read(source, part, ())]
    config = Descriptor(
        Digest(manifest["config"]["digest"].text()), 0, manifest["config"]["mediaType"].text()
    )
    if (table := read_inline(await _fetch(source, config), layers)) is None:
        raise ImageError("this image has no cache in it; build it with --cache-to type=inline")
    return [table]


async def _fetch(source: BlobSource, blob: Descriptor) -> bytes:
    """Return a document without having it in the store. Raises BlobNotFound."""
    kind = blob.media_type if blob.media_type not in MANIFESTS | INDEXES else None
    data = b""
    async with source.open_blob(blob.digest, media_type=kind or blob.media_type) as stream:
        async for piece in stream.chunks:
            data += piece
            if len(data) > DOCUMENT_BYTES_MAX:
                break
    if digest_of(data) != blob.digest:
        raise BlobNotFound(f"{blob.digest} is damaged there, or too long for a document")
    return data


# Writing.


async def write_caches(site: BuildEnvironment, builds: Sequence[Recipes], offers: Offers) -> None:
    """Write what *builds*, one for each platform, have done to all places of `--cache-to`.

    Raises BuildError.
    """
    for place in site.request.cache_to:
        if place.is_inline:
            continue  # it is in the image
        await site.note(f"Writing the cache {place}")
        records = [record for one in builds for record in one.records(whole=place.is_whole)]
        try:
            await _write_cache(site.images, site.request, place, records, offers)
        except BuildError as error:
            if not place.may_fail:
                raise
            await site.note(str(error))


async def _write_cache(
    images: ImageStore,
    request: BuildRequest,
    place: CachePlace,
    records: Iterable[Record],
    offers: Offers,
) -> None:
    """Write *records* to where `--cache-to` says. Raises BuildError."""
    config, layers = write_table(records)
    manifest = write_manifest(config, layers)
    described = Descriptor(digest_of(config), len(config), "")
    try:
        with images.holding() as hold:
            for blob in (described, *layers):
                hold(blob.digest)
            await images.ingest(described.digest, described.size, _whole(config))
            if place.folder:
                # Two writers would share the files of unfinished blobs, and lose each other's tags.
                async with images.sending.take(place.folder):
                    store = request.open_store(place.folder)
                    for blob in (*layers, described):
                        if not await store.has(blob.digest):
                            await _need(offers, blob)
                            async with images.open_blob(blob.digest) as stream:
                                await store.put(blob, stream.chunks)
                    target = Descriptor(digest_of(manifest), len(manifest), OCI_MANIFEST)
                    await store.put(target, _whole(manifest))
                    await store.name(target, place.tag or LATEST)
            else:
                await _push(images, request, place, described, manifest, layers, offers)
    except (ImageError, OSError) as error:
        raise BuildError(f"--cache-to {place}: {error}") from error


async def _whole(data: bytes) -> AsyncGenerator[bytes]:
    yield data


async def _need(offers: Offers, layer: Descriptor) -> None:
    if not await offers.bring(layer):
        raise BlobNotFound(f"the layer {layer.digest} is gone; build with --no-cache")


async def _push(
    images: ImageStore,
    request: BuildRequest,
    place: CachePlace,
    config: Descriptor,
    manifest: bytes,
    layers: Sequence[Descriptor],
    offers: Offers,
) -> None:
    name = parse_reference(place.name)
    parcel = PushContent(
        documents=(Document(manifest, OCI_MANIFEST),),
        configs=(Piece(config, config.digest),),
        layers=tuple(Piece(layer, layer.digest) for layer in layers),
    )
    credentials = decode_credentials_untrusted(await request.find_login(name.registry))
    bring = partial(_need, offers)
    await send_parcel(images, name, parcel, credentials=credentials, bring=bring)
