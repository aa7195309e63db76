"""COPY and ADD: which files are meant, what they hold, and how they get into a root file system.

Sync: it runs in the build's own process. Both sides are untrusted: every path is opened by the
kernel below its root (engine/files/rootfs.py), so that no link of a context, of an image or of
a step leads to a file of the host's.
"""

from __future__ import annotations

import errno
import hashlib
import os
import posixpath
import stat
from collections.abc import Iterator
from functools import partial
from itertools import accumulate, takewhile
from typing import TYPE_CHECKING
lazy from concurrent.futures import ThreadPoolExecutor

from swarmlet.build.errors import BuildError
from swarmlet.build.modes import apply_mode
from swarmlet.build.patterns import WILD, Excluded, Ignored, Pattern
from swarmlet.engine.errors import LocalError
from swarmlet.engine.files.filecopy import copy_content, copy_xattrs
from swarmlet.engine.files.rootfs import (
    PATH_DIRECTORY,
    READ_DIRECTORY,
    Folder,
    Stored,
    find_user,
    make_folders,
    open_in,
    opened_in,
    parent_of,
    real_path,
)
from swarmlet.engine.files.tarin import extract_for_build
from swarmlet.images.compression import decompress
from swarmlet.images.errors import BadLayer
from swarmlet.images.extract import keeps_xattr
from swarmlet.images.tarstream import BLOCK, DEPTH_MAX, Blocks, parse_header
from swarmlet.util.numerals import is_number
from swarmlet.util.records import dataclass

if TYPE_CHECKING:
    from concurrent.futures import Future

#: A file of this size is worth a second thread.
COPY_BYTES = 1 << 20
#: What files hold, by inode, size and times: of this build, and of the one before of the same
#: context (work.load_digests).
digests: dict[tuple[int, int, int, int], str] = {}
earlier: dict[tuple[int, int, int, int], str] = {}
#: Where a tar says that it is one (POSIX.1-1988, ustar).
USTAR = slice(257, 262)


@dataclass(frozen=True, slots=True, kw_only=True)
class Transfer:
    """What one instruction takes from one place.

    Attributes:
        names_owners: Files keep their owners; those of a context are root's.
        unpack: Whether an archive is unpacked.
        is_one_of_many: The target is a directory, since other files go there as well.
    """

    origin: Folder | Stored
    sources: tuple[str, ...]
    target: str
    names_owners: bool = False
    owner: str = ""
    mode: str = ""
    parents: bool = False
    exclude: tuple[str, ...] = ()
    unpack: bool = False
    is_one_of_many: bool = False


@dataclass(frozen=True, slots=True)
class Piece:
    """A file or a directory that a source means; *below* are its parents that come with it.

    *named* is the source up to its first wildcard, without a slash at either end.
    """

    path: str
    below: str
    found: os.stat_result
    named: str

    @property
    def is_folder(self) -> bool:
        return stat.S_ISDIR(self.found.st_mode)

    @property
    def is_link(self) -> bool:
        """Whether it is a symbolic link that is not followed."""
        return stat.S_ISLNK(self.found.st_mode)

    def parents(self, root: int) -> Iterator[tuple[str, os.stat_result]]:
        """Yield the directories of *below*, the outermost first, with what they are in *root*."""
        inner = self.path if self.is_folder else posixpath.dirname(self.path)
        start, parts = inner.removesuffix(self.below), self.below.split("/")
        for below in accumulate(filter(None, parts), posixpath.join):
            with opened_in(root, posixpath.join(start, below), PATH_DIRECTORY) as folder:
                yield below, os.fstat(folder)


