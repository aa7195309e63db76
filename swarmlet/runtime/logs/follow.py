"""Reads the json-file logs of containers, also while they are written and rotated.

The zygote writes (jsonfile.py), the daemon only reads, so the file is the interface: a follower
waits on inotify for the container's state directory and keeps its place over rotations (reader.py).

What a reader costs goes by what it asked for. The last lines are counted from the end of the file,
a time is searched by halves, and only then is read: one piece at a time, in a worker thread unless
the kernel has it in memory. Only compressed files must be read from their start.
"""

from __future__ import annotations

import contextlib
import os
import struct
import zlib
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from functools import partial
from itertools import dropwhile
from typing import TypedDict

import trio

from swarmlet.files.malloc import moving_files
from swarmlet.runtime import syscalls
from swarmlet.runtime.logs.entries import Entries, parse_entries
from swarmlet.runtime.logs.reader import (
    READ_BYTES,
    LogEnd,
    Reader,
    end_of,
    listing,
    sortable_time,
    time_of,
)
from swarmlet.runtime.zygoteprotocol import EXIT_FILE
from swarmlet.util.waiting import Rounds, run_stoppable, wait_in_crowd

# Waiting for changes in directories, with one instance of inotify(7) for all who wait. Trio.
#
# A stock kernel gives root 128 instances, for systemd and the containers, too. There is no task of
# its own: one of those who wait reads for all, and hands that on when it leaves.


#: How often a directory is looked at when the kernel has no instance or no watch left.
POLL_SECONDS = 0.25
#: Watch, mask, cookie, and the length of the name that follows.
_EVENT = struct.Struct("iIII")
#: In the place of a watch: events were lost.
_OVERFLOW = -1
_MASK = (
    syscalls.IN_MODIFY
    | syscalls.IN_CREATE
    | syscalls.IN_MOVED_FROM
    | syscalls.IN_MOVED_TO
    | syscalls.IN_DELETE_SELF
)


class Watch:
    """One task's eye on a directory."""

    def __init__(self, shared: _Instance, folder: str) -> None:
        self._shared = shared
        self.folder = folder
        self.number: int | None = None  # the kernel's, while that watches
        self.has_changed = False
        self.asleep = trio.lowlevel.ParkingLot()

    async def wait(self) -> None:
        """Return when the folder may have changed since the last return, or since the beginning."""
        shared = self._shared
        try:
            await trio.lowlevel.checkpoint()
            while not self.has_changed:
                if self.number is None:
                    await trio.sleep(POLL_SECONDS)
                    break
                await (shared.sleep(self) if shared.is_read else shared.read())
        finally:
            shared.hand_on()
        self.has_changed = False
        shared.add(self)


