"""The apply job: committed entries reach the state machine in order, snapshots are taken and
restored.

The state machine is only ever called from here, in the Trio thread. A long run of entries is cut
into slices, so that heartbeats go on meanwhile.
"""

from __future__ import annotations

import heapq
import itertools
import logging
import math
from collections import deque
from collections.abc import Callable, Sequence
from typing import Final

import trio

from raft.boot import forget_damage
from raft.config import entry_bytes
from raft.disk import DiskFull
from raft.log import MemoryStorage
from raft.machine import Committed, StateMachine
from raft.messages import CHANGE, Configuration, Entry, SnapshotMeta, Stored
from raft.offload import Offload, step_through
from raft.proposals import Proposals, unpack_commands
from raft.snapshots import SnapshotDamaged, SnapshotStore, snapshot_name
from raft.values import dataclass
from raft.wal import WAL
from raft.walframes import Keys, WrongKey

logger = logging.getLogger(__name__)

#: A new snapshot is due when the log since the last one has so many entries, ...
SNAPSHOT_ENTRIES: Final = 20_000
#: ... or so many times the bytes of the last snapshot, and at least ...
SNAPSHOT_FACTOR: Final = 4
#: ... so many bytes (thesis section 5.1).
SNAPSHOT_BYTES_MIN: Final = 4 << 20
#: Seconds until one that met a full disk is tried again. Each try fills the disk for a moment.
SNAPSHOT_RETRY: Final = 300.0
#: How much log stays behind a snapshot, so that followers that lag a little need no snapshot: such
#: a part of the entries between two snapshots, ...
TRAILING_PART: Final = 4
#: ... and at most so many bytes.
TRAILING_BYTES: Final = 4 << 20
#: ... or so many, while a snapshot is on its way to a server that needs what comes after it.
TRAILING_BYTES_SENDING: Final = 32 << 20
#: Seconds of applying without a pause for other jobs.
SLICE: Final = 0.005
#: Commands between two looks at the clock: one costs half as much as a small command.
COMMANDS_BETWEEN_LOOKS: Final = 16

ApplyChange = Callable[[int, bytes], Configuration]


@dataclass(frozen=True, slots=True)
class Restore:
    snapshot: SnapshotMeta
    stored: Stored


