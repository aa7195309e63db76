"""Files of a container as a tar stream: for `cp`, `export` and `commit`.

Sync: call it in a worker thread. Every file is opened by its name in the directory that it is in,
links not followed, so what a running container moves about meanwhile leads nowhere else. A file
that shrinks while it is read is filled up with zeros; one that goes away is left out. Of what the
kernel makes up (/proc, /sys) and of /dev there are empty directories, as in Docker's archives.
"""

from __future__ import annotations

import errno
import os
import stat
import struct
import tarfile
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import field

from swarmlet.engine.errors import Invalid
from swarmlet.engine.files.rootfs import HOST_OWNERS, READ_DIRECTORY, Owners
from swarmlet.files.acls import ACL_XATTRS
from swarmlet.files.tarheaders import encode_head
from swarmlet.files.trees import sorted_names
from swarmlet.images.extract import OPAQUE_XATTRS, keeps_xattr
from swarmlet.images.tarstream import DEPTH_MAX, PATH_BYTES_MAX
from swarmlet.runtime.mounttable import mounts_in, read_mountinfo
from swarmlet.util.records import dataclass

COPY_BYTES = 256 * 1024
#: How long one archive waits in all for programs to give up their leases on files (fcntl(2)), as
#: Samba and NFS servers have them. The kernel takes one away after 45 seconds.
LEASES_SECONDS_MAX = 100.0
LEASE_LOOK_SECONDS = 0.01
#: Failures of the disk, the host or a server. An archive without the file would look whole.
BROKEN = (
    *(errno.EIO, errno.EUCLEAN, errno.EBADMSG, errno.EMFILE, errno.ENFILE, errno.ENOMEM),
    *(errno.ESTALE, errno.ETIMEDOUT, errno.ENOTCONN, errno.EHOSTDOWN),
)
#: What is said of a file that has gone, or become one of another kind, since it was looked at.
CHANGED = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.ENXIO, errno.EINVAL)
#: File systems without files: their sizes are wrong, some refuse to be read, some never end.
MADE_UP = {"proc", "sysfs", "cgroup", "cgroup2", "devtmpfs", "debugfs", "tracefs"}

#: linux/capability.h: struct vfs_cap_data, and vfs_ns_cap_data with the id of a root.
CAPABILITY_2, CAPABILITY_3 = struct.Struct("<5I"), struct.Struct("<6I")

#: Sent like an extended attribute: the name under which an earlier archive had the file's content.
SENT_BEFORE = "swarmlet.sent-before"

Write = Callable[[bytes], object]


