"""Objects: what the managers agree on, one record a thing, kept by Raft.

Pure. Every object has an *id*, the Raft index of its last change as *version* (set by apply, never
by a writer) and the wall-clock times of its creation and last change (set by the writer: apply
reads no clock). In the log are specs, assignments with their addresses, and the outcomes that
later decisions need; running statuses are observations (status.py) and never are.

These records are stored and sent (swarmlet.util.codec): fields are append-only.
"""

from __future__ import annotations

import enum
from collections.abc import Mapping
from dataclasses import field
from typing import ClassVar, Final, NewType, TypeAlias

from swarmlet.model.routes import is_routed
from swarmlet.model.specs import (
    ClusterSpec,
    NetworkSpec,
    NodeSpec,
    PortConfig,
    PublishMode,
    Role,
    ServiceSpec,
    Subnet,
    TaskTemplate,
)
from swarmlet.model.status import TaskState
from swarmlet.model.users import UserRole
from swarmlet.util.records import dataclass

ClusterId = NewType("ClusterId", str)
NodeId = NewType("NodeId", str)
ServiceId = NewType("ServiceId", str)
TaskId = NewType("TaskId", str)
NetworkId = NewType("NetworkId", str)


class Table(enum.StrEnum):
    """The tables of the state. The values are part of the log: never renamed, never reused."""

    CLUSTER = "cluster"
    NODE = "node"
    SERVICE = "service"
    REVISION = "revision"
    TASK = "task"
    NETWORK = "network"
    JOIN_TOKEN = "join_token"
    REQUEST = "request"
    SECRET = "secret"
    CONFIG = "config"
    IMAGE_TAG = "image_tag"
    CONTAINER_ENDPOINT = "container_endpoint"
    BINDING = "binding"
    BACKUP_SCHEDULE = "backup_schedule"
    VOLUME = "volume"
    FLOATING_IP = "floating_ip"
    PROXY = "proxy"
    CERTIFICATE = "certificate"
    ISSUER_KEY = "issuer_key"
    ALERT = "alert"
    USER = "user"
    INVITATION = "invitation"
    HISTORY = "history"
    STACK_REVISION = "stack_revision"
    FOLLOWED_STACK = "followed_stack"
    UPGRADE = "upgrade"
    FLEET = "fleet"
    FLEET_SITE = "fleet_site"
    FLEET_REVISION = "fleet_revision"
    ROLLOUT = "rollout"
    FLEET_TOKEN = "fleet_token"
    VOLUME_OPERATION = "volume_operation"
    SITE_SETTINGS = "site_settings"
    SITE_HISTORY = "site_history"
    ENROLLMENT_FILE = "enrollment_file"
    FLEET_MACHINE = "fleet_machine"
    REBOOT = "reboot"
    REBALANCE = "rebalance"


#: The tables that the previous release lacks, with the SCHEMA that brought them. An older manager
#: cannot apply their changes, so they are used once all managers know them (manager/levels.py).
SINCE: Final[Mapping[Table, int]] = {
    Table.BINDING: 25,
    Table.BACKUP_SCHEDULE: 25,
    Table.VOLUME: 25,
    Table.FLOATING_IP: 25,
    Table.PROXY: 25,
    Table.CERTIFICATE: 25,
    Table.ISSUER_KEY: 25,
    Table.ALERT: 25,
    Table.USER: 25,
    Table.INVITATION: 25,
    Table.STACK_REVISION: 25,
    Table.FOLLOWED_STACK: 25,
    Table.HISTORY: 25,
    Table.UPGRADE: 25,
    Table.FLEET: 25,
    Table.FLEET_SITE: 25,
    Table.FLEET_REVISION: 25,
    Table.ROLLOUT: 25,
    Table.FLEET_TOKEN: 26,
    Table.VOLUME_OPERATION: 26,
    Table.SITE_SETTINGS: 26,
    Table.SITE_HISTORY: 26,
    Table.ENROLLMENT_FILE: 26,
    Table.FLEET_MACHINE: 26,
    Table.REBOOT: 26,
    Table.REBALANCE: 26,
}


@dataclass(frozen=True, slots=True, kw_only=True)
class GossipKey:
    """The key that seals gossip during one epoch. All nodes share it."""

    epoch: int
    key: bytes
    made_at: float = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Roots:
    """The cluster's root certificates since the first was replaced, all DER; the words and the
    phases are those of identity/rotation.py."""

    active: tuple[bytes, ...]
    crosses: tuple[bytes, ...] = ()
    retired: tuple[bytes, ...] = ()
    version: int = 1
    phase: str = "stable"
    since: float = 0.0
    leaving: bytes = b""
    compromised: bool = False
    successor_key: bytes = b""  # PEM; of the newest root, until it signs


@dataclass(frozen=True, slots=True, kw_only=True)
class Rehearsal:
    """The swarm is a copy that was restored to try a backup out (manager/restores.py)."""

    volumes: tuple[str, ...] = ()  # they are removed with it
    kept: tuple[str, ...] = ()  # its host had these volumes before


@dataclass(frozen=True, slots=True, kw_only=True)
class Cluster:
    """The one record that says what this cluster is; its id is the cluster's."""

    table: ClassVar[Table] = Table.CLUSTER

    id: ClusterId
    spec: ClusterSpec = ClusterSpec()
    ca_certificate: bytes = b""  # DER; the root that signs
    ca_key: bytes = b""  # PEM; the log and the snapshots are sealed
    token_key: bytes = b""  # standing join tokens are derived from it
    token_generation: Mapping[str, int] = frozendict()  # role -> generation
    gossip_keys: tuple[GossipKey, ...] = ()  # previous, current, next; at most three
    gossip_epoch: int = 0  # the epoch to send with
    epoch: int = 0  # random; another one after a recovery from a lost quorum
    data_path_port: int = 4789
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    gossip_step_at: float = 0.0  # when the latest step of a change of keys was made
    gossip_revoked: int = 0  # keys of epochs below it are known to a removed node
    #: Epochs that ended with a recovery: what was good under them is good under this one.
    past_epochs: tuple[int, ...] = ()
    #: Raft servers that a recovery left behind: their logs may hold another history.
    retired_servers: tuple[int, ...] = ()
    log_key: int = 0  # the number that the key of each manager's log is to have
    roots: Roots | None = None  # None: ca_certificate is the only one there ever was
    level: int = 1  # the schema of the records that every manager knows
    #: Opens the managers' logs after a start (autolock); b"": each node's own key does.
    unlock_key: bytes = b""
    settled_after: int = 0  # the version before the last change of the settings
    is_wide: bool = False  # its nodes are far from each other: for gossip, where no user says
    ingress_removed: bool = False  # by a user: from then on none is listed unless there is one
    #: Digests of the WireGuard keys that are being changed (tunnel_keys_digest): as they were when
    #: this record was written, and as every node has acknowledged them.
    tunnel_keys_sent: bytes = b""
    tunnel_keys_known: bytes = b""
    #: Opens a manager's log that is sealed to another machine (manager/autolock.py).
    recovery_key: bytes = b""
    recovery_key_holder: str = ""  # outside the swarm: "user", "hub", or "" for nobody
    seals_managers: bool = False  # each manager's log is sealed to its machine
    #: Grows with each restore that takes the swarm's place. Of two copies the higher one counts.
    takeover: int = 0
    rehearsal: Rehearsal | None = None


