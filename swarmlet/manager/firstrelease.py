"""Functions of the first release, for programs that call them. The daemon does not."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from swarmlet.manager.census import census_of
from swarmlet.manager.clock import LOSS
from swarmlet.manager.decisions import Decisions, at_once
from swarmlet.manager.placement import Constraint, is_met, parse_choice
from swarmlet.manager.scheduler import Room
from swarmlet.manager.updater import advance_in_steps
from swarmlet.manager.view import View
from swarmlet.model import Node, Service, Table, Task, TaskTemplate
from swarmlet.state import ClusterState


def advance(view: View, service: Service, tasks: list[Task]) -> Decisions:
    """Return the next steps of *service*'s update; none when there is none."""
    given = ClusterState(tables={Table.TASK: {task.id: task for task in tasks}})
    crew = at_once(census_of(replace(view, state=given))).crew_of(service.id)
    return at_once(advance_in_steps(view, service, crew, Room(view, at_once(census_of(view)))))


def parse(text: str) -> Constraint:
    """Raises ValueError: *text* is a choice of several."""
    (only,) = parse_choice(text)
    return only


def unmet_constraint(template: TaskTemplate, node: Node) -> Constraint | None:
    """The first constraint of *template* that *node* does not meet."""
    for choice in map(parse_choice, template.placement.constraints):
        if not any(is_met(one, node) for one in choice):
            return choice[0]
    return None


class ForwardClock:
    """Begins at *floor* or later, and goes on from there at the pace of *steady*."""

    def __init__(
        self, wall: Callable[[], float], steady: Callable[[], float], *, floor: float
    ) -> None:
        self._wall = wall
        self._steady = steady
        self._last, self._looked_at = floor, steady()

    def now(self) -> float:
        steady = self._steady()
        passed = (steady - self._looked_at) * (1 - LOSS)
        self._last, self._looked_at = max(self._wall(), self._last + passed), steady
        return self._last
