"""Extracts the entries of an untrusted tar below one directory.

Sync. Extractor makes the files for all who unpack a tar. Its subclasses say how paths are resolved,
what may be replaced and which attributes are kept: LayerExtractor here for images,
engine/files/tarin.py for containers and volumes, and cli/unpacking.py for a user's directory.

No path of the tar is ever given to the kernel unconfined: each directory is opened by its name from
the one above, and links are followed by hand and never above the root. The last name of a path is
never followed.
"""

from __future__ import annotations

import contextlib
import errno
import os
import shutil
import stat
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path

from swarmlet.files.durable import is_disk_full
from swarmlet.images.errors import BadLayer, NoSpace
from swarmlet.images.tarstream import DEPTH_MAX, UNKNOWN, Entry, Kind, Parts, show, split_path
from swarmlet.util.records import dataclass

WHITEOUT = b".wh."
OPAQUE = b".wh..wh..opq"
#: AUFS kept its own books under this prefix; nothing of them is part of the image.
AUFS = b".wh..wh."
#: There it kept a further name of hard-linked files, and a tar may give their bytes under that one.
AUFS_LINKS = b".wh..wh.plnk"
WHITEOUT_DEVICE = os.makedev(0, 0)
OPAQUE_XATTRS = ("trusted.overlay.opaque", "user.overlay.opaque")
#: As the kernel: a chain of more links is a loop.
LINKS_MAX = 40
#: Directories that stay open from entry to entry; a tar goes through few at a time.
OPEN_DIRECTORIES_MAX = 16
#: For one entry, while other processes create and remove the same names.
TRIES_MAX = 10
#: Entries between two looks at the free space and at whether the layer is still wanted.
PULSE_ENTRIES = 64
PULSE_BYTES = 16 * 1024 * 1024

#: The kernel's answers to names and links that no file system can hold: the tar's fault.
_BLAME = {
    errno.EEXIST,
    errno.EINVAL,
    errno.EISDIR,
    errno.ELOOP,
    errno.EMLINK,
    errno.ENAMETOOLONG,
    errno.ENOENT,
    errno.ENOTDIR,
}
_NEW_FILE = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC
_DIRECTORY = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
#: Room that no image takes, for what containers and the daemon itself write.
FREE_BYTES_MIN = 128 << 20
_NO_XATTR = {errno.ENOTSUP, errno.EPERM}


@dataclass(frozen=True, slots=True)
class Limits:
    """What one layer may cost. The disk's reserve is for the daemon's log and for the tasks."""

    layer_bytes_max: int = 64 << 30
    entries_max: int = 2_000_000
    free_bytes_min: int = FREE_BYTES_MIN


