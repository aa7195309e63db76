"""/nodes: list, inspect, update, remove; and what a drain or a replacement means for a node."""

from __future__ import annotations

from collections.abc import Mapping

from swarmlet.api.backend import NO_NODE
from swarmlet.api.cluster.lookup import find_node
from swarmlet.api.convert.node import read_node_spec, write_node
from swarmlet.api.convert.quorum import spare_managers
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.filters import (
    Filters,
    check_values,
    in_lower_case,
    matches_exactly,
    matches_prefix,
    matches_swarm_labels,
    parse_filters,
)
from swarmlet.api.http.idempotency import Once
from swarmlet.api.http.rights import OPERATOR, VIEWER, Right
from swarmlet.api.raftstate import RaftPeer
from swarmlet.http.exchange import (
    Answer,
    ApiError,
    json_list_response,
    json_response,
    with_warning,
)
from swarmlet.manager.lookup import check_version
from swarmlet.model import Availability, Node, NodeId, Role
lazy from swarmlet.api.users.operators import with_availability
lazy from swarmlet.manager import replacement
lazy from swarmlet.manager.drainplan import plan_drain

FILTERS = ("id", "label", "membership", "name", "node.label", "role")
VALUES = {"membership": "accepted|pending", "role": "manager|worker"}


async def list_nodes(call: Call) -> Answer:
    filters = in_lower_case(parse_filters(call.request.query, FILTERS), *VALUES)
    check_values(filters, VALUES)
    view, leader = call.view, _leader(call)
    peers = raft_peers(call)
    nodes = [node for node in view.state.nodes.values() if _matches(node, filters)]
    nodes.sort(key=lambda node: (node.facts.hostname, node.id))
    answer = await json_list_response(write_node(node, view, leader, peers) for node in nodes)
    here = call.node.status
    # What is wrong with the leader itself may explain what the list shows.
    return with_warning(answer, here.error) if here.is_leader and here.error else answer


async def inspect_node(call: Call) -> Answer:
    view, leader = call.view, _leader(call)
    node = find_node(view.state, call.params["id"])
    return json_response(write_node(node, view, leader, raft_peers(call)))


async def update_node(call: Call) -> None:
    spec = read_node_spec(await call.request.body.json())
    version = call.request.query.number("version", -1)
    if version < 0:
        raise ApiError(400, "version: the version of the node that you changed is missing")
    node = find_node(call.view.state, call.params["id"])
    query = call.request.query
    witness = query.flag("witness") if query.text("witness") else None
    if not call.is_by_admin:
        check_version(node, version)
        spec = with_availability(node.spec, spec, witness=witness)
    await call.control.update_node(node.id, spec, version=version, witness=witness)


async def remove_node(call: Call) -> None:
    node = find_node(call.view.state, call.params["id"])
    await call.control.remove_node(node.id, force=call.request.query.flag("force"))


async def inspect_drain(call: Call) -> Answer:
    """What a drain would stop or has stopped, and whether the host may be switched off now."""
    view, leader, peers = call.view, _leader(call), raft_peers(call)
    node = find_node(view.state, call.params["id"])
    plan = plan_drain(view, node)
    if node.role is Role.MANAGER and len(view.state.nodes) > 1:
        managers = (one for one in view.state.nodes.values() if one.role is Role.MANAGER)
        documents = [write_node(one, view, leader, peers) for one in managers]
        for document in (one for one in documents if one["ID"] == node.id):
            document["Status"]["State"] = "down"
        if spare_managers(documents) < 0:
            plan.blockers.append(
                "the swarm would have no leader without this manager; first promote another "
                "node, or bring a lost manager back"
            )
    for one in call.node.gossip_state.floating_ips():
        if node.id in dict(one.holders) and one.standbys:
            plan.waiting.append(f"the floating IP {one.address} is still here")
    is_drained = node.spec.availability is Availability.DRAIN
    return json_response(
        {
            "Effects": [
                {"Service": one.service, "Tasks": one.tasks, "Reason": one.reason}
                for one in plan.effects
            ],
            "Waiting": plan.waiting,
            "Blockers": plan.blockers,
            "Warnings": plan.warnings,
            "CanPowerOff": is_drained and not (plan.waiting or plan.blockers),
        }
    )


async def inspect_replacement(call: Call) -> Answer:
    """What `join --replace` would take over and warn of, or its refusal."""
    state = call.view.state
    replacement.check_replaceable(state, old := find_node(state, call.params["id"]))
    return json_response(
        {
            "Name": old.spec.name or old.facts.hostname,
            "Role": str(old.spec.role),
            "Labels": dict(old.spec.labels),
            "Witness": old.witness,
            "Warnings": replacement.data_warnings(state, old),
        }
    )


def _leader(call: Call) -> NodeId:
    """This node, unless it answers because there is no leader."""
    return call.node.status.node_id if call.known is None else NO_NODE


def raft_peers(call: Call) -> Mapping[int, RaftPeer]:
    """The managers as the leader sees them; without a leader, by whether they answer."""
    if call.known is None:
        return call.node.recovery.peers()
    return {
        node.facts.raft_server: RaftPeer(reachable=call.known.is_up(node.id))
        for node in call.known.state.nodes.values()
    }


def _matches(node: Node, filters: Filters) -> bool:
    return (
        matches_prefix(filters, "id", node.id)
        and matches_prefix(filters, "name", node.facts.hostname, node.spec.name)
        and matches_swarm_labels(filters, "label", node.facts.engine_labels)
        and matches_swarm_labels(filters, "node.label", node.spec.labels)
        and matches_exactly(filters, "role", str(node.role))
        # A node that is in the store was accepted; there is no waiting room.
        and matches_exactly(filters, "membership", "accepted")
    )


ROUTES = (
    Route("GET", "/nodes", list_nodes, Right.READ, VIEWER),
    Route("GET", "/nodes/{id}", inspect_node, Right.READ, VIEWER),
    Route("GET", "/swarmlet/nodes/{id}/drain", inspect_drain, Right.MANAGE, VIEWER),
    Route("GET", "/swarmlet/nodes/{id}/replacement", inspect_replacement, Right.MANAGE),
    Route("POST", "/nodes/{id}/update", Once(update_node), Right.MANAGE, OPERATOR),
    Route("DELETE", "/nodes/{id}", Once(remove_node), Right.MANAGE),
)
