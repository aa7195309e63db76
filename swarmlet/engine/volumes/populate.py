"""Populates a new volume with what the image has at its mount point.

Sync: call it in a worker thread. A power cut leaves all of it or nothing: what was half copied is
copied again, what was whole is moved in.

Several nodes may fill one volume of a server at once, and no lock holds on every such file system.
So each copies into a directory of its own in COPYING. The first that is whole renames it to COPIED,
which only one can; all move that one in, and the other copies are removed.

A copy's name begins with a mark of its host, so that each host knows what it has left behind.
"""

from __future__ import annotations

import errno
import logging
import os
import stat
import threading
import zlib
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

from swarmlet.engine.files.copyhelper import in_process
from swarmlet.engine.files.filecopy import copy_content, copy_xattrs
from swarmlet.engine.files.rootfs import (
    PATH_DIRECTORY,
    READ_DIRECTORY,
    Stored,
    View,
    look,
    open_in,
    set_mode,
    surely_lacks,
)
from swarmlet.fields.values import plain_path
from swarmlet.files.acls import acls_of, set_acls
from swarmlet.files.trees import remove_all, sorted_names
from swarmlet.images.files import sync_file_system
from swarmlet.runtime.subpath import part_of

logger = logging.getLogger(__name__)

#: In a new volume, what its image has for it: half copied, and whole.
COPYING, COPIED = ".swarmlet-copying", ".swarmlet-copied"
#: What a node is told when another one has removed a directory, or was first to take a name.
TAKEN_AWAY = (errno.ENOENT, errno.ESTALE, errno.ENOTEMPTY, errno.EEXIST)
TRIES_MAX = 10
#: Volumes that are filled just now: containers that start together need only one copy.
_filling: set[tuple[Path, int]] = set()
_filled = threading.Condition()
#: Names of the copies that this daemon writes just now. A restore has no turn for that: its client
#: would decide how long containers wait.
_writing: set[str] = set()


@contextmanager
def refusing_to_be_filled(volume: str = "") -> Iterator[None]:
    """Leave a file system alone that is read-only, or refuses us; log the latter for *volume*."""
    try:
        yield
    except OSError as failure:
        if failure.errno not in (errno.EROFS, errno.EACCES, errno.EPERM, errno.EOPNOTSUPP):
            raise
        if volume and failure.errno != errno.EROFS:
            logger.warning("volume not filled from its image name=%s reason=%s", volume, failure)


def with_directory(view: Stored, directory: str, target: str) -> Stored:
    """Return *view* with the working *directory*, if that lies in the volume at *target*.

    `cp` needs it before the start, which could not make it in a read-only volume.
    """
    directory = plain_path(directory)
    is_inside = directory.startswith(f"{plain_path(target)}/")
    return replace(view, directory=directory) if is_inside else view


def fill_volume(
    view: View, path: str, volume: Path, go_on: Callable[[], None] = lambda: None, subpath: str = ""
) -> None:
    """Copy *path* of *view* to *subpath* of the directory *volume*, with owners and modes.

    Nothing is done unless that is an empty directory, and *path* is a directory.
    Raises OSError, and what *go_on* does, which is called before each piece.
    """
    if not subpath:
        _fill(view, path, volume, volume, go_on)
        return
    settle(volume)
    with _folder_in(volume, subpath) as part:
        if part is not None:
            _fill(view, path, volume, part, go_on)


@contextmanager
def _folder_in(volume: Path, subpath: str) -> Iterator[Path | None]:
    """None if *subpath* is a file, or cannot be opened: then the start says why."""
    with ExitStack() as stack:
        part = None
        with suppress(OSError):
            part = Path(stack.enter_context(part_of(str(volume), subpath)))
        yield part if part is not None and part.is_dir() else None


def _fill(view: View, path: str, volume: Path, data: Path, go_on: Callable[[], None]) -> None:
    def write(source: int, target: int) -> None:
        is_mounted = os.fstat(target).st_dev != volume.parent.stat().st_dev
        if is_mounted and os.listdir(source):  # it may be a server's
            in_process(_copy_all, go_on, source, target)
        else:
            _copy_all(source, target, go_on)

    def copy(root: int) -> None:
        try:
            source = open_in(root, path, READ_DIRECTORY)
        except FileNotFoundError, NotADirectoryError:
            return
        try:
            make_copy(data, partial(write, source))
        finally:
            os.close(source)

    def begin() -> None:
        if is_empty(data) and not surely_lacks(view, path):
            look(view, copy)

    if is_empty(data) or _has_copy(data):
        _complete(volume, data, begin)


def _has_copy(data: Path) -> bool:
    return any(os.path.lexists(data / name) for name in (COPYING, COPIED))


def settle(volume: Path, subpath: str = "") -> None:
    """Finish what was cut off in a volume and its *subpath*, if writable. Raises OSError."""
    with _folder_in(volume, subpath) if subpath else nullcontext() as part:
        for data in filter(None, (volume, part)):
            if _has_copy(data):
                with refusing_to_be_filled():
                    _complete(volume, data, lambda: None)


