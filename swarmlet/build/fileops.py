"""The file operations of a build: functions that run in its worker process.

Sync: see worker.py.
"""

from __future__ import annotations

import glob
import marshal
import os
import socket
import stat
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

from swarmlet.build.copying import (
    USTAR,
    Copier,
    Piece,
    Transfer,
    check_sums,
    digest_of,
    digests,
    earlier,
    find_pieces,
    make_owned,
    owner_of,
)
from swarmlet.build.downloads import clone, download, is_repository
from swarmlet.build.errors import BuildError
from swarmlet.build.patterns import (
    DOCKERFILE_BYTES_MAX,
    IGNORE_FILE,
    BadPattern,
    Ignored,
    dockerfile_names,
    ignore_files,
    read_ignore_file,
    read_patterns,
)
from swarmlet.engine.errors import LocalError
from swarmlet.engine.files.changes import RUNTIME_PLACES, store_layer
from swarmlet.engine.files.rootfs import (
    Folder,
    Stored,
    look,
    open_in,
    opened_in,
    parent_of,
    real_path,
)
from swarmlet.engine.files.tarin import extract_for_build
from swarmlet.files.trees import remove_tree
from swarmlet.images.compression import sniff
from swarmlet.images.extract import OPAQUE_XATTRS, find_below
from swarmlet.images.manifest import Descriptor
from swarmlet.images.reference import Digest
from swarmlet.util.records import dataclass

#: Of the directory of a cache whose mount names none.
CACHE_MODE = 0o755


@dataclass(frozen=True, slots=True)
class Packed:
    """A layer as a file that is on the disk for good.

    *tree* is a directory with the same, which can be moved to where layers are unpacked; "" if what
    the layer hides would have to be marked in another way there.
    """

    path: str
    layer: Descriptor
    diff_id: Digest
    tree: str = ""
    size: int = 0
    entries: int = 0


def receive_context(pipe: int, folder: str) -> None:
    """Unpack into *folder* the tar, compressed or not, that comes through *pipe*."""
    try:
        look(Folder(folder), lambda root: extract_for_build(root, "/", partial(os.read, pipe)))
    except LocalError as error:
        raise BuildError(f"the build context cannot be used: {error}") from error
    finally:
        os.close(pipe)


def receive_sent(channel: int, folder: str) -> None:
    """The same from the pipe that is sent through the socket *channel*."""
    with socket.socket(fileno=os.dup(channel)) as connection:
        _, (pipe,), _, _ = socket.recv_fds(connection, 1, 1)
    os.set_inheritable(pipe, False)
    receive_context(pipe, folder)


def read_dockerfile(context: str, path: str, text: bytes | None) -> bytes:
    """Return the Dockerfile, *text* if it is not in the context.

    It and the list of what is left out are themselves left out if the list says so.
    """

    def read(root: int) -> bytes:
        own, found = (path, text) if text is not None else _find_dockerfile(root, path)
        for name in ignore_files(path):
            listed = _read(root, name)
            if listed is None:
                continue
            try:
                ignored = read_ignore_file(listed)
            except BadPattern as error:
                raise BuildError(f"{name}: {error}") from None
            for one in (own, *ignore_files(path)):
                _leave_out(root, os.path.normpath(one).lstrip("/"), ignored)
            break
        if found is None:
            raise BuildError(f"Cannot locate specified Dockerfile: {path}")
        return found

    return look(Folder(context), read)


def _find_dockerfile(root: int, path: str) -> tuple[str, bytes | None]:
    """Return the name that it has, and its text."""
    for name in dockerfile_names(path):
        if (found := _read(root, name)) is not None:
            return name, found
    return path, None


def _leave_out(root: int, path: str, ignored: Ignored) -> None:
    """Remove a file that only came to be read, and directories that only came with it."""
    remove = os.unlink
    with suppress(OSError):
        while path and ignored.leaves_out(path):
            with parent_of(root, path) as (folder, own):
                remove(own, dir_fd=folder)
            path, remove = os.path.dirname(path), os.rmdir


def _read(root: int, path: str) -> bytes | None:
    flags = os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC
    try:
        with open(open_in(root, path, flags), "rb") as file:
            return file.read(DOCKERFILE_BYTES_MAX + 1)
    except FileNotFoundError, NotADirectoryError, IsADirectoryError:
        return None


def load_digests(path: str) -> None:
    """Take over what the last build of a context found out about its files."""
    with suppress(OSError, ValueError, EOFError, TypeError):
        earlier.update(marshal.loads(Path(path).read_bytes()))


def save_digests(path: str) -> None:
    """Keep that for the next one, which will have the same files or new ones."""
    Path(path).write_bytes(marshal.dumps(digests))


def forget_digests() -> None:
    """The next build has other files, which may get the same inodes."""
    digests.clear()
    earlier.clear()