def find_pieces(root: int, transfer: Transfer) -> list[Piece]:
    """Return what the sources mean. Raises BuildError if one without wildcards means nothing:
    `COPY package.json yarn.lock* ./` is how a file is taken if it is there."""
    pieces = []
    for source in transfer.sources:
        found = list(_find(root, source, transfer.parents))
        if not found and not set(source) & WILD:
            where = "the stage or image that it is taken from"
            if not transfer.names_owners:
                where = "the build context, or .dockerignore leaves it out"
            if source.startswith("-"):
                where += "; a flag begins with two dashes"
            elif source.startswith("../"):
                where += "; what is above the context cannot be copied: build there, with -f"
            raise BuildError(f"{source}: not found in {where}")
        for piece in found:
            if transfer.parents or not piece.is_link:
                pieces.append(piece)
            elif not _is_excluded(transfer, piece):
                raise BuildError(
                    f"{piece.path.lstrip('/')}: not found: it is a symbolic link that leads to no"
                    " file; copy its directory to keep the link, or leave it out with --exclude"
                )
    return pieces


def _find(root: int, source: str, parents: bool) -> Iterator[Piece]:
    # `a/./b` with --parents keeps only what stands behind the first such dot.
    pivot, rest = source.split("/./", 1) if parents and "/./" in source else ("", source)
    above, parts = ([p for p in half.split("/") if p not in ("", ".")] for half in (pivot, rest))
    plain = takewhile(WILD.isdisjoint, (*above, *parts))
    named = posixpath.normpath(posixpath.join("/", *plain)).strip("/")
    bases = _expand(root, "/", [*above, "."])  # with the dot a last `**` means folders of any depth
    meant = ((base, path) for base in bases for path in _expand(root, base, parts))
    for base, path in meant:
        # As in BuildKit, --parents copies a link as a link.
        found = None if parents and path != base else _status(root, path)
        if (found := found or _status(root, path, os.O_NOFOLLOW)) is None:
            continue
        below = posixpath.relpath(path, base) if parents else ""
        if parents and not stat.S_ISDIR(found.st_mode):
            below = posixpath.dirname(below)
        yield Piece(path, "" if below == "." else below, found, named)


def _status(root: int, path: str, flags: int = 0) -> os.stat_result | None:
    try:
        with opened_in(root, path, os.O_PATH | os.O_CLOEXEC | flags) as file:
            return os.fstat(file)
    except OSError as failure:
        if failure.errno not in (errno.ENOENT, errno.ENOTDIR, errno.ELOOP):
            raise
        return None


def _expand(root: int, start: str, parts: list[str]) -> Iterator[str]:
    """Yield the paths below *start* that *parts*, which may have wildcards, mean."""
    patterns = {part: Pattern(part) for part in parts if set(part) & WILD}
    # Each path is visited once for each part, although several `**` reach it in many ways.
    waiting, seen = [(start, 0)], set[tuple[str, int]]()
    while waiting:
        path, at = state = waiting.pop()
        if state in seen:
            continue
        seen.add(state)
        if at == len(parts):
            yield path
            continue
        if (part := parts[at]) not in patterns:
            waiting.append((posixpath.normpath(f"{path}/{part}"), at + 1))
            continue
        try:
            with opened_in(root, path, READ_DIRECTORY) as folder, os.scandir(folder) as found:
                entries = {entry.name: entry.is_dir(follow_symlinks=False) for entry in found}
        except OSError:
            continue
        for name, is_folder in sorted(entries.items(), reverse=True):
            if part == "**" and at + 1 < len(parts):
                if is_folder:  # not a link, which may lead to a directory around it
                    waiting.append((f"{path.rstrip('/')}/{name}", at))
            elif patterns[part].matches(name):
                waiting.append((f"{path.rstrip('/')}/{name}", at + 1))
        if part == "**":  # also no directory at all
            waiting.append((path, at + 1))


# What they hold.


