"""Translates a task's spec into the configuration of an ordinary container.

Pure. From `config_of` on, tasks and standalone containers go the same way (spec.py), so that an
option means the same in `service create` and in `run`. What is a task's own are its secrets, its
users and its labels.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import field, fields, replace
from typing import Literal, TypeAlias

from swarmlet.agent.replicavolumes import name_of
from swarmlet.agent.templates import Place, fill_in
from swarmlet.cluster.session import TaskAssignment
from swarmlet.docker.logins import login_for
from swarmlet.engine import spec as building
from swarmlet.engine.devices import HostDevices
from swarmlet.engine.health.config import as_asked, merge_healthcheck
from swarmlet.engine.hostfiles import HostFiles
from swarmlet.engine.records import (
    BY_MOUNT,
    DEFAULT_NETWORK,
    ContainerConfig,
    ContainerRecord,
    DeviceRequest,
    MountKind,
    MountPoint,
)
from swarmlet.engine.spec import limits_of
from swarmlet.engine.taskids import DEVICES, LABEL_PREFIX, TASK_ID, TASK_NAME
from swarmlet.engine.volumes.options import check_driver, read_options
from swarmlet.fields.values import plain_path
from swarmlet.images.config import ImageConfig
from swarmlet.model import (
    HOST_NETWORK,
    ContainerTemplate,
    FileReference,
    Healthcheck,
    LogDriver,
    Mount,
    MountType,
    PortConfig,
    Sidecar,
    TaskTemplate,
)
from swarmlet.model.hostaccess import ID_MAX, names_high_id
from swarmlet.model.identifiers import digest_in
from swarmlet.model.secretenv import is_file, placeholders
from swarmlet.model.validation import path_of
from swarmlet.runtime import spec as runtime
from swarmlet.util.records import dataclass
from swarmlet.util.unusable import UnusableTemplate

Users: TypeAlias = Literal["private", "host"]


#: Fields that a task's container has by the same name, but that need more than to be handed on.
_DIFFERENT = {"image", "command", "labels", "mounts", "hosts", "userns", "devices"}
_SAME = {f.name for f in fields(ContainerTemplate)} & {f.name for f in fields(ContainerConfig)}
_SAME -= _DIFFERENT


@dataclass(frozen=True, slots=True, kw_only=True)
class Host:
    """What a container learns of the host that it is on."""

    node: str
    node_name: str
    volumes: str  # directory of the named volumes
    netns: str  # namespace file of the task's sandbox, "host" or "private"
    resolver: str  # address that a task with a sandbox asks for names
    files: HostFiles
    address: str  # the task's own, for /etc/hosts; "" without a network
    #: contents of the secrets and configs that the task has as files, by id
    payloads: Mapping[str, bytes] = field(default=frozendict(), repr=False)
    host_gateway: str = ""  # the host's address for its containers
    host_devices: HostDevices = HostDevices()
    users_refused: str = ""  # why containers here cannot have users of their own; "" if they can
    runtime: str = ""  # the program of the runtime that the task asks for
    published: tuple[PortConfig, ...] = ()  # the task's ports that clients come to
    partner: int = 0  # a process of the task's own container, for a sidecar; 0: there is none yet


def part_of(task: TaskAssignment, sidecar: Sidecar, users: Users) -> TaskAssignment:
    """Return *task* as if *sidecar* were its own container: it is made in the same way.

    *users* are those of the task's own container, whose network it joins.
    """
    template = replace(
        task.template,
        container=replace(sidecar.container, userns=users),
        limits=sidecar.limits,
        reservations=sidecar.reservations,
        sidecars=(),
    )
    auth = login_for(sidecar.container.image, task.registry_auth, task.template.container.image)
    return replace(task, template=template, part=sidecar.name, registry_auth=auth)


def configure(task: TaskAssignment, image: ImageConfig, host: Host) -> ContainerConfig:
    """Return the configuration of the task's containers, with what *image* says.

    The task's templates are filled in (agent/templates.py).

    Raises:
        UnusableTemplate: there is nothing to run, or a setting has no meaning here.
    """
    users = users_of(task.template, host.users_refused)
    return building.merge(config_of(task, users), image)


def recall(
    task: TaskAssignment,
    place: Place,
    find_image: Callable[[str], ImageConfig],
    spec: runtime.ContainerSpec,
) -> ContainerConfig:
    """Return the configuration from which an earlier daemon made the container of *spec*."""
    users: Users = "host" if spec.namespaces.user == "host" else "private"
    task = fill_in(task, place, lenient=True)
    image = find_image(task.template.container.image)
    return building.merge(config_of(task, users), image)


def build(
    task: TaskAssignment,
    config: ContainerConfig,
    layers: tuple[str, ...],
    host: Host,
    *,
    id_: str = "",
    image_id: str = "",
) -> runtime.ContainerSpec:
    """Return the container of *task*, configured as *config*; *layers* are its image's, base first.

    Its log names it by *id_*, and its image by *image_id*.

    Raises:
        UnusableTemplate: a setting has no meaning here.
        SpecError: a value that the runtime cannot do.
    """
    template = task.template
    digest = digest_in(template.container.image)
    partners, own = template.shares if host.partner else (), template.container
    if not template.network_mode:
        # On its own networks it asks the swarm's resolver, and that asks these servers.
        config = replace(config, dns=())
    record = ContainerRecord(
        id=task.id,
        name=task.name,
        created_at=0.0,
        config=config,
        image=digest,
        image_id=image_id or digest,
    )
    return building.build(
        record,
        building.SpecInputs(
            layers=layers,
            netns=host.netns,
            addresses=(host.address,) if host.address else (),
            resolver="" if template.network_mode else host.resolver,
            host_name=host.node_name,
            host=host.files,
            host_gateway=host.host_gateway,
            mounts=(
                *(building.mount_of(point, host.volumes) for point in config.mounts),
                *host.host_devices.mounts,
            ),
            files=tuple(_files(template.container, host)),
            annotations=_labels(task) | _devices(host.host_devices),
            container_id=id_,
            runtime=host.runtime,
            published=host.published,
            devices=host.host_devices.devices,
            ipc=f"/proc/{host.partner}/ns/ipc" if "ipc" in partners else own.ipc or "private",
            shm_of=f"/proc/{host.partner}/ns/mnt" if "ipc" in partners else "",
            pid=f"/proc/{host.partner}/ns/pid" if "pid" in partners else own.pid or "private",
            joins_network=bool(host.partner),
        ),
    )


def _devices(host_devices: HostDevices) -> dict[str, str]:
    return {DEVICES: ",".join(host_devices.own)} if host_devices.own else {}


def _device(text: str) -> DeviceRequest:
    return DeviceRequest(*text.split(":")) if text.startswith("/") else DeviceRequest(text, text)


def _entrypoint(container: ContainerTemplate) -> tuple[str, ...] | None:
    """One empty word takes the image's entry point away. Without arguments its command remains."""
    if container.command == ("",) and not container.args:
        return ()
    return container.command or None


