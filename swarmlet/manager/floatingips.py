"""The rules for floating IPs. Pure.

The managers only keep the list. The nodes decide who holds each one (network/election.py).
"""

from __future__ import annotations

from swarmlet.cluster.session import FloatingView
from swarmlet.cluster.state import ClusterState
from swarmlet.manager.errors import Conflicting
from swarmlet.manager.hostconflicts import rebooting_node
from swarmlet.model import Availability, FloatingIp, NodeState, Table
from swarmlet.model.floatingips import FLOATING_IPS_MAX


def admit(state: ClusterState, asked: FloatingIp) -> FloatingIp:
    """Raises Conflicting."""
    rows = state.rows(Table.FLOATING_IP)
    if asked.id in rows:
        raise Conflicting(f"floating IP {asked.id} already exists")
    if len(rows) >= FLOATING_IPS_MAX:
        raise Conflicting(f"a swarm has at most {FLOATING_IPS_MAX} floating IPs; remove one first")
    # A node that is switched off would not answer a probe for its address.
    for node in state.nodes.values():
        if asked.id in (node.facts.address, node.facts.data_address):
            name = node.spec.name or node.facts.hostname
            raise Conflicting(f"{asked.id} is in use: it is the address of node {name}")
    return asked


def view_of(state: ClusterState) -> FloatingView | None:
    """What every node is told; None if the swarm has no floating IP."""
    if not (rows := state.rows(Table.FLOATING_IP)):
        return None
    nodes = state.nodes.values()
    drained = {n.id for n in nodes if n.witness or n.spec.availability is Availability.DRAIN}
    # A node that is to reboot gives its addresses up only if there is another one to take them.
    others = (n.id for n in nodes if n.state is NodeState.READY and n.id not in drained)
    if (rebooting := rebooting_node(state)) and any(one != rebooting for one in others):
        drained.add(rebooting)
    return FloatingView(addresses=tuple(sorted(rows)), drained=tuple(sorted(drained)))
