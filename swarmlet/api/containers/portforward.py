"""Forwards a client's connection to a port of a container, whether that is published or not.

POST /swarmlet/containers/{id}/connect?port=8080     the connection becomes one to that port (101)
    wait=SECONDS    so long the container may take to start and to listen
    node=ID         where it is, for a task that is on its way there and is known nowhere else
    outside=1       for a client from outside: only at an address of the container's own

The port is looked for from within the container's network. Kubernetes' port-forward gets the
loopback address first, so a program may listen at any one address. The ingress and the gateway of
functions say `outside`: many programs trust loopback, or listen there for themselves alone.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import aclosing, suppress

import trio

from swarmlet.api.containers.lookup import find_container
from swarmlet.api.containers.remote import on_any_node
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.forwarding import forward
from swarmlet.api.http.rights import Right
from swarmlet.engine.errors import NoSuch
from swarmlet.http.exchange import Answer, ApiError, RawStream, Upgraded
from swarmlet.model import NodeId
from swarmlet.network.sockets import bound_addresses, connect_inside, own_addresses
from swarmlet.streams.splice import splice

PORT_MAX = 65_535
#: The longest that a client may have a container waited for.
WAIT_SECONDS_MAX = 300.0
#: Seconds from one look to the next, at least and at most; between, a tenth of the wait until then,
#: so that a function's first caller hardly waits longer than it must.
LOOK_LEAST, LOOK_MOST, LOOK_SHARE = 0.002, 0.1, 0.1
LOOPBACK = ("127.0.0.1", "::1")


async def connect(call: Call) -> Answer:
    query = call.request.query
    node = NodeId(query.text("node"))
    if node and node != call.node.status.node_id:
        return await forward(call.request, call.node, to=node)
    return await (_connect_here if node else on_any_node(_connect_here))(call)


async def _connect_here(call: Call) -> Answer:
    query = call.request.query
    port = query.number("port", 0)
    if not 0 < port <= PORT_MAX:
        raise ApiError(400, f"port: {port} is not a port")
    began = trio.current_time()
    deadline = began + min(query.number("wait", 0), WAIT_SECONDS_MAX)
    while True:
        try:
            connected = await _open(call, port)
            break
        except NoSuch, ApiError:
            now = trio.current_time()
            if now >= deadline:
                raise
        await trio.sleep(min(max(LOOK_LEAST, LOOK_SHARE * (now - began)), LOOK_MOST))

    async def run(client: RawStream) -> None:
        await splice(client, connected)

    return Upgraded(run, close=connected.aclose)


async def _addresses(pid: int, port: int, is_from_outside: bool) -> AsyncGenerator[str]:
    """Yield where to try. The kernel gives a connection to an own address that source, too."""
    for address in await own_addresses(pid) if is_from_outside else LOOPBACK:
        yield address
    for address in () if is_from_outside else await bound_addresses(pid, port):
        yield address


async def _open(call: Call, port: int) -> trio.SocketStream:
    """Raises NoSuch, and ApiError if nothing listens."""
    name = call.params["id"]
    found = find_container(call.node, name)
    if not found.pid:
        raise ApiError(409, f"container {name} is not running")
    reason = ""
    with suppress(OSError):  # it has just ended
        async with aclosing(
            _addresses(found.pid, port, call.request.query.flag("outside"))
        ) as each:
            async for address in each:
                try:
                    return await connect_inside(found.pid, address, port)
                except OSError as exc:  # it has no IPv6, or does not listen there yet
                    reason = reason or str(exc.strerror or exc)
    reason = reason or "it has no address but loopback"
    raise ApiError(502, f"port {port} of container {name} cannot be reached: {reason}")


ROUTES = (Route("POST", "/swarmlet/containers/{id}/connect", connect, Right.NODE),)
