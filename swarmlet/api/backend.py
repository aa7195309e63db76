"""What the API needs from the daemon, as Protocols that the daemon implements.

Control is the leader's: it changes the cluster, and exists on no other node. LocalNode is the
daemon itself and is always there, in a swarm or out of it. Both raise ControlError or SpecError
(swarmlet.manager.errors) with a text that a user can act on; every other exception is a bug.
"""

from __future__ import annotations

import enum
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from typing import IO, TYPE_CHECKING, Any, Protocol

import trio

from swarmlet.api.raftstate import Recovery
from swarmlet.cluster.session import NodeView
from swarmlet.cluster.state import Draft
from swarmlet.images.reference import is_digest
from swarmlet.model import (
    AUTOMATIC,
    Availability,
    Cluster,
    ClusterId,
    ClusterSpec,
    Mount,
    Network,
    NetworkId,
    NetworkSpec,
    Node,
    NodeId,
    NodeSpec,
    Object,
    Proxy,
    Role,
    Service,
    ServiceId,
    ServiceSpec,
    Table,
)
from swarmlet.streams.addresses import format_address
from swarmlet.util.records import dataclass

if TYPE_CHECKING:
    import trio

    from swarmlet.build.builder import Builder
    from swarmlet.cluster.session import HostView
    from swarmlet.engine.engine import Engine
    from swarmlet.engine.hostusage import UsageHistory
    from swarmlet.images.reference import Digest
    from swarmlet.images.store import ImageStore
    from swarmlet.manager.imagepins import Pinned
    from swarmlet.manager.kinds import Delete
    from swarmlet.manager.stacks import Activity
    from swarmlet.manager.view import View
    from swarmlet.manager.volumeplacement import DataPlan
    from swarmlet.manager.writer import Recorder
    from swarmlet.model.requestcounts import RequestCounts
    from swarmlet.runtime.supervisor import Supervisor

# What gossip on this node has to show: members, news of them, counters.


@dataclass(frozen=True, slots=True, kw_only=True)
class Member:
    """A node as this node's gossip sees it.

    Attributes:
        since: wall clock of the last change of state; 0: not known.
        rtt: smoothed round trip time in seconds; None before the first answer.
        health: Lifeguard's score of this node itself, 0 is healthy; None for the others.
        reason, by: how it came into this state, and which member said so first.
        accusers: the members that suspect it.
        protocols: least and highest version of the session's protocol that it speaks.
        conflict: the address of another node with the same identity.
    """

    id: str = ""
    name: str
    state: str  # alive, suspect, dead, left
    address: str
    port: int
    incarnation: int = 0
    role: str = ""
    since: float = 0.0
    rtt: float | None = None
    health: int | None = None
    reason: str = ""
    by: str = ""
    accusers: tuple[str, ...] = ()
    version: str = ""
    protocols: tuple[int, int] = (0, 0)
    conflict: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberNews:
    """What is held of *member* changed. An empty state: it was, or is, not known."""

    at: float
    id: str
    name: str
    before: str
    after: str
    reason: str
    by: str
    incarnation: int
    address: str
    port: int


@dataclass(frozen=True, slots=True, kw_only=True)
class UserNews:
    """A user's event; *clock* is Lamport's, so what caused another event has a lower one."""

    at: float
    name: str
    payload: bytes
    clock: int
    by: str


@dataclass(frozen=True, slots=True)
class Setting:
    """The value of a setting of gossip, as users write it, and where it comes from."""

    knob: str
    value: str
    origin: str  # "set", "preset lan", "follows probe_period"


@dataclass(frozen=True, slots=True, kw_only=True)
class FloatingIpState:
    """A floating IP, and the live nodes that claim it, each as its id and its name."""

    address: str
    holders: tuple[tuple[str, str], ...]  # more than one only just after a partition
    standbys: tuple[tuple[str, str], ...]
    is_blocked: bool  # a standby has found that another machine answers at the address
    has_conflict: bool = False  # the holder has found that


