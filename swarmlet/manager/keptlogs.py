"""Which tasks a node is still told of after their end. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from swarmlet.model import Desired, NodeId, ServiceId, Task, TaskState
from swarmlet.state import ClusterState

#: Tasks of a job that have ended and whose containers a node keeps.
JOB_TASKS_KEPT = 10


def kept_for_their_logs(state: ClusterState, tasks: Iterable[Task]) -> Iterator[Task]:
    """Of *tasks* that have ended, those whose containers stay on their nodes for what they wrote.

    That is often what a job was run for: its last ones stay. Of any other service the last one of
    each place does, if it failed; what was stopped while it ran well goes at once.
    """
    ended: dict[tuple[ServiceId, NodeId], list[Task]] = {}
    failed: dict[tuple[ServiceId, tuple[int, NodeId], NodeId], Task] = {}
    for task in tasks:
        if task.outcome is None or not task.node:
            continue
        service = state.services.get(task.service)
        if service is None or task.desired >= Desired.REMOVE:
            continue
        if not service.spec.is_job:
            if task.outcome.error or task.outcome.state is TaskState.COMPLETE:
                place = service.id, task.place, task.node
                failed[place] = max(failed.get(place, task), task, key=_age)
        else:
            ended.setdefault((service.id, task.node), []).append(task)
    yield from failed.values()
    for of_job in ended.values():
        yield from sorted(of_job, key=_age)[-JOB_TASKS_KEPT:]


def _age(task: Task) -> tuple[float, str]:
    return task.updated_at, task.id
