"""The writer of a volume: it sends writes to the replicas, and decides when a flush is done.

Pure. Each write raises the writer's *position*. A flush is done when every copy that counts has
confirmed the position at which it was asked for.
"""

from __future__ import annotations

import errno
from collections import deque
from dataclasses import field, replace
from typing import NamedTuple

from swarmlet.storage import protocol
from swarmlet.storage.control import SECTOR_BYTES, CatchUp, Proposal, Record
from swarmlet.storage.copy import Copy, DamagedBlock
from swarmlet.storage.generations import NO_GENERATION, Generation
from swarmlet.storage.protocol import (
    TICK_SECONDS,
    Begin,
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
#: How many regions a tick of a scrub without replicas looks at. Most may be holes.
SCRUB_REGIONS_MAX = 64
#: The generation rises at most every two seconds, since each copy then writes its header. It goes
#: to Raft at most every minute, and at once after a session has begun.
GENERATION_TICKS, RECORD_TICKS = 8, 240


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


class Fetch(NamedTuple):
    block: int
    is_compared: bool  # the comparison waits for it
    #: The replica had every acknowledged write by then, so its block needs no further proof.
    is_trusted: bool


@dataclass(slots=True)
class Session:
    comparison: Comparison | None
    version: int = 0
    #: It has all that was acknowledged before the writer started. Suspect blocks are no newer.
    has_earlier_writes: bool = False
    #: The position at which the replica became equal, and since which it counts; 0 before.
    equal_at: int = 0
    asked: int = 0  # the position of the last flush that was sent
    confirmed: int = 0
    fetches: deque[Fetch] = field(default_factory=deque)  # that are unanswered
    tried: set[int] = field(default_factory=set)  # damaged blocks that it was asked for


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
        self, me: str, record: Record, settings: Settings, copy: Copy, network: Network, branch: int
    ) -> None:
        self._me, self._copy, self._network, self._branch = me, copy, network, branch
        self._remotes: dict[str, Remote] = {}
        self._position = 1
        self._ticks = 0
        #: The regions written since marks were last cleared, and the tick at which that was.
        self._busy: set[int] = set()
        self._cleared_at = 0
        self._clearing = 0  # the position whose confirmation lets marks be cleared
        self._clearing_number = 0  # the generation's, at that position
        #: The position at which the generation was raised, and the tick from which it may be again.
        self._raised_at = self._raise_from = 0
        self._confirmed = copy.header.history.confirmed
        #: The generation that Raft should have, and the tick from which that may change.
        self._to_record: Generation | None = None
        self._record_from = 0
        self._has_new_session = True
        self._header_at_start = copy.header
        self._is_scrubbing = False
        self._scrub_at = 0  # the next block of a scrub without replicas
        self.growth_error = ""
        copy.store(is_inconsistent=False, missing=NO_GENERATION)  # it is the volume now
        self.update(record, settings)

    # The volume, as the FUSE server sees it.

    @property
    def size(self) -> int:
        return self._copy.size

    def read(self, offset: int, length: int) -> bytes:
        """Raises BlockingIOError while a damaged block is fetched from another copy."""
        try:
            return self._copy.read(offset, length)
        except DamagedBlock as damage:
            if self._fetch_damaged(damage.block):
                raise BlockingIOError(errno.EAGAIN, damage.strerror) from None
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
        if self._ticks >= self._raise_from:
            self._raise_generation()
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

    # Generations.

    def _raise_generation(self) -> None:
        """Unless nothing was written since the last time."""
        copy, record = self._copy, self._record
        is_possible = (copy.has_generations and record.formatted) or copy.header.history.branches
        if self._raised_at == self._position or not is_possible:
            return
        self._confirm_generation()
        copy.flush()
        history = replace(copy.header.history, confirmed=self._confirmed)
        copy.store(history=history.raised(record.epoch, self._branch))
        self._raised_at = self._position = self._position + 1
        self._raise_from = self._ticks + GENERATION_TICKS
        if self._has_new_session:
            self._has_new_session, self._record_from, self._to_record = False, 0, None
        for node, remote in self._remotes.items():
            if remote.session and remote.session.equal_at and remote.session.version:
                self._network.send(node, protocol.GENERATION, 0, 0, pack(copy.header.history))

    def _confirm_generation(self) -> None:
        latest = self._copy.header.history.latest
        if not (self._raised_at and self.is_flushed(self._raised_at)):
            return
        self._confirmed = latest
        if latest != self._to_record and self._ticks >= self._record_from:
            self._to_record, self._record_from = latest, self._ticks + RECORD_TICKS

    def _missing_from(self, welcome: Welcome) -> Generation | None:
        """Return a generation of the replica's that this copy once had, and has no more."""
        theirs, ours, record = welcome.history, self._copy.header.history, self._record
        if theirs is None or welcome.is_outdated:
            return None
        # This epoch's generations were stored here before they were sent.
        if theirs.latest[0] == record.epoch and (ours.lacks(theirs.latest) or not ours.branches):
            return theirs.latest
        is_given_up = theirs.confirmed[0] < record.forced_epoch
        return theirs.confirmed if ours.lacks(theirs.confirmed) and not is_given_up else None

    def _note_up_to_date(self) -> None:
        """To be called before a flush may return without a copy that has counted so far."""
        if not self._copy.has_generations:
            return
        before = self._copy.header.up_to_date
        nodes = (
            node
            for node, remote in sorted(self._remotes.items())
            if (remote.session and remote.session.confirmed)
            or (node in before and self._counts(node, remote))
        )
        self._copy.store(up_to_date=tuple(nodes))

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
        is_news = record.has_generations and self._to_record not in (None, record.generation)
        if wanted == {*record.in_sync} and not must_void and not is_news:
            return None
        return Proposal(
            epoch=record.epoch,
            revision=record.revision,
            in_sync=tuple(sorted(wanted)),
            generation=self._to_record if is_news else None,
        )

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
        self._note_up_to_date()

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
        self._note_up_to_date()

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
                is_first, session.confirmed = not session.confirmed, a
                if is_first:
                    self._copy.flush()
                    self._copy.track(node)
                    remote.is_given_up = False
                    self._note_up_to_date()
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
            case protocol.DIFFERENT if session and comparison and comparison.unanswered:
                blocks = [a + n for n in payload]
                if len(blocks) > self._copy.region_blocks or max([a, *blocks]) >= self._copy.blocks:
                    raise BadMessage("it speaks of blocks that were not compared")
                comparison.unanswered -= 1
                for block in blocks:
                    self._make_equal(node, session, block)
                self._compare(node, session)
            case protocol.FETCHED if session and session.fetches and session.fetches[0].block == a:
                self._take_fetched(node, session, session.fetches.popleft(), payload)
            case protocol.REPAIR if session and session.equal_at and a < self._copy.blocks:
                self._rewrite(a)
            case _:
                raise BadMessage(f"message {kind} was not expected")
        remote.silent_ticks = 0

    def _begin(self, node: str, remote: Remote, welcome: Welcome) -> None:
        copy = self._copy
        if missing := self._missing_from(welcome):
            copy.store(missing=missing)  # so the Member stops writing
            return
        if welcome.size > copy.size:  # an earlier writer's growth reached it, but not this copy
            if welcome.size > self._record.size:
                raise BadMessage("its copy is larger than the volume")
            self._grow_to(welcome.size)
        regions = self._regions_to_compare(node, welcome)
        is_listed = node in self._record.in_sync and not self._record.manual_failover
        self._confirm_generation()
        is_outdated = welcome.history is not None and welcome.history.lacks(self._confirmed)
        if is_outdated or (self._record.formatted and not welcome.is_complete):
            remote.is_given_up = True  # it lacks acknowledged writes, and must not be promoted
        is_intact = welcome.is_complete and self._marks_suffice(node, welcome)
        # An image from an earlier epoch may have writes that this writer has never had.
        theirs, ours = welcome.history, copy.header.history
        is_of_earlier_epoch = theirs is not None and theirs.latest[0] < ours.latest[0]
        if is_outdated or is_of_earlier_epoch or not is_intact:
            copy.store(up_to_date=tuple(one for one in copy.header.up_to_date if one != node))
        comparison = Comparison(deque(regions), budget=self._budget(is_scrub=False))
        has_earlier_writes = is_intact and self._has_earlier_writes(node, welcome)
        remote.session = Session(comparison, welcome.version, has_earlier_writes)
        self._raise_from, self._has_new_session = 0, True
        if welcome.version:
            begin = Begin(self._confirmed if is_listed else NO_GENERATION)
            self._network.send(node, protocol.BEGIN, protocol.VERSION, 0, pack(begin))
        self._network.send(node, protocol.GROW, copy.size)  # it may have grown since HELLO
        self._compare(node, remote.session)

    def _has_earlier_writes(self, node: str, welcome: Welcome) -> bool:
        header, theirs = self._header_at_start, welcome.history
        return (
            node in header.up_to_date
            and theirs is not None
            and not theirs.lacks(header.history.latest)
        )

    def _marks_suffice(self, node: str, welcome: Welcome) -> bool:
        header = self._copy.header
        is_tracked = welcome.tracks_writer and node in header.tracked
        return is_tracked and (
            welcome.history is None or header.history.marks_suffice(welcome.history)
        )

    def _regions_to_compare(self, node: str, welcome: Welcome) -> list[int]:
        copy = self._copy
        if not self._marks_suffice(node, welcome):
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
            session.tried.clear()
            self._network.send(node, protocol.EQUAL, self._position, 0, pack(copy.header.history))

    def _make_equal(self, node: str, session: Session, block: int) -> None:
        """The block differs at *node*. If ours may be the bad one, that one is looked at first."""
        copy = self._copy
        data = copy.block(block)
        if data is None or (session.has_earlier_writes and copy.is_suspect(block, data)):
            self._fetch(node, session, block, is_compared=True)
        else:
            self._send_block(node, session, block, data)

    def _send_block(self, node: str, session: Session, block: int, data: bytes | None) -> None:
        copy, comparison = self._copy, session.comparison
        assert comparison
        if session.equal_at:
            self._rewrite(block)
            return
        # One bad block must not keep the rest from being copied.
        offset, is_damaged = block * copy.block_bytes, data is None
        data = data or copy.unchecked_block(block) or bytes(copy.block_length(block))
        if copy.is_zeros(data):
            self._network.send(node, protocol.TRIM, offset, len(data))
        else:
            self._network.send(node, protocol.WRITE, offset, len(data), data)
            comparison.bytes_sent += len(data)
        if is_damaged and session.version:
            self._network.send(node, protocol.UNREADABLE, block, copy.damaged.get(block, 0))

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

    # Repairs.

    def _fetch(self, node: str, session: Session, block: int, *, is_compared: bool) -> None:
        is_trusted = bool(session.equal_at) or node in self._copy.header.up_to_date
        session.fetches.append(Fetch(block, is_compared, is_trusted))
        if is_compared and session.comparison:
            session.comparison.unanswered += 1
        self._network.send(node, protocol.FETCH, block)

    def _fetch_damaged(self, block: int) -> bool:
        """Ask each replica for a block once. Return whether an answer may still come."""
        is_awaited = False
        for node, remote in self._remotes.items():
            if not (session := remote.session):
                is_awaited |= node in self._record.in_sync and not remote.is_given_up
                continue
            if block not in session.tried:
                session.tried.add(block)
                self._fetch(node, session, block, is_compared=False)
            is_awaited |= any(one.block == block for one in session.fetches)
        return is_awaited

    def _fetch_some_damaged(self) -> None:
        """Writes and scrubs find damage too."""
        for remote in self._remotes.values():
            if (session := remote.session) and session.confirmed and not session.fetches:
                for block in sorted(self._copy.damaged.keys() - session.tried)[:STEP_BLOCKS]:
                    self._fetch_damaged(block)

    def _take_fetched(self, node: str, session: Session, fetch: Fetch, theirs: Data) -> None:
        copy, block = self._copy, fetch.block
        ours = copy.block(block)
        if len(theirs) != copy.block_length(block):
            is_better = False
        elif ours is None:
            is_better = fetch.is_trusted or copy.is_original(block, theirs)
        else:  # if it is not damaged, it differs by a write that was never acknowledged
            is_unchanged = session.has_earlier_writes and copy.matches_checksum(block, theirs)
            is_better = is_unchanged and copy.is_suspect(block, ours)
        if is_better:
            copy.repair(block, theirs)
            self._rewrite(block)
            for remote in self._remotes.values():
                if remote.session:
                    remote.session.tried.discard(block)
        if fetch.is_compared and session.comparison:
            if not is_better:
                self._send_block(node, session, block, ours)
            session.comparison.unanswered -= 1
            self._compare(node, session)

    def _rewrite(self, block: int) -> None:
        """Write a block to all replicas, if it is sound here."""
        if data := self._copy.block(block):
            self._replicate(protocol.WRITE, block * self._copy.block_bytes, len(data), data)

    # Time.

    def tick(self, now: float) -> None:
        """*now* is the time of day, which only says when a scrub is due."""
        self._ticks += 1
        self._grow()
        self._scrub(now)
        self._confirm_generation()
        self._fetch_some_damaged()
        for node, remote in self._remotes.items():
            self._watch(node, remote)
            if (session := remote.session) and (comparison := session.comparison):
                budget = self._budget(is_scrub=bool(session.equal_at))
                comparison.budget = min(comparison.budget, 0) + budget
                self._compare(node, session)
        self._note_up_to_date()
        is_due = (self._ticks - self._cleared_at) * TICK_SECONDS >= self._settings.quiet_time
        if is_due and not self._clearing and self._have_all_confirmed(1):
            self._raise_generation()
            self._clearing = self.flush()
            self._clearing_number = self._copy.header.history.latest[1]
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
            self._network.send(node, protocol.CLEAR, self._clearing_number, 0, clear)
        self._confirm_generation()
        history = replace(
            self._copy.header.history, confirmed=self._confirmed, cleared=self._clearing_number
        )
        self._copy.clear(self._remotes, self._busy, history)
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
        if abs(now - copy.header.scrubbed_at) < self._settings.scrub_interval:
            return
        for remote in self._remotes.values():
            if remote.session and remote.session.confirmed:
                remote.session.comparison = Comparison(deque(range(copy.regions)))
                self._is_scrubbing, self._scrub_at = True, 0
        # Replicas that are about to connect are waited for.
        if not self._is_scrubbing and all(it.is_given_up for it in self._remotes.values()):
            self._scrub_alone(now)

    def _scrub_alone(self, now: float) -> None:
        copy, budget = self._copy, STEP_BLOCKS
        for _ in range(SCRUB_REGIONS_MAX):
            count = min(copy.region_blocks, copy.blocks - self._scrub_at)
            digests, reads = copy.digests(self._scrub_at, count, budget)
            self._scrub_at += len(digests)
            budget -= reads
            if self._scrub_at == copy.blocks:
                self._scrub_at = 0
                copy.store(scrubbed_at=now)
                return
            if not budget:
                return
