"""Reaper: what ended becomes part of the log, and what is not needed any more is forgotten.

Pure.
"""

from __future__ import annotations

from functools import partial
from heapq import nlargest
from itertools import chain
from operator import attrgetter

from swarmlet.cluster.state import ClusterState
from swarmlet.manager.decisions import (
    Attempt,
    Decisions,
    End,
    Forget,
    Relist,
    Steps,
    at_once,
    paced,
    straight,
)
from swarmlet.manager.logretention import explains_stop
from swarmlet.manager.secrets import named_again, unneeded
from swarmlet.manager.stacks import of_removed_stacks
from swarmlet.manager.stickynodes import has_home, last_with_data
from swarmlet.manager.taskindex import ServiceTasks, TaskIndex, Tasks, index_of
from swarmlet.manager.view import View, history_key
from swarmlet.model import (
    Desired,
    NodeState,
    Outcome,
    ServiceId,
    Table,
    Task,
    TaskState,
)

#: How long a node must be DOWN until its old tasks count as stopped, though it has not said so.
ORPHANED_AFTER = 86400.0
#: How long a join token is kept after its end.
TOKEN_KEPT = 7 * 86400.0
#: How long an admitted node may take to open a session. It knows no gossip key until then.
NEWCOMER_TIMEOUT = 86400.0


def reap(view: View, attempt: Attempt = straight) -> Decisions:
    return at_once(reap_in_steps(view, attempt))


def reap_in_steps(
    view: View, attempt: Attempt, task_index: TaskIndex | None = None
) -> Steps[Decisions]:
    """The same, with a pause in which others may have their turn after every few milliseconds."""
    decisions = Decisions()
    state, nodes = view.state, view.state.nodes
    task_index = yield from index_of(view, task_index)
    doubtful = yield from _doubtful(view, task_index, decisions)
    for task, pause in paced(doubtful.values()):
        yield from pause
        decisions.add(attempt(task, partial(_live, view, task)))
    decisions.extend(map(Forget, _forgettable(state, task_index.removed)))
    for id_, service_tasks in task_index.by_service.items():
        if service_tasks.history:
            decisions.extend((yield from _beyond_history(state, id_, service_tasks)))
    decisions.add(_revisions(view, task_index))
    decisions.extend(map(Forget, of_removed_stacks(state)))
    decisions.extend(map(Forget, unneeded(state)))
    decisions.extend(map(Relist, named_again(state)))
    for token in state.join_tokens.values():
        if view.now - token.expires_at > TOKEN_KEPT:
            decisions.append(Forget(token))
    for row in state.rows(Table.CONTAINER_ENDPOINT).values():
        if row.node not in nodes:
            decisions.append(Forget(row))  # the node was removed, with its containers
    for node in state.nodes.values():
        never_came = node.state is NodeState.DOWN and node.state_since == node.created_at
        if never_came and view.now - node.created_at > NEWCOMER_TIMEOUT:
            decisions.append(Forget(node))  # its join was broken off
    return decisions


def _doubtful(view: View, task_index: TaskIndex, decisions: Decisions) -> Steps[Tasks]:
    """The tasks without an outcome that may have ended. Has *decisions* wake for some others."""
    found: Tasks = {}
    uneasy = (service_tasks.uneasy.values() for service_tasks in task_index.by_service.values())
    for task, pause in paced(chain.from_iterable(uneasy)):
        yield from pause
        if (seen := view.observations.get(task.id)) is not None and seen.state.is_terminal:
            found[task.id] = task
    for node in sorted(task_index.on_node.keys() - view.state.nodes.keys()):
        found |= task_index.on_node[node]
    for node, tasks in task_index.stopping.items():
        at = _orphaned_at(view, next(iter(tasks.values())))
        if at is not None and view.now < at and node not in view.acknowledged:
            decisions.wake(at)  # a lost site has thousands, for a day
        else:
            found |= tasks
    return found


