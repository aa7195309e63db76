"""Which of a service's volumes hold data on one node only, and what that node reports of them."""

from __future__ import annotations

import posixpath
import zlib
from collections.abc import Collection, Container, Mapping, Sequence
from dataclasses import replace

from swarmlet.model.objects import NodeId, Service, ServiceId, TaskId
from swarmlet.model.replicatedvolumes import asks_for_copies, named_mounts, volume_name
from swarmlet.model.specs import (
    ACCESS,
    Mount,
    MountType,
    OfflinePolicy,
    Replicated,
    ReplicatedJob,
    ServiceSpec,
    TaskTemplate,
)
from swarmlet.util.records import dataclass

#: A volume with one of these in its name is new for each task, as a pod's emptyDir is.
_PER_TASK = ".Task.ID", ".Task.Name"
#: What is below these belongs to the host, and is not the data of a service.
SYSTEM_DIRECTORIES = (
    *("/run", "/var/run", "/dev", "/proc", "/sys"),
    *("/tmp", "/etc", "/usr", "/lib", "/var/log"),
)

# Labels of a service. Docker's client can set them, and keeps them when it updates the service.

#: `true`: several of its replicas may write to one volume.
SHARE_VOLUMES = "swarmlet.share-volumes"
#: Volumes, separated by commas, without whose files it may start.
START_EMPTY = "swarmlet.start-empty"
#: Targets of bind mounts, separated by commas, that do not bind it to its node.
MOVABLE_MOUNTS = "swarmlet.movable-mounts"


def listed_in(labels: Mapping[str, str], label: str) -> set[str]:
    return {word.strip() for word in labels.get(label, "").split(",")} - {""}


def shares_volumes(labels: Mapping[str, str]) -> bool:
    return labels.get(SHARE_VOLUMES, "false").lower() not in ("false", "no", "0")


def is_per_task(source: str) -> bool:
    return any(word in source for word in _PER_TASK)


def is_of_one_node(options: Mapping[str, str]) -> bool:
    """Whether a volume with these options of the `local` driver is a directory or a local disk."""
    if asks_for_copies(options):
        return False
    device = options.get("device", "/")
    return device.startswith("/") and not device.startswith("//")  # not :/export or //host/share


def local_volumes(spec: ServiceSpec, replicated: Container[str] = ()) -> list[Mount]:
    """Return the mounts of node-local volumes that outlive a task, read-only ones included.

    *replicated* is the service's field of that name.
    """
    return [
        mount
        for container in spec.task.containers
        for mount in container.mounts
        if mount.type is MountType.VOLUME and is_of_one_node(mount.driver_options)
        if mount.source not in replicated
        if mount.source or keeps_anonymous_volumes(spec)
        if not is_per_task(mount.source)
    ]


def data_volumes(spec: ServiceSpec, replicated: Container[str] = ()) -> list[Mount]:
    """Return the mounts that bind a replica to its node: those it writes to, and claims."""
    if spec.offline is OfflinePolicy.MOVE:
        return []
    mounts = local_volumes(spec, replicated)
    return [mount for mount in mounts if not mount.read_only or is_claim(mount)]


def tied_volumes(service: Service) -> dict[str, Mount]:
    """Return the plain volumes whose name means one directory in the whole swarm, by that name.

    These are the claims, and the named volumes of a single replica or a job. Any other service has
    a volume of that name on each of its nodes.
    """
    spec, found = service.spec, {}
    if spec.offline is OfflinePolicy.MOVE or not has_slots(service):
        return {}
    is_alone = is_single(spec) or spec.mode == ReplicatedJob()
    for mount in sorted(local_volumes(spec, service.replicated), key=lambda one: not one.read_only):
        name = volume_name(mount.source, service, slot=int(is_alone))
        if name and (is_alone or spec.is_job or is_claim(mount)):
            found[name] = mount  # one that writes comes last
    return found


def is_single(spec: ServiceSpec) -> bool:
    """Whether it has one replica, or is stopped."""
    return isinstance(spec.mode, Replicated) and spec.mode.replicas <= 1 and not spec.autoscale


def has_several(spec: ServiceSpec) -> bool:
    return isinstance(spec.mode, Replicated) and not is_single(spec)


def is_system_path(path: str) -> bool:
    path = posixpath.normpath(f"/{path.lstrip('/')}")
    return path == "/" or any(f"{path}/".startswith(f"{one}/") for one in SYSTEM_DIRECTORIES)


def written_paths(spec: ServiceSpec) -> list[str]:
    """Return the sources of the bind mounts in which a single replica may keep its data.

    Only a node can tell which of them are its own directories (engine/volumes/directories.py).
    """
    if not is_single(spec) or spec.offline is OfflinePolicy.MOVE:
        return []
    movable = set(map(posixpath.normpath, listed_in(spec.labels, MOVABLE_MOUNTS)))
    return [
        mount.source
        for container in spec.task.containers
        for mount in container.mounts
        if mount.type is MountType.BIND and not mount.read_only
        if not is_system_path(mount.source) and posixpath.normpath(mount.target) not in movable
        if not is_per_task(mount.source)
    ]


