"""Sends snapshots to other servers and receives them, a chunk at a time.

Beside the core's loop, which only hears how they fared. transfers.py is the other end.
"""

from __future__ import annotations

import errno
import logging
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from dataclasses import replace
from functools import partial
from typing import Final

import trio

from raft.applying import Applier
from raft.core import Raft
from raft.disk import DiskFull
from raft.machine import ChunksFrom, Transport
from raft.messages import InstallSnapshot, ServerId, SnapshotMeta, is_well_formed
from raft.offload import Offload
from raft.snapshots import (
    SnapshotDamaged,
    SnapshotFile,
    SnapshotHeader,
    SnapshotStore,
    is_damage,
    snapshot_name,
)

logger = logging.getLogger(__name__)

#: Snapshots that are sent at the same time, and that wait for it.
SENDING_MAX: Final = 2
SEND_QUEUE_MAX: Final = 16
#: Seconds for which a snapshot whose sending broke off is kept, to go on with it.
UNFINISHED_SECONDS: Final = 120.0
#: Seconds until one that did not arrive is sent again: its disk may be full for long.
AGAIN_SECONDS: Final = 1.0


class Transfers:
    """Sends snapshots for one server.

    Args:
        core: read here, and told through *call*.
        call: has a function called by the job that owns the core, soon.
    """

    def __init__(
        self,
        core: Raft,
        snapshots: SnapshotStore,
        applier: Applier,
        transport: Transport,
        call: Callable[[Callable[[], None]], None],
        offload: Offload,
    ) -> None:
        self._core = core
        self._snapshots = snapshots
        self._applier = applier
        self._transport = transport
        self._call = call
        self._offload = offload
        self._to_send, self._sending = trio.open_memory_channel[tuple[ServerId, InstallSnapshot]](
            SEND_QUEUE_MAX
        )
        self._under_way: set[ServerId] = set()
        #: The snapshot that each server was sent last and still lacks, and until when it is kept.
        self._unfinished: dict[ServerId, tuple[SnapshotMeta, float]] = {}

    def queue(self, to: ServerId, install: InstallSnapshot) -> None:
        """Send the file behind *install* soon, and report how that went.

        One at a time to each server: on a slow link the core asks again before the first arrived.
        """
        if to in self._under_way:
            return
        try:
            self._to_send.send_nowait((to, install))
            self._under_way.add(to)
        except trio.WouldBlock:
            self._call(partial(self._core.report_snapshot, to, delivered=False))

    async def send_queued(self) -> None:
        """Send, one after the other, until cancelled."""
        while True:
            to, install = await self._sending.receive()
            snapshot = install.snapshot
            if not install.state_only:
                snapshot = self._chosen(to, snapshot)
            self._unfinished[to] = snapshot, trio.current_time() + UNFINISHED_SECONDS
            delivered = await self._send(to, replace(install, snapshot=snapshot))
            if delivered:
                del self._unfinished[to]
            else:
                if to in self._unfinished:  # else the file is bad or gone: never that one again
                    self._unfinished[to] = snapshot, trio.current_time() + UNFINISHED_SECONDS
                await trio.sleep(AGAIN_SECONDS)
            self._under_way.discard(to)
            core = self._core
            report = core.report_state if install.state_only else core.report_snapshot
            self._call(partial(report, to, delivered=delivered))

    def _chosen(self, to: ServerId, newest: SnapshotMeta) -> SnapshotMeta:
        """Return the snapshot that *to* has a part of, if the log still reaches back to it.

        Else a busy cluster, which takes snapshots faster than a bad link carries one, would begin
        again and again.
        """
        older, _ = self._unfinished.get(to, (newest, 0.0))
        usable = older.index < newest.index and self._core.log.term(older.index) == older.term
        return older if usable else newest

    def held(self) -> list[SnapshotMeta]:
        """The snapshots that are being sent, or that a server has a part of."""
        now = trio.current_time()
        return [
            snapshot
            for to, (snapshot, until) in self._unfinished.items()
            if to in self._under_way or now < until
        ]

    async def _send(self, to: ServerId, install: InstallSnapshot) -> bool:
        """Send the file behind *install*, or what is missing of it there; say if it arrived."""
        rate, name = self._core.config.snapshot_bytes_per_second, snapshot_name(install.snapshot)
        try:
            file = await self._offload(self._snapshots.open, name)
            header = replace(file.header(install.term), state_only=install.state_only)
            await self._transport.send_snapshot(to, header, partial(self._paced, file, rate))
        except (SnapshotDamaged, OSError) as exc:
            # A second look: the error may have passed, or a file that is sealed with another key
            # may have taken its place.
            if is_damage(exc) and not await self._offload(self._snapshots.is_good, name):
                logger.error("snapshot damaged index=%d error=%s", install.snapshot.index, exc)
                self._unfinished.pop(to, None)
                self._applier.replace_snapshot()
                return False
            logger.warning("snapshot not sent follower=%d error=%s", to, exc)
            if isinstance(exc, FileNotFoundError):  # a change of the key removes older ones
                self._unfinished.pop(to, None)
                if install.snapshot.index == self._applier.snapshot_index:
                    self._applier.replace_snapshot()
            return False
        return True

    async def _paced(
        self, file: SnapshotFile, bytes_per_second: int, first: int
    ) -> AsyncGenerator[bytes]:
        """Give the chunks from *first* on one by one, no faster than so many bytes a second."""
        began, given = trio.current_time(), 0
        for position in range(first, file.chunk_count):
            chunk = await self._offload(file.chunk, position)
            await trio.sleep_until(began + given / bytes_per_second)
            given += len(chunk)
            yield chunk


