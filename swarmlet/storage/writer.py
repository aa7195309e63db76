"""The writer of a volume: it sends writes to the replicas, and decides when a flush is done.

Pure. Each write raises the writer's *position*. A flush is done when every copy that counts has
confirmed the position at which it was asked for.
"""

from __future__ import annotations

from collections import deque

from swarmlet.storage import protocol
from swarmlet.storage.control import SECTOR_BYTES, CatchUp, Proposal, Record
from swarmlet.storage.copy import Copy
from swarmlet.storage.protocol import (
    TICK_SECONDS,
    Clear,
    Data,
    Network,
    Welcome,
    pack_regions,
    unpack_regions,
)
from swarmlet.util.codec import BadMessage, pack, unpack_untrusted
from swarmlet.util.records import dataclass

#: A replica is asked for a sign of life after one second, and given up after four.
PING_TICKS, SILENT_TICKS_MAX = 4, 16
#: Flushes wait this long for an in-sync copy that is being compared. Then it catches up outside.
BEHIND_TICKS_MAX = 40
#: How many blocks one step of a comparison reads, and how many steps may be unanswered. Together
#: they bound how long live I/O waits behind it.
STEP_BLOCKS, STEPS_MAX = 16, 2
#: A scrub runs at this share of the rate of a catch-up.
SCRUB_SHARE = 0.25


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """See control.Desired."""

    catch_up_rate: int
    scrub_interval: float
    quiet_time: float
    down: frozenset[str] = frozenset()


@dataclass(slots=True)
class Comparison:
    """A pass over some regions of one replica: a catch-up, or a scrub if it is equal already."""

    regions: deque[int]
    block: int = 0  # the next one in the first region
    unanswered: int = 0
    budget: float = 0  # the bytes that it may read before the next tick
    bytes_sent: int = 0


@dataclass(slots=True)
class Session:
    comparison: Comparison | None
    #: The position at which the replica became equal, and since which it counts; 0 before.
    equal_at: int = 0
    asked: int = 0  # the position of the last flush that was sent
    confirmed: int = 0


@dataclass(slots=True)
class Remote:
    """What the writer knows of another copy."""

    is_dialled: bool = False
    session: Session | None = None
    silent_ticks: int = 0
    behind_ticks: int = 0
    #: The writer wants it out of the in-sync set, until it has confirmed that it is equal.
    is_given_up: bool = False


