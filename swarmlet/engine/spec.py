"""Builds the runtime's ContainerSpec from a container's record.

For standalone containers and for tasks (agent/taskconfig.py). Pure. `merge` mixes in what the image
says, once, at creation; `build` is done at each start, with what only this host and this moment
know.
"""

from __future__ import annotations

import posixpath
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import field, replace
from typing import Literal

from overlay.topology import is_name
from swarmlet.docker.wellknown import POD_LABELS
from swarmlet.engine.health.config import NANO, merge_healthcheck
from swarmlet.engine.hostfiles import HostFiles, own_lines, resolv_conf
from swarmlet.engine.logoptions import log_config, tag_words
from swarmlet.engine.networks.ports import expand_exposed, is_exposed
from swarmlet.engine.records import (
    HOST_NETWORK,
    MODE_ZERO,
    OF_CONTAINER,
    ContainerConfig,
    ContainerRecord,
    Limits,
    MountKind,
    MountPoint,
)
from swarmlet.fields.values import plain_path
from swarmlet.images.config import Healthcheck, ImageConfig
from swarmlet.model import HOST_GATEWAY, PortConfig, TaskTemplate, Ulimit
from swarmlet.model.networkoptions import takes_ipv6
from swarmlet.model.podnames import DOMAIN
from swarmlet.model.specs import IMAGE_USER, INITIAL_DELAY
from swarmlet.runtime import spec as runtime
from swarmlet.runtime.defaults import (
    APPARMOR_PROFILE,
    CAPABILITIES,
    MACHINES,
    MASKED_PATHS,
    READONLY_PATHS,
    SHM_BYTES,
    UNCONFINED,
)
from swarmlet.runtime.validation import TMPFS_FLAGS
from swarmlet.util.numerals import SHORT_ID
from swarmlet.util.records import dataclass
from swarmlet.util.unusable import UnusableTemplate

#: How the supervisor's containers of this package are told from tasks.
MARK = "swarmlet.local"
STOP_GRACE = 10.0
CPU_PERIOD_US = 100_000
DEFAULT_PATH = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
TMPFS_MODE = 0o1777
TERMINAL_KIND = "TERM=xterm"  # of a process with a terminal
#: With these /etc/hosts begins, as Docker writes it.
LOOPBACK_HOSTS = (
    "127.0.0.1\tlocalhost",
    "::1\tlocalhost ip6-localhost ip6-loopback",
    "fe00::0\tip6-localnet",
    "ff00::0\tip6-mcastprefix",
    "ff02::1\tip6-allnodes",
    "ff02::2\tip6-allrouters",
)
MOUNT_OPTIONS: tuple[Literal["nosuid", "nodev", "noexec"], ...] = ("nosuid", "nodev", "noexec")


@dataclass(frozen=True, slots=True, kw_only=True)
class SpecInputs:
    """What a container finds on this host at this start."""

    layers: tuple[str, ...]
    upper: str | None = None  # None: the runtime makes one that ends with the container
    fleeting: bool = False  # the upper layer need not outlive a power cut
    netns: str  # namespace file, "host" or "private"
    addresses: tuple[str, ...]  # what the container's own name stands for in /etc/hosts
    resolver: str  # the address to ask for names; "" leaves the host's own resolvers
    host_name: str
    host: HostFiles
    host_gateway: str = ""  # what `--add-host name:host-gateway` means
    ipc: str = "private"  # a namespace file, "private" or "host"
    pid: str = "private"
    time: str = "host"
    shm_of: str = ""  # a mount namespace file, whose /dev/shm it shares
    joins_network: bool = False  # *netns* is another container's
    knows_names: bool = True  # of other containers, by the resolver
    mounts: tuple[runtime.Mount, ...] = ()
    files: tuple[runtime.File, ...] = field(default=(), repr=False)  # secrets and configs
    devices: tuple[runtime.Device, ...] = ()
    io: tuple[runtime.IoLimit, ...] = ()
    annotations: Mapping[str, str] = frozendict()  # by which its owner knows it
    container_id: str = ""  # of a task, whose record has the task's id
    runtime: str = ""  # the program of the runtime that is asked for
    published: tuple[PortConfig, ...] = ()  # of a task, whose configuration has no ports


