"""What the store tells of its images, and of what it removed."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import field

from swarmlet.images.catalog import ImageRecord
from swarmlet.images.manifest import Platform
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
