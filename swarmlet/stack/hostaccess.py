"""Finds the settings by which a stack's containers reach their hosts' files or kernel. Pure.

They are about those that the baseline of Kubernetes' Pod Security Standards forbids.
"""

from __future__ import annotations

from collections.abc import Iterator

from swarmlet.api.convert.service import read_service_spec
from swarmlet.model import ContainerTemplate, Mount, MountType, TaskTemplate
from swarmlet.stack.compose.translate import Stack
from swarmlet.stack.plan import Present, named

#: Docker gives these to every container.
_CAPABILITIES = """
    AUDIT_WRITE CHOWN DAC_OVERRIDE FOWNER FSETID KILL MKNOD NET_BIND_SERVICE NET_RAW SETFCAP SETGID
    SETPCAP SETUID SYS_CHROOT
""".split()  # noqa: SIM905 (a list would take a line for each)
#: File systems whose `device` is not a path of the host.
_NOT_LOCAL = ("nfs", "nfs4", "cifs", "smb3", "tmpfs")


def host_access(stack: Stack) -> list[str]:
    """A sentence for each such setting. Raises SpecError."""
    nothing = Present({}, {}, {}, {})
    tasks = {
        name: read_service_spec(named(spec, nothing)).task for name, spec in stack.services.items()
    }
    return [f"service {name} {what}" for name, task in tasks.items() for what in _of_task(task)]


def _of_task(task: TaskTemplate) -> Iterator[str]:
    if any(network.target == "host" for network in task.networks):
        yield "uses the host's network"
    options = task.log_driver.options.values() if task.log_driver else ()
    if any(value.startswith(("/", "unix")) for value in options):
        yield "names a file of the host in its logging options"
    for container in task.containers:
        yield from _of_container(container)


def _of_container(container: ContainerTemplate) -> Iterator[str]:
    for mount in filter(_is_of_host, container.mounts):
        yield f"mounts {mount.driver_options.get('device') or mount.source} of its host"
    added = {name.upper().removeprefix("CAP_") for name in container.capabilities_add}
    added.difference_update(_CAPABILITIES)
    found = {
        "is privileged": container.privileged,
        "has devices of its host": container.devices,
        f"adds {', '.join(sorted(added))}": added,
        "shares a namespace with its host": "host" in (container.pid, container.ipc),
        "changes its seccomp or AppArmor profile": container.seccomp or container.apparmor,
        "names a program of its host as its runtime": "/" in container.runtime,
    }
    yield from (what for what, is_asked in found.items() if is_asked)


def _is_of_host(mount: Mount) -> bool:
    options = mount.driver_options
    is_local = options.get("type") not in _NOT_LOCAL or "bind" in options.get("o", "")
    return mount.type is MountType.BIND or (is_local and bool(options.keys() & {"device", "o"}))