def merge(config: ContainerConfig, image: ImageConfig) -> ContainerConfig:
    """Return *config* with the image's words where the user said nothing.

    Raises:
        UnusableTemplate: nothing is to be run.
    """
    entrypoint, command = config.entrypoint, config.command
    if not entrypoint:
        command = command or image.cmd
        if entrypoint is None:  # an empty list takes the image's away, and leaves its command
            entrypoint = image.entrypoint or None
    if entrypoint == ("",):  # `--entrypoint ""` takes both away, `ENTRYPOINT [""]` that of a base
        entrypoint = None
    env = config_env((DEFAULT_PATH, *image.env, *config.env))
    user = config.user or image.user
    if IMAGE_USER in config.labels and config.user.startswith(":"):
        user = image.user.partition(":")[0] + config.user
    merged = replace(
        config,
        entrypoint=entrypoint,
        command=command or None,
        env=env,
        labels={**image.labels, **config.labels},
        user=user,
        directory=config.directory or image.working_dir,
        stop_signal=config.stop_signal or image.stop_signal,
        healthcheck=merge_healthcheck(config.healthcheck, image),
        exposed=tuple(dict.fromkeys((*filter(is_exposed, image.exposed_ports), *config.exposed))),
        volumes=tuple(dict.fromkeys((*image.volumes, *config.volumes))),
    )
    if not merged.argv:
        raise UnusableTemplate(
            "no command specified: the image names none, so give one after the image"
        )
    return merged


def volume_path(text: str) -> str:
    """Return where a VOLUME is: as in Docker, a relative one is below the root."""
    return plain_path(f"/{text}")


def as_image(config: ContainerConfig, image: ImageConfig) -> ImageConfig:
    """Return how an image starts that is made of a container of *image*."""
    check = config.healthcheck
    return replace(
        image,
        user=config.user,
        env=merge_env(config.env),
        entrypoint=config.entrypoint,
        cmd=config.command,
        working_dir=config.directory,
        # With those of a pod, a kubelet would remove the containers of the image as its own.
        labels={key: value for key, value in config.labels.items() if key not in POD_LABELS},
        exposed_ports=config.exposed,
        volumes=tuple(dict.fromkeys(map(volume_path, config.volumes))),
        stop_signal=config.stop_signal,
        healthcheck=None
        if check is None
        else Healthcheck(
            test=check.test,
            interval=round(check.interval * NANO),
            timeout=round(check.timeout * NANO),
            start_period=round(check.start_period * NANO),
            start_interval=round(check.start_interval * NANO),
            retries=check.retries,
        ),
    )


def build(record: ContainerRecord, around: SpecInputs) -> runtime.ContainerSpec:
    """Return what the supervisor shall make of *record* now.

    Raises:
        UnusableTemplate, SpecError: this is impossible; the text says what to do.
    """
    config = record.config
    hostname = hostname_of(record, around.host_name)
    privileged = config.privileged
    masked = config.masked_paths if config.masked_paths is not None else MASKED_PATHS
    readonly = config.readonly_paths if config.readonly_paths is not None else READONLY_PATHS
    rules = [_device_rule(text) for text in config.device_rules]
    rules += [runtime.DeviceRule(allow=True)] if privileged else []
    spec = runtime.ContainerSpec(
        process=process_of(record, hostname),
        root=runtime.Root(
            layers=around.layers,
            upper=around.upper,
            fleeting=around.fleeting,
            readonly=config.read_only,
            size_bytes=config.storage_bytes or None,
        ),
        hostname=hostname,
        domainname=config.domainname,
        mounts=around.mounts,
        files=around.files,
        mtab=not config.of_build,  # as with BuildKit: a step may make its own
        hosts=hosts_text(config, hostname, around),
        resolv_conf=_resolv_conf(config, around),
        namespaces=runtime.Namespaces(
            network=around.netns,
            ipc=around.ipc,
            pid=around.pid,
            time=around.time,
            uts=HOST_NETWORK if config.uts == HOST_NETWORK else "private",
            cgroup=HOST_NETWORK if config.cgroup == HOST_NETWORK else "private",
            user=_users(config, around.netns),
        ),
        resources=resources_of(config.limits, around.io),
        devices=around.devices,
        device_rules=tuple(rules),
        sysctls={_dotted(name): value for name, value in config.sysctls.items()},
        joins_network=around.joins_network,
        seccomp=seccomp_of(config.seccomp or (UNCONFINED if privileged else "")),
        masked_paths=() if privileged else masked,
        readonly_paths=() if privileged else readonly,
        writable_system=privileged,
        writable_cgroups=config.writable_cgroups,
        shm_bytes=0 if config.ipc == "none" else config.shm_bytes or SHM_BYTES,
        shm_of=around.shm_of,
        stop_signal=config.stop_signal or "SIGTERM",
        stop_grace=STOP_GRACE if config.stop_grace is None else config.stop_grace,
        log=log_of(replace(record, id=around.container_id or record.id), around.host_name),
        annotations={
            **around.annotations,
            **config.annotations,
            **({INITIAL_DELAY: ""} if INITIAL_DELAY in config.labels else {}),
        },
        runtime=around.runtime,
        cgroup_parent=config.cgroup_parent,
        udp_ports=_udp_ports(config, around) if around.runtime in MACHINES else (),
    )
    runtime.validate(spec)
    return spec


