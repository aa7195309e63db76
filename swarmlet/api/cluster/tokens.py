"""/swarmlet/tokens: the join tokens that were issued with an end.

GET    /swarmlet/tokens        those that still let nodes in
POST   /swarmlet/tokens        {"Role": "worker", "TTL": nanoseconds, "Uses": 1, "Labels": {}}
DELETE /swarmlet/tokens/{id}   take one back
"""

from __future__ import annotations

from swarmlet.api.calls.call import Call, Route
from swarmlet.api.calls.exchange import Answer, json_response
from swarmlet.api.calls.once import Once
from swarmlet.api.calls.rights import Right
from swarmlet.api.cluster.lookup import find_token
from swarmlet.docker.times import timestamp
from swarmlet.fields.reader import Fields
from swarmlet.manager.errors import SpecError
from swarmlet.model import Role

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


ROUTES = (
    Route("GET", "/swarmlet/tokens", list_tokens, Right.MANAGE),
    Route(
        "POST",
        "/swarmlet/tokens",
        Once(create_token, 201, lambda token: {"Token": token}),
        Right.MANAGE,
    ),
    Route("DELETE", "/swarmlet/tokens/{id}", Once(remove_token, 204), Right.MANAGE),
)
