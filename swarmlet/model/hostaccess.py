"""Finds the settings by which a service's containers reach their hosts' files or kernel. Pure.

They are about those that the baseline of Kubernetes' Pod Security Standards forbids. A followed
repository needs a flag for them, and an operator cannot bring them back by a rollback.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import replace
from typing import Final, NamedTuple

from swarmlet.fields.values import split_user
from swarmlet.model.specs import HOST_NETWORK, ContainerTemplate, Mount, MountType, TaskTemplate
from swarmlet.util.numerals import is_number

#: Docker gives these to every container.
_CAPABILITIES = """
    AUDIT_WRITE CHOWN DAC_OVERRIDE FOWNER FSETID KILL MKNOD NET_BIND_SERVICE NET_RAW SETFCAP SETGID
    SETPCAP SETUID SYS_CHROOT
""".split()  # noqa: SIM905 (a list would take a line for each)
#: File systems whose `device` is not a path of the host.
_NOT_LOCAL = ("nfs", "nfs4", "cifs", "smb3", "tmpfs")
#: The highest user or group id that a container's user namespace has.
ID_MAX: Final = 65_535
#: A volume whose name begins like this is new for each task.
PER_TASK: Final = "{{.Task.ID}}", "{{.Task.Name}}"
USERNS, HOST_VOLUME = "userns", "host-volume"


class HostAccess(NamedTuple):
    """One such setting. Two are equal only if they give the same."""

    kind: str
    #: What follows the name of the service in a sentence. Viewers may see it.
    text: str
    value: object = None


def host_access(task: TaskTemplate, host_volumes: Collection[str] = ()) -> list[HostAccess]:
    """*host_volumes* are the names of existing volumes for which is_of_host() holds."""
    found = [one for c in task.containers for one in _of_container(c, host_volumes)]
    if any(network.target == HOST_NETWORK for network in task.networks):
        found.append(HostAccess("network", "uses the host's network"))
    for value in task.log_driver.options.values() if task.log_driver else ():
        if value.startswith(("/", "unix")):
            text = "names a file of the host in its logging options"
            found.append(HostAccess("logging", text, value))
    asked = {container.userns for container in task.containers}
    if "host" in asked:
        found.append(HostAccess(USERNS, "runs without a user namespace"))
    elif "private" not in asked and any(map(names_high_id, task.containers)):
        text = f"runs without a user namespace, since it names a user or group above {ID_MAX}"
        found.append(HostAccess(USERNS, text))
    return found


def added_access(
    current: TaskTemplate | None, wanted: TaskTemplate, host_volumes: Collection[str] = ()
) -> list[HostAccess]:
    """What *wanted* has beyond *current*. A mount that becomes read-only adds nothing."""
    if current is None:
        return host_access(wanted, host_volumes)

    def read_only(container: ContainerTemplate) -> ContainerTemplate:
        mounts = tuple(replace(mount, read_only=True) for mount in container.mounts)
        return replace(container, mounts=mounts)

    had = host_access(current, host_volumes)
    had += host_access(current.changed_containers(read_only), host_volumes)
    return [one for one in host_access(wanted, host_volumes) if one not in had]


def _of_container(
    container: ContainerTemplate, host_volumes: Collection[str]
) -> Iterator[HostAccess]:
    for mount in container.mounts:
        if mount.type is MountType.BIND:
            yield HostAccess("bind", f"mounts {mount.source} of its host", _reach(mount))
        elif is_of_host(mount.driver_options) or any(
            may_name(mount.source, name) for name in host_volumes
        ):
            text = f"mounts volume {mount.source or mount.target}, a directory or disk of its host"
            yield HostAccess(HOST_VOLUME, text, _reach(mount))
    for name in container.capabilities_add:
        if (added := name.upper().removeprefix("CAP_")) not in _CAPABILITIES:
            yield HostAccess("capability", f"adds {added}")
    for device in container.devices:
        yield HostAccess("device", f"has the device {device.partition(':')[0]}", device)
    if container.privileged:
        yield HostAccess("privileged", "is privileged")
    for name, mode in ("pid", container.pid), ("ipc", container.ipc):
        if mode == "host":
            yield HostAccess(name, "shares a namespace with its host")
    for name, profile in ("seccomp", container.seccomp), ("AppArmor", container.apparmor):
        if profile:
            yield HostAccess(name, f"changes its {name} profile", profile)
    if "/" in container.runtime:
        yield HostAccess("runtime", "names a program of its host as its runtime", container.runtime)


def _reach(mount: Mount) -> Mount:
    """Without what only matters inside the container."""
    return replace(mount, target="", labels=frozendict(), no_copy=False, make_source=False)


def is_of_host(options: Mapping[str, str]) -> bool:
    """Whether a volume with these driver options is a directory or a disk of its host."""
    words = options.get("o", "")  # a template may become `bind`
    is_local = options.get("type") not in _NOT_LOCAL or "bind" in words or "{{" in words
    return is_local and bool(options.keys() & {"device", "o"})


def may_name(source: str, volume: str) -> bool:
    """Whether a mount with this *source*, which may be a template, can mean *volume*."""
    start, is_template, _ = source.partition("{{")
    if source.startswith(PER_TASK):
        return False
    return volume.startswith(start.rstrip()) if is_template else volume == source


def names_high_id(container: ContainerTemplate) -> bool:
    """Whether it asks for a user or group that a user namespace of ours does not have."""
    ids = [int(one) for one in (*split_user(container.user), *container.groups) if is_number(one)]
    ids += [max(file.uid, file.gid) for file in (*container.secrets, *container.configs)]
    return any(one > ID_MAX for one in ids)
