"""Pushes images to a registry: the writing half of the OCI distribution API.

Trio. Loaded when an image is pushed. What the registry has is not sent, what another of its
repositories has is mounted from there, and the rest goes up in streams, a few at a time. The
manifest comes last, so that no client pulls half an image.
"""

from __future__ import annotations

import hashlib
import logging
import random
import re
from collections.abc import (
    AsyncGenerator,
    AsyncIterator,
    Awaitable,
    Callable,
    Iterable,
    Mapping,
    Sequence,
)
from contextlib import AbstractAsyncContextManager, aclosing, asynccontextmanager
from dataclasses import field, replace
from functools import partial
from typing import TypeAlias
from urllib.parse import urlencode

import trio

from swarmlet.images.catalog import ImageRecord
from swarmlet.images.compression import MAGIC_BYTES, Gzip, sniff
from swarmlet.images.credentials import Credentials
from swarmlet.images.errors import (
    BadManifest,
    ImageNotFound,
    RegistryDenied,
    RegistryError,
    RegistryUnavailable,
)
from swarmlet.images.http import Response, Upload, join_url, split_url
from swarmlet.images.manifest import (
    DEPTH_MAX,
    DOCKER_FOREIGN_LAYER,
    DOCKER_LAYER,
    FOREIGN_LAYER,
    OCI_LAYER,
    Descriptor,
    Manifest,
    Platform,
    decode_manifest_untrusted,
    encode_index,
    encode_manifest,
    is_attestation,
)
from swarmlet.images.policy import RegistryPolicy
from swarmlet.images.reference import NO_REGISTRY, Digest, Reference, digest_of
from swarmlet.images.registry import Registry
from swarmlet.images.responses import read_refusal
from swarmlet.images.store import ImageStore
from swarmlet.util.records import dataclass
from swarmlet.util.waiting import for_each

logger = logging.getLogger(__name__)

# What of an image goes to a registry: its documents, and the blobs that they name.
#
# Trio. An index goes whole or not at all: of one whose other platforms are not here, the registry
# gets the manifest for this host. Attestations are not kept here, so an index that names some is
# written again without them. Layers that are stored as plain tars, as `docker save` writes them,
# are compressed on the way. Both give the image a digest of its own there.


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
class PushContent:
    """*documents*: each behind those that it names; the last one gets the tag."""

    documents: tuple[Document, ...]
    configs: tuple[Piece, ...]
    layers: tuple[Piece, ...]


