"""Reads and writes a container's root file system from outside, without ever leaving it.

Sync: a view is opened in a thread of its own, which dies with it. Of a running container the view
is the root of its own mount namespace, volumes included, by /proc/<pid>/root. That of a stopped one
is mounted as the runtime would, in a mount namespace that only the thread is in and that ends with
it: no mount of ours can be seen or left anywhere. Reading there changes nothing: the
container's writable layer is then one of those below.

Paths are resolved by the kernel below the root (openat2(2), RESOLVE_IN_ROOT): a link of the
container's, however it is made or swapped meanwhile, never leads to a file of the host's
(CVE-2018-15664, CVE-2019-14271: nothing is executed or loaded from the container either).
"""

from __future__ import annotations

import ctypes
import errno
import os
import shutil
import stat
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import TypeAlias
lazy from concurrent.futures import Future

from swarmlet.engine.errors import Invalid
from swarmlet.fields.values import split_user
from swarmlet.runtime.accounts import GROUP, PASSWD, entries_of
from swarmlet.runtime.overlayfs import VOLATILE_MARK, mount_options
from swarmlet.runtime.pids import is_same_process
from swarmlet.runtime.rootfs import MOUNTS, MTAB
from swarmlet.runtime.subpath import LINKS_MAX, part_of
from swarmlet.util.numerals import is_number
from swarmlet.util.records import dataclass

# The owner of a file, seen from the host and from inside of a container.
#
# A container with users of its own counts them from 0; the host knows them as a range of its
# numbers (user_namespaces(7)). Archives carry the container's.


#: What the kernel shows for an owner who has no number (/proc/sys/kernel/overflowuid).
NOBODY = 65534
EVERYBODY = 2**32 - 1


@dataclass(frozen=True, slots=True)
class Owners:
    """The container's ids from 0 are the host's from *first*; *size* of them."""

    first: int = 0
    size: int = EVERYBODY

    @property
    def are_hosts(self) -> bool:
        return self.first == 0

    def inside(self, id_: int) -> int:
        """The container's number of the host's *id_*."""
        return id_ - self.first if 0 <= id_ - self.first < self.size else NOBODY

    def outside(self, id_: int) -> int:
        """The host's number of the container's *id_*."""
        return self.first + (id_ if 0 <= id_ < self.size else min(NOBODY, self.size - 1))


HOST_OWNERS = Owners()


# asm-generic/unistd.h; linux/openat2.h; linux/sched.h; linux/mount.h
SYS_OPENAT2 = 437
RESOLVE_NO_XDEV, RESOLVE_NO_SYMLINKS, RESOLVE_IN_ROOT = 0x01, 0x04, 0x10
CLONE_NEWNS = 0x00020000
#: linux/prctl.h, linux/securebits.h: a change of user takes no capability away.
PR_SET_SECUREBITS, SECBIT_NO_SETUID_FIXUP = 28, 0x4
MS_RDONLY, MS_REMOUNT, MS_BIND, MS_REC, MS_PRIVATE = 0x1, 0x20, 0x1000, 0x4000, 0x40000
PATH_DIRECTORY = os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC
READ_DIRECTORY = os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC
#: openat2(2): EAGAIN when a rename raced with a "..".
RACES_MAX = 16
#: What a start mounts. As in Docker they are there before it: empty, if the image lacks them.
START_FILES = ("/etc/hostname", "/etc/hosts", "/etc/resolv.conf")

_libc = ctypes.CDLL(None, use_errno=True)


@dataclass(frozen=True, slots=True)
class Live:
    """The root of a running container, whose users are *owners*.

    It is the *folder* in the root of its first process.
    """

    pid: int
    start_ticks: int
    owners: Owners = HOST_OWNERS
    folder: str = ""


@dataclass(frozen=True, slots=True)
class Bind:
    source: str
    target: str
    read_only: bool = False
    subpath: str = ""
    covers_link: bool = False  # a link at *target* is not followed


