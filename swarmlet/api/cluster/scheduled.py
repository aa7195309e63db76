"""A job that waits for its schedule. Docker has no such state. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from swarmlet.docker.times import timestamp
from swarmlet.model import Service, Task, UpdatePhase


def waits_for_schedule(service: Service) -> bool:
    return service.spec.schedule is not None and service.run_version != service.spec_version


def began_no_run(service: Service) -> bool:
    """Whether it is a scheduled job whose latest update gave a client nothing to wait for."""
    is_run_older = service.spec_version_at < service.updated_at
    return waits_for_schedule(service) or (service.spec.schedule is not None and is_run_older)


def last_execution(service: Service, tasks: Iterable[Task]) -> str:
    """When its latest run began, by its own *tasks*.

    `due_at` misses a forced run, and moves with the schedule.
    """
    if not service.run_version:
        return timestamp(0.0)
    made = (task.created_at for task in tasks if task.spec_version == service.run_version)
    return timestamp(min(made, default=service.due_at))


def completed_update(service: Service) -> dict[str, Any]:
    """The UpdateStatus at which Docker's client stops waiting for tasks."""
    at = timestamp(service.updated_at)
    return {
        "State": str(UpdatePhase.COMPLETED),
        "Message": "the job waits for its schedule",
        "StartedAt": at,
        "CompletedAt": at,
    }
