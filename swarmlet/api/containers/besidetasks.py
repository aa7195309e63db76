"""Containers run by hand beside a task: in its namespaces to debug it, or with its volumes.

The engine knows only its own containers by name, and no mounts of tasks.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace

from swarmlet.api.backend import LocalNode
from swarmlet.api.containers.found import Found, find_container
from swarmlet.engine.errors import NoSuch
from swarmlet.engine.records import OF_CONTAINER, ContainerConfig, MountKind
from swarmlet.engine.start import lent
from swarmlet.fields.paths import plain_path


def with_tasks_found(node: LocalNode, config: ContainerConfig) -> ContainerConfig:
    """Return *config* with whole ids for the tasks that it names, and with the mounts they lend.

    Raises Invalid, Ambiguous.
    """

    def whole(mode: str) -> str:
        other = mode.removeprefix(OF_CONTAINER)
        task = _task(node, other) if other != mode else None
        return f"{OF_CONTAINER}{task.id}" if task else mode

    mounts, lenders = list(config.mounts), []
    for text in config.volumes_from:
        if (task := _task(node, text.partition(":")[0])) is None:
            lenders.append(text)
            continue
        taken = {plain_path(point.target) for point in mounts}
        mounts += (
            point
            for point in lent(task.config.mounts, text)
            if point.kind is not MountKind.TMPFS and plain_path(point.target) not in taken
        )
    return replace(
        config,
        network=whole(config.network),
        ipc=whole(config.ipc),
        pid=whole(config.pid),
        time=whole(config.time),
        mounts=tuple(mounts),
        volumes_from=tuple(lenders),
    )


def _task(node: LocalNode, reference: str) -> Found | None:
    with suppress(NoSuch):
        found = find_container(node, reference)
        return found if found.standalone is None else None
    return None
