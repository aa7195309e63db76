"""The cluster's level: the version of the stored records (SCHEMA) that every manager knows.

Pure. Each release has one level, and managers are upgraded one by one. An older manager preserves
fields that it does not know (cluster/state.py), but it cannot skip an unknown table. So the leader
raises the level only when the last manager has been upgraded, and never lowers it. Until then,
whatever needs the new level is refused; and a node below the level cannot become a manager.

A node that can still be rolled back reports the level of the version that it would go back to
(upgrade/layout.py). So the level does not rise before a rolling upgrade is finalized.

A node below OLDEST keeps its running tasks, gets no new ones, and is named in `node ls`.
"""

from __future__ import annotations

import dataclasses

from swarmlet.cluster.state import SCHEMA, ClusterState, Draft
from swarmlet.manager.clustersteps import Step
from swarmlet.manager.errors import BadRequest
from swarmlet.manager.view import View
from swarmlet.model import (
    Node,
    Role,
    ServiceSpec,
    Table,
    UpgradePhase,
)
from swarmlet.model.objects import SINCE
from swarmlet.model.proxies import INGRESS, runs_on
from swarmlet.model.routes import LABEL, OPTIONS_OF_1_0, valid_routes

#: The levels of the releases. An older leader would not follow the rules that came with one, and
#: would drop its fields. A state of 0.1.0 (7) or 0.2.0 (24) is below them until a leader raises it.
RELEASE_1_0 = 25
RELEASE_1_1 = 26
#: That of the oldest release whose nodes work beside ours.
OLDEST = RELEASE_1_0


def next_step(view: View) -> Step:
    """Raise the level to what all managers know, those included that are away just now."""
    cluster = view.state.cluster
    known = [node.facts.schema for node in _managers(view.state)]
    level = min([SCHEMA, *known])
    if cluster is None or not known or level <= cluster.level:
        return Step()
    changed = dataclasses.replace(cluster, level=level, updated_at=view.now)
    return Step(changed, did=f"all managers know what this release keeps level={level}")


def is_outdated(node: Node) -> bool:
    """Whether the release of *node* is too old to be given new tasks."""
    return node.facts.schema < OLDEST


def has(state: ClusterState, level: int) -> bool:
    """Whether all managers know what came with *level*."""
    return state.cluster is None or level <= state.cluster.level


def require(state: ClusterState, level: int, what: str) -> None:
    """Refuse *what*, which came with *level*, while a manager is older. Raises BadRequest."""
    if has(state, level):
        return
    older = sorted(_name(node) for node in _managers(state) if node.facts.schema < level)
    whom = f"upgrade {', '.join(older)} first" if older else "try again in a moment"
    if any(one.phase is UpgradePhase.UPGRADED for one in state.rows(Table.UPGRADE).values()):
        whom = "run `swarmlet upgrade --finalize` first"
    raise BadRequest(f"{what} can be used once every manager knows them: {whom}")


def check_service(state: ClusterState, spec: ServiceSpec) -> None:
    """Refuse a service that an older manager could not run. Raises BadRequest."""
    words = (word for route in valid_routes(spec.labels.get(LABEL, "")) for word in route.words)
    if new := next((one for one in words if one.partition("=")[0] not in OPTIONS_OF_1_0), ""):
        option = "".join(new.partition("=")[:2])
        require(state, RELEASE_1_1, f"routes with {option}")
        ingress = state.find(Table.PROXY, INGRESS)
        for node in state.nodes.values():  # an older ingress would drop all routes of the service
            if runs_on(ingress, node) and node.facts.schema < RELEASE_1_1:
                raise BadRequest(f"the ingress on {_name(node)} does not know {option}; upgrade it")


def check_tables(state: ClusterState, draft: Draft) -> None:
    """Refuse a change of a table that an older manager does not know. Raises BadRequest."""
    for table in draft.tables:
        require(state, SINCE.get(table, 1), f"{table.value}s".replace("_", " "))


def refuse_as_manager(state: ClusterState, node: Node) -> None:
    """Refuse to have *node* as a manager if its release is too old. Raises BadRequest."""
    if state.cluster is not None and node.facts.schema < state.cluster.level:
        raise BadRequest(
            f"node {_name(node)} has an older release of swarmlet, which does not know all that "
            "the managers keep: install what they have first; a worker may be older"
        )


def _managers(state: ClusterState) -> list[Node]:
    return [node for node in state.nodes.values() if node.present_role is Role.MANAGER]


def _name(node: Node) -> str:
    return node.spec.name or node.facts.hostname