class _Instance:
    def __init__(self) -> None:
        self.users = 0
        self.is_read = False
        self._fd = -1
        self._watches: dict[int, set[Watch]] = {}
        self._sleepers: dict[Watch, None] = {}

    def add(self, watch: Watch) -> None:
        """Have the kernel watch, if it can."""
        if watch.number is None:
            with suppress(OSError):
                self._fd = self._fd if self._fd >= 0 else syscalls.inotify()
                watch.number = syscalls.add_watch(self._fd, watch.folder, _MASK)
                self._watches.setdefault(watch.number, set()).add(watch)

    def remove(self, watch: Watch) -> None:
        number, watch.number = watch.number, None
        if number is not None:
            self._watches[number].remove(watch)
            if not self._watches[number]:
                del self._watches[number]
                syscalls.remove_watch(self._fd, number)

    def close(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1

    async def sleep(self, watch: Watch) -> None:
        self._sleepers[watch] = None
        try:
            await watch.asleep.park()
        finally:
            del self._sleepers[watch]

    def hand_on(self) -> None:
        if not self.is_read and self._sleepers:
            next(iter(self._sleepers)).asleep.unpark()

    async def read(self) -> None:
        self.is_read = True
        try:
            await trio.lowlevel.wait_readable(self._fd)
        finally:
            self.is_read = False
        with suppress(BlockingIOError):
            numbers = set(_numbers(os.read(self._fd, 64 * 1024)))
            for number in list(self._watches) if _OVERFLOW in numbers else numbers:
                for watch in list(self._watches.get(number, ())):
                    if watch.has_changed:  # its reader is slow: further news would only cost time
                        self.remove(watch)
                    watch.has_changed = True
                    watch.asleep.unpark()


def _numbers(events: bytes) -> Iterator[int]:
    offset = 0
    while offset < len(events):
        number, _, _, length = _EVENT.unpack_from(events, offset)
        offset += _EVENT.size + length
        yield number


_INSTANCE: trio.lowlevel.RunVar[_Instance] = trio.lowlevel.RunVar("inotify")


@contextmanager
def watching(folder: str) -> Iterator[Watch]:
    """Give what waits for files of *folder* to be written, made or moved, or for its removal."""
    shared = _INSTANCE.get(_Instance())
    _INSTANCE.set(shared)
    watch = Watch(shared, folder)
    shared.users += 1
    try:
        shared.add(watch)
        yield watch
    finally:
        shared.remove(watch)
        shared.users -= 1
        if not shared.users:
            shared.close()


#: Less than this, as followers get it, does not queue behind those who read much.
TURN_BYTES_MIN = 4096
#: After so much without a wait, a reader's freed pieces are used again and not given back.
BULK_BYTES = 1 << 20

_PIECES = Rounds(READ_BYTES)


class LogCut(Exception):
    """The rest of a log was removed, with its container or by rotation, before it was read."""


class Choice(TypedDict, total=False):
    """What a caller may ask of read_pieces(), for those who pass it on."""

    follow: bool
    tail: int | None
    since: datetime | None
    until: datetime | None
    stdout: bool
    stderr: bool
    timed: bool
    piece_bytes: int
    aside: str
    whole: bool


async def read_pieces(
    path: str,
    *,
    follow: bool = False,
    tail: int | None = None,
    since: datetime | None = None,
    until: datetime | None = None,
    stdout: bool = True,
    stderr: bool = True,
    timed: bool = True,
    piece_bytes: int = READ_BYTES,
    aside: str = "",
    whole: bool = False,
    end: LogEnd | None = None,
    ended: Callable[[], bool] = lambda: True,
    at_end: set[Callable[[], None]] | None = None,
) -> AsyncGenerator[list[Entries]]:
    """Yield the entries of the log at *path*, oldest first, in pieces of those that are there.

    With *follow*, go on until *ended* says that the container writes no more; without, to where the
    log ends now, however fast it grows. *tail* counts entries of both streams, as Docker does.
    Without *timed*, lines of one stream come together, with one time, which is quicker.
    A piece is of *piece_bytes* of the file at most, or of one entry; its reader may empty it.
    *aside* is a second path, to which the files may be moved and back while they are read.
    A reader that wants it *whole* gets LogCut in the place of an early end.

    *end* is an earlier place to stop at. The caller calls what is in *at_end* when the run ends: a
    follower that is behind then stops there, and does not go on into the next run.
    """
    wanted = {name for name, on in (("stdout", stdout), ("stderr", stderr)) if on}
    # Python knows microseconds: entries of the whole last one are included.
    last_moment = until.astimezone(UTC).strftime("%Y-%m-%dT%H:%M:%S.%f999Z") if until else ""
    first_moment = sortable_time(since) if since else ""
    timed = timed or bool(last_moment)
    follow = follow and not ended()
    reader = Reader(path, follow=follow, piece_bytes=piece_bytes, aside=aside)
    if end is not None:
        reader.stop_at(end)
    noting = _noting_end(path, at_end if follow and at_end is not None else set())
    # Before the first read: what is written after it wakes us.
    changes = watching(os.path.dirname(path)) if follow else contextlib.nullcontext()
    bulk, in_a_row = contextlib.ExitStack(), 0
    with contextlib.closing(reader), changes as watch, noting as ends, _naming_damage(), bulk:
        await run_stoppable(partial(reader.start, tail, first_moment))
        # That time may be still to come. From its first entry on all count: clocks are set back.
        is_early = follow and since is not None
        while True:
            # The order matters: what is written before the end is read after it was seen.
            over = not follow or ended() or _has_exited(path)
            if ends:
                reader.stop_at(ends.pop())
            texts = [reader.read_cached()]
            if not texts[0]:
                texts = [] if reader.has_all() else await trio.to_thread.run_sync(reader.read_some)
            size = sum(map(len, texts))
            if in_a_row < BULK_BYTES <= in_a_row + size:
                bulk.enter_context(moving_files())
            in_a_row += size
            while texts:
                await wait_for_turn(len(texts[0]))
                # Here, not in the thread: that would hold Python's lock each time others need it.
                piece = parse_entries(texts.pop(0), timed=timed or is_early)
                if is_early:
                    piece = list(dropwhile(lambda one: time_of(one) < first_moment, piece))
                    is_early = not piece
                if len(wanted) < 2:
                    piece = [entries for entries in piece if entries[0] in wanted]
                if last_moment:
                    late = (n for n, entries in enumerate(piece) if time_of(entries) > last_moment)
                    if (first := next(late, None)) is not None:
                        if first:
                            yield piece[:first]
                        return
                if piece:
                    yield piece
            if size:
                continue
            if whole and reader.is_cut:
                raise LogCut("the rest of the log was removed before it was read")
            if over or watch is None:
                return
            bulk.close()
            in_a_row = 0
            await watch.wait()
            await wait_in_crowd()


@contextlib.contextmanager
def _noting_end(path: str, at_end: set[Callable[[], None]]) -> Iterator[list[LogEnd]]:
    """Give a list that gets the log's end. The reader may be busy in its thread at that time."""
    ends: list[LogEnd] = []

    def note() -> None:
        if end := end_of(path):
            ends.append(end)

    at_end.add(note)
    try:
        yield ends
    finally:
        at_end.discard(note)
        for end in ends:
            end.close()


@contextlib.contextmanager
def _naming_damage() -> Iterator[None]:
    """Raise OSError, as for any file that cannot be read, in the place of gzip's own errors."""
    try:
        yield
    except (EOFError, zlib.error) as exc:
        raise OSError(f"a compressed file of the log is damaged: {exc}") from exc


async def wait_for_turn(size: int) -> None:
    """Wait before the work on *size* bytes of a log: a round of the loop does about READ_BYTES.

    With more, each step of another request would wait for a piece of each of hundreds of logs. With
    less, those would hardly get on where rounds are long.
    """
    if size < TURN_BYTES_MIN:
        await trio.lowlevel.checkpoint()
    else:
        await _PIECES.wait(size)


def _has_exited(path: str) -> bool:
    """Whether the zygote has left the exit status, or the whole directory is gone."""
    folder = os.path.dirname(path)
    # In a rotation the newest file is missing for a moment, but never all are.
    return os.path.exists(f"{folder}/{EXIT_FILE}") or not (os.path.exists(path) or listing(path))