def digest_of(root: int, transfer: Transfer) -> str:
    """Return a digest of what *transfer* brings: names, hard links, modes, xattrs and bytes."""
    total = hashlib.sha256()

    def tell(path: str, found: os.stat_result, content: str) -> None:
        owners = (found.st_uid, found.st_gid) if transfer.names_owners else (0, 0)
        line = f"{path}\0{found.st_mode:o} {owners} {content}\0"
        total.update(line.encode(errors="surrogateescape"))

    for piece in find_pieces(root, transfer):
        if _is_excluded(transfer, piece):
            continue
        for path, found in piece.parents(root):
            tell(path, found, "")
        name = f"{piece.below}/{posixpath.basename(piece.path)}"
        if piece.is_folder:
            # The name of the directory itself does not come along.
            tell(piece.below, piece.found, "")
            ignored = _ignored_in(piece, transfer)
            with opened_in(root, piece.path, READ_DIRECTORY) as folder:
                first_names: dict[tuple[int, int], str] = {}
                for path, inner, own, found in _walk(folder, piece.below, ignored):
                    content = _content_of(inner, own, found) + _xattrs_of(inner, own)
                    if found.st_nlink > 1 and not stat.S_ISDIR(found.st_mode):
                        first = first_names.setdefault((found.st_dev, found.st_ino), path)
                        content += f"\0hard link to {first}" if first != path else ""
                    tell(path, found, content)
        else:
            with parent_of(root, _followed(root, piece)) as (inner, own):
                content = _content_of(inner, own, piece.found) + _xattrs_of(inner, own)
                tell(name, piece.found, content)
    return total.hexdigest()


def check_sums(root: int, transfer: Transfer, checksum: str) -> None:
    """Raises BuildError unless all that *transfer* means are files with *checksum*."""
    for piece in find_pieces(root, transfer):
        shown = piece.path.strip("/") or "."
        if not stat.S_ISREG(piece.found.st_mode):
            raise BuildError(f"{shown}: --checksum is for a file or an address")
        with parent_of(root, _followed(root, piece)) as (folder, own):
            digest = f"sha256:{_content_of(folder, own, piece.found)}"
        if digest != checksum:
            raise BuildError(f"{shown}: digest mismatch: {checksum} was wanted, it has {digest}")


def _content_of(folder: int, name: str, found: os.stat_result) -> str:
    if stat.S_ISLNK(found.st_mode):
        return os.readlink(name, dir_fd=folder)
    if not stat.S_ISREG(found.st_mode):
        return ""
    key = (found.st_ino, found.st_size, found.st_mtime_ns, found.st_ctime_ns)
    if key not in digests:
        digests[key] = earlier.get(key) or _sum(folder, name)
    return digests[key]


def _xattrs_of(folder: int, name: str) -> str:
    path = f"/proc/self/fd/{folder}/{name}"  # these calls take no directory
    keys = sorted(filter(keeps_xattr, os.listxattr(path, follow_symlinks=False)))
    return "".join(f" {key!r}={os.getxattr(path, key, follow_symlinks=False)!r}" for key in keys)


def _sum(folder: int, name: str) -> str:
    flags = os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC
    with open(os.open(name, flags, dir_fd=folder), "rb", buffering=0) as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def _walk(
    folder: int, path: str, ignored: Ignored, depth: int = 0
) -> Iterator[tuple[str, int, str, os.stat_result]]:
    """Yield all that is in *folder*, in the order of names: path, folder, name and what it is."""
    for name in sorted(os.listdir(folder)):
        found = os.stat(name, dir_fd=folder, follow_symlinks=False)
        below = f"{path}/{name}" if path else name
        is_folder = stat.S_ISDIR(found.st_mode)
        spares = is_folder and ignored.may_spare_below(below)
        if ignored and not spares and ignored.leaves_out(below):
            continue
        yield below, folder, name, found
        if is_folder:
            if depth >= DEPTH_MAX:
                raise BuildError(f"{below}: directories are nested deeper than {DEPTH_MAX}")
            inner = os.open(name, READ_DIRECTORY | os.O_NOFOLLOW, dir_fd=folder)
            try:
                yield from _walk(inner, below, ignored, depth + 1)
            finally:
                os.close(inner)


def _has_spared(folder: int, name: str, path: str, ignored: Ignored) -> bool:
    """Whether *name*, which is left out as *path*, is a folder with something in it that is not."""
    if not ignored.may_spare_below(path):
        return False
    try:
        inner = os.open(name, READ_DIRECTORY | os.O_NOFOLLOW, dir_fd=folder)
    except NotADirectoryError:
        return False
    try:
        return any(not ignored.leaves_out(below) for below, *_ in _walk(inner, path, ignored))
    finally:
        os.close(inner)


