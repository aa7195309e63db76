"""From a config to the steps of a bundle's birth, launch and removal.

Pure, as plan.py, whose launch it shares. The root is a directory that the engine made, and the
mounts are the document's, in its order. They are attached after the pivot, so that no link of the
image leads out of it: what comes from the host was taken hold of before, as detached trees.

Hooks of the creation need the host's files, and those of GPUs the mounts as well. So where there
are any, the mounts are attached before the pivot, within a chroot.
"""

from __future__ import annotations

from swarmlet.fields.errors import SpecError
from swarmlet.runtime import defaults, rootfs
from swarmlet.runtime import plan as containers
from swarmlet.runtime import syscalls as linux
from swarmlet.runtime.cgroups import ALL, COUNTED, Driver
from swarmlet.runtime.devices import assemble
from swarmlet.runtime.host import Host
from swarmlet.runtime.mounts import CGROUPS, SAFE, Groups, MountPoint, attributes_of, hold, mounted
from swarmlet.runtime.oci.config import Config, Hook
from swarmlet.runtime.oci.mounts import VIEWS
from swarmlet.runtime.oci.resources import ControlFile
from swarmlet.runtime.oci.steps import (
    CallHooks,
    CallStartHooks,
    ChangeMount,
    ChangeRoot,
    CheckCommand,
    CopyLink,
    EnterBeside,
    EnterMounts,
    EnterRoot,
    FindRoot,
    HookCall,
    LeaveRoot,
    MakeView,
    MountCopy,
    MountTmpfs,
    MoveRoot,
    Synchronize,
    TellOfSockets,
    VisitRoot,
)
from swarmlet.runtime.plan import Clone
from swarmlet.runtime.spec import host_id
from swarmlet.runtime.specparts import DeviceRule, Process
from swarmlet.runtime.steps import (
    AllowDevices,
    BecomeRoot,
    CloneTree,
    EnterContainer,
    EnterFolder,
    HoldTree,
    HostStep,
    JoinCgroup,
    MakeRootReadonly,
    Mount,
    NewSession,
    OpenNull,
    PivotRoot,
    PlaceTree,
    SetLimit,
    SetOomScore,
    SetPropagation,
    SetSysctl,
    Unshare,
)
from swarmlet.runtime.values import changed, value

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence
    from typing import Any

#: A directory of the container's state to mount on, which also users of its own can enter.
WORKSHOP = "root"


@value
class BundlePlan:
    prepare: tuple[HostStep, ...]
    clone: Clone
    birth: tuple[Any, ...]
    launch: tuple[Any, ...]


def bundle_plan(
    config: Config,
    host: Host,
    driver: Driver,
    group: str,
    state: str,
    seccomp: bytes | None,
    *,
    keyring: bool = True,
    pivot: bool = True,
    sockets: int = 0,
) -> BundlePlan:
    """Return the plan of *config*; *group* is its name below the driver's parent.

    *state* is the container's own directory on the host; *sockets* are those that systemd passes.
    Raises SpecError for what is invalid.
    """
    if config.process is None:
        raise SpecError("process", "is required to create a container")
    if not config.process.args:
        raise SpecError("process.args", "must not be empty")
    containers.check_host(config.process, host)
    told = [TellOfSockets(sockets)] if sockets else []
    born = birth(config, config.process, host, driver, group, state, keyring=keyring, pivot=pivot)
    return BundlePlan(
        prepare=tuple(prepare(config, driver, group, state)),
        clone=clone(config, state),
        birth=tuple(born),
        launch=(*told, *launch(config, config.process, host, seccomp)),
    )


def own_users(config: Config) -> bool:
    return config.namespaces.user != "host"


def controllers(config: Config) -> tuple[str, ...]:
    """Those of cgroup v1 that it has: all if it may write to them, as an engine inside needs."""
    groups = (mount for mount in config.mounts if mount.fstype in CGROUPS)
    return COUNTED if all(mount.flags & linux.MS_RDONLY for mount in groups) else ALL


def prepare(config: Config, driver: Driver, group: str, state: str) -> list[HostStep]:
    steps: list[HostStep] = [*driver.groups(group, config.resources, more=controllers(config))]
    steps += driver.limits(group, config.resources)
    steps += written(config.control_files, driver, group)
    steps.append(AllowDevices(driver.unified(group), assemble(device_rules(config))))
    for index in config.missing_devices:
        device = config.devices[index]
        owner = host_id(config.uid_mappings, device.uid), host_id(config.gid_mappings, device.gid)
        steps += rootfs.host_node(state, index, device, *owner)
    steps += [tree for tree, _ in held(config, state)]
    return steps


def written(files: Iterable[ControlFile], driver: Driver, group: str) -> list[SetLimit]:
    """Return what writes *files* where this host has their controllers."""
    steps = []
    for file in files:
        old, new = (name.partition(".")[0] for name in (file.v1, file.v2))
        hierarchy = driver.host.hierarchy(old) if old else None
        if hierarchy is not None:
            steps.append(SetLimit(f"{hierarchy.path}/{driver.name(group)}/{file.v1}", file.value))
        elif new in (*driver.host.unified_controllers, "cgroup"):
            steps.append(SetLimit(f"{driver.unified(group)}/{file.v2}", file.value))
        else:
            text = f"this host has no {new} controller on cgroup v2" if new else "needs cgroup v1"
            raise SpecError(file.path, text)
    return steps


