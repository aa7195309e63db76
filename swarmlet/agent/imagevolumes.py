"""The volumes that a task's container has because its image says VOLUME.

Each container has new ones, which go with its files. A task that is started again on its node so
begins with what the image has, as the new task does that Docker would make.
"""

from __future__ import annotations

import os
from collections.abc import Collection, Iterable, Mapping
from pathlib import PurePosixPath

from swarmlet.agent.building import volume_path
from swarmlet.agent.ids import dotted, task_of
from swarmlet.agent.standalone.records import MountKind, MountPoint
from swarmlet.agent.standalone.rootfs import PATH_DIRECTORY, Stored, look, open_in, real_path
from swarmlet.model import ContainerTemplate
from swarmlet.model.validation import path_of
from swarmlet.runtime.state import ContainerState

#: What the runtime mounts for every container.
OF_KERNEL = ("/dev", "/proc", "/sys")


def plan(
    container: str, template: ContainerTemplate, declared: Collection[str], image: Stored
) -> list[MountPoint]:
    """Return the volumes of a new *container*, whose *image* has *declared* them.

    Blocks. Raises OSError.
    """
    taken = [*OF_KERNEL, *(mount.target for mount in template.mounts)]
    taken += [path_of(secret, "secrets") for secret in template.secrets]
    taken += [path_of(config, "configs") for config in template.configs]

    def find(root: int) -> list[str]:
        def followed(paths: Iterable[str]) -> dict[str, str]:
            return {path: real_path(root, path) for path in map(volume_path, paths)}

        free = free_places(followed(declared), followed(taken))
        return [path for path in free if _may_be_folder(root, path)]

    places = look(image, find)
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
    """Return those that a container has: one that the first release made has none."""
    volumes = (mount for mount in state.spec.mounts if mount.type == "volume")
    points = (_point(PurePosixPath(mount.source).parent.name, mount.target) for mount in volumes)
    return [point for point in points if point.source.startswith(_beginning(state.id))]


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
