"""Prepares the volumes and bind mounts of a task's container."""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path, PurePosixPath

import trio

from swarmlet.agent.replicavolumes import name_of
from swarmlet.agent.taskconfig import points_of
from swarmlet.cluster.session import TaskAssignment
from swarmlet.engine.errors import Invalid, MissingSource
from swarmlet.engine.files.rootfs import PATH_DIRECTORY, Stored, look, open_in, real_path
from swarmlet.engine.records import ContainerConfig, MountKind, MountPoint
from swarmlet.engine.spec import volume_path
from swarmlet.engine.taskids import task_of
from swarmlet.engine.volumes.anonymous import anonymous_of, image_volume_prefix, remove_unused
from swarmlet.engine.volumes.fileservers import (
    servers_of,
    shared_mountinfo,
    touch,
    wait_for_servers,
)
from swarmlet.engine.volumes.mounts import (
    check_sources,
)
from swarmlet.engine.volumes.options import read_options
from swarmlet.engine.volumes.prepare import prepare_mounts, wait_for_sources
from swarmlet.engine.volumes.store import Volumes
from swarmlet.fields.values import plain_path
from swarmlet.model import Mount, MountType
from swarmlet.model.validation import path_of
from swarmlet.runtime import spec as runtime
from swarmlet.runtime.host import Host
from swarmlet.runtime.idranges import mount_refusal
from swarmlet.runtime.state import ContainerState
from swarmlet.util.unusable import UnusableTemplate

#: An empty directory beside the volumes, to look at an image in. No volume's name begins with a
#: dot.
VIEW_FOLDER = ".view"


async def wait_for_mounts(
    task: TaskAssignment, volumes: Volumes, tell: Callable[[str], None]
) -> None:
    """Return once all that a task mounts has its disk, and the servers of its own binds answer."""
    await wait_for_sources(volumes, points_of(task), tell)
    own = task.template.container.mounts
    await wait_for_servers([mount.source for mount in own if mount.type is MountType.BIND], tell)


async def clear_volumes(volumes: Volumes, task: str) -> None:
    """Leave the volumes of a task that is gone, and remove those that were its alone."""
    volumes.leave(task)
    await remove_unused(volumes, anonymous_of(volumes, task))


async def prepare_task_mounts(
    volumes: Volumes,
    container: str,
    asked: Sequence[Mount],
    config: ContainerConfig,
    layers: tuple[str, ...],
) -> None:
    """Have the engine prepare the mounts of *config*, which begin with those *asked* for.

    Raises:
        UnusableTemplate: the source of a bind is not on this host, or a volume cannot be mounted.
        OSError: the disk refused.
    """
    points = list(config.mounts)
    for index, (mount, point) in enumerate(zip(asked, config.mounts, strict=False)):
        if point.kind is MountKind.BIND:
            points[index] = replace(point, source=plain_path(point.source))
        elif not mount.source or point.source.startswith(f"{task_of(container)}-"):
            points[index] = replace(point, anonymous=True)
    image = partial(view_of, layers, volumes)
    try:
        await check_sources(points)  # first, so that a task that is rejected creates no volume
        await prepare_mounts(
            volumes, points, user=container, image=image, directory=config.directory
        )
    except MissingSource as exc:
        raise UnusableTemplate(
            f"{exc}; make it on this node, keep the service to nodes that have it with a "
            "constraint, or use a volume"
        ) from None
    except Invalid as exc:
        raise UnusableTemplate(str(exc)) from None


def view_of(layers: tuple[str, ...], volumes: Volumes) -> Stored:
    """Return an image, with a place to look at it in. Raises OSError."""
    volumes.folder.mkdir(mode=0o711, parents=True, exist_ok=True)
    place = volumes.folder / VIEW_FOLDER
    place.mkdir(mode=0o700, exist_ok=True)
    return Stored(layers=layers, place=str(place))


async def users_refused_by(
    asked: Iterable[Mount], mounts: Sequence[runtime.Mount], volumes: Volumes, host: Host
) -> str:
    """Return why users of its own could not write to what a container mounts; "" if they can.

    Raises BadVolume.
    """
    sources = await trio.to_thread.run_sync(_sources, asked, mounts, volumes)
    paths = [source for source, fstype in sources if not fstype]
    binds = {mount.source for mount in mounts}  # wait_for_mounts() has asked for those
    await wait_for_servers([path for path in paths if path not in binds])
    # A server may be mounted only when its path is followed: then the table is read after that.
    mountinfo = await shared_mountinfo() if paths and not await servers_of(paths) else ""
    refusals = (mount_refusal(host, source, fstype, mountinfo) for source, fstype in sources)
    return await touch(paths, lambda: next(filter(None, refusals), ""))


def _sources(
    asked: Iterable[Mount], mounts: Iterable[runtime.Mount], volumes: Volumes
) -> list[tuple[str, str]]:
    """Return what is mounted, each with its type of file system; "" for a path of the host."""
    found = []
    for requested, mount in zip(asked, mounts, strict=True):
        if mount.type == "tmpfs":
            continue
        source, fstype = mount.source, ""
        if mount.type == "volume":
            name = Path(mount.source).parent.name
            own = read_options(requested.driver_options) or volumes.file_system(name)
            if own is None:
                continue  # a directory, on the file system of the layers
            source, fstype = own.device, own.type
        found.append((source, fstype))
    return found


# The volumes that a task's container has because its image says VOLUME.
#
# They belong to the task's replica (replicavolumes.py). A container of a job, or of a service whose
# volumes are caches, has new ones, which go with its files.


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
    return [_point(f"{image_volume_prefix(container)}{n}", path) for n, path in enumerate(places)]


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


def _point(name: str, target: str) -> MountPoint:
    return MountPoint(kind=MountKind.VOLUME, source=name, target=target, anonymous=True)


def _may_be_folder(root: int, path: str) -> bool:
    try:
        os.close(open_in(root, path, PATH_DIRECTORY))
    except OSError as exc:
        return isinstance(exc, FileNotFoundError)
    return True
