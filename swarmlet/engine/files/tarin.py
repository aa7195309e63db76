"""A tar stream into a folder of a container: `cp` from outside. And into a volume: its restore.

Sync: call it in a worker thread. The archive is a stranger's, and so is the container that it goes
into: names climb nowhere (tarstream.py), and folders on the way are opened by the kernel below the
container's root (rootfs.py), whatever links stand there.
"""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Callable, Generator, Iterator
from contextlib import closing, suppress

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
    opened_in,
    parent_of,
    set_mode,
)
from swarmlet.engine.files.tarout import volume_keeps_xattr
from swarmlet.files.acls import set_acls
from swarmlet.files.trees import sorted_names
from swarmlet.images.compression import decompress
from swarmlet.images.errors import BadLayer
from swarmlet.images.extract import keeps_xattr, write_part
from swarmlet.images.tarstream import DEPTH_MAX, Blocks, Entry, Kind, TarReader, split_path

#: Members of one archive.
ENTRIES_MAX = 2_000_000
#: Of a volume's backup: as many files as ext4 can have.
VOLUME_ENTRIES_MAX = 2**32
#: Folders whose times are remembered until all is in them; those of more are the copy's own.
FOLDERS_MAX = 20_000
#: For one entry, whose name others may take in the moment between its removal and its making.
TRIES_MAX = 10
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
    """Put what *read* gives into the folder *path* below *root*.

    With *keep_kinds* a folder never takes the place of a file, nor a file a folder's; without
    it such a folder goes with all that is in it. *owner* is the container's user and group for
    every file; without it the archive's own hold.

    Raises:
        Invalid: the archive is none, or *path* is not a folder.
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
    """As extract() into a folder that is there, but devices are left out, as in any image."""
    _run(_DeviceSkipper(root, path, owner), read)


def restore(root: int, read: Callable[[int], bytes]) -> int:
    """Put the backup of a volume into the folder *root*; return how many devices were left out.

    Raises as extract(); Invalid also if the archive lacks its end.
    """
    restorer = _Restorer(root)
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


class _Extractor:
    _keeps = staticmethod(keeps_xattr)

    def __init__(
        self,
        root: int,
        base: str,
        keep_kinds: bool,
        owner: tuple[int, int] | None,
        owners: Owners,
    ) -> None:
        self._root = root
        self._base = base
        self._keep_kinds = keep_kinds
        self._owner = owner
        self._owners = owners
        #: Times of folders are set when nothing is put into them any more.
        self._folders: list[tuple[str, Entry]] = []

    def run(self, chunks: Iterator[bytes]) -> None:
        self._read(Blocks(lambda: next(chunks, b"")))
        for path, entry in reversed(self._folders):
            with suppress(OSError), parent_of(self._root, path) as (folder, name):
                times = (entry.mtime_ns, entry.mtime_ns)
                os.utime(name, ns=times, dir_fd=folder, follow_symlinks=False)
        for _ in chunks:
            pass  # padding behind the archive's end

    def _read(self, blocks: Blocks) -> None:
        reader = TarReader(blocks, entries_max=ENTRIES_MAX)
        for entry in reader:
            if entry.path:
                self._place(entry, reader)

    def _place(self, entry: Entry, reader: TarReader) -> None:
        path = f"{self._base}/{_text(entry.path)}"
        for _ in range(TRIES_MAX - 1):
            try:
                return self._place_at(path, entry, reader)
            except FileNotFoundError:
                make_folders(self._root, path.rpartition("/")[0])
            except FileExistsError:
                pass  # the container or another copy has just made it; nothing was read yet
        return self._place_at(path, entry, reader)

    def _place_at(self, path: str, entry: Entry, reader: TarReader) -> None:
        with parent_of(self._root, path) as (folder, name):
            if entry.kind is Kind.DIRECTORY:
                self._make_folder(folder, name, path, entry)
                return
            if entry.kind is Kind.DEVICE:  # nothing is removed for one that is not made
                self._make_device(folder, name, entry)
                return
            if entry.kind is Kind.HARDLINK:
                self._make_link(folder, name, path, entry)
                return
            self._make_room(folder, name, entry)
            match entry.kind:
                case Kind.FILE:
                    self._make_file(folder, name, entry, reader)
                case Kind.SYMLINK:
                    os.symlink(os.fsdecode(entry.link), name, dir_fd=folder)
                    self._dress(folder, name, entry)
                case Kind.FIFO:
                    os.mkfifo(name, 0o600, dir_fd=folder)
                    self._dress(folder, name, entry)

    def _make_device(self, folder: int, name: str, entry: Entry) -> None:
        raise Invalid(f"{entry.name}: device nodes are given with --device, not copied")

    def _make_folder(self, folder: int, name: str, path: str, entry: Entry) -> None:
        try:
            found = os.stat(name, dir_fd=folder, follow_symlinks=False)
        except FileNotFoundError:
            os.mkdir(name, 0o700, dir_fd=folder)
        else:
            if not stat.S_ISDIR(found.st_mode):
                if self._keep_kinds:
                    raise Invalid(f"cannot overwrite non-directory {path!r} with directory")
                os.unlink(name, dir_fd=folder)
                os.mkdir(name, 0o700, dir_fd=folder)
        self._dress(folder, name, entry)
        if entry.xattrs:
            with opened_in(folder, name, READ_DIRECTORY | os.O_NOFOLLOW) as made:
                self._set_xattrs(made, entry)
        if len(self._folders) < FOLDERS_MAX:
            self._folders.append((path, entry))

    def _make_room(self, folder: int, name: str, entry: Entry) -> None:
        with suppress(FileNotFoundError):
            found = os.stat(name, dir_fd=folder, follow_symlinks=False)
            if stat.S_ISCHR(found.st_mode) or stat.S_ISBLK(found.st_mode):
                # Programs would go on to write into a file that they take for /dev/null.
                raise Invalid(f"cannot overwrite device node {entry.name!r}")
            if is_mounted(folder, name):
                path = f"{self._base}/{_text(entry.path)}"
                raise Invalid(
                    f"cannot replace {path!r}, which is mounted there: change it where it "
                    "comes from, or write into it with exec"
                )
            if not stat.S_ISDIR(found.st_mode):
                os.unlink(name, dir_fd=folder)
            elif self._keep_kinds:
                raise Invalid(f"cannot overwrite directory {entry.name!r} with non-directory")
            else:
                _remove_folder(folder, name, entry)

    def _make_file(self, folder: int, name: str, entry: Entry, reader: TarReader) -> None:
        flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC
        file = os.open(name, flags, 0o600, dir_fd=folder)
        try:
            for part in reader.content():
                write_part(file, part)
            os.ftruncate(file, entry.size)
            os.fchown(file, *self._owner_of(entry))
            os.fchmod(file, entry.mode & 0o7777)
            self._set_xattrs(file, entry)
            os.utime(file, ns=(entry.mtime_ns, entry.mtime_ns))
        finally:
            os.close(file)

    def _set_xattrs(self, file: int, entry: Entry) -> None:
        for key, value in entry.xattrs.items():
            if self._keeps(key):
                with suppress(OSError):
                    os.setxattr(file, key, value)

    def _make_link(self, folder: int, name: str, path: str, entry: Entry) -> None:
        """The target is looked up first, so that nothing is removed for a link to none."""
        target = f"{self._base}/{_text(split_path(entry.link))}"
        with parent_of(self._root, target) as (other, target_name):
            found = os.stat(target_name, dir_fd=other, follow_symlinks=False)
            if stat.S_ISDIR(found.st_mode) or f"{target}/".startswith(f"{path}/"):
                raise Invalid(f"{entry.name!r} is a hard link to a folder, or to what it replaces")
            if mount_of(other) != mount_of(folder) or is_mounted(other, target_name):
                raise Invalid(
                    f"{entry.name!r} is a hard link to a file of another mount: put both into "
                    "one volume, or make the archive with `tar --hard-dereference`"
                )
            self._make_room(folder, name, entry)
            os.link(target_name, name, src_dir_fd=other, dst_dir_fd=folder, follow_symlinks=False)

    def _owner_of(self, entry: Entry) -> tuple[int, int]:
        """The host's numbers of who shall have it."""
        uid, gid = self._owner or (entry.uid, entry.gid)
        return self._owners.outside(uid), self._owners.outside(gid)

    def _dress(self, folder: int, name: str, entry: Entry) -> None:
        os.chown(name, *self._owner_of(entry), dir_fd=folder, follow_symlinks=False)
        if entry.kind is not Kind.SYMLINK:
            set_mode(folder, name, entry.mode & 0o7777)
        times = (entry.mtime_ns, entry.mtime_ns)
        os.utime(name, ns=times, dir_fd=folder, follow_symlinks=False)