class GossipState(Protocol):
    def members(self) -> Sequence[Member]: ...

    def floating_ips(self) -> Sequence[FloatingIpState]: ...

    async def probe_address(self, address: str) -> bool | None:
        """Whether a machine on this node's LAN has *address*; None if it is of no such LAN."""
        ...

    def settings(self) -> Sequence[Setting]:
        """What holds on this node, in the order of the protocol's parts."""
        ...

    def counters(self) -> Mapping[str, Any]:
        """Plain values by their names; empty while there is no gossip."""
        ...

    def watch(
        self,
    ) -> AbstractAsyncContextManager[trio.MemoryReceiveChannel[MemberNews | UserNews]]: ...

    def broadcast(self, name: str, payload: bytes) -> None:
        """Raises ValueError for what is too long, Unavailable where there is no gossip."""
        ...


# What nodes tell each other of images that they know by a name: `run` looks there first.


@dataclass(frozen=True, slots=True)
class Shared:
    """What a name means in the swarm now, and which nodes have all of that image."""

    digest: str
    nodes: tuple[NodeView, ...]
    lacks: tuple[str, ...] = ()  #: architectures whose parts of it none of them has
    named: tuple[str, ...] = ()  #: the ids of those that have it under this name


class Sharing(Protocol):
    async def find(self, name: str) -> Shared | None:
        """On the leader: None if no node has it, or if the nodes have different images by that
        name."""
        ...

    async def choose(self, image: str, registry_auth: str, *, ask_registry: bool = True) -> Pinned:
        """On the leader: the image that a service would get now. Raises ControlError."""
        ...

    def retagged(self, image: str, since: float) -> str:
        """On the leader: *image*, with the digest that its tag was given here after *since*."""
        ...

    def holders(self, digests: Collection[str]) -> tuple[NodeView, ...]:
        """On the leader: the nodes that have one of these images whole."""
        ...

    async def bring(self, name: str, *, runs: bool = False) -> bool:
        """Fetch the image from the node that has it, with its name; False if none has.

        *runs*: a container waits for it.
        """
        ...

    async def prefetch(self, image: str, login: str, tell: Callable[[str], None]) -> None:
        """Fetch and unpack *image*, which has a digest, as for a task. Raises ImageError.

        An image that is not made for this node is left out.
        """
        ...

    async def gather(self, name: str) -> None:
        """Of an image for several platforms, fetch every part that some node gives."""
        ...


def write_shared(found: Shared) -> dict[str, Any]:
    return {
        "Digest": found.digest,
        "Nodes": write_nodes(found.nodes),
        "Lacks": list(found.lacks),
        "Named": list(found.named),
    }


def write_nodes(nodes: Iterable[NodeView]) -> list[dict[str, Any]]:
    return [{"ID": n.id, "Name": n.name, "Addr": n.address, "Port": n.port} for n in nodes]


def read_shared_untrusted(document: Any) -> Shared | None:
    """Return what write_shared() wrote; None for anything else."""
    try:
        nodes = read_nodes_untrusted(document["Nodes"])
        digest = str(document["Digest"])
        lacks = tuple(map(str, document.get("Lacks", ())))
        named = tuple(map(str, document.get("Named", ())))
    except KeyError, TypeError, ValueError:
        return None
    return Shared(digest, nodes, lacks, named) if is_digest(digest) else None


def read_nodes_untrusted(document: Any) -> tuple[NodeView, ...]:
    """Return what write_nodes() wrote. Raises KeyError, TypeError, ValueError."""
    return tuple(
        NodeView(
            id=NodeId(str(entry["ID"])),
            name=str(entry["Name"]),
            address=str(entry["Addr"]),
            port=int(entry["Port"]),
        )
        for entry in document
    )


NO_NODE = NodeId("")
NO_CLUSTER = ClusterId("")
#: Of a new cluster.
DEFAULT_SPEC = ClusterSpec(gossip_preset=AUTOMATIC, encrypt_networks=True)
#: For a majority of the managers to elect a leader: busy ones need several rounds.
ELECTION_SECONDS = 15.0


class LocalState(enum.StrEnum):
    """The state of a node in a swarm, in Docker's words."""

    INACTIVE = "inactive"
    PENDING = "pending"  # it joins, or looks for its managers
    ACTIVE = "active"
    ERROR = "error"
    LOCKED = "locked"  # a manager that was restarted, with autolock: only its tasks go on


@dataclass(frozen=True, slots=True, kw_only=True)
class ManagerAddress:
    node: NodeId
    address: str
    port: int
    name: str = ""

    def __str__(self) -> str:
        return format_address((self.address, self.port))


