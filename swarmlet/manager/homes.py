"""The node that a slot belongs to: with `--offline pin` its tasks stay there, with their data.

Other slots with a volume of their node only prefer it. Pure. It is not stored, but read from the
slot's tasks; the reaper keeps the one that tells it of a pinned slot.
"""

from __future__ import annotations

from collections.abc import Iterable

from swarmlet.manager.view import is_wanted
from swarmlet.model import Desired, MountType, OfflinePolicy, Replicated, Service, Task, TaskState

#: Seconds after which a task that is rejected, at a restart say, is taken to have run before.
RAN_AFTER = 300.0


def is_pinned(service: Service | None) -> bool:
    return (
        service is not None
        and service.spec.offline is OfflinePolicy.PIN
        and isinstance(service.spec.mode, Replicated)
    )


def has_home(service: Service | None) -> bool:
    """Whether its slots are pinned, or keep data in named volumes that other nodes do not have."""
    if service is None or not isinstance(service.spec.mode, Replicated):
        return False
    return is_pinned(service) or any(
        mount.type is MountType.VOLUME and mount.source and "device" not in mount.driver_options
        for container in service.spec.task.containers
        for mount in container.mounts
    )


def last_at_home(tasks: Iterable[Task]) -> Task | None:
    """Return the one of a slot's *tasks* that has a node, or had one last."""
    placed = (t for t in tasks if t.node and t.desired < Desired.REMOVE and not _never_ran(t))
    return max(placed, key=_recency, default=None)


def _never_ran(task: Task) -> bool:
    """Whether it was rejected at once: it has left no data, and another node may take it."""
    is_rejected = task.outcome is not None and task.outcome.state is TaskState.REJECTED
    return is_rejected and task.updated_at - task.created_at < RAN_AFTER


def _recency(task: Task) -> tuple[bool, float, float, str]:
    return is_wanted(task), task.updated_at, task.created_at, task.id
