"""Containers, networks and volumes of this host alone, as they stand on its disk.

Pure. What a user asked for is a `ContainerConfig`, with the image's own words already merged in; it
never changes but by `update` and `rename`. These records are stored (swarmlet.util.codec): fields
are append-only. Sizes are bytes, times seconds since 1970, durations seconds.
"""

from __future__ import annotations

import enum
import ipaddress
import re
from collections import ChainMap
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from hashlib import sha256
from typing import cast

from swarmlet.fields.values import plain_path
from swarmlet.model import HOST_NETWORK as HOST_NETWORK
from swarmlet.model import NO_NETWORK as NO_NETWORK
from swarmlet.model import End, Healthcheck, Ulimit
from swarmlet.model.networkoptions import LAN_MODES, PARENT_OPTION, mode_of, wire_of
from swarmlet.util.records import dataclass

#: Where LocalNetworks is, in the state directory.
NETWORKS_FILE = "local/networks"
#: The label that names the Compose project of a container.
PROJECT = "com.docker.compose.project"
DEFAULT_NETWORK = "bridge"
#: Networks that are always there, and that no user made.
BUILT_IN = (DEFAULT_NETWORK, HOST_NETWORK, NO_NETWORK)
#: Their ids: as long as others', and the same on each host.
BUILT_IN_IDS = {name: sha256(f"network {name}".encode()).hexdigest() for name in BUILT_IN}
#: `--network container:NAME`, `--pid container:NAME`, `--ipc container:NAME`.
OF_CONTAINER = "container:"
#: `--network ns:/run/netns/NAME`: the file of an existing namespace, in podman's syntax.
OF_PATH = "ns:"
_GROUP = re.compile(r"/?[\w.@:-]+(/[\w.@:-]+){0,9}/?", re.ASCII)


def is_group(text: str) -> bool:
    """Whether *text* can be what `--cgroup-parent` names."""
    return bool(_GROUP.fullmatch(text)) and ".." not in text.split("/")


class Restart(enum.StrEnum):
    NO = "no"
    ON_FAILURE = "on-failure"
    ALWAYS = "always"
    UNLESS_STOPPED = "unless-stopped"


@dataclass(frozen=True, slots=True)
class RestartPolicy:
    name: Restart = Restart.NO
    attempts_max: int = 0  # on-failure only; 0: without end


#: The option of a tmpfs that has no permission bits at all.
MODE_ZERO = "mode=0"


class MountKind(enum.StrEnum):
    BIND = "bind"
    VOLUME = "volume"
    TMPFS = "tmpfs"
    IMAGE = "image"


#: What a MountPoint may be asked by, besides a `-v`.
BY_MOUNT, BY_OTHERS = "--mount", "--volumes-from"
BY_TMPFS = "--tmpfs="  # its options follow


@dataclass(frozen=True, slots=True, kw_only=True)
class MountPoint:
    """Something at *target*. A volume without a *source* gets a name of its own at creation."""

    kind: MountKind
    target: str
    source: str = ""  # a path of the host's, or the name of a volume or an image
    read_only: bool = False
    propagation: str = ""
    make_source: bool = False  # -v: a directory that is missing on the host is made
    no_copy: bool = False  # volume: leave it empty instead of copying the image's content
    anonymous: bool = False  # goes with the container if that is removed with --volumes, or --rm
    labels: Mapping[str, str] = frozendict()
    size_bytes: int = 0  # tmpfs
    mode: int = 0  # tmpfs; 0: as usual, unless MODE_ZERO is among the options
    options: tuple[str, ...] = ()  # nosuid, nodev, noexec; of a tmpfs also uid=5 and the like
    recursive: bool = True
    volume_options: Mapping[str, str] = frozendict()  # type, device, o, size
    subpath: str = ""  # volume, image: the part of it that is mounted
    driver: str = ""  # volume: "local", or "" where none was named
    #: The text of the `-v` that asked for it, or one of the words above; "": not known.
    asked: str = ""
    writable_below: bool = False  # bind: *read_only* is not for what is mounted below it
    image: str = ""  # image: the digest that *source* stood for when the container was made
    asked_target: str = ""  # as it was written, where that is not *target*
    consistency: str = ""  # only shown: it means something on macOS

    def holds_volumes(self, volumes: str) -> bool:
        """Whether it binds the directory *volumes* with its mounts, as `-v /:/host` does."""
        above = f"{plain_path(self.source).rstrip('/')}/"
        return self.kind is MountKind.BIND and self.recursive and f"{volumes}/".startswith(above)

    def propagation_beside(self, volumes: str) -> str:
        """Its propagation on a host whose volumes are in the directory *volumes*; "" for the usual.

        A private copy of the host's mounts keeps them in use, so Docker makes such a bind rslave.
        Not so one that is read-only: what the host mounts later would be writable in it.
        """
        may_write = not self.read_only or self.writable_below
        return self.propagation or ("rslave" if may_write and self.holds_volumes(volumes) else "")


