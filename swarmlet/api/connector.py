"""Connections to tasks' ports by way of the daemon: for ingress and gateway.

The task's node is named, so no leader is needed. The tasks of a node that is lost are listed as
running for a while, with `--offline pin` for good, and each try of one costs seconds.
"""

from __future__ import annotations

import trio

from swarmlet.api.asking import Daemon
from swarmlet.api.calls.exchange import RawStream
from swarmlet.api.client import Refused, Unreachable

#: For a node to connect. The daemon alone would wait an hour for one that hangs.
CONNECT_SECONDS = 10.0
#: For so long the tasks of a node that was not reached are the last choice.
AVOID_SECONDS = 10.0
#: What the daemon says of a node that it does not reach, or that went away before it answered.
NODE_LOST = (503, 504)


class Connector:
    """Connects through *daemon*, and remembers the nodes that did not answer."""

    def __init__(self, daemon: Daemon) -> None:
        self._daemon = daemon
        self._avoided: dict[str, float] = {}  # until when, by node

    def avoids(self, node: str) -> bool:
        return node in self._avoided and trio.current_time() < self._avoided[node]

    async def connect(self, task: str, node: str, port: int, wait: int | None = None) -> RawStream:
        """*wait*: seconds that the task may take to listen. Raises ClientError."""
        if node in self._avoided:
            self._avoid(node)  # one request finds out whether it is back, and not all at once
        path = f"/swarmlet/containers/{task}/connect"
        with trio.move_on_after(CONNECT_SECONDS):
            try:
                stream = await self._daemon.upgrade(
                    path, node=node, port=port, wait=wait, outside=1
                )
            except Refused as exc:
                if exc.status in NODE_LOST:
                    self._avoid(node)
                else:  # the node has answered, and its other tasks may be well
                    self._avoided.pop(node, None)
                raise
            self._avoided.pop(node, None)
            return stream
        self._avoid(node)
        raise Unreachable(f"node {node} did not answer within {CONNECT_SECONDS:g} seconds")

    def _avoid(self, node: str) -> None:
        self._avoided[node] = trio.current_time() + AVOID_SECONDS
