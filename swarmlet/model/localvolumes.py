"""Which of a service's volumes hold data that only one node has. Pure."""

from __future__ import annotations

from collections.abc import Mapping

from swarmlet.model.objects import Service
from swarmlet.model.specs import (
    ACCESS,
    Mount,
    MountType,
    OfflinePolicy,
    Replicated,
    ReplicatedJob,
    ServiceSpec,
)

#: A volume with one of these in its name is new for each task, as a pod's emptyDir is.
_PER_TASK = ".Task.ID", ".Task.Name"


def is_of_one_node(options: Mapping[str, str]) -> bool:
    """Whether a volume with these options of the `local` driver is a directory or a local disk."""
    device = options.get("device", "/")
    return device.startswith("/") and not device.startswith("//")  # not :/export or //host/share


def local_volumes(spec: ServiceSpec) -> list[Mount]:
    """Return the mounts of node-local volumes that outlive a task, read-only ones included."""
    return [
        mount
        for container in spec.task.containers
        for mount in container.mounts
        if mount.type is MountType.VOLUME and is_of_one_node(mount.driver_options)
        if mount.source or keeps_anonymous_volumes(spec)
        if not any(word in mount.source for word in _PER_TASK)
    ]


def data_volumes(spec: ServiceSpec) -> list[Mount]:
    """Return the mounts that bind a replica to its node: those it writes to, and claims."""
    if spec.offline is OfflinePolicy.MOVE:
        return []
    return [mount for mount in local_volumes(spec) if not mount.read_only or is_claim(mount)]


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
    return bool(data_volumes(service.spec))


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
