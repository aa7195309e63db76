"""The node that a slot returns to although no volume binds it there (see bindings.py).

Pure. A slot with `--offline pin` stays on its node, and one with a cache or a read-only volume
prefers it. The node is not stored, but read from the slot's tasks; the reaper keeps the one that
tells it. For a slot that has no tasks any more, the nodes tell who has its volumes.
"""

from __future__ import annotations

from collections.abc import Collection, Container, Iterable
from operator import itemgetter

from swarmlet.manager.decisions import Steps, paced
from swarmlet.manager.view import View, is_wanted
from swarmlet.model import (
    Cluster,
    Desired,
    NodeId,
    OfflinePolicy,
    Replicated,
    Service,
    Task,
    TaskState,
)
from swarmlet.model.localvolumes import (
    RAN_AFTER,
    Replica,
    has_slots,
    is_bound,
    local_volumes,
    volume_marks,
)
from swarmlet.util.records import dataclass


@dataclass(frozen=True, slots=True)
class Home:
    node: NodeId
    last: Task | None  # the slot's last task there; None: it is forgotten
    #: Whether the slot was scaled away or its service removed, so that nothing waits for *last*.
    was_given_up: bool = False
    #: Whether it is a removed service's. No pin holds then: that is how users leave a dead node.
    is_inherited: bool = False

    @property
    def is_taken(self) -> bool:
        """Whether *last* has not ended yet."""
        return self.last is not None and self.last.outcome is None


def is_pinned(service: Service | None) -> bool:
    return (
        service is not None
        and service.spec.offline is OfflinePolicy.PIN
        and isinstance(service.spec.mode, Replicated)
    )


def has_home(service: Service | None) -> bool:
    """Whether its slots are pinned, or use volumes that other nodes do not have."""
    if service is None or not has_slots(service):
        return False
    return (
        is_pinned(service)
        or is_bound(service)
        or bool(local_volumes(service.spec, service.replicated))
    )


def told_replicas(view: View, names: Container[str]) -> dict[str, list[tuple[NodeId, Replica]]]:
    """Which nodes have volumes of the services with these *names*."""
    found: dict[str, list[tuple[NodeId, Replica]]] = {}
    for node, replicas in view.replicas.items():
        for replica in replicas:
            if replica.service in names:
                found.setdefault(replica.service, []).append((node, replica))
    return found


def former_homes(
    view: View,
    service: Service,
    slots: Container[int],
    told: Iterable[tuple[NodeId, Replica]],
    used: Iterable[NodeId],
) -> Steps[dict[int, Home]]:
    """Where *slots* that have no earlier task left their volumes.

    Replicas that would share all files do not join others, as on the *used* nodes: they spread.
    """
    template = service.spec.task
    marks = set(volume_marks(template))
    found: dict[int, list[tuple[tuple[int, ...], NodeId, Replica]]] = {}
    for (node, replica), pause in paced(told):
        yield from pause
        if replica.slot in slots and not marks.isdisjoint(replica.marks):
            since = recency_of(view.state.cluster, replica)
            found.setdefault(replica.slot, []).append((since, node, replica))
    sources = (mount.source for one in template.containers for mount in one.mounts)
    have_own = any(".Task.Slot" in source or ".Task.Ordinal" in source for source in sources)
    taken, homes = set(used), {}
    for slot, pause in paced(sorted(found)):
        yield from pause
        _, node, replica = max(found[slot], key=itemgetter(0, 1))
        if have_own or node not in taken:
            taken.add(node)
            last, is_other = view.state.tasks.get(replica.task), replica.service_id != service.id
            homes[slot] = Home(node, last, was_given_up=True, is_inherited=is_other)
    return homes


def recency_of(cluster: Cluster | None, replica: Replica) -> tuple[int, ...]:
    """Return when *replica* last started, for sorting. Epochs are random; unknown ones are old."""
    since = replica.since
    if cluster is None or not since:
        return since
    epochs = [*cluster.past_epochs, cluster.epoch]
    return epochs.index(since[0]) if since[0] in epochs else -1, *since[1:]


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
