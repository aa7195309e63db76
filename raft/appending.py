"""The append job: everything that waits for the disk becomes one frame and one sync.

A slow disk must not fall behind for good, so each round takes all that is queued (one sync for
each store of the core made a follower's queue grow without end in simulation).

Under load most rounds are one frame that fits into the open segment. It is written on the spot,
into the kernel's cache, and the kernel syncs it by itself. A larger round, or one that may block,
is left to a worker thread.
"""

from __future__ import annotations

import errno
import logging
import math
import resource
from collections.abc import Callable, Sequence
from typing import Final

import trio

from raft.disk import DiskFull
from raft.kernelsync import KernelSync
from raft.log import MemoryStorage
from raft.messages import CHANGE, Envelope, HardState, Ready, Stored
from raft.offload import Offload
from raft.records import Write
from raft.values import dataclass
from raft.wal import WAL
from raft.walframes import Keys

logger = logging.getLogger(__name__)

#: Seconds without a write after which the end of the log is marked as durable.
IDLE: Final = 0.05
#: Seconds until a full disk is tried again.
RETRY: Final = 1.0
#: A write into the page cache that blocked for so many seconds was held up: the host writes more
#: than its disk takes. A thread does ...
WRITE_SLOW: Final = 0.005
#: ... so many rounds then, so that nothing else of this process waits for the disk.
ROUNDS_BY_THREAD: Final = 100
#: For so many seconds after a sync the disk is believed to work. Later it may have stalled, and
#: then even a write into the page cache waits, for the file system's journal.
TRUSTED: Final = 0.02
#: So much work waits only for a disk that is full, or hangs. Each heartbeat then brings an append
#: without news, and an answer to it.
QUEUE_LONG: Final = 1000


@dataclass(frozen=True, slots=True)
class Work:
    """What one Ready asked to store, and what follows from it."""

    hard_state: HardState | None
    write: Write | None
    must_sync: bool
    after_sync: tuple[Envelope, ...]
    stored: Stored | None

    @property
    def needs_disk(self) -> bool:
        return self.write is not None or self.must_sync


def work_of(ready: Ready) -> Work | None:
    """Return what *ready* asks of the disk; None if it asks nothing."""
    # A change of the configuration holds from its commit. Servers that all forgot that would wait
    # for the voters of before, and no leader could tell them again.
    must_sync = ready.must_sync or any(entry.kind == CHANGE for entry in ready.committed)
    if not (ready.hard_state or must_sync or ready.entries or ready.snapshot or ready.after_sync):
        return None
    write = None
    if ready.entries or ready.snapshot:
        write = Write(ready.entries, ready.snapshot)
    return Work(ready.hard_state, write, must_sync, ready.after_sync, ready.stored)


@dataclass(slots=True)
class _KeyChange:
    keys: Keys
    done: trio.Event
    refused: DiskFull | None = None


def _asked(queue: Sequence[Work]) -> tuple[list[Write], bool]:
    """Return what *queue* has to write, and whether it needs the disk at all."""
    writes = [work.write for work in queue if work.write is not None]
    return writes, bool(writes) or any(work.must_sync for work in queue)


def _sleeps() -> int:
    """Return how often this thread has waited for something in the kernel."""
    return resource.getrusage(resource.RUSAGE_THREAD).ru_nvcsw