async def pack(store: ImageStore, image: ImageRecord) -> PushContent:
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
        return PushContent(tuple(documents), _as_stored([manifest.config]), tuple(layers.values()))
    manifests = [decoded for _, decoded in whole if decoded]
    return PushContent(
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


#: Layers that are sent at a time.
UPLOADS = 3
#: An upload is tried again so often without getting further.
TRIES_MAX = 4
#: Other repositories that one token is asked for: the address of that request has a limit. And
#: those that are tried for one blob: a name of ours does not prove that the image was ever pushed.
SOURCES_MAX = 8
MOUNTS_MAX = 3

Bring: TypeAlias = Callable[[Descriptor], Awaitable[None]]
#: Answers to uploads that the registry knows nothing of, or other bytes than we do.
LOST = frozenset({404, 416})
#: After these answers about a blob it is uploaded. S3 says 403 of a missing file.
UNKNOWN = frozenset({400, 403, 404, 405})
#: Docker's words for a refusal without any.
PLAIN_REFUSALS = {
    401: ("unauthorized", "authentication required"),
    403: ("denied", "requested access to the resource is denied"),
    413: ("blob upload invalid", "the layer is larger than the registry, or its proxy, allows"),
}


@dataclass(slots=True)
class Departure:
    """How far a layer is: Docker's word for it, and the bytes that are sent."""

    size: int
    status: str = "Preparing"
    sent: int = 0


@dataclass(frozen=True, slots=True)
class Place:
    """Where an upload goes, and the bytes of it that are there."""

    address: str
    offset: int = 0


#: There is nothing to upload.
MOUNTED = Place("")


@dataclass(frozen=True, slots=True)
class Pushed:
    """What a tag means at the registry now."""

    tag: str
    digest: Digest
    size: int


@dataclass(slots=True)
class Departures:
    """The progress of a push: its layers by their digests on this node."""

    layers: dict[Digest, Departure] = field(default_factory=dict)

    def expect(self, layers: Iterable[Descriptor]) -> None:
        for layer in layers:
            self.layers.setdefault(layer.digest, Departure(layer.size))

    def note(self, piece: Piece, status: str, sent: int = 0) -> None:
        if (layer := self.layers.get(piece.stored)) is not None:
            layer.status, layer.size, layer.sent = status, piece.blob.size, sent


def find_names(store: ImageStore, name: Reference, *, all_tags: bool) -> list[Reference]:
    """Return *name*, or all names here that differ from it in the tag alone.

    Raises:
        ImageNotFound: There is none, in the words that Docker has for it.
    """
    names = (other for image in store.catalog for other in image.names if other.tag)
    tagged = sorted((other for other in names if other.name == name.name), key=str)
    if not tagged:
        raise ImageNotFound(
            f"An image does not exist locally with the tag: {name.familiar_name}; give it that name"
            " with `swarmlet image tag`"
        )
    if not all_tags and name not in tagged:
        raise ImageNotFound(f"tag does not exist: {name.familiar}")
    return tagged if all_tags else [name]


async def push(
    store: ImageStore,
    name: Reference,
    *,
    credentials: Credentials | None = None,
    departures: Departures | None = None,
    rng: random.Random | None = None,
    platform: Platform | None = None,
    source: str = "",
) -> Pushed:
    """Send the image *name* to the registry that its name says, under its tag.

    With *platform* it is the image for that one alone. A build gives the digest of its result as
    *source*, since another build may have taken the name by now.

    Raises:
        ImageNotFound, NoPlatform: It is not here.
        RegistryDenied, RegistryUnavailable, RegistryError: As the registry says.
        BlobNotFound, DigestMismatch: A part of it is damaged here.
    """
    if name.registry == NO_REGISTRY:
        raise RegistryError(
            f"{name.familiar}: {NO_REGISTRY}/ is not a registry, but stands for images of the site;"
            " give the image a name that begins with its registry, such as"
            f" {NO_REGISTRY}:5000/{name.repository}"
        )
    whole = store.resolve(source or str(name))
    image = whole.on(platform) if platform else whole
    with store.holding() as hold:
        for blob in image.content:
            hold(blob.digest)
        departures = departures or Departures()
        departures.expect(image.manifest.layers)
        parcel = await pack(store, image)
        departures.expect(piece.blob for piece in parcel.layers if not piece.is_packed)
        await send_parcel(
            store, name, parcel, credentials=credentials, departures=departures, rng=rng
        )
    document = parcel.documents[-1]
    logger.info("image pushed reference=%s digest=%s", name.familiar, document.digest)
    try:
        await store.note_push(whole.digest, replace(name, tag=None, digest=document.digest))
    except OSError as exc:  # a full disk: the push has worked all the same
        logger.warning("digest at the registry not stored reference=%s reason=%s", name, exc)
    return Pushed(name.tag or "", document.digest, len(document.data))


async def send_parcel(
    store: ImageStore,
    name: Reference,
    parcel: PushContent,
    *,
    credentials: Credentials | None,
    departures: Departures | None = None,
    rng: random.Random | None = None,
    bring: Bring | None = None,
    policy: RegistryPolicy | None = None,
    mounts: Mapping[Digest, Sequence[str]] | None = None,
) -> None:
    """Send what *parcel* has, of which the caller holds what is here. Raises as push().

    *bring* is asked for a layer that neither the registry nor this node has. *mounts* says of blobs
    in which other repositories of the registry they are, if the caller knows it.
    """

    async def send(mounts: Mapping[Digest, Sequence[str]]) -> None:
        others = sorted({other for found in mounts.values() for other in found})
        scopes = [f"repository:{name.repository}:pull,push"]
        scopes += [f"repository:{other}:pull" for other in others]
        async with Registry(
            name, credentials=credentials, policy=policy or store.registries, rng=rng, scopes=scopes
        ) as registry:
            push = _Push(store, name, registry, mounts, departures or Departures(), bring)
            await push.send(parcel)

    known = find_mounts(store, name, parcel) if mounts is None else mounts
    try:
        await send(known)
    except RegistryDenied:
        if not known:
            raise
        await send({})  # it may be the other repositories that we have no right to


def find_mounts(store: ImageStore, name: Reference, parcel: PushContent) -> dict[Digest, list[str]]:
    """Say of blobs in which other repositories of the same registry they may be, by our names."""
    found: dict[Digest, list[str]] = {}
    sources: set[str] = set()
    wanted = {piece.stored for piece in (*parcel.configs, *parcel.layers)}
    for image in store.catalog:
        if wanted.isdisjoint(blob.digest for blob in image.content):
            continue
        for other in (*image.names, *sorted(image.former_names, key=str)):
            if other.registry != name.registry or other.repository == name.repository:
                continue
            if other.repository in sources or len(sources) < SOURCES_MAX:
                sources.add(other.repository)
                for blob in image.content:
                    known = found.setdefault(blob.digest, [])
                    if other.repository not in known and len(known) < MOUNTS_MAX:
                        known.append(other.repository)
    return found


@dataclass(frozen=True, slots=True)
class _Push:
    store: ImageStore
    name: Reference
    registry: Registry
    mounts: Mapping[Digest, Sequence[str]]
    departures: Departures
    bring: Bring | None = None

    async def send(self, parcel: PushContent) -> None:
        # The small ones first and by themselves: they find out what the registry wants.
        for piece in parcel.configs:
            await self._send_blob(piece)
        await for_each(parcel.layers, self._send_blob, at_once=UPLOADS)
        for document in parcel.documents:
            await self._send_document(document, is_last=document is parcel.documents[-1])

    def _turn(self, digest: Digest) -> AbstractAsyncContextManager[None]:
        """Pushes of one repository send what they share one after the other.

        The second then finds a blob there. And while the distribution project's registry stores a
        digest again, it may refuse manifests that name it.
        """
        return self.store.sending.take(f"{self.name.name}@{digest}")

    async def _send_blob(self, piece: Piece) -> None:
        # Asked before the turn: at a silent registry, pushes would fail one after the other.
        ended = self.store.sending.ended
        if not await self._has(piece):
            async with self._turn(piece.blob.digest):
                # A turn that has ended since, waited for or not, may have brought the blob.
                if self.store.sending.ended == ended or not await self._has(piece):
                    await self._send_missing(piece)
                    return
        self.departures.note(piece, "Layer already exists")

    async def _send_missing(self, piece: Piece) -> None:
        place = await self._mount(piece) or await self._begin()
        if place == MOUNTED:
            return
        if self.bring is not None and not self.store.has(piece.stored):
            await self.bring(piece.blob)
        failures, reached = 0, 0
        while True:
            try:
                if failures:
                    if await self._has(piece):
                        break  # what broke off was the answer
                    place = await self._find_rest(place)
                await self._upload(piece, place)
                break
            except RegistryUnavailable as error:
                failures = 1 if place.offset > reached else failures + 1
                reached = max(reached, place.offset)
                if failures > TRIES_MAX:
                    raise
                logger.info("upload broke off digest=%s reason=%s", piece.blob.digest, error)
                await self.registry.pause(failures)
        self.departures.note(piece, "Pushed")

    async def _has(self, piece: Piece) -> bool:
        path = f"{self.name.repository}/blobs/{piece.blob.digest}"
        async with self.registry.ask("HEAD", path, {}) as response:
            if response.status in UNKNOWN:
                return False
            await self._check(response)
            return True

    async def _mount(self, piece: Piece) -> Place | None:
        """Have the registry take the blob from another of its repositories: MOUNTED if it did.

        If it did not, it may have begun an upload.
        """
        place = None
        for source in self.mounts.get(piece.stored, ()):
            query = urlencode({"mount": piece.blob.digest, "from": source})
            path = f"{self.name.repository}/blobs/uploads/?{query}"
            try:
                async with self.registry.ask("POST", path, {}) as response:
                    if response.status == 201:
                        self.departures.note(piece, f"Mounted from {source}")
                        return MOUNTED
                    if response.status == 202:
                        place = Place(find_address(response))
            except RegistryUnavailable:  # some answer 500 to a mount, and take an upload
                break
        return place

    async def _begin(self) -> Place:
        path = f"{self.name.repository}/blobs/uploads/"
        async with self.registry.ask("POST", path, {}) as response:
            await self._check(response)
            return Place(find_address(response))

    async def _find_rest(self, place: Place) -> Place:
        """Return where an upload that broke off goes on.

        Registries on the distribution project's 2.x forget such an upload: it begins again.
        """
        async with self.registry.ask("GET", place.address, {}) as response:
            kept = re.fullmatch(r"(?:bytes=)?0-([0-9]{1,18})", response.headers.get("range", ""))
            if response.status == 204 and kept and int(kept[1]):
                return Place(find_address(response), int(kept[1]) + 1)
        return await self._begin()

    async def _upload(self, piece: Piece, place: Place) -> None:
        """Send the blob, from the place on, in one request, and have it stored by a second one."""
        address, size = place.address, piece.blob.size
        self.departures.note(piece, "Pushing", place.offset)
        if place.offset < size:
            headers = {"content-type": "application/octet-stream"}
            if place.offset:
                headers["content-range"] = f"{place.offset}-{size - 1}"
            body = Upload(size - place.offset, partial(self._opened, piece, place.offset))
            async with self.registry.ask("PATCH", address, headers, body) as response:
                await self._check_upload(response)
                address = find_address(response) if "location" in response.headers else address
        separator = "&" if "?" in address else "?"
        address += separator + urlencode({"digest": piece.blob.digest})
        async with self.registry.ask("PUT", address, {}) as response:
            await self._check_upload(response)

    async def _check_upload(self, response: Response) -> None:
        if response.status in LOST:
            raise RegistryUnavailable(f"{self.registry} has lost the upload of a layer")
        await self._check(response)

    @asynccontextmanager
    async def _opened(self, piece: Piece, offset: int) -> AsyncIterator[AsyncIterator[bytes]]:
        async def count(chunks: AsyncIterator[bytes]) -> AsyncGenerator[bytes]:
            sent = offset
            async for chunk in chunks:
                yield chunk
                sent += len(chunk)
                self.departures.note(piece, "Pushing", sent)

        async with (
            open_piece(self.store, piece, offset) as chunks,
            aclosing(count(chunks)) as counted,
        ):
            yield counted

    async def _send_document(self, document: Document, *, is_last: bool) -> None:
        reference = self.name.tag if is_last else document.digest
        path = f"{self.name.repository}/manifests/{reference}"
        headers = {"content-type": document.media_type}
        async with (
            self._turn(document.digest),
            self.registry.ask("PUT", path, headers, document.data) as response,
        ):
            await self._check(response)
            # A network's login page says 200 to everything.
            if response.status == 200 and "html" in response.headers.get("content-type", ""):
                raise RegistryError(f"{self.registry} answers with a web page: nothing is pushed")
            stored = response.headers.get("docker-content-digest", document.digest)
        if stored != document.digest:
            raise RegistryError(
                f"{self.registry} has stored {stored} in place of {document.digest}"
            )

    async def _check(self, response: Response) -> None:
        """Raise what the registry says, in the form that Docker gives it, unless it is content."""
        if response.status // 100 == 2:  # not only the specification's: ECR says 201 to a PATCH
            return
        code, message = await read_refusal(response)
        plain = PLAIN_REFUSALS.get(response.status, (f"status {response.status}", ""))
        code = code.lower().replace("_", " ") or plain[0]
        text = f"{code}: {message or plain[1] or 'the registry does not say why'}"
        host = self.name.registry
        if response.status in (401, 403):
            raise RegistryDenied(
                f"{text}; log in with `swarmlet login {host}` as a user who may push to"
                f" {self.name.familiar_name}"
            )
        raise RegistryError(f"{text} ({host} answered {response.status})")


def find_address(response: Response) -> str:
    """Return where an upload has to go.

    A registry behind a proxy often does not know that it is asked with TLS.

    Raises:
        RegistryError: It says no place, or one that would take the upload out of TLS.
    """
    location = response.headers.get("location", "")
    if not location:
        raise RegistryError(f"{response.url} does not say where the upload has to go")
    address = join_url(response.url, location)
    asked, given = split_url(response.url)[0], split_url(address)[0]
    if asked.scheme == "https" and given.scheme == "http":
        if asked.host != given.host:
            raise RegistryError(f"{asked} sends the upload to {given}, which has no TLS")
        return address.replace("http", "https", 1)
    return address
