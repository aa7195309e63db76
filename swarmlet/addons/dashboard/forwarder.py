"""Passes the connections that reach a worker at a floating IP on to a manager.

TLS ends at the manager, so a worker has no key and sees no token.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import suppress

import trio

from swarmlet.http.serving import contained
from swarmlet.streams.splice import splice_equals
from swarmlet.streams.tcp import keep_alive

CLIENTS_MAX = 512
#: For one manager to accept a connection, before the next one is tried.
CONNECT_SECONDS = 2.0


async def serve(
    port: int,
    floating_ips: Collection[str],
    managers: Sequence[str],
    *,
    task_status: trio.TaskStatus[object] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Until cancelled. Raises OSError if it cannot listen."""
    order, places = list(managers), trio.CapacityLimiter(CLIENTS_MAX)

    async def connect() -> trio.SocketStream | None:
        for address in tuple(order):
            with trio.move_on_after(CONNECT_SECONDS), suppress(OSError):
                return await trio.open_tcp_stream(address, port)
            order.remove(address)  # the next client tries it last
            order.append(address)
        return None

    async def forward(client: trio.SocketStream) -> None:
        with contained():
            # The worker's other addresses may be on networks that are not to reach the managers.
            if client.socket.getsockname()[0] not in floating_ips or not places.available_tokens:
                return
            async with places:
                if (manager := await connect()) is not None:
                    async with manager:
                        keep_alive(client, may_pause=True)
                        keep_alive(manager, may_pause=True)
                        await splice_equals(client, manager)

    await trio.serve_tcp(forward, port, task_status=task_status)
