"""Whether the new version of a service takes its hosts down. Pure.

A host that stays down tells nothing, and one alone may have lost its power. So the hosts are judged
together. The log is enough for that, since the leader may be one of them.
"""

from __future__ import annotations

from swarmlet.manager.decisions import Steps, paced
from swarmlet.manager.hosts import NAMED_MAX, name_of
from swarmlet.manager.view import View
from swarmlet.model import NodeId, NodeState, Service, Task, UpdateOrder

#: Seconds until a host that has crashed is DOWN, with the grace for its daemon and the leader's
#: doubt of itself (liveness.py).
NOTICED_WITHIN = 120.0
#: The version is to blame from so many hosts on, if they are more than this part of those that have
#: got it: in a large fleet a few go down during any update.
HOSTS_MIN = 2
PART_BY_CHANCE = 0.1


def taken_down(
    view: View, service: Service, tasks: list[Task], monitor: float, order: UpdateOrder
) -> Steps[dict[tuple[int, NodeId], str]]:
    """The places whose hosts this update has taken down, with the reason.

    What went down before a paused update went on is forgotten.
    """
    assert service.update
    down = {
        node.id: node
        for node in view.state.nodes.values()
        if node.state is NodeState.DOWN and node.state_since >= service.update.started_at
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
    why = f"{len(names)} hosts went down soon after they got the new version ({named})"
    return {task.place: f"task {task.id}: {why}" for task in lost}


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
