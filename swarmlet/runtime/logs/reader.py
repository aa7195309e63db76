"""A reader's place in the rotated files of a log. Sync; follow.py reads with it from Trio.

After a rotation it finds its place again by the inode of the file that it holds open, which also
stands in what was compressed from that file.
"""

from __future__ import annotations

import contextlib
import gzip
import os
import re
import threading
from collections.abc import Callable, Iterator, Sequence
from datetime import UTC, datetime
from functools import partial
from typing import BinaryIO, ClassVar, cast

from swarmlet.files.pagecache import read_cached
from swarmlet.runtime.logs.compression import INODE_AT, INODE_MASK
from swarmlet.runtime.logs.entries import Entries, parse_entry
from swarmlet.util.numerals import is_number

#: Bytes read from a log file at a time. To parse them takes the daemon's loop half a millisecond,
#: and two if each line has its own time, which counts. Larger ones are mapped again for each read.
READ_BYTES = 120 * 1024
#: So many reads for one visit to the worker thread, which costs as much as parsing what one brings.
READS_AT_ONCE = 8
#: What all readers of a process read ahead together, and what each may all the same: the logs of
#: a service with hundreds of tasks are read side by side.
AHEAD_BYTES, AHEAD_BYTES_MIN = 6 << 20, 16 * 1024
#: A line of a log file: 16 KiB of text, each byte at most six in JSON; attributes, which have
#: fitted into a request to the zygote (64 KiB); and the rest.
ENTRY_BYTES_MAX = (6 * 16 + 64 + 1) * 1024
#: The end of an entry, with its time: while that is in its place, the file was not truncated.
MARK_BYTES = 48
#: Tries to find a file between two rotations. After them lines may be missed, or come twice.
LOOKS_MAX = 100
#: Files that all readers of a process hold open for later. A reader that finds no room opens each
#: file when it gets there, and may be outrun by rotations.
HELD_MAX = 256
_room = threading.Semaphore(HELD_MAX)
_TIME = re.compile(rb'"time":"([^"]*)')
_ROTATED = re.compile(r"(?:\.(\d+)(\.gz)?)?")


def listing(*paths: str) -> dict[str, int]:
    """Return the files of the set at any of *paths*, oldest first, with their inodes.

    In a rotation a number may be missing, and a file that is compressed is there twice.
    """
    found: dict[int, tuple[str, int]] = {}
    for folder, name in map(os.path.split, paths):
        with contextlib.suppress(FileNotFoundError), os.scandir(folder) as entries:
            for one in entries:
                if one.name.startswith(name) and (ours := _ROTATED.fullmatch(one.name, len(name))):
                    number = int(ours[1] or 0)
                    if number not in found or not ours[2]:
                        found[number] = one.path, one.inode()
    return dict(found[number] for number in sorted(found, reverse=True))


def parse_time(text: str) -> datetime:
    """Read RFC 3339 with any number of decimals (Python knows microseconds)."""
    found = re.fullmatch(r"(.*?)(\.\d+)?(Z|[+-]\d\d:\d\d)", text)
    if found is None:
        raise ValueError(f"{text!r} is not a time of RFC 3339")
    zone = "+00:00" if found[3] == "Z" else found[3]
    decimals = (found[2] or ".0")[:7].ljust(7, "0")
    return datetime.fromisoformat(f"{found[1]}{decimals}{zone}").astimezone(UTC)


def sortable_time(time: datetime) -> str:
    """Return *time* as our log files have it: there, the later text is the later time."""
    return time.astimezone(UTC).strftime("%Y-%m-%dT%H:%M:%S.%f000Z")


def time_of(entry: Entries) -> str:
    text = entry[1]
    if len(text) == len("2024-01-01T00:00:00.123456789Z") and text[-1] == "Z":  # as ours all are
        return text
    try:
        return sortable_time(parse_time(text))
    except TypeError, ValueError:
        return ""


def _times_in(text: bytes) -> Iterator[tuple[int, str]]:
    """Yield where each entry in *text* begins, and its time."""
    start = 0
    while (end := text.find(b"\n", start)) >= 0:
        if (line := parse_entry(text[start:end])) is not None:
            yield start, time_of(line)
        start = end + 1


