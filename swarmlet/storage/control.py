"""The messages between the daemon and the storage process.

The process is started as `python -m swarmlet.storage SOCKET` and listens there on a Unix socket of
type SOCK_SEQPACKET. A new connection replaces the previous one. Each packet is one record of
swarmlet.util.codec: a Request from the daemon, or a Status from the process.

Both directions carry whole states, so a message may be repeated at any time. After it connects,
the daemon sends Desired, and then Serve for each file that is mounted. The process answers each
request with a Status, and sends one whenever something changes. Without a daemon it goes on with
what it was told last.

An upgraded daemon talks to the process of the previous release, so these records are append-only.
"""

from __future__ import annotations

import enum
from dataclasses import field

from swarmlet.storage.generations import NO_GENERATION, Generation
from swarmlet.util.records import dataclass

#: The TCP port on which storage processes talk to each other.
PORT = 7950
#: The largest packet. The sender needs an SO_SNDBUF of this size.
PACKET_BYTES_MAX = 1 << 20
#: The size of the memfd that comes with Serve.
REQUEST_MEMORY_BYTES = (1 << 20) + 3 * 4096
#: The sector size of the loop device. A volume's size is rounded down to a multiple of it.
SECTOR_BYTES = 4096
#: The data of mount(2) with type "fuse". The mount point is an empty regular file.
FUSE_OPTIONS = "fd={fd},rootmode=100600,user_id=0,group_id=0,allow_other,default_permissions"


@dataclass(frozen=True, slots=True, kw_only=True)
class Record:
    """What Raft has committed about a volume."""

    id: str
    size: int  # bytes; it only grows
    epoch: int  # from 1; it rises when the writer changes
    #: It rises with each change of *in_sync*, and with each accepted Proposal, even one that
    #: changes nothing: that is how the writer learns that its earlier proposals are void.
    revision: int
    writer: str  # a node id, or "" for none
    nodes: tuple[str, ...]  # all that hold or build a copy
    in_sync: tuple[str, ...]  # only a Proposal adds a node, except at creation or by force
    #: Until this is set, a writer without a copy starts from an empty one. So no task may use the
    #: volume before the node has stored a record in which it is set.
    formatted: bool
    #: The writer goes on without a silent copy and does not wait for Raft. The managers must then
    #: never promote a copy by themselves.
    manual_failover: bool = False
    #: Until this is set, a node may be rolled back to a release that knows no generations.
    has_generations: bool = False
    generation: Generation = NO_GENERATION  # from a Proposal: every in-sync copy has reached it
    #: The last epoch that began by force. What only earlier writers had written is given up.
    forced_epoch: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Volume:
    record: Record
    #: Where this node's copy is. The process creates it and never removes it: the daemon may,
    #: once the volume is neither in Desired nor in Status.
    directory: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Peer:
    node: str
    host: str  # an IP address
    port: int = PORT
    #: The swarm has given up on the node, so a writer that cannot reach it drops it at once.
    is_down: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Identity:
    node: str
    pem: bytes = field(repr=False)  # the private key, then the certificate chain
    roots: tuple[bytes, ...] = field(repr=False)  # DER
    #: Certificates that ended before this time are refused. The local clock is never asked.
    floor: float = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Desired:
    """All that the process should do. A volume that is left out is closed and keeps its data."""

    identity: Identity
    volumes: tuple[Volume, ...] = ()
    peers: tuple[Peer, ...] = ()
    host: str = ""  # the address to listen on; "" for all
    port: int = PORT
    catch_up_rate: int = 64 << 20  # bytes a second, for each copy that is not in sync
    scrub_interval: float = 7 * 86400.0  # seconds between two comparisons of all copies
    quiet_time: float = 30.0  # seconds without a write before a region counts as clean
    hang_time: float = 30.0  # seconds for which a disk may complete nothing; see watchdog.py


@dataclass(frozen=True, slots=True, kw_only=True)
class Serve:
    """Serve a volume as one file until that file is unmounted.

    The packet carries two descriptors: /dev/fuse, already mounted with FUSE_OPTIONS, and a memfd of
    REQUEST_MEMORY_BYTES that was new at that mount. Another process must keep both open: then I/O
    only pauses while the storage process is replaced. Call stat(2) on the file before attaching
    a loop device to it, and again after the volume has grown.
    """

    volume: str
    #: The record's epoch when the file was mounted. In any other epoch all I/O fails with EIO.
    epoch: int
    #: Serve the volume as it is at this instant, which has passed when Status has *has_snapshot*.
    #: Writes to the snapshot do not reach the volume, so a journal can be replayed in it. A volume
    #: has one snapshot at a time. Its I/O fails after a restart of the process or on a full disk.
    is_snapshot: bool = False


@dataclass(frozen=True, slots=True)
class Stop:
    """Exit between two requests of the kernel. SIGTERM does the same."""


@dataclass(frozen=True, slots=True)
class Request:
    body: Desired | Serve | Stop


class State(enum.StrEnum):
    #: The writer, and all in-sync copies have accepted it: the volume may be mounted.
    WRITER = "writer"
    #: The writer, but flushes wait until a copy answers or Raft drops it. A mount stays valid.
    WAITING = "waiting"
    #: Not the writer. The record says whether the copy is in sync.
    REPLICA = "replica"
    #: The record names this node as the writer, but a later epoch exists.
    FENCED = "fenced"
    #: The copy is new, half built or was lost. It must not be promoted, whatever the record says.
    #: If it is the writer, another in-sync copy has to take over.
    EMPTY = "empty"
    #: The disk is full, faulty or hung, and the process tries again by itself. If this is the
    #: writer, another in-sync copy should take over.
    FAILED = "failed"
    #: Like EMPTY, but the copy is whole: it lacks a generation that it once had.
    OUTDATED = "outdated"


@dataclass(frozen=True, slots=True, kw_only=True)
class Proposal:
    """Set the in-sync set and the generation, if the record still has this epoch and this revision.

    The daemon repeats it for as long as Status has it. The only answer is a newer record.
    """

    epoch: int
    revision: int
    in_sync: tuple[str, ...]
    generation: Generation | None = None  # None keeps it


@dataclass(frozen=True, slots=True, kw_only=True)
class CatchUp:
    node: str
    bytes_left: int  # still to be compared
    bytes_sent: int


@dataclass(frozen=True, slots=True, kw_only=True)
class CopyStatus:
    volume: str
    state: State
    epoch: int = 0  # the highest that this copy has seen
    size: int = 0  # of the served file; it follows the record if the disk has room
    allocated: int = 0  # bytes of the host's disk
    error: str = ""
    proposal: Proposal | None = None
    is_served: bool = False
    #: The served file fails all I/O for good: kill its tasks and unmount it.
    is_broken: bool = False
    has_snapshot: bool = False
    #: These two are known to the writer only.
    catching_up: tuple[CatchUp, ...] = ()
    scrubbed_at: float = 0.0  # seconds since 1970
    repaired_blocks: int = 0  # of this copy: see Header.repaired
    damaged_blocks: int = 0  # of this copy, that are not repaired yet
    is_inconsistent: bool = False  # see Header


@dataclass(frozen=True, slots=True, kw_only=True)
class Status:
    copies: tuple[CopyStatus, ...] = ()
    error: str = ""  # of the process as a whole, such as a port that is taken
