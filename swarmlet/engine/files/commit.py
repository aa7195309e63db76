"""`docker commit`: the image of a container, and one layer of what the container changed.

A Trio shell. The store gives the layer a place, and its name once its digest is known; the image is
that layer on those of the container's own. Imported when the first commit comes.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial

import trio

from swarmlet.engine.files.changes import RUNTIME_PLACES, store_layer
from swarmlet.engine.files.rootfs import Stored, has_runtimes_mtab
from swarmlet.files.malloc import moving_files
from swarmlet.images.changes import apply_changes
from swarmlet.images.config import History, ImageConfig
from swarmlet.images.reference import Digest, Reference
from swarmlet.images.store import ImageStore
from swarmlet.runtime.rootfs import MTAB
from swarmlet.util.waiting import run_stoppable


async def commit(
    images: ImageStore,
    base: Digest,
    disk: Stored,
    config: ImageConfig,
    *,
    reference: Reference | None,
    comment: str,
    author: str,
    changes: list[str],
    check: Callable[[], object] = lambda: None,
) -> Digest:
    """Make an image of *base* and what the container on *disk* changed of it; return its id.

    *config* says how it starts. *check* raises if the files went while they were read.

    Raises:
        ImageError: the base is gone, a change is invalid, or the disk is full.
    """
    record = images.find(base)
    command = " ".join(config.argv)  # what ran, whatever the image is to run
    config = await trio.to_thread.run_sync(apply_changes, config, changes)
    with images.holding() as hold:
        for blob in record.manifest.layers:
            hold(blob.digest)
        file = images.new_layer()
        left_out = (*RUNTIME_PLACES, MTAB) if has_runtimes_mtab(disk.upper) else RUNTIME_PLACES
        store = partial(store_layer, disk, file, left_out=left_out)
        try:
            with moving_files():
                layer, diff_id = await run_stoppable(store)
            check()
            hold(layer.digest)
            await images.take_layer(file, layer.digest)
        except BaseException:  # as when the container is removed while the disk takes the layer
            with trio.CancelScope(shield=True):
                await trio.Path(file).unlink(missing_ok=True)
            raise
        moment = datetime.now(UTC).isoformat().replace("+00:00", "Z")
        history = History(moment, command, author, comment)
        config = replace(
            config,
            created=moment,
            author=author,
            diff_ids=(*record.config.diff_ids, diff_id),
            history=(*record.config.history, history),
        )
        names = [reference] if reference else []
        return (await images.make(config, (*record.manifest.layers, layer), names)).id