@dataclass(frozen=True, slots=True, kw_only=True)
class Stored:
    """A root as it is on the disk: *layers*, base first, below *upper*.

    Without *upper* it is the image alone. *place* is an empty directory to mount at. With
    *own_users* the container is in a user namespace, where overlayfs has other marks for what is
    deleted. Not *whole*: it is mounted as releases before 1.0.0 did (start.py).
    """

    layers: tuple[str, ...]
    place: str
    upper: str = ""
    binds: tuple[Bind, ...] = ()
    own_users: bool = False
    read_only: bool = False
    whole: bool = True
    directory: str = ""  # the working directory, while no start has made it yet
    awaits_start: bool = False  # nor the places of START_FILES

    @property
    def owners(self) -> Owners:
        return HOST_OWNERS  # on the disk every container's count from 0


@dataclass(frozen=True, slots=True)
class Folder:
    """A directory of the host's own, such as a volume."""

    path: str
    #: An archive has only the empty directory of these: by device and inode, and whole devices.
    left_out: frozenset[tuple[int, int]] = frozenset()
    unread: frozenset[int] = frozenset()

    @property
    def owners(self) -> Owners:
        return HOST_OWNERS


View: TypeAlias = Live | Stored | Folder


@dataclass(frozen=True, slots=True)
class Subject:
    """A container as far as its files are concerned.

    *view* is what its processes see, volumes included, and *at_rest* what is left of that when they
    have ended. *disk* is the image and what the container changed of it.
    """

    view: View
    at_rest: Stored
    disk: Stored

    @property
    def upper(self) -> Path:
        return Path(self.disk.upper)

    @property
    def layers(self) -> tuple[str, ...]:
        return self.disk.layers


def look[T](view: View, work: Callable[[int], T], *, writes: bool = False) -> T:
    """Run *work* with a descriptor of the root of *view*. Blocks.

    What *work* changes is kept only if it *writes*.

    Raises:
        OSError: the container is gone, or what *work* raised.
    """
    if isinstance(view, Folder):
        return _look_at(os.open(view.path, READ_DIRECTORY), work)
    if isinstance(view, Stored):
        return _run_alone(lambda: _look_stored(view, work, writes))
    if view.owners.are_hosts:
        return _look_live(view, work)
    return _run_alone(lambda: _look_as_root_of(view, work))


def surely_lacks(view: View, path: str) -> bool:
    """Whether *view* is an image without *path*, as far as its layers show without a mount.

    A look copies all mounts of the host, which has one for each container.
    """
    if not isinstance(view, Stored) or view.upper or view.binds or view.directory or ".." in path:
        return False

    def lacks(layer: int) -> bool:
        try:
            os.close(open_in(layer, path, PATH_DIRECTORY, resolve=RESOLVE_NO_SYMLINKS))
        except OSError as exc:
            return exc.errno == errno.ENOENT  # a link may lead into another layer
        return False

    return all(look(Folder(layer), lacks) for layer in view.layers)


def _run_alone[T](work: Callable[[], T]) -> T:
    """Run *work* in a thread that ends with it, and what namespaces it has made with the thread."""
    done = Future[T]()

    def run() -> None:
        try:
            done.set_result(work())
        except BaseException as exc:
            done.set_exception(exc)

    # Not an executor's: Python waits for those at its exit, and this one may wait for a server.
    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    thread.join()
    return done.result()


def _look_live[T](view: Live, work: Callable[[int], T]) -> T:
    try:
        # Held, its mounts stay until the work is done, also if the container ends meanwhile.
        mounts = os.open(f"/proc/{view.pid}/ns/mnt", os.O_RDONLY | os.O_CLOEXEC)
    except FileNotFoundError:
        raise ProcessLookupError(errno.ESRCH, "the container has just stopped") from None
    try:
        return _look_at(_open_live(view), work)
    finally:
        os.close(mounts)


def _look_at[T](root: int, work: Callable[[int], T]) -> T:
    try:
        return work(root)
    finally:
        os.close(root)


def _look_as_root_of[T](view: Live, work: Callable[[int], T]) -> T:
    """In a thread that ends with this call: what it makes is the container's root's.

    Files of an owner without an id in the container could not be made at all (EOVERFLOW).
    """
    bits = ctypes.c_ulong(SECBIT_NO_SETUID_FIXUP)
    _check(_libc.prctl(PR_SET_SECUREBITS, bits, 0, 0, 0), "prctl")
    # Of this thread alone, by the system call's nature. They return the old id and no error.
    _libc.setfsgid(view.owners.first)
    _libc.setfsuid(view.owners.first)
    return _look_live(view, work)