def log_of(record: ContainerRecord, host_name: str) -> runtime.LogConfig:
    """Raises UnusableTemplate."""
    config = record.config
    words = tag_words(
        id_=record.id,
        name=record.name,
        image=config.image,
        image_id=record.image_id,
        host=host_name,
        argv=config.argv,
        created_at=record.created_at,
    )
    env = merge_env(config.env)
    return log_config(config.log_driver, config.log_options, words, labels=config.labels, env=env)


def _udp_ports(config: ContainerConfig, around: SpecInputs) -> tuple[int, ...]:
    ports = set(expand_exposed(*filter(is_exposed, config.exposed)))
    ports |= {(port.target, port.protocol) for port in config.ports}
    ports |= {(port.target, port.protocol.value) for port in around.published}
    return tuple(sorted(number for number, protocol in ports if protocol == "udp"))


def _users(config: ContainerConfig, netns: str) -> str:
    if config.userns != "private":
        return "host"
    # The user namespace that owns its network, or its root has no rights there.
    return "network" if netns.startswith("/") else "private"


def hostname_of(record: ContainerRecord, host_name: str) -> str:
    config = record.config
    if config.hostname:
        return config.hostname
    shared = HOST_NETWORK in (config.network, config.uts)
    return host_name if shared else record.id[:SHORT_ID]


def process_of(record: ContainerRecord, hostname: str) -> runtime.Process:
    config = record.config
    user = runtime.User.parse(config.user)
    umask = user.umask if config.umask is None else config.umask
    # The user may have taken away the usual PATH.
    no_path = () if any(entry.startswith("PATH=") for entry in config.env) else ("PATH",)
    return runtime.Process(
        args=config.argv,
        env=merge_env((*first_env(hostname, config.tty), *no_path, *config.env)),
        cwd=posixpath.normpath(config.directory or "/"),
        user=replace(user, additional_groups=config.groups, umask=umask),
        capabilities=capabilities_of(config),
        no_new_privileges=config.no_new_privileges,
        rlimits=rlimits_of(config.ulimits),
        terminal=config.tty,
        console_rows=config.console[0],
        console_columns=config.console[1],
        stdin=config.open_stdin,
        oom_score_adj=config.oom_score_adj,
        init=config.init,
        apparmor=_apparmor_of(config),
        landlock=path_rules(config.landlock),
    )


def _apparmor_of(config: ContainerConfig) -> str:
    if config.privileged and config.apparmor == APPARMOR_PROFILE:
        return ""  # the usual one, where this host could load it
    return config.apparmor or (UNCONFINED if config.privileged else "")


def capabilities_of(config: ContainerConfig) -> runtime.Capabilities:
    if config.privileged:
        return all_capabilities()
    return runtime.Capabilities.adjusted(add=config.capabilities_add, drop=config.capabilities_drop)


def all_capabilities() -> runtime.Capabilities:
    return runtime.Capabilities(
        bounding=CAPABILITIES, effective=CAPABILITIES, permitted=CAPABILITIES
    )


