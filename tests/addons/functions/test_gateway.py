"""What a gateway does while tasks, nodes and the leader come and go, and what it writes."""

from __future__ import annotations

import json
import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any, cast
from unittest.mock import AsyncMock, Mock, patch

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from swarmlet.addons.functions.errors import CallFailed
from swarmlet.addons.functions.invoker import LOOK_SECONDS, Calls
from swarmlet.addons.functions.queue import Queue, Waiting
from swarmlet.addons.functions.scaling import USED, Used
from swarmlet.addons.functions.system import Administration
from swarmlet.addons.proxy.backends import Backend
from swarmlet.addons.proxy.feed import Service, Table, Task
from swarmlet.cli.main import run
from swarmlet.client.asyncclient import Daemon
from swarmlet.client.sync import Refused, Unreachable
from swarmlet.http.exchange import Body, Query, Request
from tests.addons.functions.daemons import LOSS_SECONDS, Pretended


class Port(Backend):
    """Of a task of *gateway*, without a socket."""

    def __init__(self, gateway: Gateway, task: str) -> None:
        super().__init__(gateway.calls.loop, task, "", 8080)
        self._gateway = gateway

    def connect(self, done: Callable[[Any], None]) -> Any:
        done(object() if self.task in self._gateway.listening else "connection refused")
        return Mock()

    def keep(self, sock: object) -> None:
        pass


class Gateway(Pretended):
    """Its node has the addresses of the tasks `old` and `new`, and counts none as ready."""

    def __init__(self, seconds: float = 60) -> None:
        super().__init__()
        self.listening = {"old"}
        self.calls = Calls(Mock(), cast(Daemon, self), seconds)
        self.calls.feed.backend = lambda task, port: Port(self, task.id)
        self.tell_ready()

    def tell_ready(self, *ready: str) -> None:
        tasks = tuple(Task(id_, f"of-{id_}", "", id_ in ready) for id_ in ("old", "new"))
        self.calls.feed.take(Table((Service("web", tasks, is_function=True),)))

    async def call(self) -> float:
        """Return the seconds until a task was reached."""
        began, function = trio.current_time(), self.calls.enter("web")
        try:
            await self.calls.reach(function, began)
        finally:
            self.calls.leave(function)
        return trio.current_time() - began

    async def administer(self, method: str, path: str = "functions", **document: Any) -> None:
        request = request_of(method, f"/system/{path}", **document)
        await Administration(cast(Daemon, self), self.calls).respond(request, path)


def request_of(method: str, path: str, **document: Any) -> Request:
    return Request(
        method=method,
        target=path,
        path=path,
        version=(0, 0),
        query=Query(""),
        headers={},
        body=Body.of(json.dumps(document).encode()),
    )


async def test_a_task_with_a_warning_is_called(autojump_clock: MockClock) -> None:
    gateway = Gateway()
    gateway.error = "the disk of node h1 is nearly full"
    assert await gateway.call() == 0


@pytest.mark.parametrize(("seconds", "start"), [(60, 45), (600, 110)])
async def test_a_slow_start_has_the_time_of_the_call(
    autojump_clock: MockClock, seconds: int, start: int
) -> None:
    gateway = Gateway(seconds)
    gateway.listening = set()
    with trio.fail_after(seconds), pytest.raises(CallFailed, match="cannot be reached"):
        await gateway.call()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(gateway.call)
        await trio.sleep(start)
        gateway.listening = {"old"}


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
    queue = Queue(daemon, Calls(Mock(), daemon, 60))
    await queue.add(Waiting("web", "POST", "/", (), b""))
    nursery.start_soon(queue.work)
    await wait_all_tasks_blocked()
    assert asked == ["/configs", "/configs/call-lease-1"]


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


