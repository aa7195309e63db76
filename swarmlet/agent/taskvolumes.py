"""Prepares the volumes and bind mounts of a task's container."""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import nullcontext, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path, PurePosixPath

import trio

from swarmlet.agent.replicavolumes import name_of
from swarmlet.cluster.session import TaskAssignment
from swarmlet.docker.wellknown import is_docker_socket
from swarmlet.engine.errors import LocalError
from swarmlet.engine.files.rootfs import PATH_DIRECTORY, Stored, look, open_in, real_path
from swarmlet.engine.records import MountKind, MountPoint
from swarmlet.engine.spec import volume_path
from swarmlet.engine.taskids import dotted, task_of
from swarmlet.engine.volumes.fileservers import (
    servers_of,
    shared_mountinfo,
    threads_for,
    touch,
    wait_for_servers,
)
from swarmlet.engine.volumes.mounts import (
    mount_volumes,
    paths_behind,
    remove_volume,
    sharing_refused,
    wait_for_disks,
)
from swarmlet.engine.volumes.options import read_options
from swarmlet.engine.volumes.populate import (
    fill_volume,
    is_empty,
    refusing_to_be_filled,
    settle,
    with_directory,
)
from swarmlet.engine.volumes.store import Volumes
from swarmlet.model import ACCESS, ALL, Mount, MountType, TaskTemplate
from swarmlet.model.validation import path_of
from swarmlet.runtime import spec as runtime
from swarmlet.runtime.host import Host
from swarmlet.runtime.idranges import mount_refusal
from swarmlet.runtime.spec import ContainerSpec
from swarmlet.runtime.state import ContainerState
from swarmlet.runtime.subpath import make_part
from swarmlet.util.numerals import is_number
from swarmlet.util.unusable import UnusableTemplate
from swarmlet.util.waiting import run_stoppable

#: An empty folder beside the volumes, to look at an image in. No volume's name begins with a dot.
VIEW_FOLDER = ".view"


async def wait_for_mounts(
    template: TaskTemplate, volumes: Volumes, tell: Callable[[str], None]
) -> None:
    """Return once all that a task mounts has its disk, and the servers of its own binds answer."""
    asked = [mount for container in template.containers for mount in container.mounts]
    paths = [mount.source for mount in asked if mount.type is MountType.BIND]
    if named := [mount for mount in asked if mount.type is MountType.VOLUME]:
        # A volume is made with the task's options, unless the node has it already.
        devices = (mount.driver_options.get("device", "") for mount in named)
        paths += [device for device in devices if device.startswith("/")]
        paths += await trio.to_thread.run_sync(paths_behind, volumes, [m.source for m in named])
    await wait_for_disks(paths, tell)
    sources = [mount.source for mount in template.container.mounts if mount.type is MountType.BIND]
    await wait_for_servers(sources, tell)


async def clear_volumes(volumes: Volumes, task: str) -> None:
    """Leave the volumes of a task that is gone, and remove those that were its alone."""
    volumes.leave(task)
    await remove_unused(volumes, anonymous_of(volumes, task))


def anonymous_of(volumes: Volumes, task: str) -> list[str]:
    return [name for name, one in volumes.all(prefix=f"{task}-").items() if one.anonymous]


async def remove_unused(volumes: Volumes, names: Iterable[str]) -> None:
    """Not from under a container that has them by `--volumes-from`, whether it runs or not."""
    for name in names:
        with suppress(OSError, LocalError):  # `volume prune` takes what is left
            # Most are asked for twice: with their container's files, and with its log.
            if volumes.find(name) is not None:
                await remove_volume(volumes, name, partial(volumes.keepers, name))


async def fill_volumes(
    asked: Sequence[Mount], spec: ContainerSpec, volumes: Volumes, user: str
) -> None:
    """Have the volumes of *spec* in their places, and fill those that are empty.

    *asked* are the mounts that they were made from. The volumes are those of *user*, a container of
    a task, until it leaves them. Those whose names begin with the id of the task go with it.

    Raises:
        UnusableTemplate: the source of a bind is not on this host, or a volume cannot be mounted.
        OSError: the disk said no.
    """
    mounts = spec.mounts[: len(asked)]
    binds = [mount.source for mount in mounts if mount.type == "bind"]
    await touch(binds, partial(_check_sources, asked, mounts))
    names = await trio.to_thread.run_sync(_make, asked, mounts, volumes, task_of(user))
    is_mounted = await mount_volumes(volumes, names, user)
    fill = partial(_fill, asked, spec, volumes)
    paths = [str(Path(mount.source, mount.subpath)) for mount in mounts if mount.type == "volume"]
    await wait_for_servers(volumes.without_mounted(paths))
    await run_stoppable(fill, await threads_for(paths, mounted=is_mounted))


