"""Files in and out of containers: cp, export, diff; and the backups of volumes.

A Trio shell around tarpipes.py, changes.py and rootfs.py: the work is done in a few threads
of its own, and a pipe lies between them and the client, so a slow client costs a thread that waits
and less than a megabyte. Of a container that does not run the caller holds the lock meanwhile.
Where a file server is in reach, the thread leaves the files to a process (copyhelper.py).

Imported when the first of these calls comes: most daemons never need it.
"""

from __future__ import annotations

import errno
import json
import os
import stat
import threading
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

import trio

from swarmlet.engine.errors import Conflict, Invalid, NoSuch
from swarmlet.engine.files.changes import PackedChanges
from swarmlet.engine.files.copyhelper import in_process
from swarmlet.engine.files.rootfs import (
    Folder,
    Live,
    Subject,
    View,
    look,
    real_path,
    stat_in,
)
from swarmlet.engine.files.tarpipes import (
    PIPE_BYTES,
    first_name,
    means_target,
    read_path,
    read_volume,
    unread_of,
    write_path,
    write_root,
    write_volume,
)
from swarmlet.engine.volumes.fileservers import (
    Threads,
    has_server,
    servers_of,
    touch,
    wait_for_servers,
)
from swarmlet.engine.volumes.filesystems import DEATH_SECONDS
from swarmlet.engine.volumes.populate import add_entry, make_copy, move_in, settle
from swarmlet.files.durable import sync_folder
from swarmlet.files.malloc import moving_files
from swarmlet.images.files import open_pipe
from swarmlet.runtime.mounttable import mounts_in, read_mountinfo
from swarmlet.util.records import dataclass
from swarmlet.util.unusable import BadVolume
from swarmlet.util.waiting import run_long

#: Archives in the making at once; each has a thread, also while its client does not read.
ARCHIVES_MAX = 64
#: The same for each file server, where every archive has a process as well.
OF_A_SERVER_MAX = 16
#: What the kernel says of a path that leads to no file.
NOWHERE = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.ENAMETOOLONG)
#: The years 1 to 9999, which RFC 3339 can write. tmpfs and btrfs take any time.
SECONDS_MIN, SECONDS_MAX = -62_135_596_800, 253_402_300_799
#: Go's os.FileMode: the kind of a file in the upper bits.
_GO_KINDS = (
    (stat.S_ISDIR, 1 << 31),
    (stat.S_ISLNK, 1 << 27),
    (stat.S_ISBLK, 1 << 26),
    (stat.S_ISCHR, 1 << 26 | 1 << 21),
    (stat.S_ISFIFO, 1 << 25),
    (stat.S_ISSOCK, 1 << 24),
)
_GO_BITS = ((stat.S_ISUID, 1 << 23), (stat.S_ISGID, 1 << 22), (stat.S_ISVTX, 1 << 20))

_limiter = trio.CapacityLimiter(ARCHIVES_MAX)
_of_servers = Threads(OF_A_SERVER_MAX)
_comparing = trio.CapacityLimiter(4)  # `diff` waits for no client: more threads are only slower

Send = Callable[[bytes], Awaitable[None]]


@dataclass(frozen=True, slots=True)
class PathStat:
    name: str
    size: int
    mode: int  # Go's
    mtime: float
    link_target: str

    def json(self) -> bytes:
        seconds = min(max(self.mtime, SECONDS_MIN), SECONDS_MAX)
        moment = datetime.fromtimestamp(seconds, UTC).isoformat().replace("+00:00", "Z")
        return json.dumps(
            {
                "name": self.name,
                "size": self.size,
                "mode": self.mode,
                "mtime": moment,
                "linkTarget": self.link_target,
            }
        ).encode()


async def stat_path(subject: Subject, path: str, *, to_send: bool = False) -> PathStat:
    """Raises NoSuch, OSError; Invalid if it is *to_send* and no archive can hold it."""

    def work(root: int, view: View) -> PathStat:
        try:
            found, link = stat_in(root, path, follow=means_target(path))
        except NotADirectoryError:
            if to_send:
                raise Invalid(f"{path}: not a directory") from None
            raise
        if to_send:
            _check_sendable(view, path, found)
        # Without a link on the way, as Docker's client takes ".." off by the text alone.
        target = real_path(root, path) if link else ""
        shown = first_name(path)
        return PathStat(shown, found.st_size, go_mode(found.st_mode), found.st_mtime, target)

    return await _in_view(subject, path, work)