class Shared(Gateway):
    """Its service is changed by others as well."""

    is_removed = is_overtaken = False
    looks = 0

    def scale_elsewhere(self) -> None:
        then = time.time() - 3
        self.replicas, self.labels[USED] = 5, Used(5, then, then).write()

    async def ask(self, method: str, path: str, document: Any = None, **query: Any) -> Any:
        await trio.sleep(0.01)
        self.looks += path == "/tasks"
        if self.is_removed and path != "/swarmlet/watch":
            return []
        if method == "POST" and self.is_overtaken:
            self.is_overtaken = False
            self.scale_elsewhere()
            raise Refused(500, "update out of sequence")
        if method == "POST":
            self.replicas = document["Mode"]["Replicated"]["Replicas"]
            self.labels = dict(document["Labels"])
        return await super().ask(method, path.replace("abc", "web"), document, **query)

    async def keep_sizes(self) -> None:
        with trio.move_on_after(2 * LOOK_SECONDS):
            await self.calls.keep_sizes()


async def test_a_quiet_gateway_leaves_a_busy_one_its_tasks(autojump_clock: MockClock) -> None:
    gateway = Shared()
    await gateway.call()
    gateway.scale_elsewhere()
    await gateway.keep_sizes()
    assert gateway.replicas == 5


@pytest.mark.parametrize("replicas", [0, 1], ids=["from zero", "to zero"])
async def test_a_size_is_decided_again_if_another_gateway_was_first(
    autojump_clock: MockClock, replicas: int
) -> None:
    gateway = Shared()
    gateway.labels |= {"com.openfaas.scale.zero": "true", USED: "1 1 1"}
    gateway.replicas, gateway.is_overtaken = replicas, True
    await (gateway.keep_sizes() if replicas else gateway.call())
    assert gateway.replicas == 5


async def test_a_size_by_hand_stands_if_another_gateway_was_first(
    autojump_clock: MockClock,
) -> None:
    gateway = Shared()
    gateway.is_overtaken = True
    await gateway.administer("POST", "scale-function/web", replicas=2)
    await gateway.keep_sizes()
    assert gateway.replicas == 2


async def test_a_call_does_not_wait_for_a_function_that_was_removed(
    autojump_clock: MockClock,
) -> None:
    gateway = Shared()
    gateway.tasks = {}
    await gateway.calls.look(gateway.calls.function("web"))
    gateway.is_removed = True
    with pytest.raises(CallFailed, match="there is no function web"):
        await gateway.call()


@pytest.mark.parametrize("tasks", [{}, {"new": "preparing"}], ids=["not placed", "placed"])
async def test_calls_that_wait_for_a_start_share_their_looks(
    autojump_clock: MockClock, tasks: dict[str, str]
) -> None:
    async def looks_of(calls: int) -> int:
        gateway = Shared()
        gateway.replicas, gateway.tasks = 0, tasks
        async with trio.open_nursery() as nursery:
            for _ in range(calls):
                nursery.start_soon(gateway.call)
                await trio.sleep(1 / calls)
            gateway.looks = 0
            await trio.sleep(10)
            gateway.tasks, gateway.listening = {"new": "running"}, {"new"}
        return gateway.looks

    assert await looks_of(20) <= 2 * await looks_of(1)


async def test_first_calls_without_a_leader_fail_together(autojump_clock: MockClock) -> None:
    gateway = Gateway()
    gateway.has_leader = False

    async def call() -> None:
        with pytest.raises(CallFailed, match="does not have a leader"):
            await gateway.call()

    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(call)
    assert trio.current_time() == LOSS_SECONDS
    gateway.has_leader = True
    await gateway.call()


async def test_a_deployment_that_meets_a_scaling_keeps_its_size(autojump_clock: MockClock) -> None:
    gateway = Shared()
    gateway.is_overtaken = True
    await gateway.administer("PUT", service="web", image="fn:2")
    assert gateway.changes[0][1]["TaskTemplate"]["ContainerSpec"]["Image"] == "fn:2"
    assert gateway.replicas == Used.read(gateway.labels).tasks == 5


