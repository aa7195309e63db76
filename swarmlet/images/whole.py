"""What other nodes give: images that are not here, or here only unpacked. Trio."""

from __future__ import annotations

from dataclasses import replace

from swarmlet.images.catalog import ImageRecord
from swarmlet.images.errors import BlobNotFound, ImageNotFound
from swarmlet.images.store import ImageStore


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
