"""Selects the platforms of a multi-platform image to save, load or remove. Pure."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import replace

from swarmlet.images.catalog import ANY_USER, Catalog, ImageRecord, is_pinned
from swarmlet.images.errors import ImageInUse, NoPlatform
from swarmlet.images.manifest import INDEXES, Platform
from swarmlet.images.reference import Digest, Reference, parse_reference


def narrowed(image: ImageRecord, platforms: Sequence[Platform]) -> ImageRecord:
    """Return *image* with the content for *platforms* alone. Raises NoPlatform.

    For several it keeps its index, and so its digest; for one it is that platform's image.
    """
    chosen = tuple({one.digest: one for one in map(image.on, platforms)}.values())
    if len(chosen) == 1:
        return chosen[0]
    needed = {blob.digest for one in chosen for blob in one.content}
    content = [b for b in image.content if b.digest in needed or b.media_type in INDEXES]
    own = next((one for one in chosen if one.digest == image.manifest_digest), chosen[0])
    return replace(own, target=image.target, content=tuple(content), variants=chosen)


def choose_saved(
    catalog: Catalog, texts: Sequence[str], platforms: Sequence[Platform], *, whole: bool
) -> list[tuple[ImageRecord, list[Reference]]]:
    """Return the images that *texts* mean, each with the tags that it carries in an archive.

    One that goes *whole* carries the name before its digest, which is what its service was created
    with: `app@digest` stands for `app:latest`. Where several ask for one tag, the image that has it
    here gets it, or else the last. Raises ImageNotFound, NoPlatform.
    """
    images: dict[Digest, ImageRecord] = {}
    owners: dict[Reference, ImageRecord] = {}
    for text in texts:
        for found, name in catalog.named(text):
            image = narrowed(found, platforms) if platforms else found
            images.setdefault(image.digest, image)
            written, at, _ = text.partition("@")
            if whole and at and not found.has_id(written):
                name = parse_reference(written)
            if name and not (name in owners and name in owners[name].names):
                owners[name] = image
    names: dict[Digest, list[Reference]] = {digest: [] for digest in images}
    for name, owner in owners.items():
        names[owner.digest].append(name)
    return [(image, names[digest]) for digest, image in images.items()]


def choose_loaded(
    images: Sequence[ImageRecord], platforms: Sequence[Platform], catalog: Catalog
) -> list[tuple[ImageRecord, set[Digest]]]:
    """Return those *images* of an archive that are for *platforms*, with the manifests to leave.

    A platform that is here already is not left. Raises NoPlatform: none is for one of them.
    """
    chosen, served = [], set()
    for image in images:
        wanted = set()
        for platform in platforms:
            with suppress(NoPlatform):
                wanted.add(image.on(platform).digest)
                served.add(platform)
        if wanted:
            known = catalog.images.get(image.digest)
            kept = wanted | (_manifests(known) if known else set())
            chosen.append((image, _manifests(image) - kept))
    if lacking := [platform for platform in platforms if platform not in served]:
        there = {str(one.platform) for image in images for one in image.variants or (image,)}
        raise NoPlatform(
            f"the archive has no image for {lacking[0]}, only for {', '.join(sorted(there))}"
        )
    return chosen


def plan_partial_removal(
    image: ImageRecord, platforms: Sequence[Platform], catalog: Catalog, pins: Collection[Digest]
) -> tuple[set[Digest], set[Digest]]:
    """Return the manifests that *image* loses with *platforms*, and the images that go with them.

    Those are the nameless ones that `run --platform` made of its parts. There are no manifests if
    the whole image is meant.

    Raises:
        NoPlatform, ImageInUse: With the reason.
    """
    gone = {image.on(platform).digest for platform in platforms}
    if not gone or gone >= {one.digest for one in image.variants or (image,)}:
        return set(), set()
    if image.manifest_digest in gone and is_pinned(image, pins):
        raise ImageInUse(
            f"conflict: unable to delete the image for {image.config.platform} - it is needed by"
            f" {ANY_USER}; remove those first"
        )
    others = [one for one in catalog if one is not image and gone & _manifests(one)]
    for other in others:
        if other.references or is_pinned(other, pins):
            what = f"{other.references[0]} has it, too" if other.references else "it is in use"
            raise ImageInUse(f"conflict: unable to delete the image for that platform - {what}")
    return gone, {other.digest for other in others}


def _manifests(image: ImageRecord) -> set[Digest]:
    return {image.manifest_digest, *(one.digest for one in image.variants)}
