"""Specs: what a user wrote, in Docker's vocabulary. A spec is never modified by the cluster.

Pure. Durations are seconds, sizes bytes, cpus billionths of one (Docker's NanoCPUs). An empty
string, tuple or zero means "not given", as in Docker's API; where "given as nothing" differs from
"not given" the field is optional.

These records are stored and sent (swarmlet.util.codec): fields are append-only.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Literal, TypeAlias

from swarmlet.model.networkoptions import LAN_MODES, takes_ipv6
from swarmlet.util.records import dataclass

# What the containers of a task reserve together, counted as Kubernetes does.


def peak(task: TaskTemplate, resource: Literal["nano_cpus", "memory_bytes"]) -> int:
    """The most at one time. One that ends first runs only beside the side cars before it."""
    lasting: int = getattr(task.reservations, resource)
    most = side_cars = 0
    for one in task.sidecars:
        amount: int = getattr(one.reservations, resource)
        if one.is_awaited:
            most = max(most, side_cars + amount)
        elif one.init:
            side_cars += amount
        else:
            lasting += amount
    return max(most, side_cars + lasting)


#: The wait before a task that fails again and again is tried once more doubles from the first,
#: or from its policy's delay, up to the second. A delay of zero must not make it a hot loop.
RESTART_DELAY_LEAST = 0.5
RESTART_DELAY_MAX = 300.0

#: What a container may have in place of networks: its host's own, or none but a loopback.
HOST_NETWORK, NO_NETWORK = "host", "none"
#: In the place of an address in /etc/hosts: the host that the container is on.
HOST_GATEWAY = "host-gateway"


#: In the place of a preset of gossip: the one that fits the distances between the nodes.
AUTOMATIC = "auto"

#: In an alias: which task is meant.
ORDINAL = "{{.Task.Ordinal}}"
#: In an alias, between a name and the one of the world outside that it stands for.
OUTSIDE = "="


class Role(enum.StrEnum):
    WORKER = "worker"
    MANAGER = "manager"


class Availability(enum.StrEnum):
    ACTIVE = "active"
    PAUSE = "pause"
    DRAIN = "drain"


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeSpec:
    role: Role
    name: str = ""
    labels: Mapping[str, str] = frozendict()
    availability: Availability = Availability.ACTIVE


#: A volume's label that says who may write to it besides root: ALL, or a group. A part of such a
#: volume that a container mounts is made if it is missing. As volumes of Kubernetes are.
ACCESS, ALL = "swarmlet.access", "all"
#: The label that makes a service, a network, a secret or a config a part of a stack.
NAMESPACE = "com.docker.stack.namespace"
#: The label of a secret that is a certificate with its key, for the ingress.
CERTIFICATE = "swarmlet.tls"
#: A container's label: its command and arguments have templates, too.
TEMPLATED = "swarmlet.templated"
#: A container's label: the user `:GROUP` is that of its image, and not root as with Docker.
IMAGE_USER = "swarmlet.image-user"
#: A service's label: its tasks start when all of other versions have ended, in whichever slot.
RECREATE = "swarmlet.recreate"
#: A replicated job's label: a run ends when more of its tasks than this have failed, in all slots.
BACKOFF_LIMIT = "swarmlet.backoff-limit"
#: A container's label: a success does not end the start period of its health check.
INITIAL_DELAY = "swarmlet.initial-delay"
#: A container's label with the name that it has in the manifest of its pod.
CONTAINER_NAME = "io.kubernetes.container.name"


class MountType(enum.StrEnum):
    BIND = "bind"
    VOLUME = "volume"
    TMPFS = "tmpfs"


@dataclass(frozen=True, slots=True, kw_only=True)
class Mount:
    type: MountType
    target: str
    source: str = ""
    read_only: bool = False
    propagation: str = ""  # bind: rprivate, private, rshared, shared, rslave, slave
    tmpfs_bytes: int = 0
    tmpfs_mode: int = 0
    no_copy: bool = False  # volume: leave it empty instead of copying the image's content
    labels: Mapping[str, str] = frozendict()
    driver: str = ""
    driver_options: Mapping[str, str] = frozendict()
    subpath: str = ""  # volume: the part of it that is mounted
    options: tuple[str, ...] = ()  # tmpfs: nosuid, nodev, noexec, and values such as uid=5
    recursive: bool = True  # bind: with what is mounted below it
    make_source: bool = False  # bind: a directory that the node does not have is made
    writable_below: bool = False  # bind: *read_only* is not for what is mounted below it


@dataclass(frozen=True, slots=True, kw_only=True)
class Healthcheck:
    """*test* is empty (the image's own), ("NONE",), ("CMD", ...) or ("CMD-SHELL", line, ...)."""

    test: tuple[str, ...] = ()
    interval: float = 0.0
    timeout: float = 0.0
    retries: int = 0
    start_period: float = 0.0
    start_interval: float = 0.0


@dataclass(frozen=True, slots=True)
class Ulimit:
    name: str
    soft: int
    hard: int


@dataclass(frozen=True, slots=True, kw_only=True)
class FileReference:
    """A secret or config as a file of a container.

    *target* without a leading / is below /run/secrets, or for a config below /.
    """

    id: str
    name: str
    target: str
    uid: int = 0
    gid: int = 0
    mode: int = 0o444

    @property
    def climbs(self) -> bool:
        return ".." in self.target.split("/")


@dataclass(frozen=True, slots=True, kw_only=True)
class Hook:
    """A command that is run in a container; what it does not say is as for the container's own."""

    command: tuple[str, ...]
    user: str = ""
    directory: str = ""
    env: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class ContainerTemplate:
    """What runs in each task of a service (Docker: ContainerSpec)."""

    image: str
    command: tuple[str, ...] = ()  # replaces the image's entrypoint
    args: tuple[str, ...] = ()  # replaces the image's command
    env: tuple[str, ...] = ()
    hostname: str = ""
    directory: str = ""
    user: str = ""
    groups: tuple[str, ...] = ()
    labels: Mapping[str, str] = frozendict()
    tty: bool = False
    open_stdin: bool = False
    read_only: bool = False
    mounts: tuple[Mount, ...] = ()
    stop_signal: str = ""
    stop_grace: float = 10.0
    healthcheck: Healthcheck | None = None
    hosts: tuple[str, ...] = ()  # "address name [name ...]", or HOST_GATEWAY first
    dns_servers: tuple[str, ...] = ()
    dns_search: tuple[str, ...] = ()
    dns_options: tuple[str, ...] = ()
    init: bool = False
    sysctls: Mapping[str, str] = frozendict()
    capabilities_add: tuple[str, ...] = ()
    capabilities_drop: tuple[str, ...] = ()
    ulimits: tuple[Ulimit, ...] = ()
    oom_score_adj: int = 0
    seccomp: str = ""  # "", "unconfined", or a profile in Docker's JSON format
    pull_policy: str = ""
    userns: str = ""  # "host": the host's users; "private" and "": users of its own
    secrets: tuple[FileReference, ...] = ()
    configs: tuple[FileReference, ...] = ()
    runtime: str = ""  # another OCI runtime of the node's, by name or path; "": our own
    apparmor: str = ""  # a profile; "unconfined": none; "": the node's default one
    landlock: tuple[str, ...] = ()  # "ro:/path", "rw:/path": nothing else can be opened
    no_new_privileges: bool = True  # False: setuid programs and file capabilities have effect
    shm_bytes: int = 0  # size of /dev/shm; 0: the default
    devices: tuple[str, ...] = ()  # of the node: "/dev/ttyUSB0:/dev/modem:rwm"
    post_start: tuple[Hook, ...] = ()
    pre_stop: tuple[Hook, ...] = ()
    privileged: bool = False  # with all capabilities and devices of the node
    pid: str = ""  # "host": it sees the node's processes
    ipc: str = ""  # "host"
    start_check: Healthcheck | None = None  # has to pass once, before the others are asked
    ready_check: Healthcheck | None = None  # while it fails the task gets no connections


@dataclass(frozen=True, slots=True, kw_only=True)
class Resources:
    nano_cpus: int = 0
    memory_bytes: int = 0
    pids: int = 0  # limits only
    network_in: int = 0  # bits a second that each of its interfaces takes in; limits only
    network_out: int = 0  # and sends
    swap_bytes: int | None = None  # besides the memory; -1: unlimited, None: as much; limits only


class RestartCondition(enum.StrEnum):
    NONE = "none"
    ON_FAILURE = "on-failure"
    ANY = "any"


@dataclass(frozen=True, slots=True, kw_only=True)
class RestartPolicy:
    condition: RestartCondition = RestartCondition.ANY
    delay: float = 5.0
    max_attempts: int = 0  # 0: without end
    window: float = 0.0  # 0: attempts are counted for ever

    def delay_after(self, restarts: int) -> float:
        """Seconds until the next restart, longer with each one in a row, even from zero."""
        if restarts < 1:
            return self.delay
        delay = max(self.delay, RESTART_DELAY_LEAST) * 2.0 ** min(restarts, 10)
        return min(delay, max(self.delay, RESTART_DELAY_MAX))


@dataclass(frozen=True, slots=True, kw_only=True)
class Placement:
    constraints: tuple[str, ...] = ()
    spread: tuple[str, ...] = ()  # preference descriptors, outermost first
    max_replicas_per_node: int = 0
    platforms: tuple[str, ...] = ()  # any of "linux/arm64", "linux/", "/amd64"; (): all


@dataclass(frozen=True, slots=True, kw_only=True)
class NetworkAttachment:
    """*target* is a network's id once the spec is in the store, an id or name before.

    Or HOST_NETWORK or NO_NETWORK, which then is the only one. An alias with ORDINAL in it is that
    of one task: its slot, counted from 0, takes the place. `db=db.example.com` does not name the
    service: it lets those on the network find db.example.com as db.
    """

    target: str
    aliases: tuple[str, ...] = ()
    #: Those of networkoptions.py; others have no effect.
    options: Mapping[str, str] = frozendict()


@dataclass(frozen=True, slots=True, kw_only=True)
class LogDriver:
    name: str = ""
    options: Mapping[str, str] = frozendict()


@dataclass(frozen=True, slots=True, kw_only=True)
class Sidecar:
    """Another container of each task: it has the task's networks, and goes where the task goes.

    An *init* one is started before the task's own container, in the order of the list, and has to
    end well first. If it is started again whenever it ends (ANY), it is not waited for: a side car.
    """

    name: str
    container: ContainerTemplate
    limits: Resources = Resources()
    reservations: Resources = Resources()
    init: bool = False
    restart: RestartCondition = RestartCondition.ANY

    @property
    def is_awaited(self) -> bool:
        """Whether it has to end before the next container is started."""
        return self.init and self.restart is not RestartCondition.ANY


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskTemplate:
    container: ContainerTemplate
    limits: Resources = Resources()
    reservations: Resources = Resources()
    restart: RestartPolicy = RestartPolicy()
    placement: Placement = Placement()
    networks: tuple[NetworkAttachment, ...] = ()
    log_driver: LogDriver | None = None
    force_update: int = 0  # a counter: its change alone replaces every task
    drain: float = 0.0  # seconds for which open connections may end before the stop signal
    sidecars: tuple[Sidecar, ...] = ()
    shares: tuple[str, ...] = ()  # "ipc", "pid": what sidecars share with it besides networks

    @property
    def containers(self) -> tuple[ContainerTemplate, ...]:
        """All of a task, its own first."""
        return self.container, *(sidecar.container for sidecar in self.sidecars)

    def changed_containers(
        self, change: Callable[[ContainerTemplate], ContainerTemplate]
    ) -> TaskTemplate:
        """With what *change* makes of each container."""
        others = tuple(replace(one, container=change(one.container)) for one in self.sidecars)
        return replace(self, container=change(self.container), sidecars=others)

    @property
    def awaited(self) -> tuple[Sidecar, ...]:
        """Those that have to end before a task that ends, as a job's, has ended."""
        if self.restart.condition is RestartCondition.ANY or "pid" in self.shares:
            return ()  # with the own container's processes all others end
        return tuple(
            one for one in self.sidecars if not one.init and one.restart is not RestartCondition.ANY
        )

    @property
    def stop_grace(self) -> float:
        """Seconds that its containers may take to end, one after the other."""
        return sum(container.stop_grace for container in self.containers)

    @property
    def reserved(self) -> Resources:
        """What a task reserves on its node: the most that its containers need at one time."""
        if not self.sidecars:
            return self.reservations
        return Resources(nano_cpus=peak(self, "nano_cpus"), memory_bytes=peak(self, "memory_bytes"))

    @property
    def network_mode(self) -> str:
        """HOST_NETWORK, NO_NETWORK, or "": it has a network of its own."""
        target = self.networks[0].target if self.networks else ""
        return target if target in (HOST_NETWORK, NO_NETWORK) else ""

    @property
    def overlays(self) -> tuple[NetworkAttachment, ...]:
        """Its networks of the swarm."""
        return () if self.network_mode else self.networks

    def takes_ipv6(self, network: str) -> bool:
        """Whether a task can have an IPv6 address on *network*."""
        options = next((one.options for one in self.networks if one.target == network), {})
        return takes_ipv6((container.sysctls for container in self.containers), options)


@dataclass(frozen=True, slots=True)
class Replicated:
    replicas: int = 1


@dataclass(frozen=True, slots=True)
class Global:
    """One task on every eligible node."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicatedJob:
    """So many tasks that end well, so many of them at a time (0: all)."""

    completions: int = 1
    concurrent: int = 1


@dataclass(frozen=True, slots=True)
class GlobalJob:
    """One task that ends well on every eligible node, also on those that join later."""


ServiceMode: TypeAlias = Replicated | Global | ReplicatedJob | GlobalJob


class Overlap(enum.StrEnum):
    """What happens when a run is due and the one before goes on (concurrencyPolicy)."""

    ALLOW = "allow"
    FORBID = "forbid"  # the new one waits, and those that fall due meanwhile are one
    REPLACE = "replace"


@dataclass(frozen=True, slots=True, kw_only=True)
class Schedule:
    """When a job runs, again and again."""

    cron: str  # "0 3 * * *"
    time_zone: str = ""  # "Europe/Berlin"; "": UTC
    overlap: Overlap = Overlap.ALLOW
    suspended: bool = False
    deadline: float = 0.0  # seconds after which a run that could not begin is left out; 0: never
    history: int = 0  # ended tasks kept for each slot; 0: as the cluster says


@dataclass(frozen=True, slots=True, kw_only=True)
class Autoscale:
    """How many tasks a service has by what they use on average; 0: that does not count."""

    least: int = 1
    most: int
    nano_cpus: int = 0
    memory_bytes: int = 0

    def nearest(self, replicas: int) -> int:
        """The number of tasks in its range that is nearest to *replicas*."""
        return min(max(replicas, self.least), self.most)


class UpdateOrder(enum.StrEnum):
    STOP_FIRST = "stop-first"
    START_FIRST = "start-first"


class FailureAction(enum.StrEnum):
    PAUSE = "pause"
    CONTINUE = "continue"
    ROLLBACK = "rollback"


@dataclass(frozen=True, slots=True, kw_only=True)
class UpdateConfig:
    parallelism: int = 1  # 0: all at once
    delay: float = 0.0
    failure_action: FailureAction = FailureAction.PAUSE
    monitor: float = 5.0
    max_failure_ratio: float = 0.0
    order: UpdateOrder = UpdateOrder.STOP_FIRST


class Protocol(enum.StrEnum):
    TCP = "tcp"
    UDP = "udp"
    SCTP = "sctp"


class PublishMode(enum.StrEnum):
    INGRESS = "ingress"
    HOST = "host"


@dataclass(frozen=True, slots=True, kw_only=True)
class PortConfig:
    target: int
    published: int = 0  # 0: the allocator chooses one
    protocol: Protocol = Protocol.TCP
    mode: PublishMode = PublishMode.INGRESS
    name: str = ""
    ip: str = ""  # listen on this address or network only
    iface: str = ""  # listen on this interface only


class EndpointMode(enum.StrEnum):
    VIP = "vip"
    DNSRR = "dnsrr"


@dataclass(frozen=True, slots=True, kw_only=True)
class InnerPort:
    """A port of the service's virtual address that is another one of its containers."""

    port: int
    target: int
    protocol: Protocol = Protocol.TCP


@dataclass(frozen=True, slots=True, kw_only=True)
class EndpointSpec:
    mode: EndpointMode = EndpointMode.VIP
    ports: tuple[PortConfig, ...] = ()
    inner: tuple[InnerPort, ...] = ()


class OfflinePolicy(enum.StrEnum):
    """What happens to a node's tasks while it is DOWN."""

    #: Replaced elsewhere, unless they have data on the node (manager/bindings.py) or are a job's.
    KEEP = "keep"
    PIN = "pin"  # never replaced: the slot waits for its node
    MOVE = "move"  # always replaced: the service's volumes are caches


@dataclass(frozen=True, slots=True, kw_only=True)
class ServiceSpec:
    name: str
    task: TaskTemplate
    mode: ServiceMode = Replicated()
    labels: Mapping[str, str] = frozendict()
    update: UpdateConfig = UpdateConfig()
    rollback: UpdateConfig = UpdateConfig()
    endpoint: EndpointSpec = EndpointSpec()
    offline: OfflinePolicy = OfflinePolicy.KEEP
    replace_after: float = 0.0  # seconds a node must have been DOWN before its tasks are replaced
    schedule: Schedule | None = None  # of a job; None: it runs at once, and when it is updated
    autoscale: Autoscale | None = None  # of a replicated service
    #: How its client worded it, by paths in Docker's JSON (api/convert/specspelling.py); only
    #: shown.
    as_written: Mapping[str, str] = frozendict()

    def with_task_of(self, other: ServiceSpec) -> ServiceSpec:
        """With the task template of *other*, as that was written."""
        task = "TaskTemplate."
        words = {path: text for path, text in self.as_written.items() if not path.startswith(task)}
        words |= {path: text for path, text in other.as_written.items() if path.startswith(task)}
        return replace(self, task=other.task, as_written=words)

    @property
    def is_job(self) -> bool:
        return isinstance(self.mode, ReplicatedJob | GlobalJob)


@dataclass(frozen=True, slots=True, kw_only=True)
class Subnet:
    """One subnet of a network. What is "" is as in NetworkSpec."""

    subnet: str
    gateway: str = ""
    ip_range: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class NetworkSpec:
    name: str
    driver: str = "overlay"
    labels: Mapping[str, str] = frozendict()
    internal: bool = False
    attachable: bool = False
    ingress: bool = False
    subnet: str = ""  # "": the allocator chooses one of IPv4
    gateway: str = ""
    options: Mapping[str, str] = frozendict()
    ipv6: bool = False  # beside IPv4, or alone
    subnet_ipv6: str = ""  # beside IPv4; "": some of its own
    ip_range: str = ""  # the part of *subnet* that addresses are given of; "": all of it
    reserved: Mapping[str, str] = frozendict()  # other things on it -> address
    more: tuple[Subnet, ...] = ()  # of the same family, for when the first one is full
    gateway_ipv6: str = ""  # "": on a LAN the first address of *subnet_ipv6*
    config_from: str = ""  # of a LAN: the configuration network in which a node names its parent
    ipam_options: Mapping[str, str] = frozendict()  # shown, and without effect
    ip_range_ipv6: str = ""  # of *subnet_ipv6*
    more_ipv6: tuple[Subnet, ...] = ()  # for when that is full

    @property
    def is_lan(self) -> bool:
        """Whether it is a part of the LAN that the nodes are on, and not an overlay."""
        return self.driver in LAN_MODES

    @property
    def has_ipv4(self) -> bool:
        """Else the subnet and all else is of IPv6."""
        return ":" not in self.subnet

    @property
    def subnets(self) -> tuple[Subnet, ...]:
        """Those that were asked for, but the IPv6 ones beside IPv4."""
        first = Subnet(subnet=self.subnet, gateway=self.gateway, ip_range=self.ip_range)
        return (*((first,) if self.subnet else ()), *self.more)

    @property
    def subnets_ipv6(self) -> tuple[Subnet, ...]:
        """Those that were asked for beside IPv4."""
        first = Subnet(
            subnet=self.subnet_ipv6, gateway=self.gateway_ipv6, ip_range=self.ip_range_ipv6
        )
        return (*((first,) if self.subnet_ipv6 else ()), *self.more_ipv6)

    @property
    def encrypted(self) -> bool:
        """Whether `--opt encrypted` was given, in Docker's words."""
        return self._has_option("encrypted")

    @property
    def multicast(self) -> bool:
        """Whether multicast and broadcast go to other hosts as well."""
        return self._has_option("multicast")

    def _has_option(self, name: str) -> bool:
        return self.options.get(name, "false").lower() not in ("0", "f", "false")


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterSpec:
    """Settings that `swarmlet update` may change while the cluster runs."""

    labels: Mapping[str, str] = frozendict()
    task_history: int = 5  # ended tasks kept for each slot
    heartbeat: float = 2.0  # seconds between the heartbeats of a session
    certificate_life: float = 90 * 86400.0
    pools: tuple[str, ...] = ("10.128.0.0/9",)  # where the subnets of networks come from
    subnet_bits: int = 24
    gossip_preset: str = "lan"  # or AUTOMATIC, as in new clusters
    gossip_key_life: float = 12 * 3600.0  # 0: a key stays until it is changed by hand
    gossip_knobs: Mapping[str, str] = frozendict()  # over the preset's: "2s", "4"
    force_rotate: int = 0  # another number than before asks for a new root certificate (Docker)
    autolock: bool = False  # a manager that was restarted waits for a person with the key
    #: Seconds for which a host without its daemon keeps its tasks: a restart or an upgrade.
    daemon_grace: float = 30.0
    image_copies: int = 2  # nodes that have an image which a service needs, at least
    #: Settings of Docker's Raft, where they are not its usual ones: shown, and without effect.
    raft: Mapping[str, int] = frozendict()
    log_driver: LogDriver | None = None  # of tasks whose service names none
    #: Whether overlays without an option `encrypted` of their own are encrypted. New swarms have it
    #: on. It is off in stored ones, whose firewalls were opened for fewer ports.
    encrypt_networks: bool = False
    #: The copies and the size of new volumes of single replicas; 0 copies: they are plain.
    volume_copies: int = 0
    volume_size: int = 0
    node_shell: bool = True  # admins may use `node shell`
