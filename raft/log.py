"""The log of one server: what is on disk, what is on its way there, what is committed.

Pure. Storage holds the stable part; entries that are new or being written stay here, in
*unstable*, until the shell reports them durable. Only the disk has the data of old entries:
*missing* names those that are needed; the caller reads them, and gives them to have().
Invariants:

    applied <= applying <= committed <= last_index
    the unstable entries start at *offset* and reach last_index
    entries before *offset_in_progress* were handed out for writing

*offset* may be below storage's last index: the next write then truncates what is there.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Protocol

from raft.messages import CHANGE, COMMANDS, Configuration, Entry, SnapshotMeta
from raft.outline import Outline
from raft.trace import (
    ConflictFound,
    RestoreStarted,
    StableMismatched,
    StableMissing,
    StableWasSnapshot,
    Trace,
    UnstableReplaced,
    UnstableTruncated,
)

#: What an entry costs besides its data, in limits on sizes.
ENTRY_OVERHEAD_BYTES = 16


#: No limit on bytes.
EVERYTHING_BYTES = 1 << 62


class Storage(Protocol):
    """The stable part of a log. The core only reads it; the shell writes it."""

    @property
    def first_index(self) -> int: ...

    @property
    def last_index(self) -> int:
        """first_index - 1 if no entry is there."""

    def term(self, index: int) -> int | None:
        """The term of entry *index*, known from first_index - 1 on; None if it is unknown."""

    def has_change(self, low: int, high: int) -> bool:
        """Whether an entry of [low, high) changes the configuration."""

    def entries(self, low: int, high: int) -> Sequence[Entry]:
        """The entries of [low, high), all of which exist; none if the first is not in memory."""

    def snapshot(self) -> SnapshotMeta | None:
        """The newest snapshot; None while there is none to give."""


class MemoryStorage:
    """What is in memory of a stable log: an outline of all of it, and the newest entries.

    Args:
        snapshot: where the log starts.
        outline: of its entries; they may begin before *snapshot* but leave no gap.
        bytes_max: of the newest entries so much is kept in memory; older ones are on the disk.
    """

    def __init__(
        self,
        snapshot: SnapshotMeta | None = None,
        outline: Outline | None = None,
        *,
        bytes_max: int = EVERYTHING_BYTES,
    ) -> None:
        self._meta = snapshot or SnapshotMeta(0, 0, Configuration())
        self.bytes_max = bytes_max
        # Its first entry stands for the one before the log: only the term of that is known.
        self._outline = _behind(self._meta, outline)
        self._entries: list[Entry] = []
        self._bytes = 0

    @property
    def first_index(self) -> int:
        return self._outline.first + 1

    @property
    def last_index(self) -> int:
        return self._outline.last

    def term(self, index: int) -> int | None:
        return self._outline.term(index)

    def has_change(self, low: int, high: int) -> bool:
        return self._outline.has_change(low, high)

    def entries(self, low: int, high: int) -> Sequence[Entry]:
        assert self._outline.first < low <= high <= self.last_index + 1
        start = low - self._first_held
        return self._entries[start : start + high - low] if start >= 0 else ()

    @property
    def _first_held(self) -> int:
        return self._outline.last + 1 - len(self._entries)

    def snapshot(self) -> SnapshotMeta | None:
        return self._meta if self._meta.index else None

    def append(self, entries: Sequence[Entry]) -> None:
        """Add *entries*; those already here from their first index on are replaced."""
        if entries and entries[0].index <= self._outline.first:
            # The front is in the snapshot already.
            entries = entries[self._outline.first + 1 - entries[0].index :]
        if not entries:
            return
        first = entries[0].index
        assert first <= self.last_index + 1, "a gap in the log"
        if first <= self.last_index:
            self._forget(max(0, first - self._first_held), len(self._entries))
        self._outline.put(first, [(entry.term, entry.kind) for entry in entries])
        self._entries += entries
        self._bytes += _size_of(entries)
        if self._bytes > self.bytes_max:
            self._forget_oldest()

    def _forget_oldest(self) -> None:
        """Keep half of what may be kept, so that this is not done for each entry."""
        count, left = 0, self._bytes
        while left > self.bytes_max // 2:
            left -= _size_of(self._entries[count : count + 1])
            count += 1
        self._forget(0, count)

    def _forget(self, start: int, end: int) -> None:
        self._bytes -= _size_of(self._entries[start:end])
        del self._entries[start:end]

    def restore(self, snapshot: SnapshotMeta) -> None:
        """Forget every entry and start after *snapshot*."""
        self._meta = snapshot
        self._outline = _behind(snapshot, None)
        self._forget(0, len(self._entries))

    def note_snapshot(self, snapshot: SnapshotMeta) -> None:
        """Give out *snapshot*, taken here, from now on; the log stays."""
        assert snapshot.index >= self._meta.index
        self._meta = snapshot

    def compact(self, index: int) -> None:
        """Forget the entries up to *index*, which a snapshot covers."""
        if index <= self._outline.first:
            return
        assert index <= self.last_index, f"cannot compact to {index}, the log ends before"
        self._forget(0, max(0, index + 1 - self._first_held))
        self._outline.forget_before(index)


def _behind(snapshot: SnapshotMeta, outline: Outline | None) -> Outline:
    """Return *outline*, or an empty one, with an entry before the first that may be given out."""
    if not outline:
        return Outline(snapshot.index, [(snapshot.term, COMMANDS)])
    if outline.first > snapshot.index:
        assert outline.first == snapshot.index + 1
        outline.put_before(snapshot.term)
    return outline


def _size_of(entries: Sequence[Entry]) -> int:
    return sum([len(entry.data) for entry in entries]) + ENTRY_OVERHEAD_BYTES * len(entries)


class Log:
    """The log as the core sees it.

    Args:
        storage: the stable part.
        applying_bytes_max: committed entries handed out and not yet applied, at most.
        apply_unstable: committed entries may be applied before they are on disk here.
        entry_bytes: what an entry counts against a limit.
        trace: hears of what is unusual.
    """

    def __init__(
        self,
        storage: Storage,
        *,
        applying_bytes_max: int,
        apply_unstable: bool,
        entry_bytes: Callable[[Entry], int],
        trace: Callable[[Trace], None],
    ) -> None:
        self.storage = storage
        self.committed = self.applying = self.applied = storage.first_index - 1
        self.unstable: list[Entry] = []
        self.offset = self.offset_in_progress = storage.last_index + 1
        self.snapshot: SnapshotMeta | None = None
        self._snapshot_in_progress = False
        self._applying_bytes_max = applying_bytes_max
        self._applying_bytes = 0
        self._applying_paused = False
        self._apply_unstable = apply_unstable
        self.entry_bytes = entry_bytes
        self._trace = trace
        #: First indexes of entries that are needed and that only the disk has; for Ready.
        self.missing: list[int] = []
        self._read: dict[int, Sequence[Entry]] = {}  # by first index: what was read back
        self._apply_waits = False

    # What is where.
    @property
    def first_index(self) -> int:
        if self.snapshot is not None:
            return self.snapshot.index + 1
        return self.storage.first_index

    @property
    def last_index(self) -> int:
        # A restored snapshot set the offset behind it, so this holds for it too.
        if self.unstable or self.snapshot is not None:
            return self.offset + len(self.unstable) - 1
        return self.storage.last_index

    @property
    def last_term(self) -> int:
        term = self.term(self.last_index)
        assert term is not None
        return term

    def term(self, index: int) -> int | None:
        """Return the term of entry *index*; None if it is compacted or not there yet."""
        position = index - self.offset
        if position >= 0:
            return self.unstable[position].term if position < len(self.unstable) else None
        # Entries behind a snapshot may be in storage before the state machine is restored from it.
        if self.snapshot is not None and index <= self.snapshot.index:
            return self.snapshot.term if index == self.snapshot.index else None
        return self.storage.term(index)

    def matches(self, index: int, term: int) -> bool:
        return self.term(index) == term

    def up_to_date(self, last_index: int, last_term: int) -> bool:
        """Say if a log that ends so is at least as good as this one (paper section 5.4.1)."""
        mine = self.last_term
        return last_term > mine or (last_term == mine and last_index >= self.last_index)

    def entries(self, low: int, bytes_max: int) -> tuple[Entry, ...] | None:
        """Return entries from *low* on, at least one if there is any and it is in memory.

        None: they are compacted, a snapshot must be sent.
        """
        last = self.last_index
        if low > last:
            return ()
        if low < self.first_index:
            return None
        return self._slice(low, last + 1, bytes_max)

    def _slice(self, low: int, high: int, bytes_max: int) -> tuple[Entry, ...]:
        offset = self.offset
        if low >= offset:
            found: Sequence[Entry] = self.unstable[low - offset : high - offset]
        else:
            found = self._stable(low, min(high, offset))
            if high > offset and len(found) == offset - low:
                found = [*found, *self.unstable[: high - offset]]
        size, entry_bytes = 0, self.entry_bytes
        for position, entry in enumerate(found):
            size += entry_bytes(entry)
            if size > bytes_max and position:
                return tuple(found[:position])
        return tuple(found)

    def _stable(self, low: int, high: int) -> Sequence[Entry]:
        """Return stored entries from *low* on; none if they have to be read first."""
        found = self.storage.entries(low, high) or self._read.get(low, ())[: high - low]
        if not found and low not in self.missing:
            self.missing.append(low)
        return found

    def have(self, low: int, entries: Sequence[Entry]) -> None:
        """Have *entries*, which were missing from *low* on, at hand until forget_read()."""
        # Equal index and term, equal logs before: what was replaced meanwhile is cut off.
        while entries and self.term(entries[-1].index) != entries[-1].term:
            entries = entries[:-1]
        self._read[low] = entries
        self._apply_waits = False

    def forget_read(self) -> None:
        """Forget what was read back, but for what is to be applied next."""
        following = self.applying + 1
        # What is not committed yet may be replaced before it is.
        entries = self._read.get(following, ())[: self.committed - self.applying]
        self._read = {following: entries} if entries else {}

    # Growth.
    def append(self, entries: Sequence[Entry]) -> int:
        """Put *entries* in place of whatever is there from their first index on."""
        if entries:
            assert entries[0].index > self.committed, "a committed entry would change"
            self._truncate_and_append(entries)
        return self.last_index

    def try_append(
        self, previous_index: int, previous_term: int, commit_index: int, entries: Sequence[Entry]
    ) -> int | None:
        """Take a leader's *entries* if they fit behind the previous one (paper section 5.3).

        Return the index of the last of them; None if this log does not have the previous one.
        """
        if not self.matches(previous_index, previous_term):
            return None
        last = previous_index + len(entries)
        conflict = self._find_conflict(entries)
        if conflict:
            assert conflict > self.committed, f"entry {conflict} is committed and would change"
            self._truncate_and_append(entries[conflict - previous_index - 1 :])
        self.commit_to(min(commit_index, last))
        return last

    def _find_conflict(self, entries: Sequence[Entry]) -> int:
        """Return the first index of *entries* that this log lacks or has otherwise; else 0.

        Entries that match stay: a late, shorter append must not truncate (paper figure 2).
        """
        for entry in entries:
            mine = self.term(entry.index)
            if mine != entry.term:
                if entry.index <= self.last_index:
                    self._trace(ConflictFound(entry.index, mine or 0, entry.term))
                return entry.index
        return 0

    def hint(self, index: int, term: int) -> tuple[int, int]:
        """Return the last place at or before *index* that may match a log which has *term* there.

        Terms never fall within a log, so whatever here has a higher term cannot match. The term
        returned is 0 where it is unknown.
        """
        while index > 0:
            mine = self.term(index)
            if mine is None:
                return index, 0
            if mine <= term:
                return index, mine
            index -= 1
        return 0, 0

    def _truncate_and_append(self, entries: Sequence[Entry]) -> None:
        first = entries[0].index
        if first == self.offset + len(self.unstable):
            self.unstable.extend(entries)
        elif first <= self.offset:
            self._trace(UnstableReplaced(first))
            self.unstable = list(entries)
            self.offset = self.offset_in_progress = first
        else:
            self._trace(UnstableTruncated(first))
            self.unstable[first - self.offset :] = entries
            self.offset_in_progress = min(self.offset_in_progress, first)

    # Commit.
    def commit_to(self, index: int) -> None:
        if index > self.committed:
            assert index <= self.last_index, "committed beyond the log: was it lost?"
            self.committed = index

    def try_commit(self, index: int, term: int) -> bool:
        """Commit up to *index* if that entry is of *term* (paper section 5.4.2, figure 8)."""
        if index > self.committed and term and self.term(index) == term:
            self.commit_to(index)
            return True
        return False

    # Storing.
    def next_unstable(self) -> tuple[Entry, ...]:
        """Return the entries that were not handed out for writing yet."""
        return tuple(self.unstable[self.offset_in_progress - self.offset :])

    @property
    def has_next_unstable(self) -> bool:
        return len(self.unstable) > self.offset_in_progress - self.offset

    def next_snapshot(self) -> SnapshotMeta | None:
        return None if self._snapshot_in_progress else self.snapshot

    def accept_unstable(self) -> None:
        """Note that everything unstable was handed out for writing."""
        if self.unstable:
            self.offset_in_progress = self.offset + len(self.unstable)
        if self.snapshot is not None:
            self._snapshot_in_progress = True

    def stable_to(self, index: int, term: int) -> None:
        """Note that entry *index* of *term*, and all before it, are in storage.

        The caller makes sure that no write under way replaces them again.
        """
        if index < self.offset:
            snapshot = self.snapshot
            known = snapshot is not None and snapshot.index == index
            self._trace(StableWasSnapshot(index) if known else StableMissing(index))
            return
        position = index - self.offset
        if position >= len(self.unstable):
            self._trace(StableMissing(index))
            return
        mine = self.unstable[position].term
        if mine != term:
            self._trace(StableMismatched(index, term, mine))
            return
        del self.unstable[: position + 1]
        self.offset = index + 1
        self.offset_in_progress = max(self.offset_in_progress, self.offset)

    def stable_snapshot(self, index: int) -> None:
        if self.snapshot is not None and self.snapshot.index == index:
            self.snapshot = None
            self._snapshot_in_progress = False

    def restore(self, snapshot: SnapshotMeta) -> None:
        """Replace the whole log by *snapshot*."""
        self._trace(
            RestoreStarted(
                snapshot.index,
                snapshot.term,
                self.committed,
                self.applied,
                self.applying,
                self.offset,
                self.offset_in_progress,
                len(self.unstable),
            )
        )
        self.committed = snapshot.index
        self.offset = self.offset_in_progress = snapshot.index + 1
        self.unstable = []
        self.snapshot = snapshot
        self._snapshot_in_progress = False
        self._read, self._apply_waits = {}, False

    # Applying.
    def _appliable_index(self) -> int:
        return self.committed if self._apply_unstable else min(self.committed, self.offset - 1)

    @property
    def has_next_committed(self) -> bool:
        """Entries wait to be applied; never while a snapshot is on its way in."""
        if self._applying_paused or self._apply_waits or self.snapshot is not None:
            return False
        return self.applying < self._appliable_index()

    def take_committed(self) -> tuple[Entry, ...]:
        """Return the next entries to apply and count them as handed out."""
        if not self.has_next_committed:
            return ()
        high = self._appliable_index()
        room = self._applying_bytes_max - self._applying_bytes
        assert room > 0
        entries = self._slice(self.applying + 1, high + 1, room)
        if not entries:
            self._apply_waits = True
            return ()
        self.applying = entries[-1].index
        self.forget_read()
        self._applying_bytes += sum(map(self.entry_bytes, entries))
        # Fewer than there are: the next one would pass the limit, so wait for answers.
        self._applying_paused = (
            self._applying_bytes >= self._applying_bytes_max or self.applying < high
        )
        return entries

    def applied_entries(self, entries: Sequence[Entry]) -> None:
        self.applied_to(entries[-1].index, sum(map(self.entry_bytes, entries)))

    def applied_to(self, index: int, size: int = 0) -> None:
        """Note that the state machine holds everything up to *index*."""
        index = max(index, self.applied)
        assert index <= self.committed, f"applied {index} of {self.committed} committed"
        self.applied = index
        self.applying = max(self.applying, index)
        self._applying_bytes = max(0, self._applying_bytes - size)
        self._applying_paused = self._applying_bytes >= self._applying_bytes_max

    @property
    def has_unapplied_change(self) -> bool:
        """Whether a committed change of the configuration waits to be applied."""
        low, high = self.applied + 1, self.committed + 1
        if low >= high:
            return False
        unstable = self.unstable[max(0, low - self.offset) : max(0, high - self.offset)]
        return self.storage.has_change(low, min(high, self.offset)) or any(
            entry.kind == CHANGE for entry in unstable
        )