@dataclass(frozen=True, slots=True, kw_only=True)
class PortRequest:
    """`-p [ip:]first[-last]:target`; *first* 0: any free port."""

    target: int
    protocol: str = "tcp"
    address: str = ""
    first: int = 0
    last: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class PublishedPort:
    """A port of the host that leads to the running container."""

    target: int
    protocol: str
    address: str
    port: int


@dataclass(frozen=True, slots=True, kw_only=True)
class SwarmNetwork:
    """What a container's node keeps of a network of the swarm."""

    subnet: str
    internal: bool = False
    subnet_ipv6: str = ""  # "": it has none
    more_subnets: tuple[str, ...] = ()  # of both families


@dataclass(frozen=True, slots=True, kw_only=True)
class Attachment:
    """A container on a network: what was asked, and in *address* and *mac* what it has."""

    network: str  # id of a network, one of BUILT_IN, or a name that is awaited
    aliases: tuple[str, ...] = ()
    asked_address: str = ""
    asked_mac: str = ""
    address: str = ""
    mac: str = ""
    interface: str = ""
    name: str = ""  # of the network when the container joined it: another may be made by that name
    asked_ipv6: str = ""
    address_ipv6: str = ""
    options: Mapping[str, str] = frozendict()  # Docker's of one endpoint
    swarm: SwarmNetwork | None = None  # None: the network is this host's own
    link_local: tuple[str, ...] = ()  # asked for besides
    links: tuple[str, ...] = ()  # "container:alias": what it alone calls others on the network
    priority: int = 0  # Docker's GwPriority: the network with the highest is the way out

    @property
    def is_awaited(self) -> bool:
        """Whether the network was not there at the container's creation, and is only a name yet."""
        return self.network == self.name and self.network not in BUILT_IN and not self.address


@dataclass(frozen=True, slots=True)
class DeviceRequest:
    """A node of /dev; or what a vendor's files say of `nvidia.com/gpu=0` (model/devices.py)."""

    source: str  # on the host
    target: str
    access: str = "rwm"

    @property
    def is_node(self) -> bool:
        return self.source.startswith("/")


@dataclass(frozen=True, slots=True, kw_only=True)
class IoLimit:
    """A limit of one block device, named by its path on the host; 0: none."""

    path: str
    read_bytes: int = 0
    write_bytes: int = 0
    read_operations: int = 0
    write_operations: int = 0
    weight: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """What `docker update` may change. 0 and "" are no limit."""

    memory_bytes: int = 0
    memory_swap_bytes: int = 0  # memory and swap together; -1: unlimited
    memory_reservation_bytes: int = 0
    nano_cpus: int = 0
    cpu_period_us: int = 0
    cpu_quota_us: int = 0
    cpu_shares: int = 0
    cpuset_cpus: str = ""
    cpuset_mems: str = ""
    pids: int = 0  # -1: lifted
    io: tuple[IoLimit, ...] = ()
    network_in: int = 0  # bits a second that each interface takes in; -1: lifted
    network_out: int = 0  # and sends
    #: The size of a huge page, as the kernel names it (2MB) -> bytes of such pages; -1: lifted.
    huge_pages: Mapping[str, int] = frozendict()
    # Where the kernel has them:
    io_weight: int = 0  # 10 to 1000
    swappiness: int | None = None
    realtime_us: int = 0
    realtime_period_us: int = 0
    oom_kill_disable: bool = False


#: The terminal's size when a client says none.
CONSOLE = (24, 80)