def resources_of(limits: Limits, io: tuple[runtime.IoLimit, ...] = ()) -> runtime.Resources:
    """Raises UnusableTemplate for limits that exclude each other."""
    quota, period = limits.cpu_quota_us or None, limits.cpu_period_us or CPU_PERIOD_US
    if limits.nano_cpus:
        if limits.cpu_quota_us or limits.cpu_period_us:
            raise UnusableTemplate("--cpus and --cpu-quota or --cpu-period exclude each other")
        quota = max(1000, limits.nano_cpus * CPU_PERIOD_US // NANO)
    swap = limits.memory_swap_bytes or None
    if limits.memory_bytes and swap is None:
        swap = 2 * limits.memory_bytes  # Docker's default: as much swap as memory
    return runtime.Resources(
        memory_bytes=limits.memory_bytes or None,
        memory_swap_bytes=swap,
        memory_reservation_bytes=limits.memory_reservation_bytes or None,
        cpu_quota_us=quota if quota is None or quota > 0 else None,
        cpu_period_us=period,
        cpu_shares=limits.cpu_shares or None,
        cpuset_cpus=limits.cpuset_cpus or None,
        cpuset_mems=limits.cpuset_mems or None,
        pids_max=limits.pids if limits.pids > 0 else None,
        io=io,
        hugetlb=tuple(
            runtime.HugetlbLimit(page_size=size, limit_bytes=number)
            for size, number in limits.huge_pages.items()
        ),
        io_weight=limits.io_weight or None,
        swappiness=limits.swappiness,
        oom_kill_disable=limits.oom_kill_disable,
        realtime_us=limits.realtime_us or None,
        realtime_period_us=limits.realtime_period_us or None,
    )


def mount_of(point: MountPoint, volumes: str) -> runtime.Mount:
    """*volumes* is the directory of the named volumes."""
    options = tuple(option for option in MOUNT_OPTIONS if option in point.options)
    # Not plain_path: a stored container may have its volume at //data, which has to stay on top
    # of the anonymous one that it was given at /data.
    target = posixpath.normpath(point.target)
    if point.kind is MountKind.TMPFS:
        return runtime.Mount(
            target=target,
            type="tmpfs",
            readonly=point.read_only,
            size_bytes=point.size_bytes or None,
            mode=0 if MODE_ZERO in point.options else point.mode or TMPFS_MODE,
            propagation=propagation_of(point.propagation),
            options=options,
            data=tuple(word for word in point.options if "=" in word and word != MODE_ZERO),
            flags=tuple(option for option in point.options if option in TMPFS_FLAGS),
        )
    source = plain_path(point.source)  # as in --mount src=$PWD/../data
    if point.kind is MountKind.VOLUME:
        source = f"{volumes}/{point.source}/_data"
    return runtime.Mount(
        target=target,
        source=source,
        type="volume" if point.kind is MountKind.VOLUME else "bind",
        readonly=point.read_only,
        recursive=point.recursive,
        writable_below=point.writable_below,
        propagation=propagation_of(point.propagation_beside(volumes)),
        options=options,
        subpath=point.subpath,
    )


def _device_rule(text: str) -> runtime.DeviceRule:
    """Read `c 13:* rwm`, in the kernel's words."""
    kind, numbers, access = text.split()
    major, _, minor = numbers.partition(":")
    return runtime.DeviceRule(
        allow=True,
        type=kind,  # type: ignore[arg-type]
        major=None if major == "*" else int(major),
        minor=None if minor in ("*", "") else int(minor),
        access=access,
    )


def hosts_text(config: ContainerConfig, hostname: str, around: SpecInputs) -> str:
    if config.network == HOST_NETWORK:
        lines = around.host.hosts.splitlines()
    elif takes_ipv6([config.sysctls], {}):
        lines = list(LOOPBACK_HOSTS)
    else:  # a server that listens at each address of localhost would fail at ::1
        lines = [line for line in LOOPBACK_HOSTS if "::" not in line]
    for entry in config.hosts:
        name, _, address = entry.partition(":")
        if address == HOST_GATEWAY:
            address = around.host_gateway
        lines.append(f"{address}\t{name}")
    domain = config.labels.get(DOMAIN, "")
    domain = config.domainname or (domain if is_name(domain) else "")
    lines += own_lines(around.addresses, hostname, domain)
    return "\n".join(lines) + "\n"


def _resolv_conf(config: ContainerConfig, around: SpecInputs) -> str:
    """`--dns` names the servers to ask; else our resolver is asked, which asks the host's.

    On a network with names it is always ours, which asks those of `--dns` for all others.
    """
    return resolv_conf(
        around.host.resolv_conf,
        resolver=around.resolver if not config.dns or has_names(config) else "",
        names_first=around.knows_names,
        servers=config.dns,
        search=config.dns_search,
        options=config.dns_options,
    )


def has_names(config: ContainerConfig) -> bool:
    """Whether the container is on a network where names mean containers."""
    return not config.network.startswith(OF_CONTAINER) and any(
        a.network not in ("bridge", "host", "none") for a in config.attachments
    )


def first_env(hostname: str, terminal: bool) -> tuple[str, ...]:
    """What the first process has in its environment before the image and the user add to it."""
    return (DEFAULT_PATH, f"HOSTNAME={hostname}", *((TERMINAL_KIND,) if terminal else ()))


def exec_env(own: runtime.Process, asked: Iterable[str], *, terminal: bool) -> tuple[str, ...]:
    """The environment of a further process in the container of *own*: TERM goes by its own
    terminal."""
    entries = [entry for entry in own.env if not (own.terminal and entry == TERMINAL_KIND)]
    first = (TERMINAL_KIND,) if terminal else ()
    return merge_env((*entries[:2], *first, *entries[2:], *asked))


def merge_env(entries: Iterable[str]) -> tuple[str, ...]:
    """The last entry of a name counts; one with no value takes it away, as in Docker."""
    env: dict[str, str] = {}
    for entry in entries:
        name, equals, _ = entry.partition("=")
        if equals:
            env[name] = entry
        else:
            env.pop(name, None)
    return tuple(env.values())


def config_env(entries: Sequence[str]) -> tuple[str, ...]:
    """As merge_env(), but what takes a variable away stays, for the start and for `inspect`."""
    last = {entry.partition("=")[0]: entry for entry in entries}
    return (*merge_env(entries), *(name for name, entry in last.items() if entry == name))


def rlimits_of(ulimits: Iterable[Ulimit]) -> tuple[runtime.Rlimit, ...]:
    return tuple(
        runtime.Rlimit(type=f"RLIMIT_{u.name.upper()}", soft=u.soft, hard=u.hard) for u in ulimits
    )


def path_rules(rules: Iterable[str]) -> tuple[runtime.PathRule, ...]:
    """Read `ro:/path` and `rw:/path`."""
    return tuple(
        runtime.PathRule(path=rule[3:], access="rw" if rule.startswith("rw:") else "ro")
        for rule in rules
    )


PROPAGATION: Mapping[str, Literal["private", "slave", "shared"]] = {
    "": "private",
    "rprivate": "private",
    "private": "private",
    "rslave": "slave",
    "slave": "slave",
    "rshared": "shared",
    "shared": "shared",
}


def propagation_of(text: str) -> Literal["private", "slave", "shared"]:
    """Raises UnusableTemplate."""
    if text not in PROPAGATION:
        known = ", ".join(filter(None, PROPAGATION))
        raise UnusableTemplate(f"bind propagation {text[:40]!r} is not one of {known}")
    return PROPAGATION[text]


def seccomp_of(text: str) -> runtime.Seccomp:
    if text in ("", "default"):
        return runtime.Seccomp()
    if text == "unconfined":
        return runtime.Seccomp(profile="unconfined")
    return runtime.Seccomp(profile="custom", document=text)


def _dotted(sysctl: str) -> str:
    """sysctl(8) takes `net/core/somaxconn`, too."""
    return sysctl if "." in sysctl else sysctl.replace("/", ".")


def limits_of(template: TaskTemplate) -> Limits:
    """A service's limits in the words of `run`."""
    limits, swap = template.limits, template.limits.swap_bytes
    reserved = template.reservations.memory_bytes
    return Limits(
        memory_bytes=limits.memory_bytes,
        # `run` counts memory and swap together, and takes 0 for "not said".
        memory_swap_bytes=swap if swap == -1 else 0 if swap is None else limits.memory_bytes + swap,
        # A service may reserve more, to keep others off its node; runc and `update` refuse that.
        memory_reservation_bytes=min(reserved, limits.memory_bytes or reserved),
        nano_cpus=limits.nano_cpus,
        pids=limits.pids,
        network_in=limits.network_in,
        network_out=limits.network_out,
    )


def config_in(spec: runtime.ContainerSpec) -> ContainerConfig:
    """Return as much of a configuration as the container itself tells."""
    process = spec.process
    return ContainerConfig(
        image="",
        command=process.args,
        env=process.env,
        labels=spec.annotations,
        hostname=spec.hostname,
        domainname=spec.domainname,
        user=process.user.user,
        directory=process.cwd,
        tty=process.terminal,
        open_stdin=process.stdin,
        stop_signal=spec.stop_signal,
        stop_grace=spec.stop_grace,
        network=spec.namespaces.network if spec.namespaces.network == HOST_NETWORK else "",
        log_driver=spec.log.driver,
    )