class Appender:
    """Owns the WAL and the stable log.

    Args:
        wal: the open log.
        storage: the stable entries, which the core reads.
        hard_state: as it is on disk.
        finished: called in the Trio thread with work whose data is durable, in order.
        offload: runs what blocks, one call at a time.
        kernel: syncs files without a thread; None if it cannot, or the disk is not a real one.
    """

    def __init__(
        self,
        wal: WAL,
        storage: MemoryStorage,
        hard_state: HardState,
        finished: Callable[[Sequence[Work]], None],
        offload: Offload,
        kernel: KernelSync | None,
    ) -> None:
        self.wal = wal
        self._storage = storage
        self._hard_state = hard_state
        self._durable = hard_state
        self._finished = finished
        self._offload = offload
        self._kernel = kernel
        self._by_thread = 0  # rounds that a thread has to do
        self._synced_at = -math.inf
        self._queue: list[Work] = []
        self._syncing: list[Work] = []  # written, and being synced by the kernel
        self._wake = trio.Event()
        self._used = False  # by a thread or by the kernel: never by both
        self._written = trio.Event()
        #: Since when the disk has been busy with one round; None while it is not.
        self.busy_since: float | None = None
        self.disk_full = False
        self._failure: OSError | None = None
        self._half_full = trio.Event()
        self._compact_to = 0
        self._change: _KeyChange | None = None

    def submit(self, work: Work) -> None:
        """Store *work*. What needs no disk is finished before this returns.

        A new commit index alone is not written, unless work_of() says so: a leader will tell it
        again. It goes along with the next write: an entry costs one write, an idle server none.
        """
        if work.hard_state is not None:
            self._hard_state = work.hard_state
        idle = self.busy_since is None and not self._queue
        if idle and not work.needs_disk:
            self._finished([work])
            return
        if len(self._queue) >= QUEUE_LONG and not (work.needs_disk or self._queue[-1].needs_disk):
            # Its messages are lost, as on a network, and the newer *stored* says all that it did.
            self._queue.pop()
        self._queue.append(work)
        self._go_on()

    def compact(self, index: int) -> None:
        """Remove what is on disk of the entries up to *index*, when the disk is free."""
        self._compact_to = max(self._compact_to, index)
        self._go_on()

    def _go_on(self) -> None:
        """Write what is queued if the log is free; else its user calls this when it is done."""
        waits = self._queue or self._compact_to or self._change
        if waits and not self._used and not self._begin():
            self._wake.set()

    def _begin(self) -> bool:
        """Write all that waits and have the kernel sync it; False if this is for the thread."""
        if self._kernel is None or self._failure is not None:
            return False
        if not self._queue or self._compact_to or self._change:
            return False
        if self._by_thread:
            self._by_thread -= 1
            return False
        writes, must_sync = _asked(self._queue)
        if not must_sync:
            queue, self._queue = self._queue, []
            self._stored(queue)
            return True
        began, sleeps = trio.current_time(), _sleeps()
        if began - self._synced_at >= TRUSTED:
            return False
        try:
            descriptor = self.wal.write(self._hard_state, writes)
            if descriptor is None:
                return False
            self._kernel.start(descriptor)
        except OSError as exc:
            self._fail(exc)
            return False
        self._used, self.busy_since = True, began
        # Without a sleep it was another process that had the processor.
        if trio.current_time() - began > WRITE_SLOW and _sleeps() > sleeps:
            self._by_thread = ROUNDS_BY_THREAD
        self._durable = self._hard_state
        self._syncing, self._queue = self._queue, []
        return True

    async def finish_synced(self) -> None:
        """Do what follows when the kernel has synced, until cancelled."""
        while self._kernel is not None:
            try:
                await self._kernel.wait()
            except OSError as exc:
                self._fail(exc)
                return
            synced, self._syncing = self._syncing, []
            self._used, self._synced_at = False, trio.current_time()
            self._stored(synced)
            self._go_on()

    async def seal_with(self, keys: Keys) -> None:
        """Begin the log again behind the newest snapshot, sealed with other *keys*.

        Raises:
            DiskFull: the old log goes on.
        """
        change = self._change = _KeyChange(keys, trio.Event())
        self._go_on()
        await change.done.wait()
        if change.refused is not None:
            raise change.refused

    async def run(self) -> None:
        """Do what the kernel does not, until cancelled.

        Raises:
            OSError: the disk failed. Nothing may be acknowledged from here on.
        """
        while True:
            await self._wake.wait()
            self._wake = trio.Event()
            if self._failure is not None:
                raise self._failure
            if self._used:
                continue
            self._used = True
            if self._queue:
                await self._round()
            await self._compact_if_asked()
            if self._change is not None:
                change, self._change = self._change, None
                await self._begin_anew(change)
            self._used = False
            self._go_on()

    async def _compact_if_asked(self) -> None:
        if self._compact_to:
            index, self._compact_to = self._compact_to, 0
            await self._offload(self.wal.compact, index)

    async def _begin_anew(self, change: _KeyChange) -> None:
        first = self._storage.first_index
        try:
            await self._offload(self.wal.begin_anew, change.keys, self._durable, first)
        except DiskFull as exc:
            change.refused = exc
        change.done.set()

    async def seal_when_idle(self) -> None:
        """Mark the end of the log as durable when nothing was written for a moment."""
        while True:
            await self._written.wait()
            bytes_written = -1
            while self._used or self.wal.bytes_written != bytes_written:
                bytes_written = self.wal.bytes_written
                await trio.sleep(IDLE)
            self._written = trio.Event()
            self._used = True
            await self._offload(self.wal.seal)
            self._used = False
            self._go_on()

    async def prepare_segments(self, offload: Offload) -> None:
        """Make each next segment while the current one is still written, until cancelled."""
        while True:
            await self._half_full.wait()
            self._half_full = trio.Event()
            try:
                await offload(self.wal.prepare)
            except DiskFull as exc:
                logger.warning("log segment not prepared error=%s", exc.strerror)

    async def _round(self) -> None:
        queue, self._queue = self._queue, []
        self.busy_since = trio.current_time()
        hard_state = self._hard_state
        writes, must_sync = _asked(queue)
        if must_sync:
            await self._append(hard_state, writes)
            self._durable, self._synced_at = hard_state, trio.current_time()
        self._stored(queue)

    def _stored(self, works: Sequence[Work]) -> None:
        """*works* are durable: do what follows from it."""
        for work in works:
            if work.write is not None:
                if work.write.snapshot is not None:
                    self._storage.restore(work.write.snapshot)
                self._storage.append(work.write.entries)
        if self.wal.wants_spare:
            self._half_full.set()
        self._written.set()
        self.busy_since = None
        self._finished(works)

    async def _append(self, hard_state: HardState, writes: list[Write]) -> None:
        """Append, retrying while the disk is full; nothing is acknowledged meanwhile."""
        while True:
            try:
                await self._offload(self.wal.append, hard_state, writes)
            except DiskFull as exc:
                if not self.disk_full:
                    logger.error("log write refused error=%s retry=%ss", exc.strerror, RETRY)
                self.disk_full = True
                await trio.sleep(RETRY)
                await self._compact_if_asked()  # which may be what makes room
            except OSError as exc:
                self._fail(exc)
                raise
            else:
                if self.disk_full:
                    logger.info("log write resumed")
                self.disk_full = False
                return

    def _fail(self, error: OSError) -> None:
        """Have run() raise *error*: the caller of this may have nothing to do with the disk."""
        self._failure = error
        self._wake.set()
        name = errno.errorcode.get(error.errno or 0, "")
        logger.critical("log write failed errno=%s error=%s", name, error.strerror)

    def close(self) -> None:
        """Write the last commit index, if it is not on disk, and let go of the log.

        Sync, for the end: a restarted server then starts from what it knew. Nothing is written
        after a failure, not even to try: a second sync may claim what the first could not do.
        """
        sound = self._failure is None and not self.disk_full
        try:
            if sound and self._syncing:
                self.wal.sync()  # a frame follows only one that is durable
            if sound and self._hard_state != self._durable and not self._queue:
                self.wal.append(self._hard_state, [])
            if sound:
                self.wal.seal()
        except OSError as exc:
            logger.warning("log not closed cleanly error=%s", exc.strerror)
        if self._kernel is not None:
            self._kernel.close()
        self.wal.close()
