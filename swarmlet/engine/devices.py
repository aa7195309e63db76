"""Resolves the devices, disks and processors that a container asks for on this host.

Sync: call it in a worker thread.
"""

from __future__ import annotations

import os
import re
import stat
from collections.abc import Collection, Iterable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from swarmlet.engine.cdi import Edits, Mounted, NoDevice, Ownership
from swarmlet.engine.cdifiles import complete, read_registry
from swarmlet.engine.errors import Invalid
from swarmlet.engine.records import ContainerConfig, DeviceRequest, Limits
from swarmlet.engine.spec import config_env
from swarmlet.model.devices import is_own
from swarmlet.runtime import spec as runtime
from swarmlet.runtime.defaults import DEVICES
from swarmlet.runtime.values import changed
from swarmlet.util.records import dataclass

#: Nodes of a device directory, or of the host's /dev for a privileged container.
DEVICES_MAX = 4096
#: No other device can take their place: the runtime itself uses them.
RUNTIME_DEVICES = ("/dev/null", "/dev/ptmx")
#: Where programs look for libraries besides the usual directories.
LIBRARIES = "LD_LIBRARY_PATH"


@dataclass(frozen=True, slots=True, kw_only=True)
class HostDevices:
    """What a container gets of this host with its devices. *own* names those that no other has."""

    devices: tuple[runtime.Device, ...] = ()
    mounts: tuple[runtime.Mount, ...] = ()
    env: tuple[str, ...] = ()
    groups: tuple[str, ...] = ()
    own: tuple[str, ...] = ()

    def added_to(self, config: ContainerConfig) -> ContainerConfig:
        """*config* with the variables and groups, which come before those that it has."""
        if not (self.env or self.groups):
            return config
        env, groups = config_env((*config.env, *self.env)), (*config.groups, *self.groups)
        return replace(config, env=env, groups=tuple(dict.fromkeys(groups)))


def device_paths(config: ContainerConfig) -> list[str]:
    """Return the paths of this host that *config* names as devices."""
    nodes = [request.source for request in config.devices if request.is_node]
    return [*nodes, *(limit.path for limit in config.limits.io)]


def resolve_devices(
    config: ContainerConfig,
    taken: Collection[str] = (),
    lent: Collection[str] = (),
    *,
    reserved: Collection[str] = (),
) -> HostDevices:
    """*taken* are names of devices that other containers have for themselves. Raises Invalid.

    Those that are *lent* are chosen first all the same, and those that have vanished last.
    A standalone container gets those that tasks have *reserved* only by their names.
    """

    def rank(name: str, edits: Edits) -> int:
        return -1 if name in lent else sum(not os.path.exists(one.source) for one in edits.nodes)

    if all(request.is_node for request in config.devices):
        return HostDevices(devices=devices_of(config))
    registry, edits, chosen = read_registry(), Edits(), set(taken) - set(lent)
    try:
        for request in config.devices:
            if not request.is_node:
                for name, own in registry.choose(request.source, chosen, rank, reserved):
                    edits += own
                    chosen |= {name} if is_own(request.source) else set()
    except NoDevice as exc:
        raise Invalid(str(exc)) from None
    edits = complete(edits)
    nodes = [request for request in config.devices if request.is_node]
    env = list(edits.env)
    if edits.folders:
        known = dict(entry.partition("=")[::2] for entry in config.env)
        folders = filter(None, (known.get(LIBRARIES), *edits.folders))
        env.append(f"{LIBRARIES}={':'.join(folders)}")
    devices = devices_of(replace(config, devices=(*nodes, *edits.nodes)))
    ownerships = {one.path: one for one in edits.ownerships}
    return HostDevices(
        devices=tuple(_owned(device, ownerships.get(device.path)) for device in devices),
        mounts=tuple(_mount(one) for one in edits.mounts),
        env=tuple(env),
        groups=edits.groups,
        own=tuple(sorted(chosen - set(taken))),
    )


def _owned(device: runtime.Device, wanted: Ownership | None) -> runtime.Device:
    given = {"uid": wanted.uid, "gid": wanted.gid, "mode": wanted.mode} if wanted else {}
    return changed(device, **{key: value for key, value in given.items() if value is not None})


def _mount(one: Mounted) -> runtime.Mount:
    options = tuple(word for word in ("nosuid", "nodev", "noexec") if word in one.options)
    return runtime.Mount(
        target=one.target,
        source=one.source,
        type="tmpfs" if one.is_tmpfs else "bind",
        data=tuple(word for word in one.options if one.is_tmpfs and "=" in word),
        readonly="ro" in one.options,
        options=options,
    )


