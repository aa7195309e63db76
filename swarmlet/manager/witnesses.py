"""The rules for a witness: a manager that votes, runs no tasks and holds no data.

Pure. A witness is drained from its first record on and can never be made active, so every rule
for drained nodes holds for it. It stays a witness when it is demoted, because demoting and
promoting a manager is how its log is repaired. membership.py keeps it from staying the leader.
"""

from __future__ import annotations

import dataclasses

from swarmlet.cluster.state import ClusterState
from swarmlet.manager import levels
from swarmlet.manager.errors import BadRequest
from swarmlet.model import Availability, Node, NodeSpec, Role


def admit(state: ClusterState, node: Node) -> Node:
    """Return the joining *node* as a witness. Raises BadRequest."""
    if node.spec.role is not Role.MANAGER:
        raise BadRequest("a witness needs a manager token: `swarmlet token manager` shows it")
    levels.require(state, levels.SAFE_DEFAULTS, "witnesses")
    drained = dataclasses.replace(node.spec, availability=Availability.DRAIN)
    return dataclasses.replace(node, spec=drained, witness=True)


def check_update(node: Node, spec: NodeSpec) -> None:
    """Refuse a *spec* that would let a witness run tasks. Raises BadRequest."""
    if node.witness and spec.availability is not Availability.DRAIN:
        name = node.spec.name or node.facts.hostname
        raise BadRequest(
            f"node {name} is a witness and runs no tasks, so its availability stays drain. To run "
            "tasks there, demote it, run `swarmlet leave` on it, and join again without --witness"
        )
