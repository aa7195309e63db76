"""Asks a registry about images without fetching layers: their manifests, and `docker search`.

Trio. Like registry.py: import it when a registry is asked.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Any
from urllib.parse import urlencode

from swarmlet.fields.jsontext import parse_json
from swarmlet.images.catalog import ImageRecord
from swarmlet.images.config import decode_config_untrusted
from swarmlet.images.credentials import Credentials, decode_credentials_untrusted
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
from swarmlet.images.reference import DEFAULT_REGISTRY, Reference, digest_of
from swarmlet.images.registry import Registry, check_registry, open_sources, resolve_by_first
from swarmlet.images.transfer import BlobSource
from swarmlet.util.records import dataclass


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


# `docker search`: the images of a registry, by a part of their names.


#: Where the public registry is searched. Others only list all that they have.
SEARCH_URL = "https://index.docker.io/v1/search"
ANSWER_BYTES_MAX = 4 << 20


@dataclass(frozen=True, slots=True)
class Hit:
    name: str
    description: str = ""
    stars: int = 0
    is_official: bool = False


async def search(
    text: str, limit: int, policy: RegistryPolicy, credentials: Credentials | None
) -> list[Hit]:
    """Return up to *limit* images whose name has *text*, which may begin with a registry's host.

    Raises RegistryError.
    """
    host, slash, term = text.partition("/")
    if not slash or not ("." in host or ":" in host or host == "localhost"):
        host, term = DEFAULT_REGISTRY, text
    # A user waits for the answer, and can try again.
    registry = Registry(Reference(host, ""), credentials=credentials, policy=policy, connects=1)
    async with registry:
        if host != DEFAULT_REGISTRY:
            names = [name for name in await registry.repositories() if term in name]
            return [Hit(f"{host}/{name}") for name in names[:limit]]
        url = f"{SEARCH_URL}?{urlencode({'q': term, 'n': limit})}"
        async with registry.ask("GET", url, {}) as response:
            if response.status != 200:
                raise RegistryError(f"the search was answered with {response.status}")
            data = await response.read(ANSWER_BYTES_MAX)
    return read_hits_untrusted(data)[:limit]


def read_hits_untrusted(data: bytes) -> list[Hit]:
    try:
        return [_read_hit(row) for row in parse_json(data)["results"]]
    except (ValueError, LookupError, TypeError) as error:
        raise RegistryError("the search was answered with no list of images") from error


def _read_hit(row: dict[str, Any]) -> Hit:
    return Hit(
        name=str(row["name"]),
        description=str(row.get("description") or ""),
        stars=int(row.get("star_count") or 0),
        is_official=row.get("is_official") is True,
    )