@dataclass(frozen=True, slots=True, kw_only=True)
class LocalStatus:
    """What this daemon is, at this moment."""

    state: LocalState
    name: str  # the host's
    version: str  # swarmlet's
    engine_version: str = ""  # the Docker version to report; "": the one that matches the API
    node_id: NodeId = NO_NODE
    cluster_id: ClusterId = NO_CLUSTER
    role: Role = Role.WORKER
    is_leader: bool = False
    leader: NodeId | None = None
    has_majority: bool = False  # a manager that misses no majority: one leads, or soon will
    index: int = 0  # of the managers' log: the newest that this node knows to be committed
    managers: tuple[ManagerAddress, ...] = ()
    address: str = ""  # where other nodes reach this one
    domain: str = ""  # which leads to that address, if this node was given one
    error: str = ""
    state_dir: str = ""
    cgroup_version: int = 2
    registry_fault: str = ""  # why this node's registry is not served
    labels: Mapping[str, str] = frozendict()  # of the engine

    @property
    def in_swarm(self) -> bool:
        return self.state is not LocalState.INACTIVE


@dataclass(frozen=True, slots=True, kw_only=True)
class RestoreRequest:
    listen: str = ""
    advertise: str = ""
    rehearses: bool = False
    takes_over: bool = False
    force: bool = False  # although the original is alive
    only_checks: bool = False
    pauses_backups: bool = False  # more is to be restored afterwards
    after: int = 0  # the last take-over that the caller knows of
    kept: tuple[str, ...] | None = None  # the volumes that are not the rehearsal's; None: all


@dataclass(frozen=True, slots=True, kw_only=True)
class Restored:
    node: NodeId
    excluded: tuple[str, ...]  # the volumes and directories that its schedule leaves out


@dataclass(frozen=True, slots=True, kw_only=True)
class InitRequest:
    """Empty means: as the daemon was started."""

    advertise: str = ""
    listen: str = ""
    data_path: str = ""
    data_path_port: int = 0
    availability: Availability = Availability.ACTIVE
    spec: ClusterSpec = DEFAULT_SPEC
    recovers: bool = False  # a manager of a swarm goes on alone with it
    name: str = ""  # of the node

    @property
    def pools(self) -> tuple[str, ...]:
        return self.spec.pools

    @property
    def subnet_bits(self) -> int:
        return self.spec.subnet_bits


@dataclass(frozen=True, slots=True, kw_only=True)
class JoinRequest:
    addresses: tuple[str, ...]  # "host" or "host:port" of managers, tried in this order
    token: str
    advertise: str = ""
    listen: str = ""
    data_path: str = ""
    availability: Availability = Availability.ACTIVE
    witness: bool = False
    replace: str = ""  # a node that is down, whose place this one takes
    name: str = ""  # of the node; "": its host's


@dataclass(frozen=True, slots=True, kw_only=True)
class Event:
    """One line of `docker events`."""

    type: str  # container, service, node, network, image
    action: str
    id: str
    at: float
    attributes: Mapping[str, str] = frozendict()
    scope: str = "local"


class Events(Protocol):
    """The events of this host as they happen, and the latest past ones."""

    @property
    def listeners(self) -> int: ...

    def past(self, since: float, until: float) -> tuple[Event, ...]: ...

    def subscribe(
        self, cut_off: Callable[[], None] = ...
    ) -> AbstractAsyncContextManager[trio.MemoryReceiveChannel[Event]]: ...

    def tell(self, kind: str, action: str, id_: str, attributes: Mapping[str, str]) -> None: ...