def _complete(volume: Path, data: Path, begin: Callable[[], None]) -> None:
    """Remove what is half copied, let *begin* make a copy, and move in the one that is whole.

    *data* is the *volume*, or a part of it.
    """
    with _turn_of(volume):
        # Only once, or two hosts of one name would undo each other's tries.
        _remove_left(volume, data)
        for left in reversed(range(TRIES_MAX)):
            try:
                begin()
                return move_in(data)
            except OSError as failure:
                if failure.errno not in TAKEN_AWAY or not left:
                    raise


def is_empty(data: Path) -> bool:
    """Whether the volume holds nothing but copies that are not whole."""
    with os.scandir(data) as entries:  # every start asks, and it may have millions
        return all(entry.name == COPYING for entry in entries)


def make_copy(data: Path, write: Callable[[int], None]) -> bool:
    """Have *write* fill a directory, by its descriptor, for `move_in` to make the volume of.

    False if another copy was whole first, or anything else has come into the volume. Nothing is
    left of it then, nor after a failure. Raises what *write* does, OSError.
    """
    try:
        with _place_for_copy(data) as place:
            return _write_copy(data, place, write)
    except OSError as failure:
        if failure.errno not in TAKEN_AWAY or is_empty(data):
            raise
        return False


def add_entry(data: Path, path: str, write: Callable[[int], None]) -> None:
    """Have *write* fill a directory, and move *path* from there to the same place in *data*.

    Missing parents come along. No link is followed, since containers may run meanwhile.
    Raises FileExistsError, what *write* does, OSError.
    """
    with _place_for_copy(data) as place, ExitStack() as stack:
        source = stack.enter_context(_opened(place))
        write(source)
        sync_file_system(data)
        target = stack.enter_context(_opened(data.resolve()))
        *parents, last = path.split("/")
        for name in parents:
            if not os.path.lexists(inner := Path(f"/proc/self/fd/{target}/{name}")):
                last = name
                break
            source = stack.enter_context(_opened(Path(f"/proc/self/fd/{source}/{name}")))
            target = stack.enter_context(_opened(inner))
        if os.path.lexists(f"/proc/self/fd/{target}/{last}"):
            raise FileExistsError(path)
        os.rename(last, last, src_dir_fd=source, dst_dir_fd=target)
        os.fsync(target)


@contextmanager
def _place_for_copy(data: Path) -> Iterator[Path]:
    """A new directory in COPYING, of which nothing is left after the block."""
    own = _new_name()
    (data / COPYING).mkdir(mode=0o700, exist_ok=True)
    _writing.add(own)
    try:
        with _opened(data / COPYING) as copying:
            place = Path(f"/proc/self/fd/{copying}/{own}")
            place.mkdir(mode=0o700)
            try:
                yield place
            finally:
                with suppress(OSError):
                    remove_all(place)
    finally:
        _writing.discard(own)
        with suppress(OSError):  # another copy is in it
            (data / COPYING).rmdir()


def _host_mark() -> str:
    return f"{zlib.crc32(os.fsencode(os.uname().nodename)):08x}-"


def _new_name() -> str:
    return _host_mark() + os.urandom(8).hex()


def _remove_left(volume: Path, data: Path) -> None:
    """Remove the half copies that nobody writes any more; on a mount only those of this host."""
    with suppress(OSError), _opened(data / COPYING) as copying:
        mark = _host_mark() if os.path.ismount(volume) else ""
        for name in os.listdir(copying):
            if name.startswith(mark) and name not in _writing:
                # Hosts may have one name: the other must not rename a copy that is half removed.
                aside = _new_name()
                with suppress(OSError):
                    os.rename(name, aside, src_dir_fd=copying, dst_dir_fd=copying)
                    remove_all(Path(f"/proc/self/fd/{copying}/{aside}"))
        (data / COPYING).rmdir()


def _write_copy(data: Path, place: Path, write: Callable[[int], None]) -> bool:
    with _opened(place) as target:
        _dress_like(target, data.stat(), acls_of(data))
        write(target)
        # Opened again: btrfs lists only the names that a directory had when it was opened.
        acls = acls_of(target)
        found, has_files = os.fstat(target), bool(os.listdir(f"/proc/self/fd/{target}"))
    if has_files:
        sync_file_system(data)
    if not is_empty(data):
        return False
    if has_files:
        place.rename(data / COPIED)
    else:  # an empty COPIED would keep no other copy from taking its place
        place.rmdir()  # fails if it is empty because another node has removed it
        _dress_like(data, found, acls)
    return True


def move_in(data: Path) -> None:
    """Make the volume of the copy that is whole, if there is one. Several may do so at once."""
    with ExitStack() as stack:
        try:
            copied = stack.enter_context(_opened(data / COPIED))
        except FileNotFoundError, NotADirectoryError:
            return
        found, acls = os.fstat(copied), acls_of(copied)
        # First: while COPIED has files, a copy that is half removed cannot take its place.
        remove_all(data / COPYING)
        for name in os.listdir(copied):
            if not os.path.lexists(data / name):
                with suppress(FileNotFoundError):
                    os.rename(name, data / name, src_dir_fd=copied)
    _dress_like(data, found, acls)
    remove_all(data / COPIED)
    with suppress(PermissionError):
        os.utime(data, ns=(found.st_atime_ns, found.st_mtime_ns))


