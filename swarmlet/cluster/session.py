"""Session: what an agent and the leader say to each other, over one mTLS stream.

Pure: messages and the records that an assignment is made of.

    agent                              leader
    Hello(facts, what runs)     ->
                                <-     Welcome, or Redirect to the leader
                                <-     Assign(full), later Assign(delta) after each change
    Ack(sequence)               ->     the assignment is on this disk
    Status(reports)             ->     batched, and Images when they changed
    Heartbeat                   <->    each way, every *heartbeat* seconds
    Probed                      <->    Probe: is that node there? (the leader asks third parties)

An assignment is a set of items, each a record under a kind and an id; a delta puts and removes
items. A full one is authoritative for removal only if its epoch is the agent's and its index
not below the agent's own: a manager that lost its memory makes no agent delete work. A restore
from a backup is told by its index, which is far beyond all earlier ones. And an operator who
drains a node that is ahead of its leader makes it accept the lower index.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import field, replace

from swarmlet.model import (
    ENDS_KEPT,
    LOG_TAIL_LINE_CHARACTERS,
    LOG_TAIL_LINES,
    Desired,
    Endpoint,
    GossipKey,
    InnerPort,
    NetworkId,
    NodeFacts,
    NodeId,
    Observation,
    PortConfig,
    Proxy,
    ReplicatedVolume,
    Role,
    ServiceId,
    TaskId,
    TaskTemplate,
)
from swarmlet.model.localvolumes import ReplicaNews
from swarmlet.model.replicatedvolumes import StorageReport
from swarmlet.util.records import dataclass

PROTOCOL = 1
#: Records in one message, and their bytes: a frame holds 1 MiB. What is more comes in several.
RECORDS_MAX = 500
RECORDS_BYTES_MAX = 512 * 1024
#: From this size on it pays to keep once what the items of many tasks repeat.
LARGE_ITEM_BYTES = 4096
#: What a message has room for beside the reports of tasks: some three thousand images.
IMAGES_BYTES_MAX = 448 * 1024
#: Secrets and configs that a Hello names: the largest ones. They take 16 KB there.
HELD_FILES_MAX = 500
#: Of each text in the report of a task.
TEXT_CHARACTERS_MAX = 2000
#: Of one task (Observation.ipv6_ports): every node is told of them, and has a rule for each.
IPV6_PORTS_MAX = 64
#: An index that is this far ahead of a node's own is of a restore (daemon/backup.py).
RESTORE_GAP = 10_000_000


@dataclass(frozen=True, slots=True, kw_only=True)
class ManagerView:
    """A manager that an agent may turn to."""

    node: NodeId
    address: str
    port: int
    raft_server: int = 0
    epoch: int = 0  # in Raft's own configuration, of a server that was recovered: the new epoch


@dataclass(frozen=True, slots=True)
class Report:
    task: TaskId
    seen: Observation

    @property
    def bytes_max(self) -> int:
        """No less than its encoded length."""
        seen = self.seen
        texts = [seen.message, seen.error, seen.container, *seen.log_tail]
        texts += seen.ipv6_ports or ()
        for end in seen.ends:
            texts += (end.container, end.error, end.last_words)
        return 144 + 64 * len(seen.ends) + 4 * sum(map(len, texts))


def bounded(seen: Observation) -> Observation:
    """Return *seen* with its texts cut, so that it fits into a message and into the log."""
    return replace(
        seen,
        message=seen.message[:TEXT_CHARACTERS_MAX],
        error=seen.error[:TEXT_CHARACTERS_MAX],
        log_tail=tuple(line[:LOG_TAIL_LINE_CHARACTERS] for line in seen.log_tail[-LOG_TAIL_LINES:]),
        ends=tuple(
            replace(
                end,
                container=end.container[:TEXT_CHARACTERS_MAX],
                error=end.error[:TEXT_CHARACTERS_MAX],
                last_words=end.last_words[:LOG_TAIL_LINE_CHARACTERS],
            )
            for end in seen.ends[-ENDS_KEPT:]
        ),
        ipv6_ports=seen.ipv6_ports
        and tuple(port[: len("65535/tcp")] for port in seen.ipv6_ports[:IPV6_PORTS_MAX]),
    )


@dataclass(frozen=True, slots=True)
class HeldImage:
    """An image that a node holds whole: its digest, its names there, and when it got the last."""

    digest: str
    references: tuple[str, ...] = ()
    tagged_at: float = 0.0  # 0.0 if unknown
    lacks: tuple[str, ...] = ()  # architectures whose parts of it the node does not have
    is_pushed: bool = False  # its registry keeps it, with all that its manifest names

    @property
    def bytes_max(self) -> int:
        """No less than its encoded length."""
        texts = (self.digest, *self.references, *self.lacks)
        return 16 + 3 * len(texts) + len("".join(texts).encode())


@dataclass(frozen=True, slots=True)
class HeldFile:
    """The item of a large secret or config that a node has. What an id stands for never changes.

    The session's first assignment has it with an empty body: a bad line could not carry them all.
    """

    id: str
    size: int  # of the body, to which a later release may add


@dataclass(frozen=True, slots=True, kw_only=True)
class Hello:
    """*reports* hold every task that the agent knows of; what does not fit comes before any Ack.

    *life*: a random number of this start of the agent, which tells two with one identity apart.
    """

    protocol_min: int
    protocol_max: int
    facts: NodeFacts
    epoch: int = 0
    index: int = 0
    reports: tuple[Report, ...] = ()
    images: tuple[HeldImage, ...] = ()
    life: int = 0
    clock: float = 0.0  # what the node's says
    files: tuple[HeldFile, ...] = ()
    monotonic: float = 0.0  # now, by the clock of Observation.ready_at


@dataclass(frozen=True, slots=True, kw_only=True)
class Welcome:
    epoch: int
    term: int
    heartbeat: float
    now: float  # the leader's clock
    managers: tuple[ManagerView, ...] = ()
    seen: str = ""  # the address that the agent's stream comes from, as the leader sees it
    takes_some_images: bool = False  # whether it reads Images.only


@dataclass(frozen=True, slots=True, kw_only=True)
class Redirect:
    """This manager does not lead; *leader* may."""

    reason: str
    leader: ManagerView | None = None
    managers: tuple[ManagerView, ...] = ()


def in_pieces[R](
    records: Iterable[R], size_of: Callable[[R], int], count_of: Callable[[R], int] = lambda _: 1
) -> Iterator[tuple[R, ...]]:
    """Cut *records* so that each piece fits into a message; the first may be empty.

    *count_of* says for how many records one stands.
    """
    piece: list[R] = []
    size = count = 0
    for record in records:
        size, count = size + size_of(record), count + count_of(record)
        if piece and (count > RECORDS_MAX or size > RECORDS_BYTES_MAX):
            yield tuple(piece)
            piece, size, count = [], size_of(record), count_of(record)
        piece.append(record)
    yield tuple(piece)


class Kind(enum.StrEnum):
    """Kinds of items. The values are stored and sent: never renamed, never reused."""

    CLUSTER = "cluster"
    NODE = "node"
    NETWORK = "network"
    SERVICE = "service"
    TASK = "task"
    ENDPOINT = "endpoint"
    IMAGE = "image"
    SECRET = "secret"
    CONFIG = "config"
    VOLUME = "volume"
    PROXY = "proxy"
    ROUTE = "route"
    PROXY_SECRET = "proxy_secret"
    NEWER = "newer"  # one that this release does not know: passed over


FILE_KINDS = Kind.SECRET, Kind.CONFIG


@dataclass(frozen=True, slots=True)
class ItemKey:
    kind: Kind
    id: str


@dataclass(frozen=True, slots=True)
class Item:
    kind: Kind
    id: str
    body: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class Assign:
    """*sequence* begins with 1 in each session; *done* is False while more of the same follows."""

    sequence: int
    epoch: int
    index: int
    full: bool = False
    done: bool = True
    puts: tuple[Item, ...] = ()
    removes: tuple[ItemKey, ...] = ()
    past_epochs: tuple[int, ...] = ()  # that an operator has ended by a recovery
    drained: bool = False  # the node's availability


@dataclass(frozen=True, slots=True)
class Ack:
    sequence: int
    index: int


@dataclass(frozen=True, slots=True, kw_only=True)
class HeldPort:
    """A port that a program of the host itself listens on."""

    protocol: str  # tcp or udp
    port: int
    address: str = ""  # "": all of the host's
    program: str = ""  # which one, where something is published there as well


@dataclass(frozen=True, slots=True, kw_only=True)
class HostPrefix:
    """Addresses that a host has, or reaches, by its own interfaces, bridges, routes and VPNs."""

    subnet: str
    interface: str = ""
    is_link: bool = True  # they are on the interface's link, not behind a router


@dataclass(frozen=True, slots=True, kw_only=True)
class HostView:
    """What a host has of its own that ours must not take away: for the leader's memory only."""

    ports: tuple[HeldPort, ...] = ()
    surroundings: tuple[HostPrefix, ...] = ()
    disk_fault: str = ""  # why it takes nothing more: it is full, read-only …
    devices: tuple[str, ...] = ()  # that its vendors' files name, and how many: model/devices.py
    lacks: tuple[str, ...] = ()  # protocols that its kernel does not speak
    bridge_ports: int = 0  # of SANDBOXES_MAX, those that tasks cannot have
    lacks_address: bool = False  # the one that it advertises
    shuts_down: bool = False  # for a reboot, or to be off: it starts no task any more
    is_ahead: bool = False  # it keeps what a newer state than the leader's has given it
    emulates: tuple[str, ...] = ()  # architectures, beside its own
    reserved: tuple[tuple[int, int], ...] = ()  # first and last ports that its administrator keeps
    is_log_short: bool = False  # the disk of its Raft log has no room for the reserve
    is_disk_low: bool = False  # that of its state directory will soon be full
    is_memory_low: bool = False
    boot_id: str = ""
    needs_reboot: bool = False  # its operating system says so, after an update


