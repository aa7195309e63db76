"""A snapshot of Raft on a stream of its own, which may begin where an earlier one broke.

    leader                                     follower
    RaftHello(snapshot, resumes)       ->
    SnapshotHeader                     ->
                                       <-      SnapshotHeld(chunks), if the leader resumes
    FROM position                      ->
    CHUNK, CHUNK, ..., END             ->
                                       <-      SnapshotReceipt, also at once if it is not wanted

A release that knows nothing of resuming is understood: a follower that says no SnapshotHeld gets
all chunks, and a leader that names no position sends them all.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Final

import trio

from raft.machine import ChunksFrom
from raft.messages import ServerId
from raft.replica import Replica
from raft.snapshots import SnapshotDamaged, SnapshotHeader
from swarmlet.cluster.session import RaftHello, SnapshotHeld, SnapshotReceipt
from swarmlet.transport import EndOfStream, FrameStream
from swarmlet.util.codec import BadMessage

#: First byte of a frame.
CHUNK, END, FROM = b"c", b"e", b"f"
POSITION_BYTES: Final = 4
#: Seconds without SnapshotHeld after which a follower counts as an older release.
HELD_PATIENCE: Final = 5.0


async def send_snapshot(stream: FrameStream, header: SnapshotHeader, chunks: ChunksFrom) -> None:
    """Send what the other end does not have yet; return when it has all of it on disk.

    Raises:
        OSError: it did not arrive, or is not wanted.
    """
    try:
        await stream.send(header)
        answer: object = None
        with trio.move_on_after(HELD_PATIENCE):
            answer = await stream.receive()
        if answer is None or isinstance(answer, SnapshotHeld):
            held = answer.chunks if answer is not None else 0
            if held:
                await stream.send_bodies([FROM + held.to_bytes(POSITION_BYTES, "big")])
            async with aclosing(chunks(held)) as coming:
                async for chunk in coming:
                    await stream.send_bodies([CHUNK + chunk])
            await stream.send_bodies([END])
            answer = await stream.receive()
            if isinstance(answer, SnapshotHeld):  # it came late
                answer = await stream.receive()
    except (EndOfStream, BadMessage) as exc:
        raise OSError(f"the snapshot did not arrive: {exc}") from exc
    if not isinstance(answer, SnapshotReceipt) or answer.error:
        reason = answer.error if isinstance(answer, SnapshotReceipt) else "nonsense"
        raise OSError(f"the snapshot was refused: {reason}")


async def receive_snapshot(
    stream: FrameStream, hello: RaftHello, sender: ServerId, replica: Replica
) -> None:
    """Take in the snapshot that *stream* brings, and say how that went."""
    header = await stream.receive()
    if not isinstance(header, SnapshotHeader):
        raise BadMessage("a snapshot begins with its header")

    async def chunks(held: int) -> AsyncGenerator[bytes]:
        if hello.resumes:
            await stream.send(SnapshotHeld(held))
        position = 0
        while (body := await stream.receive_body())[:1] != END:
            if body[:1] == FROM:
                position = int.from_bytes(body[1:], "big")
                if position > held:
                    raise BadMessage(f"chunks from {position} on, and {held} are here")
                continue
            if position >= held:
                yield body[1:]
            position += 1

    error = ""
    try:
        await replica.receive_snapshot(sender, header, chunks)
    except (OSError, SnapshotDamaged) as exc:
        error = str(exc) or type(exc).__name__
    await stream.send(SnapshotReceipt(error))
