"""Containers of tasks on other nodes, through any manager's socket.

A manager that has no container of a name asks the leader which task's it is, and hands the call to
the node of that task. So `docker exec web.1` works wherever web.1 runs. Workers answer for their
own containers only: they may not touch what runs elsewhere.
"""

from __future__ import annotations

import json
import re
from dataclasses import replace
from urllib.parse import quote

from swarmlet.api.backend import LocalState
from swarmlet.api.containers.lookup import find_container
from swarmlet.api.http.call import Call, Handler
from swarmlet.api.http.forwarding import forward, look_at_leader
from swarmlet.engine.errors import NoSuch
from swarmlet.http.exchange import Answer, ApiError, Response
from swarmlet.http.upstream import FORWARDED
from swarmlet.model import NodeId, Role
from swarmlet.model.identifiers import is_row_of
lazy from swarmlet.api.cluster.containerlookup import look_for

#: The leader's time to say where a container is.
#: A new leader first has to hear from the node that has the container.
LOOKUP_SECONDS = 10.0
LOOKUP_BYTES_MAX = 64 * 1024
_CONTAINER = re.compile(r"\A((?:/swarmlet)?/containers/)/?[^/]+")


def on_any_node(handler: Handler, *, rows: bool = False, field: str = "") -> Handler:
    """*handler* for a container of this node, or the same on the node that has it.

    With *rows*, the id that `service ps` shows for an earlier container means that container.
    Elsewhere it means a task, as with Docker.
    The container is named in the path, or else by that *field* of the query.
    """

    async def handle(call: Call) -> Answer:
        if field:
            call = replace(call, params={"id": call.request.query.text(field)})
        reference = call.params["id"]
        try:
            find_container(call.node, reference)
        except NoSuch:
            place = (rows and _row_here(call, reference)) or await _ask_where(call, reference, rows)
            if place is None:
                raise
            node, container = place
            if node != call.node.status.node_id:
                return await _hand_over(call, node, container, field)
            # A task of this node, by a name that only the cluster knows: web.1.
            return await handler(replace(call, params={**call.params, "id": container}))
        return await handler(call)

    return handle


def _row_here(call: Call, reference: str) -> tuple[NodeId, str] | None:
    here = call.node.status.node_id
    for state in call.node.supervisor.containers.values():
        if here and state.exit is not None and is_row_of(reference, state.id):
            return here, state.id
    return None


async def _hand_over(call: Call, node: NodeId, container: str, field: str) -> Answer:
    request = call.request
    path = _CONTAINER.sub(rf"\g<1>{quote(container, safe='')}", request.path)
    _, separator, query = request.target.partition("?")
    if field:  # of two with one name the first counts
        query = f"{field}={quote(container, safe='')}&{query}"
    version = "/v{}.{}".format(*request.version) if request.version != (0, 0) else ""
    target = f"{version}{path}{separator}{query}"
    answer = await forward(request, call.node, to=node, target=target)
    if path.endswith("/exec") and isinstance(answer, Response) and answer.status == 201:
        call.execs.remember(str(json.loads(answer.body)["Id"]), node)
    return answer


async def _ask_where(call: Call, reference: str, rows: bool) -> tuple[NodeId, str] | None:
    """Node and id of a task's container; None if it is not a task's, or this node may not ask."""
    here = call.node.status
    is_own = call.request.peer is None and FORWARDED not in call.request.headers
    if not (is_own and here.state is LocalState.ACTIVE and here.role is Role.MANAGER):
        return None
    if call.node.control is not None:
        document = await look_for(call, reference, rows=rows)
    else:
        document = await _ask_leader(call, reference, rows)
    if document is None:
        return None
    return NodeId(document["Node"]), document["Container"]


async def _ask_leader(call: Call, reference: str, rows: bool) -> dict[str, str] | None:
    target = f"/swarmlet/containers/{quote(reference, safe='')}{'?rows=1' if rows else ''}"
    status, document = await look_at_leader(
        call.node, target, seconds=LOOKUP_SECONDS, bytes_max=LOOKUP_BYTES_MAX
    )
    if status == 400:
        raise ApiError(400, str(document.get("message", "")))
    if status == 200 and isinstance(document, dict):
        return {name: str(document.get(name, "")) for name in ("Node", "Container")}
    return None
