"""Forwards a client's connection to a port of a container, whether that is published or not.

POST /swarmlet/containers/{id}/connect?port=8080     the connection becomes one to that port (101)

It is for Kubernetes' port-forward. The port is looked for from within the container's network, at
the loopback address first, so a program may listen at any one address.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import aclosing, suppress

import trio

from swarmlet.api.containers.lookup import find_container
from swarmlet.api.containers.remote import on_any_node
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.rights import Right
from swarmlet.http.exchange import Answer, ApiError, RawStream, Upgraded
from swarmlet.network.sockets import bound_addresses, connect_inside
from swarmlet.streams.splice import splice

PORT_MAX = 65_535
LOOPBACK = ("127.0.0.1", "::1")


async def connect(call: Call) -> Answer:
    port = call.request.query.number("port", 0)
    if not 0 < port <= PORT_MAX:
        raise ApiError(400, f"port: {port} is not a port")
    connected = await _open(call, port)

    async def run(client: RawStream) -> None:
        await splice(client, connected)

    return Upgraded(run, close=connected.aclose)


async def _addresses(pid: int, port: int) -> AsyncGenerator[str]:
    for address in LOOPBACK:
        yield address
    for address in await bound_addresses(pid, port):
        yield address


async def _open(call: Call, port: int) -> trio.SocketStream:
    """Raises NoSuch, and ApiError if nothing listens."""
    name = call.params["id"]
    found = find_container(call.node, name)
    if not found.pid:
        raise ApiError(409, f"container {name} is not running")
    reason = ""
    with suppress(OSError):  # it has just ended
        async with aclosing(_addresses(found.pid, port)) as each:
            async for address in each:
                try:
                    return await connect_inside(found.pid, address, port)
                except OSError as exc:  # it has no IPv6, or does not listen there yet
                    reason = reason or str(exc.strerror or exc)
    reason = reason or "it has ended"
    raise ApiError(502, f"port {port} of container {name} cannot be reached: {reason}")


ROUTES = (Route("POST", "/swarmlet/containers/{id}/connect", on_any_node(connect), Right.NODE),)
