"""The tasks of a view, sorted for the roles that decide. Pure.

A leader has one, which goes from view to view by the tasks that differ. So a role may look at
everything each time, and yet one change costs it no look at each of thousands of tasks. A census
that has followed says the same as a new one: nothing depends on having seen an event.

The roles take turns, so it is changed in place. The dispatcher's sessions go on reading earlier
views, and have rosters instead (roster.py).
"""

from __future__ import annotations

from collections.abc import Mapping

from swarmlet.cluster.state import ClusterState
from swarmlet.manager.crews import Crew, Tasks, drop
from swarmlet.manager.decisions import Attempt, Steps, paced, straight
from swarmlet.manager.fitting import Load
from swarmlet.manager.holdings import Holdings
from swarmlet.manager.loads import Loads
from swarmlet.manager.view import PlaceKey, View, is_wanted, place_key
from swarmlet.model import Desired, NodeId, Observation, ServiceId, Task, TaskId
from swarmlet.util.mapdiff import differing


def census_of(view: View, census: Census | None = None) -> Steps[Census]:
    """Bring *census* to *view*, or make one."""
    census = census or Census()
    yield from census.follow(view)
    return census


class Census:
    """No group in it is empty."""

    def __init__(self) -> None:
        self._clear()

    def _clear(self) -> None:
        self._tasks: Mapping[TaskId, Task] = {}
        self._observations: Mapping[TaskId, Observation] = {}
        self._is_whole = True
        self._holdings = Holdings()
        self._loads = Loads()
        self.crews: dict[ServiceId, Crew] = {}
        #: The tasks that are on each node, and have no outcome.
        self.on_node: dict[NodeId, Tasks] = {}
        #: The tasks that are to stop and have no outcome, by node; "" has those that never had one.
        self.stopping: dict[NodeId, Tasks] = {}
        #: The wanted tasks without a node.
        self.waiting: Tasks = {}
        #: The tasks that have ended, and are to be forgotten.
        self.removed: Tasks = {}

    def follow(self, view: View) -> Steps[None]:
        if not self._is_whole:  # it failed half way, or was cancelled
            self._clear()
        self._is_whole = False
        were, tasks, seen = self._tasks, view.state.tasks, view.observations
        changed = differing(were, tasks)
        # By place: one with a long history is gone through once, however many of its tasks differ.
        places: dict[tuple[ServiceId, PlaceKey], dict[TaskId, Task | None]] = {}
        for id_, pause in paced(changed):
            yield from pause
            if (was := were.get(id_)) is not None:
                places.setdefault((was.service, place_key(was)), {})[id_] = None
                self.crews[was.service].see(id_, None, None)
                self._leave(was)
            if (task := tasks.get(id_)) is not None:
                places.setdefault((task.service, place_key(task)), {})[id_] = task
                self._enter(task)
                self.crews[task.service].see(id_, task, seen.get(id_))
        for ((service, place), changes), pause in paced(places.items()):
            yield from pause
            self.crews[service].change(place, changes.items())
        for service in {service for service, _ in places}:
            if not self.crews[service].places:
                del self.crews[service]
        for id_, pause in paced(differing(self._observations, seen)):
            yield from pause
            if (task := tasks.get(id_)) is not None:
                self.crews[task.service].see(id_, task, seen.get(id_))
        self._tasks, self._observations, self._is_whole = tasks, seen, True

    def crew_of(self, service: ServiceId) -> Crew:
        return self.crews.get(service) or _NOBODY

    def loads(self, view: View, attempt: Attempt = straight) -> Steps[dict[NodeId, Load]]:
        """What each node has, in the order of their ids. *view* is the one that was followed."""
        return self._loads.follow(view, self.on_node, attempt)

    def holdings_in(self, state: ClusterState) -> Holdings | None:
        """The addresses of the tasks, if it is *state* that they were counted in."""
        return self._holdings if self._is_whole and self._tasks is state.tasks else None

    def _enter(self, task: Task) -> None:
        if task.service not in self.crews:
            self.crews[task.service] = Crew()
        self._holdings.count(task, 1)
        if task.outcome is not None:
            if task.desired >= Desired.REMOVE:
                self.removed[task.id] = task
            return
        if task.node:
            self.on_node.setdefault(task.node, {})[task.id] = task
            self._loads.doubt(task.node)
        if not is_wanted(task):
            self.stopping.setdefault(task.node, {})[task.id] = task
        elif not task.node:
            self.waiting[task.id] = task

    def _leave(self, task: Task) -> None:
        self._holdings.count(task, -1)
        if task.outcome is not None:
            self.removed.pop(task.id, None)
            return
        if task.node:
            drop(self.on_node, task.node, task.id)
            self._loads.doubt(task.node)
        if not is_wanted(task):
            drop(self.stopping, task.node, task.id)
        elif not task.node:
            del self.waiting[task.id]


_NOBODY = Crew()
