"""/swarmlet/net: whether networks work, seen from one node, and what of a node the world can reach.

GET /swarmlet/net/check?network=shop&node=ID
GET /swarmlet/net/check?attached=TASK,TASK    these must answer, although they are not ready
GET /swarmlet/net/check?ipv6=ADDRESS&node=ID  only the published ports of the node with that address
GET /swarmlet/net/exposed?node=ID

A manager hands on what is asked of another node.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace
from functools import partial
from ipaddress import IPv6Address
from urllib.parse import urlencode

from swarmlet.api.backend import LocalNode
from swarmlet.api.http.call import Call, Handler, Route
from swarmlet.api.http.forwarding import forward
from swarmlet.api.http.rights import Right
from swarmlet.http.exchange import Answer, ApiError, json_response
from swarmlet.model import NodeId
from swarmlet.network.interfaces import advice_for_lost
from swarmlet.util.waiting import Stopped, run_unless
lazy from swarmlet.network.check.check import check, check_by_ipv6
lazy from swarmlet.network.check.exposure import exposed, write_exposed
lazy from swarmlet.network.check.local import lost_addresses
lazy from swarmlet.network.check.probes import Fault, write_checked

#: Seconds that a node has for its answer whatever gossip says, and between two looks at that.
ANSWER_SECONDS, LOOK_SECONDS = 20.0, 1.0


async def _ask_other(call: Call, node: NodeId, target: str) -> Answer:
    """A check may take minutes. But a node that freezes meanwhile never hangs up."""

    def is_gone() -> bool:
        members = call.node.gossip_state.members()
        return not any(one.id == node and one.state in ("alive", "suspect") for one in members)

    ask = partial(forward, call.request, call.node, to=node, target=target)
    try:
        return await run_unless(ask, is_gone, every=LOOK_SECONDS, after=ANSWER_SECONDS)
    except Stopped:
        raise ApiError(503, f"node {node} fell silent before it answered") from None


def _of_node(look: Callable[[LocalNode, Mapping[str, str]], Awaitable[object]]) -> Handler:
    """A handler that answers with what *look* finds on the node that is asked for."""

    async def handle(call: Call) -> Answer:
        query = call.request.query
        node = NodeId(query.text("node"))
        asked = {name: query.text(name) for name in ("network", "ipv6", "attached")}
        if node and node != call.node.status.node_id:
            if call.request.peer is not None:
                raise ApiError(400, f"node {node} was asked for, and this is another one")
            return await _ask_other(call, node, f"{call.request.path}?{urlencode(asked)}")
        return json_response(await look(call.node, asked))

    return handle


async def _check(node: LocalNode, asked: Mapping[str, str]) -> object:
    if asked["ipv6"]:
        try:
            address = IPv6Address(asked["ipv6"])
        except ValueError as exc:
            raise ApiError(400, f"ipv6: {exc}") from exc
        return write_checked(await check_by_ipv6(node.engine.network, address))
    records = list(node.engine.table.records())
    attached = set(asked["attached"].split(","))
    assignment, why = node.engine.network.assignment, node.engine.overlays.why_lost
    lost = tuple(lost_addresses(assignment, records, asked["network"], why))  # of the same moment
    checked = await check(node.engine.network, asked["network"], records, attached)
    checked = replace(checked, faults=(*lost, *checked.faults))
    if checked.faults and node.engine.network.observer.view.lacks_address:
        # Nothing from other hosts arrives then, and each way would blame a firewall.
        cause = Fault("", "this host", "underlay", advice_for_lost(node.status.address))
        checked = replace(checked, faults=(cause,))
    return {**write_checked(checked), "NodeID": node.status.node_id}


async def _expose(node: LocalNode, _: Mapping[str, str]) -> object:
    return write_exposed(await exposed(node.engine.network, node.engine.table.records()))


ROUTES = (
    Route("GET", "/swarmlet/net/check", _of_node(_check), Right.NODE),
    Route("GET", "/swarmlet/net/exposed", _of_node(_expose), Right.NODE),
)
