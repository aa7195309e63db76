"""The places that plainly need nothing, found at little cost. Pure.

That is so of almost all places at almost every look, and the orchestrator passes them over. It
would decide the same without this file.
"""

from __future__ import annotations

from collections import defaultdict
from typing import TypeAlias

from swarmlet.manager.decisions import TASKS_A_STEP, Steps, paced
from swarmlet.manager.placement import first_unmet
from swarmlet.manager.updater import SETTLED
from swarmlet.manager.view import PlaceKey, place_key
from swarmlet.model import (
    Availability,
    Desired,
    Global,
    GlobalJob,
    NodeId,
    NodeState,
    Placement,
    Replicated,
    Service,
    Task,
)
from swarmlet.state import ClusterState

#: Whether tasks are tied to their nodes, and where those have to be; None: that is not plain.
_Terms: TypeAlias = tuple[bool, tuple[Placement, ...]] | None


class Resting:
    """Of one look. A node is judged once for all tasks that ask the same of it."""

    def __init__(self, state: ClusterState) -> None:
        self._state = state
        self._verdicts: defaultdict[_Terms, dict[NodeId, bool]] = defaultdict(dict)

    def places(self, service: Service, tasks: list[Task]) -> Steps[set[PlaceKey]]:
        """The slots, or else the nodes, that have one wanted task, which stays where it is."""
        rests: dict[PlaceKey, bool] = {}
        versions: dict[int, tuple[_Terms, dict[NodeId, bool]]] = {}
        running = Desired.RUNNING
        for task, pause in paced([t for t in tasks if t.outcome is None and t.desired <= running]):
            yield from pause
            if task.spec_version not in versions:
                terms = self._terms(service, task)
                versions[task.spec_version] = terms, self._verdicts[terms]
            terms, keeps = versions[task.spec_version]
            place, node = place_key(task), task.node or task.only_node
            if node not in keeps:
                keeps[node] = self._keeps(node, terms)
            rests[place] = place not in rests and keeps[node]
        return {place for place, is_so in rests.items() if is_so}

    def is_settled(self, service: Service, tasks: list[Task]) -> bool:
        """Whether the whole service needs nothing: each change has all others looked at, too."""
        mode, update = service.spec.mode, service.update
        if len(tasks) >= TASKS_A_STEP or not isinstance(mode, Replicated) or service.spec.schedule:
            return False
        if update is not None and update.phase not in SETTLED:
            return False
        terms = False, (service.spec.task.placement,)
        slots, filled, keeps, running = set(), [], self._verdicts[terms], Desired.RUNNING
        for task in tasks:
            slots.add(task.slot)
            if task.outcome is None and task.desired <= running:
                if task.node not in keeps:
                    keeps[task.node] = self._keeps(task.node, terms)
                is_current = task.spec_version == service.spec_version
                if not (is_current and task.desired is running and keeps[task.node]):
                    return False
                filled.append(task.slot)
        return mode.replicas == len(slots) == len(filled) == len(set(filled))

    def _terms(self, service: Service, task: Task) -> _Terms:
        is_tied, present = isinstance(service.spec.mode, Global | GlobalJob), service.spec.task
        if task.spec_version == service.spec_version:
            return is_tied, (present.placement,)
        own = self._state.template_of(task) or present
        if not is_tied:
            return False, (own.placement,)
        if service.update is None or service.update.phase in SETTLED:
            return None  # its node may have missed the update
        return True, (own.placement, present.placement)

    def _keeps(self, id_: NodeId, terms: _Terms) -> bool:
        if not id_:
            return True  # the task waits for the scheduler
        node = self._state.nodes.get(id_)
        if node is None or terms is None or node.spec.availability is Availability.DRAIN:
            return False
        is_tied, placements = terms
        for placement in placements:
            if first_unmet(placement, node):
                return False
        return is_tied or node.state is NodeState.READY  # no other takes a tied one's place
