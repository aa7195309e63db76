"""From a spec to the steps of a container's birth, launch and removal.

Pure, and the documentation of the order: each list below is one function whose lines stand in
the order in which they happen, each with the reason for its place. What makes the root file system
is in rootfs.py.

Paths of one container:

    <state>/containers/<id>/    state.json exit.json <id>-json.log* hosts hostname resolv.conf
                            upper/ work/      the writable layer
                            devices/          nodes for a user namespace
    <run>/containers/<id>/      stdout stderr         FIFOs
    <run>/mnt/                  empty directories to mount on, of all containers
"""

from __future__ import annotations

import posixpath

from swarmlet.fields.errors import SpecError
from swarmlet.runtime import defaults, rootfs
from swarmlet.runtime import syscalls as linux
from swarmlet.runtime.cgroups import ALL, USUAL, Driver
from swarmlet.runtime.devices import assemble
from swarmlet.runtime.host import Host
from swarmlet.runtime.ministdlib import cache
from swarmlet.runtime.mounts import Groups, mounted
from swarmlet.runtime.rootfs import STATE_FILE, Place
from swarmlet.runtime.spec import (
    ContainerSpec,
    Device,
    DeviceRule,
    IdMapping,
    LogConfig,
    Namespaces,
    Process,
    validate,
    validate_process,
)
from swarmlet.runtime.steps import (
    AllowDevices,
    BecomeInit,
    BecomeRoot,
    BecomeUser,
    BirthStep,
    ChangeDirectory,
    DropBounding,
    EnterContainer,
    EnterFolder,
    EnterProfile,
    Execute,
    HostStep,
    JoinCgroup,
    KillCgroup,
    LaunchStep,
    LoadModule,
    MakeDirectory,
    MakeFifo,
    MakeRootReadonly,
    NewSession,
    OpenNull,
    OpenTerminal,
    PivotRoot,
    RemoveCgroup,
    RemoveFile,
    RemoveTree,
    ResolveUser,
    RestrictPaths,
    RunModule,
    SetCapabilities,
    SetNoNewPrivileges,
    SetOomScore,
    SetRlimit,
    SetSysctl,
    TakeStdio,
    Unshare,
    WriteText,
)
from swarmlet.runtime.values import changed, named_value, value
lazy from swarmlet.runtime.initfilter import init_filter  # few containers have an init

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from typing import Any

__all__ = ["Clone", "Place", "Plan", "exec_plan", "plan", "removal"]

#: namespace of the spec, its clone flag; the ones that clone3 makes.
NAMESPACE_FLAGS = {
    "pid": linux.CLONE_NEWPID,
    "network": linux.CLONE_NEWNET,
    "ipc": linux.CLONE_NEWIPC,
    "uts": linux.CLONE_NEWUTS,
    "user": linux.CLONE_NEWUSER,
}
#: Namespaces that the zygote steps into for the clone when they have a path.
JOINED = ("pid", "network", "ipc", "uts", "cgroup", "time")
#: Detached trees of one container: they travel as descriptors (unix(7): SCM_MAX_FD is 253).
TREES_MAX = 200
#: What the name of a command ends in that is a WebAssembly module.
MODULE_SUFFIX = ".wasm"
#: Processes and threads that one needs: an init, itself, one of each of the engine's two pools, and
#: one for files or a connection. The engine aborts if it cannot make a pool.
MODULE_PIDS = 5
#: Groups that may ping without a raw socket: all (the kernel takes no more).
PING_GROUP_MAX = 2**31 - 1


