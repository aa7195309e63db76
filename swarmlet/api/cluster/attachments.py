"""/swarmlet/endpoints: nodes attach their standalone containers to swarm networks.

Users ask their own node for that (`run --network`, `network connect`), which has the container.
"""

from __future__ import annotations

import ipaddress
import re
from typing import Any

from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.idempotency import Once
from swarmlet.api.http.rights import Right
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import ApiError
from swarmlet.manager.kinds import Delete
from swarmlet.model import ContainerEndpoint, Endpoint, NetworkId, NodeId, Table, endpoint_id

#: Names of one container on one network; each is in the state and in every node's memory.
NAMES_MAX = 256
_CONTAINER = re.compile(r"[0-9a-f]{64}")
_NAME = re.compile(r"(?=.{,253}\Z)[A-Za-z0-9_-]{1,63}(\.[A-Za-z0-9_-]{1,63})*")
_MAC = re.compile(r"[0-9a-f][02468ace](:[0-9a-f]{2}){5}")


async def put_endpoint(call: Call) -> None:
    container = call.params["container"]
    fields = Fields(await call.request.body.json())
    names = fields.texts("Names")
    address, mac = fields.text("Address"), fields.text("Mac")
    if _CONTAINER.fullmatch(container) is None:
        raise ApiError(400, f"{container[:64]!r} is not the id of a container")
    if not 0 < len(names) <= NAMES_MAX:
        raise ApiError(
            400, f"a container has 1 to {NAMES_MAX} names on a network, not {len(names)}"
        )
    for name in names:
        if _NAME.fullmatch(name) is None:
            raise ApiError(400, f"{name[:64]!r} cannot be asked for in DNS; choose another alias")
    if mac and _MAC.fullmatch(mac) is None:
        raise ApiError(400, f"{mac[:20]!r} is not a MAC address of one interface")
    network = NetworkId(fields.text("Network"))
    await call.control.put(
        ContainerEndpoint(
            id=endpoint_id(container, network),
            container=container,
            node=_node_of(call),
            endpoint=Endpoint(
                network=network,
                address=_address(address),
                mac=mac,
                address_ipv6=_address(fields.text("HeldIPv6")),
            ),
            names=names,
            address_ipv6=_address(fields.text("AddressIPv6")),
        )
    )


def _address(text: str) -> str:
    try:
        # Without a zone, such as %eth0: with one it would not count as the address that it is.
        return str(ipaddress.ip_address(text.partition("%")[0])) if text else ""
    except ValueError:
        raise ApiError(400, f"{text[:40]!r} is not an address") from None


def _write_made(made: str) -> dict[str, Any]:
    address, _, mac = made.partition(" ")
    return {"Address": address, "Mac": mac}


async def remove_endpoints(call: Call) -> None:
    ids = tuple(call.request.query.all("id"))
    await call.control.delete(Delete(table=Table.CONTAINER_ENDPOINT, ids=ids, node=_node_of(call)))


def _node_of(call: Call) -> NodeId:
    """The node that asks."""
    peer = call.request.peer
    return peer.node if peer is not None else call.node.status.node_id


ROUTES = (
    Route(
        "PUT",
        "/swarmlet/endpoints/{container}",
        Once(put_endpoint, 200, _write_made, idempotent=True),
        Right.OWN,
    ),
    Route("DELETE", "/swarmlet/endpoints", Once(remove_endpoints, 204, idempotent=True), Right.OWN),
)
