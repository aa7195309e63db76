"""The API of a site, through the hub. The site applies the caller's role, and redacts for it.

ANY /swarmlet/fleet/sites/{name}/api/PATH    one call of PATH there
POST /swarmlet/fleet/sites/{name}/connect    upgrades to a connection to that API
"""

from __future__ import annotations

import json
from dataclasses import replace
from urllib.parse import urlencode

from swarmlet.api.backend import LocalNode
from swarmlet.api.fleet import processclient
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.forwarding import ask_over
from swarmlet.api.http.rights import SITE_API, VIEWER, Right
from swarmlet.http.exchange import Answer, ApiError, RawStream, Upgraded
from swarmlet.http.upstream import Broken, Upstream
from swarmlet.manager.errors import NotFound, Unavailable
from swarmlet.model import Table
from swarmlet.model.users import UserRole
from swarmlet.streams.splice import splice

#: Of a site's answer. Browsers get it from the hub's address, so it may set no cookie or policy.
HEADERS = frozenset({"content-type", "warning", "x-docker-container-path-stat"})


async def _open(call: Call) -> RawStream:
    name, caller = call.params["name"], call.request.caller
    if call.view.state.find(Table.FLEET_SITE, name) is None:
        raise NotFound("site", name)
    user, role = (caller.name, caller.role) if caller else ("swarmlet", UserRole.ADMIN)
    return await open_site(call.node, name, user, role)


async def open_site(node: LocalNode, name: str, user: str, role: UserRole | None) -> RawStream:
    """Return a connection to the API of the site *name*. Raises ApiError."""
    target = f"/sites/{name}?{urlencode({'user': user, 'role': role})}"
    try:
        upstream = Upstream(await processclient.connect(node))
    except OSError:
        raise ApiError(
            502, f"the hub cannot reach its sites: {processclient.NOT_RUNNING}"
        ) from None
    try:
        if (head := await upstream.request("POST", target, upgrade=True)).is_upgraded:
            return upstream.raw()
        raise ApiError(head.status, json.loads(await upstream.receive())["message"])
    except BaseException as exc:
        await upstream.aclose()
        if isinstance(exc, Broken):
            raise ApiError(502, f"the hub cannot reach its sites: {exc}") from None
        raise


async def connect(call: Call) -> Answer:
    site = await _open(call)

    async def join(client: RawStream) -> None:
        await splice(client, site)

    return Upgraded(join, close=site.aclose)


async def call_api(call: Call) -> Answer:
    request, name = call.request, call.params["name"]
    _, mark, query = request.target.partition("?")
    target = f"/{request.path.split('/', 6)[6]}{mark}{query}"  # as it was sent, not decoded
    headers = {key: text for key, text in request.headers.items() if key != "authorization"}
    request = replace(request, target=target, headers=headers, caller=None)
    try:
        answer = await ask_over(await _open(call), request, call.node, f"site {name}")
    except Unavailable as exc:  # with that status, other managers would take it for an election
        raise ApiError(502, str(exc)) from None
    if isinstance(answer, Upgraded):
        return answer
    status = 502 if answer.status in (401, 503, 504) else answer.status
    kept = tuple(one for one in answer.headers if one[0].lower() in HEADERS)
    return replace(answer, status=status, headers=kept)


METHODS = "GET", "POST", "PUT", "DELETE"
#: The site applies the caller's role to each call.
ROUTES = (
    Route("POST", "/swarmlet/fleet/sites/{name}/connect", connect, Right.MANAGE, VIEWER),
    *(Route(method, SITE_API, call_api, Right.MANAGE, VIEWER) for method in METHODS),
)