def devices_of(config: ContainerConfig) -> tuple[runtime.Device, ...]:
    """The nodes of /dev. Raises Invalid."""
    devices: dict[str, runtime.Device] = {}
    # What every container has is made anyway.
    own = {f"/dev/{name}": (major, minor) for name, major, minor in DEVICES}
    own["/dev/ptmx"] = (5, 2)
    if config.privileged:
        for device in _nodes_below("/dev", "/dev", "rwm", strict=False):
            if device.path not in (*own, "/dev/console"):
                devices[device.path] = device
    for request in config.devices:
        for device in _requested(request):
            numbers = (device.major, device.minor)
            if own.get(device.path) == numbers:
                continue
            if device.path in RUNTIME_DEVICES:
                raise Invalid(f"{device.path} is a device that every container has: name another")
            devices[device.path] = device
    return tuple(devices.values())


def io_limits(limits: Limits) -> tuple[runtime.IoLimit, ...]:
    """Return the limits of block I/O with the numbers of their devices. Sync. Raises Invalid."""
    found = []
    for limit in limits.io:
        device = _stat_device(limit.path)
        if not stat.S_ISBLK(device.st_mode):
            raise Invalid(f"{limit.path} is not a block device: only a disk can have such limits")
        found.append(
            runtime.IoLimit(
                device=f"{os.major(device.st_rdev)}:{os.minor(device.st_rdev)}",
                read_bytes_per_second=limit.read_bytes or None,
                write_bytes_per_second=limit.write_bytes or None,
                read_operations_per_second=limit.read_operations or None,
                write_operations_per_second=limit.write_operations or None,
                weight=limit.weight or None,
            )
        )
    return tuple(found)


def _requested(request: DeviceRequest) -> Iterable[runtime.Device]:
    found = _stat_device(request.source)
    if stat.S_ISDIR(found.st_mode):
        return _nodes_below(request.source, request.target, request.access, strict=True)
    device = _device(found, request.target, request.access)
    if device is None:
        raise Invalid(f"{request.source} is not a device node")
    return [device]


def _stat_device(path: str) -> os.stat_result:
    try:
        return os.stat(path)
    except OSError as exc:
        # Not in the kernel's words: Docker's client would take them for the command's.
        missing = isinstance(exc, FileNotFoundError)
        reason = "is not on this host" if missing else f"cannot be looked at ({exc.strerror})"
        raise Invalid(f"error gathering device information: {path} {reason}") from exc


def _nodes_below(
    source: str, target: str, access: str, *, strict: bool
) -> Iterable[runtime.Device]:
    found: list[runtime.Device] = []
    for folder, folders, names in os.walk(source):
        # The container has its own of these.
        folders[:] = [name for name in folders if name not in ("pts", "shm", "mqueue", "fd")]
        for name in names:
            path = f"{folder}/{name}"
            with suppress(OSError):
                device = _device(os.lstat(path), target + path.removeprefix(source), access)
                if device is not None and len(found) < DEVICES_MAX:
                    found.append(device)
    if strict and not found:
        raise Invalid(f"{source} holds no device node")
    return found


def _device(found: os.stat_result, target: str, access: str) -> runtime.Device | None:
    if stat.S_ISCHR(found.st_mode):
        kind = "c"
    elif stat.S_ISBLK(found.st_mode):
        kind = "b"
    else:
        return None
    return runtime.Device(
        path=target,
        type=kind,  # type: ignore[arg-type]
        major=os.major(found.st_rdev),
        minor=os.minor(found.st_rdev),
        mode=stat.S_IMODE(found.st_mode),
        uid=found.st_uid,
        gid=found.st_gid,
        access=access,
    )


# Whether this host has the processors that a container's limits name.


def check_cpus(limits: Limits) -> None:
    """Raises Invalid for more than this host has, as Docker does."""
    here = os.cpu_count() or 1
    if limits.nano_cpus > here * 1_000_000_000:
        text = f"range of CPUs is from 0.01 to {here}.00, as there are only {here} CPUs available"
        raise Invalid(text)
    _check_set(limits.cpuset_cpus, "CPUs", "cpu")
    _check_set(limits.cpuset_mems, "memory nodes", "node")


def _check_set(asked: str, what: str, folder: str) -> None:
    if not asked:
        return
    for first, last in re.findall(r"([0-9]{1,9})-([0-9]{1,9})", asked):
        if int(last) < int(first):
            raise Invalid(f"the range of {what} {first}-{last} ends before it begins")
    try:
        # Not `online`: cgroup v2 takes a set with some that are switched off.
        possible = Path(f"/sys/devices/system/{folder}/possible").read_text().strip()
    except OSError:
        return  # the start will say what the kernel makes of it
    if _highest(asked) > _highest(possible):
        raise Invalid(
            f"Requested {what} are not available - requested {asked[:80]}, available: {possible}"
        )


def _highest(ranges: str) -> int:
    return max(map(int, re.findall(r"[0-9]{1,9}", ranges)), default=0)