@dataclass(frozen=True, slots=True, kw_only=True)
class ContainerConfig:
    """Everything that `docker run` can say; None is "not said" where that differs from empty."""

    image: str
    entrypoint: tuple[str, ...] | None = None
    command: tuple[str, ...] | None = None
    env: tuple[str, ...] = ()
    labels: Mapping[str, str] = frozendict()
    hostname: str = ""
    domainname: str = ""
    user: str = ""
    groups: tuple[str, ...] = ()
    directory: str = ""
    tty: bool = False
    open_stdin: bool = False
    stdin_once: bool = False
    attach_stdin: bool = False
    attach_stdout: bool = False
    attach_stderr: bool = False
    stop_signal: str = ""
    stop_grace: float | None = None
    healthcheck: Healthcheck | None = None
    exposed: tuple[str, ...] = ()  # "80/tcp"
    volumes: tuple[str, ...] = ()  # targets of anonymous volumes
    mounts: tuple[MountPoint, ...] = ()
    volumes_from: tuple[str, ...] = ()  # "container[:ro]"
    network: str = DEFAULT_NETWORK
    attachments: tuple[Attachment, ...] = ()
    ports: tuple[PortRequest, ...] = ()
    publish_all: bool = False
    dns: tuple[str, ...] = ()
    dns_search: tuple[str, ...] = ()
    dns_options: tuple[str, ...] = ()
    hosts: tuple[str, ...] = ()  # "name:address"
    restart: RestartPolicy = RestartPolicy()
    auto_remove: bool = False
    privileged: bool = False
    read_only: bool = False
    init: bool = False
    capabilities_add: tuple[str, ...] = ()
    capabilities_drop: tuple[str, ...] = ()
    no_new_privileges: bool = False
    seccomp: str = ""  # "", "unconfined", or a profile in Docker's JSON format
    devices: tuple[DeviceRequest, ...] = ()
    device_rules: tuple[str, ...] = ()  # "c 13:* rwm"
    ulimits: tuple[Ulimit, ...] = ()
    sysctls: Mapping[str, str] = frozendict()
    shm_bytes: int = 0
    oom_score_adj: int = 0
    ipc: str = ""
    pid: str = ""
    uts: str = ""
    cgroup: str = ""  # cgroup namespace: private, host
    limits: Limits = Limits()
    log_driver: str = ""
    log_options: Mapping[str, str] = frozendict()
    masked_paths: tuple[str, ...] | None = None
    readonly_paths: tuple[str, ...] | None = None
    annotations: Mapping[str, str] = frozendict()
    runtime: str = ""  # another OCI runtime, by name or path; "": our own
    storage_bytes: int = 0  # the most that its writable layer holds; 0: no limit
    apparmor: str = ""  # a profile; "unconfined": none; "": the host's default
    landlock: tuple[str, ...] = ()  # "ro:/path", "rw:/path"
    userns: str = ""  # "private": users of its own; "host" and "": the host's
    time: str = ""  # "private": a clock since boot of its own; "host" and "": the host's
    console: tuple[int, int] = CONSOLE  # rows and columns that its terminal begins with
    links: tuple[str, ...] = ()  # "container:alias"
    of_build: bool = False  # a step of one, which ends with this daemon
    cgroup_parent: str = ""  # a control group of the host's; "": the daemon's
    writable_cgroups: bool | None = None  # None: if it is privileged
    umask: int | None = None  # None: the usual 022
    #: Fields of HostConfig in JSON, as their client wrote them: it may compare the two later.
    as_written: Mapping[str, str] = frozendict()

    @property
    def argv(self) -> tuple[str, ...]:
        return (*(self.entrypoint or ()), *(self.command or ()))

    @property
    def network_of(self) -> str:
        """The container whose network this one shares; "" for one of its own."""
        return _container_in(self.network)

    @property
    def partners(self) -> Mapping[str, str]:
        """The containers whose namespaces this one shares: kind, as in /proc/PID/ns, -> id."""
        modes = {"net": self.network, "ipc": self.ipc, "pid": self.pid, "time": self.time}
        found = {kind: _container_in(mode) for kind, mode in modes.items()}
        return {kind: id_ for kind, id_ in found.items() if id_}

    def is_partner_of(self, id_: str) -> bool:
        """Whether it shares a namespace of the container *id_*. Asked of all at each change."""
        return f"{OF_CONTAINER}{id_}" in (self.network, self.ipc, self.pid, self.time)


