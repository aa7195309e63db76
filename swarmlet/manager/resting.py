"""The places that plainly need nothing, found at little cost. Pure.

That is so of almost all places at almost every look, and the orchestrator passes them over. It
would decide the same without this file.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from typing import TypeAlias, cast

from swarmlet.cluster.state import ClusterState
from swarmlet.manager.crews import Crew
from swarmlet.manager.placement import first_unmet
from swarmlet.manager.updater import SETTLED
from swarmlet.manager.view import PlaceKey
from swarmlet.model import (
    Availability,
    Global,
    GlobalJob,
    NodeId,
    NodeState,
    Placement,
    Replicated,
    Service,
    Task,
)

#: Whether tasks are tied to their nodes, and where those have to be; None: that is not plain.
_Terms: TypeAlias = tuple[bool, tuple[Placement, ...]] | None


class Resting:
    """Of one look. A node is judged once for all tasks that ask the same of it."""

    def __init__(self, state: ClusterState) -> None:
        self._state = state
        #: The nodes that were found to keep their tasks.
        self._keeping: defaultdict[_Terms, set[NodeId]] = defaultdict(set)

    def places(self, service: Service, crew: Crew) -> set[PlaceKey]:
        """The slots, or else the nodes, that have one wanted task, which stays where it is."""
        rests = set[PlaceKey]().union(*crew.sole.values())
        for version, nodes in crew.sole_on.items():
            terms = self._terms(service, next(iter(crew.sole[version].values())))
            rests.difference_update(*(nodes[id_] for id_ in self._losing(nodes, terms)))
            if _is_tied(service):  # a task that waits for the scheduler has its node already
                rests -= self._losing(cast(set[NodeId], nodes.get(NodeId(""), ())), terms)
        return rests

    def is_settled(self, service: Service, crew: Crew) -> bool:
        """Whether the whole service needs nothing: each change has all others looked at, too."""
        mode, update, version = service.spec.mode, service.update, service.spec_version
        if not isinstance(mode, Replicated) or service.spec.schedule or crew.held:
            return False
        if update is not None and update.phase not in SETTLED:
            return False
        if not mode.replicas == len(crew.places) == len(crew.sole.get(version, ())):
            return False
        terms = False, (service.spec.task.placement,)
        return not self._losing(crew.sole_on.get(version, ()), terms)

    def _losing(self, nodes: Iterable[NodeId], terms: _Terms) -> set[NodeId]:
        """Those of *nodes* that may not keep their tasks."""
        keeping = self._keeping[terms]
        if unknown := set(nodes) - keeping:
            keeping.update([id_ for id_ in unknown if self._keeps(id_, terms)])
        return unknown - keeping

    def _terms(self, service: Service, task: Task) -> _Terms:
        is_tied, present = _is_tied(service), service.spec.task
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


def _is_tied(service: Service) -> bool:
    return isinstance(service.spec.mode, Global | GlobalJob)