@named_value
class Clone:
    """What the zygote does for a child that the child cannot do itself."""

    flags: int
    #: (name, path) of the namespaces that the child is born in
    joins: tuple[tuple[str, str], ...] = ()
    #: the path of a user namespace to be born in, "network" for the joined network's owner, or ""
    user: str = ""
    #: contents of uid_map and gid_map of a new user namespace, or ""
    uid_map: str = ""
    gid_map: str = ""
    #: (slot, "must", "try" or "no") of each tree that goes with the request, in their order
    trees: tuple[tuple[str, str], ...] = ()
    #: whether its clocks since boot begin now
    new_time: bool = False
    #: the mount namespace whose /dev/shm becomes the tree "shm", or ""
    shm_of: str = ""
    #: (slot, file system, attributes) to be made in the joined namespaces
    views: tuple[tuple[str, str, int], ...] = ()
    #: to be written in the joined network namespace, which the child has no rights over
    sysctls: Mapping[str, str] = frozendict()
    #: (RLIMIT_…, hard limit) that may be more than the zygote's own
    rlimits: tuple[tuple[str, int], ...] = ()
    #: be born among the host's users all the same, with the user namespace in the slot "users"
    outside: bool = False

    @property
    def own_users(self) -> bool:
        return bool(self.user or self.uid_map)


@value
class Plan:
    """Everything to do for one container: on the host, in the zygote, then in the child."""

    prepare: tuple[HostStep, ...]
    clone: Clone
    birth: tuple[BirthStep, ...]
    launch: tuple[LaunchStep, ...]


def plan(
    spec: ContainerSpec, host: Host, driver: Driver, place: Place, seccomp: bytes | None
) -> Plan:
    """Return the plan for *spec*; *seccomp* is the filter for its profile, None for unconfined.

    A private user namespace must have its mappings. Raises SpecError for what is invalid or
    what this host does not have.
    """
    validate(spec)
    check_host(spec.process, host)
    if spec.own_users and not host.user_namespaces:
        text = "this host's kernel has no user namespaces with idmapped layers (5.19 or newer)"
        raise SpecError("namespaces.user", f"{text}; use host")
    if spec.namespaces.time != "host" and not host.time_namespaces:
        raise SpecError("namespaces.time", "this host's kernel has no time namespaces; use host")
    process = spec.process
    if module_paths(process):
        # The kernel keeps signals from a first process that does not ask for them; no module can.
        process = changed(process, init=True)
    return Plan(
        prepare=tuple(prepare(spec, driver, place)),
        clone=clone(spec, place),
        birth=tuple(birth(spec, host, driver, place)),
        launch=tuple(launch(process, host, seccomp, modules=True)),
    )


def prepare(spec: ContainerSpec, driver: Driver, place: Place) -> list[HostStep]:
    """Return what must exist on the host before the child is born.

    The caller has written the state file before: from here on everything can be found again.
    """
    # In a directory of root's, so open to all: a child in a user namespace opens them before it is
    # their owner. They are the container's, since entrypoints run chmod or chown on /dev/stdout.
    fifo_mode = 0o666 if spec.own_users else 0o600
    owner = spec.host_uid(0), spec.host_gid(0)
    steps: list[HostStep] = [
        MakeDirectory(place.state),
        MakeDirectory(place.run),
        MakeFifo(place.stdout, fifo_mode, *owner),
        MakeFifo(place.stderr, fifo_mode, *owner),
    ]
    steps += rootfs.prepare(spec, place)
    steps += [WriteText(f"{place.state}/{name}", text) for name, _, text in rootfs.texts(spec)]
    steps += driver.groups(place.id, spec.resources, more=controllers(spec))
    steps += driver.limits(place.id, spec.resources)
    steps.append(
        AllowDevices(driver.unified(place.id), device_program(spec.devices, spec.device_rules))
    )
    if spec.own_users:
        # Last: what they take hold of is there.
        steps += [tree for tree, _ in rootfs.held(spec, place)]
    return steps


def controllers(spec: ContainerSpec) -> tuple[str, ...]:
    """Those of cgroup v1 that the container has beside those of its limits."""
    if spec.writable_system or spec.writable_cgroups:
        return ALL
    # In a group of `cpu` a kernel may refuse real-time priorities, which this one may ask for.
    may_hurry = "CAP_SYS_NICE" in spec.process.capabilities.bounding or any(
        limit.type == "RLIMIT_RTPRIO" and limit.hard for limit in spec.process.rlimits
    )
    limits = spec.resources
    if may_hurry and limits.cpu_quota_us is None and limits.cpu_shares is None:
        return "cpuset", "pids"  # most hosts have `cpuacct` in one hierarchy with `cpu`
    return USUAL


