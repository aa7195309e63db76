"""The rules for a witness: a manager that votes, runs no tasks and holds no data.

Pure. A witness is drained from its first record on and for as long as it is one, so every rule
for drained nodes holds for it. It stays a witness when it is demoted, because demoting and
promoting a manager is how its log is repaired. membership.py keeps it from staying the leader.
"""

from __future__ import annotations

import dataclasses

from swarmlet.manager.errors import BadRequest
from swarmlet.model import Availability, Node, NodeSpec, Role


def admit(node: Node) -> Node:
    """Return the joining *node* as a witness. Raises BadRequest."""
    if node.spec.role is not Role.MANAGER:
        raise BadRequest("a witness needs a manager token: `swarmlet token manager` shows it")
    drained = dataclasses.replace(node.spec, availability=Availability.DRAIN)
    return dataclasses.replace(node, spec=drained, witness=True)


def updated(node: Node, spec: NodeSpec, witness: bool | None) -> Node:
    """Return *node* with *spec*. Only an explicit *witness* changes whether it is one.

    Raises BadRequest.
    """
    name = node.spec.name or node.facts.hostname
    witness = node.witness if witness is None else witness
    if witness and not node.witness and spec.role is not Role.MANAGER:
        raise BadRequest(f"only a manager can be a witness: add --role manager for node {name}")
    if witness and spec.availability is not Availability.DRAIN:
        raise BadRequest(
            f"node {name} is a witness and runs no tasks, so its availability stays drain. To run "
            f"tasks there: `swarmlet node update --witness false --availability active {name}`"
        )
    return dataclasses.replace(node, spec=spec, witness=witness)