def device_rules(config: Config) -> list[DeviceRule]:
    """The document's rules, then what every container may open (config-linux.md)."""
    allowed = [
        DeviceRule(allow=True, type=kind, major=major, minor=minor, access=access)  # type: ignore[arg-type]
        for kind, major, minor, access in defaults.DEVICE_RULES
    ]
    return [*config.device_rules, *allowed]


def held(config: Config, state: str) -> list[tuple[HoldTree, str]]:
    """Return what is taken hold of on the host: the root, the binds in their order, devices."""
    trees = [(HoldTree("root", config.root, True, 0, linux.MS_PRIVATE), "no")]
    trees += [(hold(mount), "no") for mount in config.mounts if mount.bind]
    return trees + [(rootfs.held_node(state, index), "no") for index in config.missing_devices]


def clone(config: Config, state: str) -> Clone:
    namespaces = config.namespaces
    process = config.process
    private = namespaces.user == "private"
    made = containers.clone_into(
        namespaces,
        user=namespaces.user if namespaces.user.startswith("/") else "",
        uid_map=containers.map_text(config.uid_mappings) if private else "",
        gid_map=containers.map_text(config.gid_mappings) if private else "",
        trees=tuple((tree.slot, mapped) for tree, mapped in held(config, state)),
        rlimits=tuple((limit.type, limit.hard) for limit in (process.rlimits if process else ())),
    )
    return made if has_own(config) else changed(made, flags=made.flags & ~linux.CLONE_NEWNS)


def has_own(config: Config) -> bool:
    """Whether the container has a mount namespace of its own."""
    return config.mount_namespace == "private"


def birth(
    config: Config,
    process: Process,
    host: Host,
    driver: Driver,
    group: str,
    state: str,
    *,
    keyring: bool,
    pivot: bool = True,
) -> list[Any]:
    namespaces = config.namespaces
    joined = tuple(driver.joins(group, config.resources, more=controllers(config)))
    groups = Groups(host, joined, namespaces.cgroup == "private", own_users(config))
    steps: list[Any] = [JoinCgroup(path) for path in joined]
    if namespaces.cgroup == "private":
        steps.append(Unshare(linux.CLONE_NEWCGROUP))
    steps.append(NewSession(host.keyrings and keyring))
    if config.sets_oom_score:
        steps.append(SetOomScore(process.oom_score_adj))
    # Mounts of the host reach the container or not, but never the other way round.
    cut = linux.MS_PRIVATE if config.propagation == linux.MS_PRIVATE else linux.MS_SLAVE
    if has_own(config):
        steps.append(SetPropagation(linux.MS_REC | cut))
    for mount in config.mounts:
        if mount.fstype in CGROUPS and not mount.bind:
            steps += groups.held(mount)
    root, workshop = config.root, f"{state}/{WORKSHOP}"
    if own_users(config):
        steps += [CloneTree(f"dev/{n}", f"/dev/{n}", False) for n, _, _ in defaults.DEVICES]
        steps += [
            CloneTree(f"device{index}", device.path, False)
            for index, device in enumerate(config.devices)
            if device.type != "p" and index not in config.missing_devices
        ]
        # The kernel allows a new view only while a whole one is visible, so before the pivot.
        steps += [
            MakeView(mount.slot, mount.source, mount.fstype, attributes_of(mount.flags), mount.data)
            for mount in config.mounts
            if mount.fstype in VIEWS and not mount.bind
        ]
        root, workshop = ".", WORKSHOP
        steps += [FindRoot(config.root), EnterFolder(state), BecomeRoot()]
    steps += [SetSysctl(name, value) for name, value in config.sysctls.items()]
    for mount in config.mounts:
        if mount.of_host:
            # Each over the one before: the container gets only the copies.
            steps.append(Mount(mount.source, workshop, mount.fstype, mount.flags, mount.data))
            steps.append(CloneTree(mount.slot, workshop, False))
    if config.mount_namespace.startswith("/"):
        steps.append(EnterMounts(config.mount_namespace))
    steps.append(EnterRoot(workshop) if own_users(config) else PlaceTree("root", root))
    mounts, sealed = _mounts(config, host, groups)
    early = "prestart", "createRuntime", "createContainer"
    if has_own(config) and any(config.hooks.get(kind) for kind in early):
        steps += [VisitRoot(root), *mounts, LeaveRoot()]
        mounts = []
    steps.append(Synchronize())
    if config.hooks.get("createContainer"):
        steps.append(CallHooks("createContainer", calls(config.hooks["createContainer"]), root))
    if has_own(config):
        steps.append(PivotRoot(root) if pivot else MoveRoot(root))
    else:
        # All that is mounted from now on is below the root's mount, and goes with it.
        steps += [ChangeRoot(root), SetPropagation(linux.MS_REC | linux.MS_PRIVATE)]
    steps += mounts
    steps.append(OpenNull())
    steps += rootfs.terminal(process)
    steps += rootfs.inner_settings(process, namespaces, config.hostname, config.domainname)
    # Last, since each would refuse something above.
    steps += sealed
    steps += rootfs.hidden(config.masked_paths, config.readonly_paths)
    if config.propagation and config.propagation != linux.MS_PRIVATE:
        steps.append(SetPropagation(config.propagation))
    if config.readonly:
        steps.append(MakeRootReadonly())
    steps.append(CheckCommand(process.args, process.env))
    return steps


