"""What of an image goes to a registry: its documents, and the blobs that they name.

Trio. An index goes whole or not at all: of one whose other platforms are not here, the registry
gets the manifest for this host. Attestations are not kept here, so an index that names some is
written again without them. Layers that are stored as plain tars, as `docker save` writes them, are
compressed on the way. Both give the image a digest of its own there.
"""

from __future__ import annotations

import hashlib
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing, asynccontextmanager
from dataclasses import replace

import trio

from swarmlet.images.catalog import ImageRecord
from swarmlet.images.compression import MAGIC_BYTES, Gzip, sniff
from swarmlet.images.errors import BadManifest
from swarmlet.images.manifest import (
    DEPTH_MAX,
    DOCKER_FOREIGN_LAYER,
    DOCKER_LAYER,
    FOREIGN_LAYER,
    OCI_LAYER,
    Descriptor,
    Manifest,
    decode_manifest_untrusted,
    encode_index,
    encode_manifest,
    is_attestation,
)
from swarmlet.images.reference import Digest, digest_of
from swarmlet.images.store import ImageStore
from swarmlet.util.records import dataclass
from swarmlet.util.waiting import for_each

#: Layers that are compressed at a time: the host has containers to run.
PACKED_AT_ONCE = 2
#: A layer's media type without compression, and with gzip's.
COMPRESSED = {
    OCI_LAYER: f"{OCI_LAYER}+gzip",
    FOREIGN_LAYER: f"{FOREIGN_LAYER}+gzip",
    DOCKER_LAYER: f"{DOCKER_LAYER}.gzip",
    DOCKER_FOREIGN_LAYER: f"{DOCKER_FOREIGN_LAYER}.gzip",
}


@dataclass(frozen=True, slots=True)
class Document:
    """A manifest or an index, byte by byte as it is sent."""

    data: bytes
    media_type: str

    @property
    def digest(self) -> Digest:
        return digest_of(self.data)


@dataclass(frozen=True, slots=True)
class Piece:
    """A blob as the registry gets it; *stored* is the one here that it is made of."""

    blob: Descriptor
    stored: Digest

    @property
    def is_packed(self) -> bool:
        return self.blob.digest != self.stored


@dataclass(frozen=True, slots=True)
class Parcel:
    """*documents*: each behind those that it names; the last one gets the tag."""

    documents: tuple[Document, ...]
    configs: tuple[Piece, ...]
    layers: tuple[Piece, ...]


async def pack(store: ImageStore, image: ImageRecord) -> Parcel:
    """Raises BlobNotFound if something of *image* is missing."""
    whole = await _collect(store, image.target)
    if whole is None or len(whole) == 1:
        data = await store.read_document(image.manifest_digest)
        manifest = image.manifest
        layers = {piece.stored: piece for piece in _as_stored(list(manifest.layers))}

        async def pack_layer(stored: Digest) -> None:
            layers[stored] = await _pack_layer(store, layers[stored].blob)

        await for_each(tuple(layers), pack_layer, at_once=PACKED_AT_ONCE)
        if any(piece.is_packed for piece in layers.values()):
            blobs = tuple(layers[layer.digest].blob for layer in manifest.layers)
            data = encode_manifest(replace(manifest, layers=blobs))
        documents = [Document(data, manifest.media_type)]
        return Parcel(tuple(documents), _as_stored([manifest.config]), tuple(layers.values()))
    manifests = [decoded for _, decoded in whole if decoded]
    return Parcel(
        tuple(document for document, _ in whole),
        _as_stored([manifest.config for manifest in manifests]),
        _as_stored([layer for manifest in manifests for layer in manifest.layers]),
    )


def _as_stored(blobs: list[Descriptor]) -> tuple[Piece, ...]:
    return tuple({blob.digest: Piece(blob, blob.digest) for blob in blobs}.values())


