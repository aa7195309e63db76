"""Draining: a task is told to stop once no load balancer of any node sends to it any more.

Pure. The leader takes a task that is to stop out of all load balancers first. Each agent
says how far its own have followed what it was told, so the task's node hears of the stop as soon as
all have, and no connection meets a program that has ended. A busy node is waited for. One that
hangs is waited for once, and then not again until it has caught up. So is one whose daemon
restarts: its kernel goes on balancing as it was last told.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Mapping
from functools import cache, partial

from swarmlet.manager.levels import is_outdated
from swarmlet.manager.view import View
from swarmlet.model import NodeId, Task, TaskId
from swarmlet.model.routes import is_routed
from swarmlet.util.records import dataclass

#: Seconds that a task runs on at most, for load balancers that do not say that they have followed.
HELD_SECONDS_MAX = 15.0
#: The deadline of a task that was told to stop without being drained: that is not taken back.
_LET_GO = -math.inf


@dataclass(slots=True)
class Position:
    """How far one agent has followed the state, in indexes of the log."""

    told: int = 0  # it was told all that concerns it up to here
    changed: int = 0  # the last index that brought it news
    applied: int = 0  # what its load balancers follow; 0: not reported, or a release before 1.0.0
    overdue: int = 0  # the last index that it did not follow in time

    def has_passed(self, index: int) -> bool:
        """Whether its load balancers are as the state was at *index*, or later."""
        return self.told >= index and (self.changed < index or self.applied >= index)


class Draining:
    """Which tasks are to stop; True: no load balancer sends to them, False: some still may.

    A task that is not named is told to stop at once, and waits by itself.
    """

    def __init__(self) -> None:
        self.leaving: Mapping[TaskId, bool] = {}
        self._deadlines: dict[TaskId, float] = {}
        self._unheard: dict[NodeId, Position] = {}

    def positions(self, view: View, sessions: Mapping[NodeId, Position]) -> list[Position]:
        """Those of the *sessions*, and one far behind for each live node that is yet to report."""
        before, self._unheard = self._unheard, {}
        for id_, node in view.state.nodes.items():
            own = sessions.get(id_)
            will_report = own is None or (not own.applied and not is_outdated(node))
            if will_report and view.is_up(id_):
                self._unheard[id_] = before.get(id_) or Position(applied=1)
        return list({**sessions, **self._unheard}.values())

    @property
    def is_waiting(self) -> bool:
        return not all(self.leaving.values())

    @property
    def deadline(self) -> float:
        """When to look again at the latest."""
        held = (self._deadlines[id_] for id_, is_free in self.leaving.items() if not is_free)
        return min(held, default=math.inf)

    def step(
        self, view: View, stopping: Iterable[Task], agents: Collection[Position], now: float
    ) -> None:
        """Look at the tasks that are *stopping* (nodetasks.py), and at how far the *agents* are."""
        tasks = [task for task in stopping if _is_drained(view, task)]
        verdict = cache(partial(_verdict, agents))  # many tasks are stopped by one change
        known, self._deadlines = self._deadlines, {}
        all_report = all(agent.applied for agent in agents)
        leaving = {}
        for task in tasks:
            deadline = known.get(task.id, now + HELD_SECONDS_MAX)
            if self.leaving.get(task.id):
                leaving[task.id] = True
            elif all_report and deadline != _LET_GO:
                is_free = verdict(task.version, is_overdue=now >= deadline)
                if is_free is not None:
                    leaving[task.id] = is_free
            self._deadlines[task.id] = deadline if task.id in leaving else _LET_GO
        self.leaving = leaving


def _verdict(agents: Collection[Position], index: int, *, is_overdue: bool) -> bool | None:
    """Whether all *agents* have followed *index*; None if those that have not are not waited for.

    If it *is_overdue*, that is noted on them.
    """
    verdict: bool | None = True
    for agent in agents:
        if not agent.has_passed(index):
            if is_overdue:
                agent.overdue = max(agent.overdue, index)
            elif agent.has_passed(agent.overdue):
                return False
            verdict = None
    return verdict


def _is_drained(view: View, task: Task) -> bool:
    """Whether load balancers sent to *task* until now."""
    service = view.state.services.get(task.service)
    if service is None or not (task.endpoints or is_routed(service.spec.labels)):
        return False  # no client is to reach it
    seen = view.observations.get(task.id)
    return seen is not None and seen.ready
