"""A daemon for the gateway of functions, in memory and by the test's clock."""

from __future__ import annotations

from typing import Any

import trio

from swarmlet.client.sync import Refused

#: Until a daemon gives up on a leader or a node.
LOSS_SECONDS = 5.0


class Pretended:
    """Has one service, `web`, which is a function. Each task has its own node."""

    def __init__(self) -> None:
        self.name = "web"
        self.labels = {"com.openfaas.function": "web"}
        self.replicas = 1
        self.extension: dict[str, Any] = {}  # Spec.Swarmlet
        self.tasks = {"old": "running"}  # their states
        self.error = ""  # of each task
        self.has_leader = True
        self.changed: trio.Event | None = None  # ends a watch; None: the leader has no watch
        self.lists = 0  # of services and tasks
        self.changes: list[tuple[str, Any, dict[str, Any]]] = []  # path, document and query

    async def ask(self, method: str, path: str, document: Any = None, **query: Any) -> Any:
        await trio.lowlevel.checkpoint()
        if not self.has_leader:
            await trio.sleep(LOSS_SECONDS)
            raise Refused(503, "The swarm does not have a leader")
        if path == "/swarmlet/watch":
            if self.changed is None:
                raise Refused(404, "page not found")
            await self.changed.wait()
            self.changed = trio.Event()
            return {"Cursor": "next"}
        self.lists += method == "GET"
        if method != "GET":
            self.changes.append((path, document, query))
            return None
        mode = {"Replicated": {"Replicas": self.replicas}}
        spec = {"Name": self.name, "Labels": dict(self.labels), "Mode": mode}
        spec["Swarmlet"] = self.extension
        service = {"ID": "abc", "Version": {"Index": 1}, "Spec": spec}
        if path == "/tasks":
            return [
                {"ID": task, "ServiceID": "abc", "NodeID": f"of-{task}", "DesiredState": "running"}
                | {"Status": {"State": state, "Err": self.error}}
                for task, state in self.tasks.items()
            ]
        if path == "/services/b":
            raise Refused(400, "service b is ambiguous (2 matches found); give its whole id")
        found = {"/services": [service], "/services/web": service, "/services/a": service}
        return found.get(path, [])
