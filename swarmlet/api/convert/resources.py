"""`TaskTemplate.Resources` of a service: what its tasks may use, and what they reserve. Pure."""

from __future__ import annotations

import dataclasses
from typing import Any

from swarmlet.api.convert.devices import read_generic, write_generic
from swarmlet.api.convert.limits import read_swappiness, read_task_limit, write_task_limit
from swarmlet.fields.reader import Fields
from swarmlet.model import Resources, ServiceSpec, TaskTemplate


def read_resources(fields: Fields | None) -> tuple[Resources, Resources, tuple[str, ...]]:
    """Limits and reservations, and the devices among the latter."""
    if fields is None:
        return Resources(), Resources(), ()
    limits, reservations = fields.child("Limits"), fields.child("Reservations")
    is_said = fields.has("SwapBytes")
    swap = fields.integer("SwapBytes", least=-1)
    limit = read_task_limit(limits)
    # Cgroup v2 has no swappiness, but no swap at all is what 0 asks for.
    is_said |= read_swappiness(fields) == 0 and limit.memory_bytes > 0
    return (
        dataclasses.replace(limit, swap_bytes=swap if is_said else None),
        read_task_limit(reservations),
        read_generic(reservations),
    )


def with_swap_of(current: ServiceSpec, spec: ServiceSpec) -> ServiceSpec:
    """Return *spec* with the limit of swap of *current*, if it has none and can have one."""
    limits = spec.task.limits
    if limits.swap_bytes is not None or not limits.memory_bytes:
        return spec
    limits = dataclasses.replace(limits, swap_bytes=current.task.limits.swap_bytes)
    return dataclasses.replace(spec, task=dataclasses.replace(spec.task, limits=limits))


def discarded_of_service(body: Any) -> list[str]:
    """Warn of what the service that *body* writes is made without."""
    template = Fields(body).child("TaskTemplate")
    resources = template.child("Resources") if template else None
    if resources is None or (swappiness := read_swappiness(resources)) is None:
        return []
    if swappiness:
        return ["MemorySwappiness discarded: limit with --memory-swap"]
    if not read_task_limit(resources.child("Limits")).memory_bytes:
        return ["MemorySwappiness: 0 has no effect without a limit; add --limit-memory"]
    return []


def write_resources(task: TaskTemplate) -> dict[str, Any]:
    resources: dict[str, Any] = {
        "Limits": write_task_limit(task.limits),
        "Reservations": write_task_limit(task.reservations) | write_generic(task.container.devices),
    }
    if task.limits.swap_bytes is not None:
        resources["SwapBytes"] = task.limits.swap_bytes
    return resources