class Control(Protocol):
    """What only the leader can do."""

    @property
    def view(self) -> View: ...

    @property
    def stack_activity(self) -> Activity:
        """Which deployments of stacks still go on, and what their sources have said."""
        ...

    def asked_by(self, request: str, record: Recorder | None = None) -> Control:
        """This control for the one change that *request* asks for; "" for reads.

        *record* adds that change to the history.
        """
        ...

    def find_made(self, *, repeated: bool, after: int = 0) -> str | None:
        """Return what an earlier try of the request made: an id, a token; None if none did.

        *repeated*: there was one whose outcome is unknown. Raises Unclear if it may be forgotten.
        *after*: an index of the log that was committed before the first try; 0 if none is known.
        """
        ...

    @property
    def warnings(self) -> Sequence[str]:
        """What the user is to know of the service that was created or updated through this."""
        ...

    async def hear_nodes(self, until: Callable[[], object]) -> None:
        """Give the nodes some seconds to report to a new leader, or *until* that is enough."""
        ...

    async def watch(self, tables: Sequence[Table], since: str, seconds: float) -> str:
        """Return the cursor of *tables* once it differs from *since*, or after *seconds*."""
        ...

    def see_own_host(self, host: HostView) -> None:
        """Learn what the leader's host itself uses, before ports and addresses are allocated."""
        ...

    async def create_service(
        self,
        spec: ServiceSpec,
        *,
        registry_auth: str = "",
        ask_registry: bool = True,
        awaits_images: bool = False,
        new_volumes: Mapping[str, Mount] = frozendict(),
        data: DataPlan | None = None,
        completed: bool = False,
    ) -> Service:
        """Without *ask_registry* the image's tag means what a node of the swarm has, if any.

        With *awaits_images* an image that nobody has is not a reason to refuse the service.
        *new_volumes* are created with it, as the swarm's settings say. *data* is stored with it.
        A job that has *completed* with this spec before is not run again.
        """
        ...

    async def update_service(
        self,
        service: ServiceId,
        spec: ServiceSpec,
        *,
        version: int,
        rollback: bool = False,
        revision: int = 0,
        autoscaled: bool = False,
        if_changed: bool = False,
        registry_auth: str = "",
        ask_registry: bool = True,
        awaits_images: bool = False,
        new_volumes: Mapping[str, Mount] = frozendict(),
        data: DataPlan | None = None,
        completed: bool = False,
    ) -> Service:
        """With *rollback* the service returns to its previous spec and *spec* is not looked at.

        *revision*: it returns to that one of its history instead, whose spec is *spec*.
        *autoscaled*: only its size and labels are taken, and that does not count as an update.
        *if_changed*: with the template that it has, only the login is taken.
        """
        ...

    async def change(self, step: Callable[[View, Draft], str | None]) -> None:
        """Write the one *step* that a user asks for; find_made() returns what *step* does."""
        ...

    async def abandon_data(self, service: ServiceId, slot: int | None) -> None:
        """Let the replica in *slot*, or all that wait for their volumes, start without them."""
        ...

    async def remove_service(self, service: ServiceId) -> None: ...

    async def create_network(self, spec: NetworkSpec) -> Network: ...

    async def remove_network(self, network: NetworkId) -> None: ...

    async def unlist_ingress(self) -> None:
        """Remove the ingress network that is listed, but not made yet."""
        ...

    async def remove_networks(self, networks: Collection[NetworkId]) -> None:
        """Remove all or none of them; find_made() returns their names, with spaces between."""
        ...

    async def put(self, asked: Object) -> None:
        """Create or update an object of a simple kind; find_made() returns its kind's receipt."""
        ...

    async def delete(self, asked: Delete) -> None:
        """Delete objects of a simple kind (manager/kinds.py)."""
        ...

    async def update_node(
        self, node: NodeId, spec: NodeSpec, *, version: int, witness: bool | None = None
    ) -> Node: ...

    async def remove_node(self, node: NodeId, *, force: bool) -> None: ...

    async def update_cluster(
        self,
        spec: ClusterSpec,
        *,
        version: int,
        rotate: frozenset[Role] = frozenset(),
        gossip_key: bool = False,
        log_key: bool = False,
        unlock_key: bool = False,
        compromised: bool = False,
    ) -> Cluster:
        """Change the settings, make new join tokens of *rotate*, have another gossip key.

        *compromised*: when the settings ask for a new root, the present one loses all trust.
        """
        ...

    def token(self, role: Role) -> str:
        """The standing join token of *role*."""
        ...

    def unlock_key(self) -> str:
        """What opens a manager after a start; "" while autolock is off."""
        ...

    async def create_token(
        self, role: Role, *, ttl: float, uses: int, labels: Mapping[str, str]
    ) -> str: ...

    async def remove_token(self, token: str) -> None:
        """Revoke the issued token with this id."""
        ...


@dataclass(frozen=True, slots=True)
class AlertFailure:
    """Why the last attempt to send a message has failed, and how many have in a row."""

    error: str
    since: float
    attempts: int