class NodeState(enum.StrEnum):
    """The coarse decision about a node; DISCONNECTED lies between and is only observed."""

    READY = "ready"
    DOWN = "down"


#: Architectures as OCI images and Go name them -> as uname does, which Docker shows for nodes.
MACHINES = {"amd64": "x86_64", "arm64": "aarch64", "arm": "armv7l", "386": "i686"}
ARCHITECTURES = {machine: architecture for architecture, machine in MACHINES.items()}


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeFacts:
    """What a node says of itself when its session opens, and when it changes."""

    hostname: str = ""
    os: str = "linux"
    architecture: str = ""  # as in OCI images: amd64, arm64, arm
    nano_cpus: int = 0
    memory_bytes: int = 0
    engine_version: str = ""
    engine_labels: Mapping[str, str] = frozendict()
    address: str = ""  # where other nodes reach it
    port: int = 0  # TCP and UDP
    raft_server: int = 0  # 63 bits; 0: no Raft server here
    protocol_min: int = 1
    protocol_max: int = 1
    underlay_mtu: int = 0  # the least of its interface and its paths; 0: not measured yet
    raft_fault: str = ""  # why its manager takes no part, and what to do
    schema: int = 1  # of the replicated records that its release knows
    #: "0:<Base64>": the number of a WireGuard key of its, and its public half. Others send to the
    #: first. None: it cannot encrypt.
    tunnel_keys: tuple[str, ...] = ()
    #: Its end of the NAT tunnel: an address that is *address* if the node can only dial out, and
    #: the public half of a WireGuard key. Empty while no node needs one.
    detour_address: str = ""
    detour_key: str = ""
    data_address: str = ""  # where the packets of networks reach it, if that is not *address*

    @property
    def vtep(self) -> str:
        """Where the packets of networks reach the node."""
        return self.data_address or self.address

    @property
    def is_behind_router(self) -> bool:
        return bool(self.address) and self.address == self.detour_address


def tunnel_port(port: int, number: int) -> int:
    """The UDP port of a node's WireGuard key *number*; *port* is where other nodes reach it."""
    return (port + number) % 65_535 + 1


def nat_tunnel_port(port: int) -> int:
    """The UDP port of a node's end of the NAT tunnel, behind those of its keys."""
    return tunnel_port(port, 2)


@dataclass(frozen=True, slots=True, kw_only=True)
class Endpoint:
    """An address on one network."""

    network: NetworkId
    address: str = ""
    mac: str = ""
    address_ipv6: str = ""  # where the network has *pools_ipv6*
    is_late: bool = False  # its task was running already, and its other interfaces keep their names


@dataclass(frozen=True, slots=True, kw_only=True)
class Node:
    table: ClassVar[Table] = Table.NODE

    id: NodeId
    spec: NodeSpec
    facts: NodeFacts = NodeFacts()
    public_keys: tuple[bytes, ...] = ()  # SPKI, current first, then one pending renewal
    state: NodeState = NodeState.READY
    state_since: float = 0.0
    role: Role = Role.WORKER  # what its certificate and Raft say; spec.role is what is wanted
    ingress: Endpoint | None = None  # the host's own interface on the ingress network
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    issuer: str = ""  # digest of the root that signed its newest certificate
    settled_after: int = -1  # the version before the last change of its spec; -1: not known
    #: It is there only to vote. Its availability is always drain, so it runs no tasks. This is not
    #: in the spec, since Docker's clients send a spec back without the fields they do not know.
    witness: bool = False

    @property
    def may_hold_data(self) -> bool:
        """Whether the swarm may put copies of images or volumes on this node."""
        return not self.witness

    @property
    def present_role(self) -> Role:
        """What it may do now: a manager that was demoted votes until Raft has let it go."""
        return Role.MANAGER if Role.MANAGER in (self.spec.role, self.role) else Role.WORKER


@dataclass(frozen=True, slots=True, kw_only=True)
class VirtualAddress:
    network: NetworkId
    address: str
    address_ipv6: str = ""  # where the network has *pools_ipv6*


class UpdatePhase(enum.StrEnum):
    """Docker's names of the states of an update."""

    UPDATING = "updating"
    PAUSED = "paused"
    COMPLETED = "completed"
    ROLLBACK_STARTED = "rollback_started"
    ROLLBACK_PAUSED = "rollback_paused"
    ROLLBACK_COMPLETED = "rollback_completed"


