"""Detects two hosts that run from copies of one disk, and makes one of them withdraw.

Both would be the same node: they would run each of its tasks, and take its session and its place in
Raft from each other. Gossip notices that, and a host that has lost its address asks who has it now.
Nothing is decided on such a hint, only when the two have proved their identity to each other:

    both              CloneNotice
    the lower life    CloneVerdict

One side decides for both, and only once. Two meetings at a time could else send both away.
"""

from __future__ import annotations

import logging
import math
import secrets
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from pathlib import Path

import trio

from swarmlet.cluster.session import CloneNotice, CloneVerdict
from swarmlet.daemon.config import COPY_NOTE
from swarmlet.engine.host import BOOT_SECONDS
from swarmlet.files.durable import write_atomically
from swarmlet.model import NodeId
from swarmlet.network.interfaces import is_lost
from swarmlet.swim.messages import Address
from swarmlet.transport import EndOfStream, FrameStream
from swarmlet.util.codec import BadMessage
from swarmlet.util.waiting import Notifier

logger = logging.getLogger(__name__)

#: Seconds between two tries to meet: while the host's network may still be coming up, and later.
PAUSE_AT_FIRST, PAUSE_LATER = 2.0, 30.0
#: Seconds for one meeting.
MEETING_SECONDS = 20.0


def stays(own: CloneNotice, other: CloneNotice) -> bool:
    """Whether *own* goes on as the node.

    The one that has run longer has the newer data. Of two that were switched on together, the one
    at the node's old address is the original, with the devices that its tasks need. If each has
    the address that it remembers, one has replaced the other, and has heard more since.

    If one of them was restored or recovered, the other nodes follow only one history: the copy
    that has none of them stays out.
    """
    if own.epoch != other.epoch and own.has_peers != other.has_peers:
        return own.has_peers
    if max(own.age, other.age) >= BOOT_SECONDS:
        return own.age >= other.age
    return (other.has_moved, own.index, own.age) >= (own.has_moved, other.index, other.age)


class CloneDetector:
    """For one life of *node*, whose disk remembers *address*, and an assignment of *index*.

    Args:
        epoch: That of the swarm; 0 if it has no other node. Copies of a swarm of one do each
            other no harm.
        has_peers: Whether this node has a session with another one.
        suspects: Where gossip has seen this node's identity, if it runs twice.
        suspected: Rings when that is news.
        withdraw: Is told, once, the address of the host that goes on as this node.
        remain: Is called when this host goes on as the node, and a copy withdraws.
    """

    def __init__(
        self,
        node: NodeId,
        address: Address,
        index: int,
        *,
        epoch: Callable[[], int],
        suspects: Callable[[], Iterable[Address]],
        suspected: Notifier,
        dial: Callable[[Address], Awaitable[FrameStream]],
        withdraw: Callable[[str], None],
        remain: Callable[[], None],
        has_peers: Callable[[], bool] = bool,
    ) -> None:
        self._node = node
        self._former, self._index = address, index
        self._epoch = epoch
        self._has_peers = has_peers
        self._suspects = suspects
        self._suspected = suspected
        self._dial = dial
        self._withdraw = withdraw
        self._remain = remain
        self._life = secrets.randbits(63)
        self._since = self._moved_at = trio.current_time()
        self._verdicts: dict[int, bool] = {}  # whether this one stays, by the life of the other
        self.has_lost = False

    async def run(self) -> None:
        while True:
            since = self._suspected.rung
            await self.look()
            pause = PAUSE_AT_FIRST if self._age < BOOT_SECONDS else PAUSE_LATER
            with trio.move_on_after(pause if self._places() else math.inf):
                await self._suspected.wait_beyond(since)

    def moved(self) -> None:
        """This host has another address. A copy may get its first one long after its start."""
        self._moved_at = trio.current_time()
        self._suspected.ring()

    async def look(self) -> None:
        """Meet whoever there is a hint of."""
        async with trio.open_nursery() as nursery:
            for place in self._places():
                nursery.start_soon(self._visit, place)

    @property
    def _age(self) -> float:
        return trio.current_time() - self._since

    def _places(self) -> set[Address]:
        places = set(self._suspects())
        if trio.current_time() < self._moved_at + BOOT_SECONDS and is_lost(self._former[0]):
            places.add(self._former)
        return places if places and self._epoch() else set()

    async def serve(self, stream: FrameStream, other: CloneNotice) -> None:
        if stream.peer.node != self._node:
            raise BadMessage("only a copy of this node may claim to be one")
        with trio.move_on_after(MEETING_SECONDS), suppress(EndOfStream):
            await self._meet(stream, other)

    async def _visit(self, place: Address) -> None:
        try:
            with trio.move_on_after(MEETING_SECONDS):
                async with await self._dial(place) as stream:
                    await self._meet(stream, None)
        except (OSError, EndOfStream, BadMessage) as exc:  # nobody, another, or 0.2.0
            logger.debug("no copy of this node met address=%s reason=%s", place[0], exc)

    async def _meet(self, stream: FrameStream, other: CloneNotice | None) -> None:
        if self.has_lost:
            return
        own = CloneNotice(
            life=self._life,
            epoch=self._epoch(),
            age=self._age,
            has_moved=is_lost(self._former[0]),
            index=self._index,
            has_peers=self._has_peers(),
        )
        await stream.send(own)
        said = other or await stream.receive()
        if not isinstance(said, CloneNotice):
            raise BadMessage(f"{type(said).__name__} in place of a CloneNotice")
        if said.life == own.life or not own.epoch or not said.epoch:
            return
        if own.life < said.life:
            goes_on = self._verdicts.setdefault(said.life, stays(own, said))
            await stream.send(CloneVerdict(you_stay=not goes_on))
        elif isinstance(verdict := await stream.receive(), CloneVerdict):
            goes_on = verdict.you_stay
        else:
            raise BadMessage(f"{type(verdict).__name__} in place of a verdict")
        if goes_on:
            logger.warning("a copy of this node withdraws address=%s", stream.peer.address[0])
            self._remain()
        elif not self.has_lost:
            self.has_lost = True
            self._withdraw(stream.peer.address[0])


def leave_note(state_dir: Path, original: str) -> None:
    """Stay away after a reboot too, which the original may need longer for."""
    try:
        write_atomically(state_dir / COPY_NOTE, f"{original}\n".encode())
    except OSError as exc:  # a full disk: the two meet again
        logger.warning("note of a copy not stored reason=%s", exc)


def read_note(state_dir: Path) -> str | None:
    """Return where the original was if this host has withdrawn. Raises OSError."""
    with suppress(FileNotFoundError):
        return (state_dir / COPY_NOTE).read_text(errors="replace").strip()
    return None


def advice_for_copy(state_dir: Path, original: str) -> str:
    return (
        f"this host and {original} run from copies of one disk, and that one remains the node. "
        "To make this one a node of its own, run `swarmlet leave` here and join again. To let it "
        f"replace the other, switch that off, remove {state_dir / COPY_NOTE} and restart the daemon"
    )
