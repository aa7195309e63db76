"""Archives that the command line writes into a folder of its user.

What comes out of a container or a build is a stranger's archive: it is unpacked below the place
that was named and nowhere else, whatever names and links are in it.
"""

from __future__ import annotations

import errno
import os
import stat
import threading
from contextlib import ExitStack, contextmanager, suppress
from posixpath import join

from swarmlet.cli.app import Failure, progress
from swarmlet.files.sparse import split_at_holes

TYPE_CHECKING = False
if TYPE_CHECKING:
    import tarfile
    from collections.abc import Callable, Iterable, Iterator
    from typing import IO

FILE = os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC
FOLDER = FILE | os.O_DIRECTORY
NEW_FILE = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW
LINK_TRIES = 10
#: Seconds for a thread to notice that nobody reads what it writes.
FEED_PATIENCE = 1.0


def unpack(file: IO[bytes], folder: str, name: str, *, keep_owners: bool) -> int:
    """Unpack an archive in *folder*, its first name changed to *name*. Raises Failure."""
    import tarfile

    size = 0
    keep_owners = keep_owners and os.geteuid() == 0
    root = os.path.realpath(folder)
    folders: list[tuple[str, tarfile.TarInfo]] = []
    try:
        with tarfile.open(fileobj=file, mode="r|*") as tar:
            for member in tar:
                member.name = _renamed(member.name, name)
                if member.islnk():
                    member.linkname = _renamed(member.linkname, name)
                if not keep_owners:
                    member.mode &= ~(stat.S_ISUID | stat.S_ISGID)  # they meant another owner
                path = _checked(root, member)
                if member.ischr() or member.isblk():
                    progress(f"swarmlet: left out {path}: it is a device node")
                    continue
                owner = (member.uid, member.gid) if keep_owners else None
                if member.isdir():
                    _make_folder(path, owner)
                    folders.append((path, member))
                else:
                    _place(tar, member, root, path, owner)
                size += member.size
            for path, member in reversed(folders):
                with suppress(OSError):
                    _dress_folder(path, member)
    except tarfile.TarError as exc:
        raise Failure(f"the archive cannot be read: {exc}") from None
    except OSError as exc:
        raise Failure(f"{exc.filename or folder}: {exc.strerror}") from None
    return size


def _make_folder(path: str, owner: tuple[int, int] | None) -> None:
    os.makedirs(path, 0o700, exist_ok=True)
    if owner:
        os.lchown(path, *owner)


def _place(
    tar: tarfile.TarFile,
    member: tarfile.TarInfo,
    root: str,
    path: str,
    owner: tuple[int, int] | None,
) -> None:
    out = None
    with ExitStack() as stack:
        with _replacing(path) as draft:
            if member.issym():
                os.symlink(member.linkname, draft)
            elif member.islnk():
                _link(_inside(root, member.linkname), draft)
            elif member.isfifo():
                os.mkfifo(draft, member.mode & 0o777)
            else:
                out = stack.enter_context(os.fdopen(os.open(draft, NEW_FILE, 0o600), "wb"))
            if owner and not member.islnk():
                os.lchown(draft, *owner)
        if out is not None:  # only now: the disk may not have room for the old file and the new
            reader = tar.extractfile(member)
            assert reader is not None
            _copy_with_holes(reader, out)
            out.flush()
            _dress(out.fileno(), member)  # last: a write or another owner takes setuid away


@contextmanager
def _replacing(path: str) -> Iterator[str]:
    """Give a free name, which becomes *path* in one step: other copies may write there, too.

    Of this side's folders, devices and sockets a copy may replace none.
    """
    with suppress(FileNotFoundError):
        if stat.S_IFMT(os.lstat(path).st_mode) not in (stat.S_IFREG, stat.S_IFLNK, stat.S_IFIFO):
            raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), path)
    draft = join(os.path.dirname(path), f".swarmlet-{os.urandom(6).hex()}")
    try:
        yield draft
        os.replace(draft, path)
    except OSError as exc:
        raise OSError(exc.errno, exc.strerror, path) from None
    finally:
        with suppress(OSError):  # a rename between two names of one file leaves both
            os.unlink(draft)


def _link(target: str, path: str) -> None:
    """The kernel refuses a target that another copy replaces during the call."""
    for _ in range(LINK_TRIES - 1):
        with suppress(FileNotFoundError):
            return os.link(target, path, follow_symlinks=False)
    return os.link(target, path, follow_symlinks=False)


def _copy_with_holes(reader: IO[bytes], out: IO[bytes]) -> None:
    is_hole = False
    while data := reader.read(1 << 20):
        for is_hole, run in split_at_holes(memoryview(data)):
            if is_hole:
                out.seek(len(run), os.SEEK_CUR)
            else:
                out.write(run)
    if is_hole:
        out.truncate()


def _dress(file: int, member: tarfile.TarInfo) -> None:
    os.fchmod(file, member.mode & 0o7777)
    os.utime(file, (member.mtime, member.mtime))


def _dress_folder(path: str, member: tarfile.TarInfo) -> None:
    """By descriptor: the name may be a link."""
    folder = os.open(path, FOLDER)
    try:
        _dress(folder, member)
    finally:
        os.close(folder)


def _renamed(path: str, name: str) -> str:
    """Put *name* in the place of the archive's first name, which is empty for a root (`/bin`)."""
    if not name:
        return path.lstrip("/")
    _, slash, rest = path.partition("/")
    return f"{name}{slash}{rest}"


def _checked(root: str, member: tarfile.TarInfo) -> str:
    path = _inside(root, member.name)
    if member.name.endswith("/") and not member.isdir():
        raise Failure(f"{path}: there is no such folder")
    os.makedirs(os.path.dirname(path), exist_ok=True)
    return path


def _inside(root: str, name: str) -> str:
    """Where *name* is below *root*, no link on the way followed out of it. Raises Failure."""
    plain = os.path.normpath(join(root, name))
    path = join(os.path.realpath(os.path.dirname(plain)), os.path.basename(plain))
    if plain == root:
        return root
    if os.path.commonpath((root, path)) != root or ".." in name.split("/"):
        raise Failure(f"the archive names {name!r}, which leads out of {root}")
    return path


@contextmanager
def reading(pieces: Iterable[bytes]) -> Iterator[IO[bytes]]:
    """The pieces as a file."""
    with fed(lambda out: out.writelines(pieces)) as file:
        yield file
        while file.read(1 << 16):
            pass  # padding behind the archive's end


@contextmanager
def fed(write: Callable[[IO[bytes]], object]) -> Iterator[IO[bytes]]:
    """Give a file of what *write* writes meanwhile, in a thread.

    Raises what *write* did: that explains whatever else went wrong.
    """
    reader, writer = os.pipe()
    failures: list[Exception] = []

    def feed() -> None:
        try:
            with suppress(BrokenPipeError), os.fdopen(writer, "wb") as out:
                write(out)
        except Exception as exc:
            failures.append(exc)

    thread = threading.Thread(target=feed, daemon=True)
    thread.start()
    try:
        with os.fdopen(reader, "rb") as file:
            yield file
    finally:
        thread.join(FEED_PATIENCE)
        if failures:
            raise failures[0]
