"""Asks the fleet's process on this node (addons/fleet)."""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import trio

from swarmlet.api.backend import LocalNode
from swarmlet.http.exchange import ApiError
from swarmlet.http.upstream import Broken, fetch
from swarmlet.model.fleet import FOLDER, PROCESS_SOCKET
from swarmlet.util.modules import ModuleFailed, run_module

#: For the process to answer, or to start after a change of the leader.
STATE_SECONDS, RETRY_SECONDS = 3.0, 0.1
STATE_BYTES_MAX = 64 << 20
NOT_RUNNING = "its process does not answer; see the daemon's log"


async def connect(node: LocalNode) -> trio.SocketStream:
    """Raises OSError."""
    return await trio.open_unix_socket(node.supervisor.run_dir / FOLDER / PROCESS_SOCKET)


async def state(node: LocalNode, path: str = "/state") -> dict[str, Any]:
    """Return "Error", and on a hub "Sites"; for /machines, "Machines"."""
    with trio.move_on_after(STATE_SECONDS):
        while True:
            with suppress(OSError, Broken):
                return dict((await fetch(await connect(node), path, bytes_max=STATE_BYTES_MAX))[1])
            await trio.sleep(RETRY_SECONDS)
    return {"Error": NOT_RUNNING}


async def ask_hub(
    credentials: Mapping[str, Any], request: Mapping[str, Any], seconds: float
) -> dict[str, Any]:
    """Send one request to the hub, from a process of its own. Raises ApiError."""
    order = {"Credentials": credentials, "Request": request, "Seconds": seconds}
    try:
        done = await run_module("swarmlet.addons.fleet", "ask", stdin=json.dumps(order).encode())
    except ModuleFailed as exc:
        raise ApiError(500, f"the hub cannot be asked: {exc}") from exc
    if done.code:
        raise ApiError(500, f"the process that asks the hub has failed: {done.last_error}")
    answer: dict[str, Any] = json.loads(done.stdout)
    if "Error" in answer:
        raise ApiError(answer["Status"], answer["Error"])
    return answer