def _ignored_in(piece: Piece, transfer: Transfer) -> Ignored:
    """Return what `--exclude` leaves out of the directory *piece*."""
    start = piece.path.strip("/").removesuffix(piece.below)
    return Excluded(transfer.exclude, start, piece.named)


def _is_excluded(transfer: Transfer, piece: Piece) -> bool:
    """Whether all of *piece* is left out. Of a directory that is named only the content can be."""
    whole = piece.path.strip("/")
    folder, name = posixpath.split(whole)
    is_named = whole == piece.named
    path = (piece.below or name) if piece.is_folder else posixpath.join(piece.below, name)
    named = folder if is_named else piece.named
    ignored = Excluded(transfer.exclude, whole.removesuffix(path), named)
    if not piece.is_folder:
        return ignored.leaves_out(path)
    return not is_named and ignored.leaves_out(path) and not ignored.may_spare_below(path)


def _followed(root: int, piece: Piece) -> str:
    """Return where the path of *piece*, which may be a link, leads to below *root*."""
    if piece.is_link:
        return piece.path
    with opened_in(root, piece.path, os.O_PATH | os.O_CLOEXEC) as file:
        top = os.readlink(f"/proc/self/fd/{root}")
        return "/" + posixpath.relpath(os.readlink(f"/proc/self/fd/{file}"), top)


# Into a root.


