"""Deletes the blobs and layers that no image needs."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Collection
from contextlib import asynccontextmanager
from pathlib import Path

import trio

from swarmlet.files.trees import remove_tree
from swarmlet.images.blobs import Blobs, holding
from swarmlet.images.ingest import Hold
from swarmlet.images.layers import Layers
from swarmlet.images.reference import Digest
from swarmlet.util.waiting import run_long

#: Blobs, and as many layers, that are set aside before other work has its turn: some milliseconds.
AT_ONCE = 100

#: discard() of one store, which takes the candidates.
Discard = Callable[[Collection[Digest]], Awaitable[int]]


async def discard(
    blobs: Blobs,
    layers: Layers,
    candidates: Collection[Digest],
    needed_blobs: Callable[[], Collection[Digest]],
    needed_layers: Callable[[], Collection[Digest]],
) -> int:
    """Drop those blobs of *candidates*, and all layers, that are not needed; return their bytes.

    What is needed is asked for in the same step of the event loop that sets the rest aside: an
    image may come between two steps.
    """
    files: list[Path] = []
    folders: list[Path] = []
    left, freed = list(candidates), 0
    while True:
        needed = needed_blobs() if left else ()
        left = [digest for digest in left if digest not in needed]
        more_files, blob_bytes = blobs.discard(left[:AT_ONCE])
        more_folders, layer_bytes = layers.discard(needed_layers(), most=AT_ONCE)
        files += more_files
        folders += more_folders
        left, freed = left[AT_ONCE:], freed + blob_bytes + layer_bytes
        if not left and len(more_folders) < AT_ONCE:
            break
        await trio.lowlevel.cancel_shielded_checkpoint()

    def remove() -> None:
        for file in files:
            file.unlink(missing_ok=True)
        for folder in folders:
            remove_tree(folder)

    if files or folders:
        with trio.CancelScope(shield=True):  # only the next daemon would find them again
            await run_long(remove)
    return freed


@asynccontextmanager
async def incoming(blobs: Blobs, drop: Discard) -> AsyncIterator[Hold]:
    """Hold what comes; at the end throw away what came and became no part of an image."""
    came: list[Digest] = []
    try:
        with holding(blobs) as hold_blob:

            def hold(digest: Digest) -> bool:
                came.append(digest)
                return hold_blob(digest)

            yield hold
    finally:
        with trio.CancelScope(shield=True):  # a few renames and unlinks
            await drop(came)