@dataclass(frozen=True, slots=True, kw_only=True)
class UpdateStatus:
    phase: UpdatePhase
    started_at: float = 0.0
    completed_at: float = 0.0
    message: str = ""
    #: Whether it has paused because its version takes hosts down, or lacks its image: no task of
    #: that version is made then. None: an older leader wrote it.
    halted: bool | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Service:
    """*spec_version* grows when the task template changes: tasks of an older one are replaced.

    A job runs once for each.
    """

    table: ClassVar[Table] = Table.SERVICE

    id: ServiceId
    spec: ServiceSpec
    spec_version: int = 1
    previous_spec: ServiceSpec | None = None
    virtual_addresses: tuple[VirtualAddress, ...] = ()
    ports: tuple[PortConfig, ...] = ()  # spec.endpoint.ports with every published port chosen
    update: UpdateStatus | None = None
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    #: What the registry of its image wants to see (X-Registry-Auth); for its nodes' eyes only.
    registry_auth: str = field(default="", repr=False)
    spec_version_at: float = 0.0  # when it got this *spec_version*; 0.0: it is the first
    image_at: float = 0.0  # when its tag was given this digest; 0.0: before that was kept
    due_at: float = 0.0  # when its latest run was due, or since when its schedule counts
    run_version: int = 0  # the *spec_version* of that run; of another one no tasks are made
    settled_after: int = -1  # the version before the last change of its spec; -1: not known
    #: Whether its tasks write to node-local volumes, where only their nodes can tell: an image may
    #: declare a VOLUME, and a volume's name may stand for an NFS share. None: the spec tells.
    has_local_volumes: bool | None = None
    #: The sources of its mounts that name replicated volumes. They bind no replica to a node.
    replicated: tuple[str, ...] = ()
    #: The node of each volume or directory as it was found when the service began to mount it. Its
    #: tasks start there, until a stored binding takes over.
    volume_nodes: Mapping[str, NodeId] = frozendict()
    #: The sources of its writable bind mounts that nodes have reported as local directories.
    directories: tuple[str, ...] = ()
    #: Whether those bind a single replica. False until a service of 1.0.0 is updated.
    binds_directories: bool = False
    had_several: bool = False  # replicas, in an earlier spec
    #: Volumes with files whose place an empty one has taken, without a user's consent.
    replaced_volumes: tuple[str, ...] = ()
    #: The *spec_version* to which a rollback has returned a job that had completed with it.
    completed_version: int = 0

    @property
    def completed_earlier(self) -> bool:
        """Whether it is a job that is complete without running in this version."""
        return self.completed_version == self.spec_version and self.spec.schedule is None

    @property
    def due_version(self) -> int:
        """The version whose tasks count. A change of a scheduled job waits for its next run."""
        return self.run_version if self.spec.schedule and self.run_version else self.spec_version

    @property
    def is_published(self) -> bool:
        """Whether it has a port on every node."""
        return any(port.mode is PublishMode.INGRESS for port in self.ports)

    def is_on(self, network: Network) -> bool:
        """Whether its tasks need *network*: they are attached to it, or reached through it."""
        if network.spec.ingress:
            return self.is_published or needs_proxy_address(self.spec.labels, self.spec.task)
        return any(attachment.target == network.id for attachment in self.spec.task.networks)


def needs_proxy_address(labels: Mapping[str, str], template: TaskTemplate) -> bool:
    """Whether a task of a service with *labels* is on the ingress network for the proxies' sake."""
    return is_routed(labels) and not template.network_mode


@dataclass(frozen=True, slots=True, kw_only=True)
class Revision:
    """What tasks of one spec version were made from, kept while one refers to it."""

    table: ClassVar[Table] = Table.REVISION

    id: str  # revision_id(service, spec_version)
    service: ServiceId
    spec_version: int
    task: TaskTemplate
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    ports: tuple[PortConfig, ...] = ()  # of the service then


def revision_id(service: ServiceId, spec_version: int) -> str:
    return f"{service}.{spec_version}"


class Desired(enum.IntEnum):
    """What the managers want of a task; it only grows. Docker's numbers."""

    READY = 384  # prepared, but not started yet
    RUNNING = 512
    SHUTDOWN = 640
    REMOVE = 800


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """How a task ended, for good."""

    state: TaskState  # a terminal one
    at: float
    message: str = ""
    error: str = ""
    exit_code: int | None = None
    log_tail: tuple[str, ...] = ()  # last lines it wrote, at most LOG_TAIL_LINES


LOG_TAIL_LINES = 10
LOG_TAIL_LINE_CHARACTERS = 200


@dataclass(frozen=True, slots=True, kw_only=True)
class Task:
    """One life of a replica. A restart elsewhere is another task in the same slot."""

    table: ClassVar[Table] = Table.TASK

    id: TaskId
    service: ServiceId
    spec_version: int
    slot: int = 0  # 0: of a global service
    node: NodeId = NodeId("")  # "": not placed yet
    desired: Desired = Desired.RUNNING
    endpoints: tuple[Endpoint, ...] = ()
    outcome: Outcome | None = None
    not_before: float = 0.0  # the leader's clock: a replacement waits out the restart delay
    attempt: int = 0  # how many tasks of this spec version failed in the place before
    only_node: NodeId = NodeId("")  # of a global service: the one node that it is for
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    #: Ports of its node, for those that its service publishes in host mode without a number.
    host_ports: tuple[int, ...] = ()

    @property
    def place(self) -> tuple[int, NodeId]:
        """What the task fills: a slot, or the node of a global service."""
        return self.slot, self.only_node

    @property
    def completed(self) -> bool:
        """Whether it ended well, by itself."""
        return self.outcome is not None and self.outcome.state is TaskState.COMPLETE


@dataclass(frozen=True, slots=True, kw_only=True)
class Network:
    table: ClassVar[Table] = Table.NETWORK

    id: NetworkId
    spec: NetworkSpec
    subnet: str
    gateway: str
    vni: int
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    subnet_ipv6: str = ""  # "": it has none
    #: The flag that holds. Older releases stored the option and ignored it: their networks may
    #: share a parent with others that have another flag, so they go on without one.
    ipvlan_flag: str = ""
    #: What IPv6 addresses are given of beside IPv4, *subnet_ipv6* first. Without any they are
    #: paired: each has the place of its IPv4 address, which older releases understand, too.
    pools_ipv6: tuple[Subnet, ...] = ()
    encrypted_by_default: bool = False  # by the swarm's setting, and not by its own option

    @property
    def encrypted(self) -> bool:
        return self.encrypted_by_default or self.spec.encrypted

    @property
    def subnets(self) -> tuple[Subnet, ...]:
        """What addresses are given of, in this order: IPv4 subnets, or of IPv6 alone."""
        first = Subnet(subnet=self.subnet, gateway=self.gateway, ip_range=self.spec.ip_range)
        return first, *self.spec.more

    @property
    def is_paired(self) -> bool:
        return bool(self.subnet_ipv6) and not self.pools_ipv6

    @property
    def all_subnets(self) -> tuple[Subnet, ...]:
        """Those of both families."""
        if self.is_paired:
            return *self.subnets, Subnet(subnet=self.subnet_ipv6, gateway=self.spec.gateway_ipv6)
        return *self.subnets, *self.pools_ipv6

    @property
    def more(self) -> tuple[Subnet, ...]:
        """All but the first of each family."""
        return *self.spec.more, *self.pools_ipv6[1:]


