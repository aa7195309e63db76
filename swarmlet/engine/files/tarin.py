"""A tar stream into a directory of a container: `cp` from outside. And into a volume: its restore.

Sync: call it in a worker thread. The archive is untrusted, and so is the container that it goes
into: names climb nowhere (tarstream.py), and directories on the way are opened by the kernel below
the container's root (rootfs.py), whatever links stand there.
"""

from __future__ import annotations

import errno
import os
import re
import stat
from collections.abc import Callable, Generator, Iterator
from contextlib import closing, suppress
from functools import partial

from swarmlet.engine.errors import Forbidden, Invalid
from swarmlet.engine.files.rootfs import (
    HOST_OWNERS,
    PATH_DIRECTORY,
    READ_DIRECTORY,
    RESOLVE_NO_XDEV,
    Owners,
    is_mounted,
    make_folders,
    mount_of,
    open_in,
)
from swarmlet.engine.files.tarout import SENT_BEFORE, volume_keeps_xattr
from swarmlet.files.acls import set_acls
from swarmlet.files.trees import sorted_names
from swarmlet.images.compression import decompress
from swarmlet.images.errors import BadLayer
from swarmlet.images.extract import WHITEOUT_DEVICE, Extractor, keeps_xattr
from swarmlet.images.tarstream import (
    DEPTH_MAX,
    Blocks,
    Entry,
    Kind,
    Parts,
    TarReader,
    skip_padding,
    split_path,
)

#: Members of one archive.
ENTRIES_MAX = 2_000_000
#: Of a volume's backup: as many files as ext4 can have.
VOLUME_ENTRIES_MAX = 2**32
#: Directories whose times are remembered until all is in them; those of more are the copy's own.
FOLDERS_MAX = 20_000
#: Docker's words, which clients search for.
MARKED_READ_ONLY = "the mounted volume or container rootfs is marked read-only"
#: Errors of a place that cannot be written to, and of an archive that does not fit there.
REFUSALS = (errno.EROFS, errno.EPERM, errno.EACCES, errno.EOVERFLOW)
IMPOSSIBLE = (errno.ENOTEMPTY, errno.ENOTDIR, errno.ELOOP, errno.EISDIR, errno.ENAMETOOLONG)


def extract(
    root: int,
    path: str,
    read: Callable[[int], bytes],
    *,
    keep_kinds: bool,
    owner: tuple[int, int] | None = None,
    owners: Owners = HOST_OWNERS,
) -> None:
    """Put what *read* gives into the directory *path* below *root*.

    With *keep_kinds* a directory never takes the place of a file, nor a file a directory's; without
    it such a directory goes with all that is in it. *owner* is the container's user and group for
    every file; without it the archive's own hold.

    Raises:
        Invalid: the archive is none, or *path* is not a directory.
        Forbidden: the place cannot be written to.
    """
    try:
        folder = open_in(root, path, PATH_DIRECTORY)
    except NotADirectoryError:
        raise Invalid("extraction point is not a directory") from None
    os.close(folder)
    _run(_Extractor(root, path.rstrip("/"), keep_kinds, owner, owners), read)


def extract_for_build(
    root: int, path: str, read: Callable[[int], bytes], owner: tuple[int, int] | None = None
) -> None:
    """As extract() into a directory that is there, but devices are left out, as in any image."""
    _run(_DeviceSkipper(root, path, owner), read)


def restore(root: int, read: Callable[[int], bytes], base: str = "") -> int:
    """Put the backup of a volume into the directory *root*; return how many devices were left out.

    The directory *base* has the files that were sent before (engine/volumes/precopy.py).

    Raises as extract(); Invalid also if the archive lacks its end.
    """
    restorer = _Restorer(root, base)
    _run(restorer, read)
    return restorer.devices


def _run(extractor: _Extractor, read: Callable[[int], bytes]) -> None:
    chunks = decompress(read)
    try:
        extractor.run(chunks)
    except BadLayer as exc:
        raise Invalid(f"the archive cannot be read: {exc}") from exc
    except OSError as exc:
        if exc.errno in REFUSALS:
            why = f" ({MARKED_READ_ONLY})" if exc.errno == errno.EROFS else ""
            raise Forbidden(f"the place cannot be written to: {exc.strerror}{why}") from exc
        if exc.errno in IMPOSSIBLE:
            raise Invalid(
                f"the archive does not fit there: {exc.filename}: {exc.strerror}"
            ) from exc
        raise
    finally:
        chunks.close()