class _File:
    """One file of a set, open for reading: plain, or compressed."""

    def __init__(self, path: str | int) -> None:
        self._opened_as = str(path)
        self._compressed = str(path).endswith(".gz")
        # No buffer: it would keep what a truncation has removed.
        plain = partial(open, buffering=0)
        opener: Callable[..., object] = gzip.open if self._compressed else plain
        self.stream = cast(BinaryIO, opener(path, "rb"))
        self._mark, self._mark_at = b"", 0

    @property
    def size(self) -> int:
        return os.fstat(self.stream.fileno()).st_size

    def read_cached(self, size: int) -> bytearray:
        """Read what needs no disk; nothing if the file system cannot tell."""
        if self._compressed:
            return bytearray()
        chunk = read_cached(self.stream.fileno(), size, offset := self.stream.tell())
        self.stream.seek(offset + len(chunk))
        return chunk

    def mark(self, chunk: bytes | bytearray) -> None:
        """Remember how the last entry in *chunk* ends, which was just read."""
        if end := chunk.rfind(b"\n") + 1:
            start = max(0, end - MARK_BYTES)
            self._mark = bytes(chunk[start:end])
            self._mark_at = self.stream.tell() - len(chunk) + start

    def mark_place(self) -> None:
        """The same for the entry before a place that was sought."""
        if not self._compressed:
            size = min(MARK_BYTES, place := self.stream.tell())
            self.mark(os.pread(self.stream.fileno(), size, place - size))

    def rewind(self) -> None:
        self.stream.seek(0)
        self._mark = b""

    def seek_last(self, count: int, end: int, go_on: Callable[[], None]) -> int:
        """Stand before the last *count* lines of those up to *end*.

        Return how many more there should be, when it has fewer: then it stands at its start.
        """
        ends = count + 1  # to find: that of the last line, and the one before each
        for offset, found in self._count_ends(end, go_on):
            if found >= ends:
                self.stream.seek(offset)
                text, place = self.stream.read(READ_BYTES), -1
                for _ in range(found - ends + 1):
                    place = text.index(b"\n", place + 1)
                self.stream.seek(offset + place + 1)
                return 0
            ends -= found
        self.stream.seek(0)
        return ends - 1

    def _count_ends(self, end: int, go_on: Callable[[], None]) -> Iterator[tuple[int, int]]:
        """Yield the offsets of blocks, the last first, with how many lines end in each."""
        if self._compressed:
            found = []
            while text := self.stream.read(READ_BYTES):
                go_on()
                found.append(text.count(b"\n"))
            yield from reversed([(n * READ_BYTES, ends) for n, ends in enumerate(found)])
            return
        for offset in reversed(range(0, end, READ_BYTES)):
            go_on()
            self.stream.seek(offset)
            yield offset, self.stream.read(min(READ_BYTES, end - offset)).count(b"\n")

    def begins_before(self, moment: str) -> bool:
        """Whether its first entry is older than *moment*. It stands at its start then."""
        self.stream.seek(0)
        first = next(_times_in(self.stream.read(ENTRY_BYTES_MAX)), None)
        self.stream.seek(0)
        return first is not None and first[1] < moment

    def seek_time(self, moment: str, go_on: Callable[[], None]) -> None:
        """Go on from here to the first entry that is not older than *moment*."""
        low, high = self.stream.tell(), 0 if self._compressed else self.size
        while high - low > 2 * ENTRY_BYTES_MAX:
            middle = (low + high) // 2
            self.stream.seek(middle)
            rest, _, text = self.stream.read(2 * ENTRY_BYTES_MAX).partition(b"\n")
            first = next(_times_in(text), None)
            if first is not None and first[1] < moment:
                low = middle + len(rest) + 1 + first[0]
            else:
                high = middle
        self.stream.seek(low)
        text = b""
        while chunk := self.stream.read(READ_BYTES):
            go_on()
            text += chunk
            end = text.rfind(b"\n") + 1
            last = parse_entry(text[text.rfind(b"\n", 0, max(end - 1, 0)) + 1 : end])
            newest = max(_TIME.findall(text), default=b"")  # not the last, if a clock was set back
            if last is None or time_of(last) >= moment or newest >= moment.encode():
                for offset, time in _times_in(text):
                    if time >= moment:
                        self.stream.seek(low + offset)
                        return
            if not end and len(text) > ENTRY_BYTES_MAX:
                end = len(text)  # no entry of ours
            low, text = low + end, text[end:]
        self.stream.seek(low)

    def place_in(self, paths: Sequence[str]) -> int:
        """Return which of *paths*, oldest first, is this file now, -1 for none."""
        own = os.fstat(self.stream.fileno()).st_ino
        # Open here, so its number is not that of a newer file; it may have been an older one's.
        for index in reversed(range(len(paths))):
            with contextlib.suppress(OSError):
                if os.stat(paths[index]).st_ino == own:
                    return index
                if not self._compressed and made_from(paths[index]) == own & INODE_MASK:
                    return index
        return -1

    def neighbour(self, step: int) -> _File | None:
        """Open the rotated file whose number is *step* higher; None if only a listing can tell.

        A rotation renames the oldest first. So while this one has its name, the names beside it
        are those of its neighbours, or of no file.
        """
        stem, _, number = self._opened_as.removesuffix(".gz").rpartition(".")
        for suffix in ("", ".gz") if is_number(number) else ():
            with contextlib.suppress(FileNotFoundError):
                other = _File(f"{stem}.{int(number) + step}{suffix}")
                if self.place_in([self._opened_as]) == 0:
                    return other
                other.stream.close()
        return None

    def may_be(self, other: _File) -> bool:
        """Whether it is *other*, or was compressed from a file with that inode."""
        own, inode = self.stream.fileno(), os.fstat(other.stream.fileno()).st_ino
        if self._compressed and _source_of(own) == inode & INODE_MASK:
            return True
        return os.fstat(own).st_ino == inode

    def is_all_of(self, path: str) -> bool:
        """Whether it is the file at *path*, and was read to its end."""
        with contextlib.suppress(OSError):
            there, own = os.stat(path), os.fstat(self.stream.fileno())
            if (there.st_ino, there.st_size) == (own.st_ino, self.stream.tell()):
                return not self.started_over
        return False

    @property
    def has_more(self) -> bool:
        return not self._compressed and self.size > self.stream.tell()

    @property
    def started_over(self) -> bool:
        """Whether it was cut to nothing, by hand or because the disk is full.

        It may have grown past this place since.
        """
        if self._compressed:
            return False
        found = os.pread(self.stream.fileno(), len(self._mark), self._mark_at)
        return found != self._mark or self.size < self.stream.tell()


