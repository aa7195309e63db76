"""Fetches from other nodes the images that this one lacks, or has only unpacked."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import replace

from swarmlet.images.catalog import ImageRecord
from swarmlet.images.document import read_document
from swarmlet.images.errors import BlobNotFound, ImageNotFound, NoPlatform
from swarmlet.images.hosted import is_foreign, named_in
from swarmlet.images.manifest import (
    DEPTH_MAX,
    INDEXES,
    MANIFESTS,
    Index,
    decode_manifest_untrusted,
    is_attestation,
    parts_of,
)
from swarmlet.images.reference import Digest
from swarmlet.images.store import ImageStore
from swarmlet.images.transfer import BlobSource


async def find_image(store: ImageStore, name: str) -> ImageRecord:
    """Return the image of this node, or else take that of another node.

    Raises:
        ImageNotFound: None has it.
    """
    try:
        return store.resolve(name)
    except ImageNotFound:
        if not await store.ask_others(name):
            raise
    return store.resolve(name)


async def complete_image(store: ImageStore, text: str) -> None:
    """Have other nodes give what is missing of the images that *text* means, if any are here.

    Raises:
        BlobNotFound: None does.
    """
    try:
        images = {image.digest: image for image in store.named(text)}
    except ImageNotFound:
        return  # whoever uses the image says so
    for digest, image in images.items():
        if store.is_complete(digest):
            continue
        names = [str(replace(name, tag=None, digest=digest)) for name in image.names]
        if not (names and await store.ask_others(names[0])):
            raise BlobNotFound(
                f"{text} is not whole on this node, and no other node gives its layers; "
                "`swarmlet pull` or `swarmlet image load` it again"
            )


async def fetch_named(store: ImageStore, manifest: bytes, sources: list[BlobSource]) -> bool:
    """Fetch what is missing below *manifest*, of any kind; return whether all of it is here now."""
    seen: set[Digest] = set()

    async def fetch_below(document: bytes, depth: int) -> bool:
        is_index = read_document(document, what="a manifest")["manifests"].is_given
        is_whole = True
        for blob in named_in(document):
            if blob.digest in seen:
                continue
            seen.add(blob.digest)
            try:
                await store.fetch_blob(blob, sources)
                if is_index and blob.media_type in MANIFESTS | INDEXES and depth < DEPTH_MAX:
                    is_whole &= await fetch_below(await store.read_document(blob.digest), depth + 1)
            except BlobNotFound:
                is_whole &= is_foreign(blob)
        return is_whole

    return await fetch_below(manifest, 0)


async def fetch_parts(
    store: ImageStore,
    digest: Digest,
    sources: Sequence[BlobSource],
    name: str | None,
    without: Collection[str],
) -> None:
    """If *digest* is an index, fetch each platform's image that *sources* give, and *name* it.

    They are not asked for the architectures *without*. Raises NoSpace, BadManifest.
    """
    try:
        index = decode_manifest_untrusted(await store.read_document(digest, sources))
    except BlobNotFound:
        return
    if not isinstance(index, Index):
        return
    absent = {part for kind, part in parts_of(index).items() if kind in without}
    is_tag = name is not None and "@" not in name
    for entry in index.manifests:
        one = entry.platform
        if one and entry.digest not in absent and not is_attestation(entry):
            with suppress(BlobNotFound, NoPlatform):
                await store.fetch(digest, *sources, reference=name, platform=one, by_hand=is_tag)