def _mounts(config: Config, host: Host, groups: Groups) -> tuple[list[Any], list[Any]]:
    """Return the steps for mounts and devices, and those that make some read-only in the end."""
    steps: list[Any] = []
    sealed: list[Any] = []
    for mount in config.mounts:
        if mount.flags & linux.MS_REMOUNT:
            sealed += _remounted(mount)
            continue
        folder = f"{mount.target.rstrip('/')}/"
        sealed = [one for one in sealed if not f"{one.target}/".startswith(folder)]  # now covered
        if mount.flags & linux.MS_RDONLY and not mount.bind:
            again = mount.flags | linux.MS_REMOUNT | linux.MS_BIND
            if folder == "/dev/":
                # Devices and mounts come into it first (`podman run --read-only-tmpfs=false`).
                sealed.append(Mount("", folder, "", again))
                mount = changed(mount, flags=mount.flags & ~linux.MS_RDONLY)
            elif mount.fstype in CGROUPS and host.hybrid:
                # The tmpfs that holds the hierarchies; podman adds systemd's to it.
                sealed.append(Mount("", folder, "", again | SAFE))
        steps += put_in_place(mount, groups)
    if not any(mount.bind and mount.target.rstrip("/") == "/dev" for mount in config.mounts):
        # Else the bundle brings a /dev of its own.
        steps += rootfs.devices(config.devices, own_users=own_users(config))
    return steps, sealed


def _remounted(mount: MountPoint) -> list[Any]:
    steps = [Mount("", mount.target, "", mount.flags, mount.data)] if mount.fstype else []
    flags = mount.flags, mount.cleared, mount.all_flags
    return [*steps, ChangeMount(mount.target, *map(attributes_of, flags))]


def put_in_place(mount: MountPoint, groups: Groups) -> list[Any]:
    """Return what mounts *mount*; a tmpfs takes after the folder that it covers, as with runc."""
    steps: list[Any]
    if mount.link:
        return [CopyLink(mount.target, mount.link)]
    if mount.copy_up:
        steps = [MountCopy(mount.target, mount.flags, mount.data)]
    elif mount.fstype == "tmpfs" and not mount.slot:
        steps = [MountTmpfs(mount.source, mount.target, mount.flags, mount.data)]
    else:
        return mounted(mount, groups)
    if mount.propagation & linux.MS_SHARED:
        steps.append(Mount("", mount.target, "", linux.MS_SHARED))
    return steps


def launch(config: Config, process: Process, host: Host, seccomp: bytes | None) -> list[Any]:
    steps: list[Any] = [*containers.launch(grantable(process), host, seccomp)]
    if config.hooks.get("startContainer"):
        # Our own variables are not for the container to see.
        hooks = [changed(one, env=one.env or process.env) for one in config.hooks["startContainer"]]
        steps.insert(-1, CallStartHooks(calls(hooks), seccomp))
    return steps


def grantable(process: Process) -> Process:
    """Leave out ambient capabilities that the kernel refuses, as runc and crun do.

    capabilities(7): they must be permitted and inheritable. `podman build` asks for others.
    """
    held = process.capabilities
    possible = set(held.permitted) & set(held.inheritable)
    ambient = tuple(name for name in held.ambient if name in possible)
    return changed(process, capabilities=changed(held, ambient=ambient))


def calls(hooks: Sequence[Hook]) -> tuple[HookCall, ...]:
    return tuple((h.path, h.args, h.env, float(h.timeout)) for h in hooks)


def exec_plan(
    config: Config,
    process: Process,
    host: Host,
    driver: Driver,
    group: str,
    seccomp: bytes | None,
    first: int,
) -> tuple[list[Any], list[Any]]:
    """Return birth and launch of a further *process* in the running container of *config*.

    *first* is the number of its first process.
    """
    if not process.args:
        raise SpecError("process.args", "must not be empty")
    containers.check_host(process, host)
    if config.process is not None and not process.oom_score_adj:
        process = changed(process, oom_score_adj=config.process.oom_score_adj)
    namespaces = changed(config.namespaces, time=config.time or "host")
    joins = driver.joins(group, config.resources, more=controllers(config))
    steps: list[Any] = [*containers.entry(process, namespaces, host, joins), OpenNull()]
    if not has_own(config):
        steps = [
            EnterBeside(step.flags, first) if isinstance(step, EnterContainer) else step
            for step in steps
        ]
    return steps, containers.launch(grantable(process), host, seccomp)