def clone_into(namespaces: Namespaces, **more: Any) -> Clone:
    """Return the clone that makes the private ones of *namespaces* and joins those with a path."""
    kinds = vars(namespaces)
    made = (flag for name, flag in NAMESPACE_FLAGS.items() if kinds[name] == "private")
    joins = tuple((name, kinds[name]) for name in JOINED if kinds[name].startswith("/"))
    return Clone(flags=sum(made, linux.CLONE_NEWNS), joins=joins, **more)


def clone(spec: ContainerSpec, place: Place) -> Clone:
    """Return what the zygote does around the birth."""
    namespaces = spec.namespaces
    new_time = namespaces.time == "private"
    if not spec.own_users:
        return clone_into(namespaces, new_time=new_time, shm_of=spec.shm_of)
    private = namespaces.user == "private"
    assert spec.uid_mappings or not private, "the caller picks a range"
    trees = tuple((tree.slot, mapped) for tree, mapped in rootfs.held(spec, place))
    if len(trees) > TREES_MAX:
        text = f"{len(trees)} mounts and layers are more than a user namespace takes ({TREES_MAX})"
        raise SpecError("mounts", f"{text}; use --userns host")
    sysctls = {}
    if namespaces.network.startswith("/"):
        sysctls = {n: v for n, v in sysctls_of(spec).items() if n.startswith("net.")}
    return clone_into(
        namespaces,
        new_time=new_time,
        shm_of=spec.shm_of,
        user="" if private else namespaces.user,
        uid_map=map_text(spec.uid_mappings) if private else "",
        gid_map=map_text(spec.gid_mappings or spec.uid_mappings) if private else "",
        trees=trees,
        views=tuple(rootfs.made_by_zygote(spec)),
        sysctls=sysctls,
        rlimits=tuple((limit.type, limit.hard) for limit in spec.process.rlimits),
    )


def birth(spec: ContainerSpec, host: Host, driver: Driver, place: Place) -> list[BirthStep]:
    """Return what the child does until it is "created"."""
    # Limits first: v1 does not move a charge that was made before the join.
    joined = tuple(driver.joins(place.id, spec.resources, more=controllers(spec)))
    steps: list[BirthStep] = [JoinCgroup(path) for path in joined]
    steps += module(spec.process, spec, host, place)
    if spec.namespaces.cgroup == "private":
        # After the join, or the namespace's root would be the zygote's group.
        steps.append(Unshare(linux.CLONE_NEWCGROUP))
    # A keyring and a session of its own: the zygote's are not for a container.
    steps.append(NewSession(host.keyrings))
    steps.append(rootfs.stdio(spec, place))
    # By the host's /proc: in the container's own it belongs to the host's root.
    steps.append(SetOomScore(spec.process.oom_score_adj))
    groups = Groups(host, joined, spec.namespaces.cgroup == "private", spec.own_users)
    steps += rootfs.host_trees(spec, place, groups)
    held_streams, shown_streams = rootfs.init_streams(spec, place)
    steps += held_streams
    if spec.own_users:
        steps += rootfs.placed(spec, place)
        # Entered before BecomeRoot, after which the child has no rights on the host.
        steps.append(EnterFolder(place.workshop))
        # Now, since what is made from here on belongs to the container's root.
        steps.append(BecomeRoot())
    steps += rootfs.secrets(spec, place)
    steps += [SetSysctl(name, value) for name, value in inner_sysctls(spec).items()]
    mount_root, root = rootfs.root(spec, place)
    steps.append(mount_root)
    # Everything below happens inside the new root: no symbolic link of the image, however it is
    # made, leads out of it.
    steps.append(PivotRoot(root))
    for mount in rootfs.system_mounts(spec):
        steps += mounted(mount, groups)
    steps += rootfs.devices(spec.devices, own_users=spec.own_users)
    steps.append(OpenNull())
    steps += rootfs.terminal(spec.process)
    steps += shown_streams
    steps += rootfs.usual_files(spec)
    for mount in rootfs.user_mounts(spec, place):
        steps += mounted(mount, groups)
    steps += rootfs.inner_settings(spec.process, spec.namespaces, spec.hostname, spec.domainname)
    # Last, since each would refuse something above.
    steps += rootfs.hidden(spec.masked_paths, spec.readonly_paths)
    if spec.root.readonly:
        steps.append(MakeRootReadonly())
    return steps