def written_directories(service: Service, directories: Collection[str]) -> tuple[str, ...]:
    """Return those *directories* of a node that are among the service's written_paths()."""
    paths = written_paths(service.spec) if directories else []
    has_template = any("{{" in path for path in paths)
    return tuple(one for one in directories if has_template or one in paths)


def binding_directories(service: Service, directories: Collection[str]) -> tuple[str, ...]:
    """Return those *directories* of a node that bind the replica of *service* to it.

    None does if it has a replicated volume, whose purpose is that the replica can move.
    """
    if not (directories and service.binds_directories) or has_replicated_volumes(service):
        return ()
    return written_directories(service, directories)


def is_claim(mount: Mount) -> bool:
    """Whether it is a Kubernetes claim, which is one volume for all workloads that mount it."""
    return ACCESS in mount.labels


def keeps_anonymous_volumes(spec: ServiceSpec) -> bool:
    """Whether unnamed volumes and an image's VOLUME pass from one task of a replica to the next."""
    return not spec.is_job and spec.offline is not OfflinePolicy.MOVE


def writes_local_data(service: Service) -> bool:
    """Whether its tasks keep data on their nodes, so that two of one replica must not overlap."""
    if service.spec.offline is OfflinePolicy.MOVE:
        return False
    if binding_directories(service, service.directories):
        return True
    if service.has_local_volumes is not None:
        return service.has_local_volumes
    return bool(data_volumes(service.spec, service.replicated))


def has_replicated_volumes(service: Service) -> bool:
    mounts = named_mounts(service.spec.task)
    return bool(service.replicated) or any(asks_for_copies(one.driver_options) for one in mounts)


def has_slots(service: Service) -> bool:
    """Whether the scheduler chooses its nodes. Each task of a global service has its own."""
    return isinstance(service.spec.mode, Replicated | ReplicatedJob)


def is_bound(service: Service) -> bool:
    """Whether each of its replicas stays on the node where it first ran."""
    return has_slots(service) and writes_local_data(service)


def is_replaced_when_lost(service: Service) -> bool:
    """Whether a task on a node that is down gets a successor on another node.

    A job's task may still be running there, so it is only repeated if the user has asked for that.
    """
    spec = service.spec
    if not has_slots(service) or spec.offline is OfflinePolicy.PIN or writes_local_data(service):
        return False
    return not spec.is_job or spec.offline is OfflinePolicy.MOVE or spec.replace_after > 0


# What a node tells the leader of a replica whose volumes it has.


#: Seconds after which a task is taken to have left data, even if it fails or is rejected then.
RAN_AFTER = 300.0
#: The most that one node tells: replicas, and volumes of each.
REPLICAS_MAX, MARKS_MAX = 1_000, 32


@dataclass(frozen=True, slots=True)
class Replica:
    service: str  # its name: a service that is made again has another id
    slot: int
    task: TaskId  # the last one on that node
    marks: tuple[int, ...]  # volume_marks()
    #: The log's epoch and index when it last started there, as nodes' clocks may be wrong.
    #: Empty if it has only failed there.
    since: tuple[int, ...] = ()
    service_id: ServiceId = ServiceId("")
    #: Its volumes that hold data of this node alone. None: a release before 1.0.0 does not tell.
    volumes: tuple[str, ...] | None = None
    has_anonymous: bool = False  # some of those have no name in the spec
    node: NodeId = NodeId("")  # the node's id then: it has another one after it joins again
    directories: tuple[str, ...] = ()  # the local ones that it writes to through bind mounts

    @property
    def key(self) -> tuple[str, int]:
        return self.service, self.slot

    @property
    def bytes_max(self) -> int:
        """How much room it takes in a message, at most."""
        names = *(self.volumes or ()), *self.directories
        return 256 + 5 * len(self.marks) + sum(len(name.encode()) + 3 for name in names)


@dataclass(frozen=True, slots=True)
class ReplicaNews:
    """How a node's list has changed. A session begins with the whole list."""

    came: tuple[Replica, ...] = ()
    gone: tuple[Replica, ...] = ()
    is_whole: bool = False

    @classmethod
    def between(cls, told: Sequence[Replica] | None, now: Sequence[Replica]) -> ReplicaNews | None:
        """Return None if nothing has changed. *told* is None at the start of a session."""
        if told is None:
            return cls(tuple(now), is_whole=True)
        if told == now:
            return None
        before = {replica.key: replica for replica in told}
        # One that has not changed is the same object in both.
        came = tuple(replica for replica in now if before.pop(replica.key, None) is not replica)
        return cls(
            came, tuple(replace(one, volumes=None, directories=()) for one in before.values())
        )

    def applied_to(self, known: Sequence[Replica]) -> tuple[Replica, ...]:
        meant = {replica.key for replica in (*self.came, *self.gone)}
        kept = () if self.is_whole else (replica for replica in known if replica.key not in meant)
        return (*kept, *self.came)[-REPLICAS_MAX:]


def volume_marks(template: TaskTemplate) -> tuple[int, ...]:
    """Checksums of the volumes' names as the spec has them, which may be long templates."""
    mounts = (mount for container in template.containers for mount in container.mounts)
    names = {mount.source for mount in mounts if mount.type is MountType.VOLUME and mount.source}
    return tuple(sorted(zlib.crc32(name.encode()) for name in names))[:MARKS_MAX]
