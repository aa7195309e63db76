"""Encrypted networks are for nodes that can encrypt: the others are told of none.

Pure. A node of a release that knows no such networks would send their packets in plain text.
"""

from __future__ import annotations

from collections.abc import Mapping

from swarmlet.manager.errors import Conflicting
from swarmlet.model import Connection, Network, Node, NodeId, NodeState
from swarmlet.state import ClusterState

WHAT_TO_DO = (
    "its kernel has no WireGuard: `apt-get install wireguard-go` there, or boot a kernel that has "
    "it, as Debian's. It is noticed within seconds"
)

#: Seconds after its admission in which a node looks for a WireGuard and makes its keys.
NEW = 10.0


def can_encrypt(node: Node | None) -> bool:
    return node is not None and bool(node.facts.tunnel_keys)


def can_join(node: Node, network: Network) -> bool:
    return not network.spec.encrypted or can_encrypt(node)


def may_yet_encrypt(state: ClusterState, now: float) -> bool:
    """Whether a node that was new at *now* has not told yet that it can: the first may be asked for
    in the same breath as it joins."""
    return any(
        node.state is NodeState.READY and not can_encrypt(node) and now - node.created_at < NEW
        for node in state.nodes.values()
    )


def refuse_plain_nodes(state: ClusterState, connections: Mapping[NodeId, Connection]) -> None:
    """Raise Conflicting while a node that is up cannot encrypt.

    One without a session counts as down: it may have ended before it could tell of its keys.
    """
    for node in state.nodes.values():
        is_there = connections.get(node.id, Connection.READY) is Connection.READY
        if node.state is NodeState.READY and is_there and not can_encrypt(node):
            name = node.spec.name or node.facts.hostname
            raise Conflicting(f"node {name} cannot take part in an encrypted network: {WHAT_TO_DO}")
