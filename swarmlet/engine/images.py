"""Chooses the image of a container by platform, and mounts other images into it.

The image is mounted on the host only while a container is made, or its files are looked at; the
runtime takes it from there as any bind. So nothing stays mounted that a later daemon had to know.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from pathlib import Path

import trio

from swarmlet.engine.errors import Invalid
from swarmlet.engine.files.rootfs import PATH_DIRECTORY, Stored, mount_root, opened_in
from swarmlet.engine.records import ContainerConfig, MountKind, MountPoint
from swarmlet.images.catalog import NO_SUCH, ImageRecord
from swarmlet.images.errors import ImageNotFound, NoPlatform
from swarmlet.images.manifest import WASI, Platform, rank
from swarmlet.images.store import ImageStore
from swarmlet.runtime import syscalls as linux

# Which image a container is made of, where a name stands for those of several platforms.


async def choose_image(images: ImageStore, name: str, platform: Platform | None) -> ImageRecord:
    """Return the image *name* for *platform*; for this host if none is asked for.

    Raises:
        ImageNotFound: With the words at which clients pull it.
    """
    image = images.resolve(name)
    if platform is None or platform.os in WASI:
        if image.lacks_own:
            raise ImageNotFound(
                f"{NO_SUCH}: {name} for this host, only for {image.config.platform}; bring "
                "it with `image pull`"
            )
        return image
    try:
        variant = image.on(platform)
    except NoPlatform as exc:
        raise ImageNotFound(
            f"{NO_SUCH}: {name} was found but does not match the specified platform: {exc}"
        ) from None
    if platform == images.platform or not image.variants:
        return image
    # An index means what suits this host best, so this part of it becomes an image by itself.
    return await images.fetch(variant.digest, platform=platform)


def platform_notices(host: Platform, image: ImageRecord) -> list[str]:
    """Return Docker's warning if *image*, for which nobody named a platform, is not for *host*."""
    if rank(host, image.platform) is not None:
        return []
    return [
        f"The requested image's platform ({image.platform}) does not match the detected host "
        f"platform ({host}) and no specific platform was requested"
    ]


ROOT, EMPTY = "root", "empty"


async def with_images_found(images: ImageStore, config: ContainerConfig) -> ContainerConfig:
    """Return *config* with the images that its mounts name now. Raises ImageError."""
    points = [
        replace(point, image=(await choose_image(images, point.source, None)).digest)
        if point.kind is MountKind.IMAGE and not point.image
        else point
        for point in config.mounts
    ]
    return replace(config, mounts=tuple(points))


def as_bind(point: MountPoint, source: str, subpath: str = "") -> MountPoint:
    """Return *point* as the runtime gets it: if it is of an image, a bind of *source*."""
    if point.kind is not MountKind.IMAGE:
        return point
    return replace(point, kind=MountKind.BIND, source=source, subpath=subpath, read_only=True)


class ImageMounts:
    """*layers_of* unpacks an image by its digest, and returns its layers, base first."""

    def __init__(
        self, folder: Path, layers_of: Callable[[str], Awaitable[tuple[str, ...]]]
    ) -> None:
        self._folder = folder
        self._layers_of = layers_of

    def recover(self) -> None:
        """Take away what a daemon that was killed has left. Sync."""
        for place in self._folder.iterdir() if self._folder.is_dir() else ():
            _clear(place)

    @asynccontextmanager
    async def in_place(self, points: Sequence[MountPoint]) -> AsyncIterator[tuple[MountPoint, ...]]:
        """Yield *points*, those of images as binds that can be made until the block ends.

        Raises Invalid, ImageError, OSError.
        """
        places: list[Path] = []
        try:
            found = []
            for point in points:
                if point.kind is MountKind.IMAGE:
                    layers = await self._layers_of(point.image)
                    point = await trio.to_thread.run_sync(self._mount, point, layers, places)
                found.append(point)
            yield tuple(found)
        finally:
            with trio.CancelScope(shield=True):
                for place in places:
                    await trio.to_thread.run_sync(_clear, place)

    def _mount(self, point: MountPoint, layers: tuple[str, ...], places: list[Path]) -> MountPoint:
        self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        place = Path(tempfile.mkdtemp(dir=self._folder))
        places.append(place)
        for name in (ROOT, EMPTY):
            (place / name).mkdir()
        # A single layer would be bound as it is, and a container could make that writable.
        view = Stored(layers=(str(place / EMPTY), *layers), place=str(place / ROOT))
        root = mount_root(view, writes=False)
        return as_bind(point, root, _without_links(root, point) if point.subpath else "")


def _without_links(root: str, point: MountPoint) -> str:
    """Return where the subpath leads within the image: many have `bin` as a link to `usr/bin`."""
    folder = os.open(root, PATH_DIRECTORY)
    try:
        with opened_in(folder, point.subpath, os.O_PATH | os.O_CLOEXEC) as part:
            inner, outer = (os.readlink(f"/proc/self/fd/{fd}") for fd in (part, folder))
    except OSError as exc:
        reason = f"{point.subpath} in the image {point.source}: {os.strerror(exc.errno or 0)}"
        raise Invalid(f'invalid mount config for type "image": {reason}') from None
    finally:
        os.close(folder)
    return inner.removeprefix(outer).lstrip("/")


def _clear(place: Path) -> None:
    with suppress(OSError):  # it was never mounted, or the host has started again since
        linux.umount(str(place / ROOT), linux.MNT_DETACH)
    for folder in (place / ROOT, place / EMPTY, place):
        with suppress(OSError):
            folder.rmdir()