def _dress_like(folder: Path | int, found: os.stat_result, acls: Mapping[str, bytes]) -> None:
    """Give it that owner, mode and ACLs, as far as its server allows."""
    with suppress(PermissionError):
        set_acls(folder if isinstance(folder, int) else f"{folder}/.", acls)
    with suppress(PermissionError):
        os.chown(folder, found.st_uid, found.st_gid)
    with suppress(PermissionError):
        os.chmod(folder, stat.S_IMODE(found.st_mode))


@contextmanager
def _opened(path: Path) -> Iterator[int]:
    """Not through a link: a container that has the volume may have made one of that name."""
    folder = os.open(path, READ_DIRECTORY | os.O_NOFOLLOW)
    try:
        yield folder
    finally:
        os.close(folder)


@contextmanager
def _turn_of(data: Path) -> Iterator[None]:
    # With its device: a copy may still hang in a removed volume of the same name.
    key = data, data.stat().st_dev
    with _filled:
        _filled.wait_for(lambda: key not in _filling)
        _filling.add(key)
    try:
        yield
    finally:
        with _filled:
            _filling.discard(key)
            _filled.notify_all()


class _Links:
    """Files with several names that were copied below the directory *top*."""

    def __init__(self, top: int) -> None:
        self._top = top
        self._first: dict[tuple[int, int], tuple[str, str]] = {}

    def link(self, found: os.stat_result, target: int, path: str, name: str) -> bool:
        """Make *name* in *target*, which is at *path*, a link to an earlier copy of *found*.

        False if it has to be copied: there is none, or the volume's file system has no links.
        """
        if found.st_nlink == 1:
            return False
        first = self._first.setdefault((found.st_dev, found.st_ino), (path, name))
        if first == (path, name):
            return False
        try:
            # Not by its path: a container that has the volume may put a link in a directory's
            # place.
            folder = open_in(self._top, first[0], PATH_DIRECTORY)
            try:
                os.link(first[1], name, src_dir_fd=folder, dst_dir_fd=target, follow_symlinks=False)
            finally:
                os.close(folder)
        except OSError:
            return False
        return True


def _copy_all(source: int, target: int, go_on: Callable[[], None] = lambda: None) -> None:
    _copy_tree(source, target, go_on, _Links(target))


def _copy_tree(
    source: int, target: int, go_on: Callable[[], None], links: _Links, path: str = "/"
) -> None:
    for name in sorted_names(source):
        go_on()
        found = os.lstat(name, dir_fd=source)
        mode = found.st_mode
        if stat.S_ISDIR(mode):
            os.mkdir(name, 0o700, dir_fd=target)
            inner = os.open(name, READ_DIRECTORY | os.O_NOFOLLOW, dir_fd=source)
            try:
                outer = os.open(name, READ_DIRECTORY | os.O_NOFOLLOW, dir_fd=target)
                try:
                    _copy_tree(inner, outer, go_on, links, f"{path}{name}/")
                    copy_xattrs(inner, outer)
                finally:
                    os.close(outer)
            finally:
                os.close(inner)
        elif stat.S_ISREG(mode):
            if not links.link(found, target, path, name):
                _copy_file(source, target, name, go_on)
        elif stat.S_ISLNK(mode):
            os.symlink(os.readlink(name, dir_fd=source), name, dir_fd=target)
        elif stat.S_ISFIFO(mode):
            os.mkfifo(name, 0o600, dir_fd=target)
        else:
            continue  # sockets and devices are nothing that a volume begins with
        _dress(target, name, found)
    found = os.fstat(source)
    os.fchown(target, found.st_uid, found.st_gid)
    os.fchmod(target, stat.S_IMODE(found.st_mode))
    os.utime(target, ns=(found.st_atime_ns, found.st_mtime_ns))


def _copy_file(source: int, target: int, name: str, go_on: Callable[[], None]) -> None:
    reader = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=source)
    try:
        flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
        writer = os.open(name, flags, 0o600, dir_fd=target)
        try:
            found = os.fstat(reader)
            copy_content(reader, writer, found, go_on)
            os.fchown(writer, found.st_uid, found.st_gid)
            os.fchmod(writer, stat.S_IMODE(found.st_mode))
            copy_xattrs(reader, writer)
        finally:
            os.close(writer)
    finally:
        os.close(reader)


def _dress(folder: int, name: str, found: os.stat_result) -> None:
    if stat.S_ISDIR(found.st_mode):
        return  # its own copying did
    if not stat.S_ISREG(found.st_mode):
        os.chown(name, found.st_uid, found.st_gid, dir_fd=folder, follow_symlinks=False)
    if stat.S_ISFIFO(found.st_mode):
        set_mode(folder, name, stat.S_IMODE(found.st_mode))
    times = (found.st_atime_ns, found.st_mtime_ns)
    os.utime(name, ns=times, dir_fd=folder, follow_symlinks=False)