class _Extractor(Extractor):
    """Extracts into *base* below *root*, which a running container may be changing."""

    _keeps = staticmethod(keeps_xattr)

    def __init__(
        self, root: int, base: str, keep_kinds: bool, owner: tuple[int, int] | None, owners: Owners
    ) -> None:
        super().__init__(root)
        self._base = base
        self._keep_kinds = keep_kinds
        self._owner = owner
        self._owners = owners

    def run(self, chunks: Iterator[bytes]) -> None:
        with closing(self):
            self._read(Blocks(lambda: next(chunks, b"")))
            self.finish()
        skip_padding(chunks)

    def _read(self, blocks: Blocks) -> None:
        reader = TarReader(blocks, entries_max=ENTRIES_MAX)
        for entry in reader:
            if entry.path:
                self.place(entry, reader.content())

    def place(self, entry: Entry, content: Iterator[memoryview]) -> None:
        self._stale = True  # the container may have moved any directory since the last entry
        try:
            super().place(entry, content)
        except OSError as exc:
            exc.filename = self._path_of(entry.path)
            raise
        if len(self._times) > FOLDERS_MAX:
            self._times.popitem()

    def _path_of(self, path: Parts) -> str:
        return f"{self._base}/{os.fsdecode(b'/'.join(path))}"

    def _walk(self, path: Parts, create: bool) -> int:
        """The kernel resolves it, so that no race with the container leads out of the root."""
        try:
            return open_in(self._root, self._path_of(path), PATH_DIRECTORY)
        except FileNotFoundError:
            if not create:
                raise
        make_folders(self._root, self._path_of(path))
        return open_in(self._root, self._path_of(path), PATH_DIRECTORY)

    def _make_device(self, parent: int, entry: Entry) -> None:
        raise Invalid(f"{entry.name}: device nodes are given with --device, not copied")

    def _make_room(self, parent: int, entry: Entry, found: os.stat_result) -> None:
        name, path = os.fsdecode(entry.path[-1]), self._path_of(entry.path)
        if self._keep_kinds and entry.kind is Kind.DIRECTORY:
            raise Invalid(f"cannot overwrite non-directory {path!r} with directory")
        if stat.S_ISCHR(found.st_mode) or stat.S_ISBLK(found.st_mode):
            # Programs would go on to write into a file that they take for /dev/null.
            raise Invalid(f"cannot overwrite device node {entry.name!r}")
        if is_mounted(parent, name):
            raise Invalid(
                f"cannot replace {path!r}, which is mounted there: change it where it "
                "comes from, or write into it with exec"
            )
        if stat.S_ISDIR(found.st_mode):
            if self._keep_kinds:
                raise Invalid(f"cannot overwrite directory {entry.name!r} with non-directory")
            _remove_folder(parent, name, entry)

    def _link(self, source: int, target: bytes, parent: int, entry: Entry) -> None:
        if mount_of(source) != mount_of(parent) or is_mounted(source, os.fsdecode(target)):
            raise Invalid(
                f"{entry.name!r} is a hard link to a file of another mount: put both into "
                "one volume, or make the archive with `tar --hard-dereference`"
            )
        super()._link(source, target, parent, entry)

    def _owner_of(self, entry: Entry) -> tuple[int, int]:
        """In the host's numbers."""
        uid, gid = self._owner or (entry.uid, entry.gid)
        return self._owners.outside(uid), self._owners.outside(gid)

    def _set_xattrs(self, file: int | str, entry: Entry) -> None:
        for key, value in entry.xattrs.items():
            if self._keeps(key) and entry.kind in (Kind.FILE, Kind.DIRECTORY):
                with suppress(OSError):
                    os.setxattr(file, key, value)


class _DeviceSkipper(_Extractor):
    def __init__(self, root: int, path: str, owner: tuple[int, int] | None) -> None:
        super().__init__(root, path.rstrip("/"), False, owner, HOST_OWNERS)
        self._devices: set[Parts] = set()

    def place(self, entry: Entry, content: Iterator[memoryview]) -> None:
        is_second_name = entry.kind is Kind.HARDLINK and split_path(entry.link) in self._devices
        if entry.kind is Kind.DEVICE or is_second_name:
            self._devices.add(entry.path)
        else:
            self._devices.discard(entry.path)
            super().place(entry, content)