def _check_sendable(view: View, path: str, found: os.stat_result) -> None:
    if found.st_dev in unread_of(view):
        raise Invalid(
            f"{path} is made up by the kernel: there is no file to copy; read it inside, with exec"
        )
    if stat.S_ISSOCK(found.st_mode):
        raise Invalid(f"{path} is a socket: a copy would connect to nothing")
    if stat.S_ISCHR(found.st_mode) or stat.S_ISBLK(found.st_mode):
        raise Invalid(f"{path} is a device node: those are given with --device, not copied")


def go_mode(mode: int) -> int:
    found = stat.S_IMODE(mode) & 0o777
    found |= next((bits for is_kind, bits in _GO_KINDS if is_kind(mode)), 0)
    for bit, meant in _GO_BITS:
        found |= meant if mode & bit else 0
    return found


async def _threads_for(view: View) -> trio.CapacityLimiter:
    """Return the threads that may look into *view*. Raises BadVolume: a server does not answer."""
    if isinstance(view, Live):
        try:
            mountinfo = await trio.to_thread.run_sync(read_mountinfo, view.pid)
        except OSError:
            return _limiter  # it has just stopped, which the look will say
        return _of_servers.of(filter(has_server, mounts_in(mountinfo))) or _limiter
    if isinstance(view, Folder):
        paths = [view.path]
    else:
        paths = [bind.source for bind in view.binds]
        try:
            await wait_for_servers(paths)
        except BadVolume as exc:
            if isinstance(exc.__cause__, TimeoutError):  # a bind that fails at once is left out
                raise
    return _of_servers.of((await servers_of(paths, below=True)).values()) or _limiter


def _copy[T](threads: trio.CapacityLimiter, work: Callable[..., T], *files: int) -> T:
    """In one of *threads*: call *work* with the descriptors *files*, for a server in a process."""
    if threads is _limiter:
        return work(*files)
    return in_process(work, trio.from_thread.check_cancelled, *files)


async def _in_view(subject: Subject, path: str, work: Callable[[int, View], PathStat]) -> PathStat:
    async def see(view: View) -> PathStat:
        threads = await _threads_for(view)
        return await trio.to_thread.run_sync(
            partial(look, view, lambda root: work(root, view)),
            limiter=threads,
            abandon_on_cancel=threads is not _limiter,
        )

    try:
        return await _seen(subject, see)
    except OSError as exc:
        if exc.errno in NOWHERE:
            raise NoSuch("path", path) from exc
        raise


async def _seen[T](subject: Subject, see: Callable[[View], Awaitable[T]]) -> T:
    """Return what *see* finds of the container, or if it has just ended, of what it left."""
    try:
        return await see(subject.view)
    except ProcessLookupError:
        return await see(subject.at_rest)


# Out.


async def send_path(subject: Subject, path: str, send: Send) -> None:
    """Send the archive of *path*, whose entries begin with its last name."""
    await _seen(subject, lambda view: send_from(view, partial(write_path, view, path), send))


async def send_root(view: View, send: Send, *, below: str = "", is_last: bool = True) -> None:
    """Send all of *view*. Of a container's disk that is what `docker export` gives.

    In the archive it is the directory *below* if that is given. Not *is_last*: more roots follow.
    """
    await send_from(view, partial(write_root, view, below, is_last), send)


async def send_volume(data: Path | Folder, send: Send) -> None:
    """Send the volume's directory *data* with all that is in it, or raise OSError."""
    view = data if isinstance(data, Folder) else Folder(str(data))
    await touch([view.path], partial(settle, Path(view.path)))
    await send_from(view, partial(write_volume, view), send)


async def send_from(view: View, work: Callable[[int], None], send: Send) -> None:
    """Have *work* write into a pipe in a thread, and send on what comes out of it."""
    threads = await _threads_for(view)
    reader, writer = open_pipe(PIPE_BYTES)
    failures: list[Exception] = []

    def write() -> None:
        try:
            _copy(threads, work, writer)
        except BrokenPipeError:
            pass  # the reader is gone
        except Exception as exc:
            failures.append(exc)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(_use_end, writer, write, threads)
        # Closed when cancelled: then the thread's next write ends it.
        async with trio.lowlevel.FdStream(reader) as stream:
            while data := await stream.receive_some(PIPE_BYTES):
                await send(bytes(data))
    if failures:
        raise failures[0]


