"""What a node tells the leader of a replica whose named volumes it has."""

from __future__ import annotations

import zlib

from swarmlet.model.objects import ServiceId, TaskId
from swarmlet.model.specs import MountType, TaskTemplate
from swarmlet.quickclass import dataclass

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


def volume_marks(template: TaskTemplate) -> tuple[int, ...]:
    """Checksums of the volumes' names as the spec has them, which may be long templates."""
    mounts = (mount for container in template.containers for mount in container.mounts)
    names = {mount.source for mount in mounts if mount.type is MountType.VOLUME and mount.source}
    return tuple(sorted(zlib.crc32(name.encode()) for name in names))[:MARKS_MAX]