@dataclass(slots=True)
class TarOut:
    """Writes one archive. Of the file systems *unread* (by st_dev) it has only the mount point."""

    write: Write
    owners: Owners = HOST_OWNERS
    unread: frozenset[int] = frozenset()
    unread_folders: frozenset[tuple[int, int]] = frozenset()  # by device and inode
    latest: int | None = None  # seconds since 1970: what is newer is said to be of then
    complete: bool = False  # what is not ours to read is a failure, and not left out
    comes_back: bool = False  # it is we who unpack it: what we would refuse then is a failure
    keeps: Callable[[str], bool] = keeps_xattr  # which xattrs
    _links: dict[tuple[int, int], str] = field(default_factory=dict)
    _seconds_waited: float = 0.0

    def add(self, folder: int, name: str, shown: str) -> None:
        """Add *name* in *folder*, and all below it, as *shown*."""
        try:
            found = os.stat(name, dir_fd=folder, follow_symlinks=False)
        except FileNotFoundError:
            return
        self._add(folder, name, shown, found, 0)

    def add_children(self, folder: int, *, but: str = "") -> None:
        """Add everything in *folder*, which is the root, *but* what has that name."""
        for name in sorted_names(folder):
            if name != but:
                self.add(folder, name, name)

    def add_top(self, folder: int) -> None:
        """Add the root *folder* itself, for its owner and mode."""
        entry = header_of("./", os.fstat(folder), self.owners)
        entry.type = tarfile.DIRTYPE
        self._head(entry, folder)

    def finish(self) -> None:
        self.write(bytes(2 * tarfile.BLOCKSIZE))

    def _add(self, folder: int, name: str, shown: str, found: os.stat_result, depth: int) -> None:
        mode = found.st_mode
        entry = header_of(shown, found, self.owners)
        if stat.S_ISDIR(mode):
            self._add_folder(folder, name, shown, entry, depth)
        elif stat.S_ISREG(mode):
            self._add_file(folder, name, shown, entry, found)
        elif stat.S_ISLNK(mode):
            self._add_link(folder, name, entry)
        elif stat.S_ISFIFO(mode):
            entry.type = tarfile.FIFOTYPE
            self._head(entry, f"/proc/self/fd/{folder}/{name}")  # opening it would wake a writer
        elif stat.S_ISCHR(mode) or stat.S_ISBLK(mode):
            entry.type = tarfile.CHRTYPE if stat.S_ISCHR(mode) else tarfile.BLKTYPE
            entry.devmajor, entry.devminor = os.major(found.st_rdev), os.minor(found.st_rdev)
            self._head(entry)
        # A socket means nothing in an archive.

    def _add_link(self, folder: int, name: str, entry: tarfile.TarInfo) -> None:
        try:
            entry.type, entry.linkname = tarfile.SYMTYPE, os.readlink(name, dir_fd=folder)
        except OSError as exc:
            _check_left_out(exc, entry.name, self.complete)
        else:
            self._head(entry)

    def _open(self, folder: int, name: str, shown: str, flags: int) -> int | None:
        """As open_entry(). A try tells the holder of a lease to give it up."""
        while True:
            try:
                return os.open(name, flags | os.O_NOFOLLOW, dir_fd=folder)
            except OSError as exc:
                if exc.errno != errno.EAGAIN or self._seconds_waited >= LEASES_SECONDS_MAX:
                    _check_left_out(exc, shown, self.complete)
                    return None
            time.sleep(LEASE_LOOK_SECONDS)  # noqa: TID251 (in a worker thread)
            self._seconds_waited += LEASE_LOOK_SECONDS

    def _add_folder(
        self, folder: int, name: str, shown: str, entry: tarfile.TarInfo, depth: int
    ) -> None:
        entry.type, entry.name = tarfile.DIRTYPE, f"{shown.rstrip('/')}/"
        if (inner := self._open(folder, name, shown, READ_DIRECTORY)) is None:
            return
        try:
            self._head(entry, inner)
            opened = os.fstat(inner)
            if (
                opened.st_dev in self.unread
                or (opened.st_dev, opened.st_ino) in self.unread_folders
            ):
                return
            for child in sorted_names(inner):
                check_depth(shown, depth + 1)
                with suppress(FileNotFoundError):
                    found = os.stat(child, dir_fd=inner, follow_symlinks=False)
                    below = f"{shown.rstrip('/')}/{child}"
                    self._add(inner, child, below, found, depth + 1)
        finally:
            os.close(inner)

    def _add_file(
        self, folder: int, name: str, shown: str, entry: tarfile.TarInfo, found: os.stat_result
    ) -> None:
        key = (found.st_dev, found.st_ino)
        if found.st_nlink > 1 and key in self._links:
            entry.type, entry.linkname = tarfile.LNKTYPE, self._links[key]
            self._head(entry)
            return
        if found.st_dev in self.unread:
            return
        flags = os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC
        if (file := self._open(folder, name, shown, flags)) is None:
            return
        try:
            opened = os.fstat(file)  # the holder of a lease may have written to it just now
            if not stat.S_ISREG(opened.st_mode):
                return  # swapped meanwhile
            entry.size, entry.mtime = opened.st_size, opened.st_mtime_ns // 1_000_000_000
            self._head(entry, file)
            self._copy(file, opened.st_size)
        finally:
            os.close(file)
        if found.st_nlink > 1:
            self._links[key] = shown

    def _copy(self, file: int, size: int) -> None:
        left = size
        while left:
            data = os.read(file, min(left, COPY_BYTES))
            if not data:
                data = bytes(min(left, COPY_BYTES))
            self.write(data)
            left -= len(data)
        self.write(bytes(-size % tarfile.BLOCKSIZE))

    def _head(self, entry: tarfile.TarInfo, file: int | str = -1) -> None:
        if self.comes_back and len(os.fsencode(entry.name)) > PATH_BYTES_MAX:
            raise Invalid(
                f"{entry.name[:60]}…: a path longer than {PATH_BYTES_MAX} bytes could not be"
                " unpacked again; shorten or remove it"
            )
        if file != -1:
            entry.pax_headers = {**entry.pax_headers, **_xattrs(file, self.owners, self.keeps)}
        if self.latest is not None:
            entry.mtime = min(entry.mtime, self.latest)
        self.write(encode_head(entry))