def _open_live(view: Live) -> int:
    try:
        # A link that the container has made there instead would lead to the host's files.
        path = f"/proc/{view.pid}/root/{view.folder}"
        root = os.open(path, PATH_DIRECTORY | os.O_NOFOLLOW)
    except FileNotFoundError:
        raise ProcessLookupError(errno.ESRCH, "the container has just stopped") from None
    # The pid may be another's by now: what was opened is the container's only if it is not.
    try:
        if not is_same_process(view.pid, view.start_ticks):
            raise ProcessLookupError(errno.ESRCH, "the container has just stopped")
    except OSError:
        os.close(root)
        raise
    return root


def _look_stored[T](view: Stored, work: Callable[[int], T], writes: bool) -> T:
    """In a thread that ends with this call, and its mount namespace with it."""
    _check(_libc.unshare(CLONE_NEWNS), "unshare")
    _mount(None, "/", None, MS_REC | MS_PRIVATE, None)
    root = os.open(mount_root(view, writes), PATH_DIRECTORY)
    try:
        with suppress(OSError):  # a file is in its way: a start says so
            make_folders(root, real_path(root, view.directory))
        for path in START_FILES if view.awaits_start else ():
            with suppress(OSError):  # as above
                _make_target(root, path, is_folder=False)
        for bind in view.binds:
            if not os.path.exists(bind.source):  # asked here, in a thread: a server may be silent
                continue
            with ExitStack() as stack:
                try:
                    source = stack.enter_context(part_of(bind.source, bind.subpath))
                except OSError:
                    continue  # missing, or behind a link that leads out: a start says so
                _bind(root, replace(bind, source=source))
        if view.read_only:
            flags = MS_BIND | MS_REMOUNT | MS_RDONLY
            _mount(None, f"/proc/self/fd/{root}", None, flags, None)
        return work(root)
    finally:
        os.close(root)


def mount_root(view: Stored, writes: bool) -> str:
    """Mount the layers, and return where."""
    layers, upper, place = list(reversed(view.layers)), "", view.place
    if writes:
        upper, at_work = view.upper, f"{view.upper}.work"
        for path in (upper, at_work):
            os.makedirs(path, mode=0o755, exist_ok=True)
        shutil.rmtree(f"{at_work}/{VOLATILE_MARK}", ignore_errors=True)
    else:
        if os.path.isdir(view.upper):
            # While its container runs the kernel warns of that in its log: a file that is changed
            # meanwhile may be read as it was (overlayfs.rst, "Changes to underlying filesystems").
            layers.insert(0, view.upper)
        if view.binds or view.directory or view.awaits_start:
            # The image may lack these places: they are made in memory.
            place, upper, at_work = _make_scratch(view.place, like=layers[0])
    # By descriptor: mount(2) takes one page of options, and a path may hold ':' and ','.
    folders = [os.open(layer, PATH_DIRECTORY) for layer in layers]
    try:
        lower = [f"/proc/self/fd/{fd}" for fd in folders]
        if upper:
            folders += [os.open(path, PATH_DIRECTORY) for path in (upper, at_work)]
            above = [f"/proc/self/fd/{fd}" for fd in folders[-2:]]
            # What is read may have been begun by a release before 1.0.0, and nothing of it stays.
            whole = view.whole and writes
            options = mount_options(lower, *above, user_xattrs=view.own_users, whole=whole)
            _mount_overlay(place, options)
        elif len(lower) == 1:
            # overlayfs wants two; one layer is the root as it is.
            _mount(lower[0], place, None, MS_BIND, None)
            _mount(None, place, None, MS_BIND | MS_REMOUNT | MS_RDONLY, None)
        else:
            _mount_overlay(place, mount_options(lower, user_xattrs=view.own_users, whole=False))
    finally:
        for fd in folders:
            os.close(fd)
    return place