@pytest.mark.parametrize("is_overtaken", [False, True])
async def test_a_busy_gateway_tells_its_need_whatever_another_has_just_said(
    autojump_clock: MockClock, is_overtaken: bool
) -> None:
    gateway, ahead = Shared(), time.time() + 60
    gateway.labels[USED] = Used(1, ahead, ahead).write()
    gateway.calls.function("web").in_flight = 300
    gateway.is_overtaken = is_overtaken
    with patch.object(gateway, "scale_elsewhere"):
        await gateway.keep_sizes()
    assert gateway.replicas == Used.read(gateway.changes[0][1]["Labels"]).tasks == 6


async def test_a_rollback_leaves_calls_a_task() -> None:
    gateway = Gateway()
    await gateway.administer("PUT", service="web", image="fn:2")
    assert gateway.changes[0][1]["RollbackConfig"]["Order"] == "start-first"


async def test_a_size_that_the_swarm_chooses_is_left_alone(autojump_clock: MockClock) -> None:
    gateway = Shared()
    gateway.replicas, gateway.extension = 3, {"Autoscale": {"Min": 2, "Max": 4}}
    await gateway.call()
    await gateway.keep_sizes()
    assert gateway.changes == []


@pytest.mark.parametrize("name", ["new", "web"])
@pytest.mark.parametrize("is_file", [True, False])
async def test_no_registry_is_asked_for_the_file_of_a_module(
    tmp_path: Path, name: str, is_file: bool
) -> None:
    (module := tmp_path / "site.wasm").write_bytes(b"\0asm")
    words = ["function", "deploy", "--image", str(module) if is_file else "site.wasm", name]
    with patch("swarmlet.cli.function._Gateway.ask") as ask, patch("swarmlet.cli.wasm._has"):
        assert run(["-H", f"unix://{tmp_path}/none", *words]) == 0
    method, target, document = ask.call_args.args
    path, _, query = target.partition("?")
    request, gateway = replace(request_of(method, path, **document), query=Query(query)), Gateway()
    await Administration(cast(Daemon, gateway), gateway.calls).respond(request, "functions")
    assert gateway.changes[0][2].get("queryRegistry", True) is not is_file


async def test_with_a_watch_functions_are_listed_only_after_a_change(
    autojump_clock: MockClock, nursery: trio.Nursery
) -> None:
    gateway = Gateway()
    gateway.changed = trio.Event()
    gateway.tell_ready("old")
    gateway.extension["Autoscale"] = {"Max": 2}  # so that the gateway itself changes nothing
    nursery.start_soon(gateway.calls.keep_sizes)
    for _ in range(3):
        await trio.sleep(2 * LOOK_SECONDS)
        before = gateway.lists
        await gateway.call()
    await trio.sleep(2 * LOOK_SECONDS)
    assert gateway.lists == before
    gateway.changed.set()
    await trio.sleep(2 * LOOK_SECONDS)
    assert gateway.lists > before


async def test_a_call_to_a_ready_task_needs_no_leader(autojump_clock: MockClock) -> None:
    gateway = Gateway()
    gateway.has_leader = False
    gateway.tell_ready("old")
    assert await gateway.call() == 0


async def test_a_first_call_waits_for_a_daemon_that_restarts(autojump_clock: MockClock) -> None:
    gateway = Gateway()
    async with trio.open_nursery() as nursery:
        with patch.object(gateway, "ask", side_effect=Unreachable("no daemon answers")):
            nursery.start_soon(gateway.call)
            await trio.sleep(3)


async def test_a_worker_without_a_gateway_does_not_deny_a_function() -> None:
    answers = [Refused(404, "not found"), Refused(503, "not a manager")]
    calls = Calls(Mock(), Mock(ask=AsyncMock(side_effect=answers)), 60)
    with pytest.raises(Refused, match="not a manager"):
        await calls.look(calls.function("echo"))


async def test_names_that_callers_make_up_are_forgotten() -> None:
    calls = Gateway().calls
    calls.leave(calls.enter("unknown"))
    assert "unknown" not in calls.functions