@dataclass(frozen=True, slots=True, kw_only=True)
class Status:
    reports: tuple[Report, ...] = ()
    facts: NodeFacts | None = None  # when they changed
    host: HostView | None = None  # when it changed
    applied: int = 0  # when it changed: the index of the assignment that load balancers here follow
    replicas: ReplicaNews | None = None  # whose named volumes it has, when that changed
    storage: StorageReport | None = None  # at the start of a session, and when it changed


@dataclass(frozen=True, slots=True)
class Images:
    """Every image that this node holds whole; with *only*, every one that has such a digest."""

    images: tuple[HeldImage, ...] = ()
    only: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Heartbeat:
    """*now*: the cluster's time from the leader, what its clock says from a node."""

    now: float = 0.0


@dataclass(frozen=True, slots=True)
class Probe:
    """Say whether *node* can be reached from where you are."""

    number: int
    node: NodeId
    address: str
    port: int


class Reach(enum.StrEnum):
    ALIVE = "alive"
    REFUSED = "refused"  # the host answers, the daemon is gone, starts or hangs
    SILENT = "silent"


@dataclass(frozen=True, slots=True)
class Probed:
    number: int
    reach: Reach


@dataclass(frozen=True, slots=True)
class Farewell:
    """The agent closes this session on purpose and is back within *seconds* (0: for good)."""

    seconds: float = 0.0


