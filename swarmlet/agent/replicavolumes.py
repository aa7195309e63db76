"""Names the anonymous volumes of a replica, so that its next task finds the same data.

These are the mounts without a source and the paths that the image declares with VOLUME. Each is
named for its service, slot and path, and stays until a user removes it. Jobs and services with
`--offline move` get new anonymous volumes for each task instead.
"""

from __future__ import annotations

import re
import zlib
from dataclasses import replace

from swarmlet.cluster.session import TaskAssignment
from swarmlet.engine.records import ContainerConfig, MountKind, MountPoint
from swarmlet.engine.volumes.store import Volumes

#: How much of the path is in a volume's name, which has at most 200 characters.
PATH_CHARACTERS = 50


def name_of(task: TaskAssignment, target: str) -> str:
    """Return the name of the volume at *target*, such as `db.1-var-lib-mysql-5e0b0a2c`."""
    sidecar = f".{task.part}" if task.part else ""
    path = _path_in_name(target)
    checksum = zlib.crc32(target.encode(errors="surrogateescape"))
    return f"{task.service_name}.{task.slot or 'global'}{sidecar}-{path}-{checksum:08x}"


def _path_in_name(target: str) -> str:
    return re.sub(r"[^a-zA-Z0-9]+", "-", target)[-PATH_CHARACTERS:].strip("-")


def is_at(volume: str, service: str, target: str) -> bool:
    """Whether *volume* is the anonymous one of a replica of *service* at *target*, or below it."""
    start = rf"{re.escape(service)}\.(\d+|global)(\.[^-]+)?-{_path_in_name(target)}-"
    return belongs_to(volume, service) and re.match(start, volume) is not None


def belongs_to(volume: str, service: str) -> bool:
    """Whether *volume* is an anonymous one of a replica of the service with that name."""
    form = rf"{re.escape(service)}\.(\d+|global)[.-].*-[0-9a-f]{{8}}"
    return re.fullmatch(form, volume) is not None


def of_task_alone(task: TaskAssignment, config: ContainerConfig | None) -> list[MountPoint]:
    """Return the anonymous volumes in *config* that would still be removed with *task*.

    A container has such volumes if it was made before an upgrade, or with `--offline move`.
    """
    if config is None or not task.keeps_volumes:
        return []
    asked = task.template.container.mounts
    return [
        point
        for index, point in enumerate(config.mounts)
        if point.kind is MountKind.VOLUME and point.source.startswith(f"{task.id}-")
        if index >= len(asked) or not asked[index].source
    ]


def take_over(task: TaskAssignment, config: ContainerConfig, volumes: Volumes) -> ContainerConfig:
    """Give those volumes to the replica, and return *config* with their new names.

    The container keeps its mounts, because these follow a directory that is renamed. Blocks.
    Raises OSError.
    """
    renamed = {point.source: name_of(task, point.target) for point in of_task_alone(task, config)}
    for old, new in renamed.items():
        volumes.rename(old, new)
    points = (replace(one, source=renamed.get(one.source, one.source)) for one in config.mounts)
    return replace(config, mounts=tuple(points))