def digest(transfers: Sequence[Transfer]) -> str:
    """Return a digest of all that *transfers* bring."""
    return " ".join(
        look(one.origin, lambda root, one=one: digest_of(root, one))  # type: ignore[misc]
        for one in transfers
    )


def verify(transfers: Sequence[Transfer], checksum: str) -> None:
    """Raises BuildError unless each file that *transfers* bring has *checksum*."""
    for one in transfers:
        look(one.origin, partial(check_sums, transfer=one, checksum=checksum))


def copy(
    transfers: Sequence[Transfer], disk: Stored, file: str, latest: int | None
) -> Packed | None:
    """Bring *transfers* onto *disk*, and pack what that changed."""
    for one in transfers:
        look(
            one.origin,
            lambda source, one=one: look(  # type: ignore[misc]
                disk, lambda target: Copier(source, target, one).run(), writes=True
            ),
        )
    return pack(disk, file, latest)


def make_folder(disk: Stored, path: str, user: str, file: str, latest: int | None) -> Packed | None:
    """Make the directory *path* for *user*; None if it is there."""

    def make(root: int) -> list[str]:
        return make_owned(root, path, owner_of(root, user) if user else None)

    return pack(disk, file, latest) if look(disk, make, writes=True) else None


@dataclass(frozen=True, slots=True)
class Fetched:
    """A remote context: when it was last changed, and the Dockerfile if that is all of it."""

    time: int | None
    dockerfile: bytes | None = None


def fetch_context(link: str, folder: str, keeps_git: bool = False) -> Fetched:
    """Bring the context from where *link* leads to."""
    if is_repository(link):
        return Fetched(clone(link, Path(folder), keeps_git=keeps_git))
    away = Path(f"{folder}.remote")
    away.mkdir()
    path = away / download(link, away, "", "context")
    modified = int(path.stat().st_mtime) or None  # the server's Last-Modified
    with path.open("rb") as file:
        first = file.read(USTAR.stop)
        if sniff(first) or first[USTAR] == b"ustar":
            receive_context(os.open(path, os.O_RDONLY | os.O_CLOEXEC), folder)
            return Fetched(modified or _time_of_newest_file(folder))
    if path.stat().st_size > DOCKERFILE_BYTES_MAX:
        raise BuildError(f"{link} is neither a tar nor a Dockerfile")
    return Fetched(modified, path.read_bytes())


def _time_of_newest_file(folder: str) -> int | None:
    files = (os.lstat(f"{top}/{name}") for top, _, names in os.walk(folder) for name in names)
    return max((int(one.st_mtime) for one in files if stat.S_ISREG(one.st_mode)), default=None)


def open_archive(path: str, folder: str) -> None:
    """Unpack the tar *path* into *folder*, and remove it."""
    receive_context(os.open(path, os.O_RDONLY | os.O_CLOEXEC), folder)
    os.unlink(path)


def copy_context(source: str, folder: str) -> None:
    """Copy a directory of the host's, without what its .dockerignore leaves out."""
    if not os.path.isdir(source):
        raise BuildError(f"the build context {source} is not a directory")

    def copy_all(root: int) -> None:
        exclude = tuple(read_patterns(_read(root, IGNORE_FILE) or b""))
        transfer = Transfer(origin=Folder(source), sources=(".",), target="/", exclude=exclude)
        look(Folder(folder), lambda target: Copier(root, target, transfer).run())

    look(Folder(source), copy_all)


def bring(
    folder: str,
    texts: Mapping[str, str],
    links: Sequence[str],
    target: str,
    checksum: str,
    keeps_git: bool,
) -> tuple[str, ...]:
    """Put *texts* into *folder*, and what *links* lead to; return sources that mean it all."""
    found = list(texts)
    for name, content in texts.items():
        path = Path(folder, name)
        if "/" in name:
            raise BuildError(f"<<{name}: the name of a file has no slash")
        path.write_text(content)
        path.chmod(0o644)
    for number, link in enumerate(links):
        if is_repository(link):
            found.append(f"repository-{number}")
            clone(link, Path(folder, found[-1]), keeps_git=keeps_git, checksum=checksum)
        else:
            found.append(download(link, Path(folder), checksum, target))
    return tuple(map(glob.escape, found))


def write_script(path: str, text: str) -> None:
    Path(path).write_text(text)
    os.chmod(path, 0o555)


def _mounted(root: int, transfer: Transfer) -> Piece:
    if not (pieces := find_pieces(root, transfer)):
        raise BuildError(f"--mount: source={transfer.sources[0]} matches no file")
    return pieces[0]


