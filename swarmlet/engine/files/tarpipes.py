"""The files' side of a copy: an archive is written to a pipe, or read from one.

Sync. archives.py has the pipe's other end, and closes both.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable
from functools import partial
from posixpath import basename, normpath

from swarmlet.engine.files.rootfs import (
    READ_DIRECTORY,
    Folder,
    Live,
    View,
    find_user,
    look,
    open_in,
    parent_of,
)
from swarmlet.engine.files.tarin import extract, restore
from swarmlet.engine.files.tarout import TarOut, Write, unread_in, volume_keeps_xattr
from swarmlet.engine.volumes.populate import COPYING

PIPE_BYTES = 256 * 1024


def unread_of(view: View) -> frozenset[int]:
    if not isinstance(view, Live):
        return unread_in("thread-self")  # alone this thread sees its mounts
    try:
        return unread_in(str(view.pid))
    except OSError as exc:
        if exc.errno not in (errno.ENOENT, errno.EINVAL):  # the second until it is reaped
            raise
        raise ProcessLookupError(errno.ESRCH, "the container has just stopped") from None


def means_target(path: str) -> bool:
    """Whether *path* ends as one that means a link's target, and not the link."""
    return path.endswith(("/", "/."))


def first_name(path: str) -> str:
    """The first name in the archive of *path*: "." for a directory's content (`cp a/. …`)."""
    return "." if basename(path.rstrip("/")) == "." else basename(normpath(path)) or "/"


def write_path(view: View, path: str, pipe: int) -> None:
    def work(root: int, write: Write) -> None:
        out = TarOut(write, owners=view.owners, unread=unread_of(view))
        if means_target(path):
            folder = open_in(root, path, READ_DIRECTORY)
            try:
                out.add(folder, ".", first_name(path))
            finally:
                os.close(folder)
        else:
            with parent_of(root, path) as (folder, name):
                out.add(folder, name, first_name(path))
        out.finish()

    _write(view, work, pipe)


def write_root(view: View, below: str, is_last: bool, pipe: int) -> None:
    def work(root: int, write: Write) -> None:
        out = TarOut(write)
        folder = open_in(root, "/", READ_DIRECTORY)
        try:
            if below:
                out.add(folder, ".", below)
            else:
                out.add_children(folder)
        finally:
            os.close(folder)
        if is_last:
            out.finish()

    _write(view, work, pipe)


def write_volume(view: Folder, pipe: int) -> None:
    def work(root: int, write: Write) -> None:
        out = TarOut(write, complete=True, comes_back=True, keeps=volume_keeps_xattr)
        out.unread_folders, out.unread = view.left_out, view.unread
        add_volume(out, root)

    _write(view, work, pipe)


def add_volume(out: TarOut, root: int) -> None:
    out.add_top(root)
    out.add_children(root, but=COPYING)
    out.finish()


def _write(view: View, work: Callable[[int, Write], None], pipe: int) -> None:
    # Buffered: a turn of the loop for each small file would cost three times its reading.
    with open(pipe, "wb", PIPE_BYTES, closefd=False) as file:
        look(view, lambda root: work(root, file.write))


def read_path(view: View, path: str, keep_kinds: bool, user: str, pipe: int) -> None:
    def work(root: int) -> None:
        owner = find_user(root, user) if user else None
        take = partial(os.read, pipe)
        extract(root, path, take, keep_kinds=keep_kinds, owner=owner, owners=view.owners)

    look(view, work, writes=True)


def read_volume(root: int, pipe: int, base: str = "") -> int:
    """Return how many device nodes were left out."""
    return restore(root, partial(os.read, pipe), base)