def _forgettable(state: ClusterState, removed: Tasks) -> list[Task]:
    """The *removed* tasks, but for the last failed ones of each service that is scaled to 0."""
    failed: dict[ServiceId, list[Task]] = {}
    for task in removed.values():
        if explains_stop(state, task):
            failed.setdefault(task.service, []).append(task)
    kept = {
        task.id
        for id_, tasks in failed.items()
        for task in nlargest(history_limit(state, id_), tasks, key=history_key)
    }
    return [task for task in removed.values() if task.id not in kept]


def _beyond_history(
    state: ClusterState, id_: ServiceId, service_tasks: ServiceTasks
) -> Steps[list[Forget]]:
    """Forget those of a service's ended tasks that their slots have too many."""
    # The last one stays in any case: restarts are counted from it, and a job knows by it that it
    # was done.
    kept = max(history_limit(state, id_), 1)
    if max(service_tasks.history.values()) <= kept:
        return []
    service = state.services.get(id_)
    run = service.spec_version if service is not None and service.spec.is_job else 0
    found: list[Forget] = []
    for slot, pause in paced(slot for slot, count in service_tasks.history.items() if count > kept):
        yield from pause
        ended = [
            t
            for t in service_tasks.slots[slot].values()
            if t.outcome and t.desired < Desired.REMOVE
        ]
        ended.sort(
            key=lambda task: (task.completed and task.spec_version == run, history_key(task))
        )
        home = last_with_data(service, ended) if has_home(service) else None
        # Runs that overlap end in any order, and the latest must know that it has been here.
        latest = max(reversed(ended), key=attrgetter("spec_version")) if run else None
        found += (Forget(task) for task in ended[:-kept] if task is not home and task is not latest)
    return found


def history_limit(state: ClusterState, id_: str) -> int:
    """How many ended tasks each slot of a service may have."""
    service = state.services.get(ServiceId(id_))
    schedule = service.spec.schedule if service is not None else None
    most = state.cluster.spec.task_history if state.cluster else 0
    return (schedule.history if schedule is not None else 0) or most


def _live(view: View, task: Task) -> Decisions:
    """What is to be done of a task that the log takes for alive."""
    decisions = Decisions()
    if (outcome := _ended(view, task)) is not None:
        decisions.append(End(task, outcome))
    elif not task.node and task.desired > Desired.RUNNING:
        decisions.append(Forget(task))  # it never was anywhere
    elif (at := _orphaned_at(view, task)) is not None:
        decisions.wake(at)
    return decisions


def _ended(view: View, task: Task) -> Outcome | None:
    """What ended a task that the log still takes for alive."""
    seen = view.observations.get(task.id)
    if seen is not None and seen.state.is_terminal:
        return Outcome(
            state=seen.state,
            at=seen.at,
            message=seen.message,
            error=seen.error,
            exit_code=seen.exit_code,
            log_tail=seen.log_tail,
        )
    if task.node and task.node not in view.state.nodes:
        message = "its node was removed from the cluster"
        return Outcome(state=TaskState.ORPHANED, at=view.now, message=message)
    if (at := _orphaned_at(view, task)) is not None and view.now >= at:
        message = "its node has been down for a day"
        return Outcome(state=TaskState.ORPHANED, at=view.now, message=message)
    if task.desired > Desired.RUNNING and seen is None and view.has_acknowledged(task):
        message = "stopped before it was started"
        return Outcome(state=TaskState.SHUTDOWN, at=view.now, message=message)
    return None


def _orphaned_at(view: View, task: Task) -> float | None:
    """When *task*, which is to stop on a node that is away, is taken for ended.

    One that is still wanted there waits for its node, however long.
    """
    node = view.state.nodes.get(task.node)
    if node is None or node.state is not NodeState.DOWN or task.desired <= Desired.RUNNING:
        return None
    return node.state_since + ORPHANED_AFTER


def _revisions(view: View, task_index: TaskIndex) -> Decisions:
    """Task templates of versions that no task and no service speaks of."""
    return Decisions(
        Forget(revision)
        for revision in view.state.revisions.values()
        if not task_index.tasks_of(revision.service).has_version(revision.spec_version)
    )
