"""The jobs of a running server: the core's loop, its clock, its disk, its snapshots.

One job owns the core. Whatever happens, a message, a call, a finished write, is put into its
inbox; a turn counts the ticks that have passed, takes all of it in, then does what Ready says.
Between turns it sleeps until something comes, or until the tick that acts. The other jobs write
(appending.py), apply (applying.py) and send snapshots. replica.py has what callers may ask for.
"""

from __future__ import annotations

import logging
import math
import random
from collections import deque
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

import trio

from raft import boot
from raft.appending import Appender, Work, work_of
from raft.applying import SNAPSHOT_ENTRIES, Applier
from raft.batching import Laggards, Outbox
from raft.config import LAN, Config
from raft.core import ProposalDropped, Raft
from raft.deadlines import Deadlines
from raft.disk import Directory, DurableDir
from raft.distances import Distances
from raft.fetching import Fetcher
from raft.kernelsync import KernelSync
from raft.loglines import tell
from raft.machine import ChunksFrom, Dropped, StateMachine, Transport
from raft.membership import Change
from raft.messages import (
    NOBODY,
    AppendEntries,
    Configuration,
    InstallSnapshot,
    Message,
    Ready,
    Role,
    ServerId,
    is_well_formed,
)
from raft.offload import Inline, Offload, Threads
from raft.proposals import Proposals, Waiter, pack_commands, resolve_all
from raft.readrequests import ReadRequests
from raft.reserve import Reserve
from raft.snapshots import SnapshotHeader
from raft.trace import ElectionStarted, Trace
from raft.transfers import SENDING_MAX, Incoming, Transfers
from raft.wal import SEGMENT_BYTES
from raft.walframes import Keys

logger = logging.getLogger(__name__)

#: Messages that wait for the core; more are dropped, as a network may.
INBOX_MAX: Final = 10_000
#: A leader whose disk has been busy with one write for so long hands over.
DISK_STALL: Final = 2.0
#: Followers whose leader's port refuses connections campaign one after another, and have so many
#: seconds each for the votes to come in; twice as many in each next round, for slow disks.
REFUSED_CAMPAIGN: Final = 0.1
#: The first of them waits so long, until the others know, too.
REFUSED_NOTICE: Final = 0.01
#: So often each of them campaigns before it waits for a timeout after all.
REFUSED_CAMPAIGNS_MAX: Final = 4
#: Appends that no caller waits for (batching.py) leave after so many seconds without a commit.
#: A write is late by twice that at most when the follower that was ahead stops.
HOLD: Final = 0.005
#: While commits go on, entries are held for so many times as long: each batch costs a sync.
HOLDS_MAX: Final = 4
#: Seconds that the end of a replica may take for its last write.
CLOSE_SECONDS: Final = 5.0
#: Entries that wait for a majority at a time. Commands that come meanwhile gather for the next one
#: and share its cost; two entries keep all servers busy.
ROUNDS_MAX: Final = 2
#: Part of a tick: a sleep until one is due may end a rounding error before it.
TICK_ROUNDING: Final = 1e-6