async def _collect(
    store: ImageStore, target: Descriptor, depth: int = 0
) -> list[tuple[Document, Manifest | None]] | None:
    """Return the documents that *target* is and leads to; None if something of it is missing."""
    if not store.has(target.digest) or depth > DEPTH_MAX:
        return None
    data = await store.read_document(target.digest)
    try:
        decoded = decode_manifest_untrusted(data, target.media_type)
    except BadManifest:
        return None  # an attestation: it is not kept here with its image
    document = Document(data, decoded.media_type)
    if isinstance(decoded, Manifest):
        is_whole = all(store.has(blob.digest) for blob in (decoded.config, *decoded.layers))
        return [(document, decoded)] if is_whole else None
    found: list[tuple[Document, Manifest | None]] = []
    entries = []
    for entry in decoded.manifests:
        inner = await _collect(store, entry, depth + 1)
        if inner is not None:
            found += inner
            sent, _ = inner[-1]
            again = Descriptor(sent.digest, len(sent.data), sent.media_type)
            is_same = sent.digest == entry.digest
            entries.append(entry if is_same else replace(again, platform=entry.platform))
        elif not is_attestation(entry):
            return None
    if tuple(entries) != decoded.manifests:
        if len(found) < 2:
            return found or None  # one image needs no index
        document = replace(document, data=encode_index(replace(decoded, manifests=tuple(entries))))
    return [*found, (document, None)]


async def _pack_layer(store: ImageStore, layer: Descriptor) -> Piece:
    """Find out what *layer* is when it is compressed: registries want to know that before."""
    as_it_is = Piece(layer, layer.digest)
    if layer.media_type not in COMPRESSED:
        return as_it_is
    described = replace(layer, media_type=COMPRESSED[layer.media_type], urls=())
    if known := store.packed.get(layer.digest):  # perhaps of an image that describes it otherwise
        return Piece(replace(described, digest=known.digest, size=known.size), layer.digest)
    async with store.open_blob(layer.digest) as stream:
        head = await anext(stream.chunks, b"")
    if sniff(head[:MAGIC_BYTES]):
        return as_it_is  # its media type is wrong about it
    total, size = hashlib.sha256(), 0
    async with _compressed(store, layer.digest) as chunks:
        async for chunk in chunks:
            total.update(chunk)
            size += len(chunk)
    digest = Digest(f"sha256:{total.hexdigest()}")
    packed = replace(described, digest=digest, size=size)
    store.packed = {stored: it for stored, it in store.packed.items() if store.has(stored)}
    store.packed[layer.digest] = packed
    return Piece(packed, layer.digest)


@asynccontextmanager
async def open_piece(
    store: ImageStore, piece: Piece, offset: int = 0
) -> AsyncIterator[AsyncIterator[bytes]]:
    """Give the bytes of *piece* from *offset* on, read and compressed while they are asked for."""
    if piece.is_packed:
        async with (
            _compressed(store, piece.stored) as chunks,
            aclosing(_behind(chunks, offset)) as rest,
        ):
            yield rest
    else:
        async with store.open_blob(piece.stored, offset=offset) as stream:
            yield stream.chunks


async def _behind(chunks: AsyncIterator[bytes], count: int) -> AsyncGenerator[bytes]:
    async for chunk in chunks:
        if rest := chunk[count:]:
            yield rest
        count = max(0, count - len(chunk))


@asynccontextmanager
async def _compressed(store: ImageStore, digest: Digest) -> AsyncIterator[AsyncIterator[bytes]]:
    """The same layer gives the same bytes each time."""

    async def compress(chunks: AsyncIterator[bytes]) -> AsyncGenerator[bytes]:
        compressor = Gzip()
        async for chunk in chunks:
            if data := await trio.to_thread.run_sync(compressor.compress, chunk):
                yield data
        yield compressor.flush()

    async with store.open_blob(digest) as stream, aclosing(compress(stream.chunks)) as packed:
        yield packed