def path_in(mode: str) -> str:
    """The namespace file that *mode* names; "" if it names none."""
    return mode.removeprefix(OF_PATH) if mode.startswith(OF_PATH) else ""


def _container_in(mode: str) -> str:
    return mode.removeprefix(OF_CONTAINER) if mode.startswith(OF_CONTAINER) else ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Ended:
    """How the last run ended."""

    code: int
    at: float
    oom_killed: bool = False
    error: str = ""  # why it could not be started


class Health(enum.Enum):
    NONE = "started"
    STARTING = "starting"
    HEALTHY = "healthy"
    UNHEALTHY = "unhealthy"


@dataclass(frozen=True, slots=True, kw_only=True)
class SavedHealth:
    """What the checks have found of a running container. The defaults: it has nothing to pass.

    Without it a restart of the daemon would send clients to a task that is not ready, and proxies
    would drop a healthy container until its next check.
    """

    health: Health = Health.NONE
    is_closed: bool = False  # these three as in Gate
    has_started: bool = False
    was_ready: bool = False
    is_opening: bool = False  # its ports are waited for
    is_starting: bool = False  # its task has never counted as running
    message: str = "started"  # its task's
    owes_hooks: bool = False  # as in Run
    held: float | None = None  # these two as in LocalTask
    ready_since: float | None = None  # stored as the container's age: Trio's clock is per process


@dataclass(frozen=True, slots=True, kw_only=True)
class Cause:
    """Why a container was ended, which its exit status does not tell."""

    fault: str = ""  # that a check or a hook has found
    by_user: bool = False
    with_host: bool = False
    #: The exit code and the output of the health check that found the fault. For admins only.
    check_code: int = 0
    check_output: str = ""


NO_CAUSE, BY_USER, WITH_HOST = Cause(), Cause(by_user=True), Cause(with_host=True)


class Owner(enum.StrEnum):
    """The party that decides when a container starts, and when it is removed."""

    USER = "user"
    TASK = "task"
    BUILD = "build"


@dataclass(frozen=True, slots=True, kw_only=True)
class ContainerRecord:
    """One container. *wanted*: it is to run; *stopped*: a user ended it."""

    id: str
    name: str
    created_at: float
    config: ContainerConfig
    image: str  # digest of what the image's name meant
    image_id: str
    wanted: bool = False
    stopped: bool = False
    started_at: float = 0.0
    ended: Ended | None = None
    ended_before: float = 0.0  # when the run before this one ended
    restarts: int = 0
    ports: tuple[PublishedPort, ...] = ()  # while it runs
    removing: bool = False
    removing_volumes: bool = False  # the anonymous ones go with it
    filled: bool = False  # its plain volumes got the image's files when it was created
    task: str = ""  # the id of the task that it belongs to
    # Of one run, and stored with that (runrecords.py). These three outlive a reboot:
    cause: Cause = NO_CAUSE
    earlier: tuple[End, ...] = ()  # how its task's earlier containers ended, which may not stay
    is_removed: bool = False  # a user has removed it, and its task still needs it
    # These end with the host:
    checks: SavedHealth = SavedHealth()
    grace_ends: float | None = None  # it has its stop signal, and is killed at this age
    most_ports: int | None = None  # it has closed a port, so no more than these count

    @property
    def owner(self) -> Owner:
        if self.task:
            return Owner.TASK
        return Owner.BUILD if self.config.of_build else Owner.USER

    @property
    def images(self) -> set[str]:
        """Digests of its own image, and of those that it mounts."""
        return {self.image, *(point.image for point in self.config.mounts if point.image)}

    def changed(self, **changes: object) -> ContainerRecord:
        return replace(self, **changes)  # type: ignore[arg-type]


@dataclass(frozen=True, slots=True)
class Pool:
    """What the containers of a network get addresses of."""

    subnet: str = ""
    gateway: str = ""
    ip_range: str = ""  # "": of the whole subnet