class Alerting(Protocol):
    """What this manager knows of alerts besides their records. They are given by their names."""

    def failures(self) -> Mapping[str, AlertFailure]: ...

    def tested(self, name: str, error: str) -> None:
        """A test message has failed; or it has arrived, and those that wait are sent at once."""
        ...

    def claim(self, name: str) -> dict[str, Any]:
        """Return whether this manager reports the loss of the leader, as JSON."""
        ...


class Proxies(Protocol):
    """The ingress and the function gateway on this node. Each method may raise ApiError."""

    def state_of(self, name: str) -> tuple[Proxy | None, str | None]:
        """Return its settings here; and why it does not serve, "" if it does, None if it starts."""
        ...

    def has_ingress(self) -> bool:
        """Whether an ingress listens here, also one of `ingress serve`."""
        ...

    def recent_errors(self) -> dict[str, list[tuple[int, int]]]:
        """By service, the ingress's requests and errors within each of requestcounts.WINDOWS."""
        ...

    def table(self, *, with_secrets: bool) -> dict[str, Any]:
        """Return the routed services with their tasks, as JSON."""
        ...

    def follow(
        self, name: str, *, with_secrets: bool
    ) -> Callable[[trio.abc.Stream], Awaitable[None]]:
        """Return what sends a proxy that table whenever it changes."""
        ...


class LocalNode(Protocol):
    @property
    def status(self) -> LocalStatus: ...

    @property
    def control(self) -> Control | None:
        """None unless this node leads."""
        ...

    @property
    def last_known(self) -> tuple[View, str] | None:
        """While no manager can lead: this manager's own copy of the state, and why none can."""
        ...

    @property
    def own_view(self) -> View | None:
        """A manager's own copy of the state, without what nodes report to the leader."""
        ...

    async def catch_up(self) -> bool:
        """Wait until own_view has all that was committed, or until no manager can lead.

        False if neither happens in time, or this node has no copy.
        """
        ...

    async def init(self, request: InitRequest) -> NodeId: ...

    async def join(self, request: JoinRequest) -> tuple[str, ...]:
        """Return warnings for the user."""

    async def leave(self, *, force: bool) -> None: ...

    async def backup(self, phrase: str) -> tuple[Iterator[bytes], str]:
        """Return the swarm's state and this manager's identity, sealed with *phrase*.

        And why that state may be old, if it may.
        """
        ...

    async def restore(self, file: IO[bytes], phrase: str, request: RestoreRequest) -> Restored:
        """Become the manager that made the backup in *file*, which is read in a thread."""
        ...

    async def unlock(self, key: str) -> None:
        """Let this manager, which was restarted, take part again."""
        ...

    async def dial_api(self, node: NodeId | None, *, looks: bool = False) -> trio.abc.Stream:
        """Return an sl-api/1 stream for one call to *node*, or to the leader. Raises Unavailable.

        *looks*: the call has no body and changes nothing, so it may be sent twice.
        """
        ...

    def round_trip(self, node: NodeId | None) -> float:
        """The seconds to *node*, or to the farthest manager, and back; 0 if that is not known."""
        ...

    @property
    def images(self) -> ImageStore: ...

    @property
    def supervisor(self) -> Supervisor: ...

    @property
    def engine(self) -> Engine:
        """The containers run by hand on this host."""
        ...

    @property
    def builder(self) -> Builder:
        """It builds images, and is loaded when it is asked for."""
        ...

    def start_soon(self, act: Callable[..., Awaitable[None]], *arguments: object) -> None:
        """Have *act* done in the background; it raises nothing but bugs."""
        ...

    def needed_images(self) -> Collection[Digest]:
        """What containers of this host, its tasks, or any spec of the cluster need: those of now
        and those that a roll-back would bring back."""
        ...

    @property
    def usage_history(self) -> UsageHistory: ...

    @property
    def gossip_state(self) -> GossipState: ...

    @property
    def proxies(self) -> Proxies: ...

    def request_counts(self) -> Sequence[tuple[str, RequestCounts]]:
        """What each ingress on this node has counted, by service."""
        ...

    @property
    def alerting(self) -> Alerting | None:
        """None unless this is a manager of a swarm with alerts."""
        ...

    @property
    def recovery(self) -> Recovery: ...

    @property
    def sharing(self) -> Sharing: ...

    @property
    def events(self) -> Events: ...