def sysctls_of(spec: ContainerSpec) -> dict[str, str]:
    """Return the sysctls of *spec*, after those that Docker sets in every network of a container.

    With them a program needs no capability to listen on a low port, and no raw socket to ping.
    """
    network = spec.namespaces.network
    if network == "host" or spec.joins_network:
        return dict(spec.sysctls)
    last_group = PING_GROUP_MAX
    if spec.namespaces.user == "private" and network == "private":
        # icmp(7): the range must exist in the namespace of the process that writes it.
        last_group = next(m.size for m in spec.uid_mappings if m.container_id == 0) - 1
    return {
        "net.ipv4.ip_unprivileged_port_start": "0",
        "net.ipv4.ping_group_range": f"0 {last_group}",
        **spec.sysctls,
    }


def inner_sysctls(spec: ContainerSpec) -> dict[str, str]:
    """Return those of them that the child can write itself."""
    beyond = spec.own_users and spec.namespaces.network.startswith("/")
    return {
        name: value
        for name, value in sysctls_of(spec).items()
        if not (beyond and name.startswith("net."))
    }


def module(process: Process, spec: ContainerSpec, host: Host, place: Place) -> list[BirthStep]:
    """Return what loads the module that *process* is, by the host's files: first of all."""
    if not (paths := module_paths(process)):
        return []
    root, pids = spec.root, spec.resources.pids_max or 0
    if 0 < pids < MODULE_PIDS:
        text = f"a WebAssembly module needs {MODULE_PIDS} or more, for the threads of its engine"
        raise SpecError("resources.pids_max", text)
    threads = pids // MODULE_PIDS
    kept = f"{posixpath.dirname(posixpath.dirname(place.state))}/modules"
    layers = (root.upper or f"{place.state}/upper", *reversed(root.layers))
    return [LoadModule(host.packages, host.wasmtime, host.search, kept, layers, paths, threads)]


def module_paths(process: Process) -> tuple[str, ...]:
    """Return where the WebAssembly module may be that *process* is; nowhere for a program."""
    command = process.args[0]
    if not command.endswith(MODULE_SUFFIX):
        return ()
    # Images name it without a directory and mean the one that they start in.
    folders = [process.cwd]
    if "/" not in command:
        entries = (entry.partition("=") for entry in process.env)
        search = next((path for name, _, path in entries if name == "PATH"), defaults.PATH)
        folders += search.split(":")
    return tuple(posixpath.normpath(posixpath.join(folder, command)) for folder in folders)