def path_of(transfer: Transfer) -> str:
    """Return where on the host the one file or directory is that *transfer* means."""

    def find(root: int) -> str:
        path = _mounted(root, transfer).path
        with opened_in(root, path, os.O_PATH | os.O_CLOEXEC) as file:
            return os.readlink(f"/proc/self/fd/{file}")

    return look(transfer.origin, find)


def lay_out(transfer: Transfer, folder: str) -> str:
    """Copy *transfer* into *folder*, and return the path of the one thing that it means."""

    def bring_in(source: int) -> str:
        piece = _mounted(source, transfer)
        # Another match could put a link in a file's place, which the host would follow.
        one = transfer if piece.is_folder else replace(transfer, sources=(glob.escape(piece.path),))
        look(Folder(folder), lambda target: Copier(source, target, one).run())
        if not piece.is_folder:
            return f"{folder}/{os.path.basename(piece.path)}"
        # Unlike with COPY the directory itself is seen, also by a user who is not root.
        if transfer.names_owners:
            os.chown(folder, piece.found.st_uid, piece.found.st_gid)
        os.chmod(folder, stat.S_IMODE(piece.found.st_mode))
        return folder

    return look(transfer.origin, bring_in)


def open_cache(
    folder: str, mode: int | None, uid: int, gid: int, transfer: Transfer | None
) -> None:
    """Have the *folder* of a cache there; a new one begins with what *transfer* brings."""
    if os.path.isdir(folder):
        os.utime(folder)  # by which a prune knows its last use
        return
    os.makedirs(os.path.dirname(folder), mode=0o700, exist_ok=True)
    new = f"{folder}.new"
    remove_tree(new)
    os.mkdir(new)
    if transfer is not None:
        lay_out(transfer, new)
    if transfer is None or uid or gid or mode is not None:
        os.chown(new, uid, gid)
        os.chmod(new, CACHE_MODE if mode is None else mode)
    os.rename(new, folder)


def pack_run(disk: Stored, places: Sequence[str], file: str, latest: int | None) -> Packed | None:
    """Pack what a command left, without the empty *places* that something was mounted at."""
    lower = [Path(layer) for layer in reversed(disk.layers)]
    upper, places = os.path.realpath(disk.upper), (*places, *RUNTIME_PLACES)
    for place in look(disk, lambda root: [real_path(root, one) for one in places]):
        path = place
        # A link that loops in the image may lead to a file of the host's from here.
        while path != "/" and os.path.realpath(upper + path) == upper + path:
            parts = tuple(os.fsencode(path[1:]).split(b"/"))
            _remove_stub(upper + path, find_below(lower, parts))
            path = os.path.dirname(path)
    return pack(disk, file, latest, RUNTIME_PLACES)


def _remove_stub(path: str, below: os.stat_result | None) -> None:
    """Remove the file or directory *path* if nothing is in it, and it hides and changes nothing."""
    with suppress(OSError):  # it is not there, or something is in it
        found = os.lstat(path)
        if stat.S_ISDIR(found.st_mode):
            same = below is None or (
                (below.st_mode, below.st_uid, below.st_gid)
                == (found.st_mode, found.st_uid, found.st_gid)
            )
            if same and OPAQUE_XATTRS[0] not in os.listxattr(path):
                os.rmdir(path)
        elif below is None and stat.S_ISREG(found.st_mode) and not found.st_size:
            os.unlink(path)


def pack(
    disk: Stored, file: str, latest: int | None, left_out: Sequence[str] = ()
) -> Packed | None:
    """Write what is in the writable layer of *disk* to the new *file*; None if that is nothing."""
    if not os.path.isdir(disk.upper) or not os.listdir(disk.upper):
        return None
    layer, diff_id = store_layer(disk, Path(file), lambda: None, latest=latest, left_out=left_out)
    measured = _measure(disk.upper, left_out) if latest is None and not disk.own_users else None
    if measured is None:
        return Packed(file, layer, diff_id)
    return Packed(file, layer, diff_id, disk.upper, *measured)


def _measure(upper: str, left_out: Sequence[str]) -> tuple[int, int] | None:
    """Return the bytes and the number of files in the writable layer *upper*.

    None if something in it hides what is below, is a device, or is *left_out* of the layer.
    """
    size = entries = 0
    folders = [upper]
    while folders:
        folder = folders.pop()
        if OPAQUE_XATTRS[0] in os.listxattr(folder):
            return None
        with os.scandir(folder) as found:
            for entry in found:
                status = entry.stat(follow_symlinks=False)
                is_device = stat.S_ISCHR(status.st_mode) or stat.S_ISBLK(status.st_mode)
                if is_device or entry.path.removeprefix(upper) in left_out:
                    return None
                entries += 1
                if stat.S_ISDIR(status.st_mode):
                    folders.append(entry.path)
                elif stat.S_ISREG(status.st_mode):
                    size += status.st_size
    return size, entries
