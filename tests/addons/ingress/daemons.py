"""A daemon for the ingress and the gateway of functions, in memory and by the test's clock."""

from __future__ import annotations

from typing import Any

import trio
from trio.testing import memory_stream_pair

from swarmlet.client.sync import Refused
from swarmlet.http.exchange import RawStream

#: Until a daemon gives up on a leader or a node.
LOSS_SECONDS = 5.0


class Pretended:
    """Has one service, `web`, with a route and as a function. Each task has its own node."""

    def __init__(self) -> None:
        self.name = "web"
        self.labels = {"com.openfaas.function": "web", "swarmlet.routes": "shop"}
        self.replicas = 1
        self.extension: dict[str, Any] = {}  # Spec.Swarmlet
        self.tasks = {"old": "running"}  # their states
        self.error = ""  # of each task
        self.listening = {"old"}
        self.lost: dict[str, float] = {}  # the seconds that a try costs, by task
        self.has_leader = True
        self.changed: trio.Event | None = None  # ends a watch; None: the leader has no watch
        self.lists = 0  # of services and tasks
        self.tried: list[str] = []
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

    async def upgrade(self, path: str, **query: Any) -> RawStream:
        task = path.split("/")[3]
        self.tried.append(task)
        assert len(self.tried) < 1000, "tries without a pause"
        assert query["node"] == f"of-{task}", "else the daemon has to ask the leader"
        await trio.lowlevel.checkpoint()
        if task in self.lost:
            await trio.sleep(self.lost[task])
            raise Refused(503, f"node of-{task} cannot be reached")
        if task not in self.listening:
            await trio.sleep(query.get("wait") or 0)
            raise Refused(409, f"container {task} is not running")
        near, far = memory_stream_pair()
        await far.send_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
        return RawStream(near)