def ticks_of_pause(planned: int) -> int:
    """Return how many ticks to count for a server that slept longer than the *planned* ones.

    Half of them, but at least one: it was paused, or held up, and what it waits for may lie
    unread in a socket. Elections and the leader's checks must not come at once, but must come in
    the end, also on a host that is held up again and again.
    """
    return max(1, planned // 2)


@dataclass(frozen=True, slots=True, kw_only=True)
class Setup:
    """What a replica is made from; Replica has the meaning of each."""

    directory: Path
    keys: Keys
    machine: StateMachine
    transport: Transport
    rng: random.Random
    cluster: bytes
    config: Config = LAN
    disk: DurableDir | None = None
    segment_bytes: int = SEGMENT_BYTES
    snapshot_entries: int = SNAPSHOT_ENTRIES
    last_resorts: Callable[[], Collection[ServerId]] = tuple
    keeps_reserve: bool = False


class Driver:
    """What a Replica is inside: the jobs and what they share."""

    server: ServerId = NOBODY  # until run() has read the log
    _core: Raft
    _asking: ReadRequests
    _laggards: Laggards
    _appender: Appender
    _applier: Applier
    _transfers: Transfers
    _incoming: Incoming
    _fetcher: Fetcher

    def __init__(self, setup: Setup) -> None:
        self._setup = setup
        self._config = setup.config
        self._transport = setup.transport
        self._rng = setup.rng
        # The log is written by a thread of its own; snapshots must not get into its way.
        self._write_offload: Offload = Inline() if setup.disk else Threads(1)
        self._offload: Offload = Inline() if setup.disk else Threads(SENDING_MAX + 4)
        self._proposals = Proposals()
        self._deadlines = Deadlines()
        self._inbox: deque[tuple[ServerId, Message]] = deque()
        self._calls: deque[Callable[[], None]] = deque()
        self._ticked_at = 0.0
        self._sleep = trio.CancelScope()
        self._due = 0.0  # when the next turn must come
        self._turning = False
        self._jobs = trio.CancelScope()
        self._failure: Exception | None = None  # of a turn
        self._told: tuple[object, ...] = ()
        self._is_alone = False  # the only voter, and has not campaigned since that was seen
        self._planned = 1  # ticks that may pass before the next turn must come
        self._wake = trio.Event()
        self._changed = trio.Event()
        self._outbox = Outbox(setup.transport.send, setup.config.message_bytes_max)
        self._holds = trio.Event()
        self._orphaned = trio.Event()
        self._lost_leader = NOBODY
        self._distances = Distances()
        self._reserve: Reserve | None = None

    # Life.
    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Be a server until cancelled; started once it has recovered and takes messages.

        Raises:
            LogMissing, LogDamaged, WrongKey, DirectoryLocked: it cannot start.
            OSError: its disk failed. Check the disk before you run it again.
                (In a group, as Trio raises what ends a job.)
            Exception: whatever the state machine raises.
        """
        setup = self._setup
        disk = setup.disk
        if disk is None:
            disk = await self._offload(Directory, setup.directory)
        try:
            self._assemble(await self._offload(self._load, disk))
            try:
                await self._live(task_status)
            finally:
                self._jobs.cancel()
                self._proposals.give_up("the server stops")
                self._deadlines.end()
                with trio.move_on_after(CLOSE_SECONDS, shield=True):
                    await self._write_offload(self._appender.close)
                self._applier.snapshots.close()
        finally:
            disk.close()

    def _load(self, disk: DurableDir) -> boot.Booted:
        setup = self._setup
        booted = boot.load(disk, setup.keys, setup.cluster, segment_bytes=setup.segment_bytes)
        if setup.keeps_reserve:
            self._reserve = Reserve(setup.directory, setup.segment_bytes)
            booted.wal.take_reserved = self._reserve.spend_as
        return booted

    async def _live(self, task_status: trio.TaskStatus[None]) -> None:
        async with trio.open_nursery() as jobs:
            self._jobs = jobs.cancel_scope
            jobs.start_soon(self._appender.run)
            jobs.start_soon(self._appender.finish_synced)
            jobs.start_soon(self._appender.seal_when_idle)
            jobs.start_soon(self._appender.prepare_segments, self._offload)
            jobs.start_soon(self._applier.run)
            jobs.start_soon(self._applier.take_snapshots)
            if self._reserve is not None:
                jobs.start_soon(self._reserve.keep, self._applier, self._offload)
            jobs.start_soon(self._fetcher.run)
            jobs.start_soon(self._campaign_when_orphaned)
            jobs.start_soon(self._release_held)
            for _ in range(SENDING_MAX):
                jobs.start_soon(self._transfers.send_queued)
            jobs.start_soon(self._drive)
            jobs.start_soon(self._drive_when_called)
            task_status.started()
        assert self._failure is not None
        raise self._failure

    def _assemble(self, booted: boot.Booted) -> None:
        machine, snapshot = self._setup.machine, booted.snapshot
        self._election_told = -1  # the term of the last election that was logged
        self.server = booted.server
        applied = 0
        configuration = Configuration()
        if snapshot is not None:
            assert booted.state is not None
            applied, configuration = snapshot.index, snapshot.configuration
            machine.restore(applied, booted.state.state())
        number = self._rng.getrandbits(62)
        self._core = core = Raft(
            self._config,
            self.server,
            booted.storage,
            hard_state=booted.hard_state,
            configuration=configuration,
            applied=applied,
            rng=self._rng,
            trace=self._trace,
        )
        core.last_resorts = self._setup.last_resorts
        self._asking = ReadRequests(core, number)
        self._laggards = Laggards(core)
        self._appender = Appender(
            booted.wal,
            booted.storage,
            booted.hard_state,
            self._finished,
            self._write_offload,
            None if self._setup.disk else KernelSync.open(),
        )
        self._applier = Applier(
            machine,
            self._proposals,
            booted.snapshots,
            booted.storage,
            applied=applied,
            apply_change=core.apply_change,
            configuration=lambda: (core.configuration, core.configuration_index),
            applied_entries=lambda entries: self._call(partial(core.applied, entries)),
            restored=lambda stored: self._call(partial(core.stored, stored)),
            wal=booted.wal,
            compact=self._appender.compact,
            snapshot_entries=self._setup.snapshot_entries,
            held=lambda: self._transfers.held(),
            digest_taken=lambda *taken: self._call(partial(core.digest_taken, *taken)),
            offload=self._offload,
            snapshot_bytes=booted.state.state_bytes if booted.state is not None else 0,
        )
        self._transfers = Transfers(
            core, booted.snapshots, self._applier, self._transport, self._call, self._offload
        )
        self._incoming = Incoming(core, booted.snapshots, self._applier, self._call, self._offload)
        self._fetcher = Fetcher(
            core, booted.wal, booted.storage, self._applier, self._call, self._offload
        )
        log = core.log
        logger.info(
            "recovered server=%d term=%d snapshot=%d commit=%d last=%d",
            self.server,
            core.term,
            applied,
            log.committed,
            log.last_index,
        )

    def _trace(self, event: Trace) -> None:
        if isinstance(event, ElectionStarted):
            # Without a majority they repeat until it is back, in one term: log only the first.
            if event.term == self._election_told:
                return
            self._election_told = event.term
        tell(logger, self.server, event)

    # The core's loop.
    def _call(self, call: Callable[[], None]) -> None:
        """Have *call* made by the job that owns the core, soon."""
        self._calls.append(call)
        if not self._turning:  # a turn takes in what it has brought about
            self._wake.set()

    async def _drive(self) -> None:
        """Take the first turn, and those that time asks for."""
        self._ticked_at = trio.current_time()
        self._take_turn()
        while True:
            with trio.CancelScope(deadline=self._due) as self._sleep:
                await trio.sleep_forever()
            self._deadlines.wake_late(trio.current_time())
            self._asking.hurry(trio.current_time())
            self._take_turn()

    async def _drive_when_called(self) -> None:
        """Take the turns that callers ask for, each for all who came within a pass of the loop.

        A job of its own: to set a deadline for each would cost as much as the turn.
        """
        while True:
            await self._wake.wait()
            self._take_turn()

    def _take_turn(self) -> None:
        """Take in what came, at once: the loop of Trio would come back to it only later.

        A turn that fails leaves a Ready half done, so it is the last one. run() raises the
        failure: the caller here may only have brought a message.
        """
        if self._turning or self._jobs.cancel_called:
            return
        try:
            self._turn()
        except Exception as exc:
            self._failure = exc
            self._jobs.cancel()

    def _take_up(self, *, is_idle: bool) -> None:
        """Take up what a caller asks for: at once if nothing else *is_idle*, which spares it a pass
        of the loop. Else it shares the next turn with all who come until then."""
        if is_idle:
            self._take_turn()
        else:
            self._wake.set()

    def _turn(self) -> None:
        """Own the core: take what came in, step it all, then do what Ready says."""
        core = self._core
        self._turning = True
        for _ in range(self._ticks_passed()):
            core.tick()
            self._after_tick()
        while True:
            self._take_in()
            if not core.has_ready():
                break
            self._perform(core.ready())
            if not (self._inbox or self._calls or self._asking.may_begin):
                break  # all that could make something ready
        self._turning = False
        if self._wake.is_set():
            self._wake = trio.Event()  # what rang it has been taken in
        self._planned = self._ticks_to_act()
        due = self._ticked_at + self._planned * self._config.tick
        self._due = min(due, self._deadlines.deadline)
        if self._asking:
            self._due = min(self._due, self._asking.hurry_at)
        # Later is left alone: to wake once in vain costs less than to set a deadline each time.
        if self._due < self._sleep.deadline:
            self._sleep.deadline = self._due
        brief = self._brief()
        if brief != self._told:
            self._told = brief
            self._transport.meet(self._other_voters())
            self._distances.fit(core)
            self._changed.set()
            self._changed = trio.Event()
            self._is_alone = core.configuration.all_voters() == [self.server]
        elif core.leader == NOBODY and self.server not in core.configuration.voters:
            self._transport.meet(self._other_voters())  # no campaign shows it who is back
        if self._is_alone and core.role is Role.FOLLOWER and not core.log.has_unapplied_change:
            self._is_alone = False
            self._call(core.campaign)  # there is no other voter to wait for

    def _take_in(self) -> None:
        core, inbox, calls = self._core, self._inbox, self._calls
        while inbox or calls:
            while calls:
                calls.popleft()()
            if inbox:
                sender, message = inbox.popleft()
                try:
                    core.step(sender, message)
                except ProposalDropped as dropped:
                    logger.debug("proposal dropped sender=%d reason=%s", sender, dropped.reason)
        if self._proposals:
            self._propose_waiting()
        if self._asking.may_begin:
            self._asking.begin()

    def _perform(self, ready: Ready) -> None:
        if ready.soft_state is not None:
            # A new leader does not know the reads that the last one was asked for.
            self._call(partial(self._asking.ask_again, asked_before=math.inf))
        for to, message in ready.messages:
            if isinstance(message, InstallSnapshot):
                self._transfers.queue(to, message)
            elif isinstance(message, AppendEntries) and self._laggards.may_wait(to, message):
                self._outbox.hold(to, message)
                self._holds.set()
            else:
                self._outbox.send(to, message)
        work = work_of(ready)
        if work is not None:
            self._appender.submit(work)
        if ready.digest_at:
            self._applier.take_digest(ready.digest_at)
        if ready.committed:
            self._applier.submit(ready.committed)
        if ready.missing:
            self._fetcher.queue(ready.missing)
        if ready.snapshot_wanted:
            self._applier.want_snapshot()
        for read in ready.read_states:
            self._asking.answer(read.context, read.index)

    async def _release_held(self) -> None:
        """Send the entries that are held, and the commit indexes that no entry has taken along."""
        log = self._core.log
        while True:
            await self._holds.wait()
            committed, holds = -1, 0
            while committed != log.committed:  # else entries still come, and take it along
                committed, holds = log.committed, holds + 1
                await trio.sleep(HOLD)
                if not holds % HOLDS_MAX:
                    self._outbox.release(entries_only=True)
            self._holds = trio.Event()
            self._outbox.release()
            self._laggards.forget()

    def _finished(self, works: Sequence[Work]) -> None:
        """Do what waited until *works* were durable."""
        for work in works:
            for to, message in work.after_sync:
                if to == self.server:
                    self._inbox.append((to, message))
                else:
                    self._transport.send(to, message)
            stored = work.stored
            if stored is None:
                continue
            if stored.snapshot is not None:
                # Not done before the state machine has it too.
                self._applier.submit_snapshot(stored.snapshot, stored)
            else:
                self._calls.append(partial(self._core.stored, stored))
        self._take_turn()

    # Time.
    def _ticks_to_act(self) -> int:
        """Return after how many ticks there may be something to do: until then the loop sleeps."""
        watched = self._asking or self._appender.busy_since is not None
        return 1 if watched else self._core.ticks_to_act

    def _ticks_passed(self) -> int:
        """Return the ticks since they were last counted, and count on from here."""
        period, now = self._config.tick, trio.current_time()
        passed = int((now - self._ticked_at) / period + TICK_ROUNDING)
        if passed <= self._planned:
            self._ticked_at += passed * period
            return passed
        self._ticked_at = now
        return ticks_of_pause(self._planned)

    def _after_tick(self) -> None:
        now = trio.current_time()
        busy_since = self._appender.busy_since
        if busy_since is not None and now - busy_since > DISK_STALL:
            self._hand_over_if_leading(now - busy_since)
        # A read whose question or answer was lost, or that no leader could take.
        time_limit = self._config.tick * self._core.election_ticks / 2
        self._asking.ask_again(asked_before=now - time_limit)

    def _hand_over_if_leading(self, seconds: float) -> None:
        core = self._core
        if core.role is not Role.LEADER or core.transferee != NOBODY:
            return
        successor = self._best_successor()
        if successor is not None:
            logger.warning("disk stalled seconds=%.1f successor=%d", seconds, successor)
            core.transfer(successor)

    def _other_voters(self) -> list[ServerId]:
        return [v for v in self._core.configuration.all_voters() if v != self.server]

    def _best_successor(self) -> ServerId | None:
        """Return the voter whose log is the longest, of those heard from lately."""
        core = self._core
        candidates = [
            server
            for server, progress in core.progress.items()
            if server != self.server
            and server in core.configuration.voters
            and (progress.recent_active or not progress.silent)  # none is active after a check
            and not progress.recovering
        ]
        return max(
            core.preferred(candidates),
            key=lambda s: (core.progress[s].recent_active, core.progress[s].match_index, s),
            default=None,
        )

    # Messages.
    def deliver(self, sender: ServerId, message: Message) -> None:
        """Take in *message* from *sender*, whose identity the transport has checked."""
        if isinstance(message, InstallSnapshot):
            return  # its state comes with it, through receive_snapshot(), or not at all
        if not is_well_formed(message):
            logger.warning("invalid message ignored sender=%d message=%r", sender, message)
            return
        if len(self._inbox) < INBOX_MAX and not self._jobs.cancel_called:
            self._inbox.append((sender, message))
            self._take_turn()

    async def receive_snapshot(
        self, sender: ServerId, header: SnapshotHeader, chunks: ChunksFrom
    ) -> None:
        """Take in a snapshot that the leader *sender* sends; it is on disk when this returns.

        Raises:
            SnapshotRefused: it is old, or another one is just coming in.
            SnapshotDamaged: what came is not what *header* says.
            DiskFull: there is no room for it.
        """
        await self._incoming.receive(sender, header, chunks)

    def report_unreachable(self, server: ServerId) -> None:
        """Note that messages to *server* were lost."""
        self._call(partial(self._core.report_unreachable, server))

    def connection_refused(self, server: ServerId) -> None:
        """Note that *server*'s process is gone: its connection closed and its port refuses.

        If it led, this server asks for votes soon instead of waiting for an election timeout. A
        leader who lives after all keeps the others' votes, so that nothing comes of it.
        """
        self._call(partial(self._leader_refuses, server))

    def _leader_refuses(self, server: ServerId) -> None:
        core = self._core
        if core.leader != server or core.role is not Role.FOLLOWER or self._config.lease_reads:
            return
        core.forget_leader()
        self._lost_leader = server
        self._orphaned.set()
        logger.info("leader refuses connections server=%d leader=%d", self.server, server)

    async def _campaign_when_orphaned(self) -> None:
        """Campaign in this server's turn after the leader was found gone.

        All find out at once: if they campaigned at once, too, or at random within a moment, they
        would vote for themselves, and none would win.
        """
        while True:
            await self._orphaned.wait()
            self._orphaned = trio.Event()
            voters = [v for v in self._core.configuration.all_voters() if v != self._lost_leader]
            before = sum(voter < self.server for voter in voters)
            turn = max(REFUSED_CAMPAIGN, 2 * self._distances.needed(self._core))
            await trio.sleep(REFUSED_NOTICE + before * turn)
            for _ in range(REFUSED_CAMPAIGNS_MAX):
                if self._core.leader != NOBODY:
                    break
                self._call(self._campaign_if_orphaned)
                await trio.sleep((len(voters) - before) * turn + before * 2 * turn)
                turn *= 2

    def _campaign_if_orphaned(self) -> None:
        if self._core.leader == NOBODY:
            self._core.campaign()

    # What waits for the core.
    def _propose_waiting(self) -> None:
        core = self._core
        if core.role is not Role.LEADER:
            self._proposals.drop_waiting("this server does not lead", core.leader or None)
            return
        if core.transferee != NOBODY:
            return  # they wait: for this leader, if the transfer fails, or for the next
        log = core.log
        while self._proposals.fill_entry or (
            self._proposals and log.last_index - log.committed < ROUNDS_MAX
        ):
            batch = self._proposals.take_batch()
            try:
                index = core.propose(pack_commands([waiter.command for waiter in batch]))
            except ProposalDropped as dropped:
                resolve_all(batch, Dropped(dropped.reason, dropped.leader or None))
            else:
                self._proposals.proposed(index, core.term, batch)

    def _propose_change(self, change: Change, waiter: Waiter) -> None:
        core = self._core
        try:
            index = core.propose_change(change)
        except ProposalDropped as dropped:
            waiter.resolve(Dropped(dropped.reason, dropped.leader or None))
            return
        if core.pending_change_index != index:
            # The core put a no-op in its place.
            waiter.resolve(Dropped("another change is under way, or this one makes no sense now"))
            return
        self._proposals.proposed(index, core.term, [waiter])

    def _brief(self) -> tuple[object, ...]:
        """What has changed when a status counts as changed."""
        core = self._core
        disk = (self._appender.disk_full, core.recovering, core.diverged)
        return (core.role, core.term, core.leader, core.configuration, *disk)
