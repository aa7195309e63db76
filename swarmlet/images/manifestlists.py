"""`manifest inspect | create | push`: reads manifests at a registry, and makes manifest lists.

Trio. Like registry.py: import it when a registry is asked. A list is an index, whose images are for
several platforms.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace

from swarmlet.images.credentials import Credentials
from swarmlet.images.document import read_document
from swarmlet.images.errors import BadManifest, BlobNotFound, RegistryError
from swarmlet.images.lookup import read_first
from swarmlet.images.manifest import (
    INDEXES,
    OCI_MANIFEST,
    Descriptor,
    Index,
    Manifest,
    Platform,
    decode_manifest_untrusted,
    encode_index,
    index_type,
    read_descriptor,
)
from swarmlet.images.policy import RegistryPolicy
from swarmlet.images.push import Document, Piece, PushContent, send_parcel
from swarmlet.images.reference import Digest, Reference, digest_of
from swarmlet.images.registry import Registry, check_registry, open_sources, resolve_by_first
from swarmlet.images.store import ImageStore
from swarmlet.util.records import dataclass

#: Images of a list.
LISTED_MAX = 100


@dataclass(frozen=True, slots=True)
class Listed:
    """One image at a registry, and its manifest as the registry has it."""

    name: Reference
    target: Descriptor
    data: bytes


async def read_images(
    name: Reference, policy: RegistryPolicy, credentials: Credentials | None, *, each: bool
) -> tuple[bytes, list[Listed]]:
    """Return the document that *name* means, and if *each* the images that it leads to.

    Raises ImageNotFound, RegistryError, BadManifest.
    """
    check_registry(name)
    async with open_sources(name, policy, credentials=credentials) as sources:
        target = await resolve_by_first(sources)
        data = await read_first(sources, target)
        if not each:
            return data, []
        document = read_document(data, what="the manifest")
        kind = document["mediaType"].text("") or target.media_type
        if kind in INDEXES or document["manifests"].is_given:
            found = []
            for entry in map(read_descriptor, document["manifests"].items(most=LISTED_MAX)):
                part = await read_first(sources, entry)
                found.append(Listed(name.at(entry.digest), entry, part))
            return data, found
        target = replace(target, size=len(data), media_type=kind or OCI_MANIFEST)
        with suppress(BadManifest, BlobNotFound, RegistryError):  # a chart has no platform
            config = read_document(
                await read_first(sources, read_descriptor(document["config"])), what="its config"
            )
            system, machine = config["os"].text(), config["architecture"].text()
            more = config["variant"].text(""), config["os.version"].text("")
            platform = Platform(system, machine, *more, config["os.features"].texts())
            target = replace(target, platform=platform)
        return data, [Listed(name, target, data)]


async def push_list(
    store: ImageStore,
    name: Reference,
    images: Sequence[Listed],
    policy: RegistryPolicy,
    credentials: Credentials | None,
) -> Digest:
    """Make an index of *images*, which are at the registry of *name*, and push it as *name*.

    Raises RegistryError, BadManifest.
    """
    manifests, mounts = [], dict[Digest, list[str]]()
    for one in images:
        if one.name.registry != name.registry:
            raise RegistryError(
                f"{one.name.familiar} is at another registry than {name.familiar}: a list can only"
                f" name images of its own; push it to {name.registry} first"
            )
        if one.target.platform is None:
            raise BadManifest(
                f"{one.name.familiar} does not say what it runs on: give it with"
                f" `swarmlet manifest annotate --os linux --arch … {name.familiar} …`"
            )
        if digest_of(one.data) != one.target.digest:
            raise BadManifest(f"{one.name.familiar}: its manifest is not {one.target.digest}")
        manifest = decode_manifest_untrusted(one.data, one.target.media_type)
        if not isinstance(manifest, Manifest):
            raise BadManifest(f"{one.name.familiar} is a list itself; name its images by digest")
        manifests.append(manifest)
        if one.name.repository != name.repository:
            for blob in (manifest.config, *manifest.layers):
                sources = mounts.setdefault(blob.digest, [])
                if one.name.repository not in sources:
                    sources.append(one.name.repository)
    targets = tuple(one.target for one in images)
    index = Index(targets, index_type(target.media_type for target in targets))
    data = encode_index(index)
    documents = [Document(one.data, one.target.media_type) for one in images]
    layers = (layer for manifest in manifests for layer in manifest.layers)
    parcel = PushContent(
        documents=(*documents, Document(data, index.media_type)),
        configs=_pieces([manifest.config for manifest in manifests]),
        # A repository need not have a layer that is fetched from its maker, as Windows' base is.
        layers=_pieces([layer for layer in layers if layer.digest in mounts or not layer.urls]),
    )

    async def bring(blob: Descriptor) -> None:
        """Take a blob over this node if the registry does not take it from another repository."""
        if blob.digest not in mounts:
            raise RegistryError(
                f"{name.familiar_name} no longer has {blob.digest}; push its image again"
            )
        source = replace(name, repository=mounts[blob.digest][0])
        async with Registry(source, credentials=credentials, policy=policy) as registry:
            await store.fetch_blob(blob, [registry])

    await send_parcel(
        store, name, parcel, credentials=credentials, bring=bring, policy=policy, mounts=mounts
    )
    return digest_of(data)


def _pieces(blobs: Sequence[Descriptor]) -> tuple[Piece, ...]:
    return tuple({blob.digest: Piece(blob, blob.digest) for blob in blobs}.values())
