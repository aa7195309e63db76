"""Fetches the log tail of restarting tasks, for a manager that is not the leader.

Nodes report them to the leader alone. They are all that is left of a crashed container on a node
of the first release, which removes it when it starts the next.
"""

from __future__ import annotations

import json
from typing import Any
from urllib.parse import quote

import trio

from swarmlet.api.backend import LocalNode
from swarmlet.api.http.forwarding import look_at_leader
from swarmlet.docker.times import parse_timestamp
from swarmlet.model import Observation, Task, TaskState

#: The leader's time to answer: the lines of all other tasks wait meanwhile.
LEADER_SECONDS = 2.0
LEADER_BYTES_MAX = 16 << 20


class LogTails:
    """For the tasks of one service. The leader is asked once, and only if they are needed."""

    def __init__(self, node: LocalNode) -> None:
        self._node = node
        self._asking = trio.Lock()
        self._found: dict[str, Observation] | None = None

    async def find(self, task: Task) -> Observation | None:
        async with self._asking:
            if self._found is None:
                filters = quote(json.dumps({"service": {task.service: True}}))
                target = f"/tasks?brief=1&filters={filters}"
                status, rows = await look_at_leader(
                    self._node, target, seconds=LEADER_SECONDS, bytes_max=LEADER_BYTES_MAX
                )
                told = {row["ID"]: row["Status"] for row in rows} if status == 200 else {}
                self._found = {id_: _read(one) for id_, one in told.items() if "LogTail" in one}
        return self._found.get(task.id)


def _read(status: dict[str, Any]) -> Observation:
    return Observation(
        state=TaskState[status["State"].upper()],
        at=parse_timestamp(status["Timestamp"], "Timestamp"),
        message=status["Message"],
        error=status.get("Err", ""),
        exit_code=status.get("ContainerStatus", {}).get("ExitCode") or None,  # 0 also means none
        log_tail=tuple(status["LogTail"]),
    )
