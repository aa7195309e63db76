"""Which networks are encrypted, which nodes can be on them, and when a node may change its key.

Pure. A node that cannot encrypt is told of no such network, so nothing falls back to clear text.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from swarmlet.cluster.state import ClusterState, Draft
from swarmlet.manager import levels
from swarmlet.manager.clustersteps import Step, knows
from swarmlet.manager.errors import Conflicting
from swarmlet.manager.view import View
from swarmlet.model import Connection, Network, NetworkSpec, Node, NodeId, NodeState
from swarmlet.model.nodefacts import tunnel_keys_digest

WHAT_TO_DO = (
    "its kernel has no WireGuard: `apt-get install wireguard-go` there, or boot a kernel that has "
    "it, as Debian's. It is noticed within seconds"
)

OR_CLEAR_TEXT = "To do without encryption: `swarmlet update --encrypt-networks=false`"

#: Seconds after its admission in which a node looks for a WireGuard and makes its keys.
NEW = 10.0


def can_encrypt(node: Node | None) -> bool:
    return node is not None and bool(node.facts.tunnel_keys)


def can_join(node: Node, network: Network) -> bool:
    return not network.encrypted or can_encrypt(node)


def is_by_default(state: ClusterState, spec: NetworkSpec) -> bool:
    """Whether the swarm's setting encrypts a network of that *spec*."""
    is_on = state.cluster is not None and state.cluster.spec.encrypt_networks
    return is_on and _follows_default(spec)


def _follows_default(spec: NetworkSpec) -> bool:
    return not spec.is_lan and "encrypted" not in spec.options


def change_default(
    state: ClusterState, draft: Draft, connections: Mapping[NodeId, Connection], *, encrypts: bool
) -> None:
    """Have the existing networks follow the swarm's new setting. Raises Conflicting."""
    if encrypts:
        refuse_plain_nodes(state, connections)  # their running tasks would be cut off
    for network in state.networks.values():
        if _follows_default(network.spec):
            draft.put(replace(network, encrypted_by_default=encrypts))


def is_first_key_awaited(state: ClusterState, now: float) -> bool:
    """Whether no node has told that it can encrypt, but one that was new at *now* still may."""
    return not any(map(can_encrypt, state.nodes.values())) and may_yet_encrypt(state, now)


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
    for node in _present(state, connections):
        if not can_encrypt(node):
            raise Conflicting(_cannot(node))


def refuse_without_wireguard(state: ClusterState, connections: Mapping[NodeId, Connection]) -> None:
    """Raise Conflicting if no node can encrypt.

    That is the rule for a network that is encrypted by default: one node without WireGuard must not
    stop every deployment, since tasks go to the others.
    """
    if not any(map(can_encrypt, state.nodes.values())):
        for node in _present(state, connections):
            raise Conflicting(f"{_cannot(node)}. {OR_CLEAR_TEXT}")


def _present(state: ClusterState, connections: Mapping[NodeId, Connection]) -> list[Node]:
    return [
        node
        for node in state.nodes.values()
        if node.state is NodeState.READY
        and connections.get(node.id, Connection.READY) is Connection.READY
    ]


def _cannot(node: Node) -> str:
    name = node.spec.name or node.facts.hostname
    return f"node {name} cannot take part in an encrypted network: {WHAT_TO_DO}"


def next_step(view: View) -> Step:
    """Tell the nodes that are changing their WireGuard keys when all nodes know those keys.

    Only then do they take their next step (network/tunnelkeys.py). There is no time limit, and
    nodes that are down count: one that reaches no manager still sends to the keys that it knows.
    """
    state, cluster = view.state, view.state.cluster
    if cluster is None or not levels.has(state, levels.RELEASE_1_0):
        return Step()
    digest = tunnel_keys_digest(node.facts.tunnel_keys for node in state.nodes.values())
    if digest in (b"", cluster.tunnel_keys_known):
        return Step()
    if digest != cluster.tunnel_keys_sent:
        # A node that acknowledges this version of the record has these keys, too.
        return Step(replace(cluster, tunnel_keys_sent=digest), did="tunnel keys sent")
    if all(knows(view, node, cluster) for node in state.nodes):
        return Step(replace(cluster, tunnel_keys_known=digest), did="tunnel keys known to all")
    return Step()
