"""Pulls an image from its registry into the store. It loads TLS and HTTP, so import it lazily."""

from __future__ import annotations

import random

from swarmlet.images import registry
from swarmlet.images.catalog import ImageRecord
from swarmlet.images.credentials import Credentials
from swarmlet.images.manifest import Platform
from swarmlet.images.reference import Reference
from swarmlet.images.store import ImageStore


async def pull(
    store: ImageStore,
    reference: Reference,
    *,
    credentials: Credentials | None = None,
    rng: random.Random | None = None,
    platform: Platform | None = None,
    by_hand: bool = True,
) -> ImageRecord:
    """Bring *reference* from its registry, or from a mirror of that, and give it its name.

    It is for this host, or for those with *platform*. With a digest it moves no tag, as in Docker.
    Unless it is *by_hand*, it gets no tag and goes when nothing needs it.

    Raises:
        ImageNotFound, RegistryDenied, RegistryUnavailable, RegistryError: As the registry says.
        What ImageStore.fetch raises.
    """
    registry.check_registry(reference)
    async with registry.open_sources(
        reference, store.registries, credentials=credentials, rng=rng
    ) as sources:
        pinned = await registry.resolve_by_first(sources)
        return await store.fetch(
            pinned.digest, *sources, reference=str(reference), platform=platform, by_hand=by_hand
        )
