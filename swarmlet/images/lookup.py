"""What an image at a registry is, without fetching its layers.

Trio. Like registry.py: import it when a registry is asked.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from swarmlet.images.catalog import ImageRecord
from swarmlet.images.config import decode_config_untrusted
from swarmlet.images.credentials import decode_credentials_untrusted
from swarmlet.images.document import DOCUMENT_BYTES_MAX
from swarmlet.images.errors import BadManifest, BlobNotFound, DigestMismatch, RegistryError
from swarmlet.images.manifest import (
    DEPTH_MAX,
    Descriptor,
    Manifest,
    Platform,
    decode_manifest_untrusted,
    is_attestation,
    select_platform,
)
from swarmlet.images.policy import RegistryPolicy
from swarmlet.images.reference import Reference, digest_of
from swarmlet.images.registry import check_registry, open_sources, resolve_by_first
from swarmlet.images.transfer import BlobSource


async def look_up(
    reference: Reference, policy: RegistryPolicy, registry_auth: str, platform: Platform
) -> ImageRecord:
    """Return what *reference* is for hosts of *platform*. Nothing is stored.

    Raises:
        ImageNotFound, RegistryError: As the registry says.
        BadManifest, NoPlatform: It is not an image, or none for such hosts.
    """
    check_registry(reference)
    credentials = decode_credentials_untrusted(registry_auth)
    async with open_sources(reference, policy, credentials=credentials) as sources:
        target = await resolve_by_first(sources)
        found, seen = target, []
        for _ in range(DEPTH_MAX + 1):
            data = await read_first(sources, found)
            seen.append(found)
            decoded = decode_manifest_untrusted(data, found.media_type or None)
            if isinstance(decoded, Manifest):
                config = decode_config_untrusted(await read_first(sources, decoded.config))
                content = (*seen, decoded.config, *decoded.layers)
                names = (reference,)
                return ImageRecord(target, found.digest, decoded, config, content, names)
            found = select_platform(decoded, platform)
    raise BadManifest(f"{reference.familiar}: too many indexes lie in each other")


async def platforms_of(
    reference: Reference, policy: RegistryPolicy, registry_auth: str
) -> tuple[Platform, ...]:
    """Return what hosts the image *reference* is for, which has a digest.

    Raises what look_up() does.
    """
    check_registry(reference)
    credentials = decode_credentials_untrusted(registry_auth)
    async with open_sources(reference, policy, credentials=credentials, connects=1) as sources:
        return await platforms_at(sources, await resolve_by_first(sources))


async def platforms_at(sources: Sequence[BlobSource], target: Descriptor) -> tuple[Platform, ...]:
    """The same of the manifest or index *target*, from any kind of source."""
    found = decode_manifest_untrusted(await read_first(sources, target), target.media_type or None)
    if isinstance(found, Manifest):
        return (decode_config_untrusted(await read_first(sources, found.config)).platform,)
    entries = (entry for entry in found.manifests if not is_attestation(entry))
    return tuple(entry.platform for entry in entries if entry.platform is not None)


async def read_first(sources: Sequence[BlobSource], document: Descriptor) -> bytes:
    """Return the bytes of *document* from the first of *sources* that gives them."""
    for mirror in sources[:-1]:
        with suppress(BlobNotFound, DigestMismatch, RegistryError):
            return await _read_from(mirror, document)
    return await _read_from(sources[-1], document)


async def _read_from(source: BlobSource, document: Descriptor) -> bytes:
    data = b""
    async with source.open_blob(document.digest, media_type=document.media_type) as stream:
        async for chunk in stream.chunks:
            data += chunk
            if len(data) > DOCUMENT_BYTES_MAX:
                raise BadManifest(f"{document.digest} is too long for a document of an image")
    if digest_of(data) != document.digest:
        raise DigestMismatch(f"{document.digest} was wanted, but the bytes are {digest_of(data)}")
    return data
