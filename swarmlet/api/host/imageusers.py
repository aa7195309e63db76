"""The containers that keep an image from being removed."""

from __future__ import annotations

from collections.abc import Sequence

from swarmlet.api.backend import LocalNode
from swarmlet.api.containers.lookup import Found, users_of_images
from swarmlet.images.catalog import is_pinned
from swarmlet.images.manifest import Platform
from swarmlet.images.reference import Digest
from swarmlet.util.numerals import SHORT_ID


async def users_in_the_way(
    node: LocalNode, name: str, platforms: Sequence[Platform]
) -> dict[Digest, list[Found]]:
    """users_of_images(), or none if no container can matter to the removal of *name*.

    A clean-up removes hundreds of spare tags and unused images, with a call for each.
    Raises ImageNotFound.
    """
    image = node.images.resolve(name)
    if not platforms and 0 < len(image.names_meant(name)) < len(image.names):
        return {}
    meant = [image] if platforms else node.images.catalog.to_remove(image, name, force=True)
    needed = node.needed_images()
    return await users_of_images(node) if any(is_pinned(one, needed) for one in meant) else {}


def in_words(users: Sequence[Found]) -> str:
    """Name one of the containers of an image as Docker does, a running one if there is any."""
    one = max(users, key=lambda found: found.runs)
    more = f", and {len(users) - 1} more" if len(users) > 1 else ""
    state = "running" if one.runs else "stopped"
    return f"{state} container {one.id[:SHORT_ID]} ({one.name}{more})"
