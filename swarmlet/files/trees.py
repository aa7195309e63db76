"""Trees of files that come from an image's author or from a container.

Sync: call it in a worker thread. The standard library alone.
"""

from __future__ import annotations

import _thread
import errno
import itertools
import os
import time
lazy import contextlib
lazy import heapq

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Container, Iterator


FOLDER = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
#: Directories in one another that are open at once.
DEPTH_MAX = 8
#: Directories of one tree that are open until all is removed; a container has six.
KEPT_MAX = 16
#: Removed directories that are still open, and how many may be: then callers wait for the disk.
late: list[int] = []
LATE_MAX = 100
#: Threads that unlink beside a removal which waits for the disk, and the names after which it looks
#: whether it does.
HELPERS, LOOK_EVERY = 3, 256
#: Names of a directory: some milliseconds.
SORTED_AT_ONCE = 4096
#: Held while a thread closes them.
closing = _thread.allocate_lock()


def remove_tree(path: str | os.PathLike[str]) -> None:
    """Remove the directory *path* with all that is in it; nothing when it is gone.

    A container can make a tree deeper than a path may be long or a program may recurse. So what
    lies deep is moved up to the top and emptied there: no path is longer than two names, and no
    link is followed.

    Others may rename, remove and add files meanwhile, as what compresses a container's logs does:
    the tree is gone through until nothing is left.

    Some file systems (ext4 with "discard" and no journal) wait for the disk, a millisecond or ten
    for each directory, when they give back its blocks: for one that no process has open rmdir(2)
    does so, and locks the parent meanwhile. So all are open until they are removed, and a thread
    closes them. They wait as long for each file: then more threads unlink files, since a disk
    serves several at once.

    Raises OSError: a second call goes on with what this one left.
    """
    try:
        top = os.open(path, FOLDER)
    except FileNotFoundError:
        return
    # A name that neither an earlier call that was cut off nor a container can have taken.
    token = os.urandom(8).hex()
    names = (f".removing-{token}-{serial}" for serial in itertools.count())
    removed, helpers = [top], _Helpers(top)
    try:
        while not _is_removed(path):
            _empty(top, top, names, removed, helpers, depth=1)
    finally:
        helpers.end()
        _let_go(removed)


def remove_all(path: str | os.PathLike[str]) -> None:
    """Remove a file, a link, or a directory with all in it, if it is there. Raises OSError."""
    try:
        os.unlink(path)
    except FileNotFoundError:
        pass
    except IsADirectoryError:
        remove_tree(path)


def _is_removed(path: str | os.PathLike[str], folder: int | None = None) -> bool:
    """Remove the directory *path* if it is empty."""
    try:
        os.rmdir(path, dir_fd=folder)
    except FileNotFoundError:
        return True
    except OSError as failure:
        if failure.errno != errno.ENOTEMPTY:
            raise
        return False
    return True


def _empty(
    folder: int,
    top: int,
    names: Iterator[str],
    removed: list[int],
    helpers: _Helpers,
    *,
    depth: int,
) -> None:
    """Remove all that is in *folder*; of what lies too deep make directories of *top*."""
    with os.scandir(folder) as entries:  # not a list: it may have millions
        for name in (entry.name for entry in entries):
            helpers.call_if_slow()
            try:
                os.unlink(name, dir_fd=folder)
                continue
            except FileNotFoundError:
                continue  # another program removed it
            except IsADirectoryError:
                pass
            try:
                if depth == DEPTH_MAX:
                    os.rename(name, next(names), src_dir_fd=folder, dst_dir_fd=top)
                    continue
                inner = os.open(name, FOLDER, dir_fd=folder)
            except FileNotFoundError:
                continue
            try:
                _empty(inner, top, names, removed, helpers, depth=depth + 1)
                _is_removed(name, folder)  # if not, neither is top, and it is its turn again
            finally:
                if len(removed) < KEPT_MAX:
                    removed.append(inner)
                else:
                    os.close(inner)


