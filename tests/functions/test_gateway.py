"""What a gateway does while tasks, nodes and the leader come and go, and what it writes."""

from __future__ import annotations

import json
from typing import Any, cast

import trio
from trio.testing import MockClock

from swarmlet.api.asking import Daemon
from swarmlet.api.calls.exchange import Body, Query, Request
from swarmlet.functions.administration import Administration
from swarmlet.functions.calls import FRESH_SECONDS, LOOK_SECONDS, Calls
from tests.ingress.daemons import LOSS_SECONDS, Pretended


class Gateway(Pretended):
    def __init__(self, seconds: float = 60) -> None:
        super().__init__()
        self.calls = Calls(cast(Daemon, self), seconds)

    async def call(self) -> float:
        """Return the seconds until a task was reached."""
        began = trio.current_time()
        async with self.calls.reach("web"):
            return trio.current_time() - began

    async def administer(self, method: str, **document: Any) -> None:
        request = Request(
            method=method,
            target="/system/functions",
            path="/system/functions",
            version=(0, 0),
            query=Query(""),
            headers={},
            body=Body.of(json.dumps(document).encode()),
        )
        await Administration(cast(Daemon, self), self.calls).respond(request, "functions")


async def test_a_task_with_a_warning_is_called(autojump_clock: MockClock) -> None:
    gateway = Gateway()
    gateway.error = "the disk of node h1 is nearly full"
    assert await gateway.call() == 0


async def test_a_task_that_runs_comes_before_one_that_starts(autojump_clock: MockClock) -> None:
    gateway = Gateway()
    gateway.tasks["new"] = "preparing"
    async with gateway.calls.reach("web"):
        assert await gateway.call() == 0


async def test_a_lost_node_holds_up_one_call(autojump_clock: MockClock) -> None:
    gateway = Gateway()
    gateway.tasks, gateway.lost = {"far": "running", "old": "running"}, {"far": LOSS_SECONDS}
    assert [await gateway.call() for _ in range(3)] == [LOSS_SECONDS, 0, 0]


async def test_calls_go_on_without_a_leader(
    autojump_clock: MockClock, nursery: trio.Nursery
) -> None:
    gateway = Gateway()
    await gateway.call()
    gateway.has_leader = False
    nursery.start_soon(gateway.calls.keep_sizes)
    await trio.sleep(FRESH_SECONDS)
    assert await gateway.call() <= 1
    for _ in range(5):
        await trio.sleep(FRESH_SECONDS)
        assert await gateway.call() == 0
    gateway.has_leader = True
    gateway.tasks, gateway.listening = {"new": "running"}, {"old", "new"}
    await trio.sleep(LOSS_SECONDS + LOOK_SECONDS)
    await gateway.call()
    assert gateway.tried[-1] == "new"