# Raft (sl-raft/1): the first frame of a stream; raft's own messages follow.


@dataclass(frozen=True, slots=True, kw_only=True)
class RaftHello:
    """The server that opened the stream, and its address; *to* is the server that is meant."""

    server: int
    to: int
    address: str
    port: int
    snapshot: bool = False  # one snapshot follows, and its receipt is the answer
    resumes: bool = False  # the snapshot may begin behind what SnapshotHeld says in answer


@dataclass(frozen=True, slots=True)
class SnapshotHeld:
    """So many chunks of the snapshot are here already, from an earlier try."""

    chunks: int


@dataclass(frozen=True, slots=True)
class SnapshotReceipt:
    """The snapshot is on disk here; or *error* says why not."""

    error: str = ""


# Blobs of images, from node to node (sl-sync/1): the answer, then the bytes in frames.
# After a whole blob the next one may be asked for.


@dataclass(frozen=True, slots=True)
class BlobRequest:
    """Send the blob *digest* from *offset* on."""

    digest: str
    offset: int = 0


@dataclass(frozen=True, slots=True)
class BlobAnswer:
    """*size* of the whole blob; -1: it is not here, and *error* says why.

    *arrived* bytes of it are, if this node fetches it just now.
    """

    size: int
    error: str = ""
    arrived: int = 0