async def _use_end(end: int, work: Callable[[], None], threads: trio.CapacityLimiter) -> None:
    """Do *work* at this *end* of a pipe in a thread, and close it, also if no thread was free.

    A cancellation leaves a server's thread behind, once that had the time to kill its process.
    """
    owner = threading.Lock()  # whoever takes it closes the end
    ended, may_leave = threading.Event(), threads is not _limiter

    def use() -> None:
        if owner.acquire(blocking=False):
            try:
                work()
            finally:
                os.close(end)
                ended.set()

    try:
        with moving_files():
            await trio.to_thread.run_sync(use, limiter=threads, abandon_on_cancel=may_leave)
    finally:
        if owner.acquire(blocking=False):
            os.close(end)
        elif not ended.is_set():
            # The caller may go on to remove or start what the process writes to.
            with trio.CancelScope(shield=True):
                await run_long(partial(ended.wait, DEATH_SECONDS))


# In.


async def receive_path(
    view: View,
    path: str,
    receive: Callable[[], Awaitable[bytes]],
    *,
    keep_kinds: bool,
    user: str = "",
) -> None:
    """Put the archive that *receive* gives piece by piece into the directory *path*.

    *user* is the container's, by name or number, to whom everything shall belong; without one the
    archive's own owners hold.

    Raises:
        NoSuch, Invalid, Forbidden: it cannot go there.
    """
    threads, work = await _threads_for(view), partial(read_path, view, path, keep_kinds, user)
    try:
        await _receive(threads, partial(_copy, threads, work), receive)
    except ProcessLookupError as exc:
        raise Conflict("the container has just stopped: copy it again") from exc
    except OSError as exc:
        if exc.errno in NOWHERE:
            raise NoSuch("path", path) from exc
        raise


async def receive_volume(
    data: Path, receive: Callable[[], Awaitable[bytes]], base: str = ""
) -> int:
    """Fill the empty volume at *data* with all of the archive, for good, or with nothing of it.

    *base* is as for tarin.restore().

    Returns how many device nodes were left out. Raises Conflict, Invalid, Forbidden, OSError.
    """
    threads, devices = await _threads_for(Folder(str(data))), 0

    def write(pipe: int, root: int) -> None:
        nonlocal devices
        devices = _copy(threads, partial(read_volume, base=base), root, pipe)
        move_in(Path(f"/proc/self/fd/{root}"))  # the volume may have been saved before its move

    def work(pipe: int) -> None:
        if not make_copy(data, partial(write, pipe)):
            raise Conflict("something else has written to the volume meanwhile: stop what uses it")
        move_in(data)
        sync_folder(data)

    await _receive(threads, work, receive)
    return devices


async def receive_entry(data: Path, path: str, receive: Callable[[], Awaitable[bytes]]) -> int:
    """Put the archive's file or directory *path* among the files at *data*, replacing none.

    Returns and raises as receive_volume().
    """
    threads, devices = await _threads_for(Folder(str(data))), 0

    def write(pipe: int, root: int) -> None:
        nonlocal devices
        devices = _copy(threads, read_volume, root, pipe)

    def work(pipe: int) -> None:
        try:
            add_entry(data, path, partial(write, pipe))
        except FileExistsError:
            raise Conflict(f"{path} exists already: move it away, or restore with --as") from None

    await _receive(threads, work, receive)
    return devices


async def _receive(
    threads: trio.CapacityLimiter,
    work: Callable[[int], None],
    receive: Callable[[], Awaitable[bytes]],
) -> None:
    """Have *work* read from a pipe in a thread, and put into it what *receive* gives."""
    reader, writer = open_pipe(PIPE_BYTES)
    failures: list[Exception] = []

    def read() -> None:
        try:
            work(reader)
        except Exception as exc:
            failures.append(exc)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(_use_end, reader, read, threads)
        async with trio.lowlevel.FdStream(writer) as stream:
            while data := await receive():
                try:
                    await stream.send_all(data)
                except trio.BrokenResourceError:
                    break  # the thread has given up: it raises the reason
    if failures:
        raise failures[0]


# What changed.


async def pack_changes(subject: Subject) -> PackedChanges:
    """What differs from the image, each directory before its content."""
    return await trio.to_thread.run_sync(PackedChanges, subject.disk, limiter=_comparing)
