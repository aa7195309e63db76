"""Which of a service's volumes hold data on one node only, and what that node reports of them."""

from __future__ import annotations

import zlib
from collections.abc import Container, Mapping, Sequence
from dataclasses import replace

from swarmlet.model.objects import NodeId, Service, ServiceId, TaskId
from swarmlet.model.replicatedvolumes import asks_for_copies, named_mounts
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
        if not any(word in mount.source for word in _PER_TASK)
    ]


def data_volumes(spec: ServiceSpec, replicated: Container[str] = ()) -> list[Mount]:
    """Return the mounts that bind a replica to its node: those it writes to, and claims."""
    if spec.offline is OfflinePolicy.MOVE:
        return []
    mounts = local_volumes(spec, replicated)
    return [mount for mount in mounts if not mount.read_only or is_claim(mount)]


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
    #: Its volumes that hold data of this node alone. None: an older release does not tell.
    volumes: tuple[str, ...] | None = None
    has_anonymous: bool = False  # some of those have no name in the spec
    node: NodeId = NodeId("")  # the node's id then: it has another one after it joins again

    @property
    def key(self) -> tuple[str, int]:
        return self.service, self.slot

    @property
    def bytes_max(self) -> int:
        """How much room it takes in a message, at most."""
        return 256 + 5 * len(self.marks) + sum(len(name) + 2 for name in self.volumes or ())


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
        return cls(came, tuple(replace(replica, volumes=None) for replica in before.values()))

    def applied_to(self, known: Sequence[Replica]) -> tuple[Replica, ...]:
        meant = {replica.key for replica in (*self.came, *self.gone)}
        kept = () if self.is_whole else (replica for replica in known if replica.key not in meant)
        return (*kept, *self.came)[-REPLICAS_MAX:]


def volume_marks(template: TaskTemplate) -> tuple[int, ...]:
    """Checksums of the volumes' names as the spec has them, which may be long templates."""
    mounts = (mount for container in template.containers for mount in container.mounts)
    names = {mount.source for mount in mounts if mount.type is MountType.VOLUME and mount.source}
    return tuple(sorted(zlib.crc32(name.encode()) for name in names))[:MARKS_MAX]