def launch(
    process: Process, host: Host, seccomp: bytes | None, *, modules: bool = False
) -> list[LaunchStep]:
    """Return what the child does from "start" to execve, the same for a container and an exec.

    With *modules* the command may be one that the birth has loaded.
    """
    paths = module_paths(process) if modules else ()
    capabilities = process.capabilities
    steps: list[LaunchStep] = [SetRlimit(r.type, r.soft, r.hard) for r in process.rlimits]
    user = process.user
    steps.append(ResolveUser(user.user, user.group, user.additional_groups))
    # While still root: the streams are given to the user.
    steps.append(TakeStdio())
    # The bounding set needs CAP_SETPCAP, so before the capabilities go.
    steps.append(DropBounding(_mask(capabilities.bounding, host), host.last_capability))
    if process.apparmor and process.apparmor != defaults.UNCONFINED:
        # Before no_new_privs, which forbids a change to a profile that allows more.
        steps.append(EnterProfile(process.apparmor))
    if process.landlock and not process.no_new_privileges:
        # landlock(7): without no_new_privs it needs CAP_SYS_ADMIN.
        steps.append(_landlock(process, host))
    steps.append(BecomeUser(user.umask))
    # As the user, whom an NFS server may admit where it refuses root; before the capabilities go.
    steps.append(ChangeDirectory(process.cwd))
    # seccomp(2): so does a filter. The bounding set has lost it, so execve takes it away.
    kept = ("CAP_SYS_ADMIN",) if seccomp is not None and not process.no_new_privileges else ()
    ambient = (defaults.CAPABILITY_NUMBERS[name] for name in capabilities.ambient)
    steps.append(
        SetCapabilities(
            _mask(capabilities.effective, host),
            _mask(capabilities.permitted, host),
            _mask(capabilities.inheritable, host),
            tuple(number for number in ambient if host.capabilities >> number & 1),
            _mask(kept, host),
        )
    )
    if process.no_new_privileges:
        steps.append(SetNoNewPrivileges())
        if process.landlock:
            steps.append(_landlock(process, host))
    if process.init:
        own = None
        if seccomp is not None:
            own = init_filter(host.machine)
        steps.append(BecomeInit(own))
    has_path = any(entry.startswith("PATH=") for entry in process.env)
    env = process.env if has_path else (f"PATH={defaults.PATH}", *process.env)
    if paths:
        steps.append(RunModule(paths, process.args, env, seccomp))
    else:
        steps.append(Execute(process.args, env, seccomp))
    return steps


def _landlock(process: Process, host: Host) -> RestrictPaths:
    """Return the step for the rules, of the rights that this kernel's version knows."""
    counts = linux.LANDLOCK_RIGHTS
    handled = (1 << counts[min(host.landlock, len(counts)) - 1]) - 1
    read = linux.LANDLOCK_EXECUTE | linux.LANDLOCK_READ_FILE | linux.LANDLOCK_READ_DIR
    # Its own devices, which are no secret, and which few programs do without.
    rules = [("/dev", handled)]
    rules += [(rule.path, handled if rule.access == "rw" else read) for rule in process.landlock]
    return RestrictPaths(handled, tuple(rules))


def check_host(process: Process, host: Host) -> None:
    """Raise SpecError for a confinement that this kernel does not have."""
    if process.landlock and not host.landlock:
        raise SpecError("process.landlock", "this host's kernel has no Landlock (5.13 or newer)")
    if process.apparmor not in ("", defaults.UNCONFINED) and not host.apparmor:
        raise SpecError("process.apparmor", "this host's kernel has no AppArmor; leave it out")


def exec_plan(
    process: Process,
    spec: ContainerSpec,
    host: Host,
    driver: Driver,
    container_id: str,
    seccomp: bytes | None,
    state: str = "",
) -> tuple[list[BirthStep], list[LaunchStep]]:
    """Return birth and launch of a further *process* in the running container of *spec*.

    The zygote bears it in the container's PID namespace and cgroup2 and passes it its streams;
    the rest of the confinement is the same as the container's own. A process that is a module of
    WebAssembly needs *state*, the container's directory.
    """
    validate_process(process)
    own = spec.process
    process = changed(
        process,
        init=False,
        oom_score_adj=own.oom_score_adj,
        apparmor=own.apparmor,
        landlock=own.landlock,
    )
    place = Place(container_id, state, "")
    joins = driver.joins(container_id, spec.resources, more=controllers(spec))
    birth = module(process, spec, host, place) + entry(process, spec.namespaces, host, joins)
    if not process.stdin and not process.terminal:
        birth.append(OpenNull(as_input=True))
    return birth, launch(process, host, seccomp, modules=True)