def _check_sources(asked: Iterable[Mount], mounts: Iterable[runtime.Mount]) -> None:
    """Have the sources of the binds among *mounts* there, if they may be made."""
    for wish, mount in zip(asked, mounts, strict=True):
        if is_docker_socket(mount.source):
            continue  # see runtime/supervisor.py
        if mount.type == "bind" and not Path(mount.source).exists():
            if not wish.make_source:
                raise UnusableTemplate(
                    f'invalid mount config for type "bind": bind source path does not exist: '
                    f"{mount.source}; make it on this node, keep the service to nodes that have it "
                    "with a constraint, or use a volume"
                )
            Path(mount.source).mkdir(parents=True, exist_ok=True)
        if refused := sharing_refused(mount.source, wish.propagation):
            raise UnusableTemplate(refused)


def _make(
    asked: Iterable[Mount], mounts: Iterable[runtime.Mount], volumes: Volumes, task: str
) -> list[str]:
    """Make the volumes among *mounts*, and return their names."""
    names = []
    for wish, mount in zip(asked, mounts, strict=True):
        if mount.type == "volume":
            name = Path(mount.source).parent.name
            volumes.create(
                name,
                labels=wish.labels,
                options=wish.driver_options,
                anonymous=not wish.source or name.startswith(f"{task}-"),
            )
            names.append(name)
    return names


def _fill(
    asked: Iterable[Mount], spec: ContainerSpec, volumes: Volumes, go_on: Callable[[], None]
) -> None:
    for wish, mount in zip(asked, spec.mounts, strict=False):
        if mount.type != "volume":
            continue
        data = Path(mount.source)
        access = wish.labels.get(ACCESS, "")
        # The part of a pod's volume that is made here begins empty, as in Kubernetes.
        no_copy = wish.no_copy or bool(access and wish.subpath)
        is_kept = access == ALL and _is_used(data)  # its programs have chosen its mode
        if no_copy:
            settle(data, wish.subpath)
        if access and not is_kept:
            _open_to(data, access)
        if access and wish.subpath:
            make_part(str(data), wish.subpath)
        if no_copy:
            continue
        stored = view_of(spec.root.layers, volumes)
        stored = with_directory(stored, spec.process.cwd, mount.target)
        is_mounted = volumes.is_mounted(data.parent.name)
        with refusing_to_be_filled(data.parent.name) if is_mounted else nullcontext():
            fill_volume(stored, mount.target, data, go_on, wish.subpath)
        if access and not is_kept:  # the image has a say in it, too
            _open_to(data, access)


def view_of(layers: tuple[str, ...], volumes: Volumes) -> Stored:
    """Return an image, with a place to look at it in. Raises OSError."""
    volumes.folder.mkdir(mode=0o711, parents=True, exist_ok=True)
    place = volumes.folder / VIEW_FOLDER
    place.mkdir(mode=0o700, exist_ok=True)
    return Stored(layers=layers, place=str(place))


def _is_used(data: Path) -> bool:
    with refusing_to_be_filled():
        return not is_empty(data)
    return True


def _open_to(data: Path, access: str) -> None:
    """Let others than root write to a volume: all, or a group."""
    found = data.stat()
    if access == ALL and not found.st_mode & 0o007:
        return  # closed on purpose: PostgreSQL does not start in a folder that is open to all
    mode = 0o777 if access == ALL else found.st_mode & 0o7777 | 0o2070
    with suppress(OSError):  # of a server that knows better
        if is_number(access) and found.st_gid != int(access):
            os.chown(data, -1, int(access))
        if found.st_mode & 0o7777 != mode:
            data.chmod(mode)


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
    for wish, mount in zip(asked, mounts, strict=True):
        if mount.type == "tmpfs":
            continue
        source, fstype = mount.source, ""
        if mount.type == "volume":
            name = Path(mount.source).parent.name
            own = read_options(wish.driver_options) or volumes.file_system(name)
            if own is None:
                continue  # a folder, on the file system of the layers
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
    """Of their names. What begins with `TASK-` goes with the task at the latest
    (taskvolumes.py).
    """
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
