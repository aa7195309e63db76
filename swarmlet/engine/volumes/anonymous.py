"""The anonymous volumes of tasks, whose names begin with the id of the task."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from pathlib import PurePosixPath

from swarmlet.engine.errors import LocalError
from swarmlet.engine.taskids import dotted, task_of
from swarmlet.engine.volumes.mounts import remove_volume
from swarmlet.engine.volumes.store import Volumes
from swarmlet.runtime.state import ContainerState


def image_volume_prefix(container: str) -> str:
    """How the volumes are called that a container has because its image says VOLUME."""
    task = task_of(container)
    return f"{task}-{dotted(container).partition(f'{task}.')[2]}.image-"


def image_volumes_of(state: ContainerState) -> list[str]:
    """Return the volumes that belong to this container alone, and are removed with its files."""
    sources = (mount.source for mount in state.spec.mounts if mount.type == "volume")
    names = (PurePosixPath(source).parent.name for source in sources)
    return [name for name in names if name.startswith(image_volume_prefix(state.id))]


def anonymous_of(volumes: Volumes, task: str) -> list[str]:
    return [name for name, one in volumes.all(prefix=f"{task}-").items() if one.anonymous]


async def remove_unused(volumes: Volumes, names: Iterable[str]) -> None:
    """Not from under a container that has them by `--volumes-from`, whether it runs or not."""
    for name in names:
        with suppress(OSError, LocalError):  # `volume prune` takes what is left
            # Most are asked for twice: with their container's files, and with its log.
            if volumes.find(name) is not None:
                await remove_volume(volumes, name, partial(volumes.keepers, name))
