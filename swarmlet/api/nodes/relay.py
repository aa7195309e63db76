"""Hands a call about one node to that node, and serves a whole connection to its API."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from swarmlet.api.cluster.lookup import find_node
from swarmlet.api.http.call import Call, Handler
from swarmlet.api.http.forwarding import forward
from swarmlet.api.http.rights import Right
from swarmlet.api.http.router import answer_as
from swarmlet.api.users.gate import redacted
from swarmlet.cluster.state import ClusterState
from swarmlet.http.exchange import Answer, ApiError, Request, Upgraded
from swarmlet.http.serving import serve_stream
from swarmlet.http.upstream import FORWARDED
from swarmlet.manager import levels
from swarmlet.manager.errors import Unavailable
from swarmlet.manager.hostconflicts import name_of
from swarmlet.model import Node

PATH = "/swarmlet/nodes"
#: In place of a name, as in Docker's `node inspect self`.
SELF = "self"


def own_state(call: Call) -> ClusterState:
    """Raises Unavailable."""
    if (view := call.node.own_view) is None:
        raise Unavailable("this manager has no copy of the swarm's state now; see `swarmlet info`")
    return view.state


def find(call: Call) -> Node:
    """The node that the path names. Raises NotFound, Unavailable."""
    reference = call.params["id"]
    return find_node(own_state(call), call.node.status.node_id if reference == SELF else reference)


async def ask(call: Call, node: Node, handler: Handler) -> Answer:
    """Have *handler* answer on *node*. Raises ApiError, Unavailable."""
    if node.id == call.node.status.node_id:
        return await handler(call)
    request = call.request
    _, mark, query = request.target.partition("?")
    target = f"{PATH}/{SELF}/{request.path.rpartition('/')[2]}{mark}{query}"
    answer = await forward(request, call.node, to=node.id, target=target)
    if getattr(answer, "status", 0) == 404 and node.facts.schema < levels.RELEASE_1_1:
        raise ApiError(501, f"node {name_of(node)} runs an older release; upgrade it first")
    return answer


def on_named_node(handler: Handler) -> Handler:
    """*handler* on the node that the path names. Only a manager asks other nodes."""

    async def relay(call: Call) -> Answer:
        return await ask(call, find(call), handler)

    async def handle(call: Call) -> Answer:
        here = call.node.status
        is_own_name = call.params["id"] == here.name and call.node.own_view is None
        if is_own_name or call.params["id"] in (SELF, here.node_id):
            return await handler(call)
        return await answer_as(call, Right.RELAY, relay)

    return handle


async def connect(call: Call) -> Answer:
    """The connection becomes one to this node's API, as if the caller had opened its socket."""

    async def respond(request: Request) -> Answer:
        if request.path.startswith("/swarmlet/users"):  # the gate counts wrong passwords there
            raise ApiError(400, "users belong to the whole swarm; leave out --node")
        headers = {key: text for key, text in request.headers.items() if key != FORWARDED}
        answer = await call.respond(replace(request, caller=call.request.caller, headers=headers))
        return answer if call.is_by_admin else await redacted(request, answer)

    return Upgraded(partial(serve_stream, respond=respond, may_pause=True))