class Copier:
    """Brings a transfer from one root into another."""

    def __init__(self, source: int, target: int, transfer: Transfer) -> None:
        self._source = source
        self._root = target
        self._transfer = transfer
        self._owner = owner_of(target, transfer.owner) if transfer.owner else None
        #: Where files of the present source got to that have several names.
        self._links: dict[tuple[int, int], str] = {}
        self._second: ThreadPoolExecutor | None = None
        self._beside: Future[None] | None = None

    def run(self) -> None:
        """Raises BuildError, OSError."""
        try:
            self._copy_pieces()
        finally:
            if self._second is not None:
                self._second.shutdown()
        if self._beside is not None:
            self._beside.result()

    def _copy_pieces(self) -> None:
        transfer, target = self._transfer, posixpath.normpath(self._transfer.target)
        pieces = find_pieces(self._source, transfer)
        is_folder = posixpath.basename(transfer.target) in ("", ".", "..")
        is_folder = is_folder or len(pieces) > 1 or transfer.is_one_of_many
        is_folder = is_folder or transfer.parents or _is_folder(self._root, target)
        for piece in pieces:
            if _is_excluded(transfer, piece):
                continue
            self._links.clear()
            self._make_parents(piece, target)
            place = posixpath.join(target, piece.below) if piece.below else target
            if piece.is_folder:
                # A new directory is as any that COPY makes: only what is in the source comes along.
                self._make_way(place)
                with (
                    opened_in(self._root, place, READ_DIRECTORY) as into,
                    opened_in(self._source, piece.path, READ_DIRECTORY) as folder,
                ):
                    ignored = _ignored_in(piece, transfer)
                    self._copy_content(folder, into, piece.below, ignored, place)
                continue
            name = posixpath.basename(piece.path)
            path = _followed(self._source, piece)
            with parent_of(self._source, path) as (folder, own):
                if transfer.unpack and _is_archive(folder, own):
                    self._unpack(folder, own, place)
                    continue
                if not is_folder:
                    # As in Docker, a target that is a link stays one: `COPY zone /etc/localtime`.
                    place, name = posixpath.split(real_path(self._root, place))
                self._make_way(place)
                with opened_in(self._root, place, READ_DIRECTORY) as into:
                    self._copy(folder, own, piece.found, into, name, posixpath.join(place, name))

    def _make_parents(self, piece: Piece, target: str) -> None:
        for below, found in piece.parents(self._source):
            if made := make_owned(self._root, posixpath.join(target, below), self._owner):
                with opened_in(self._root, made[0], READ_DIRECTORY) as folder:
                    os.fchown(folder, *self._owner_of(found))
                    os.fchmod(folder, stat.S_IMODE(found.st_mode))

    def _make_way(self, path: str) -> None:
        """Make the directory *path* and those above it that are missing."""
        make_owned(self._root, path, self._owner)

    def _copy_content(
        self, source: int, target: int, below: str, ignored: Ignored, place: str
    ) -> None:
        for name in sorted(os.listdir(source)):
            found = os.stat(name, dir_fd=source, follow_symlinks=False)
            inner = f"{below}/{name}" if below else name
            if ignored.leaves_out(inner) and not _has_spared(source, name, inner, ignored):
                continue
            path = f"{place.rstrip('/')}/{name}"
            if not stat.S_ISDIR(found.st_mode):
                self._copy(source, name, found, target, name, path)
                continue
            if inner.count("/") >= DEPTH_MAX:
                raise BuildError(f"{inner}: directories are nested deeper than {DEPTH_MAX}")
            is_link = not self._make_folder(target, name, path)
            folder = os.open(name, READ_DIRECTORY | os.O_NOFOLLOW, dir_fd=source)
            try:
                # Opened by its path, so that a link to a directory is followed.
                with opened_in(self._root, path, READ_DIRECTORY) as into:
                    self._copy_content(folder, into, inner, ignored, path)
                    if not is_link:
                        self._dress(folder, into, found)
            finally:
                os.close(folder)

    def _make_folder(self, target: int, name: str, path: str) -> bool:
        """Have the directory there; False if a link to one has its name."""
        try:
            os.mkdir(name, 0o700, dir_fd=target)
        except FileExistsError:
            if not _is_folder(self._root, path):
                raise BuildError(f"cannot copy a directory to {path}, which is a file") from None
            return stat.S_ISDIR(os.stat(name, dir_fd=target, follow_symlinks=False).st_mode)
        return True

    def _copy(
        self,
        source: int,
        own: str,
        found: os.stat_result,
        target: int,
        name: str,
        path: str,
    ) -> None:
        """Copy what is not a directory."""
        key = (found.st_dev, found.st_ino)
        make = partial(self._make, source, own, found, target, name)
        if key in self._links:
            make = partial(self._link, self._links[key], target, name)
        try:
            make()
        except FileExistsError:
            try:
                os.unlink(name, dir_fd=target)
            except IsADirectoryError:
                raise BuildError(f"cannot copy a file to {path}, which is a directory") from None
            make()
        if found.st_nlink > 1:
            self._links.setdefault(key, path)

    def _link(self, path: str, target: int, name: str) -> None:
        with parent_of(self._root, path) as (folder, own):
            os.link(own, name, src_dir_fd=folder, dst_dir_fd=target, follow_symlinks=False)

    def _make(self, source: int, own: str, found: os.stat_result, target: int, name: str) -> None:
        mode = found.st_mode
        if stat.S_ISREG(mode):
            self._copy_file(source, own, target, name, found)
            return
        if stat.S_ISLNK(mode):
            os.symlink(os.readlink(own, dir_fd=source), name, dir_fd=target)
        elif stat.S_ISFIFO(mode):
            os.mkfifo(name, 0o600, dir_fd=target)
            os.chmod(name, self._mode_of(found), dir_fd=target)
        else:
            return  # sockets and devices are not copied
        os.chown(name, *self._owner_of(found), dir_fd=target, follow_symlinks=False)
        times = (found.st_atime_ns, found.st_mtime_ns)
        os.utime(name, ns=times, dir_fd=target, follow_symlinks=False)

    def _copy_file(
        self, source: int, own: str, target: int, name: str, found: os.stat_result
    ) -> None:
        """A second thread fills a large file if it has none, while this one goes on."""
        is_for_second = found.st_size >= COPY_BYTES and (not self._beside or self._beside.done())
        if is_for_second and self._beside is not None:
            self._beside.result()
        reader = os.open(own, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=source)
        try:
            flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
            writer = os.open(name, flags, 0o600, dir_fd=target)
        except BaseException:
            os.close(reader)
            raise
        if is_for_second:
            self._second = self._second or ThreadPoolExecutor(1)
            self._beside = self._second.submit(self._fill, reader, writer, found)
        else:
            self._fill(reader, writer, found)

    def _fill(self, reader: int, writer: int, found: os.stat_result) -> None:
        """Closes both files."""
        try:
            copy_content(reader, writer, found)
            self._dress(reader, writer, found)
        finally:
            os.close(reader)
            os.close(writer)

    def _dress(self, source: int, target: int, found: os.stat_result) -> None:
        os.fchown(target, *self._owner_of(found))  # a directory with setgid has given it its group
        os.fchmod(target, self._mode_of(found))
        copy_xattrs(source, target)
        os.utime(target, ns=(found.st_atime_ns, found.st_mtime_ns))

    def _owner_of(self, found: os.stat_result) -> tuple[int, int]:
        if self._owner is not None:
            return self._owner
        return (found.st_uid, found.st_gid) if self._transfer.names_owners else (0, 0)

    def _mode_of(self, found: os.stat_result) -> int:
        mode = stat.S_IMODE(found.st_mode)
        if not self._transfer.mode:
            return mode
        return apply_mode(self._transfer.mode, mode, is_folder=stat.S_ISDIR(found.st_mode))

    def _unpack(self, folder: int, name: str, place: str) -> None:
        self._make_way(place)
        with open(os.open(name, os.O_RDONLY | os.O_CLOEXEC, dir_fd=folder), "rb") as file:
            try:
                extract_for_build(self._root, place, file.read, self._owner)
            except LocalError as error:
                raise BuildError(f"{name}: {error}") from error