def _make_scratch(place: str, *, like: str) -> tuple[str, str, str]:
    """Return a root, an upper and a work directory in memory; the upper looks as *like* does."""
    found = os.stat(like)
    _mount("tmpfs", place, "tmpfs", 0, "mode=700")
    root, upper, at_work = (f"{place}/{name}" for name in ("root", "upper", "work"))
    for path in (root, upper, at_work):
        os.mkdir(path, 0o700)
    os.chown(upper, found.st_uid, found.st_gid)
    os.chmod(upper, stat.S_IMODE(found.st_mode))
    os.utime(upper, ns=(found.st_atime_ns, found.st_mtime_ns))
    return root, upper, at_work


def _mount_overlay(place: str, options: str) -> None:
    _mount("overlay", place, "overlay", 0, options)


def _bind(root: int, bind: Bind) -> None:
    """Mount it as a start would; what cannot be mounted there is left out, and a start says why."""
    is_folder = os.path.isdir(bind.source)
    no_follow = os.O_NOFOLLOW if bind.covers_link else 0
    try:
        target = open_in(root, bind.target, os.O_PATH | os.O_CLOEXEC | no_follow)
    except FileNotFoundError:
        _make_target(root, real_path(root, bind.target), is_folder)
        target = open_in(root, bind.target, os.O_PATH | os.O_CLOEXEC)
    except NotADirectoryError:
        return
    try:
        if stat.S_ISDIR(os.fstat(target).st_mode) != is_folder:
            return
        path = f"/proc/self/fd/{target}"
        _mount(bind.source, path, None, MS_BIND | MS_REC, None)
    finally:
        os.close(target)
    if bind.read_only:
        with opened_in(root, bind.target, os.O_PATH | os.O_CLOEXEC) as target:
            flags = MS_BIND | MS_REMOUNT | MS_RDONLY
            _mount(None, f"/proc/self/fd/{target}", None, flags, None)


def _make_target(root: int, path: str, is_folder: bool) -> None:
    """Make the missing *path*, a directory or an empty file, to mount something at."""
    if is_folder:
        make_folders(root, path)
        return
    make_folders(root, os.path.dirname(path))
    with parent_of(root, path) as (folder, name), suppress(FileExistsError):
        flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC
        os.close(os.open(name, flags, 0o644, dir_fd=folder))


# Paths below the root.


class _OpenHow(ctypes.Structure):
    _fields_ = (
        ("flags", ctypes.c_uint64),
        ("mode", ctypes.c_uint64),
        ("resolve", ctypes.c_uint64),
    )


def open_in(root: int, path: str, flags: int, *, resolve: int = 0) -> int:
    """Open *path* as a process would whose root is *root*; the caller closes it. Raises OSError."""
    how = _OpenHow(flags, 0, RESOLVE_IN_ROOT | resolve)
    name = os.fsencode(path) or b"."
    for _ in range(RACES_MAX):
        fd = _libc.syscall(SYS_OPENAT2, root, name, ctypes.byref(how), ctypes.sizeof(how))
        if fd >= 0:
            return int(fd)
        code = ctypes.get_errno()
        if code != errno.EAGAIN:
            raise OSError(code, os.strerror(code), path)
    raise OSError(errno.EAGAIN, "the path is being moved about", path)


@contextmanager
def opened_in(root: int, path: str, flags: int) -> Iterator[int]:
    """As open_in(), for a block."""
    fd = open_in(root, path, flags)
    try:
        yield fd
    finally:
        os.close(fd)


def is_mounted(folder: int, name: str) -> bool:
    """Tell whether something is mounted at *name* in *folder*.

    If that is in another mount namespace, unlink(2) and rmdir(2) do not refuse such a name: they
    take the mount away.
    """
    flags = os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC
    try:
        os.close(open_in(folder, name, flags, resolve=RESOLVE_NO_XDEV))
    except OSError as exc:
        if exc.errno == errno.EXDEV:
            return True
        raise
    return False


def mount_of(file: int) -> int:
    """Return the id of the mount that *file* is in: volumes of one disk have the same st_dev."""
    facts = Path(f"/proc/self/fdinfo/{file}").read_text()
    return int(facts.partition("mnt_id:")[2].split()[0])


