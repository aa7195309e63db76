"""What the containers of a task reserve together, counted as Kubernetes does. Pure."""

from __future__ import annotations

from typing import TYPE_CHECKING, Literal

if TYPE_CHECKING:
    from swarmlet.model.specs import TaskTemplate


def peak(task: TaskTemplate, resource: Literal["nano_cpus", "memory_bytes"]) -> int:
    """The most at one time. One that ends first runs only beside the side cars before it."""
    lasting: int = getattr(task.reservations, resource)
    most = side_cars = 0
    for one in task.companions:
        amount: int = getattr(one.reservations, resource)
        if one.is_awaited:
            most = max(most, side_cars + amount)
        elif one.init:
            side_cars += amount
        else:
            lasting += amount
    return max(most, side_cars + lasting)
