"""The node that a slot belongs to: with `--offline pin` its tasks stay there, with their data.

Other slots with a volume of their node only prefer it. Pure. It is not stored, but read from the
slot's tasks; the reaper keeps the one that tells it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from swarmlet.manager.view import is_wanted
from swarmlet.model import (
    Desired,
    Mount,
    MountType,
    OfflinePolicy,
    Replicated,
    ReplicatedJob,
    Service,
    Task,
    TaskState,
)

#: Seconds after which a task is taken to have left data, even if it fails or is rejected then.
RAN_AFTER = 300.0


def is_pinned(service: Service | None) -> bool:
    return (
        service is not None
        and service.spec.offline is OfflinePolicy.PIN
        and isinstance(service.spec.mode, Replicated)
    )


def has_home(service: Service | None) -> bool:
    """Whether its slots are pinned, or keep data in named volumes that other nodes do not have."""
    if service is None or not isinstance(service.spec.mode, Replicated | ReplicatedJob):
        return False
    return is_pinned(service) or any(
        _is_local_volume(mount)
        for container in service.spec.task.containers
        for mount in container.mounts
    )


def _is_local_volume(mount: Mount) -> bool:
    """A device is the node's own if it is a disk or a folder: not `:/export` or `//host/share`."""
    device = mount.driver_options.get("device", "/")
    is_local = device.startswith("/") and not device.startswith("//")
    return mount.type is MountType.VOLUME and bool(mount.source) and is_local


def last_with_data(service: Service | None, tasks: Collection[Task]) -> Task | None:
    """Return the one of a slot's *tasks* that tells its node.

    A broken version tries other nodes, unless it is pinned. The data stays where it was.
    """
    lasting = () if is_pinned(service) else (task for task in tasks if not _was_a_try(task))
    return last_at_home(lasting) or last_at_home(tasks)


def predecessor_at_home(service: Service, tasks: Collection[Task]) -> Task | None:
    """Return the last of a slot's *tasks* on its node, which may still hold room there."""
    home = last_with_data(service, tasks)
    if home is None or home.outcome is None:
        return home
    return last_at_home(task for task in tasks if task.node == home.node)


def last_at_home(tasks: Iterable[Task]) -> Task | None:
    """Return the one of a slot's *tasks* that has a node, or had one last."""
    placed = (t for t in tasks if t.node and t.desired < Desired.REMOVE and not _never_ran(t))
    return max(placed, key=_recency, default=None)


def _never_ran(task: Task) -> bool:
    """Whether it was rejected at once: it has left no data, and another node may take it."""
    is_rejected = task.outcome is not None and task.outcome.state is TaskState.REJECTED
    return is_rejected and task.updated_at - task.created_at < RAN_AFTER


def _was_a_try(task: Task) -> bool:
    """Whether it had a short life, which ended in a failure or followed one."""
    has_failed = task.outcome is not None and task.outcome.state is TaskState.FAILED
    if not (has_failed or task.attempt) or is_wanted(task):
        return False
    return task.updated_at - max(task.created_at, task.not_before) < RAN_AFTER


def _recency(task: Task) -> tuple[bool, float, float, str]:
    return is_wanted(task), task.updated_at, task.created_at, task.id
