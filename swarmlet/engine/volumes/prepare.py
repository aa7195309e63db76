"""Prepares the volumes and bind mounts of a container before its process is made.

This is the one way for all containers: tasks, sidecars, `run`, build steps and pods. Every step may
be repeated, so a start that was cut off is finished by the next one.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import nullcontext, suppress
from pathlib import Path

import trio

from swarmlet.engine.files.rootfs import Stored
from swarmlet.engine.records import BY_OTHERS, MountKind, MountPoint
from swarmlet.engine.volumes.fileservers import threads_for, wait_for_servers
from swarmlet.engine.volumes.mounts import (
    check_source,
    host_paths,
    mount_volumes,
    paths_behind,
    require_disks,
    takes_image,
    wait_for_disks,
    wait_for_replicated,
)
from swarmlet.engine.volumes.store import Volumes
from swarmlet.model import ACCESS, ALL
from swarmlet.model.replicatedvolumes import asks_for_copies
from swarmlet.runtime.subpath import make_part
from swarmlet.util.numerals import is_number
from swarmlet.util.waiting import run_stoppable
lazy from swarmlet.engine.volumes.populate import (
    fill_volume,
    is_empty,
    refusing_to_be_filled,
    settle,
    with_directory,
)


def create_volumes(volumes: Volumes, points: Iterable[MountPoint]) -> list[str]:
    """Create the volumes among *points* that do not exist, and return their names. Blocks.

    Raises BadVolume, OSError.
    """
    made, now = [], time.time()
    for point in points:
        if point.kind is MountKind.VOLUME:
            volume = volumes.create(
                point.source,
                labels=point.labels,
                options=point.volume_options,
                anonymous=point.anonymous,
            )
            if volume.created_at >= now:
                made.append(volume.name)
    return made


async def wait_for_sources(
    volumes: Volumes, points: Sequence[MountPoint], tell: Callable[[str], None]
) -> None:
    """Return once the disks and replicated volumes of *points* are mounted, without a time limit.

    This is for a container that no client waits for. *tell* hears which disk is late.
    """
    paths = host_paths(volumes, points)
    if named := [point for point in points if point.kind is MountKind.VOLUME]:
        # A volume is created with the container's options, unless it exists already.
        devices = (point.volume_options.get("device", "") for point in named)
        paths += [device for device in devices if device.startswith("/")]
        paths += await trio.to_thread.run_sync(paths_behind, volumes, [p.source for p in named])
    await wait_for_disks(paths, tell)
    for point in named:
        is_due = asks_for_copies(point.volume_options)
        await wait_for_replicated(volumes, point.source, tell, is_due=is_due)


async def prepare_mounts(
    volumes: Volumes,
    points: Sequence[MountPoint],
    *,
    user: str,
    image: Callable[[], Stored],
    directory: str,
    awaits_image: Callable[[str], bool] = lambda _: True,
    tell: Callable[[str], None] = lambda _: None,
) -> None:
    """Create and mount the volumes among *points*, and check the sources of the binds.

    The volumes stay mounted until the container *user* leaves them. An empty one is populated from
    the *image* if *awaits_image* says so of its name; both are called in a thread. *directory* is
    the container's working directory. *tell* hears of a file server that is slow to answer.

    Raises:
        Invalid: the source of a bind cannot be had.
        BadVolume: a volume cannot be mounted, or its disk is missing.
        OSError: the disk refused.
    """

    def prepare(go_on: Callable[[], None]) -> None:
        for point in points:
            if point.kind is MountKind.BIND:
                check_source(point)
            elif point.kind is MountKind.VOLUME:
                populates = takes_image(point) and awaits_image(point.source)
                prepare_volume(volumes, point, image if populates else None, directory, go_on)

    names = [point.source for point in points if point.kind is MountKind.VOLUME]
    paths = host_paths(volumes, points)
    if names:
        await trio.to_thread.run_sync(create_volumes, volumes, points)
    await require_disks(paths)
    is_mounted = await mount_volumes(volumes, names, user)
    await wait_for_servers(volumes.without_mounted(paths), tell)
    await run_stoppable(prepare, await threads_for(paths, mounted=is_mounted))


def prepare_volume(
    volumes: Volumes,
    point: MountPoint,
    image: Callable[[], Stored] | None,
    directory: str,
    go_on: Callable[[], None],
) -> None:
    """Give a volume the permissions that it asks for and, if it is empty, the *image*'s files.

    Blocks. *go_on* raises when the work is to stop.
    """
    data = volumes.data(point.source)
    access = "" if point.asked == BY_OTHERS else point.labels.get(ACCESS, "")
    if access and point.subpath:
        image = None  # a subpath of a pod's volume begins empty, as in Kubernetes
    # Programs that have written to the volume have also chosen its mode.
    opens = access and not (access == ALL and _is_used(data))
    if image is None:
        settle(data, point.subpath)
    if opens:
        _open_to(data, access)
    if access and point.subpath:
        make_part(str(data), point.subpath)
    if image is None:
        return
    view = with_directory(image(), directory, point.target)
    with refusing_to_be_filled(point.source) if volumes.is_mounted(point.source) else nullcontext():
        fill_volume(view, point.target, data, go_on, point.subpath)
    if opens:  # the copy has given it the image's mode
        _open_to(data, access)


def _is_used(data: Path) -> bool:
    with refusing_to_be_filled():
        return not is_empty(data)
    return True


def _open_to(data: Path, access: str) -> None:
    """Let others than root write to a volume: all, or a group."""
    found = data.stat()
    if access == ALL and not found.st_mode & 0o007:
        return  # closed on purpose: PostgreSQL does not start in a directory that is open to all
    mode = 0o777 if access == ALL else found.st_mode & 0o7777 | 0o2070
    with suppress(OSError):  # of a server that knows better
        if is_number(access) and found.st_gid != int(access):
            os.chown(data, -1, int(access))
        if found.st_mode & 0o7777 != mode:
            data.chmod(mode)
