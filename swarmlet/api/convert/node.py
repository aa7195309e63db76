"""Nodes: Docker's JSON to a NodeSpec, and the record of a Node as JSON.

Pure.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from swarmlet.api.convert.plugins import PLUGINS
from swarmlet.api.convert.swarm import write_tls_info
from swarmlet.api.raftstate import RaftPeer
from swarmlet.cluster.assignment import ADVICE_FOR_AHEAD
from swarmlet.docker.times import timestamp
from swarmlet.docker.units import human_age
from swarmlet.engine.host import advice_for
from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Fields
from swarmlet.manager.hostconflicts import disk_fault, is_ahead, lacks_address, shuts_down
from swarmlet.manager.levels import is_outdated
from swarmlet.manager.rootrotation import roots_of_node
from swarmlet.manager.view import View
from swarmlet.model import (
    MACHINES,
    Availability,
    Connection,
    Node,
    NodeId,
    NodeSpec,
    NodeState,
    Role,
)
from swarmlet.network.interfaces import advice_for_lost
from swarmlet.streams.addresses import format_address


def read_node_spec(body: Any) -> NodeSpec:
    """Raises SpecError with the path to the first invalid field."""
    fields = Fields(body)
    role = fields.text("Role")
    if role.lower() not in set(Role):
        raise SpecError("Role", f"{role!r} is not worker or manager")
    spec = NodeSpec(
        role=Role(role.lower()),
        name=fields.text("Name"),
        labels=fields.text_map("Labels"),
        availability=fields.choice("Availability", Availability, Availability.ACTIVE),
    )
    return spec


def write_node_spec(spec: NodeSpec) -> dict[str, Any]:
    named = {"Name": spec.name} if spec.name else {}
    return {
        **named,
        "Labels": dict(spec.labels),
        "Role": str(spec.role),
        "Availability": str(spec.availability),
    }


def write_node(
    node: Node, view: View, leader: NodeId, peers: Mapping[int, RaftPeer]
) -> dict[str, Any]:
    """*peers* are the managers' servers as *leader* sees them."""
    facts = node.facts
    cluster = view.state.cluster
    assert cluster is not None, "a node without a cluster"
    document: dict[str, Any] = {
        "ID": node.id,
        "Version": {"Index": node.version},
        "CreatedAt": timestamp(node.created_at),
        "UpdatedAt": timestamp(node.updated_at),
        "Spec": write_node_spec(node.spec),
        "Description": {
            "Hostname": facts.hostname,
            "Platform": {
                "Architecture": MACHINES.get(facts.architecture, facts.architecture),
                "OS": facts.os,
            },
            "Resources": {"NanoCPUs": facts.nano_cpus, "MemoryBytes": facts.memory_bytes},
            "Engine": {
                "EngineVersion": facts.engine_version,
                "Labels": dict(facts.engine_labels),
                "Plugins": [
                    {"Type": kind, "Name": name}
                    for kind, names in PLUGINS.items()
                    for name in names
                ],
            },
            "TLSInfo": write_tls_info(*roots_of_node(view, cluster, node)),
        },
        "Status": {"State": node_state(node, view), "Addr": facts.address},
    }
    if node.witness:
        document["Witness"] = True
    reason = ""
    if node.role is Role.MANAGER:
        document["ManagerStatus"], reason = write_manager(node, view, leader, peers)
    faults = list(node_faults(node, view))
    # Ours, for `node ls`.
    document["Status"] |= {name: word for name, word, _ in faults if word}
    if message := "; ".join(filter(None, (reason, *(text for _, _, text in faults)))):
        document["Status"]["Message"] = message
    return document


def node_faults(node: Node, view: View) -> Iterator[tuple[str, str, str]]:
    """Yield what is wrong with *node*: the part, its state in a word or two, and an explanation."""
    if failure := view.why_failed(node):
        if view.state.ingress and not node.ingress:
            refuses = "it refuses connections to the ports of the ingress network"
            yield "Ingress", "full", f"{refuses}: {failure}"
        else:
            yield "Error", "", failure
    if ahead := view.wrong_clocks.get(node.id, 0.0):
        clock = f"{human_age(abs(ahead)).lower()} {'ahead' if ahead > 0 else 'behind'}"
        yield "Clock", clock, f"its clock is {clock}: set it, or have a time server do so"
    if disk := disk_fault(view, node.id):
        yield "Disk", disk, f"its disk is {disk}: {advice_for(disk)}"
    if lacks_address(view, node.id):
        yield "Address", "lost", advice_for_lost(node.facts.address)
    if shuts_down(view, node.id):
        yield "Host", "shut down", "its host was told to reboot or to power off"
    if is_ahead(view, node.id):
        yield "Tasks", "unknown", ADVICE_FOR_AHEAD
    if is_outdated(node):
        advice = "it keeps its running tasks but gets no new ones: upgrade swarmlet there"
        yield "Release", "too old", advice


def node_state(node: Node, view: View) -> str:
    """Docker's four words: ready, down, disconnected, unknown."""
    connection = view.connections.get(node.id, Connection.UNKNOWN)
    has_joined = node.state_since > node.created_at  # its first session has been noted
    if node.state is NodeState.DOWN and connection is not Connection.READY and has_joined:
        return "down"
    return str(connection)


def node_name(node: Node | None, fallback: NodeId) -> str:
    if node is None:
        return fallback
    return node.facts.hostname or node.spec.name or node.id


def write_manager(
    node: Node, view: View, leader: NodeId, peers: Mapping[int, RaftPeer]
) -> tuple[dict[str, Any], str]:
    """Return Docker's ManagerStatus, and what is wrong with the manager, if anything is."""
    status: dict[str, Any] = {
        "Reachability": "reachable",
        "Addr": format_address((node.facts.address, node.facts.port)),
    }
    if node.id == leader:
        return {**status, "Leader": True}, ""
    not_yet = RaftPeer(reachable=False, reason="the leader has not taken its manager in yet")
    peer = peers.get(node.facts.raft_server, not_yet)
    if node_state(node, view) == "down":
        peer = RaftPeer(reachable=False)  # which the state says already
    elif node.facts.raft_fault:
        peer = RaftPeer(reachable=False, reason=node.facts.raft_fault)
    if not peer.reachable:
        status["Reachability"] = "unreachable"
    return status, peer.reason
