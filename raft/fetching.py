"""Old entries that are needed again: only the disk has them, and the core must not wait for it.

After a restart these are the entries to apply, later those that followers need who lag behind.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from functools import partial

import trio

from raft.applying import Applier
from raft.core import Raft
from raft.log import MemoryStorage
from raft.offload import Offload
from raft.wal import WAL

logger = logging.getLogger(__name__)


class Fetcher:
    """Reads for one server, one piece after the other.

    Args:
        core: told through *call*.
        call: has a function called by the job that owns the core, soon.
    """

    def __init__(
        self,
        core: Raft,
        wal: WAL,
        storage: MemoryStorage,
        applier: Applier,
        call: Callable[[Callable[[], None]], None],
        offload: Offload,
    ) -> None:
        self._core = core
        self._wal = wal
        self._storage = storage
        self._applier = applier
        self._call = call
        self._offload = offload
        self._wanted: dict[int, None] = {}  # in the order in which they were asked for
        self._wake = trio.Event()

    def queue(self, indexes: Iterable[int]) -> None:
        """Read from each of *indexes* on, soon; the core asks for some of them again and again."""
        self._wanted |= dict.fromkeys(indexes)
        self._wake.set()

    async def run(self) -> None:
        """Read until cancelled.

        Raises:
            OSError: an entry that is not applied yet has rotted since the start.
        """
        bytes_max = self._core.config.message_bytes_max
        while True:
            await self._wake.wait()
            self._wake = trio.Event()
            while self._wanted:
                first = next(iter(self._wanted))
                try:
                    entries = await self._offload(self._wal.read, first, bytes_max)
                except OSError as exc:
                    if first > self._applier.applied:
                        raise
                    # The state covers it: a follower that lacks it gets a snapshot, and the log
                    # begins later.
                    logger.error("log damaged entry=%d error=%s", first, exc)
                    self._storage.compact(self._applier.applied)
                    self._applier.replace_snapshot()
                    entries = []
                del self._wanted[first]
                self._call(partial(self._core.entries_read, first, entries))