def made_from(path: str) -> int:
    """Return the inode, as far as it is kept, of what the file at *path* was compressed from."""
    if not path.endswith(".gz"):
        return -1
    with open(path, "rb") as file:
        return _source_of(file.fileno())


def _source_of(compressed: int) -> int:
    return int.from_bytes(os.pread(compressed, 4, INODE_AT), "little")


class LogEnd:
    """Where a log ended at some moment: its newest file, by path or descriptor, and the size then.

    The file is held open, so that no other gets its inode. Times would not do: clocks are set back.
    """

    def __init__(self, file: str | int, size: int | None = None) -> None:
        self.file = _File(file)
        self.size = self.file.size if size is None else size

    def close(self) -> None:
        self.file.stream.close()


def end_of(*paths: str) -> LogEnd | None:
    """Return the end of a log that is not being written, at the first of *paths* that has it."""
    for path in paths:
        with contextlib.suppress(OSError):
            return LogEnd(path)
    return None


class Reader:
    """A place in a set of rotated files. Sync: one call at a time, in a worker thread.

    Unless it is to *follow*, it ends where the set ended at the start.
    """

    _all: ClassVar[set[Reader]] = set()  # that are not closed

    def __init__(
        self, path: str, *, follow: bool, piece_bytes: int = READ_BYTES, aside: str = ""
    ) -> None:
        self._all.add(self)
        self._path = path
        self._paths = (path, aside) if aside else (path,)
        self._follow = follow
        self._piece_bytes = min(piece_bytes, READ_BYTES)
        self._file: _File | None = None
        #: The newest file at the start, with its size then; open, so that no other gets its inode.
        self._last: _File | None = None
        self._end = 0
        self._is_last = False  # whether that is the file at hand
        #: The files between that at hand and the last, oldest first; None if they are not held.
        self._held: list[_File] | None = None
        self._rest = b""
        self._has_read = False
        self.is_cut = False  # the files up to its end were removed before it got there

    def stop_at(self, end: LogEnd) -> None:
        """Read no further than *end*, which is closed with this reader."""
        self._last, self._end, self._follow = end.file, end.size, False
        self._is_last = self._file is not None and os.path.sameopenfile(
            self._file.stream.fileno(), end.file.stream.fileno()
        )

    def start(
        self, tail: int | None = None, since: str = "", go_on: Callable[[], None] = lambda: None
    ) -> None:
        """Find the first entry to read: of the last *tail*, and not older than *since*."""
        newest = self._last or self._open_chosen(lambda _: -1)
        if newest is None:
            return
        end = self._end if self._last else newest.size
        if not self._follow:
            self._last, self._end = newest, end
        self._file = newest
        if tail is None and not since:
            self._take(self._open_chosen(self._choose_oldest) or newest)
            self._is_last = self._file is self._last
            self._hold_rest()
            return
        missing = tail
        while True:
            if missing is not None:
                missing = self._file.seek_last(missing, end, go_on)
            if missing == 0 or (since and self._file.begins_before(since)):
                break
            older = self._older()
            if older is None:
                break
            self._take(older)
            end = older.size
        self._is_last = self._file is self._last
        self._hold_rest()
        if since:
            self._file.seek_time(since, go_on)
        self._file.mark_place()

    def _hold_rest(self) -> None:
        """Open the files up to the last one now, so that no rotation takes them away."""
        if self._file is None or self._last is None or self._is_last:
            return
        for _ in range(LOOKS_MAX):
            before = listing(*self._paths)
            files = list(before)
            last = self._place_of_last(files)
            is_held = last >= 0 and self._hold(files[self._file.place_in(files) + 1 : last])
            is_steady = listing(*self._paths) == before
            if not (is_held and is_steady):
                self._let_go()
            if is_steady:
                return

    def _hold(self, paths: Sequence[str]) -> bool:
        self._held = []
        for path in paths:
            if (file := self._open(path)) is None:
                return False
            if not _room.acquire(blocking=False):
                file.stream.close()
                return False
            self._held.append(file)
        return True

    def _let_go(self) -> None:
        for file in self._held or ():
            file.stream.close()
            _room.release()
        self._held = None

    def read_some(self) -> list[bytes]:
        """Return the next whole lines, as several reads gave them; none when there are none yet."""
        texts: list[bytes] = []
        reads = min(READS_AT_ONCE, max(1, self._share // READ_BYTES))
        while len(texts) < reads and (text := self.read()):
            texts.append(text)
            if len(text) < READ_BYTES // 2:
                break  # most likely there is no more
        return texts

    @property
    def _share(self) -> int:
        if not self._has_read:
            return AHEAD_BYTES_MIN  # hundreds of others may be about to begin
        return max(AHEAD_BYTES_MIN, AHEAD_BYTES // max(1, len(self._all)))

    def read(self) -> bytes:
        """Return the next whole lines, none when there are none yet."""
        while True:
            if self._file is None:
                self.start()
                if self._file is None:
                    return b""
            chunk = self._file.stream.read(self._readable())
            if chunk:
                if text := self._whole_lines(chunk):
                    return text
            elif self._is_at_end() or not self._next_file():
                return b""

    def read_cached(self) -> bytes:
        """As read(), but it never waits for a disk, and so needs no thread; it may find none."""
        return self._whole_lines(self._file.read_cached(self._readable())) if self._file else b""

    def has_all(self) -> bool:
        """Whether read() would surely find nothing. A follower asks after each line: no thread."""
        if self._file is None:
            return False
        return self._file.is_all_of(self._path) if self._follow else self._is_at_end()

    def _whole_lines(self, chunk: bytes | bytearray) -> bytes:
        assert self._file is not None
        # After the read, so that no truncation comes between the look and the read.
        if not chunk or self._start_over(self._file):
            return b""
        self._file.mark(chunk)
        self._has_read = True
        text, end = b"", chunk.rfind(b"\n") + 1
        if end:
            text, self._rest = self._rest + memoryview(chunk)[:end], b""  # one copy
        self._rest += chunk[end:]
        if len(self._rest) > ENTRY_BYTES_MAX:
            self._rest = b""  # no entry of ours
        return text

    def _start_over(self, file: _File) -> bool:
        """Go to the start of *file* if it was truncated; return whether it was."""
        if not file.started_over:
            return False
        file.rewind()
        self._rest = b""
        return True

    def _take(self, file: _File) -> None:
        """Go on with *file* in place of the file at hand."""
        if self._file is not None and self._file not in (file, self._last):
            self._file.stream.close()
        self._file = file

    def _older(self) -> _File | None:
        """Open the file before the one at hand."""
        file = self._file
        assert file is not None
        return file.neighbour(1) or self._open_chosen(
            lambda files: n - 1 if (n := file.place_in(files)) > 0 else None
        )

    def _choose_oldest(self, files: Sequence[str]) -> int | None:
        """None if no file is older than the last one to read."""
        return 0 if self._last is None or self._place_of_last(files) > 0 else None

    def _readable(self) -> int:
        """Return how many bytes of the file at hand may be read now."""
        assert self._file is not None
        size = min(self._piece_bytes, self._share)
        if not self._is_last:
            return size
        return max(0, min(size, self._end - self._file.stream.tell()))

    def _is_at_end(self) -> bool:
        return not self._readable()

    def _place_of_last(self, files: Sequence[str]) -> int:
        return self._last.place_in(files) if self._last is not None else -1

    def close(self) -> None:
        self._all.discard(self)
        self._let_go()
        for file in (self._file, self._last):
            if file is not None:
                file.stream.close()

    def _open_chosen(self, choose: Callable[[list[str]], int | None]) -> _File | None:
        """Open the file whose place *choose* names among those of the set, oldest first.

        A rotation in between gives the names to other files: then it chooses again.
        """
        before, tries = listing(*self._paths), LOOKS_MAX
        while True:
            place = choose(list(before)) if before else None
            file = self._open(list(before)[place]) if place is not None else None
            after, tries = listing(*self._paths), tries - 1
            if after == before or not tries:
                return file
            if file is not None:
                file.stream.close()
            before = after

    def _take_held(self) -> None:
        if self._held:
            self._take(self._held.pop(0))
            _room.release()
        else:
            assert self._last is not None
            self._last.stream.seek(0)
            self._take(self._last)
            self._held, self._is_last = None, True
        self._rest = b""

    def _next_file(self) -> bool:
        """Step to the file after the one at hand, when that was rotated; False at the newest."""
        if self._held is not None:
            self._take_held()
            return True
        file, is_last = self._file, False
        assert file is not None
        if self._start_over(file):
            return True

        def following(files: list[str]) -> int | None:
            nonlocal is_last
            # Rotated away altogether: the oldest is the next that there is.
            place, last = file.place_in(files) + 1, self._place_of_last(files)
            is_last = last == place
            return None if place == len(files) or (last < 0 and self._last is not None) else place

        fresh = self._newer_before_last(file) or self._open_chosen(following)
        if fresh is None:
            self.is_cut = self._last is not None and not self._is_last
            return False
        if file.has_more:  # it was written to between the last read and the rotation
            fresh.stream.close()
            return True
        file.stream.close()
        self._file, self._rest, self._is_last = fresh, b"", is_last
        return True

    def _newer_before_last(self, file: _File) -> _File | None:
        """The next one without a listing, of which a thousand files would need thousands."""
        fresh = file.neighbour(-1)
        if fresh is not None and self._last is not None and fresh.may_be(self._last):
            fresh.stream.close()
            return None
        return fresh

    @staticmethod
    def _open(path: str) -> _File | None:
        try:
            return _File(path)
        except FileNotFoundError:
            return None
