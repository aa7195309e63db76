"""Disk space that a server keeps back, so that it can shrink its state when the disk is full.

Deleting takes space before it frees any: an entry in the log, and then a snapshot without what was
deleted. So the directory has empty files of a segment's size, two for the log and enough for a
snapshot. When the log finds no room for its next segment, one of them becomes that segment.

While the reserve is not whole the server is *short of space*. It then keeps a single snapshot,
takes another whenever that may free something, and its user should propose nothing that makes the
state grow.
"""

from __future__ import annotations

import errno
import logging
import math
import os
import threading
from pathlib import Path
from typing import Final

import trio

from raft.applying import Applier
from raft.disk import DRAFT_SUFFIX, FILE_MODE, NO_SPACE_ERRNOS
from raft.offload import Offload

logger = logging.getLogger(__name__)

PREFIX: Final = "reserve-"
#: Files that only the log may use.
FOR_THE_LOG: Final = 2
#: Surplus files that stay, so that a state which grows and shrinks does not cause writes.
SURPLUS_MAX: Final = 1
#: Seconds between two looks while entries are applied, and while the server is short of space.
BUSY_LOOK, SHORT_LOOK = 0.02, 0.5
#: So many bytes must have been applied or freed before another snapshot is worth its cost.
PROGRESS_BYTES: Final = 256 << 10
#: After a snapshot the next one waits so many times as long as it took.
REST_FACTOR: Final = 4
#: Seconds until a snapshot is tried again that found no room although the reserve was whole.
RETRY_SECONDS: Final = 5.0


class Reserve:
    """The files in *directory*. All methods but keep() block, and may run in any thread."""

    def __init__(self, directory: Path, segment_bytes: int) -> None:
        self._directory = directory
        self._segment_bytes = segment_bytes
        self._lock = threading.Lock()
        self._files: list[Path] = []
        #: By Trio's clock; None while the reserve is whole and snapshots find room.
        self.short_since: float | None = None
        for path in directory.glob(f"{PREFIX}*"):
            found = path.stat()
            # A copy of the directory may have holes, which keep no space back.
            if found.st_size == segment_bytes and found.st_blocks * 512 >= segment_bytes:
                self._files.append(path)
            else:
                path.unlink()

    def spend_as(self, name: str) -> bool:
        """Give one file, which is all zeros, that *name*; False if there is none left."""
        with self._lock:
            if not self._files:
                return False
            self._files.pop().rename(self._directory / name)
            return True

    def shrink(self, count: int) -> None:
        with self._lock:
            while len(self._files) > count:
                self._files.pop().unlink(missing_ok=True)

    def grow(self, count: int) -> bool:
        """Make files until there are so many; False if the disk has no room for that."""
        while len(self._files) < count:
            space = os.statvfs(self._directory)
            if space.f_blocks and space.f_bfree * space.f_frsize < self._segment_bytes:
                return False
            path = self._directory / f"{PREFIX}{os.urandom(4).hex()}"
            draft = path.with_suffix(DRAFT_SUFFIX)
            try:
                _allocate(draft, self._segment_bytes)
                draft.rename(path)
            except OSError as exc:
                draft.unlink(missing_ok=True)
                # Another fault, such as too many open files, says nothing about the space.
                return exc.errno not in NO_SPACE_ERRNOS
            with self._lock:
                self._files.append(path)
        return True

    async def keep(self, applier: Applier, offload: Offload) -> None:
        """Follow the size of the state, and win space back while it is short, until cancelled."""
        snapshot_index, tried_at, rest_until = applier.snapshot_index, -math.inf, -math.inf
        retry_at = -math.inf
        while True:
            applied = applier.applied
            wanted = FOR_THE_LOG + math.ceil(applier.state_bytes_max / self._segment_bytes)
            if snapshot_index != applier.snapshot_index:  # only a snapshot tells the true size
                snapshot_index = applier.snapshot_index
                await offload(self.shrink, wanted + SURPLUS_MAX)
            is_whole = len(self._files) >= wanted or await offload(self.grow, wanted)
            # A snapshot that found no room counts too: what follows takes long, and the log could
            # use up the reserve meanwhile.
            has_room = is_whole and not applier.lacks_room
            self._note(has_room)
            if has_room:
                tried_at = retry_at = -math.inf
                await trio.sleep(BUSY_LOOK)
                if not applier.lacks_room:
                    await applier.wait_applied(applied + 1)
            elif trio.current_time() >= rest_until and (
                # A whole reserve should have the room that the snapshot lacked.
                (is_whole and trio.current_time() >= retry_at)
                or applier.turnover - tried_at >= PROGRESS_BYTES
            ):
                tried_at, began = applier.turnover, trio.current_time()
                if is_whole:
                    retry_at = began + RETRY_SECONDS
                await offload(self.shrink, FOR_THE_LOG)
                await applier.reclaim()
                rest_until = trio.current_time() + REST_FACTOR * (trio.current_time() - began)
            else:
                await trio.sleep(SHORT_LOOK)

    def _note(self, has_room: bool) -> None:
        if has_room and self.short_since is not None:
            logger.info("disk has room for the log again")
            self.short_since = None
        elif not has_room and self.short_since is None:
            logger.warning("disk is nearly full: the log uses its reserve")
            self.short_since = trio.current_time()


def _allocate(path: Path, size: int) -> None:
    """Make a file of zeros, without writing them if the file system can."""
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, FILE_MODE), "wb") as file:
        try:
            os.posix_fallocate(file.fileno(), 0, size)
        except OSError as exc:
            if exc.errno not in (errno.EOPNOTSUPP, errno.EINVAL):
                raise
            file.write(bytes(size))
            file.flush()
        os.fsync(file.fileno())