@dataclass(frozen=True, slots=True, kw_only=True)
class JoinToken:
    """An issued token: only the digest of its secret is known here."""

    table: ClassVar[Table] = Table.JOIN_TOKEN

    id: str
    role: Role
    secret_digest: bytes
    expires_at: float
    uses_left: int
    labels: Mapping[str, str] = frozendict()
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0

    def is_open(self, now: float) -> bool:
        """Whether a node may still join with it."""
        return self.uses_left > 0 and self.expires_at > now


@dataclass(frozen=True, slots=True, kw_only=True)
class Payload:
    """Content that the cluster keeps for files of its services' containers. It never changes."""

    id: str
    name: str
    data: bytes = field(repr=False)
    labels: Mapping[str, str] = frozendict()
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    templating: str = ""  # "golang": the content is a template, which each task's node fills in
    removed: bool = False  # users see it no more; it stays for tasks that still have it


@dataclass(frozen=True, slots=True, kw_only=True)
class Secret(Payload):
    """Its content is sent only to the nodes whose tasks need it."""

    table: ClassVar[Table] = Table.SECRET


@dataclass(frozen=True, slots=True, kw_only=True)
class Config(Payload):
    table: ClassVar[Table] = Table.CONFIG


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """A request that was carried out: the same id again is not carried out twice."""

    table: ClassVar[Table] = Table.REQUEST

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    made: str = ""  # what the answer tells: an id, a token, names


@dataclass(frozen=True, slots=True, kw_only=True)
class ImageTag:
    """What a tag means in the swarm's own registry; the id is REPOSITORY:TAG."""

    table: ClassVar[Table] = Table.IMAGE_TAG

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    digest: str = ""
    size: int = 0  # of the manifest
    media_type: str = ""
    node: NodeId = NodeId("")  # that it was pushed to
    role: Role = Role.WORKER  # of that node then


@dataclass(frozen=True, slots=True, kw_only=True)
class ContainerEndpoint:
    """The address that a container run by hand has on a network of the swarm while it is up."""

    table: ClassVar[Table] = Table.CONTAINER_ENDPOINT

    id: str  # endpoint_id(container, network)
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    container: str = ""
    node: NodeId = NodeId("")
    endpoint: Endpoint = Endpoint(network=NetworkId(""))
    names: tuple[str, ...] = ()  # on that network; the container's own is the first
    address_ipv6: str = ""  # if it has asked for one


def endpoint_id(container: str, network: str) -> str:
    """The id of what is told of a task or a container on one network."""
    return f"{container}.{network}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Binding:
    """The node that has the volumes of one replica.

    It is keyed by the service's name, so it outlives the replica's tasks and the service itself.
    """

    table: ClassVar[Table] = Table.BINDING

    id: str  # binding_id(service, slot)
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    service: str = ""
    slot: int = 0
    service_id: ServiceId = ServiceId("")  # of the service that used the volumes last
    node: NodeId = NodeId("")  # "": the data was given up, and the next task may start anywhere
    hostname: str = ""  # for messages after the node was removed
    volumes: tuple[str, ...] = ()
    marks: tuple[int, ...] = ()  # replicas.volume_marks()
    has_anonymous: bool = False  # some of *volumes* have no name in the spec
    #: Nodes that still have a copy that was given up. No replica is newly placed on such a copy.
    abandoned: tuple[NodeId, ...] = ()
    #: While these are set, `volume move` copies the volume, and no task is placed on it.
    move_id: str = ""
    moving_to: NodeId = NodeId("")
    #: The volume was moved to *node*, which reports the replica only after it has run there.
    is_unreported: bool = False
    #: The targets of cancelled moves that may still have a copy, each with the id of its move.
    cancelled: Mapping[NodeId, str] = frozendict()
    directories: tuple[str, ...] = ()  # of the node, which bind the replica as *volumes* do


@dataclass(frozen=True, slots=True, kw_only=True)
class VolumeOperation:
    """A move or a conversion of a volume, which the leader carries out (addons/volumes)."""

    table: ClassVar[Table] = Table.VOLUME_OPERATION

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    volume: str = ""
    action: str = ""  # "move", "cancel-move" or "update"
    arguments: Mapping[str, str] = frozendict()  # by their names in the API
    state: str = "running"  # then perhaps "cancelling"; at last "done", "failed" or "cancelled"
    error: str = ""
    #: What its process has found before it changed anything, and needs to resume or to undo it.
    source: str = ""
    target: str = ""
    volumes: tuple[str, ...] = ()
    #: For those who follow it.
    notes: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    copied: int = 0
    size: int = 0  # bytes of the copy that is being made; 0 between copies

    @property
    def is_active(self) -> bool:
        return self.state in ("running", "cancelling")


