"""Compares a container's writable layer with its image, for `diff`, `commit` and builds.

Sync: call it in a worker thread. The upper directory of an overlay holds what is new and what is
different, a character device 0/0 for what is gone, and marks directories that hide the ones below
(Documentation/filesystems/overlayfs.rst).
"""

from __future__ import annotations

import enum
import hashlib
import heapq
import marshal
import os
import stat
import zlib
from collections.abc import Callable, Collection, Iterator, Sequence
from itertools import groupby, islice
from pathlib import Path
from typing import IO

from swarmlet.engine.errors import Invalid
from swarmlet.engine.files.rootfs import READ_DIRECTORY, Stored, has_runtimes_mtab
from swarmlet.engine.files.tarout import TarOut, check_depth, header_of, open_entry
from swarmlet.files.background import BackgroundWorker
from swarmlet.files.durable import is_disk_full
from swarmlet.files.trees import sorted_names
from swarmlet.images.compression import GZIP_BLOCK, Gzip, take_off
from swarmlet.images.errors import NoSpace
from swarmlet.images.extract import OPAQUE, OPAQUE_XATTRS, WHITEOUT, find_below, is_whiteout
from swarmlet.images.files import WRITE_BYTES, start_writing
from swarmlet.images.manifest import OCI_LAYER, Descriptor
from swarmlet.images.reference import Digest
from swarmlet.images.tarstream import DEPTH_MAX
from swarmlet.runtime.rootfs import MTAB
from swarmlet.util.records import dataclass

#: Changes that are listed at most; the rest is left out.
CHANGES_MAX = 200_000
#: Changes that are compressed together.
PACKED_AT_ONCE = 256
#: What the runtime mounts over: it makes the places, and they are no change of the container's.
RUNTIME_PLACES = (
    "/.dockerenv",
    "/dev",
    "/etc/hostname",
    "/etc/hosts",
    "/etc/resolv.conf",
    "/proc",
    "/sys",
)


class Change(enum.IntEnum):
    """Docker's numbers."""

    MODIFIED = 0
    ADDED = 1
    DELETED = 2


@dataclass(frozen=True, slots=True)
class Changed:
    path: str
    change: Change


class PackedChanges:
    """Path and number of each change, compressed while they wait for a client."""

    def __init__(self, disk: Stored) -> None:
        changes = each_change(disk)
        self._packs: list[bytes] = []
        while some := [(one.path, int(one.change)) for one in islice(changes, PACKED_AT_ONCE)]:
            self._packs.append(zlib.compress(marshal.dumps(some), zlib.Z_BEST_SPEED))

    def __bool__(self) -> bool:
        return bool(self._packs)

    def __iter__(self) -> Iterator[tuple[str, int]]:
        for pack in self._packs:
            yield from marshal.loads(zlib.decompress(pack))


def each_change(disk: Stored) -> Iterator[Changed]:
    """Yield what differs from the image, each directory before its content."""
    if not os.path.isdir(disk.upper):
        return  # it never ran
    lower = [Path(layer) for layer in reversed(disk.layers)]
    folder = os.open(disk.upper, READ_DIRECTORY)
    try:
        found = islice(_changes(folder, "", lower, 0, _mark_of(disk)), CHANGES_MAX)
        yield from _without_runtimes(found, has_runtimes_mtab(disk.upper))
    finally:
        os.close(folder)


def _changes(
    folder: int, path: str, lower: Sequence[Path], depth: int, mark: str, is_remade: bool = False
) -> Iterator[Changed]:
    """What changed in *folder*, which is *path*; by descriptors, since the container may run."""
    for name in sorted_names(folder):
        below = f"{path}/{name}"
        try:
            entry = os.stat(name, dir_fd=folder, follow_symlinks=False)
        except FileNotFoundError:
            continue
        before = find_below(lower, tuple(os.fsencode(below[1:]).split(b"/")))
        if is_whiteout(entry):
            if before is not None:
                yield Changed(below, Change.DELETED)
            continue
        if before is not None:
            yield Changed(below, Change.MODIFIED)
        elif below not in RUNTIME_PLACES:
            yield Changed(below, Change.ADDED)
        if stat.S_ISDIR(entry.st_mode) and depth < DEPTH_MAX:
            if (inner := open_entry(folder, name, READ_DIRECTORY)) is None:
                continue
            try:
                # Of directories in one another that were made again, only the outermost has the
                # mark.
                hides = before is not None and (is_remade or _is_opaque(inner, mark))
                if hides:
                    yield from _hidden(lower, inner, below)
                # Below a directory that the image lacks there is nothing to look for in its layers.
                layers = lower if before is not None else ()
                yield from _changes(inner, below, layers, depth + 1, mark, hides)
            finally:
                os.close(inner)


