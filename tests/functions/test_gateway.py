"""What a gateway does while tasks, nodes and the leader come and go, and what it writes."""

from __future__ import annotations

import json
from typing import Any, cast

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from swarmlet.api.asking import Daemon
from swarmlet.api.calls.exchange import Body, Query, Request
from swarmlet.api.client import Unreachable
from swarmlet.functions.administration import Administration
from swarmlet.functions.calls import FRESH_SECONDS, LOOK_SECONDS, Calls
from swarmlet.functions.errors import CallFailed
from swarmlet.functions.queue import Queue, Waiting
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


async def test_tries_pause_while_the_daemon_of_a_task_is_away(autojump_clock: MockClock) -> None:
    gateway = Gateway()
    gateway.lost = {"old": 0}
    with pytest.raises(CallFailed, match="cannot be reached"):
        await gateway.call()


async def test_a_call_for_later_pauses_while_the_daemon_is_away(nursery: trio.Nursery) -> None:
    asked: list[str] = []

    class Away:
        async def ask(self, method: str, path: str, *_: Any, **query: Any) -> Any:
            if method == "POST":
                return {"ID": "1"}
            asked.append(path)
            assert len(asked) < 10, "tries without a pause"
            raise Unreachable("no daemon answers")

    daemon = cast(Daemon, Away())
    queue = Queue(daemon, Calls(daemon, 60))
    await queue.add(Waiting("web", "POST", "/", (), b""))
    nursery.start_soon(queue.work)
    await wait_all_tasks_blocked()
    assert asked == ["/configs", "/configs/1"]


@pytest.mark.parametrize("name", ["a", "b"], ids=["of one", "of several"])
async def test_a_name_is_not_the_beginning_of_an_id(name: str) -> None:
    gateway = Gateway()
    with pytest.raises(CallFailed, match=f"there is no function {name}"):
        await gateway.administer("DELETE", functionName=name)
    await gateway.administer("POST", service=name, image="fn")
    assert [path for path, _, _ in gateway.changes] == ["/services/create"]


@pytest.mark.parametrize(
    ("labels", "replicas"),
    [({}, 8), ({"com.openfaas.scale.max": "5"}, 5), ({"com.openfaas.scale.min": "9"}, 9)],
)
async def test_a_new_version_keeps_the_size(labels: dict[str, str], replicas: int) -> None:
    gateway = Gateway()
    gateway.replicas = 8
    await gateway.administer("PUT", service="web", image="fn:2", labels=labels)
    assert gateway.changes[0][1]["Mode"] == {"Replicated": {"Replicas": replicas}}


@pytest.mark.parametrize(("seconds", "drain"), [(3, 60), (300, 300)])
async def test_a_task_that_stops_has_the_time_of_a_call(seconds: int, drain: int) -> None:
    gateway = Gateway(seconds)
    await gateway.administer("PUT", service="web", image="fn:2")
    assert gateway.changes[0][1]["Swarmlet"] == {"DrainConnections": drain * 10**9}