def config_of(task: TaskAssignment, users: Users) -> ContainerConfig:
    """Return what `docker run` would be asked for to have a container like the tasks'.

    Raises:
        UnusableTemplate: a setting has no meaning here.
    """
    template = task.template
    container = template.container
    driver = template.log_driver or LogDriver()
    return ContainerConfig(
        **{name: getattr(container, name) for name in _SAME},
        image=container.image.partition("@")[0],
        entrypoint=_entrypoint(container),
        command=container.args or None,
        labels=_labels(task),
        mounts=tuple(_mount_points(task)),
        devices=tuple(map(_device, container.devices)),
        network=template.network_mode or DEFAULT_NETWORK,
        dns=container.dns_servers,
        hosts=tuple(_host_entry(line) for line in container.hosts),
        limits=limits_of(template),
        log_driver=driver.name,
        log_options=driver.options,
        userns=users,
    )


#: Capabilities that mean something over the host only: in a user namespace they are void.
_HOST_CAPABILITIES = (
    "ALL AUDIT_CONTROL AUDIT_READ BLOCK_SUSPEND BPF DAC_READ_SEARCH IPC_LOCK LINUX_IMMUTABLE "
    "MAC_ADMIN MAC_OVERRIDE PERFMON SYS_BOOT SYS_MODULE SYS_NICE SYS_PACCT SYS_RAWIO SYS_RESOURCE "
    "SYS_TIME SYS_TTY_CONFIG SYSLOG WAKE_ALARM"
)
HOST_CAPABILITIES = frozenset(_HOST_CAPABILITIES.split())


def users_of(template: TaskTemplate, refused: str) -> Users:
    """Whose users the container has: its own, unless it is told or needs otherwise.

    *refused* is why this host cannot give it its own.

    Raises:
        UnusableTemplate: it asks for its own, and this host cannot.
    """
    # The containers of a task have the same, or they could not share its network.
    asked = {container.userns for container in template.containers}
    if "host" in asked:
        return "host"
    if "private" in asked:
        if refused:
            raise UnusableTemplate(f"no user namespace: {refused}; use --userns host")
        return "private"
    if any(c.devices or c.privileged or c.pid or c.ipc for c in template.containers):
        return "host"  # what is the node's belongs to its users
    if template.network_mode == HOST_NETWORK:
        return "host"  # root of a user namespace may not listen at a port below 1024
    if any(map(names_high_id, template.containers)):
        return "host"
    words = (name for container in template.containers for name in container.capabilities_add)
    added = {name.upper().removeprefix("CAP_") for name in words}
    binds = [one for c in template.containers for one in c.mounts if one.source.startswith("/")]
    if any(one.propagation.endswith(("slave", "shared")) for one in binds):
        return "host"  # what the host mounts there later is not id-mapped
    if "SYS_PTRACE" in added and any(plain_path(one.source) == "/proc" for one in binds):
        return "host"  # it is to look into the host's processes
    return "host" if refused or added & HOST_CAPABILITIES else "private"


