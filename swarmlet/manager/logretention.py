"""Decides which ended tasks a node still keeps, so that their logs can be read. Pure."""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator

from swarmlet.cluster.state import ClusterState
from swarmlet.model import Desired, Replicated, Task, TaskState

#: Tasks of a job that have ended and whose containers a node keeps.
JOB_TASKS_KEPT = 10
#: The same for each slot of another service: those that have failed or completed, and those that
#: were stopped. After a rollback these two are the version that was bad and the one before it.
FAILED_KEPT, STOPPED_KEPT = 1, 2


def kept_for_their_logs(state: ClusterState, tasks: Iterable[Task]) -> Iterator[Task]:
    """Of *tasks* that have ended, those whose containers stay on their nodes for what they wrote.

    Failures are counted apart, so that neither updates nor a crash loop push out the others.
    """
    groups: dict[tuple[int, Hashable], list[Task]] = {}
    for task in tasks:
        if task.outcome is None or not task.node:
            continue
        service = state.services.get(task.service)
        if service is None or (task.desired >= Desired.REMOVE and not explains_stop(state, task)):
            continue
        key: tuple[int, Hashable]
        if service.spec.is_job:
            key = JOB_TASKS_KEPT, (service.id, task.node)
        else:
            stopped = was_stopped(task)
            most = STOPPED_KEPT if stopped else FAILED_KEPT
            key = most, (service.id, task.node, task.place, stopped)
        groups.setdefault(key, []).append(task)
    for (most, _), group in groups.items():
        yield from sorted(group, key=_age)[-most:]


def explains_stop(state: ClusterState, task: Task) -> bool:
    """Whether *task* has failed, and its service has no replicas now.

    People scale a crashing service to 0 first, and then look for the reason.
    """
    service = state.services.get(task.service)
    is_stopped = service is not None and service.spec.mode == Replicated(0)
    return is_stopped and task.outcome is not None and bool(task.outcome.error)


def was_stopped(task: Task) -> bool:
    """Whether it has ended, and neither failed nor completed."""
    outcome = task.outcome
    return outcome is not None and not outcome.error and outcome.state is not TaskState.COMPLETE


def _age(task: Task) -> tuple[float, str]:
    return task.updated_at, task.id