class Writer:
    """All methods raise OSError if the disk fails."""

    def __init__(
        self, me: str, record: Record, settings: Settings, copy: Copy, network: Network
    ) -> None:
        self._me, self._copy, self._network = me, copy, network
        self._remotes: dict[str, Remote] = {}
        self._position = 1
        self._ticks = 0
        #: The regions written since marks were last cleared, and the tick at which that was.
        self._busy: set[int] = set()
        self._cleared_at = 0
        self._clearing = 0  # the position whose confirmation lets marks be cleared
        self._is_scrubbing = self._has_bad_sector = False
        self._damaged: set[int] = set()
        self.repaired_blocks = 0
        self.growth_error = ""
        self.update(record, settings)

    # The volume, as the FUSE server sees it.

    @property
    def size(self) -> int:
        return self._copy.size

    def read(self, offset: int, length: int) -> bytes:
        try:
            return self._copy.read(offset, length)
        except OSError:
            self._has_bad_sector = True  # a scrub fetches it from another copy
            raise

    def write(self, offset: int, data: Data) -> None:
        self._copy.write(offset, data)
        self._replicate(protocol.WRITE, offset, len(data), data)

    def trim(self, offset: int, length: int) -> None:
        self._copy.trim(offset, length)
        self._replicate(protocol.TRIM, offset, length, b"")

    def _replicate(self, kind: int, offset: int, length: int, data: Data) -> None:
        self._position += 1
        each = self._copy.region_bytes
        self._busy.add(offset // each)
        if offset % each + length > each:
            self._busy.update(range(offset // each, (offset + length - 1) // each + 1))
        for node, remote in self._remotes.items():
            if remote.session:
                self._network.send(node, kind, offset, length, data)

    def flush(self) -> int:
        """Start a flush, and return the position to ask is_flushed() about."""
        position = self._position
        for node, remote in self._remotes.items():
            session = remote.session
            if session and session.equal_at and session.asked < position:
                session.asked = position
                self._network.send(node, protocol.FLUSH, position)
        self._copy.flush()  # while the replicas flush
        return position

    def is_flushed(self, position: int) -> bool:
        for node, remote in self._remotes.items():
            session = remote.session
            if (not session or session.confirmed < position) and self._counts(node, remote):
                return False
        return True

    def _counts(self, node: str, remote: Remote) -> bool:
        """Whether flushes wait for it: Raft lists it, or may come to."""
        if remote.session and remote.session.equal_at:
            return True
        if remote.is_given_up and self._record.manual_failover:
            return False
        return node in self._record.in_sync or node in self._proposed()

    # The in-sync set.

    def _proposed(self) -> tuple[str, ...]:
        """Return the nodes in proposals that Raft may have committed, or may still commit."""
        header, record = self._copy.header, self._record
        return header.proposed if header.proposed_at >= (record.epoch, record.revision) else ()

    def proposal(self) -> Proposal | None:
        """Return the change that the writer needs. It is stored before anyone can learn of it."""
        record, wanted = self._record, {self._me}
        version = (record.epoch, record.revision)
        if self._copy.header.proposed_at > version:
            return None  # the record is out of date
        for node, remote in self._remotes.items():
            has_joined = remote.session and remote.session.confirmed and node in record.nodes
            if has_joined or (node in record.in_sync and not remote.is_given_up):
                wanted.add(node)
        if not wanted <= {*record.in_sync}:
            proposed = sorted({*wanted, *record.in_sync, *self._proposed()})
            self._copy.store(proposed=tuple(proposed), proposed_at=version)
        # A proposal that changes nothing still raises the revision, and so voids earlier ones.
        must_void = any(self._remotes[n].is_given_up for n in {*self._proposed()} - wanted)
        if wanted == {*record.in_sync} and not must_void:
            return None
        return Proposal(epoch=record.epoch, revision=record.revision, in_sync=tuple(sorted(wanted)))

    def update(self, record: Record, settings: Settings) -> None:
        """Take a record of the same epoch."""
        self._record, self._settings = record, settings
        self._grow()
        nodes = {*record.nodes, *record.in_sync, *self._proposed()} - {self._me}
        for node in sorted(self._remotes.keys() - nodes):
            self.hang_up(node)
            del self._remotes[node]
        for node in sorted(nodes - self._remotes.keys()):
            self._remotes[node] = Remote()
            self._dial(node)
        for node, remote in self._remotes.items():
            remote.is_given_up |= node in settings.down and not remote.session

    def _grow(self) -> None:
        size = self._record.size - self._record.size % min(SECTOR_BYTES, self._copy.block_bytes)
        self.growth_error = ""
        if size > self._copy.size:
            try:
                self._copy.reserve(size)
            except OSError as exc:
                self.growth_error = f"the volume cannot grow: {exc.strerror}"
            else:
                self._grow_to(size)

    def _grow_to(self, size: int) -> None:
        self._copy.grow(size)
        self._position += 1
        for node, remote in self._remotes.items():
            if remote.session:
                self._network.send(node, protocol.GROW, size)

    # Sessions.

    def _dial(self, node: str) -> None:
        self._remotes[node].is_dialled = True
        self._network.dial(node, self._record.epoch, self._copy.size)

    def hang_up(self, node: str) -> None:
        self._network.close(node)
        remote = self._remotes[node]
        remote.is_dialled, remote.session = False, None
        if self._is_scrubbing and not self._comparisons(of_scrub=True):
            self._is_scrubbing = False  # it stays due

    def close(self) -> None:
        for node in self._remotes:
            self.hang_up(node)

    def receive(self, node: str, kind: int, a: int, b: int, payload: Data) -> None:
        """Raises BadMessage."""
        remote = self._remotes[node]
        session = remote.session
        comparison = session.comparison if session else None
        match kind:
            case protocol.FLUSHED if session and session.confirmed <= a <= session.asked and a:
                if not session.confirmed:
                    self._copy.flush()
                    self._copy.track(node)
                    remote.is_given_up = False
                session.confirmed = a
                if self._clearing:
                    self._clear_marks()
            case protocol.ALIVE if session:
                pass
            case protocol.WELCOME if not session:
                self._begin(node, remote, unpack_untrusted(Welcome, bytes(payload)))
            case protocol.REFUSED if not session:
                self._copy.fence(a)
                remote.is_given_up |= bool(b)
                self.hang_up(node)
                return
            case protocol.DIFFERENT | protocol.FETCHED if (
                session and comparison and comparison.unanswered
            ):
                blocks = [a] if kind == protocol.FETCHED else [a + n for n in payload]
                if len(blocks) > self._copy.region_blocks or max([a, *blocks]) >= self._copy.blocks:
                    raise BadMessage("it speaks of blocks that were not compared")
                comparison.unanswered -= 1
                for block in blocks:
                    self._mend(node, session, block, payload if kind == protocol.FETCHED else None)
                self._compare(node, session)
            case _:
                raise BadMessage(f"message {kind} was not expected")
        remote.silent_ticks = 0

    def _begin(self, node: str, remote: Remote, welcome: Welcome) -> None:
        copy = self._copy
        if welcome.size > copy.size:  # an earlier writer's growth reached it, but not this copy
            if welcome.size > self._record.size:
                raise BadMessage("its copy is larger than the volume")
            self._grow_to(welcome.size)
        regions = self._regions_to_compare(node, welcome)
        if self._record.formatted and not welcome.is_complete:
            remote.is_given_up = True  # it has lost its files, and must not be promoted
        remote.session = Session(Comparison(deque(regions), budget=self._budget(is_scrub=False)))
        self._network.send(node, protocol.GROW, copy.size)  # it may have grown since HELLO
        self._compare(node, remote.session)

    def _regions_to_compare(self, node: str, welcome: Welcome) -> list[int]:
        copy = self._copy
        if not (welcome.tracks_writer and node in copy.header.tracked):
            return list(range(copy.regions))
        marked = unpack_regions(welcome.marks) | copy.marks.keys()
        return sorted(region for region in marked if region < copy.regions)

    # Comparisons.

    def _comparisons(self, *, of_scrub: bool) -> dict[str, Comparison]:
        return {
            node: session.comparison
            for node, remote in self._remotes.items()
            if (session := remote.session) and session.comparison
            if bool(session.equal_at) == of_scrub
        }

    def _budget(self, *, is_scrub: bool) -> float:
        return self._settings.catch_up_rate * TICK_SECONDS * (SCRUB_SHARE if is_scrub else 1)

    def _compare(self, node: str, session: Session) -> None:
        copy, comparison = self._copy, session.comparison
        assert comparison
        # No limit holds for a copy that flushes are waiting for.
        is_urgent = not session.equal_at and self._counts(node, self._remotes[node])
        while comparison.regions and comparison.unanswered < STEPS_MAX:
            if comparison.budget <= 0 and not is_urgent:
                return
            start = comparison.regions[0] * copy.region_blocks
            first, end = start + comparison.block, min(start + copy.region_blocks, copy.blocks)
            digests, reads = copy.digests(first, end - first, STEP_BLOCKS)
            payload = b"".join(digests).rstrip(b"\0")
            self._network.send(node, protocol.COMPARE, first, len(digests), payload)
            comparison.unanswered += 1
            comparison.budget -= 0 if is_urgent else reads * copy.block_bytes
            comparison.block += len(digests)
            if first + len(digests) == end:
                comparison.regions.popleft()
                comparison.block = 0
        if comparison.regions or comparison.unanswered:
            return
        session.comparison = None
        if not session.equal_at:
            session.equal_at = session.asked = self._position
            self._network.send(node, protocol.EQUAL, self._position)

    def _mend(self, node: str, session: Session, block: int, fetched: Data | None) -> None:
        """Make a block equal that differs at *node*. *fetched* is its data there, if we asked."""
        copy, comparison = self._copy, session.comparison
        assert comparison
        offset = block * copy.block_bytes
        data = copy.block(block)
        if data is None and fetched is None:
            comparison.unanswered += 1
            self._network.send(node, protocol.FETCH, block)
        elif data is None and fetched and copy.is_original(block, fetched):
            self._repair(block, bytes(fetched))
        elif session.equal_at and data is None:
            self._damaged.add(block)
        elif session.equal_at and data:
            if data != fetched:  # else another replica has just repaired ours
                self._repair(block, data)
        else:
            if data is None:  # one bad block must not keep the rest from being copied
                self._damaged.add(block)
                data = copy.unchecked_block(block) or bytes(copy.block_length(block))
            if copy.is_zeros(data):
                self._network.send(node, protocol.TRIM, offset, len(data))
            else:
                self._network.send(node, protocol.WRITE, offset, len(data), data)
                comparison.bytes_sent += len(data)

    def _repair(self, block: int, data: bytes) -> None:
        self.write(block * self._copy.block_bytes, data)
        self._damaged.discard(block)
        self.repaired_blocks += 1

    @property
    def damaged_blocks(self) -> int:
        return len(self._damaged)

    def catching_up(self) -> tuple[CatchUp, ...]:
        copy = self._copy
        return tuple(
            CatchUp(
                node=node,
                bytes_left=min(
                    copy.size, len(it.regions) * copy.region_bytes - it.block * copy.block_bytes
                ),
                bytes_sent=it.bytes_sent,
            )
            for node, it in self._comparisons(of_scrub=False).items()
        )

    # Time.

    def tick(self, now: float) -> None:
        """*now* is the time of day, which only says when a scrub is due."""
        self._ticks += 1
        self._grow()
        self._scrub(now)
        for node, remote in self._remotes.items():
            self._watch(node, remote)
            if (session := remote.session) and (comparison := session.comparison):
                budget = self._budget(is_scrub=bool(session.equal_at))
                comparison.budget = min(comparison.budget, 0) + budget
                self._compare(node, session)
        is_due = (self._ticks - self._cleared_at) * TICK_SECONDS >= self._settings.quiet_time
        if is_due and not self._clearing and self._have_all_confirmed(1):
            self._clearing = self.flush()
            self._clear_marks()

    def _watch(self, node: str, remote: Remote) -> None:
        session = remote.session
        remote.silent_ticks += 1
        remote.behind_ticks = 0 if session and session.confirmed else remote.behind_ticks + 1
        if remote.behind_ticks > BEHIND_TICKS_MAX or (node in self._settings.down and not session):
            remote.is_given_up = True
        if remote.silent_ticks % SILENT_TICKS_MAX == 0:
            remote.is_given_up = True
            self.hang_up(node)
        elif session and remote.silent_ticks % PING_TICKS == 0:
            self._network.send(node, protocol.PING)
        elif not remote.is_dialled and (not remote.is_given_up or self._ticks % PING_TICKS == 0):
            self._dial(node)

    def _have_all_confirmed(self, position: int) -> bool:
        """Copies outside the in-sync set too: the marks are what lets them catch up quickly."""
        return all(it.session and it.session.confirmed >= position for it in self._remotes.values())

    def _clear_marks(self) -> None:
        if not self._have_all_confirmed(self._clearing):
            return
        clear = pack(Clear((self._me, *self._remotes), pack_regions(self._busy)))
        for node in self._remotes:
            self._network.send(node, protocol.CLEAR, 0, 0, clear)
        self._copy.clear(self._remotes, self._busy)
        self._busy, self._cleared_at, self._clearing = set(), self._ticks, 0

    def _scrub(self, now: float) -> None:
        copy = self._copy
        if not copy.header.scrubbed_at or (
            self._is_scrubbing and not self._comparisons(of_scrub=True)
        ):
            self._is_scrubbing = False
            copy.store(scrubbed_at=now)
        if self._is_scrubbing or self._comparisons(of_scrub=False):
            return
        is_due = abs(now - copy.header.scrubbed_at) >= self._settings.scrub_interval
        if not (is_due or self._has_bad_sector):
            return
        for remote in self._remotes.values():
            if remote.session and remote.session.confirmed:
                remote.session.comparison = Comparison(deque(range(copy.regions)))
                self._is_scrubbing, self._has_bad_sector = True, False
                self._damaged.clear()