class _Helpers:
    """Threads that unlink files below *top*. Folders and failures are left to the removal itself.

    They begin only if that mostly waits: else they would just take turns at Python's lock.
    """

    def __init__(self, top: int) -> None:
        self._top = top
        self._names = 0
        self._began, self._worked = _unqueued_time(), time.thread_time()
        self._running: list[_thread.LockType] = []
        self._is_over = False

    def call_if_slow(self) -> None:
        self._names += 1
        if self._names % LOOK_EVERY or self._running:
            return
        if _unqueued_time() - self._began < 2 * (time.thread_time() - self._worked):
            return
        for number in range(1, HELPERS + 1):
            running = _thread.allocate_lock()
            running.acquire()
            try:
                _thread.start_new_thread(self._help, (number, running))
            except RuntimeError:  # there can be no more threads
                return
            self._running.append(running)

    def end(self) -> None:
        self._is_over = True
        for running in self._running:
            running.acquire()

    def _help(self, number: int, running: _thread.LockType) -> None:
        try:
            self._unlink_in(self._top, ".", number, depth=1)
        finally:
            running.release()

    def _unlink_in(self, parent: int, name: str, number: int, *, depth: int) -> None:
        try:
            folder = os.open(name, FOLDER, dir_fd=parent)
        except OSError:
            return
        try:
            with os.scandir(folder) as entries:
                for entry in entries:
                    if self._is_over:
                        return
                    try:
                        if entry.is_dir(follow_symlinks=False):
                            if depth < DEPTH_MAX:
                                self._unlink_in(folder, entry.name, number, depth=depth + 1)
                        elif hash(entry.name) % (HELPERS + 1) == number:  # each has its share
                            os.unlink(entry.name, dir_fd=folder)
                    except FileNotFoundError:
                        pass
        except OSError:
            pass
        finally:
            os.close(folder)


def _unqueued_time() -> float:
    """A clock that stops while this thread waits for a processor: more threads make that worse."""
    try:
        with open("/proc/thread-self/schedstat", "rb", buffering=0) as file:
            queued = int(file.read().split()[1]) / 1e9
    except OSError:  # a kernel that does not count it
        queued = 0.0
    return time.monotonic() - queued


def _let_go(folders: list[int]) -> None:
    if len(folders) == 1 or len(late) > LATE_MAX:
        for folder in folders:
            os.close(folder)
        return
    late.extend(folders)
    if not closing.locked():
        try:
            _thread.start_new_thread(close_late, ())
        except RuntimeError:  # there can be no more threads
            close_late()


def close_late() -> None:
    """Close what is late, unless another thread does."""
    # A caller that adds more while the lock is held starts no thread, so look again after it.
    while late and closing.acquire(blocking=False):
        try:
            while late:
                os.close(late.pop())
        finally:
            closing.release()


def sorted_names(folder: int | str) -> Iterator[str]:
    """Return the names in *folder* in order. Raises OSError.

    Many are sorted in runs, and each run is kept as one text. A list of all would take several
    times the memory, and no other thread runs while it is sorted.
    """
    runs = []
    with os.scandir(folder) as entries:
        names = (entry.name for entry in entries)
        while len(run := sorted(itertools.islice(names, SORTED_AT_ONCE))) == SORTED_AT_ONCE:
            runs.append("/".join(run) + "/")
    if not runs:
        return iter(run)

    return heapq.merge(run, *map(_names_in, runs))


def _names_in(run: str) -> Iterator[str]:
    start = 0
    while (end := run.find("/", start)) >= 0:
        yield run[start:end]
        start = end + 1


def size_of(place: str | os.PathLike[str]) -> int:
    """Bytes of all files below *place*, as far as they can be seen; hard links count once."""
    return usage_of(place)[0]


def usage_of(
    place: str | os.PathLike[str], but: Container[str] = (), inodes_max: int | None = None
) -> tuple[int, int]:
    """Return size_of(*place*), and how many inodes are below it, *but* for these paths.

    The count ends at *inodes_max*.
    """
    total, inodes, linked = 0, 0, set()
    folders = [os.fspath(place)]
    while folders:
        with contextlib.suppress(OSError), os.scandir(folders.pop()) as entries:
            for entry in entries:
                if inodes == inodes_max:
                    return total, inodes
                if entry.path in but:
                    continue
                try:
                    if entry.is_dir(follow_symlinks=False):
                        folders.append(entry.path)
                        inodes += 1
                        continue
                    facts = entry.stat(follow_symlinks=False)
                except OSError:  # removed meanwhile
                    continue
                if facts.st_nlink > 1:
                    if facts.st_ino in linked:
                        continue
                    linked.add(facts.st_ino)
                total += facts.st_size
                inodes += 1
    return total, inodes