class Extractor:
    """Makes entries below the directory *root*, a descriptor that stays the caller's.

    It belongs to one thread; close it. Raises BadLayer for an entry that is wrong in itself, and
    OSError.
    """

    #: How the directories on the way to an entry are opened.
    _walk_flags = _DIRECTORY

    def __init__(self, root: int) -> None:
        self._root = root
        self._open: dict[Parts, int] = {}
        #: Whether a path in *_open* may lead to another directory by now.
        self._stale = False
        #: Whether the current entry's content has been touched, so that it cannot be made again.
        self._has_read = False
        #: Times of directories are set last: every entry below changes them.
        self._times: dict[Parts, int] = {}

    def close(self) -> None:
        self._close_directories()

    def place(self, entry: Entry, content: Iterator[memoryview]) -> None:
        """Make what *entry* says; *content* is its bytes."""
        if not entry.path and entry.kind is not Kind.DIRECTORY:
            raise BadLayer(f"the archive's root is a {entry.kind.value}, not a directory")
        self._has_read = False
        for tries_left in reversed(range(TRIES_MAX)):
            if self._stale or len(self._open) > OPEN_DIRECTORIES_MAX:
                self._close_directories()
            try:
                return self._make(self._directory(entry.path[:-1]), entry, content)
            except FileNotFoundError, FileExistsError:
                # Another process has just removed or made it.
                self._stale = True
                if self._has_read or not tries_left:
                    raise

    def finish(self) -> None:
        """Set the times of the directories, but for those that something has replaced."""
        for path in sorted(self._times, key=len, reverse=True):
            self._close_directories()
            with contextlib.suppress(BadLayer, OSError):
                parent = self._directory(path[:-1], create=False)
                with _opened(parent, name_of(path), _DIRECTORY) as handle:
                    self._finish_directory(handle, path)

    # What subclasses decide.
    def _make_room(self, parent: int, entry: Entry, found: os.stat_result) -> None:
        """Raise unless *entry* may replace *found*, and remove *found* if it is a directory."""
        raise NotImplementedError

    def _make_device(self, parent: int, entry: Entry) -> None:
        raise NotImplementedError

    def _owner_of(self, entry: Entry) -> tuple[int, int] | None:
        """Return the user and group that *entry* gets; None for those of this process."""
        return entry.uid, entry.gid

    def _set_xattrs(self, file: int | str, entry: Entry) -> None:
        """By default none is kept."""

    def _finish_directory(self, handle: int, path: Parts) -> None:
        os.utime(handle, ns=(self._times[path], self._times[path]))

    def _link_target(self, parent: int, path: Parts) -> bytes:
        """Return where the link at *path* leads. A leading slash means the root."""
        return os.readlink(path[-1], dir_fd=parent)

    def _imply(self, parent: int, path: Parts) -> int:
        """Make the directory *path* that the tar has no entry for; return it open."""
        os.mkdir(path[-1], dir_fd=parent)
        return os.open(path[-1], self._walk_flags, dir_fd=parent)

    def _pass_non_directory(self, parent: int, path: Parts, found: os.stat_result) -> int | None:
        """Return an open directory in place of *found*, which is in an entry's way, or None."""
        return None

    # Making entries.
    def _make(self, parent: int, entry: Entry, content: Iterator[memoryview]) -> None:
        match entry.kind:
            case Kind.FILE:
                self._make_file(parent, entry, content)
            case Kind.DIRECTORY:
                self._make_directory(parent, entry)
            case Kind.SYMLINK:
                self._create(
                    parent, entry, lambda name: os.symlink(entry.link, name, dir_fd=parent)
                )
                self._dress_symlink(parent, entry)
            case Kind.FIFO:
                self._create(parent, entry, lambda name: os.mkfifo(name, 0o600, dir_fd=parent))
                self._dress_node(parent, entry)
            case Kind.HARDLINK:
                self._make_hard_link(parent, entry)
            case Kind.DEVICE:
                self._make_device(parent, entry)

    def _make_file(self, parent: int, entry: Entry, content: Iterator[memoryview]) -> int:
        """Return its size. An old file is gone first: the disk may not have room for both."""
        handle = self._create(
            parent,
            entry,
            lambda name: os.open(name, _NEW_FILE, 0o600, dir_fd=parent),
            undo=os.close,
        )
        size, self._has_read = 0, True
        try:
            for part in content:
                size += len(part)
                write_part(handle, part)
            size = size if entry.size == UNKNOWN else entry.size
            os.ftruncate(handle, size)
            self._dress(handle, entry)
            os.utime(handle, ns=(entry.mtime_ns, entry.mtime_ns))
        finally:
            os.close(handle)
        return size

    def _make_directory(self, parent: int, entry: Entry) -> None:
        """A directory that is there already stays, with what is in it."""
        name = name_of(entry.path)
        try:
            os.mkdir(name, 0o700, dir_fd=parent)
        except FileExistsError:
            found = os.lstat(name, dir_fd=parent)
            if not stat.S_ISDIR(found.st_mode):
                self._replace_by_directory(parent, entry, found)
        with _opened(parent, name, _DIRECTORY) as handle:
            self._dress(handle, entry)
        self._times[entry.path] = entry.mtime_ns

    def _replace_by_directory(self, parent: int, entry: Entry, found: os.stat_result) -> None:
        self._make_room(parent, entry, found)
        self._stale = True
        os.unlink(entry.path[-1], dir_fd=parent)
        os.mkdir(entry.path[-1], 0o700, dir_fd=parent)

    def _make_hard_link(self, parent: int, entry: Entry) -> None:
        """The target is looked up first, so that nothing is removed for a link to nothing."""
        target = split_path(entry.link)
        source = self._directory(target[:-1], create=False)
        found = os.lstat(name_of(target), dir_fd=source)
        if stat.S_ISDIR(found.st_mode) or is_whiteout(found):
            raise BadLayer(f"{entry.name} is a hard link to {show(target)}, which is not a file")
        if target == entry.path:
            return  # `tar cf - x x` writes the second x so
        if target[: len(entry.path)] == entry.path:
            # The directory would go, and the file in it, before there is a link to it.
            raise BadLayer(f"{entry.name} is a hard link to {show(target)}, which is in it")
        self._link(source, target[-1], parent, entry)

    def _link(self, source: int, target: bytes, parent: int, entry: Entry) -> None:
        link = partial(os.link, target, src_dir_fd=source, dst_dir_fd=parent, follow_symlinks=False)
        self._create(parent, entry, link)

    def _create[T](
        self,
        parent: int,
        entry: Entry,
        make: Callable[[bytes], T],
        undo: Callable[[T], None] = lambda _: None,
    ) -> T:
        """Call *make* with the entry's name. What has that name already is replaced in one step.

        So others who use the directory never miss the name, and a failure leaves the old file.
        """
        name = entry.path[-1]
        try:
            return make(name)
        except FileExistsError:
            found = os.lstat(name, dir_fd=parent)
        self._make_room(parent, entry, found)
        self._stale = True
        draft = b".swarmlet-" + os.urandom(6).hex().encode()
        made = make(draft)
        try:
            os.replace(draft, name, src_dir_fd=parent, dst_dir_fd=parent)
        except OSError:
            undo(made)
            raise
        finally:
            with contextlib.suppress(OSError):  # a rename between two names of one file leaves both
                os.unlink(draft, dir_fd=parent)
        return made

    def _dress(self, file: int | str, entry: Entry) -> None:
        """Set the owner first: chown clears the setuid bits and the file capabilities."""
        if owner := self._owner_of(entry):
            os.chown(file, *owner)
        os.chmod(file, entry.mode)
        self._set_xattrs(file, entry)

    def _dress_node(self, parent: int, entry: Entry) -> None:
        """By a descriptor that opens nothing: the name may be a link or a device by now."""
        with _opened(parent, entry.path[-1], os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC) as handle:
            self._dress(f"/proc/self/fd/{handle}", entry)
            os.utime(f"/proc/self/fd/{handle}", ns=(entry.mtime_ns, entry.mtime_ns))

    def _dress_symlink(self, parent: int, entry: Entry) -> None:
        name, times = entry.path[-1], (entry.mtime_ns, entry.mtime_ns)
        if owner := self._owner_of(entry):
            os.chown(name, *owner, dir_fd=parent, follow_symlinks=False)
        os.utime(name, ns=times, dir_fd=parent, follow_symlinks=False)

    # Resolving paths.
    def _directory(self, path: Parts, *, create: bool = True) -> int:
        """Return the directory at *path*, open until the next entry at least.

        With *create* missing ones are made; without it FileNotFoundError tells of them.
        """
        found = self._open.get(path)
        if found is None:
            found = self._open[path] = self._walk(path, create)
        return found

    def _walk(self, path: Parts, create: bool) -> int:
        """Open the directory at *path*, as a process would whose root is ours."""
        handles = [os.dup(self._root)]
        names: list[bytes] = []
        todo = list(reversed(path))
        links = 0
        try:
            while todo:
                name = todo.pop()
                if name == b"..":
                    if names:
                        names.pop()
                        os.close(handles.pop())
                    continue
                here = (*names, name)
                if len(here) > DEPTH_MAX:
                    raise BadLayer(f"{show(path)} is deeper than {DEPTH_MAX} directories")
                try:
                    handle = os.open(name, self._walk_flags, dir_fd=handles[-1])
                except FileNotFoundError:
                    if not create:
                        raise
                    handle = self._imply(handles[-1], here)
                except OSError as error:
                    if error.errno not in (errno.ENOTDIR, errno.ELOOP):
                        raise
                    found = os.lstat(name, dir_fd=handles[-1])
                    if stat.S_ISLNK(found.st_mode):
                        links += 1
                        if links > LINKS_MAX:
                            raise BadLayer(f"{show(path)} leads through a loop of links") from None
                        target = self._link_target(handles[-1], here)
                        if target.startswith(b"/"):
                            names.clear()
                            while len(handles) > 1:
                                os.close(handles.pop())
                        steps = [step for step in target.split(b"/") if step not in (b"", b".")]
                        todo.extend(reversed(steps))
                        continue
                    passed = self._pass_non_directory(handles[-1], here, found) if create else None
                    if passed is None:
                        raise BadLayer(
                            f"{show(here)} is not a directory, as {show(path)} needs"
                        ) from None
                    handle = passed
                handles.append(handle)
                names.append(name)
            return handles.pop()
        finally:
            for handle in handles:
                os.close(handle)

    def _close_directories(self) -> None:
        for handle in self._open.values():
            os.close(handle)
        self._open.clear()
        self._stale = False