def binding_id(service: str, slot: int) -> str:
    return f"{service}.{slot}"


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupResult:
    """How one run of the backup schedule ended."""

    run: str = ""
    request: int = 0  # the schedule's, when the run began
    started_at: float = 0.0
    outcome: str = ""  # complete, partial or failed
    message: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupSchedule:
    """Where and how often the swarm is backed up (backups.py). Only managers have it."""

    table: ClassVar[Table] = Table.BACKUP_SCHEDULE

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    repository: str = field(default="", repr=False)  # a URL may have a password in it
    repository_id: str = ""  # restic's; no run writes to another one
    password: str = field(default="", repr=False)
    variables: Mapping[str, str] = field(default=frozendict(), repr=False)
    every: float = 0.0
    keep: Mapping[str, int] = frozendict()
    node: NodeId = NodeId("")  # the manager on which the repository was checked
    request: int = 0  # grows when a run is wanted at once
    last: BackupResult | None = None
    complete_at: float = 0.0  # when the last complete run began
    saved: Mapping[str, float] = frozendict()  # when each volume was saved last, by volume_key()
    #: These three name directories of bind mounts by their paths, and volumes by their names.
    included: tuple[str, ...] = ()
    excluded: tuple[str, ...] = ()
    undecided: tuple[str, ...] = ()  # the last run found them in neither list, and left them out
    saves_devices: bool = False  # local volumes with a `device` need not be included by name
    read_limit: int | None = None  # bytes that may be read back in a day
    size: int = 0  # of the repository's data, when a share was read back last
    shares_read: int = 0
    read_at: float = 0.0
    verified_at: float = 0.0  # when `backup verify` last found a backup whole
    damaged: tuple[str, ...] = ()  # the backups that lack data
    bad_packs: tuple[str, ...] = ()  # damaged files of the repository that could not be removed
    #: While *request* is this, a restore is unfinished, and a backup would lack data.
    paused_request: int | None = None
    shares_with_hub: bool = False  # the fleet's hub keeps all that opens the repository
    live: tuple[str, ...] = ()  # what the last run read without a consistent copy
    other_swarms: int = 0  # that have backups in the repository

    @property
    def is_paused(self) -> bool:
        return self.paused_request == self.request


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicatedVolume:
    """A volume with copies on several nodes (manager/replication.py). Every node is sent it.

    The writer is in *in_sync*, and that is a subset of *nodes*. All three are empty until the
    volume is placed, and after it was removed.
    """

    table: ClassVar[Table] = Table.VOLUME

    id: str  # random: a volume that is created again under the same name has another one
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    name: str = ""  # it changes when a plain volume is converted
    labels: Mapping[str, str] = frozendict()
    size: int = 0  # bytes, a whole number of MiB; it only grows
    copies: int = 0  # how many are wanted
    nodes: tuple[NodeId, ...] = ()  # they hold a copy, or are building one
    in_sync: tuple[NodeId, ...] = ()  # they have every write that was acknowledged as flushed
    writer: NodeId = NodeId("")  # the only node that may mount it
    epoch: int = 0  # grows whenever the writer changes
    revision: int = 0  # grows with every change of the record
    #: Until this is set, the volume holds nothing, and no container may use it.
    formatted: bool = False
    #: The writer may go on alone without the managers, so *in_sync* may be out of date and the
    #: managers never promote a copy by themselves.
    manual_failover: bool = False
    #: The writer is to give the volume to no new user, unmount it, and propose `released`.
    next_writer: NodeId = NodeId("")
    #: These nodes are to delete their copies. Nothing else makes a node delete one: a record may
    #: be missing or old because the managers were restored from a backup.
    discarded: tuple[NodeId, ...] = ()
    removed: bool = False  # users no longer see it; it stays until all copies are deleted
    moving_to: NodeId = NodeId("")  # where a user has asked for the writer to be
    fenced: NodeId = NodeId("")  # the writer before a failover, until the new one has answered
    stale_since: Mapping[NodeId, float] = frozendict()  # when copies left *in_sync*
    cluster_epoch: int = 0  # differs from the cluster's after a recovery, which may lose changes
    held_by: str = ""  # the id of a conversion that copies its files; no task runs meanwhile
    #: The managers and all of *nodes* know generations (storage/generations.py). None can be
    #: rolled back to a release that does not.
    has_generations: bool = False
    #: Every copy in sync has reached it. One that has not was restored from an older disk image.
    generation: tuple[int, int, int] = (0, 0, 0)
    forced_epoch: int = 0  # the last one that began with `volume promote`
    #: These nodes set their copies aside, because those may have what that promotion gave up.
    displaced: tuple[NodeId, ...] = ()
    #: An inconsistent copy was promoted in this epoch, so its file system is checked in full.
    inconsistent_epoch: int = 0
    #: The hosts of these nodes shut down, and the volume needs them no longer for that.
    leaving: tuple[NodeId, ...] = ()
    #: Standalone containers on the writer mount it. They cannot follow it to another node.
    has_containers: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class FloatingIp:
    """An address that one node of its LAN holds at a time. Which one is not stored."""

    table: ClassVar[Table] = Table.FLOATING_IP

    id: str  # the address, in its shortest form
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Issuers:
    """Where the ingress gets certificates for the hosts that have none of a user (issuers.py)."""

    directory: str = ""  # the URL of an ACME CA; "": none is asked
    email: str = ""
    roots: str = ""  # PEM: CAs that the directory's own HTTPS may have, besides the host's
    swarm_ca: bool = False
    domains: tuple[str, ...] = ()  # that the next root of the swarm's CA is to permit
    #: For DNS-01: the secret with the provider's credentials, or whether the fleet's hub has them.
    dns_secret: str = ""
    dns_by_hub: bool = False
    binding_secret: str = ""  # with the key for external account binding

    @property
    def has_any(self) -> bool:
        return bool(self.directory) or self.swarm_ca


@dataclass(frozen=True, slots=True, kw_only=True)
class Proxy:
    """The ingress, the function gateway or the dashboard is enabled, with these settings."""

    table: ClassVar[Table] = Table.PROXY

    id: str  # one of proxies.PROXIES
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    node_label: str = ""  # KEY or KEY=VALUE of the nodes that run it; "": all do
    listen: str = ""
    listen_tls: str = ""
    trusted: tuple[str, ...] = ()  # subnets of other proxies, whose X-Forwarded-For counts
    access_log: bool = False
    timeout: float = 0.0  # of a function's call
    callbacks: tuple[str, ...] = ()  # hosts that callbacks may go to although they are local
    issuers: Issuers = Issuers()
    hosts: tuple[str, ...] = ()  # further names for the dashboard's certificate
    certificate: str = ""  # the secret with a user's own certificate for the dashboard


@dataclass(frozen=True, slots=True, kw_only=True)
class IssuerKey:
    """The key of the ACME account, or of the swarm's CA for web sites. It stays on the managers."""

    table: ClassVar[Table] = Table.ISSUER_KEY

    id: str  # which of those in issuers.py
    key: bytes = field(repr=False)  # PEM
    certificate: bytes = b""  # the CA's root, PEM
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    #: Of a root that is being replaced: its certificate by the new root, and until when it signs.
    cross_signed: bytes = b""
    valid_until: float = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class AcmeOrder:
    """An order that an ACME CA has accepted, with all that a leader needs to finish it."""

    directory: str
    key: bytes = field(repr=False)  # of the certificate to come, PEM
    url: str = ""
    token: str = ""  # of the HTTP-01 challenge; "" with DNS-01
    answer: str = ""  # to the challenge; "" if the host is validated already


@dataclass(frozen=True, slots=True, kw_only=True)
class HostCertificate:
    """The certificate that the swarm has got for a host, and its attempts to get the next one."""

    table: ClassVar[Table] = Table.CERTIFICATE

    id: str  # the host
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    issuer: str = ""  # an ACME directory, or "swarm-ca"; "" while there is no certificate
    pem: bytes = field(default=b"", repr=False)  # the chain and the key
    valid_from: float = 0.0
    valid_until: float = 0.0
    order: AcmeOrder | None = None
    #: The last attempt with an ACME CA: when it ended, and the seconds until the next may begin.
    completed_at: float = 0.0
    pause: float = 0.0
    settings_version: int = 0  # of the Proxy with which it was made
    error: str = ""
    failures: int = 0  # in a row
    limited_by: str = ""  # the directory whose rate limit is the reason for the pause
    renew_from: float = 0.0  # as the CA has advised (RFC 9773); 0: it has not
    is_forced: bool = False  # `ingress renew` has asked for a new one


