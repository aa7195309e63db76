"""What heartbeats carry besides "I lead": reads, the comparing of states, and recovery.

Pure. Between replication.py, which moves the log, and elections.py.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable

from raft.config import Config
from raft.consistency import Comparison, StateDiffers, StateDisputed, StateReplaced
from raft.log import Storage
from raft.messages import (
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    ReadReply,
    ReadRequest,
    ReadState,
    Role,
    ServerId,
)
from raft.progress import Pace
from raft.reads import Reads
from raft.replication import Replication
from raft.trace import LossNoticed, Recovered, Trace

#: The context of the read by which a server learns what it must hold; callers use longer ones.
RECOVERY = b""


class Heartbeats(Replication):
    """Replication, and what goes along with heartbeats and their answers."""

    def __init__(
        self,
        config: Config,
        server: ServerId,
        storage: Storage,
        *,
        rng: random.Random,
        trace: Callable[[Trace], None],
    ) -> None:
        super().__init__(config, server, storage, rng=rng, trace=trace)
        self._reads = Reads()
        self._read_states: list[ReadState] = []
        #: The index that it must hold before it counts again; None until a leader has named it.
        self.recovery_index: int | None = None
        self._comparison = Comparison()
        self._digest_at = 0
        self._digest = (0, 0)  # of the state machine here, and at which index
        #: The state machine here was not what most had at this index, so this server may not lead.
        #: 0: nothing is known to be wrong.
        self.diverged = 0
        self._mended = 0  # differences up to this index are settled
        #: It is *recovering* only because its state was wrong.
        self._quarantined = False

    # The leader's side.
    def _broadcast_heartbeat(self) -> None:
        committed, comparison = self.log.committed, self._comparison
        if self.compat is None and self._committed_in_term and comparison.next_round(committed):
            self._digest_at = committed
        self._reads.forget_witnesses()
        self._send_heartbeats(self.progress)

    def _send_heartbeats(self, servers: Iterable[ServerId]) -> None:
        read, committed, comparison = self._reads.latest, self.log.committed, self._comparison
        for server in servers:
            if server != self.server:
                progress = self.progress[server]
                # Never beyond what the server is known to have: it might hold something else.
                commit = min(progress.match_index, committed)
                compare = comparison.index if comparison.is_asked(server) else 0
                differs = comparison.odd.get(server, 0)
                self._send(server, Heartbeat(self.term, commit, read, compare, differs))
                progress.sent_commit = commit

    def _receive_heartbeat_reply(self, sender: ServerId, reply: HeartbeatReply) -> None:
        progress = self.progress[sender]
        progress.recent_active = True
        progress.paused_probe = False
        # Lets a paused window and a probe go on, with an empty append if need be.
        behind = progress.match_index < self.log.last_index or progress.pace is Pace.PROBE
        if behind or reply.recovering:
            self._send_append(sender, progress)
        if reply.compared and reply.compared == self._comparison.index:
            self._compare(sender, reply.digest)
        if reply.diverged:
            self._comparison.admitted(sender, reply.diverged)
            if reply.recovering and sender in self._comparison.odd:
                self._send_state(sender)
        if reply.read and not reply.recovering and not self.config.lease_reads:
            self._reads.echo(sender, reply.read)
            for read in self._reads.take_confirmed(self.configuration):
                self._answer_read(read.requester, read.context, read.index)

    # Reads at the leader.
    def _lead_read(self, requester: ServerId, request: ReadRequest) -> None:
        """Find the index that a read of *requester* must wait for."""
        if len(self._reads) >= self.config.reads_max or self.lame:
            return  # asked again, if it is still wanted
        progress = self.progress.get(requester)
        if request.recovering and progress is not None and not progress.recovering:
            # From here on its old acknowledgements commit nothing, so that the index which it
            # is told covers everything that they ever did.
            progress.recovering = True
            progress.match_index = 0
            if progress.pace is not Pace.SNAPSHOT:
                progress.probe()
                progress.next_index = self.log.last_index + 1
        # Until an entry of this term is committed, the leader may not know of older ones.
        if not self._committed_in_term:
            self._reads.early.append((requester, request.context))
            return
        self._start_read(requester, request.context)

    @property
    def _committed_in_term(self) -> bool:
        return self.log.term(self.log.committed) == self.term

    def _start_read(self, requester: ServerId, context: bytes) -> None:
        committed = self.log.committed
        configuration = self.configuration
        alone = not configuration.joint and configuration.voters == (self.server,)
        if alone or self.config.lease_reads:
            self._answer_read(requester, context, committed)
            return
        self._reads.add(self.server, requester, context, committed)
        witnesses = self._reads.witnesses(configuration)
        if witnesses and requester == self.server and self.compat is None:
            self._send_heartbeats(witnesses)
        else:
            self._broadcast_heartbeat()

    def hurry_reads(self) -> None:
        """Ask all followers about the reads that wait: the witnesses are late."""
        if self.role is Role.LEADER and self._reads.latest:
            self._broadcast_heartbeat()

    def _release_early_reads(self) -> None:
        if self._reads.early and self._committed_in_term:
            early, self._reads.early = self._reads.early, []
            for requester, context in early:
                self._start_read(requester, context)

    def _answer_read(self, requester: ServerId, context: bytes, index: int) -> None:
        if requester == self.server:
            self._read_states.append(ReadState(index, context))
        else:
            self._send(requester, ReadReply(self.term, index, context))

    # The follower's side.
    def _receive_heartbeat(self, leader: ServerId, heartbeat: Heartbeat) -> None:
        commit_index = heartbeat.commit_index
        if self.compat is None and commit_index > self.log.last_index:
            self._notice_loss(commit_index)
        if heartbeat.differs > self._mended:
            self._quarantine(heartbeat.differs)
        compared, digest = self._digest
        if heartbeat.compare != compared:
            compared, digest = 0, 0
            self._digest_at = heartbeat.compare
        if self.recovering:
            # What the leader believes to match may have been lost with what came after it, so
            # only appends, which look at the entry before, may commit here.
            self._recover(leader)
        else:
            self.log.commit_to(commit_index)
        self._send(
            leader,
            HeartbeatReply(
                self.term, heartbeat.read, self.recovering, compared, digest, self.diverged
            ),
        )

    # A disk that has lost something (FAST 2018, protocol-aware recovery).
    def _notice_loss(self, acknowledged: int) -> None:
        """The leader counts on entries up to *acknowledged*, and they are not here."""
        if not self.recovering or self._quarantined:
            self._trace(LossNoticed(acknowledged, self.log.last_index))
            self.recovering, self.recovery_index = True, None
            self._quarantined = False  # this is worse, and does not end without a leader

    def _recover(self, leader: ServerId) -> None:
        """Ask which index must be here, and go back to normal once it is.

        What this server acknowledged before the loss was committed at most up to the index that
        a leader names now. It has no vote until it holds all of that on disk.
        """
        if self.diverged:
            return  # until it has the right state
        if self.recovery_index is None:
            self._send(leader, ReadRequest(RECOVERY, recovering=True))
        elif self.log.snapshot is None:
            whole = min(self.log.committed, self.log.offset - 1)
            if whole >= self.recovery_index:
                self._trace(Recovered(self.recovery_index))
                self.recovering = False

    # States that differ (consistency.py).
    def digest_taken(self, index: int, digest: int) -> None:
        """Take the digest of the state machine at *index*, which a Ready has asked for."""
        self._digest = index, digest
        if self.role is Role.LEADER and index == self._comparison.index:
            self._compare(self.server, digest)

    def _compare(self, server: ServerId, digest: int) -> None:
        """Take in the digest of *server*, and see whose state is right."""
        comparison = self._comparison
        index, known = comparison.index, set(comparison.odd)
        # Since the last check of the quorum, or before it: that may have been a moment ago.
        heard = [
            server
            for server, progress in self.progress.items()
            if (progress.recent_active or not progress.silent) and not progress.recovering
        ]
        voters = self.configuration.voters
        right = comparison.answer(server, digest, voters=voters, asked=heard)
        for odd in sorted(comparison.odd.keys() - known):
            self._trace(StateDiffers(odd, index))
        if self.server in comparison.odd:
            del comparison.odd[self.server]
            self.diverged = index  # _tick_corrections() hands over
        if right is None and not comparison.index and comparison.disputed:
            self._trace(StateDisputed(index, tuple(sorted(comparison.digests.items()))))

    def _send_state(self, to: ServerId) -> None:
        """Send *to* a state that is right, if there is one; it does not count meanwhile."""
        least, snapshot = self._comparison.odd[to], self.log.storage.snapshot()
        if snapshot is None or snapshot.index < least:
            self._snapshot_wanted = True
        elif not self.diverged and self._comparison.may_give(to):
            self._send(to, InstallSnapshot(self.term, snapshot, state_only=True))

    def report_state(self, server: ServerId, *, delivered: bool) -> None:
        """Note how the sending of a state to *server* ended."""
        comparison = self._comparison
        if self.role is not Role.LEADER or server not in comparison.odd:
            return
        if delivered:
            comparison.mended(server)
        else:  # its log may begin behind that one
            comparison.refused(server, self.log.committed)

    def _quarantine(self, index: int) -> None:
        """Neither vote nor count, until the leader's state is here in place of this one."""
        self.diverged = index
        if not self.recovering:
            self._trace(StateDiffers(self.server, index))
            self.recovering = self._quarantined = True
            self.recovery_index = None

    def _end_quarantine(self) -> None:
        """No leader is there to send the right state: vote again, for the log is good."""
        if self._quarantined:
            self.recovering = self._quarantined = False

    def state_replaced(self) -> None:
        """Note that the state machine has a leader's state now, and what came after it."""
        self._trace(StateReplaced())
        self._mended, self.diverged = self.diverged, 0