class LayerExtractor(Extractor):
    """Makes an image's layer in *target*, an empty directory that nobody else writes to, as root.

    *parents* are the directories of the layers below, topmost first. *pulse* is called often and
    may raise to give up.

    OCI's whiteouts become those of overlayfs (Documentation/filesystems/overlayfs.rst):

        .wh.NAME      a character device 0/0 called NAME, if a layer below has a NAME to hide
        .wh..wh..opq  the xattr trusted.overlay.opaque=y on the directory (user.overlay.opaque as
                      well: an overlay that is mounted in a user namespace reads that one)

    Kept: owners, setuid bits, times to the nanosecond, hard links, fifos, file capabilities and
    user xattrs. Left out: device nodes (a container's devices come from its spec, and a node of the
    host's disk is dangerous by itself) and all other xattrs (trusted.overlay.* could redirect a
    directory).
    """

    def __init__(
        self, target: Path, parents: Sequence[Path], limits: Limits, pulse: Callable[[], None]
    ) -> None:
        super().__init__(os.open(target, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC))
        self.entries = 0
        self.content_bytes = 0
        self.left_out = 0
        self._parents = parents
        self._limits = limits
        self._pulse = pulse
        self._unpulsed_bytes = PULSE_BYTES
        self._devices: set[Parts] = set()

    def close(self) -> None:
        super().close()
        os.close(self._root)

    def place(self, entry: Entry, content: Iterator[memoryview]) -> None:
        if self.entries % PULSE_ENTRIES == 0 or self._unpulsed_bytes >= PULSE_BYTES:
            self._look_up()
        self.entries += 1
        try:
            self._place(entry, content)
        except OSError as error:
            if is_disk_full(error):
                raise NoSpace(f"no space left while unpacking {entry.name}") from error
            if error.errno in _BLAME:
                raise BadLayer(f"{entry.name} cannot be made: {error.strerror}") from error
            raise

    def finish(self) -> None:
        """Also remove what was only there to be linked to."""
        with contextlib.suppress(FileNotFoundError):
            shutil.rmtree(AUFS_LINKS, dir_fd=self._root)
        super().finish()

    def _look_up(self) -> None:
        self._unpulsed_bytes = 0
        self._pulse()
        disk = os.fstatvfs(self._root)
        if disk.f_bavail * disk.f_frsize < self._limits.free_bytes_min:
            raise NoSpace(
                f"unpacking was stopped with {disk.f_bavail * disk.f_frsize >> 20} MiB left on the"
                f" disk, of which {self._limits.free_bytes_min >> 20} MiB are kept free;"
                " remove images or data and try again"
            )
        if disk.f_files and not disk.f_favail:
            raise NoSpace("unpacking was stopped: the file system has no inode left")

    def _place(self, entry: Entry, content: Iterator[memoryview]) -> None:
        path = entry.path
        if any(part.startswith(AUFS) for part in path if part != OPAQUE):
            if path[:-1] == (AUFS_LINKS,) and entry.kind is Kind.FILE:
                super().place(entry, content)
        elif any(part.startswith(WHITEOUT) for part in path[:-1]):
            raise BadLayer(f"{entry.name} lies inside of a whiteout")
        elif path and path[-1].startswith(WHITEOUT):
            self._close_directories()
            self._hide(path)
        else:
            super().place(entry, content)

    def _make_file(self, parent: int, entry: Entry, content: Iterator[memoryview]) -> int:
        size = super()._make_file(parent, entry, self._pulsed(content))
        self.content_bytes += size
        return size

    def _pulsed(self, content: Iterator[memoryview]) -> Iterator[memoryview]:
        for part in content:
            self._unpulsed_bytes += len(part)
            if self._unpulsed_bytes >= PULSE_BYTES:
                self._look_up()
            yield part

    def _make_room(self, parent: int, entry: Entry, found: os.stat_result) -> None:
        if stat.S_ISDIR(found.st_mode):
            shutil.rmtree(entry.path[-1], dir_fd=parent)

    def _replace_by_directory(self, parent: int, entry: Entry, found: os.stat_result) -> None:
        super()._replace_by_directory(parent, entry, found)
        if is_whiteout(found):
            with _opened(parent, entry.path[-1], _DIRECTORY) as handle:
                self._make_opaque(handle)

    def _pass_non_directory(self, parent: int, path: Parts, found: os.stat_result) -> int | None:
        if not is_whiteout(found):
            return None
        os.unlink(path[-1], dir_fd=parent)
        handle = self._imply(parent, path)
        self._make_opaque(handle)
        return handle

    def _make_device(self, parent: int, entry: Entry) -> None:
        self.left_out += 1
        self._devices.add(entry.path)

    def _make_hard_link(self, parent: int, entry: Entry) -> None:
        if (target := split_path(entry.link)) in self._devices:
            return self._make_device(parent, entry)
        try:
            super()._make_hard_link(parent, entry)
        except FileNotFoundError:
            raise BadLayer(
                f"{entry.name} is a hard link to {show(target)}, which the layer does not hold"
            ) from None

    def _set_xattrs(self, file: int | str, entry: Entry) -> None:
        for key, value in entry.xattrs.items():
            if keeps_xattr(key) and entry.kind is not Kind.FIFO:
                try:
                    os.setxattr(file, key, value)
                except OSError as error:
                    if error.errno not in _NO_XATTR:
                        raise

    def _hide(self, marker: Parts) -> None:
        """Make what the whiteout file *marker* asks for.

        A whiteout with nothing below to hide is left out: in a directory that is in one layer
        only, overlayfs would show it, and rmdir would find it "not empty" (seen on Linux 6.18).
        """
        if marker[-1] == OPAQUE:
            if self._parents:
                self._make_opaque(self._directory(marker[:-1]))
            return
        path = (*marker[:-1], marker[-1].removeprefix(WHITEOUT))
        if path[-1] in (b"", b".", b".."):
            raise BadLayer(f"{show(marker)} is a whiteout of no name")
        if find_below(self._parents, path) is None:
            return
        parent = self._directory(path[:-1])
        try:
            os.mknod(path[-1], stat.S_IFCHR, WHITEOUT_DEVICE, dir_fd=parent)
        except FileExistsError:
            # A whiteout speaks of the layers below only. Beside a directory of this layer both
            # hold when the directory shows nothing but its own.
            if stat.S_ISDIR(os.lstat(path[-1], dir_fd=parent).st_mode):
                self._make_opaque(self._directory(path))

    def _make_opaque(self, handle: int) -> None:
        for key in OPAQUE_XATTRS:
            try:
                os.setxattr(handle, key, b"y")
            except OSError as error:
                # tmpfs has user xattrs since Linux 6.6 only; the other one has to work.
                if error.errno not in _NO_XATTR or key == OPAQUE_XATTRS[0]:
                    raise

    def _imply(self, parent: int, path: Parts) -> int:
        """Make the directory *path* that the tar has no entry for; return it open.

        It looks as it does below: otherwise a layer that adds /tmp/x without /tmp, as many
        builders write them, would make /tmp root's alone.
        """
        os.mkdir(path[-1], 0o755, dir_fd=parent)
        handle = os.open(path[-1], _DIRECTORY, dir_fd=parent)
        below = find_below(self._parents, path)
        if below is not None and stat.S_ISDIR(below.st_mode):
            os.chown(handle, below.st_uid, below.st_gid)
            os.chmod(handle, stat.S_IMODE(below.st_mode))
            self._times.setdefault(path, below.st_mtime_ns)
        else:
            os.chmod(handle, 0o755)  # mkdir heeds the umask
        return handle


