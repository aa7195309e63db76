"""/swarm: settings and join tokens; and ours beside it under /swarmlet.

GET  /swarmlet/cluster  what every node may know of the swarm: its record and its counts
"""

from __future__ import annotations

from typing import Any

from swarmlet.agent.validation import check_defaults
from swarmlet.api.calls.call import Call, Route
from swarmlet.api.calls.exchange import Answer, ApiError, json_response
from swarmlet.api.calls.once import Once
from swarmlet.api.calls.rights import Right
from swarmlet.api.cluster import members, tokens, volumes
from swarmlet.api.cluster.masking import mask_cluster
from swarmlet.api.convert.cluster import write_cluster
from swarmlet.api.convert.swarm import read_cluster_spec
from swarmlet.manager.autolock import shown_key
from swarmlet.manager.errors import Unavailable
from swarmlet.manager.view import View
from swarmlet.model import Cluster, Role


async def inspect_swarm(call: Call) -> Answer:
    document = write_cluster(_cluster(call.view))
    control = call.control
    document["JoinTokens"] = {
        "Worker": control.token(Role.WORKER),
        "Manager": control.token(Role.MANAGER),
    }
    return json_response(document)


async def update_swarm(call: Call) -> None:
    query = call.request.query
    body = await call.request.body.json()
    version = query.number("version", -1)
    if version < 0:
        raise ApiError(400, "version: the version of the swarm that you changed is missing")
    rotate = {
        role
        for role, name in (
            (Role.WORKER, "rotateWorkerToken"),
            (Role.MANAGER, "rotateManagerToken"),
        )
        if query.flag(name)
    }
    spec = read_cluster_spec(body, _cluster(call.view).spec)
    check_defaults(spec)
    await call.control.update_cluster(
        spec,
        version=version,
        rotate=frozenset(rotate),
        gossip_key=query.flag("rotateGossipKey"),
        log_key=query.flag("rotateLogKey"),
        unlock_key=query.flag("rotateManagerUnlockKey"),
        compromised=query.flag("compromisedRoot"),
    )


async def unlock_key(call: Call) -> Answer:
    """Also without a leader: there is none while most managers wait for this key."""
    key = call.control.unlock_key() if call.known is None else shown_key(_cluster(call.known))
    return json_response({"UnlockKey": key})


async def inspect_cluster(call: Call) -> Answer:
    return json_response(cluster_summary(call.view))


def cluster_summary(view: View) -> dict[str, Any]:
    nodes = view.state.nodes.values()
    return {
        "Cluster": write_cluster(mask_cluster(_cluster(view))),
        "Nodes": len(nodes),
        "Managers": sum(node.role is Role.MANAGER for node in nodes),
    }


def _cluster(view: View) -> Cluster:
    cluster = view.state.cluster
    if cluster is None:
        raise Unavailable("the swarm is still being made; try again in a moment")
    return cluster


ROUTES = (
    Route("GET", "/swarm", inspect_swarm, Right.MANAGE),
    Route("GET", "/swarm/unlockkey", unlock_key, Right.MANAGE),
    Route("POST", "/swarm/update", Once(update_swarm), Right.MANAGE),
    Route("GET", "/swarmlet/cluster", inspect_cluster, Right.READ),
    *tokens.ROUTES,
    *members.ROUTES,
    *volumes.ROUTES,
)
