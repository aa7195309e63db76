"""Summarises images and removals, with the unpacked sizes that Docker shows."""

from __future__ import annotations

import os
import struct
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import field

from swarmlet.images.blobs import Blobs
from swarmlet.images.catalog import ImageRecord
from swarmlet.images.compression import GZIP_MAGIC
from swarmlet.images.errors import BlobNotFound
from swarmlet.images.layers import Layers
from swarmlet.images.manifest import Descriptor, Platform
from swarmlet.images.reference import Digest
from swarmlet.util.records import dataclass


@dataclass(frozen=True, slots=True)
class ImageSummary:
    """A row of `image ls`: *size* is what it takes unpacked, *layers* the same by chain id.

    *unpacked_size* is None before the first container of the image. *parts* is what lies on the
    disk, by digest.
    """

    id: Digest
    digest: Digest
    references: tuple[str, ...]  # sorted by their long form, as in Docker
    size: int
    unpacked_size: int | None
    created_at: float
    labels: dict[str, str]
    platform: Platform
    #: Of all names, also those with a digest. Scripts take the first for one that a registry has:
    #: so first those that it was pushed to, then the one that it came by.
    repositories: tuple[str, ...] = ()
    tagged_at: float = 0.0  # 0.0 if unknown
    layers: dict[Digest, int] = field(default_factory=dict)
    parts: dict[Digest, int] = field(default_factory=dict)
    pushed: dict[str, Digest | None] = field(default_factory=dict)  # by repository
    is_only_here: bool = False

    def name_in(self, repository: str) -> str:
        """With the digest that it has there."""
        return f"{repository}@{self.pushed.get(repository) or self.digest}"


@dataclass(frozen=True, slots=True)
class Removal:
    """What a removal did: names that went, ids of images that went, bytes that came free.

    *owners* are the ids of the images that the names were of. *labels* are those of the images
    that went.
    """

    untagged: tuple[str, ...] = ()
    deleted: tuple[Digest, ...] = ()
    freed_bytes: int = 0
    owners: dict[str, Digest] = field(default_factory=dict)
    labels: dict[Digest, Mapping[str, str]] = field(default_factory=dict)

    @classmethod
    def of(cls, images: Sequence[ImageRecord], owners: dict[str, Digest], freed: int) -> Removal:
        labels = {image.id: image.config.labels for image in images}
        return cls(tuple(owners), tuple(labels), freed, owners, labels)


@dataclass(frozen=True, slots=True)
class DiskUsage:
    blob_bytes: int
    layer_bytes: int


# How large the layers of images are once they are unpacked: the size that Docker shows.


#: Bytes of the two empty blocks that each tar ends with.
TAR_END = 1024


class Sizes:
    def __init__(self, blobs: Blobs, layers: Layers) -> None:
        self._blobs = blobs
        self._layers = layers
        self._plain: dict[Digest, int] = {}  # what blobs said of themselves

    def summary(self, image: ImageRecord) -> ImageSummary:
        unpacked = [self._layers.find(chain_id) for chain_id in image.chain]
        layers = self.of(image)
        pushed = {name.familiar_name: name.digest for name in image.pushed}
        repositories = dict.fromkeys(name.familiar_name for name in image.names)
        return ImageSummary(
            image.id,
            image.digest,
            tuple(name.familiar for name in sorted(image.names, key=str) if name.tag),
            sum(layers.values()),
            sum(layer.size for layer in unpacked if layer) if all(unpacked) else None,
            image.config.created_at,
            dict(image.config.labels),
            image.config.platform,
            tuple(sorted(repositories, key=lambda name: name not in pushed)),
            image.tagged_at,
            layers,
            self.parts(image),
            pushed,
            image.is_only_here,
        )

    def of(self, image: ImageRecord) -> dict[Digest, int]:
        """Return the bytes of each layer of *image* by its chain id, bottom first.

        Those of its files where it is unpacked, and else those of its tar but for the end.
        """
        found = {}
        for chain_id, blob in zip(image.chain, image.manifest.layers, strict=False):
            layer = self._layers.find(chain_id)
            found[chain_id] = layer.size if layer is not None else self._plain_size(blob)
        return found

    def parts(self, image: ImageRecord) -> dict[Digest, int]:
        """Return the bytes on the disk of each blob of *image*, and of each unpacked layer."""
        parts = {
            digest: self._blobs.size(digest) or 0 for digest in {b.digest for b in image.content}
        }
        for chain_id in image.chain:
            if layer := self._layers.find(chain_id):
                # The id of a first layer that came uncompressed is its blob's digest.
                parts[chain_id] = parts.get(chain_id, 0) + layer.size
        return parts

    def total(self, blobs: Iterable[Digest], chain_ids: Iterable[Digest]) -> int:
        """Return the bytes on the disk of *blobs* and of unpacked layers."""
        layers = [self._layers.find(chain_id) for chain_id in chain_ids]
        unpacked = sum(layer.size for layer in layers if layer)
        return unpacked + sum(self._blobs.size(digest) or 0 for digest in blobs)

    def _plain_size(self, blob: Descriptor) -> int:
        if blob.digest not in self._plain:
            if self._blobs.size(blob.digest) is None:
                return blob.size
            size = max(blob.size, self._read(blob.digest))
            self._plain[blob.digest] = max(0, size - TAR_END)
        return self._plain[blob.digest]

    def _read(self, digest: Digest) -> int:
        """A gzip stream ends with its plain size, modulo 4 GiB. 0 where nothing is said."""
        try:
            with self._blobs.open(digest) as file:
                if os.pread(file.fileno(), 2, 0) != GZIP_MAGIC:
                    return 0
                file.seek(-4, os.SEEK_END)
                return int(struct.unpack("<I", file.read(4))[0])
        except BlobNotFound, OSError, struct.error:
            return 0