@dataclass(frozen=True, slots=True, kw_only=True)
class Incident:
    """A condition that has lasted. It is kept until the receiver was told of its end."""

    id: str
    condition: str  # such as "node-down/h3"
    since: float
    completed_at: float = 0.0  # 0 while it lasts
    severity: int = 0  # the worst so far: 1 is a warning, 2 is critical
    told: int = 0  # the severity that the receiver knows of
    summary: str = ""
    cause: str = ""
    command: str = ""
    by_other: bool = False  # another manager has reported it, and reports its end


@dataclass(frozen=True, slots=True, kw_only=True)
class AlertState:
    incidents: tuple[Incident, ...] = ()
    dropped: int = 0  # incidents that had to make room before they were sent


@dataclass(frozen=True, slots=True, kw_only=True)
class Alert:
    """A receiver of messages about the swarm's conditions. It stays on the managers."""

    table: ClassVar[Table] = Table.ALERT

    id: str  # its name
    url: str = field(repr=False)  # a secret
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    after: float = 0.0  # seconds for which a condition must last
    heartbeat: float = 0.0  # seconds between two signs of life; 0: none are sent
    severity: int = 1  # the least that is reported
    #: Until when nothing is sent about a condition, about a kind, or with "" about anything.
    silences: Mapping[str, float] = frozendict()
    state: AlertState = AlertState()  # written by the leader (daemon/alerting.py)


@dataclass(frozen=True, slots=True, kw_only=True)
class Fleet:
    """This swarm's part in a fleet, as its hub or as a site. There is at most one."""

    table: ClassVar[Table] = Table.FLEET

    id: str = "fleet"
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    site: str = ""  # this swarm's name in the fleet; "" on the hub
    addresses: tuple[str, ...] = ()  # HOST:PORT, where sites reach the hub
    hub_certificate: str = ""  # PEM, as are the next two
    certificate: str = ""  # this swarm's own
    key: str = field(default="", repr=False)
    listen: str = ""  # of the hub: [ADDRESS:]PORT
    token_key: bytes = field(default=b"", repr=False)  # of the hub: it signs join tokens
    view_only: bool = False  # of a site: the hub's users are viewers here
    dns_secret: str = ""  # of the hub: the secret with which it answers its sites' DNS-01


@dataclass(frozen=True, slots=True, kw_only=True)
class SiteSettings:
    """The maintenance window, and what the hub has last configured. There is at most one."""

    table: ClassVar[Table] = Table.SITE_SETTINGS

    id: str = "site"
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    window: str = ""  # such as 02:00-04:00
    time_zone: str = ""  # of the window; "": the leader's
    order: str = ""  # the ID of the hub's order that was applied last
    #: As JSON, in the form of sitefile/settings.py: what that order has set, and what those
    #: settings were before the hub first set them, to which a rollback may have to return.
    applied: str = field(default="", repr=False)
    original: str = field(default="", repr=False)
    changed: tuple[str, ...] = ()  # the sections that the order has changed
    warnings: tuple[str, ...] = ()
    reboot: bool = False  # within the window, the nodes whose operating systems ask for it
    rebalance: bool = False  # within the window, the services that are spread unevenly


class RebootStep(enum.StrEnum):
    WAITING = "waiting"  # until the swarm can spare a node
    DRAINING = "draining"
    REBOOTING = "rebooting"
    REBALANCING = "rebalancing"
    COMPLETE = "complete"
    CANCELLED = "cancelled"


@dataclass(frozen=True, slots=True, kw_only=True)
class Reboot:
    """The latest rolling reboot (manager/reboots.py). There is at most one."""

    table: ClassVar[Table] = Table.REBOOT

    id: str = "reboot"
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0  # when its step began
    step: RebootStep = RebootStep.WAITING
    halted: str = ""  # why it stays at that step
    pending: tuple[NodeId, ...] = ()
    done: tuple[NodeId, ...] = ()
    node: NodeId = NodeId("")  # the pending one that is drained or reboots
    boot_id: str = ""  # of that node, from before
    known: tuple[str, ...] = ()  # what was not well at the start, and is not waited for
    timeout: float = 900.0  # for each step
    is_forced: bool = False
    origin: str = "user"  # or "window", or "hub"
    order: str = ""  # the hub's last order, which later reboots keep
    epoch: int = 0  # of the cluster: a swarm that is restored or recovered does not go on with it

    @property
    def is_active(self) -> bool:
        return not self.halted and self.step not in (RebootStep.COMPLETE, RebootStep.CANCELLED)


@dataclass(frozen=True, slots=True, kw_only=True)
class Rebalance:
    """The latest time that the tasks of a service were spread out (manager/evictions.py)."""

    table: ClassVar[Table] = Table.REBALANCE

    id: ServiceId
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    is_active: bool = True
    moved: int = 0
    error: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class FleetSite:
    """A site that has joined this hub. Its reports are not stored."""

    table: ClassVar[Table] = Table.FLEET_SITE

    id: str  # its name
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    certificate: str = ""  # PEM; the only one that the hub accepts for this name
    labels: Mapping[str, str] = frozendict()
    #: For its Compose files. They may be secrets.
    variables: Mapping[str, str] = field(default=frozendict(), repr=False)
    variables_serial: int = 0  # the index of the log at which they were last changed
    recovery_key: str = field(default="", repr=False)  # of its managers, as `unlock` takes it
    takeover: int = 0  # the highest Cluster.takeover that it has shown; lower ones are refused
    backup_access: str = field(default="", repr=False)  # JSON: what opens its repository
    domains: tuple[str, ...] = ()  # in which the hub answers DNS-01 for it


@dataclass(frozen=True, slots=True, kw_only=True)
class SiteIncident:
    """A problem that a site has had."""

    id: str  # of the site's condition
    severity: str = ""
    summary: str = ""
    began_at: float = 0.0
    ended_at: float = 0.0  # 0: it goes on