def owner_of(root: int, text: str) -> tuple[int, int]:
    """User and group of `--chown`: a number alone is that of both, `:GROUP` is root's files."""
    try:
        if is_number(text):
            return int(text), int(text)
        return find_user(root, f"0{text}" if text.startswith(":") else text)
    except LocalError as error:
        raise BuildError(f"--chown={text}: {error}") from None


def make_owned(root: int, path: str, owner: tuple[int, int] | None) -> list[str]:
    """Make the directory *path*, and return what was made; only that gets *owner*.

    A directory with setgid passes that on, and its group if there is no *owner*.
    """
    missing = []
    path = real_path(root, posixpath.normpath("/" + path.lstrip("/")))
    while path != "/" and not _is_folder(root, path):
        missing.append(path)
        path = posixpath.dirname(path)
    if missing:
        try:
            make_folders(root, missing[0])
        except OSError as failure:
            if failure.errno not in (errno.EEXIST, errno.ENOTDIR, errno.ELOOP):
                raise
            what = "a loop of links" if failure.errno == errno.ELOOP else "a file"
            raise BuildError(f"{missing[0]} cannot be a directory: {what} is in the way") from None
    for made in missing:
        try:
            with opened_in(root, made, READ_DIRECTORY) as folder:
                found = os.fstat(folder)
                setgid = found.st_mode & stat.S_ISGID
                os.fchown(folder, *(owner or (0, found.st_gid if setgid else 0)))
                os.fchmod(folder, 0o755 | setgid)  # mkdir heeds the umask
        except FileNotFoundError, NotADirectoryError:
            raise BuildError(f"{made} cannot be a directory: a file is in the way") from None
    return missing


def _is_folder(root: int, path: str) -> bool:
    try:
        os.close(open_in(root, path, PATH_DIRECTORY))
    except OSError:
        return False
    return True


def _is_archive(folder: int, name: str) -> bool:
    """Whether the file is a tar, compressed or not."""
    with open(os.open(name, os.O_RDONLY | os.O_CLOEXEC, dir_fd=folder), "rb") as file:
        chunks = decompress(file.read)
        try:
            plain = Blocks(lambda: next(chunks, b"")).take(BLOCK)
            if len(plain) < BLOCK:
                return False
            if plain[USTAR] != b"ustar":  # Automake's old format has only its checksum
                parse_header(plain, {}, None, None)
        except BadLayer:
            return False
    return True