class _Restorer(_Extractor):
    _keeps = staticmethod(volume_keeps_xattr)

    def __init__(self, root: int, sent_before: str) -> None:
        super().__init__(root, "", False, None, HOST_OWNERS)
        self._sent_before = sent_before
        self.devices = 0

    def _read(self, blocks: Blocks) -> None:
        reader = TarReader(blocks, entries_max=VOLUME_ENTRIES_MAX)
        for entry in reader:
            if entry.path:
                self.place(entry, reader.content())
            elif entry.kind is Kind.DIRECTORY:  # the volume's own directory; older backups lack it
                with suppress(PermissionError):  # a server's, which stays as it is
                    self.place(entry, reader.content())
        if not reader.has_end:
            raise BadLayer("it is cut off before its end")

    def _make_file(self, parent: int, entry: Entry, content: Iterator[memoryview]) -> int:
        if SENT_BEFORE not in entry.xattrs:
            return super()._make_file(parent, entry, content)
        name = os.fsdecode(entry.xattrs[SENT_BEFORE])
        source, size = f"{self._sent_before}/{name}", name.rpartition("-")[2]
        is_name = self._sent_before and re.fullmatch(r"[0-9-]{1,100}", name)
        found = os.lstat(source) if is_name and os.path.lexists(source) else None
        if found is None or not stat.S_ISREG(found.st_mode) or str(found.st_size) != size:
            raise Invalid(f"{entry.name!r} was not sent before")
        self._create(parent, entry, partial(os.link, source, dst_dir_fd=parent))
        handle = os.open(entry.path[-1], os.O_RDONLY | os.O_NOFOLLOW, dir_fd=parent)
        try:
            self._dress(handle, entry)
            os.utime(handle, ns=(entry.mtime_ns, entry.mtime_ns))
        finally:
            os.close(handle)
        return found.st_size

    def _set_xattrs(self, file: int | str, entry: Entry) -> None:
        super()._set_xattrs(file, entry)
        _restore_acls(file, entry)

    def _make_device(self, parent: int, entry: Entry) -> None:
        """Only overlayfs's mark of a deleted file: any other would be a device of this host."""
        if entry.is_whiteout:
            mknod = partial(os.mknod, mode=stat.S_IFCHR, device=WHITEOUT_DEVICE, dir_fd=parent)
            self._create(parent, entry, mknod)
            self._dress_node(parent, entry)
        else:
            self.devices += 1


def _restore_acls(file: int | str, entry: Entry) -> None:
    """Give *file* the ACLs of *entry*, and none that it has inherited. Raises Invalid."""
    try:
        set_acls(file, entry.xattrs)
    except OSError as exc:
        raise Invalid(
            f"the ACL of {entry.name!r} cannot be restored ({exc.strerror}), and without it others "
            "could read the file: restore to a file system that has POSIX ACLs"
        ) from exc


def _remove_folder(folder: int, name: str, entry: Entry) -> None:
    """Remove the directory *name* to make room for *entry*; nothing, if there is a mount in it."""
    for _ in _inside_out(folder, name, entry):
        pass  # it refuses before the first file is gone
    with closing(_inside_out(folder, name, entry)) as found:
        for parent, child, is_folder in found:
            with suppress(FileNotFoundError):  # the container has removed it
                (os.rmdir if is_folder else os.unlink)(child, dir_fd=parent)


def _inside_out(
    parent: int, name: str, entry: Entry, depth: int = 0
) -> Generator[tuple[int, str, bool]]:
    """Yield all that is in *name*, and then itself: where, its name, and whether it is a directory.

    No link is followed and no mount is entered. Raises Invalid.
    """
    if depth > DEPTH_MAX:
        raise Invalid(
            f"cannot replace {entry.name!r}: its directories are too deep; remove it first"
        )
    try:
        if is_mounted(parent, name):
            raise Invalid(f"cannot replace {entry.name!r}: {name!r} is mounted in it")
        folder = open_in(parent, name, READ_DIRECTORY | os.O_NOFOLLOW, resolve=RESOLVE_NO_XDEV)
    except FileNotFoundError:
        return
    except NotADirectoryError:
        yield parent, name, False
        return
    try:
        for child in sorted_names(folder):
            yield from _inside_out(folder, child, entry, depth + 1)
    finally:
        os.close(folder)
    yield parent, name, True
