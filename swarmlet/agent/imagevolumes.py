"""The volumes that a task's container has because its image says VOLUME.

They belong to the task's replica (replicavolumes.py). A container of a job, or of a service whose
volumes are caches, has new ones, which go with its files.
"""

from __future__ import annotations

import os
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import PurePosixPath

from swarmlet.agent.building import volume_path
from swarmlet.agent.ids import dotted, task_of
from swarmlet.agent.replicavolumes import name_of
from swarmlet.agent.standalone.records import MountKind, MountPoint
from swarmlet.agent.standalone.rootfs import PATH_DIRECTORY, Stored, look, open_in, real_path
from swarmlet.cluster.session import TaskAssignment
from swarmlet.model.validation import path_of
from swarmlet.runtime.state import ContainerState

#: What the runtime mounts for every container.
OF_KERNEL = ("/dev", "/proc", "/sys")


def plan(
    container: str, task: TaskAssignment, declared: Collection[str], image: Stored
) -> list[MountPoint]:
    """Return the volumes of a new *container*, whose *image* has *declared* them.

    Blocks. Raises OSError.
    """
    template = task.template.container
    taken = [*OF_KERNEL, *(mount.target for mount in template.mounts)]
    taken += [path_of(secret, "secrets") for secret in template.secrets]
    taken += [path_of(config, "configs") for config in template.configs]

    def find(root: int) -> list[str]:
        def followed(paths: Iterable[str]) -> dict[str, str]:
            return {path: real_path(root, path) for path in map(volume_path, paths)}

        free = free_places(followed(declared), followed(taken))
        return [path for path in free if _may_be_folder(root, path)]

    places = look(image, find)
    if task.keeps_volumes:
        return [_point(name_of(task, path), path) for path in places]
    return [_point(f"{_beginning(container)}{n}", path) for n, path in enumerate(places)]


def free_places(declared: Mapping[str, str], taken: Mapping[str, str]) -> list[str]:
    """Return where a *declared* volume hides nothing that is mounted at one of *taken*.

    Both map a path to where it leads in the image. Docker does hide it, but services of the first
    release have their data there.
    """

    def within(path: str, folders: Iterable[str]) -> bool:
        return any(map(PurePosixPath(path).is_relative_to, folders))

    # Mounts are made in the order of their paths as written: these may come before the volume.
    linked = [real for path, real in taken.items() if path != real]
    return sorted(
        {
            real
            for path, real in declared.items()
            if real != "/"
            and not within(path, taken)
            and not within(real, taken.values())
            and not any(within(other, [real]) for other in linked)
        }
    )


def of_container(state: ContainerState) -> list[MountPoint]:
    """Return those that are a container's alone, and go with its files."""
    return [point for point in _volumes(state) if point.source.startswith(_beginning(state.id))]


def as_mounted(asked: Sequence[MountPoint], state: ContainerState) -> tuple[MountPoint, ...]:
    """Return the mounts of a container: those *asked* for, then the volumes of its image.

    Anonymous volumes get the names that they had when the container was made.
    """
    mounted = {point.target: point for point in _volumes(state)}
    named = [
        replace(point, source=mounted.pop(point.target).source)
        if point.target in mounted
        else point
        for point in asked
    ]
    return *named, *mounted.values()


def _volumes(state: ContainerState) -> Iterator[MountPoint]:
    volumes = (mount for mount in state.spec.mounts if mount.type == "volume")
    return (_point(PurePosixPath(mount.source).parent.name, mount.target) for mount in volumes)


def _beginning(container: str) -> str:
    """Of their names. What begins with `TASK-` goes with the task at the latest (filling.py)."""
    task = task_of(container)
    return f"{task}-{dotted(container).partition(f'{task}.')[2]}.image-"


def _point(name: str, target: str) -> MountPoint:
    return MountPoint(kind=MountKind.VOLUME, source=name, target=target, anonymous=True)


def _may_be_folder(root: int, path: str) -> bool:
    try:
        os.close(open_in(root, path, PATH_DIRECTORY))
    except OSError as exc:
        return isinstance(exc, FileNotFoundError)
    return True