@dataclass(frozen=True, slots=True, kw_only=True)
class SiteHistory:
    """What a hub remembers of a site, also after that has left (manager/incidents.py)."""

    table: ClassVar[Table] = Table.SITE_HISTORY

    id: str  # the site's name
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    incidents: tuple[SiteIncident, ...] = ()  # the oldest first
    left_at: float = 0.0  # 0: it is in the fleet
    labels: Mapping[str, str] = frozendict()  # those with which it has left


@dataclass(frozen=True, slots=True, kw_only=True)
class FleetToken:
    """A join token of this hub that fixes a site's name or labels, or has a number of uses."""

    table: ClassVar[Table] = Table.FLEET_TOKEN

    id: str  # a hash of its secret
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    expires_at: float = 0.0
    site: str = ""  # "": any name
    labels: Mapping[str, str] = frozendict()
    uses_max: int = 0  # 0: any number
    uses: int = 0

    @property
    def short_id(self) -> str:
        return self.id[:8]

    @property
    def is_used_up(self) -> bool:
        return 0 < self.uses_max <= self.uses


@dataclass(frozen=True, slots=True, kw_only=True)
class Approval:
    """What an admin of the hub has decided that a blank machine becomes."""

    action: str = ""  # join, new-site or restore
    site: str = ""
    role: str = ""  # of a machine that joins: worker, manager or witness
    replaces: str = ""  # the name of a node, which then decides the role
    name: str = ""  # of the node; "": its host's
    labels: Mapping[str, str] = frozendict()  # of a new site, or of a node that joins
    variables: Mapping[str, str] = field(default=frozendict(), repr=False)  # of a new site
    by: str = ""  # the admin, whom the site's history names


@dataclass(frozen=True, slots=True, kw_only=True)
class EnrollmentFile:
    """A file from `fleet provision`, with which blank machines may wait at this hub."""

    table: ClassVar[Table] = Table.ENROLLMENT_FILE

    id: str  # a hash of its secret
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    expires_at: float = 0.0  # 0: never
    approval: Approval | None = None  # for the first machine that shows it, which uses it up


@dataclass(frozen=True, slots=True, kw_only=True)
class FleetMachine:
    """A machine that has been approved at this hub. Those that wait are not stored."""

    table: ClassVar[Table] = Table.FLEET_MACHINE

    id: str  # a hash of its key
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    code: str = ""
    facts: str = ""  # JSON: what it said of itself when it was approved
    approval: Approval = field(default_factory=Approval)
    certificate: str = ""  # PEM, of the site that it has created
    done_at: float = 0.0  # from then on it gets nothing


@dataclass(frozen=True, slots=True, kw_only=True)
class FleetRevision:
    """A Compose project that the hub gives to sites (manager/rollouts.py), or a release of
    swarmlet (manager/siteupgrades.py)."""

    table: ClassVar[Table] = Table.FLEET_REVISION

    id: str  # STACK/NUMBER
    stack: str
    number: int = 0
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    selector: Mapping[str, str] = frozendict()  # the labels that a site must have
    project: str = field(default="", repr=False)  # packed by addons/fleet/project.py
    images: Mapping[str, str] = frozendict()  # each name in the files, and it with its digest
    timeout: float = 0.0  # seconds for a site's services to converge
    bandwidth: int = 0  # bytes a second for each site's images; 0: any number
    serial: int = 0
    is_complete: bool = False  # its rollout is, so each site that it selects gets it
    withdrawn: int = 0  # the serial number of its rollback
    release: str = ""  # of an upgrade, whose images hold its packages
    upgrade_request: str = ""  # the body of POST /swarmlet/upgrade for each site
    backup_first: bool = False
    is_urgent: bool = False  # sites do not wait for their maintenance windows


class RolloutPhase(enum.StrEnum):
    ROLLING = "rolling"
    PAUSED = "paused"
    HALTED = "halted"
    COMPLETE = "complete"
    ROLLED_BACK = "rolled back"


@dataclass(frozen=True, slots=True, kw_only=True)
class Rollout:
    """That of the newest FleetRevision of a stack."""

    table: ClassVar[Table] = Table.ROLLOUT

    id: str  # the stack's name
    number: int = 0  # of the revision
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    serial: int = 0  # rises when it is resumed after a failure, so that sites try again
    waves: tuple[str, ...] = ()
    soak: float = 0.0
    phase: RolloutPhase = RolloutPhase.ROLLING
    message: str = ""  # why it has halted
    admitted: tuple[str, ...] = ()  # the sites that were given the revision, in that order
    wave: int = 0
    wave_start: int = 0  # where its sites begin among the admitted
    has_substitute: bool = False  # one was admitted since all its sites had gone offline
    #: Sites that have failed or are skipped, each with the serial number of its way back.
    reverted: Mapping[str, int] = frozendict()
    #: Why each site has failed: the cause in the first line, and then what its tasks have left.
    failures: Mapping[str, str] = frozendict()
    first: tuple[str, ...] = ()  # the sites that a user has chosen as the first wave
    preferred: tuple[str, ...] = ()  # those at which the revision before has failed


@dataclass(frozen=True, slots=True, kw_only=True)
class ApiToken:
    name: str
    digest: str = field(repr=False)  # SHA-256 of the token
    created_at: float = 0.0
    expires_at: float = 0.0  # 0: never


@dataclass(frozen=True, slots=True, kw_only=True)
class User:
    """A person or a program that may use the API from the network. Only managers have it."""

    table: ClassVar[Table] = Table.USER

    id: str  # the name
    role: UserRole
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    password_hash: str = field(default="", repr=False)  # a PHC string; "": tokens only
    session_key: bytes = field(default=b"", repr=False)  # signs sessions; another one ends them
    tokens: tuple[ApiToken, ...] = ()
    #: The ids of sessions that were signed out, each with the time until which that matters.
    signed_out: Mapping[str, float] = frozendict()
    #: On a hub, a selector of the only sites that the user may reach (api/users/sitelimit.py).
    sites: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Invitation:
    """Lets whoever has its token create one user with this role."""

    table: ClassVar[Table] = Table.INVITATION

    id: str  # SHA-256 of the token
    role: UserRole
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    expires_at: float = 0.0
    by: str = ""  # the admin who made it; "": root
    sites: str = ""  # as of a User


@dataclass(frozen=True, slots=True)
class Difference:
    """A field before and after a change, redacted. "": it had or has no value."""

    field: str
    old: str
    new: str