def name_of(path: Parts) -> bytes:
    """The name of *path* in its parent directory. The root counts as its own parent."""
    return path[-1] if path else b"."


@contextlib.contextmanager
def _opened(parent: int, name: bytes, flags: int) -> Iterator[int]:
    handle = os.open(name, flags, dir_fd=parent)
    try:
        yield handle
    finally:
        os.close(handle)


def write_part(file: int, part: memoryview) -> None:
    """Write *part* where the last one ended; for nothing but zeros there is a hole in the file.

    So a file that was sparse takes no more room than it did. In the end it needs its size set.
    """
    if not (part[0] or part[-1] or part.tobytes() != bytes(len(part))):
        os.lseek(file, len(part), os.SEEK_CUR)
        return
    while part:
        part = part[os.write(file, part) :]


def find_below(parents: Sequence[Path], path: Parts) -> os.stat_result | None:
    """Return what *path* shows in the stack of layers *parents* (topmost first), if anything."""
    for parent in parents:
        handle = os.open(parent, _DIRECTORY)
        hides_lower = False
        try:
            for part in path[:-1]:
                below = os.open(part, _DIRECTORY, dir_fd=handle)
                os.close(handle)
                handle = below
                hides_lower = hides_lower or _is_opaque(handle)
            found = os.lstat(path[-1], dir_fd=handle)
            return None if is_whiteout(found) else found
        except FileNotFoundError:
            if hides_lower:
                return None
        except OSError as error:
            if error.errno in (errno.ENOTDIR, errno.ELOOP):
                return None  # a file, a link or a whiteout there hides all that is lower
            raise
        finally:
            os.close(handle)
    return None


def _is_opaque(handle: int) -> bool:
    try:
        return os.getxattr(handle, OPAQUE_XATTRS[0]) == b"y"
    except OSError:
        return False


def is_whiteout(found: os.stat_result) -> bool:
    return stat.S_ISCHR(found.st_mode) and found.st_rdev == WHITEOUT_DEVICE


def keeps_xattr(key: str) -> bool:
    """Whether an image may set this: file capabilities, and what applications call their own."""
    if key == "security.capability":
        return True
    return key.startswith("user.") and not key.startswith("user.overlay.")