def set_mode(folder: int, name: str, mode: int) -> None:
    """As chmod(2), but not through a link that has taken the name meanwhile."""
    file = os.open(name, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=folder)
    try:
        os.chmod(f"/proc/self/fd/{file}", mode)
    finally:
        os.close(file)


@contextmanager
def parent_of(root: int, path: str) -> Iterator[tuple[int, str]]:
    """Give the directory that *path* is in, its links followed, and the last name as it stands."""
    clean = "/" + "/".join(part for part in path.split("/") if part not in ("", "."))
    head, _, name = clean.rpartition("/")
    if name == "..":
        head, name = clean, "."
    with opened_in(root, head or "/", PATH_DIRECTORY) as folder:
        yield folder, name or "."


def make_folders(root: int, path: str) -> None:
    """Make the directory *path* and those above it that are missing."""
    made = ""
    for part in filter(None, path.split("/")):
        made = f"{made}/{part}"
        try:
            os.close(open_in(root, made, PATH_DIRECTORY))
        except FileNotFoundError:
            with parent_of(root, made) as (folder, name), suppress(FileExistsError):
                os.mkdir(name, 0o755, dir_fd=folder)


def stat_in(root: int, path: str, *, follow: bool = False) -> tuple[os.stat_result, str]:
    """Return what *path* is, its last link not followed, and where a link leads to."""
    flags = os.O_PATH | os.O_CLOEXEC | (0 if follow else os.O_NOFOLLOW)
    with opened_in(root, path, flags) as fd:
        found = os.fstat(fd)
        target = os.readlink("", dir_fd=fd) if stat.S_ISLNK(found.st_mode) else ""
        return found, target


def real_path(root: int, path: str) -> str:
    """Return where *path* leads below *root*, be there something or not.

    No link is left in it, but one of a loop.
    """
    reached, left, links = "/", path.split("/")[::-1], 0
    while left:
        step, target = os.path.normpath(os.path.join(reached, left.pop())), ""
        with suppress(OSError):
            target = stat_in(root, step)[1]
        if target and links < LINKS_MAX:
            links += 1
            left += reversed(target.split("/"))
            step = "/" if target.startswith("/") else reached
        reached = step
    return reached


def has_runtimes_mtab(upper: str) -> bool:
    """Whether the writable layer *upper* of a container has the link that its runtime makes."""
    with suppress(OSError):
        return os.readlink(upper + MTAB) == MOUNTS
    return False


def _mount(
    source: str | None, target: str, fstype: str | None, flags: int, data: str | None
) -> None:
    parts = [None if part is None else os.fsencode(part) for part in (source, target, fstype)]
    text = None if data is None else data.encode()
    _check(_libc.mount(*parts, ctypes.c_ulong(flags), text), f"mount {target}")


def _check(result: int, what: str) -> None:
    if result < 0:
        code = ctypes.get_errno()
        raise OSError(code, f"{what}: {os.strerror(code)}")


# Users of a container or an image by name: what its own /etc/passwd says. Sync.


#: Of an /etc/passwd: it may be anything.
USERS_BYTES_MAX = 1 << 20


def find_user(root: int, text: str) -> tuple[int, int]:
    """User and group that *text*, `name[:group]` or numbers, means in the container."""
    user, group = split_user(text)
    uid, gid = _find_id(root, PASSWD, user)
    return uid, _find_id(root, GROUP, group)[0] if group else gid


def _find_id(root: int, path: str, name: str) -> tuple[int, int]:
    """The id of *name*, and its line's fourth field, which is the group of a user."""
    with suppress(OSError):
        file = open_in(root, path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
        with os.fdopen(file, encoding="utf-8", errors="replace") as lines:
            for parts in entries_of(path, lines.read(USERS_BYTES_MAX)):
                if name in (parts[0], parts[2]) and is_number(parts[2]):
                    return int(parts[2]), int(parts[3]) if is_number(parts[3]) else 0
    if is_number(name):
        return int(name), 0
    raise Invalid(f"the container's {path} has no {name!r}")
