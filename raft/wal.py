"""The write-ahead log of one server: entries and hard states, sealed, in segments of fixed size.

Sync: one worker thread at a time. A batch is one frame, one write and one sync (walframes.py has
the format), and what append() returned from is on disk. Files:

    wal-<sequence>-<first index>   the segments, in order; one is written, the others only read
    spare                          zeros, made ahead, that become the next segment

Opening reads everything back. A torn last write is cut off and reported; bytes that have
changed, or segments that are missing, raise LogDamaged, and nothing is touched.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from typing import Final

from raft.disk import DiskFull, DurableDir, DurableFile, create
from raft.entryindex import READ_BYTES
from raft.log import ENTRY_OVERHEAD_BYTES
from raft.messages import Entry, HardState, ServerId
from raft.records import Write, pack_body
from raft.scan import SEGMENT_NAME, Contents, Reader, Scanned, read_stretch, segment_names
from raft.walframes import (
    NONCE_BYTES,
    SALT_BYTES,
    SEGMENT_HEADER_BYTES,
    TAG_BYTES,
    Chain,
    Keys,
    SegmentHeader,
    frame_bytes,
)

SEGMENT_BYTES: Final = 4 << 20
#: A batch with more data than this becomes several frames, each synced.
FRAME_DATA_BYTES_MAX: Final = 1 << 20
#: The largest entry that fits into a frame whatever else is in it.
ENTRY_BYTES_MAX: Final = 1 << 20
SPARE: Final = "spare"
_CLOSE_BYTES: Final = frame_bytes(0)
_SEGMENT_OVERHEAD_BYTES: Final = SEGMENT_HEADER_BYTES + _CLOSE_BYTES
_ZEROS: Final = bytes(1 << 16)


def segment_name(sequence: int, first_index: int) -> str:
    return f"wal-{sequence:08x}-{first_index:016x}"


def sequence_of(name: str) -> int:
    match = SEGMENT_NAME.fullmatch(name)
    assert match
    return int(match[1], 16)


class WAL:
    """An open log. Made by open(); create() makes the files of a new one.

    *last_index* is the last entry's; segments remember theirs so that compact() knows what is
    needed no more. read() may run beside all else, in any thread.
    """

    def __init__(
        self, directory: DurableDir, keys: Keys, scanned: Scanned, *, segment_bytes: int
    ) -> None:
        self._directory = directory
        self._header = scanned.header
        self._name = scanned.name
        self._keys = keys
        self._chain = scanned.chain
        self._offset = scanned.offset
        self._segment_bytes = segment_bytes
        self._file: DurableFile = directory.open(scanned.name)
        self._sealed = True
        self._highest = scanned.highest
        self._places = scanned.contents.places
        self._places_lock = threading.Lock()
        self._span = (0, 0)  # of the newest frame
        self._spare_lock = threading.Lock()
        self._spare = SPARE in directory.names()
        if self._spare and directory.size(SPARE) != segment_bytes:
            directory.remove(SPARE)  # made when segments had another size
            self._spare = False
        self.last_index = scanned.contents.last_index
        self.bytes_written = 0
        #: On a full disk: gives a segment's worth of zeros that name, and says whether it could.
        self.take_reserved: Callable[[str], bool] = lambda name: False

    @staticmethod
    def create(
        directory: DurableDir,
        keys: Keys,
        *,
        cluster: bytes,
        server: ServerId,
        segment_bytes: int = SEGMENT_BYTES,
    ) -> None:
        """Make the empty log of a new *server*; it exists when this returns."""
        assert not segment_names(directory), "there is a log already"
        WAL.rebuild(
            directory, keys, cluster=cluster, server=server, state=None, segment_bytes=segment_bytes
        )

    @staticmethod
    def rebuild(
        directory: DurableDir,
        keys: Keys,
        *,
        cluster: bytes,
        server: ServerId,
        state: tuple[HardState, Sequence[Write]] | None,
        segment_bytes: int = SEGMENT_BYTES,
    ) -> Scanned:
        """Begin the log again, with *state* and nothing else in it, in one step.

        It is the log when this returns; the segments there were before are only in the way, and
        are for the caller to remove. A power cut leaves the old log or the new one.

        Returns the place where it goes on, without what it holds.
        """
        names = segment_names(directory)
        sequence = sequence_of(names[-1]) + 1 if names else 1
        header = SegmentHeader(
            segment_bytes,
            cluster,
            server,
            sequence,
            1,
            1,
            bytes(TAG_BYTES),
            os.urandom(SALT_BYTES),
            keys.id,
        )
        name, contents = segment_name(sequence, 1), Contents(cluster, server)
        frames: list[bytes] = []
        used = SEGMENT_HEADER_BYTES
        chain = Chain(header.cipher(keys), number=1, tag=header.previous_tag)
        if state is not None:
            hard_state, writes = state
            for group in _grouped(writes, FRAME_DATA_BYTES_MAX):
                frames.append(chain.data(pack_body(hard_state, group), os.urandom(NONCE_BYTES)))
                span = (used, used + len(frames[-1]))
                for write in group:
                    if write.entries:
                        contents.places.put(name, span, write.entries[0].index, len(write.entries))
                used = span[1]
        header = replace(header, segment_bytes=max(segment_bytes, used + _CLOSE_BYTES))
        zeros = _zeros(header.segment_bytes - used)
        create(directory, name, [header.pack(), *frames, *zeros])
        return Scanned(contents, header, name, chain, used, {name: 0})

    @classmethod
    def open(
        cls, directory: DurableDir, keys: Keys, *, segment_bytes: int = SEGMENT_BYTES
    ) -> tuple[WAL, Contents]:
        """Read the log back and make it ready for writing. Nothing is written before append().

        Raises:
            LogMissing: there is none.
            LogDamaged: it has rotted or lost a part.
            WrongKey: none of *keys* is the one that it was sealed with.
        """
        scanned = Reader(directory, keys).read()
        return cls(directory, keys, scanned, segment_bytes=segment_bytes), scanned.contents

    def read(self, first: int, bytes_max: int = READ_BYTES) -> list[Entry]:
        """Return entries from *first* on, of about *bytes_max*.

        None: they are not there any more.

        Raises:
            OSError: what was on the disk cannot be read any more.
        """
        with self._places_lock:
            stretch, keys = self._places.find(first, bytes_max), self._keys
        if stretch is None:
            return []
        try:
            entries = read_stretch(self._directory, keys, stretch)
        except FileNotFoundError:
            return []
        return entries[first - entries[0].index :]

    def index_before(self, index: int, bytes_max: int) -> int:
        """Return the index from which on the log up to *index* takes about *bytes_max*."""
        with self._places_lock:
            return self._places.index_before(index, bytes_max)

    def begin_anew(self, keys: Keys, hard_state: HardState, first: int) -> None:
        """Go on in a log that the newest of *keys* seals, and that begins with entry *first*.

        What comes before it is in a snapshot that is durable. The old segments are removed; a power
        cut leaves the old log or the new one.

        Raises:
            DiskFull: the old log goes on.
        """
        entries: list[Entry] = []
        while first + len(entries) <= self.last_index:
            entries += self.read(first + len(entries))
        scanned = WAL.rebuild(
            self._directory,
            keys,
            cluster=self._header.cluster,
            server=self._header.server,
            state=(hard_state, [Write(tuple(entries))] if entries else []),
            segment_bytes=self._segment_bytes,
        )
        old = list(self._highest)
        self._file.close()
        self._file = self._directory.open(scanned.name)
        with self._places_lock:
            self._keys, self._places = keys, scanned.contents.places
        self._header, self._name = scanned.header, scanned.name
        self._chain, self._offset = scanned.chain, scanned.offset
        self._sealed = False
        self._highest = {scanned.name: self.last_index}
        self.bytes_written += scanned.offset
        for name in old:
            self._directory.remove(name)

    def append(self, hard_state: HardState, writes: Sequence[Write]) -> None:
        """Put *hard_state* and *writes* on disk; when this returns they are durable.

        Raises:
            DiskFull: there was no room for another segment; nothing of the current frame was
                written, and the whole call may be repeated.
            OSError: the disk failed. What is on it is unknown: this process must not go on.
        """
        for group in _grouped(writes, self._data_max):
            self._append_frame(pack_body(hard_state, group))
            for write in group:
                self._note(write)

    def write(self, hard_state: HardState, writes: Sequence[Write]) -> int | None:
        """As append(), but return what is left to do: a descriptor that must be synced next.

        None, and nothing was written, if there is more to do than to write one frame into the
        segment that is open.
        """
        group, *others = _grouped(writes, self._data_max)
        if others:
            return None
        body = pack_body(hard_state, group)
        if frame_bytes(len(body)) > self._room:
            return None
        self._write(body)
        for write in group:
            self._note(write)
        return self._file.fileno()

    @property
    def _data_max(self) -> int:
        return min(FRAME_DATA_BYTES_MAX, self._segment_bytes // 4)

    @property
    def _room(self) -> int:
        return self._header.segment_bytes - self._offset - _CLOSE_BYTES

    def _note(self, write: Write) -> None:
        with self._places_lock:
            if write.snapshot is not None:
                self.last_index = write.snapshot.index
                self._places.clear()
            if write.entries:
                self.last_index = write.entries[-1].index
                first, count = write.entries[0].index, len(write.entries)
                self._places.put(self._name, self._span, first, count)
        highest = self._highest
        highest[self._name] = max(highest[self._name], self.last_index)

    def _append_frame(self, body: bytes) -> None:
        if frame_bytes(len(body)) > self._room:
            self._roll(frame_bytes(len(body)))
        self._write(body)
        self._file.sync()

    def _write(self, body: bytes) -> None:
        frame = self._chain.data(body, os.urandom(NONCE_BYTES))
        end = self._offset + len(frame)
        assert end + _CLOSE_BYTES <= self._header.segment_bytes, "a frame larger than a segment"
        self._file.write(self._offset, frame)
        self._span, self._offset = (self._offset, end), end
        self._sealed = False
        self.bytes_written += len(frame)

    def sync(self) -> None:
        """Make durable what write() has written."""
        self._file.sync()

    def seal(self) -> None:
        """Mark that everything is durable; for idle moments. Not synced, and made only once."""
        if self._sealed:
            return
        self._sealed = True
        mark = self._chain.mark(self._offset)
        if mark is not None:
            self._file.write(self._offset, mark)
            self.bytes_written += len(mark)

    @property
    def wants_spare(self) -> bool:
        """The current segment is half full, and the next one does not exist yet."""
        return not self._spare and self._offset * 2 >= self._header.segment_bytes

    def prepare(self) -> None:
        """Make the next segment ahead of need, if it is wanted.

        Unlike all else this may run beside append(), in another thread: filling megabytes with
        zeros takes a slow card a second.

        Raises:
            DiskFull: there is no room now. The current segment goes on.
        """
        if self.wants_spare:
            self._make_spare()

    def _roll(self, needed: int) -> None:
        """Go on in a new segment. It is durable before the old one says that it is closed.

        A frame of *needed* bytes fits into it: an entry larger than our segments may come from
        a leader who has larger ones.
        """
        chain = self._chain
        header = replace(
            self._header,
            segment_bytes=max(self._segment_bytes, needed + _SEGMENT_OVERHEAD_BYTES),
            sequence=self._header.sequence + 1,
            first_index=self.last_index + 1,
            frame_number=chain.number,
            previous_tag=chain.tag,
            salt=os.urandom(SALT_BYTES),
            key_id=self._keys.id,
        )
        name = segment_name(header.sequence, header.first_index)
        if header.segment_bytes == self._segment_bytes:
            self._make_spare()
            spare = self._directory.open(SPARE)
            spare.write(0, header.pack())
            spare.sync()
            spare.close()
            self._directory.rename(SPARE, name)
            self._spare = False
        else:
            zeros = _zeros(header.segment_bytes - SEGMENT_HEADER_BYTES)
            create(self._directory, name, [header.pack(), *zeros])
        self._file.write(self._offset, chain.close(os.urandom(NONCE_BYTES)))
        self._file.sync()
        self._file.close()
        self._file = self._directory.open(name)
        self._header, self._name = header, name
        self._chain = Chain(header.cipher(self._keys), number=chain.number, tag=chain.tag)
        self._offset = SEGMENT_HEADER_BYTES
        self._highest[name] = 0
        self.bytes_written += SEGMENT_HEADER_BYTES + _CLOSE_BYTES

    def _make_spare(self) -> None:
        with self._spare_lock:
            if not self._spare:
                try:
                    create(self._directory, SPARE, _zeros(self._segment_bytes))
                except DiskFull:
                    if not self.take_reserved(SPARE):
                        raise
                self._spare = True

    def compact(self, index: int) -> None:
        """Remove the segments that hold nothing above *index*, which a snapshot covers."""
        for name in sorted(self._highest):
            if name == self._name or self._highest[name] > index:
                return
            with self._places_lock:
                self._places.forget(name)
            self._directory.remove(name)
            del self._highest[name]

    @property
    def segments(self) -> int:
        return len(self._highest)

    def close(self) -> None:
        self._file.close()


def _grouped(writes: Sequence[Write], data_max: int) -> Iterator[list[Write]]:
    """Cut *writes* into groups of *data_max* bytes, a frame each; at least one group."""
    group: list[Write] = []
    size = 0
    for write in writes:
        if write.snapshot is not None:
            group.append(Write(snapshot=write.snapshot))
        start = 0
        for position, entry in enumerate(write.entries):
            assert len(entry.data) <= ENTRY_BYTES_MAX
            entry_bytes = len(entry.data) + ENTRY_OVERHEAD_BYTES
            if size and size + entry_bytes > data_max:
                group.append(Write(write.entries[start:position]))
                yield group
                group, size, start = [], 0, position
            size += entry_bytes
        if write.entries:
            group.append(Write(write.entries[start:]))
    yield group


def _zeros(size: int) -> Iterator[bytes]:
    while size > 0:
        yield _ZEROS[:size]
        size -= len(_ZEROS)