def _without_runtimes(found: Iterator[Changed], has_mtab: bool) -> Iterator[Changed]:
    """Leave out runtime places that only exist, and /etc if it changed for their sake alone."""
    etc = None
    for change in found:
        if change.change is Change.MODIFIED and change.path in RUNTIME_PLACES:
            continue
        if has_mtab and change.path == MTAB:
            continue
        if change.path == "/etc":
            etc = change
            continue
        if etc is not None and change.path.startswith("/etc/"):
            yield etc
            etc = None
        yield change


def _hidden(lower: Sequence[Path], folder: int, path: str) -> Iterator[Changed]:
    """What the image has in a directory that was made again."""
    places = (f"{layer}{path}" for layer in lower)
    names = [sorted_names(p) for p in places if os.path.isdir(p) and not os.path.islink(p)]
    parts = tuple(map(os.fsencode, path[1:].split("/")))
    for name, _ in groupby(heapq.merge(*names)):
        try:
            os.lstat(name, dir_fd=folder)
        except FileNotFoundError:
            if find_below(lower, (*parts, os.fsencode(name))) is not None:
                yield Changed(f"{path}/{name}", Change.DELETED)


def _mark_of(disk: Stored) -> str:
    """The attribute that overlayfs marks an opaque directory with in this container.

    The other one says nothing: a directory of the image has both, and when something in it changes,
    overlayfs copies the one that is not its own like any attribute of a user's.
    """
    return OPAQUE_XATTRS[disk.own_users]


def _is_opaque(folder: int, mark: str) -> bool:
    try:
        return os.getxattr(folder, mark) == b"y"
    except OSError:
        return False


@dataclass(slots=True)
class LayerOut(TarOut):
    """Writes the writable layer as a layer of an image: whiteouts in OCI's words.

    Raises Invalid for a file whose name would be one, or whose path is too deep or too long.
    """

    comes_back: bool = True
    mark: str = ""
    left_out: Collection[str] = RUNTIME_PLACES

    def add_layer(self, disk: Stored) -> None:
        if not os.path.isdir(disk.upper):
            return  # it never ran
        self.mark = _mark_of(disk)
        folder = os.open(disk.upper, READ_DIRECTORY)
        try:
            self._add_content(folder, "", "", 0)
        finally:
            os.close(folder)

    def _add_content(self, folder: int, shown: str, path: str, depth: int) -> None:
        for name in sorted_names(folder):
            try:
                found = os.stat(name, dir_fd=folder, follow_symlinks=False)
            except FileNotFoundError:
                continue
            below, where = f"{shown}{name}", f"{path}/{name}"
            if where in self.left_out:
                continue
            check_depth(where, depth)
            if name.startswith(WHITEOUT.decode()):
                raise Invalid(
                    f"{where}: in an image a name that begins with .wh. says that a file is "
                    "deleted; rename or remove it, and commit again"
                )
            is_device = stat.S_ISCHR(found.st_mode) or stat.S_ISBLK(found.st_mode)
            if is_device:  # a whiteout is one; where device nodes are left out, nothing shows
                self._mark(f"{shown}{WHITEOUT.decode()}{name}", found)
            if stat.S_ISDIR(found.st_mode):
                self._add_own_folder(folder, name, below, where, depth)
            elif not is_whiteout(found):
                self.add(folder, name, below)

    def _add_own_folder(self, folder: int, name: str, shown: str, path: str, depth: int) -> None:
        if (inner := open_entry(folder, name, READ_DIRECTORY)) is None:
            return
        try:
            found = os.fstat(inner)
            entry = header_of(f"{shown}/", found)
            entry.type = b"5"
            self._head(entry, inner)
            if _is_opaque(inner, self.mark):
                self._mark(f"{shown}/{OPAQUE.decode()}", found)
            self._add_content(inner, f"{shown}/", path, depth + 1)
        finally:
            os.close(inner)

    def _mark(self, shown: str, found: os.stat_result) -> None:
        entry = header_of(shown, found)
        entry.mode, entry.type = 0o600, b"0"
        self._head(entry)