@dataclass(frozen=True, slots=True, kw_only=True)
class LocalNetwork:
    """A network of this host: a bridge, or by macvlan and ipvlan a part of the LAN."""

    id: str
    name: str
    created_at: float
    subnet: str
    gateway: str
    internal: bool = False
    labels: Mapping[str, str] = frozendict()
    options: Mapping[str, str] = frozendict()
    mtu: int = 0
    ip_range: str = ""  # what containers get addresses of; "": of the whole subnet
    reserved: Mapping[str, str] = frozendict()  # other things on it -> address
    ipv6: Pool | None = None  # beside the subnet, if that is not of IPv6 itself
    driver: str = "bridge"
    config_from: str = ""  # the name of the NetworkConfig that it was made with
    vlan: int = 0  # of the LAN, where the parent is made for it; 0: the host has the parent
    attachable: bool = False  # as asked, and shown: every network of a host takes containers
    more: tuple[Pool, ...] = ()  # of a LAN: further subnets, of both families
    ipam_options: Mapping[str, str] = frozendict()  # without effect, and shown
    link: str = ""  # the host's interface on it; "": it shares that of the default bridge
    host_bridge: str = ""  # a bridge of the host that its containers are ports of, as on a LAN
    makes_bridge: bool = False  # that one is made for it, and goes with it
    gives_address: bool = False  # that one has the gateway's addresses for as long as it is there
    goes_by_host: bool = False  # though they are on that one, the host is their way out and in
    unused: tuple[Pool, ...] = ()  # of IPv6, which it does not have: without effect, and shown

    @property
    def parent(self) -> str:
        """The interface of the host whose LAN it is a part of; "" if the host is its router."""
        return self.options.get(PARENT_OPTION, "") if self.driver in LAN_MODES else self.host_bridge

    @property
    def goes_by_lan(self) -> bool:
        """Whether its containers go out past the host, if at all."""
        return bool(self.parent) and not self.goes_by_host

    @property
    def is_routed_here(self) -> bool:
        """Whether it is a bridge whose subnets are this host's to give and to route."""
        return self.driver not in LAN_MODES and not self.host_bridge

    @property
    def mode(self) -> str:
        """How its containers are on the LAN; "" for a bridge."""
        return mode_of(self.driver, self.options)

    @property
    def wire(self) -> str:
        """The way in which it takes its parent, of which the kernel allows one at a time."""
        return wire_of(self.driver, self.options)

    @property
    def pool(self) -> Pool:
        return Pool(self.subnet, self.gateway, self.ip_range)

    def pools(self, version: int) -> list[Pool]:
        """Those of one *version* of IP, in the order in which they are used."""
        every = filter(None, (self.pool, self.ipv6, *self.more))
        return [pool for pool in every if (":" in pool.subnet) == (version == 6)]

    def pool_of(self, address: str) -> Pool:
        """The one of *more* that has *address*, else the first of its family."""
        with suppress(ValueError):
            for pool in self.more:
                if ipaddress.ip_address(address) in ipaddress.ip_network(pool.subnet):
                    return pool
        return self.ipv6 if self.ipv6 and ":" in address else self.pool

    @property
    def has_ipv4(self) -> bool:
        return ":" not in self.subnet


@dataclass(frozen=True, slots=True)
class NetworkConfig:
    """Settings that networks are made with (`--config-only`, `--config-from`)."""

    id: str
    name: str
    created_at: float
    document: str  # as the API got them


@dataclass(frozen=True, slots=True)
class LocalNetworks:
    """The one file of the networks."""

    networks: tuple[LocalNetwork, ...] = ()
    configs: tuple[NetworkConfig, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class VolumeRecord:
    name: str
    created_at: float
    labels: Mapping[str, str] = frozendict()
    options: Mapping[str, str] = frozendict()
    anonymous: bool = False
    move_mark: str = ""  # names the `volume move` that brought it, and what it is a copy of


@dataclass(frozen=True, slots=True)
class Places:
    """The one file of the places on the host's bridge: sandbox -> offset in its subnet."""

    offsets: Mapping[str, int] = frozendict()


def event_attributes(labels: Mapping[str, str], own: dict[str, str]) -> Mapping[str, str]:
    """*own* over *labels*, which are not copied: thousands of events may wait for a listener."""
    return ChainMap(own, cast("dict[str, str]", labels))  # it writes only to the first
