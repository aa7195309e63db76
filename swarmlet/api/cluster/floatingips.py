"""/swarmlet/floating-ips: addresses that one node of their LAN holds at a time.

GET                         the list with the holders, as this node's gossip has them
GET .../{address}           one of them
POST                        {"Address": "192.168.1.10"}: add one
DELETE .../{address}        remove one
GET .../{address}/probe     for the leader: whether it is on this node's LAN, and in use there
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import trio

from swarmlet.api.backend import FloatingIpState
from swarmlet.api.cluster.gossip import gossip_state_of
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.idempotency import Once
from swarmlet.api.http.rights import VIEWER, Right
from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import Answer, ApiError, json_response
from swarmlet.http.upstream import CALL_ROUND_TRIPS, Broken, fetch
from swarmlet.manager import floatingips, levels
from swarmlet.manager.errors import ControlError
from swarmlet.manager.kinds import Delete
from swarmlet.model import FloatingIp, NodeId, Table
from swarmlet.model.floatingips import parse_floating_ip
from swarmlet.model.objects import SINCE
from swarmlet.util.waiting import for_each

_PATH = "/swarmlet/floating-ips"
#: Seconds that a node has for its probe, besides the round trips.
ANSWER_SECONDS = 8.0
#: Nodes that are asked at once. No more are asked when one of them is on the address's LAN.
ASKED_AT_ONCE = 32
ANSWER_BYTES_MAX = 4096


def _address_in(call: Call) -> str:
    return str(parse_floating_ip(call.params["address"]))


def _write(one: FloatingIpState) -> dict[str, Any]:
    holders = [{"ID": id_, "Name": name} for id_, name in one.holders]
    return {
        "Address": one.address,
        "State": "held" if holders else "in use" if one.is_blocked else "no node",
        "Conflict": one.has_conflict,
        "Holder": holders[0] if holders else None,
        "Standbys": [{"ID": id_, "Name": name} for id_, name in one.standbys],
    }


async def list_all(call: Call) -> Answer:
    return json_response([_write(one) for one in gossip_state_of(call).floating_ips()])


async def inspect(call: Call) -> Answer:
    address = _address_in(call)
    for one in gossip_state_of(call).floating_ips():
        if one.address == address:
            return json_response(_write(one))
    raise ApiError(404, f"floating IP {address} not found")


async def add(call: Call) -> None:
    fields = Fields(await call.request.body.json())
    address = fields.text("Address")
    fields.done()
    await call.control.put(await checked(call, address))


async def checked(call: Call, address: str) -> FloatingIp:
    """Raises ApiError, ControlError and SpecError."""
    row = FloatingIp(id=str(parse_floating_ip(address)))
    # What the managers' own records forbid is refused before any node is asked.
    levels.require(call.view.state, SINCE[Table.FLOATING_IP], "floating IPs")
    floatingips.admit(call.view.state, row)
    await _check_lan(call, row.id)
    return row


async def remove(call: Call) -> None:
    address = _address_in(call)
    if call.view.state.find(Table.FLOATING_IP, address) is None:
        raise ApiError(404, f"floating IP {address} not found")
    await call.control.delete(Delete(table=Table.FLOATING_IP, ids=(address,)))


async def probe(call: Call) -> Answer:
    is_in_use = await gossip_state_of(call).probe_address(_address_in(call))
    return json_response({"OnLAN": is_in_use is not None, "InUse": bool(is_in_use)})


async def _check_lan(call: Call, address: str) -> None:
    """Raise ApiError unless a node is on the LAN of *address*, and finds it unused there."""
    view, found = call.view, list[bool]()

    async def ask(node: NodeId) -> None:
        seconds = ANSWER_SECONDS + CALL_ROUND_TRIPS * call.node.round_trip(node)
        failures = ControlError, SpecError, OSError, Broken
        with trio.move_on_after(seconds), suppress(*failures):
            if (is_in_use := await _probe_from(call, node, address)) is not None:
                found.append(is_in_use)

    nodes = [id_ for id_, row in view.state.nodes.items() if view.is_up(id_) and not row.witness]
    for start in range(0, len(nodes), ASKED_AT_ONCE):
        await for_each(nodes[start : start + ASKED_AT_ONCE], ask, at_once=ASKED_AT_ONCE)
        if any(found):
            raise ApiError(409, f"{address} is in use on its LAN; choose a free address")
        if found:
            return
    raise ApiError(
        400,
        f"no node that could hold {address} is on its LAN: choose a free address in the subnet of "
        "a node's network interface (witnesses and nodes of an older release do not count)",
    )


async def _probe_from(call: Call, node: NodeId, address: str) -> bool | None:
    """As GossipState.probe_address(), on any node. One of an older release is on no LAN."""
    if node == call.node.status.node_id:
        return await gossip_state_of(call).probe_address(address)
    stream = await call.node.dial_api(node, looks=True)
    status, document = await fetch(stream, f"{_PATH}/{address}/probe", bytes_max=ANSWER_BYTES_MAX)
    if status != 200:
        return None
    fields = Fields(document)
    return fields.flag("InUse") if fields.flag("OnLAN") else None


ROUTES = (
    Route("GET", _PATH, list_all, Right.NODE, VIEWER),
    Route("POST", _PATH, Once(add, 201, lambda address: {"Address": address}), Right.MANAGE),
    Route("GET", f"{_PATH}/{{address}}", inspect, Right.NODE, VIEWER),
    Route("DELETE", f"{_PATH}/{{address}}", Once(remove, 204), Right.MANAGE),
    Route("GET", f"{_PATH}/{{address}}/probe", probe, Right.NODE),
)
