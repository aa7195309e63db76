"""Tells which sources of bind mounts are directories with data that only this host has."""

from __future__ import annotations

import os
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

from swarmlet.engine.volumes.fileservers import follow, has_server
from swarmlet.engine.volumes.mounts import missing_disk
from swarmlet.model.localvolumes import is_system_path
from swarmlet.runtime.mounttable import mount_of, mounts_around, read_mountinfo
lazy from swarmlet.engine.files.rootfs import Folder
lazy from swarmlet.engine.files.tarout import MADE_UP

#: Other hosts mount the same files, although there is no server in the sense of has_server().
CLUSTER_FILE_SYSTEMS = ("gfs2", "ocfs2", "gpfs", "beegfs", "pvfs2", "vboxsf")
#: These are served by a process, but from the host's own disks.
LOCAL_FUSE = ("fuseblk", "fuse.mergerfs", "fuse.gocryptfs", "fuse.encfs")


def data_directories(paths: Collection[str]) -> list[str]:
    """Return those *paths* that are local directories, or would be if they were created.

    That leaves out files, sockets, the system's directories, and all that is on a network or
    cluster file system. Blocks, but never waits for a file server.
    """
    mounts = mounts_around("", read_mountinfo()) if paths else []

    def holds_data(path: str) -> bool:
        real, served = follow(path, mounts)
        mount = served or mount_of(real, mounts)
        if is_system_path(path) or is_system_path(real):
            return False
        if mount is not None and (has_server(mount) or mount.fstype in CLUSTER_FILE_SYSTEMS):
            return mount.fstype in LOCAL_FUSE
        return os.path.isdir(real) or not os.path.exists(real)

    return list(filter(holds_data, paths))


def is_to_be_saved(path: str, never: Collection[str]) -> bool:
    """Whether *path* is one of data_directories(), is there, and is in none of *never*. Blocks.

    One on a missing disk is, so that its backup fails and the previous copy is kept.
    """
    if not data_directories([path]) or removed_directories([path]):
        return False
    mounts = mounts_around("", read_mountinfo())
    real = Path(follow(path, mounts)[0])
    return not any(real.is_relative_to(follow(one, mounts)[0]) for one in never)


def without(path: str, left_out: Collection[str]) -> Folder:
    """Return *path* without the directories *left_out*, and what is not on a local disk. Blocks."""
    mounts, found = mounts_around("", read_mountinfo()), set()
    for real, served in (follow(one, mounts) for one in left_out):
        if served is None or served.fstype in LOCAL_FUSE:
            with suppress(FileNotFoundError, NotADirectoryError):
                found.add(((status := os.stat(real)).st_dev, status.st_ino))
    unread = (
        os.makedev(*map(int, one.device.split(":")))
        for one in mounts
        if has_server(one) or one.fstype in (*CLUSTER_FILE_SYSTEMS, *MADE_UP)
        if one.fstype not in LOCAL_FUSE
    )
    return Folder(path, frozenset(found), frozenset(unread))


def remove_lost_and_found(path: Path) -> None:
    """Make a newly formatted disk empty, so that it can be restored to. Blocks."""
    with suppress(OSError):
        if not has_files(path):
            (path / "lost+found").rmdir()


def removed_directories(paths: Collection[str]) -> set[str]:
    """Return those of data_directories() that are gone, and not just on a missing disk. Blocks.

    One that a file server was mounted over since is not looked at: the server may never answer.
    """
    local = data_directories(paths)
    return {path for path in local if not os.path.lexists(path) and not missing_disk([path])}


def has_files(path: str | os.PathLike[str]) -> bool:
    """Whether the directory has an entry. One that cannot be read may have. Blocks."""
    try:
        with os.scandir(path) as entries:
            return any(entry.name != "lost+found" for entry in entries)
    except OSError as exc:
        return not isinstance(exc, FileNotFoundError)
