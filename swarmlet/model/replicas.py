"""What a node tells the leader of a replica whose volumes it has."""

from __future__ import annotations

import zlib
from collections.abc import Sequence
from dataclasses import replace

from swarmlet.model.objects import NodeId, ServiceId, TaskId
from swarmlet.model.specs import MountType, TaskTemplate
from swarmlet.util.records import dataclass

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
