"""What a gateway does while tasks, nodes and the leader come and go, and what it writes."""

from __future__ import annotations

import json
import time
from dataclasses import replace
from ipaddress import ip_network
from pathlib import Path
from typing import Any, cast
from unittest.mock import AsyncMock, patch

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from swarmlet.addons.functions.errors import CallFailed
from swarmlet.addons.functions.gateway import Gateway as Served
from swarmlet.addons.functions.invoker import FRESH_SECONDS, LOOK_SECONDS, Calls
from swarmlet.addons.functions.queue import Queue, Waiting
from swarmlet.addons.functions.scaling import USED, Used
from swarmlet.addons.functions.system import Administration
from swarmlet.cli.main import run
from swarmlet.client.asyncclient import Daemon
from swarmlet.client.sync import Refused, Unreachable
from swarmlet.http.connections import CLIENTS_PER_USER_MAX
from swarmlet.http.exchange import Body, Query, Relayed, Request, Response
from tests.addons.ingress.daemons import LOSS_SECONDS, Pretended


class Gateway(Pretended):
    def __init__(self, seconds: float = 60) -> None:
        super().__init__()
        self.calls = Calls(cast(Daemon, self), seconds)

    async def call(self) -> float:
        """Return the seconds until a task was reached."""
        began = trio.current_time()
        async with self.calls.reach("web"):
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


async def test_a_task_that_runs_comes_before_one_that_starts(autojump_clock: MockClock) -> None:
    gateway = Gateway()
    gateway.tasks["new"] = "preparing"
    async with gateway.calls.reach("web"):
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


@pytest.mark.parametrize("listening", [{"old", "new"}, {"old"}], ids=["listens", "not yet"])
async def test_a_new_task_is_tried_though_connections_are_kept(
    autojump_clock: MockClock, listening: set[str]
) -> None:
    gateway = Gateway()
    gateway.tasks["new"], gateway.listening = "running", listening
    for _ in range(2):
        kept = AsyncMock(begin_again=lambda: True)
        await gateway.calls.function("web").idle.give_back("old", kept)
    async with gateway.calls.reach("web"):
        assert gateway.tried == []
        for _ in range(3):
            await gateway.call()
    assert gateway.tried == ["new"] * (3 if "new" in listening else 1)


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


async def test_connections_to_a_removed_function_are_closed(autojump_clock: MockClock) -> None:
    gateway, kept = Shared(), AsyncMock(begin_again=lambda: True)
    await gateway.calls.function("web").idle.give_back("old", kept)
    gateway.is_removed = True
    await gateway.keep_sizes()
    kept.aclose.assert_awaited()


async def test_calls_at_the_same_time_share_a_look(autojump_clock: MockClock) -> None:
    gateway = Shared()
    await gateway.call()
    await trio.sleep(2 * FRESH_SECONDS)
    async with trio.open_nursery() as nursery:
        for _ in range(50):
            nursery.start_soon(gateway.call)
    assert gateway.looks == 2


@pytest.mark.parametrize("proxy", ["192.0.2.0/24", "198.51.100.1"])
async def test_a_call_keeps_its_id_and_only_a_trusted_proxy_names_the_caller(proxy: str) -> None:
    daemon = cast(Daemon, Pretended())
    gateway = Served(daemon, seconds=60, password="p", proxies=[ip_network(proxy)])
    claimed = dict.fromkeys(("x-forwarded-for", "x_forwarded_for", "x-real-ip"), "10.0.0.1")
    queue = gateway._queue = AsyncMock()
    headers = {"host": "gateway", "x-call-id": "of the caller", **claimed}
    request = request_of("POST", "/async-function/web")
    lines = tuple(headers.items())
    await gateway.respond(replace(request, address="192.0.2.7", headers=headers, lines=lines))
    (kept,) = queue.add.call_args.args
    caller = claimed if proxy == "192.0.2.0/24" else {"X-Forwarded-For": "192.0.2.7"}
    assert kept.headers == (
        *caller.items(),
        ("X-Forwarded-Host", "gateway"),
        ("X-Call-Id", "of the caller"),
    )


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


async def test_functions_that_hang_leave_room_for_others(autojump_clock: MockClock) -> None:
    class Hanging(Pretended):
        async def ask(self, method: str, path: str, document: Any = None, **query: Any) -> Any:
            if "hangs" in path:
                await trio.sleep_forever()
            return await super().ask(method, path, document, **query)

    gateway = Served(cast(Daemon, Hanging()), seconds=60, password="p")
    begin = AsyncMock()

    async def call(name: str) -> int:
        relayed = await gateway.respond(request_of("GET", f"/function/{name}"))
        assert isinstance(relayed, Relayed)
        refusal = await relayed.run(begin)
        return refusal.status if isinstance(refusal, Response) else int(begin.call_args.args[0])

    async with trio.open_nursery() as nursery:
        for name in ("hangs", "hangs-too") * (CLIENTS_PER_USER_MAX // 2):
            nursery.start_soon(call, name)
        await wait_all_tasks_blocked()
        assert len(nursery.child_tasks) < CLIENTS_PER_USER_MAX
        assert [await call("hangs"), await call("web")] == [429, 200]
    assert await call("hangs") == 504


async def test_a_daemon_that_is_full_is_asked_once(autojump_clock: MockClock) -> None:
    gateway = Gateway()
    with (
        patch.object(gateway, "upgrade", side_effect=Refused(429, "too many")) as upgrade,
        pytest.raises(CallFailed) as failed,
    ):
        await gateway.call()
    assert (failed.value.status, upgrade.call_count) == (429, 1)


async def test_a_known_task_will_do_unless_its_function_is_gone(autojump_clock: MockClock) -> None:
    refused, removed = Shared(), Shared()
    await refused.call()
    await removed.call()
    await trio.sleep(2 * FRESH_SECONDS)
    with patch.object(refused, "ask", side_effect=Refused(503, "no leader")):
        await refused.call()
    removed.is_removed = True
    with pytest.raises(CallFailed, match="there is no function web"):
        await removed.call()


@pytest.mark.parametrize("is_overtaken", [False, True])
async def test_a_busy_gateway_tells_its_need_whatever_another_has_just_said(
    autojump_clock: MockClock, is_overtaken: bool
) -> None:
    gateway, ahead = Shared(), time.time() + 60
    gateway.labels[USED] = Used(1, ahead, ahead).write()
    gateway.calls.function("web").calls["old"] = 300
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
    gateway.extension["Autoscale"] = {"Max": 2}  # so that the gateway itself changes nothing
    nursery.start_soon(gateway.calls.keep_sizes)
    for _ in range(3):
        await trio.sleep(2 * LOOK_SECONDS)
        before = gateway.lists
        await gateway.call()
    await trio.sleep(2 * LOOK_SECONDS)
    assert gateway.lists == before
    gateway.tasks, gateway.listening = {"new": "running"}, {"old", "new"}
    gateway.changed.set()
    await trio.sleep(0.01)
    await gateway.call()
    assert gateway.tried[-1] == "new"
