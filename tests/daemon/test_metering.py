"""What the leader learns of what tasks use, from nodes of the test's."""

from __future__ import annotations

from typing import Any

import trio
from trio.testing import MockClock, memory_stream_pair

from swarmlet.daemon.autoscaling import Meter
from swarmlet.http.exchange import Answer, Request, error_response, json_response
from swarmlet.http.serving import serve_stream
from swarmlet.manager.autoscaling import Usage
from swarmlet.model import NodeId, TaskId


def row(container: str, nanoseconds: int, memory: dict[str, Any]) -> dict[str, Any]:
    cpu = {"cpu_usage": {"total_usage": nanoseconds}}
    return {"id": container, "cpu_stats": cpu, "memory_stats": memory}


async def test_a_node_without_figures_hides_only_its_own_tasks(
    nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    memory = {"usage": 300, "stats": {"inactive_file": 100}}
    rows = [row("web.0", 1000, memory), row("ends.0", 9000, memory)]

    async def dial(node: NodeId) -> trio.abc.Stream:
        async def respond(request: Request) -> Answer:
            if node == "silent":
                await trio.sleep_forever()
            return json_response(rows) if node == "well" else error_response(503, "it starts")

        ours, theirs = memory_stream_pair()
        nursery.start_soon(serve_stream, theirs, respond)
        return ours

    meter, nodes = Meter(dial), [NodeId(name) for name in ("well", "refuses", "silent")]
    assert await meter.read(nodes) == {}
    await trio.sleep_until(10)
    rows = [row("web.0", 6000, memory), row("ends.0", 0, {}), row("new.0", 50, memory)]
    assert await meter.read(nodes) == {TaskId("web"): Usage(500, 200)}