class _DeviceSkipper(_Extractor):
    def __init__(self, root: int, path: str, owner: tuple[int, int] | None) -> None:
        super().__init__(root, path.rstrip("/"), False, owner, HOST_OWNERS)
        self._devices: set[tuple[bytes, ...]] = set()

    def _place(self, entry: Entry, reader: TarReader) -> None:
        is_second_name = entry.kind is Kind.HARDLINK and split_path(entry.link) in self._devices
        if entry.kind is Kind.DEVICE or is_second_name:
            self._devices.add(entry.path)
        else:
            self._devices.discard(entry.path)
            super()._place(entry, reader)


class _Restorer(_Extractor):
    _keeps = staticmethod(volume_keeps_xattr)

    def __init__(self, root: int) -> None:
        super().__init__(root, "", False, None, HOST_OWNERS)
        self.devices = 0

    def _read(self, blocks: Blocks) -> None:
        reader = TarReader(blocks, entries_max=VOLUME_ENTRIES_MAX)
        for entry in reader:
            if entry.path:
                self._place(entry, reader)
            elif entry.kind is Kind.DIRECTORY:  # the volume's own folder; older backups lack it
                with suppress(PermissionError):  # a server's, which stays as it is
                    self._place(entry, reader)
        if not reader.has_end:
            raise BadLayer("it is cut off before its end")

    def _set_xattrs(self, file: int, entry: Entry) -> None:
        super()._set_xattrs(file, entry)
        _restore_acls(file, entry)

    def _dress(self, folder: int, name: str, entry: Entry) -> None:
        super()._dress(folder, name, entry)
        if entry.kind is not Kind.SYMLINK:
            _restore_acls(f"/proc/self/fd/{folder}/{name}", entry)

    def _make_device(self, folder: int, name: str, entry: Entry) -> None:
        """Only overlayfs's mark of a deleted file: any other would be a device of this host."""
        if entry.is_whiteout:
            self._make_room(folder, name, entry)
            os.mknod(name, stat.S_IFCHR, os.makedev(0, 0), dir_fd=folder)
            self._dress(folder, name, entry)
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
    """Remove the folder *name* to make room for *entry*; nothing, if there is a mount in it."""
    for _ in _inside_out(folder, name, entry):
        pass  # it refuses before the first file is gone
    with closing(_inside_out(folder, name, entry)) as found:
        for parent, child, is_folder in found:
            with suppress(FileNotFoundError):  # the container has removed it
                (os.rmdir if is_folder else os.unlink)(child, dir_fd=parent)


def _inside_out(
    parent: int, name: str, entry: Entry, depth: int = 0
) -> Generator[tuple[int, str, bool]]:
    """Yield all that is in *name*, and then itself: where, its name, and whether it is a folder.

    No link is followed and no mount is entered. Raises Invalid.
    """
    if depth > DEPTH_MAX:
        raise Invalid(f"cannot replace {entry.name!r}: its folders are too deep; remove it first")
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


def _text(parts: tuple[bytes, ...]) -> str:
    return os.fsdecode(b"/".join(parts))
