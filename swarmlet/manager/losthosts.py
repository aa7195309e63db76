"""Decides whether the new version of a service takes its hosts down. Pure.

There is one rule. Each time that a host goes down under a new task that is still being watched is
one loss, whether the host stays down or comes back. An update may lose one host by chance, or a
tenth of those that it has reached, but no host or slot twice. Beyond that budget every slot with a
loss has failed. Hosts that stay down are read from the log, since the leader may be one of them.

An update that has paused for this reason is halted: no further host gets its version.
"""

from __future__ import annotations

from collections.abc import Set
from dataclasses import replace

from swarmlet.manager.decisions import (
    Decision,
    Decisions,
    NewTask,
    RollBack,
    SetDesired,
    SetUpdate,
    Steps,
    paced,
)
from swarmlet.manager.hostconflicts import NAMED_MAX, name_of, shuts_down
from swarmlet.manager.taskindex import ServiceTasks
from swarmlet.manager.view import View, is_wanted
from swarmlet.model import (
    Desired,
    Node,
    NodeId,
    NodeState,
    Service,
    Task,
    UpdateOrder,
    UpdatePhase,
    UpdateStatus,
)
from swarmlet.util.records import dataclass

#: Seconds until a host that has crashed is DOWN, with the grace for its daemon and the leader's
#: doubt of itself (liveness.py).
NOTICED_WITHIN = 120.0
#: The part of the hosts reached that may go down by chance: in a large fleet a few always do.
PART_BY_CHANCE = 0.1
PAUSED = {UpdatePhase.PAUSED, UpdatePhase.ROLLBACK_PAUSED}


@dataclass(frozen=True, slots=True)
class Failure:
    """Why a slot of an update has failed, and whether that is because hosts went down."""

    reason: str
    blames_hosts: bool = False


def lost_hosts(
    view: View, service: Service, tasks: ServiceTasks, monitor: float, order: UpdateOrder
) -> Steps[dict[tuple[int, NodeId], Failure]]:
    """The slots whose hosts this update has taken down, with the reason; none within the budget.

    What went down before a paused update went on is forgotten, as is what was shut down in order.
    """
    assert service.update
    since, nodes = service.update.started_at, view.state.nodes
    down = {
        node.id
        for node in nodes.values()
        if node.state is NodeState.DOWN and node.state_since >= since
        if not shuts_down(view, node.id)
    }
    if not down and not view.lost_at:
        return {}
    losses: dict[NodeId, int] = {}
    lost: list[Task] = []
    for task, pause in paced(_suspects(service, tasks, down)):
        yield from pause
        if not _is_new(service, task) or (node := nodes.get(task.node)) is None:
            continue
        is_down = node.id in down and _may_be_cause(view, task, node.state_since - monitor, order)
        if count := is_down + _reboots(view, task, node, since, monitor):
            losses[node.id] = max(count, losses.get(node.id, 0))
            lost.append(task)
    total = sum(losses.values())
    if total <= 1:
        return {}
    reached: set[NodeId] = set()
    for task, pause in paced(tasks):
        yield from pause
        if task.node and _is_new(service, task):
            reached.add(task.node)
    slots = {task.place for task in lost}
    if total <= min(len(losses), len(slots), PART_BY_CHANCE * len(reached)):
        return {}
    names = sorted(name_of(nodes[id_]) for id_ in losses)
    named = ", ".join(names[:NAMED_MAX]) + (", …" if len(names) > NAMED_MAX else "")
    why = f"hosts went down {total} times soon after they got the new version ({named})"
    return {task.place: Failure(f"task {task.id}: {why}", blames_hosts=True) for task in lost}


def _is_new(service: Service, task: Task) -> bool:
    """Whether this update made *task*; a rollback also finds earlier tasks of its version."""
    return task.spec_version == service.spec_version and task.created_at >= service.spec_version_at


def _suspects(service: Service, tasks: ServiceTasks, down: Set[NodeId]) -> list[Task]:
    """The tasks that may have lost a host, found in the index without a look at all others."""
    version = service.spec_version
    on_down = tasks.sole_where(version, down.__contains__) if version in tasks.sole else set()
    found = {task.id: task for task in tasks.tasks_in(on_down | tasks.doubled)}
    found |= tasks.uneasy | tasks.over.get(version, {})
    return sorted(found.values(), key=lambda task: (task.created_at, task.id))


def _reboots(view: View, task: Task, node: Node, since: float, monitor: float) -> int:
    """How often *node* went down under *task* and came back; 0 once the task has proved good."""
    seen = view.observations.get(task.id)
    if seen is None or view.lost_at.get(task.id, 0.0) < since:
        return 0
    until = node.state_since if node.state is NodeState.DOWN else view.now
    ready_for = max(view.held.get(task.id, 0.0), until - view.ready_since.get(task.id, until))
    return seen.losses if ready_for <= monitor else 0


def _may_be_cause(view: View, task: Task, good_if_before: float, order: UpdateOrder) -> bool:
    """Whether *task* may have started, and had not proved good when its host went down."""
    if task.outcome is not None:
        return False
    if task.id in view.observations:
        began = view.ready_since.get(task.id, view.now)
    elif task.version < view.led_from or order is UpdateOrder.START_FIRST:
        began = task.updated_at
    else:
        return False  # its node would have told of it while the old task stopped
    return began + NOTICED_WITHIN >= good_if_before


def is_halted(status: UpdateStatus | None) -> bool:
    return status is not None and status.phase in PAUSED and bool(status.halted)


def spare_hosts(view: View, service: Service, tasks: ServiceTasks, decisions: Decisions) -> None:
    """Change *decisions* so that a version that takes hosts down gets to no other one.

    An earlier version stands in only while a task of it serves: else it may not work any more.
    """
    gives_up = any(map(_gives_up, decisions))
    if not gives_up and not is_halted(service.update):
        return
    new = [one for one in decisions if isinstance(one, NewTask)]
    unplaced = {
        task.id: SetDesired(task, Desired.SHUTDOWN)
        for task in tasks
        if not task.node and task.spec_version == service.spec_version and is_wanted(task)
    }
    decisions[:] = [
        one
        for one in decisions
        if not isinstance(one, NewTask)
        and not (isinstance(one, SetDesired) and one.task.id in unplaced)
    ]
    decisions.extend(unplaced.values())
    if gives_up or not new:
        return  # the service changes: the next look fills its slots
    older = (t for t in tasks if t.spec_version != service.spec_version and view.is_ready(t))
    if (proven := min(older, key=lambda task: task.created_at, default=None)) is not None:
        decisions.extend(replace(one, spec_version=proven.spec_version) for one in new)


def _gives_up(decision: Decision) -> bool:
    if isinstance(decision, RollBack):
        return decision.blames_hosts
    return isinstance(decision, SetUpdate) and is_halted(decision.status)
