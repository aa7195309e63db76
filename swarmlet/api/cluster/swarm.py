"""/swarm and /swarmlet/tokens: the swarm's settings and its join tokens.

GET  /swarmlet/cluster  what every node may know of the swarm: its record and its counts
GET  /swarmlet/recovery-key  {"Key", "Holder"}; without a holder, or with ?new=1, the key may be new
PUT  /swarmlet/recovery-key  {"Key", "Holder", "Replace"}: that key is now kept outside the swarm
DELETE /swarmlet/recovery-key  the hub keeps it no more
"""

from __future__ import annotations

import secrets
from functools import partial
from typing import Any

from swarmlet.agent.validation import check_defaults
from swarmlet.api.cluster import gossip, volumes
from swarmlet.api.cluster.lookup import find_token
from swarmlet.api.cluster.redaction import mask_cluster
from swarmlet.api.convert.swarm import read_cluster_spec, write_cluster
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.idempotency import Once
from swarmlet.api.http.rights import VIEWER, Right
from swarmlet.docker.times import timestamp
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import Answer, ApiError, json_response
from swarmlet.manager import autolock, levels
from swarmlet.manager.errors import SpecError, Unavailable
from swarmlet.manager.view import View
from swarmlet.model import Cluster, Role
from swarmlet.model.users import Via

# /swarmlet/tokens: the join tokens that were issued with an end.
#
# GET    /swarmlet/tokens        those that still let nodes in POST   /swarmlet/tokens
# {"Role": "worker", "TTL": nanoseconds, "Uses": 1, "Labels": {}} DELETE /swarmlet/tokens/{id}
# take one back


SECONDS_DEFAULT = 3600.0
SECONDS_MAX = 365 * 86400.0
USES_MAX = 10_000


async def list_tokens(call: Call) -> Answer:
    view = call.view
    rows = [
        {
            "ID": token.id,
            "Role": str(token.role),
            "CreatedAt": timestamp(token.created_at),
            "ExpiresAt": timestamp(token.expires_at),
            "UsesLeft": token.uses_left,
            "Labels": dict(token.labels),
        }
        for token in sorted(view.state.join_tokens.values(), key=lambda token: token.expires_at)
        if token.is_open(view.now)
    ]
    return json_response(rows)


async def create_token(call: Call) -> None:
    fields = Fields(await call.request.body.json())
    role = fields.choice("Role", Role, Role.WORKER)
    ttl = fields.seconds("TTL", SECONDS_DEFAULT)
    uses = fields.integer("Uses", 1)
    labels = fields.text_map("Labels")
    fields.done()
    if not 0 < ttl <= SECONDS_MAX:
        raise SpecError("TTL", f"{ttl:g} s is not above 0 and at most {SECONDS_MAX:g} s")
    if not 1 <= uses <= USES_MAX:
        raise SpecError("Uses", f"{uses} is not 1 to {USES_MAX}")
    await call.control.create_token(role, ttl=ttl, uses=uses, labels=labels)


async def remove_token(call: Call) -> None:
    await call.control.remove_token(find_token(call.view.state, call.params["id"]).id)


TOKEN_ROUTES = (
    Route("GET", "/swarmlet/tokens", list_tokens, Right.MANAGE),
    Route(
        "POST",
        "/swarmlet/tokens",
        Once(create_token, 201, lambda token: {"Token": token}),
        Right.MANAGE,
    ),
    Route("DELETE", "/swarmlet/tokens/{id}", Once(remove_token, 204), Right.MANAGE),
)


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
    if spec.node_shell != _cluster(call.view).spec.node_shell:
        levels.require(call.view.state, levels.RELEASE_1_1, "shells on nodes")
        if spec.node_shell and call.author is not None and call.author.via is Via.FLEET:
            raise ApiError(403, "only the site itself can allow shells again, not its hub")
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
    known = call.known
    key = call.control.unlock_key() if known is None else autolock.shown_key(_cluster(known))
    return json_response({"UnlockKey": key})


async def inspect_recovery_key(call: Call) -> Answer:
    cluster, is_new = _cluster(call.view), call.request.query.flag("new")
    key, holder = autolock.offer_recovery_key(cluster, secrets.token_bytes(32), is_new=is_new)
    return json_response({"Key": key, "Holder": holder})


async def keep_recovery_key(call: Call) -> None:
    fields = Fields(await call.request.body.json())
    text, holder = fields.text("Key"), fields.text("Holder")
    replace = fields.flag("Replace")
    fields.done()
    if holder not in autolock.HOLDERS:
        raise SpecError("Holder", "is user, hub or empty")
    key = autolock.read_key(text)
    keep = partial(autolock.keep_recovery_key, key=key, holder=holder, replace=replace)
    await call.control.change(keep)


async def forget_hub(call: Call) -> None:
    await call.control.change(autolock.forget_hub)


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
    Route("GET", "/swarmlet/cluster", inspect_cluster, Right.READ, VIEWER),
    Route("GET", "/swarmlet/recovery-key", inspect_recovery_key, Right.MANAGE),
    Route("PUT", "/swarmlet/recovery-key", Once(keep_recovery_key, 204), Right.MANAGE),
    Route("DELETE", "/swarmlet/recovery-key", Once(forget_hub, 204), Right.MANAGE),
    *TOKEN_ROUTES,
    *gossip.ROUTES,
    *volumes.ROUTES,
)
