"""Decides whether the new version of a service takes its hosts down. Pure.

A host that stays down tells nothing, and one alone may have lost its power. So the hosts are judged
together. The log is enough for that, since the leader may be one of them.

An update that has paused for this reason is halted: no further host gets its version.
"""

from __future__ import annotations

from collections.abc import Iterable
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
#: The version is to blame from so many hosts on, if they are more than this part of those that have
#: got it: in a large fleet a few go down during any update.
HOSTS_MIN = 2
PART_BY_CHANCE = 0.1
SEVERAL_HOSTS = "hosts went down soon after they got the new version"
SEVERAL_TIMES = "times just after the new version started there"
PAUSED = {UpdatePhase.PAUSED, UpdatePhase.ROLLBACK_PAUSED}


@dataclass(frozen=True, slots=True)
class Failure:
    """Why a place of an update has failed, and whether that is because hosts went down."""

    reason: str
    blames_hosts: bool = False


def taken_down(
    view: View, service: Service, tasks: Iterable[Task], monitor: float, order: UpdateOrder
) -> Steps[dict[tuple[int, NodeId], Failure]]:
    """The places whose hosts this update has taken down, with the reason.

    What went down before a paused update went on is forgotten, as is what was shut down in order.
    """
    assert service.update
    down = {
        node.id: node
        for node in view.state.nodes.values()
        if node.state is NodeState.DOWN and node.state_since >= service.update.started_at
        if not shuts_down(view, node.id)
    }
    if len(down) < HOSTS_MIN:
        return {}
    reached: set[NodeId] = set()
    lost: list[Task] = []
    for task, pause in paced(tasks):
        yield from pause
        is_new = task.created_at >= service.spec_version_at
        if task.node and task.spec_version == service.spec_version and is_new:
            reached.add(task.node)
            node = down.get(task.node)
            if node and _may_be_cause(view, task, node.state_since - monitor, order):
                lost.append(task)
    names = sorted(name_of(down[id_]) for id_ in {task.node for task in lost})
    if len(names) < HOSTS_MIN or len(names) <= PART_BY_CHANCE * len(reached):
        return {}
    named = ", ".join(names[:NAMED_MAX]) + (", …" if len(names) > NAMED_MAX else "")
    why = f"{len(names)} {SEVERAL_HOSTS} ({named})"
    return {task.place: Failure(f"task {task.id}: {why}", blames_hosts=True) for task in lost}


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
        return  # the service changes: the next look fills its places
    older = (t for t in tasks if t.spec_version != service.spec_version and view.is_ready(t))
    if (proven := min(older, key=lambda task: task.created_at, default=None)) is not None:
        decisions.extend(replace(one, spec_version=proven.spec_version) for one in new)


def _gives_up(decision: Decision) -> bool:
    if isinstance(decision, RollBack):
        return decision.blames_hosts
    return isinstance(decision, SetUpdate) and is_halted(decision.status)