@dataclass(frozen=True, slots=True, kw_only=True)
class HistoryEntry:
    """What a user has done to one object (manager/history.py)."""

    table: ClassVar[Table] = Table.HISTORY

    id: str  # a number that counts up
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    by: str = ""  # this and the next two are the Caller's
    via: str = ""
    detail: str = ""
    action: str = ""  # create, update, rollback or remove
    kind: str = ""  # the object's table
    object_id: str = ""
    name: str = ""
    differences: tuple[Difference, ...] = ()
    omitted: int = 0  # further differences
    revision: int = 0  # counts the changes of one service
    #: That service's spec after the change, packed, for a rollback. The API never shows it.
    spec: bytes = field(default=b"", repr=False)


class DeployState(enum.StrEnum):
    DEPLOYING = "deploying"
    DEPLOYED = "deployed"
    FAILED = "failed"
    INTERRUPTED = "interrupted"


@dataclass(frozen=True, slots=True, kw_only=True)
class FailedTask:
    """What a failed revision keeps of one of its tasks, which a rollback may remove."""

    name: str
    node: str = ""
    exit_code: int | None = None
    error: str = ""
    log: tuple[str, ...] = ()  # its last lines


@dataclass(frozen=True, slots=True, kw_only=True)
class StackRevision:
    """One deployment of a stack (manager/stacks.py). It stays on the managers."""

    table: ClassVar[Table] = Table.STACK_REVISION

    id: str  # STACK/NUMBER
    stack: str
    number: int = 0
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    state: DeployState = DeployState.DEPLOYING
    message: str = ""  # why it has failed
    by: str = ""  # this and the next two are the Caller's
    via: str = ""
    detail: str = ""
    source: str = ""  # the ID of the commit, or of whatever else was deployed
    is_followed: bool = False  # the leader's process deploys it, for a FollowedStack
    is_found: bool = False  # it records changes that were made without a deployment
    atomic: bool = False
    #: The revision to which an atomic one returns, and that a rollback restores. 0 is a stack
    #: without objects.
    fallback: int = 0
    restores: int | None = None
    #: The rest is set when it is deployed. This is a manager.stackcontent.Content, compressed.
    content: bytes = field(default=b"", repr=False)
    images: tuple[str, ...] = ()
    payloads: tuple[str, ...] = ()  # the ids of its secrets and configs, which are kept for it
    changes: tuple[str, ...] = ()
    deployment: str = ""  # the ID under which it was submitted
    #: Until it has ended: what was submitted, compressed, so that the next leader can go on.
    submission: bytes = field(default=b"", repr=False)
    warnings: tuple[str, ...] = ()
    backup: str = ""  # the ID of the backup that was made before its first change
    failed_tasks: tuple[FailedTask, ...] = ()
    incomplete_jobs: tuple[str, ...] = ()  # a rollback to it runs these, and no other job
    #: The variables that its files took as empty; None if that is not known, as for one of 1.0.0.
    unset: tuple[str, ...] | None = None
    files: bytes = field(default=b"", repr=False)  # its source (model/stacksource.py)


@dataclass(frozen=True, slots=True, kw_only=True)
class FollowedStack:
    """A stack that the leader keeps as its source says (addons/gitops). Only managers have it."""

    table: ClassVar[Table] = Table.FOLLOWED_STACK

    id: str  # the stack's name
    source: str  # its kind, such as "git"
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    settings: Mapping[str, str] = frozendict()
    credentials: Mapping[str, str] = field(default=frozendict(), repr=False)
    every: float = 0.0
    timeout: float = 0.0  # seconds for a deployment's services to converge
    window: str = ""  # such as 02:00-04:00
    time_zone: str = ""  # of the window; "": the leader's
    corrects_drift: bool = False
    generation: int = 0  # differs whenever the above are set
    applied: str = ""  # the source's ID of what is deployed
    revision: int = 0  # and the revision that has it
    rejected: tuple[str, ...] = ()  # IDs that are not tried again
    error: str = ""  # why the last of those was rejected
    images: tuple[str, ...] = ()  # fetched for a deployment that waits for its window
    grants: tuple[str, ...] = ()  # KIND=NAME of what it may use and has not created
    grants_from: str = "services"  # where its first grants are still to come from (stacks.py)
    backup_first: bool = False


class UpgradePhase(enum.StrEnum):
    UPGRADING = "upgrading"
    UPGRADED = "upgraded"
    FINALIZED = "finalized"
    ROLLING_BACK = "rolling back"
    ROLLED_BACK = "rolled back"


@dataclass(frozen=True, slots=True)
class Package:
    """A file that `scripts/package` has built."""

    architecture: str
    digest: str
    size: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Upgrade:
    """The last upgrade of swarmlet itself (manager/upgrades.py). It stays on the managers."""

    table: ClassVar[Table] = Table.UPGRADE

    id: str
    release: str  # the version of swarmlet that the nodes are to run
    packages: tuple[Package, ...] = ()
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    phase: UpgradePhase = UpgradePhase.UPGRADING
    halted: str = ""  # why; "" while it goes on
    node: str = ""  # whose turn it is, or which has failed
    attempt: int = 0  # tells this turn from the node's earlier ones; 0: it is called off
    timeout: float = 0.0  # seconds for a node to become healthy
    monitor: float = 0.0  # and for which it must stay so
    hold: bool = False  # it is not finalized by itself
    completed_at: float = 0.0  # when every node was first healthy on the new version
    is_over: bool = False  # no node has anything left to do
    order: str = ""  # the ID of the last order of a fleet's hub that applies to it
    awaits_fleet: bool = False  # it is not finalized by itself before that rollout is complete
    known_problems: tuple[str, ...] = ()  # the services that were not well before it began


Object: TypeAlias = (
    Cluster
    | Node
    | Service
    | Revision
    | Task
    | Network
    | JoinToken
    | Request
    | Secret
    | Config
    | ImageTag
    | ContainerEndpoint
    | Binding
    | BackupSchedule
    | FloatingIp
    | Proxy
    | IssuerKey
    | HostCertificate
    | ReplicatedVolume
    | User
    | Invitation
    | HistoryEntry
    | StackRevision
    | FollowedStack
    | Alert
    | Fleet
    | FleetSite
    | FleetToken
    | FleetRevision
    | Rollout
    | Upgrade
    | VolumeOperation
    | SiteSettings
    | SiteHistory
    | EnrollmentFile
    | FleetMachine
    | Reboot
    | Rebalance
)
