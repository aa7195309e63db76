"""The rules by which a joining node takes the place of one that is down (`join --replace`). Pure.

One change of the state removes the old node and stores the new one. If the new host loses power
before it has stored its identity, its record is a node that is down and has all that the old one
had, so the same command replaces that one. Other roles do the rest, as after any removal: they take
a manager's server out of Raft, and rebuild the copies of replicated volumes.
"""

from __future__ import annotations

from dataclasses import replace

from swarmlet.cluster.state import ClusterState
from swarmlet.manager import levels, witnesses
from swarmlet.manager.errors import BadRequest, Conflicting
from swarmlet.manager.hostconflicts import name_of
from swarmlet.model import Node, NodeState, Role


def check_replaceable(state: ClusterState, old: Node) -> None:
    """Raises BadRequest, Conflicting."""
    levels.require(state, levels.RELEASE_1_1, "replacements of nodes")
    name = name_of(old)
    if old.state is NodeState.READY:
        raise Conflicting(
            f"node {name} is up, so it cannot be replaced: switch it off, and wait until "
            "`swarmlet node ls` shows it as Down"
        )
    volumes = (one for one in state.volumes.values() if not one.removed)
    if last := sorted(one.name for one in volumes if one.in_sync == (old.id,)):
        raise Conflicting(
            f"node {name} has the only up-to-date copy of volume {', '.join(last)}: bring it back, "
            f"choose an older copy with `swarmlet volume promote {last[0]} NODE`, or remove the "
            "volume"
        )


def successor_of(old: Node, new: Node) -> Node:
    """Return the joining node *new* with the name, role and labels of *old*. Raises BadRequest."""
    if old.spec.role is Role.MANAGER and new.spec.role is not Role.MANAGER:
        raise BadRequest(
            f"node {name_of(old)} is a manager, so its replacement needs a manager token: "
            "`swarmlet token manager` shows it"
        )
    # Labels decide which services, and so which secrets, a node gets.
    if new.spec.role is not Role.MANAGER and not old.spec.labels.keys() <= new.spec.labels.keys():
        raise BadRequest(
            f"node {name_of(old)} has labels that this token does not give, so its replacement "
            "needs a manager token, and still becomes a worker: `swarmlet token manager` shows it"
        )
    if new.facts.schema < levels.RELEASE_1_1:  # an older release could not read its node.json
        raise BadRequest("this host can still be rolled back to a release without --replace")
    labels = {**old.spec.labels, **new.spec.labels}
    spec = replace(new.spec, role=old.spec.role, name=old.spec.name, labels=labels)
    new = replace(new, spec=spec, facts=replace(new.facts, hostname=old.facts.hostname))
    return witnesses.admit(new) if old.witness and spec.role is Role.MANAGER else new


def data_warnings(state: ClusterState, node: Node) -> tuple[str, ...]:
    """Name the data that only *node* has, or that the nodes which it has replaced had."""
    name = name_of(node)
    return tuple(
        f"only the old {name} has the data of {row.id} in "
        f"{', '.join((*row.volumes, *row.directories)) or 'its volumes'}; the replica waits until "
        f"`swarmlet service update --abandon-data {row.id}` starts it without that data"
        for _, row in sorted(state.bindings.items())
        if row.node == node.id
        or (row.node and row.node not in state.nodes and row.hostname == name)
    )