def entry(
    process: Process, namespaces: Namespaces, host: Host, joins: Sequence[str]
) -> list[BirthStep]:
    """Return how a further *process* comes into a running container with *namespaces*."""
    flags = linux.CLONE_NEWNS | linux.CLONE_NEWNET | linux.CLONE_NEWIPC | linux.CLONE_NEWUTS
    flags |= linux.CLONE_NEWCGROUP
    flags |= linux.CLONE_NEWUSER if namespaces.user != "host" else 0
    flags |= linux.CLONE_NEWTIME if namespaces.time != "host" else 0
    steps: list[BirthStep] = [JoinCgroup(path) for path in joins]
    # The score is inherited, and the parent's is not the container's.
    steps += [SetOomScore(process.oom_score_adj), EnterContainer(flags)]
    if namespaces.user != "host":
        steps.append(BecomeRoot())
    steps.append(NewSession(host.keyrings))
    if process.terminal:
        steps.append(OpenTerminal(process.console_rows, process.console_columns, console=False))
    return steps


def removal(driver: Driver, place: Place) -> list[HostStep]:
    """Return what removes a container: any of it may be gone already.

    It needs neither the spec nor the zygote. The state file goes first and its directory last: a
    directory without one is what a removal left that was cut off, and is removed.
    """
    steps: list[HostStep] = [RemoveFile(f"{place.state}/{STATE_FILE}")]
    return [*steps, *_removal_of_processes(driver, place), RemoveTree(place.state)]


def reduction(driver: Driver, place: Place, log: LogConfig, *, keeps_layer: bool) -> list[HostStep]:
    """Return what leaves of a container that has ended its state file and the end of its log.

    That is its newest file, which may just have been begun, and the one before.
    """
    names = ("work",) if keeps_layer else ("upper", "work")
    layer = [RemoveTree(f"{place.state}/{name}") for name in names]
    older = [
        RemoveFile(f"{place.log}.{number}{suffix}")
        for number in range(2, log.files_max + 1)
        for suffix in ("", ".gz")
    ]
    half_compressed = RemoveFile(f"{place.log}.new")
    return [*_removal_of_processes(driver, place), *layer, *older, half_compressed]


def _removal_of_processes(driver: Driver, place: Place) -> list[HostStep]:
    groups = [RemoveCgroup(path) for path in driver.all_paths(place.id)]
    return [KillCgroup(driver.unified(place.id)), *groups, RemoveTree(place.run)]


@cache  # nearly all containers have the same one
def device_program(devices: tuple[Device, ...], more: tuple[DeviceRule, ...]) -> bytes:
    """Return the program for what device_rules() returns."""
    return assemble(device_rules(devices, more))


def device_rules(
    devices: tuple[Device, ...] = (), more: tuple[DeviceRule, ...] = ()
) -> list[DeviceRule]:
    """Return the rules of a container with *devices* and the rules *more*, which it was given.

    The last that fits an access decides.
    """
    rules = [
        DeviceRule(allow=True, type=kind, major=major, minor=minor, access=access)  # type: ignore[arg-type]
        for kind, major, minor, access in defaults.DEVICE_RULES
    ]
    rules += [
        DeviceRule(allow=True, type=d.type, major=d.major, minor=d.minor, access=d.access)
        for d in devices
        if d.type != "p"  # access to a FIFO is decided by its mode
    ]
    return [*rules, *more]


def map_text(mappings: tuple[IdMapping, ...]) -> str:
    """Return the text of /proc/PID/uid_map (user_namespaces(7))."""
    return "".join(f"{m.container_id} {m.host_id} {m.size}\n" for m in mappings)


def _mask(names: tuple[str, ...], host: Host) -> int:
    """Return the mask of *names*, as far as the daemon has them itself to give."""
    return host.capabilities & sum(1 << defaults.CAPABILITY_NUMBERS[name] for name in set(names))
