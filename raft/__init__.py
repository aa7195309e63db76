"""Raft: one log on several servers, of which a majority must live.

The problem: some servers keep the same state by applying the same commands in the same order,
and must not lose, reorder or invent one, whatever crashes, is cut off or loses power. The
papers: Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm" ("paper"),
and Ongaro's dissertation ("thesis"); comments cite their sections. The model of the core is
etcd-raft's, whose data files are our conformance tests.

This package knows nothing of what the commands mean. It needs a StateMachine, a Transport and a
directory, and gives a Replica.

The life of a command
    1.  Replica.propose() puts it into a queue. The core's job takes all that wait in one turn
        and makes them one entry: Python's cost is per entry, not per byte. While two entries are
        on their way to a majority, what comes gathers for the next.
    2.  The core appends the entry and gives out a Ready: AppendEntries for the followers leave
        at once, while the leader's own disk writes the same entry (thesis 10.2.1). A follower that
        is behind the majority gets the entries of some milliseconds together (batching.py).
    3.  The append job takes everything that waits, from any number of Readys, as one frame, one
        write and one sync, which the kernel does by itself.
    4.  Followers do the same, and only then does their AppendReply leave. The leader's own
        acknowledgement waits for its own disk.
    5.  A majority has it: the commit index moves, followers hear of it with the next append, or
        some milliseconds later if there is none.
    6.  The entry goes to the state machine, on every server, and the proposer gets the result
        of its command.

The files, from the inside out
    messages config values trace              IDs, entries, messages and settings
    quorum membership progress reads          majorities, and what a leader tracks
    log outline                               the log in memory
    core elections replication heartbeats     the pure core, without a clock or I/O
    consistency distances                     comparing state machines; timeouts on slow links
    walframes records entryindex              the formats on disk
    disk wal scan snapshots boot repair       reading and writing them, in one worker thread
    kernelsync offload                        keeping the event loop from blocking
    proposals readrequests deadlines          callers that wait for an answer
    appending applying fetching batching      the jobs of the Trio driver
    transfers resealing loglines              snapshots to other servers, key changes, logging
    driver replica                            the driver, and the interface for callers
    machine                                   what the caller must provide

What always holds (paper, figure 3), and where it is made so
    -   One leader a term: a vote is on disk before it is sent (Ready.after_sync), and a server
        is its log: a server that loses the log is a new one.
    -   A leader never changes its own entries; a follower's are replaced only where they
        conflict, and never below its commit index (asserted).
    -   Equal index and term, equal log before it: AppendEntries names the entry before.
    -   A leader has everything that was ever committed: votes go to logs at least as good, and
        only entries of the leader's own term are counted (figure 8).
    -   The same command at the same index on every state machine. What they make of it is compared,
        and the odd one out is mended (consistency.py).
    -   What was answered as Committed survives: it was synced by a majority.

The disk
    A write that a power cut interrupted is cut off; anything else that cannot be read is never
    cut off, since it may have been acknowledged (walframes.py tells the two apart). If it is in
    a segment that a snapshot covers, that segment goes, and nothing is lost. Otherwise the server
    begins its log again with what is good, and recovers: it replicates, but it neither votes nor
    counts, until a leader has named an index that covers all it may ever have acknowledged, and
    it holds that. If the end of the log is gone, and a vote with it, or if there are no others,
    it refuses to start and says why. A start reads the whole log and keeps an outline of it: the
    entries stay on the disk, and only the newest megabyte in memory too; older ones are read
    again when needed (fetching.py). A full disk is not a failed one: no entry is acknowledged
    until there is room, and leadership moves on. A failed sync ends the process. A server that has
    nothing to do writes nothing, not even its commit index. The key that seals the files may
    change while it runs (resealing.py). Space can be kept back, so that the state can still
    shrink on a full disk (reserve.py).

Where we differ from etcd-raft, on purpose (Config.compat turns these off for the conformance
tests, and nothing else may)
    1.  apply_change() has the entry's index, and ignores a change that is older than the
        configuration a snapshot has brought.
    2.  A leader that was removed does not step down: it is lame, takes no proposals, and offers
        leadership to the others until one of them takes it. Else two voters, of whom the
        removed one has the longer log, could never elect a leader.
    3.  A snapshot about whose fate nothing is heard counts as lost after a minute.
    4.  A committed change that makes no sense does nothing, on every server alike, where etcd
        panics. It is also checked against the current configuration when it is proposed.
    5.  A learner is promoted only when it has caught up (Replica.promote).
    6.  Leaving a joint configuration is retried by tick, not only with the next entry.
    7.  Reads wait for an entry of the leader's term even if it is the only voter: our commit
        index is written lazily, so a restarted server may not know yet what it had committed.
    8.  An offer of leadership is repeated with each heartbeat until the transfer ends: a server
        that has just been promoted cannot take it before it has applied that.

What is left out
    Forwarding of proposals: Dropped names the leader, and the caller goes there. A configuration
    counts once it is applied, not once it is in the log: until a follower has heard that a change
    is committed, it goes by the old one (as in etcd-raft).

What the transport must keep
    Messages from one server to another may get lost, but those of an earlier life of its must
    not arrive after those of a later one: an old acknowledgement would then speak for a disk
    that has lost what it acknowledged. Streams that end with the process keep this.

Example
    keys = Keys(secrets.token_bytes(32))
    Replica.bootstrap(directory, keys, cluster)         # once, on the first server
    replica = Replica(directory=directory, keys=keys, cluster=cluster, machine=machine,
                      transport=transport, rng=random.Random(seed))
    await nursery.start(replica.run)                     # recovered
    match await replica.propose(b"x = 1", timeout=5):
        case Committed(index, _, _, result): ...
        case Dropped(reason, leader): ...                # never: try again, at the leader
        case Unknown(reason): ...                        # maybe: look at the state
"""

from raft.boot import bootstrap, create
from raft.config import EDGE, LAN, WAN, Config
from raft.disk import DirectoryLocked, DiskFull
from raft.machine import (
    ChangeRefused,
    Committed,
    Dropped,
    NotLeader,
    Outcome,
    ReadTimedOut,
    ReplicaStatus,
    StateMachine,
    TransferFailed,
    Transport,
    Unknown,
)
from raft.membership import Change, ChangeKind, ServerChange, Transition
from raft.messages import Configuration, Member, Message, Role, ServerId, SnapshotMeta
from raft.progress import ProgressStatus
from raft.replica import Replica
from raft.scan import LogDamaged, LogMissing
from raft.snapshots import SnapshotDamaged, SnapshotHeader
from raft.transfers import SnapshotRefused
from raft.walframes import Keys, WrongKey

__all__ = [
    "EDGE",
    "LAN",
    "WAN",
    "Change",
    "ChangeKind",
    "ChangeRefused",
    "Committed",
    "Config",
    "Configuration",
    "DirectoryLocked",
    "DiskFull",
    "Dropped",
    "Keys",
    "LogDamaged",
    "LogMissing",
    "Member",
    "Message",
    "NotLeader",
    "Outcome",
    "ProgressStatus",
    "ReadTimedOut",
    "Replica",
    "ReplicaStatus",
    "Role",
    "ServerChange",
    "ServerId",
    "SnapshotDamaged",
    "SnapshotHeader",
    "SnapshotMeta",
    "SnapshotRefused",
    "StateMachine",
    "TransferFailed",
    "Transition",
    "Transport",
    "Unknown",
    "WrongKey",
    "bootstrap",
    "create",
]