def high_id_notices(name: str, template: TaskTemplate) -> list[str]:
    """A warning for the service *name*, if an id that it names gives it the host's users."""
    containers = template.containers
    if any(one.userns for one in containers) or not any(map(names_high_id, containers)):
        return []
    text = f"{name} names a user or group id above {ID_MAX}"
    return [f"{text}, so its tasks run without a user namespace: their users are the host's"]


def healthcheck_of(container: ContainerTemplate, image: ImageConfig) -> Healthcheck | None:
    """The check that applies, with every time filled in; None if there is none."""
    return as_asked(merge_healthcheck(container.healthcheck, image))


def mounts_of(task: TaskAssignment, host: Host) -> tuple[runtime.Mount, ...]:
    """Return what all containers of the task have of its host. Raises UnusableTemplate."""
    return tuple(building.mount_of(point, host.volumes) for point in points_of(task))


def points_of(task: TaskAssignment) -> list[MountPoint]:
    """Return the mounts that the task's containers ask for. Raises UnusableTemplate."""
    parts = [part_of(task, sidecar, "host") for sidecar in task.template.sidecars]
    return [point for part in (task, *parts) for point in _mount_points(part)]


_KINDS = {
    MountType.BIND: MountKind.BIND,
    MountType.VOLUME: MountKind.VOLUME,
    MountType.TMPFS: MountKind.TMPFS,
}
_VOLUME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]{0,199}")


def _mount_points(task: TaskAssignment) -> Iterator[MountPoint]:
    """A volume without a name is its replica's, or else goes with its task (taskvolumes.py)."""
    beginning = f"{task.id}-{task.part}-" if task.part else f"{task.id}-"
    for index, mount in enumerate(task.template.container.mounts):
        if mount.type is not MountType.VOLUME or mount.source:
            yield _usable(mount)
        elif task.keeps_volumes:
            yield _usable(replace(mount, source=name_of(task, plain_path(mount.target))))
        else:
            yield _usable(replace(mount, source=f"{beginning}{index}"))


def point_of(mount: Mount) -> MountPoint:
    """The mount of a service as `run` has it."""
    return MountPoint(
        kind=_KINDS[mount.type],
        target=mount.target,
        source=mount.source,
        read_only=mount.read_only,
        propagation=mount.propagation,
        make_source=mount.make_source,
        no_copy=mount.no_copy,
        labels=mount.labels,
        size_bytes=mount.tmpfs_bytes,
        mode=mount.tmpfs_mode,
        options=mount.options,
        recursive=mount.recursive,
        writable_below=mount.writable_below,
        volume_options=mount.driver_options,
        subpath=mount.subpath,
        driver=mount.driver,
        asked=BY_MOUNT,
    )


def _usable(mount: Mount) -> MountPoint:
    """Raises UnusableTemplate."""
    if mount.type is MountType.VOLUME:
        if not _VOLUME.fullmatch(mount.source):
            text = f"mount source: {mount.source[:60]!r} is not a name for a volume"
            raise UnusableTemplate(f"{text}; a directory of the host is mounted with type=bind")
        check_driver(mount.driver, "volume-driver")
        read_options(mount.driver_options)
    return replace(point_of(mount), target=plain_path(mount.target))


def _host_entry(line: str) -> str:
    """`10.0.0.5 db database`, as services have it, with the address last as `run` has it."""
    address, *names = line.split()
    return f"{chr(9).join(names)}:{address}"


def secret_texts(container: ContainerTemplate, host: Host) -> dict[str, str]:
    """Return the value of each secret that is used as a variable, by its placeholder.

    Raises UnusableTemplate.
    """
    found = {}
    for placeholder, reference in placeholders(container).items():
        if reference is None:
            continue
        content = _content(reference, "secret", host)
        text = content.decode(errors="replace")
        if "\0" in text or text.encode() != content:
            raise UnusableTemplate(
                f"secret {reference.name} is not text, so it cannot be a variable; use it as a file"
            )
        found[placeholder] = text
    return found


def _content(reference: FileReference, kind: str, host: Host) -> bytes:
    content = host.payloads.get(reference.id)
    if content is None:
        raise UnusableTemplate(
            f"{kind} {reference.name} was removed; update the service to another one"
        )
    return content


def _files(container: ContainerTemplate, host: Host) -> Iterator[runtime.File]:
    for kind, references in (("secrets", container.secrets), ("configs", container.configs)):
        for reference in filter(is_file, references):
            yield runtime.File(
                path=path_of(reference, kind),
                content=_content(reference, kind[:-1], host),
                uid=reference.uid,
                gid=reference.gid,
                mode=reference.mode,
            )


def _labels(task: TaskAssignment) -> dict[str, str]:
    """Docker's labels of a task's container, by which tools find it, over the user's own."""
    return {
        **task.template.container.labels,
        f"{LABEL_PREFIX}node.id": task.node,
        f"{LABEL_PREFIX}service.id": task.service,
        f"{LABEL_PREFIX}service.name": task.service_name,
        f"{LABEL_PREFIX}task": "",
        TASK_ID: task.id,
        TASK_NAME: task.name,
    }