class Applier:
    """Owns the state machine.

    Args:
        machine: the state machine, restored to *applied*.
        proposals: the callers that wait for results.
        snapshots: where snapshots are kept.
        storage: told about new snapshots, and compacted behind them.
        apply_change: applies a change of the configuration to the core.
        configuration: returns the core's configuration and the index it came from.
        applied_entries, restored: tell the core, in the Trio thread.
        wal: the log on the disk, which is only read here.
        compact: removes the log up to an index from the disk.
        snapshot_entries: entries after which a snapshot is due, at the latest.
        held: returns the snapshots that are being sent: their files stay, and the log behind
            them, within bounds.
        digest_taken: gets an index and the digest there, after take_digest().
        offload: runs what blocks.
        snapshot_bytes: the size of the state that *machine* was restored to.
    """

    def __init__(
        self,
        machine: StateMachine,
        proposals: Proposals,
        snapshots: SnapshotStore,
        storage: MemoryStorage,
        *,
        applied: int,
        apply_change: ApplyChange,
        configuration: Callable[[], tuple[Configuration, int]],
        applied_entries: Callable[[Sequence[Entry]], None],
        restored: Callable[[Stored], None],
        wal: WAL,
        compact: Callable[[int], None],
        snapshot_entries: int,
        held: Callable[[], Sequence[SnapshotMeta]],
        digest_taken: Callable[[int, int], None],
        offload: Offload,
        snapshot_bytes: int = 0,
    ) -> None:
        self._machine = machine
        self._proposals = proposals
        self.snapshots = snapshots
        self._storage = storage
        self._apply_change = apply_change
        self._configuration = configuration
        self._applied_entries = applied_entries
        self._restored = restored
        self._restoring: list[SnapshotMeta] = []
        self._wal = wal
        self._compact = compact
        self._snapshot_entries = snapshot_entries
        self._held = held
        self._digest_taken = digest_taken
        self._digest_at = 0
        self._offload = offload
        self.applied = applied
        # Until what was read from the disk is applied again, a snapshot would soon be an old one.
        self._read_to = storage.last_index
        snapshot = storage.snapshot()
        self._applied_term = snapshot.term if snapshot else 0
        self._queue: deque[tuple[Entry, ...] | Restore] = deque()
        self._wake = trio.Event()
        self._busy = False
        self._waiting: list[tuple[int, int, trio.Event]] = []
        self._ticket = itertools.count()
        self.snapshot_index = snapshot.index if snapshot else 0
        self._older_index = 0
        self._snapshot_bytes = snapshot_bytes
        self._bytes_since = self._bytes_applied = 0
        self._freed_before = 0  # what the machine had freed when the last snapshot was taken
        self._snapshot_due = trio.Event()
        self._taking = trio.Lock()
        self._replace = False
        self._had_no_room = False

    def submit(self, entries: tuple[Entry, ...]) -> None:
        """Apply *entries*: at once if few and nothing is before them, else soon."""
        if not self._busy and not self._queue and len(entries) <= 8:
            self._apply_slice(deque(entries), deadline=None)
            self._applied_entries(entries)
            return
        self._queue.append(entries)
        self._wake.set()

    def submit_snapshot(self, snapshot: SnapshotMeta, stored: Stored) -> None:
        """Restore the state machine from the file of *snapshot*, then report *stored*."""
        self._queue.append(Restore(snapshot, stored))
        self._wake.set()

    async def run(self) -> None:
        """Apply until cancelled."""
        while True:
            while not self._queue:
                self._wake = trio.Event()
                await self._wake.wait()
            self._busy = True
            item = self._queue.popleft()
            if isinstance(item, Restore):
                await self._restore(item.snapshot, item.stored)
            else:
                await self._apply(item)
            self._busy = False

    async def _apply(self, entries: tuple[Entry, ...]) -> None:
        left = deque(entries)
        while left:
            self._apply_slice(left, deadline=trio.current_time() + SLICE)
            await trio.lowlevel.checkpoint()
        self._applied_entries(entries)

    def _apply_slice(self, entries: deque[Entry], *, deadline: float | None) -> None:
        unseen = 0
        while entries:
            unseen += self._apply_entry(entries.popleft())
            if deadline is not None and unseen >= COMMANDS_BETWEEN_LOOKS:
                if trio.current_time() > deadline:
                    break
                unseen = 0
        self._wake_waiting()

    def _apply_entry(self, entry: Entry) -> int:
        """Apply *entry*; return how many commands it had, at least 1."""
        index, term, position = entry.index, entry.term, 0
        assert index == self.applied + 1, f"entry {index} after {self.applied}"
        waiters = self._proposals.take_applied(entry)
        if entry.kind == CHANGE:
            result: object = self._apply_change(index, entry.data)
            if waiters:
                waiters[0].resolve(Committed(index, 0, term, result))
        elif entry.data:
            apply = self._machine.apply
            for position, command in enumerate(unpack_commands(entry.data)):
                result = apply(index, position, term, command)
                if waiters:
                    waiters[position].resolve(Committed(index, position, term, result))
        self.applied = index
        self._applied_term = term
        size = entry_bytes(entry)
        self._bytes_since += size
        self._bytes_applied += size
        if index == self._digest_at:
            self._digest_taken(index, self._machine.digest())
        return position + 1

    def take_digest(self, index: int) -> None:
        """Take the digest of the state machine when it is at *index*, if it is not past that."""
        self._digest_at = index
        if index == self.applied:
            self._digest_taken(index, self._machine.digest())

    # Waiting for an index.
    async def wait_applied(self, index: int) -> None:
        """Return once entry *index* is applied here."""
        if index <= self.applied:
            await trio.lowlevel.checkpoint()
            return
        event = trio.Event()
        heapq.heappush(self._waiting, (index, next(self._ticket), event))
        await event.wait()

    def _wake_waiting(self) -> None:
        waiting = self._waiting
        while waiting and waiting[0][0] <= self.applied:
            heapq.heappop(waiting)[2].set()
        if self._is_snapshot_due():
            self._snapshot_due.set()

    # Snapshots.
    def _is_snapshot_due(self) -> bool:
        if self.applied < self._read_to:
            return False
        if self.applied - self.snapshot_index >= self._snapshot_entries:
            return True
        limit = max(SNAPSHOT_FACTOR * self._snapshot_bytes, SNAPSHOT_BYTES_MIN)
        # A start would hold all of that in memory, only to drop it again.
        freed, read = self._freed - self._freed_before, self._snapshot_bytes + self._bytes_since
        return self._bytes_since > limit or freed > max(read // 2, SNAPSHOT_BYTES_MIN)

    @property
    def _freed(self) -> int:
        return getattr(self._machine, "freed_bytes", 0)

    async def _restore(self, snapshot: SnapshotMeta, stored: Stored) -> None:
        self._restoring = [snapshot]  # its file is opened again for each chunk
        file = await self._offload(self.snapshots.open, snapshot_name(snapshot))
        await self._offload(file.verify)
        await self._offload(self.snapshots.retain, self._held_names())
        if in_steps := getattr(self._machine, "restore_in_steps", None):
            await step_through(in_steps(snapshot.index, file.state()))
        else:
            self._machine.restore(snapshot.index, file.state())
        self._restoring = []
        self._proposals.forget_to(snapshot.index)
        self.applied, self._applied_term = snapshot.index, snapshot.term
        self._note_snapshot(snapshot, file.state_bytes)
        self._freed_before = self._freed
        self._wake_waiting()
        self._restored(stored)
        logger.info("snapshot restored index=%d bytes=%d", snapshot.index, file.state_bytes)

    async def replace_state(self, snapshot: SnapshotMeta) -> bool:
        """Put the state in the file of *snapshot* in place of the one here, which is wrong.

        What the log has after it is applied again, and snapshots that were made of the wrong state
        are removed. False if that cannot be done: the log here begins later, or the disk is full.
        """
        await self.wait_applied(snapshot.index)
        async with self._taking:  # the file must stay until it is read
            file = await self._offload(self.snapshots.open, snapshot_name(snapshot))
            await self._offload(file.verify)
            later: list[Entry] = []
            while (first := snapshot.index + 1 + len(later)) <= self.applied:
                if first < self._storage.first_index:
                    return False
                later += await self._offload(self._wal.read, first)
            # From here to the newest entry without a checkpoint: no reader sees a state in between.
            self._machine.restore(snapshot.index, file.state())
            for entry in later[: self.applied - snapshot.index]:
                if entry.kind != CHANGE and entry.data:
                    for position, command in enumerate(unpack_commands(entry.data)):
                        self._machine.apply(entry.index, position, entry.term, command)
            self._replace = True
            if not await self._take_snapshot():
                return False
            for name in self.snapshots.names()[1:]:
                await self._offload(self.snapshots.directory.remove, name)
        return True

    def _note_snapshot(self, snapshot: SnapshotMeta, size: int) -> None:
        self._older_index, self.snapshot_index = self.snapshot_index, snapshot.index
        self._snapshot_bytes, self._bytes_since = size, 0

    async def take_snapshots(self) -> None:
        """Take a snapshot whenever one is due, until cancelled."""
        while True:
            with trio.move_on_after(SNAPSHOT_RETRY if self._had_no_room else math.inf):
                await self._snapshot_due.wait()
            self._snapshot_due = trio.Event()
            await self.take_snapshot()

    async def take_snapshot(self) -> None:
        """Write a snapshot of the state as it is now, and compact the log behind it."""
        async with self._taking:
            await self._take_snapshot()

    # A disk that is nearly full (reserve.py).
    @property
    def state_bytes_max(self) -> int:
        """About the most that a snapshot of the present state can take."""
        return max(0, self._snapshot_bytes + self._bytes_since - (self._freed - self._freed_before))

    @property
    def turnover(self) -> int:
        """The bytes that were applied and freed since the start."""
        return self._bytes_applied + self._freed

    @property
    def lacks_room(self) -> bool:
        """Whether the last snapshot did not fit on the disk."""
        return self._had_no_room

    async def reclaim(self) -> None:
        """Take a snapshot, and keep nothing on the disk that it makes redundant."""
        async with self._taking:
            await self._drop_fallback()  # first, for the room
            if await self._take_snapshot():
                await self._drop_fallback()

    async def _drop_fallback(self) -> None:
        """Remove older snapshots, and the log between them and the newest, if that one is sound."""
        newest = self._storage.snapshot()
        if newest is None or newest.index != self.snapshot_index or self._restoring:
            return
        try:
            file = await self._offload(self.snapshots.open, snapshot_name(newest))
            await self._offload(file.verify)
        except SnapshotDamaged, WrongKey, OSError:
            return
        for name in self.snapshots.names():
            if name < snapshot_name(newest) and name not in self._held_names():
                await self._offload(self.snapshots.directory.remove, name)
        if self._storage.snapshot() == newest:
            trailing = self._trailing_from(newest.index)
            self._storage.compact(trailing)
            self._compact(trailing)

    async def seal_with(self, keys: Keys) -> None:
        """Seal snapshots with other *keys* from now on, and take one, though none may be due."""
        async with self._taking:
            self.snapshots.keys = keys
            self._replace = True
            await self._take_snapshot()

    async def forget_older_keys(self) -> bool:
        """Remove files that only older keys open; False if one of them is still needed."""
        return not self._restoring and await self._offload(self._forget_older_keys)

    def _forget_older_keys(self) -> bool:
        names, sealed_by_older = self.snapshots.names(), self.snapshots.sealed_by_older()
        if names[:1] == sealed_by_older[:1] != []:
            return False
        self.snapshots.forget_unfinished()
        for name in sealed_by_older:
            self.snapshots.directory.remove(name)
        forget_damage(self.snapshots.directory)
        return True

    async def _take_snapshot(self) -> bool:
        """Write one of the state as it is now; False if there was no need, or no room."""
        index, term = self.applied, self._applied_term
        configuration, configuration_index = self._configuration()
        replace, self._replace, self._had_no_room = self._replace, False, False
        least = self.snapshot_index + (0 if replace else 1)
        if index < least or index < configuration_index or not self._applied_term:
            return False  # nothing new, or a leader's snapshot is on its way in
        # Captured here, without a checkpoint in between: state, index and configuration agree.
        snapshot = SnapshotMeta(index, term, configuration)
        content = self.snapshots.content(snapshot, self._machine.snapshot())
        started = trio.current_time()
        self._bytes_since, self._freed_before = 0, self._freed
        try:
            made = self._offload.made_here(iter(content))
            await self._offload(self.snapshots.keep, snapshot, made)
        except DiskFull as exc:
            logger.warning("snapshot not written index=%d error=%s", index, exc.strerror)
            self._replace, self._had_no_room = self._replace or replace, True
            return False
        await self._offload(self.snapshots.retain, self._held_names())
        newest = self._storage.snapshot()
        if newest is not None and newest.index > index:
            return False  # one from the leader came first; the state machine may not have it yet
        size, bytes_meanwhile = content.state_bytes, self._bytes_since
        self._note_snapshot(snapshot, size)
        self._bytes_since = bytes_meanwhile
        self._storage.note_snapshot(snapshot)
        trailing = self._trailing_from(index)
        self._storage.compact(trailing)
        self._compact(min(trailing, self._older_index))
        logger.info(
            "snapshot taken index=%d bytes=%d seconds=%.3f",
            index,
            size,
            trio.current_time() - started,
        )
        return True

    def _trailing_from(self, index: int) -> int:
        """Return up to which entry followers do without the log, behind a snapshot at *index*."""
        before = self._wal.index_before
        fewest = index - self._snapshot_entries // TRAILING_PART
        trailing = max(fewest, before(index, TRAILING_BYTES) - 1)
        sent = min((snapshot.index for snapshot in self._held()), default=trailing)
        if sent < trailing:  # its receiver goes on with the log from there
            trailing = min(trailing, max(sent, before(index, TRAILING_BYTES_SENDING) - 1))
        return trailing

    def _held_names(self) -> list[str]:
        return [snapshot_name(snapshot) for snapshot in (*self._held(), *self._restoring)]

    def want_snapshot(self) -> None:
        """Take one soon, for a follower. It asks again if one that is under way does not do."""
        if not self._taking.locked():
            self._snapshot_due.set()

    def replace_snapshot(self) -> None:
        """Take another snapshot soon, even of the same state: the newest cannot be read."""
        self._replace = True
        self._snapshot_due.set()
