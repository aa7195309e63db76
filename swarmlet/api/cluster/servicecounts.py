"""How many tasks of a service run, should run, and have completed or failed. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from swarmlet.api.convert.task import state_of
from swarmlet.manager.constraints import may_start
from swarmlet.manager.hostconflicts import name_of
from swarmlet.manager.slots import tried_again_at
from swarmlet.manager.view import View, is_wanted
from swarmlet.model import (
    Desired,
    Global,
    GlobalJob,
    NodeId,
    Replicated,
    ReplicatedJob,
    Service,
    Task,
    TaskState,
)
from swarmlet.model.localvolumes import is_replaced_when_lost


def waits_for_schedule(service: Service) -> bool:
    """Docker has no such state of a job."""
    return service.spec.schedule is not None and service.run_version != service.spec_version


def service_status(service: Service, tasks: Iterable[Task], view: View) -> dict[str, int]:
    """How many tasks run and how many should: only those that are still wanted count.

    (Docker also counts what runs on a lost node and what is being replaced, hence its "4/3".)
    """
    tasks = list(tasks)
    wanted = [t for t in tasks if t.desired <= Desired.RUNNING and t.outcome is None]
    completed = {
        task.place
        for task in (tasks if service.spec.is_job else ())
        if task.spec_version == service.due_version
        and state_of(task, view.status_of(task)) is TaskState.COMPLETE
    }
    running = {
        (task.slot, task.node if not task.slot else "")
        for task in wanted
        if task.node
        and view.is_up(task.node)
        and state_of(task, view.status_of(task)) is TaskState.RUNNING
    }
    match service.spec.mode:
        case Replicated(replicas):
            desired = replicas
        case ReplicatedJob(completions=completions, concurrent=concurrent):
            desired = concurrent or completions
        case Global() | GlobalJob() if _awaits_tasks(service, tasks):
            desired = sum(may_start(service.spec.task, node) for node in view.state.nodes.values())
        case Global() | GlobalJob():
            # A task is seen to be complete a moment before its outcome is stored.
            places = {t.only_node or t.node for t in wanted if t.place not in completed}
            desired = len(places | _tried_again_on(view, service, tasks))
    if service.completed_earlier:
        mode = service.spec.mode
        count = mode.completions if isinstance(mode, ReplicatedJob) else 1
        return {"RunningTasks": len(running), "DesiredTasks": desired, "CompletedTasks": count}
    return {
        "RunningTasks": len(running),
        "DesiredTasks": desired,
        "CompletedTasks": len(completed),
    }


def job_status(service: Service, tasks: Sequence[Task], view: View) -> dict[str, Any]:
    """Tell a run that has failed from one that is not due, or that waits for a node."""
    run = [task for task in tasks if task.spec_version == service.due_version]
    states = [(task, state_of(task, view.status_of(task))) for task in run]
    failing = {
        task.place
        for task, state in states
        if state in (TaskState.FAILED, TaskState.REJECTED) or _fails_on_its_node(view, task)
    }
    failed = failing - {task.place for task, state in states if state is TaskState.COMPLETE}
    wanted = list(filter(is_wanted, tasks))
    nodes = (view.state.nodes.get(task.node) for task in wanted if task.slot)
    down = next((node for node in nodes if node and not view.is_up(node.id)), None)
    message = ""
    if down is not None and not is_replaced_when_lost(service):
        message = f"waits for node {name_of(down)}, which is down and may still run its task"
    elif failed:
        is_retried = any(task.place in failed for task in wanted)
        message = "the run has failed and is retried" if is_retried else "the last run failed"
    elif service.spec.schedule is not None and not service.run_version:
        message = "the first run is not due yet"
    return {"FailedTasks": len(failed), "Message": message}


def _fails_on_its_node(view: View, task: Task) -> bool:
    """A node restarts a container that fails, and the task goes on."""
    seen = view.observations.get(task.id)
    return is_wanted(task) and seen is not None and any(end.error for end in seen.ends)


def _tried_again_on(view: View, service: Service, tasks: Sequence[Task]) -> set[NodeId]:
    """The nodes that have rejected a global task, and have no other until its next try."""
    rejected = [t for t in tasks if t.outcome and t.outcome.state is TaskState.REJECTED]
    if not rejected:
        return set()
    places: dict[NodeId, list[Task]] = {}
    for task in tasks:
        places.setdefault(task.only_node or task.node, []).append(task)
    return {
        task.node
        for task in rejected
        if view.is_up(task.node) and may_start(service.spec.task, view.state.nodes[task.node])
        if tried_again_at(view, task, places[task.only_node or task.node]) is not None
    }


def _awaits_tasks(service: Service, tasks: Sequence[Task]) -> bool:
    """Whether the leader has yet to make its tasks. Scripts would take "0/0" for "all run"."""
    if not service.spec.is_job:
        return not tasks
    is_due = not (waits_for_schedule(service) or service.completed_earlier)
    return is_due and all(task.spec_version != service.spec_version for task in tasks)