# The writable layer of a container as a file: what a commit and a build's steps store.
#
# Sync: call it in a worker thread, or in a process of its own.


#: So much of a layer stays in the kernel's cache. Containers run on the unpacked files, and a large
#: layer would push those of all others out of the memory.
CACHED_BYTES = 64 << 20
#: The last bytes that were written are not on the disk yet.
BEHIND_BYTES = 2 * WRITE_BYTES


def write_layer(
    disk: Stored,
    file: IO[bytes],
    go_on: Callable[[], None],
    *,
    latest: int | None = None,
    left_out: Collection[str] = RUNTIME_PLACES,
) -> tuple[Descriptor, Digest]:
    """Write the layer, compressed, and return what it is and the digest of its plain bytes.

    With *latest*, in seconds since 1970, no file is newer than that. Raises what *go_on* does,
    which is called before each piece. Other threads sum and write what this one reads and packs.
    """
    plain, stored = hashlib.sha256(), _Summed(file)
    compressor, waiting = Gzip(), bytearray()

    with BackgroundWorker(plain.update) as to_plain, BackgroundWorker(stored.write) as to_stored:

        def give(block: bytes) -> None:
            to_plain.put(block)
            to_stored.put(compressor.compress(block))

        def write(data: bytes) -> None:
            nonlocal waiting
            go_on()
            waiting += data
            while len(waiting) >= GZIP_BLOCK:
                give(take_off(waiting, GZIP_BLOCK))

        layer = LayerOut(write, latest=latest, left_out=left_out)
        layer.add_layer(disk)
        layer.finish()
        give(bytes(waiting))
        to_stored.put(compressor.flush())
    described = Descriptor(stored.digest, stored.size, f"{OCI_LAYER}+gzip")
    return described, Digest(f"sha256:{plain.hexdigest()}")


def store_layer(
    disk: Stored,
    path: Path,
    go_on: Callable[[], None],
    *,
    latest: int | None = None,
    left_out: Collection[str] = RUNTIME_PLACES,
) -> tuple[Descriptor, Digest]:
    """As write_layer(), to the new file *path*, which is on the disk for good then.

    Raises NoSpace. What fails leaves no file.
    """
    try:
        with open(path, "xb") as file:
            os.fchmod(file.fileno(), 0o600)
            made = write_layer(disk, file, go_on, latest=latest, left_out=left_out)
            file.flush()
            os.fdatasync(file.fileno())
        return made
    except BaseException as exc:
        path.unlink(missing_ok=True)
        if is_disk_full(exc):
            raise NoSpace("the disk is full: the layer does not fit") from exc
        raise


class _Summed:
    """A file, and the digest of all that was written to it. The disk begins with it early."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        self._sum = hashlib.sha256()
        self._begun = self.size = 0

    def write(self, data: bytes) -> None:
        self._sum.update(data)
        self.size += len(data)
        self._file.write(data)
        if (waiting := self.size - self._begun) >= WRITE_BYTES:
            start_writing(self._file.fileno(), self._begun, waiting)
            self._begun = self.size
            if self.size > CACHED_BYTES + BEHIND_BYTES:
                # Those that are on the disk go, and their pages take what comes next.
                count = self.size - BEHIND_BYTES - CACHED_BYTES
                os.posix_fadvise(self._file.fileno(), CACHED_BYTES, count, os.POSIX_FADV_DONTNEED)

    @property
    def digest(self) -> Digest:
        return Digest(f"sha256:{self._sum.hexdigest()}")
