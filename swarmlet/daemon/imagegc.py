"""Garbage collection of unused images: once an hour, and sooner if the disk is full."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

import trio

from swarmlet.cluster.assignment import Assignment
from swarmlet.cluster.session import Kind, TaskAssignment
from swarmlet.daemon.registry import NodeRegistry
from swarmlet.engine.taskids import TASK_ID
from swarmlet.http.exchange import ApiError
from swarmlet.images.errors import ImageError
from swarmlet.images.eviction import IsElsewhere, is_nearly_full, relieve
from swarmlet.images.layers import folder_name
from swarmlet.images.reference import Digest
from swarmlet.images.store import ImageStore
from swarmlet.runtime.state import ContainerState
from swarmlet.util.boundary import Boundary

logger = logging.getLogger(__name__)

#: Seconds between two looks. Writes only when there is one to remove.
COLLECT_INTERVAL = 3600.0
#: Seconds between two looks at how full the disk is.
LOOK_INTERVAL = 60.0


async def collect_images(
    store: ImageStore,
    root: Path,
    needed: Callable[[], Collection[Digest] | None],
    is_alone: Callable[[], bool],
    registry: NodeRegistry,
    boundary: Boundary,
    is_elsewhere: IsElsewhere,
    prune_builds: Callable[[], Awaitable[None]] = trio.lowlevel.checkpoint,
) -> None:
    """Remove images that no user asked for and that are not *needed*; None: not known now.

    *root* is the directory that *store* is in. A host that *is_alone*, in no swarm, keeps all of
    its images as Docker does; it loses only what its registry and broken transfers have left.
    """
    collected_at = trio.current_time()
    while True:
        await trio.sleep(LOOK_INTERVAL)
        with _contained(boundary):
            store.uploads.cancel_idle()
            if is_full := await is_nearly_full(root):
                store.uploads.cancel_abandoned()
            if not is_full and trio.current_time() - collected_at < COLLECT_INTERVAL:
                continue
            if (pins := needed()) is None and not is_alone():
                # Any image may be the last copy of one that a service has come to need.
                if is_full:
                    await prune_builds()
                continue
            collected_at = trio.current_time()
            with _contained(boundary):
                await _collect(store, root, pins, registry)
            # What hurts least goes first: without internet an image cannot be pulled again.
            if pins is not None and await is_nearly_full(root):
                with _contained(boundary):
                    await prune_builds()
                await relieve(store, root, pins, is_elsewhere)


async def _collect(
    store: ImageStore, root: Path, pins: Collection[Digest] | None, registry: NodeRegistry
) -> None:
    if damaged := await trio.to_thread.run_sync(_damaged_tables, root):
        # Its images have lost their names, and may be the only copies.
        logger.warning("images not collected while there is file=%s", damaged[0])
    elif pins is None:
        await store.hosted.collect(store.in_use())
        await store.sweep()
    else:
        await store.hosted.collect(pins, registry.swarm, await registry.current())
        await store.collect(pins, by_hand=False)


@contextmanager
def _contained(boundary: Boundary) -> Iterator[None]:
    try:
        yield
    except (ImageError, ApiError, OSError) as exc:
        logger.warning("images not collected reason=%s", exc)
    except Exception as exc:
        boundary.explain("images", exc)


def _damaged_tables(root: Path) -> list[Path]:
    return sorted(root.glob("*.json.damaged"))


# The images that this node must keep for tasks.


def images_of_tasks(
    assignment: Assignment | None,
    containers: Iterable[ContainerState],
    store: ImageStore,
    log_only: Collection[str] = (),
) -> set[str]:
    """Return their digests. *assignment* is None if the node could not be started.

    Its tasks then keep running. So does, until it has stopped, a task that the managers dropped
    while its node was away. Only their layers tell which images they have. Tasks that are
    kept for their logs alone, *log_only*, need none.
    """
    of_tasks = [one for one in containers if TASK_ID in one.spec.annotations]
    if assignment is None:
        return _images_under(of_tasks, store)
    assigned = {task.id for task in assignment.all(Kind.TASK, TaskAssignment)}.difference(log_only)
    dropped = [
        one
        for one in of_tasks
        if one.status.running and one.spec.annotations[TASK_ID] not in assigned
    ]
    return _images_under(dropped, store) | assignment.images_without(log_only)


def _images_under(containers: Iterable[ContainerState], store: ImageStore) -> set[str]:
    tops = {
        name for one in containers for top in one.spec.root.layers[-1:] for name in top.split("/")
    }
    return {
        image.digest
        for image in (store.catalog if tops else ())
        if not tops.isdisjoint(map(folder_name, image.chain[-1:]))
    }
