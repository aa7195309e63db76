"""`--output`: the files of an image as a tar. Trio.

An image for several platforms has a directory for each, such as linux_arm64, as BuildKit names
them.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

from swarmlet.engine.files.archives import Send, send_root
from swarmlet.engine.files.rootfs import Stored
from swarmlet.images.manifest import (
    DEPTH_MAX,
    INDEXES,
    Descriptor,
    Index,
    Platform,
    decode_manifest_untrusted,
    is_attestation,
)
from swarmlet.images.reference import Digest
from swarmlet.images.store import ImageStore


async def send_files(images: ImageStore, digest: Digest, place: Path, send: Send) -> None:
    """Send all files of the image *digest*, with *place* as an empty directory to mount them at.

    Raises ImageError.
    """
    image = images.find(digest)
    with images.holding() as hold:
        for blob in image.content:
            hold(blob.digest)
        parts = [("", image)]
        if image.target.media_type in INDEXES:
            parts = [
                (str(platform).replace("/", "_"), await images.fetch_for(platform, manifest))
                async for platform, manifest in _parts(images, image.target)
            ]
        for place_in_row, (folder, part) in enumerate(parts, 1):
            layers, diff_ids = part.manifest.layers, part.config.diff_ids
            with images.builds.draft(layers, diff_ids, part.config.architecture) as draft:
                found = [str(path) for path in reversed(await images.unpack(draft))]
                view = Stored(layers=tuple(found), place=str(place))
                is_last = place_in_row == len(parts)
                await send_root(view, send, below=folder, is_last=is_last)


async def _parts(
    images: ImageStore, index: Descriptor, depth: int = 0
) -> AsyncIterator[tuple[Platform, Digest]]:
    """Yield the images of *index* that are here."""
    found = decode_manifest_untrusted(await images.read_document(index.digest), index.media_type)
    assert isinstance(found, Index)
    for entry in found.manifests:
        if not images.has(entry.digest) or is_attestation(entry):
            continue
        if entry.media_type in INDEXES:
            if depth < DEPTH_MAX:
                async for part in _parts(images, entry, depth + 1):
                    yield part
        elif entry.platform is not None:
            yield entry.platform, entry.digest