# Between two hosts that are the same node (daemon/clonednode.py).


@dataclass(frozen=True, slots=True, kw_only=True)
class CloneNotice:
    life: int  # random, for each start
    epoch: int
    age: float  # seconds since that start
    has_moved: bool  # from the address that its disk remembers
    index: int  # of the assignment that it has started with
    has_peers: bool = False  # it has a session with another node


@dataclass(frozen=True, slots=True, kw_only=True)
class CloneVerdict:
    you_stay: bool


# Records that an assignment is made of.


@dataclass(frozen=True, slots=True, kw_only=True)
class TrustView:
    """The roots to trust (identity.TrustBundle, DER), and the digest of the one that signs."""

    roots: tuple[bytes, ...]
    crosses: tuple[bytes, ...] = ()
    retired: tuple[bytes, ...] = ()
    version: int = 1
    signer: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class FloatingView:
    """The swarm's floating IPs, and the nodes that must not hold one."""

    addresses: tuple[str, ...]
    drained: tuple[NodeId, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterView:
    """*images* that one item has no room for are in further ones, whose ids sort after its own."""

    id: str
    epoch: int
    managers: tuple[ManagerView, ...]
    gossip_keys: tuple[GossipKey, ...]
    gossip_epoch: int
    gossip_preset: str
    data_path_port: int
    heartbeat: float
    images: tuple[str, ...] = ()  # digests that current and previous specs name
    gossip_knobs: Mapping[str, str] = frozendict()
    trust: TrustView | None = None
    encrypt_networks: bool = False
    tunnel_keys_known: bytes = b""  # as in Cluster
    floating: FloatingView | None = None
    is_rehearsal: bool = False  # no task has a way out of its host


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeView:
    """Where a node is, and its host's own interface on the ingress network."""

    id: NodeId
    name: str
    address: str
    port: int
    ingress: Endpoint | None = None
    role: Role = Role.WORKER  # what it is to be now
    underlay_mtu: int = 0  # 0: not known
    tunnel_keys: tuple[str, ...] = ()  # as in NodeFacts, like what follows
    detour_address: str = ""
    detour_key: str = ""
    data_address: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class LanView:
    """How a network is a part of the nodes' LAN."""

    driver: str
    mode: str
    parent: str  # unless the node's own configuration network *config* names another
    config: str = ""
    gateway_ipv6: str = ""
    flag: str = ""  # of an ipvlan
    more_gateways: tuple[str, ...] = ()  # one for each of the network's *more_subnets*


@dataclass(frozen=True, slots=True, kw_only=True)
class NetworkView:
    id: NetworkId
    name: str
    vni: int
    subnet: str
    gateway: str
    ingress: bool = False
    internal: bool = False
    mtu: int = 0
    encrypted: bool = False
    subnet_ipv6: str = ""  # "": it has none
    multicast: bool = False
    more_subnets: tuple[str, ...] = ()  # of both families
    lan: LanView | None = None  # None: it is an overlay


@dataclass(frozen=True, slots=True, kw_only=True)
class ServiceNetwork:
    network: NetworkId
    address: str = ""  # the virtual one; "" with dnsrr
    aliases: tuple[str, ...] = ()
    address_ipv6: str = ""  # "": the one that is paired with *address*, if any


@dataclass(frozen=True, slots=True, kw_only=True)
class ServiceView:
    """How a service is found: its name and virtual addresses, and the ports it publishes."""

    id: ServiceId
    name: str
    networks: tuple[ServiceNetwork, ...] = ()
    ports: tuple[PortConfig, ...] = ()
    inner: tuple[InnerPort, ...] = ()
    listens: int = 0  # on how many ports its tasks do, if it names none: a new one is waited for
    stack: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class EndpointView:
    """A task on a network. One that is not *ready* has an address, but is sent nothing.

    A container run by hand is of no *service*: its id stands for the task's, and it has *names*.
    """

    task: TaskId
    service: ServiceId
    slot: int
    node: NodeId
    network: NetworkId
    address: str
    mac: str
    ready: bool
    #: On the ingress network: what its version publishes, if the service has changed that since.
    ports: tuple[PortConfig, ...] = ()
    names: tuple[str, ...] = ()
    hostname: str = ""  # as the task's spec has it, which may be a template
    address_ipv6: str = ""  # "": the one that is paired with *address*, if any
    takes_ipv6: bool = True  # not a task that has turned it off
    ipv6_ports: tuple[str, ...] | None = ()  # on the ingress network: as in Observation
    opening: bool = False  # as in Observation; not on the ingress network, which has no names
    presumed: bool = False  # *ready* is a new leader's guess; never stored
    lost: bool = False  # given up with its node, which is down


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskAssignment:
    id: TaskId
    service: ServiceId
    service_name: str
    slot: int
    spec_version: int
    desired: Desired
    template: TaskTemplate
    endpoints: tuple[Endpoint, ...] = ()
    ports: tuple[PortConfig, ...] = ()  # of the host
    service_labels: Mapping[str, str] = frozendict()
    node: NodeId = NodeId("")
    registry_auth: str = field(default="", repr=False)
    drained: bool = False  # no load balancer sends to it any more
    part: str = ""  # the sidecar of which its node has made *template*; "": the task itself
    log_only: bool = False  # stopped, or of a job's earlier run: files and anonymous volumes go
    #: Whether its anonymous volumes belong to its replica, and so pass to the next task.
    keeps_volumes: bool = False

    @property
    def name(self) -> str:
        """Docker's name of the task: web.1.<id>, or of a global service web.<node>.<id>.

        A sidecar's has its own name in it: web.1.proxy.<id>.
        """
        part = f".{self.part}" if self.part else ""
        return f"{self.service_name}.{self.slot or self.node}{part}.{self.id}"


@dataclass(frozen=True, slots=True, kw_only=True)
class ImageView:
    """The nodes that hold the image *digest* whole."""

    digest: str
    nodes: tuple[NodeId, ...] = ()
    name: str = ""  # "busybox:1", of a copy
    is_copy: bool = False  # no task needs it here: the node keeps it for others
    reader: NodeId = NodeId("")  # while no node has it: the one that reads it from its registry
    is_pushed: bool = False  # the node's registry is to keep a copy of the tag *name*, "shop:2"
    media_type: str = ""  # of that tag's manifest
    pushed_at: float = 0.0
    #: Of a copy: a task may have to start here at any moment, also while the uplink is down.
    is_standby: bool = False
    #: If no node has it: the login for reading it from its registry. None: it is not to be read.
    registry_auth: str | None = field(default=None, repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class PayloadView:
    """The content of a secret or config that a task of this node has as a file."""

    id: str
    data: bytes = field(repr=False)
    is_template: bool = False


@dataclass(frozen=True, slots=True)
class HostTask:
    """A task on its host's own network. It has no endpoint, so the node's address counts."""

    task: TaskId
    node: NodeId
    ready: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class RouteView:
    """A service that the ingress or the gateway sends requests to (manager/routing.py)."""

    id: ServiceId
    name: str
    routes: str = ""  # as its label has them
    is_function: bool = False
    #: During an update that changes the routes: those of the version before, and its tasks.
    routes_before: str = ""
    outdated: tuple[TaskId, ...] = ()
    on_host: tuple[HostTask, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class ProxySecret:
    """A secret that the ingress on this node needs."""

    name: str
    labels: Mapping[str, str]
    data: bytes = field(repr=False)
    created_at: float = 0.0


RECORDS: dict[Kind, type] = {
    Kind.CLUSTER: ClusterView,
    Kind.NODE: NodeView,
    Kind.NETWORK: NetworkView,
    Kind.SERVICE: ServiceView,
    Kind.TASK: TaskAssignment,
    Kind.ENDPOINT: EndpointView,
    Kind.IMAGE: ImageView,
    Kind.SECRET: PayloadView,
    Kind.CONFIG: PayloadView,
    Kind.VOLUME: ReplicatedVolume,
    Kind.PROXY: Proxy,
    Kind.ROUTE: RouteView,
    Kind.PROXY_SECRET: ProxySecret,
}
