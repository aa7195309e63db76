"""Which image a container is made of, where a name stands for those of several platforms."""

from __future__ import annotations

from swarmlet.images.catalog import NO_SUCH, ImageRecord
from swarmlet.images.errors import ImageNotFound, NoPlatform
from swarmlet.images.manifest import WASI, Platform, rank
from swarmlet.images.store import ImageStore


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