def open_entry(folder: int, name: str, flags: int) -> int | None:
    """Open *name* in *folder*; None if it has become something else, or is not ours to read."""
    try:
        return os.open(name, flags | os.O_NOFOLLOW, dir_fd=folder)
    except OSError as exc:
        _check_left_out(exc, name, complete=False)
        return None


def _check_left_out(failure: OSError, shown: str, complete: bool) -> None:
    """Raises OSError unless the archive may lack the file *shown* for this *failure*."""
    if failure.errno in BROKEN or (complete and failure.errno not in CHANGED):
        raise OSError(failure.errno, failure.strerror, shown) from failure


def check_depth(path: str, depth: int) -> None:
    """Raises Invalid: what lies deeper is not left out in silence."""
    if depth > DEPTH_MAX:
        raise Invalid(f"{path[:60]}…: directories are nested deeper than {DEPTH_MAX}")


def header_of(shown: str, found: os.stat_result, owners: Owners = HOST_OWNERS) -> tarfile.TarInfo:
    entry = tarfile.TarInfo(shown)
    entry.mode = stat.S_IMODE(found.st_mode)
    entry.uid, entry.gid = owners.inside(found.st_uid), owners.inside(found.st_gid)
    entry.mtime = found.st_mtime_ns // 1_000_000_000
    entry.size = 0
    return entry


def volume_keeps_xattr(key: str) -> bool:
    """A volume is never our layer, but may hold the layers of an engine in a container."""
    return keeps_xattr(key) or key.startswith("user.") or key in (*OPAQUE_XATTRS, *ACL_XATTRS)


def _xattrs(file: int | str, owners: Owners, keeps: Callable[[str], bool]) -> dict[str, str]:
    found, follow = {}, isinstance(file, int)  # Python refuses "no links" for a descriptor
    try:
        for key in filter(keeps, os.listxattr(file, follow_symlinks=follow)):
            value = os.getxattr(file, key, follow_symlinks=follow)
            if key == "security.capability":
                value = capability_inside(value, owners)
            found[f"SCHILY.xattr.{key}"] = value.decode("utf-8", "surrogateescape")
    except OSError as exc:
        if exc.errno in BROKEN:
            raise
    return found


def capability_inside(value: bytes, owners: Owners) -> bytes:
    """File capabilities as the container sees them.

    Revision 3 names the root of the user namespace that they hold in (linux/capability.h); to that
    root itself they are those of revision 2, which name no root.
    """
    if len(value) != CAPABILITY_3.size:
        return value
    magic, *sets, root = CAPABILITY_3.unpack(value)
    if magic >> 24 != 3 or owners.inside(root) != 0:
        return value
    return CAPABILITY_2.pack(2 << 24 | magic & 0xFFFFFF, *sets)


def unread_in(process: str) -> frozenset[int]:
    """The file systems, by st_dev, that *process* sees and no archive shall have the files of."""
    return frozenset(
        os.makedev(*map(int, one.device.split(":")))
        for one in mounts_in(read_mountinfo(process))
        if one.fstype in MADE_UP or (one.target, one.fstype) == ("/dev", "tmpfs")
    )
