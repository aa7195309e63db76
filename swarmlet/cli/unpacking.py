"""Extracts an archive from a container or a build into a directory of the user's.

The archive is untrusted: whatever names and links are in it, nothing outside of that directory is
written.
"""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Iterator
from contextlib import ExitStack, closing
from dataclasses import replace
from typing import IO

from swarmlet.cli.app import Failure, progress
from swarmlet.images.errors import BadLayer
from swarmlet.images.extract import Extractor, name_of
from swarmlet.images.tarstream import Blocks, Entry, Kind, Parts, TarReader, split_path

#: As many files as ext4 can have: only the disk limits a copy.
ENTRIES_MAX = 2**32
READ_BYTES = 1 << 16


def unpack(file: IO[bytes], folder: str, name: str, *, keep_owners: bool) -> int:
    """Unpack an archive in *folder*, and return the size of its files. Raises Failure.

    *name*, unless it is empty, replaces the archive's top-level name. If it ends with a slash, that
    has to be a directory.
    """
    size, path = 0, folder
    reader = TarReader(Blocks(lambda: file.read(READ_BYTES)), entries_max=ENTRIES_MAX)
    top = None  # how many components of each path the top-level name is; 0 for `/` and `.`
    try:
        with ExitStack() as stack:
            root = os.open(folder, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
            stack.callback(os.close, root)
            extractor = stack.enter_context(closing(_Extractor(root, folder, keep_owners)))
            new = split_path(os.fsencode(name))
            for entry in reader:
                top = min(len(entry.path), 1) if top is None else top
                if name:
                    entry = _renamed(entry, top, new)
                path = extractor.path_of(entry.path)
                if name.endswith("/") and entry.path == new and entry.kind is not Kind.DIRECTORY:
                    raise Failure(f"{path}: there is no such directory")
                extractor.place(entry, reader.content())
                size += entry.size
            extractor.finish()
    except BadLayer as exc:
        raise Failure(f"the archive cannot be unpacked: {exc}") from None
    except OSError as exc:
        raise Failure(f"{path}: {exc.strerror}") from None
    return size


def _renamed(entry: Entry, top: int, new: Parts) -> Entry:
    link = entry.link
    if entry.kind is Kind.HARDLINK:
        link = b"/".join(new + split_path(link)[top:])
    return replace(entry, path=new + entry.path[top:], link=link)


class _Extractor(Extractor):
    """Needs no privileges, and replaces none of the user's directories, devices or sockets."""

    _walk_flags = os.O_PATH | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC

    def __init__(self, root: int, folder: str, keep_owners: bool) -> None:
        super().__init__(root)
        self._folder = os.path.realpath(folder)
        self._keep_owners = keep_owners and os.geteuid() == 0
        #: Of directories. They are set last, since one may be read-only.
        self._modes: dict[Parts, int] = {}

    def path_of(self, path: Parts) -> str:
        return os.path.join(self._folder, *map(os.fsdecode, path))

    def place(self, entry: Entry, content: Iterator[memoryview]) -> None:
        if not self._keep_owners and entry.mode & (stat.S_ISUID | stat.S_ISGID):
            # These bits meant another owner.
            entry = replace(entry, mode=entry.mode & ~(stat.S_ISUID | stat.S_ISGID))
        super().place(entry, content)

    def _make_room(self, parent: int, entry: Entry, found: os.stat_result) -> None:
        is_plain = stat.S_IFMT(found.st_mode) in (stat.S_IFREG, stat.S_IFLNK, stat.S_IFIFO)
        if entry.kind is Kind.DIRECTORY or not is_plain:
            raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST))

    def _make_directory(self, parent: int, entry: Entry) -> None:
        """A link to a directory will do for one. _link_target() checks it before it is used."""
        name = name_of(entry.path)
        try:
            os.mkdir(name, 0o700, dir_fd=parent)
        except FileExistsError:
            if not os.path.isdir(self.path_of(entry.path)):
                raise
        if owner := self._owner_of(entry):
            os.chown(name, *owner, dir_fd=parent, follow_symlinks=False)
        self._modes[entry.path], self._times[entry.path] = entry.mode, entry.mtime_ns

    def _finish_directory(self, handle: int, path: Parts) -> None:
        os.chmod(handle, self._modes[path])
        super()._finish_directory(handle, path)

    def _make_device(self, parent: int, entry: Entry) -> None:
        progress(f"swarmlet: left out {self.path_of(entry.path)}: it is a device node")

    def _owner_of(self, entry: Entry) -> tuple[int, int] | None:
        return (entry.uid, entry.gid) if self._keep_owners else None

    def _link_target(self, parent: int, path: Parts) -> bytes:
        """The user's links mean what they say, so one that leaves the directory is refused."""
        target = os.path.realpath(self.path_of(path))
        if os.path.commonpath((self._folder, target)) != self._folder:
            raise Failure(f"{self.path_of(path)} is a link, which leads out of {self._folder}")
        return b"/" + os.fsencode(os.path.relpath(target, self._folder))