# A snapshot that comes in from a leader, a chunk at a time, over links that break.
#
# What has arrived stays when the stream ends early, also over a restart of this server; the next
# try goes on behind it if it brings the same state. Nothing is installed before all of it is there
# and is what was announced.


#: Seconds without a single chunk after which a try is given up.
RECEIVE_STALL: Final = 60.0


class SnapshotRefused(OSError):
    """This server does not want the snapshot, or not now."""


class Incoming:
    """Receives snapshots for one server.

    Args:
        core: read here, and told through *call*.
        call: has a function called by the job that owns the core, soon.
    """

    def __init__(
        self,
        core: Raft,
        snapshots: SnapshotStore,
        applier: Applier,
        call: Callable[[Callable[[], None]], None],
        offload: Offload,
    ) -> None:
        self._core = core
        self._snapshots = snapshots
        self._applier = applier
        self._call = call
        self._offload = offload
        self._no_room_for = 0  # the index of a snapshot that the disk had no room for
        self._one = trio.Lock()
        self._scope = trio.CancelScope()

    @property
    def lacks_room(self) -> bool:
        """Whether a snapshot that is needed still did not fit on the disk."""
        return self._no_room_for > self._core.log.committed

    @property
    def receiving(self) -> bool:
        return self._one.locked()

    async def receive(self, sender: ServerId, header: SnapshotHeader, chunks: ChunksFrom) -> None:
        """Take in a snapshot that the leader *sender* sends; it is on disk when this returns.

        A leader sends one at a time, so whatever was coming in before is a stream that died, or a
        leader that did: this one takes its place.

        Raises:
            SnapshotRefused: it is old, or this try was given up.
            SnapshotDamaged: what came is not what *header* says.
            DiskFull: there is no room for it.
        """
        core, snapshot = self._core, header.snapshot
        if not is_well_formed(InstallSnapshot(header.term, snapshot)):
            raise SnapshotDamaged("its header makes no sense")
        wanted = core.diverged > 0 if header.state_only else snapshot.index > core.log.committed
        if header.term < core.term or not wanted:
            raise SnapshotRefused(errno.ESTALE, "the snapshot is older than what is here")
        self._scope.cancel()
        async with self._one:
            with trio.CancelScope() as self._scope:
                try:
                    await self._take_in(sender, header, chunks)
                except DiskFull:
                    self._no_room_for = snapshot.index
                    raise
                return
        raise SnapshotRefused(errno.EBUSY, "another try has taken the place of this one")

    async def _take_in(self, sender: ServerId, header: SnapshotHeader, chunks: ChunksFrom) -> None:
        writer = await self._offload(self._snapshots.receive, header)
        if writer.chunk_count:
            logger.info(
                "snapshot resumed index=%d chunks=%d", header.snapshot.index, writer.chunk_count
            )
        try:
            async with aclosing(chunks(writer.chunk_count)) as coming:
                while (chunk := await _next(coming)) is not None:
                    await self._offload(writer.add_untrusted, chunk)
            await self._offload(writer.finish)
        finally:
            self._snapshots.end_receiving(writer)
        if header.state_only:
            if not await self._applier.replace_state(header.snapshot):
                raise SnapshotRefused(errno.ESTALE, "the log here begins behind the state")
            self._call(self._core.state_replaced)
        elif not await self._install(sender, header):
            name = snapshot_name(header.snapshot)
            await self._offload(self._snapshots.directory.remove, name)
            raise SnapshotRefused(errno.ESTALE, "the log does not need the snapshot")

    async def _install(self, sender: ServerId, header: SnapshotHeader) -> bool:
        """Show the core a snapshot whose file is here; say if it took it."""
        core, done, taken = self._core, trio.Event(), False

        def install() -> None:
            nonlocal taken
            core.step(sender, InstallSnapshot(header.term, header.snapshot))
            taken = core.log.snapshot == header.snapshot
            done.set()

        self._call(install)
        await done.wait()
        return taken


async def _next(chunks: AsyncGenerator[bytes]) -> bytes | None:
    with trio.move_on_after(RECEIVE_STALL):
        return await anext(chunks, None)
    raise SnapshotRefused(errno.ETIMEDOUT, f"no chunk came for {RECEIVE_STALL:g} s")
