"""/swarmlet/watch, with the real control of a leader."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from swarmlet.cluster.session import Report
from swarmlet.model import NodeId, Observation, TaskId, TaskState
from tests.specs.leader import Leader, leader

SECRET = {"Name": "token", "Data": "eHh4"}


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Leader]:
    async with leader(tmp_path) as made:
        yield made


async def cursor(node: Leader, kind: str, since: str = "", wait: float = 20) -> str:
    status, answer = await node.ask("GET", f"/swarmlet/watch?kind={kind}&since={since}&wait={wait}")
    assert status == 200, answer
    return str(answer["Cursor"])


async def test_it_returns_for_each_change_of_its_kinds_and_for_no_other(
    node: Leader, autojump_clock: MockClock
) -> None:
    seen = [await cursor(node, "secret")]
    await node.ask("POST", "/configs/create", SECRET)
    assert await cursor(node, "secret", seen[0], wait=3) == seen[0]
    assert trio.current_time() == 3

    async def follow() -> None:
        while True:
            seen.append(await cursor(node, "secret", seen[-1]))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(follow)
        await trio.sleep(0.1)
        await node.ask("POST", "/secrets/create", SECRET)
        await trio.sleep(0.1)
        version = (await node.ask("GET", "/secrets/token"))[1]["Version"]["Index"]
        await node.ask("POST", f"/secrets/token/update?version={version}", {"Labels": {"a": "b"}})
        await trio.sleep(0.1)
        await node.ask("DELETE", "/secrets/token")
        await trio.sleep(0.1)
        nursery.cancel_scope.cancel()
    assert len(seen) == 4


async def test_what_a_node_reports_is_a_change_of_tasks(node: Leader) -> None:
    tasks, secrets = await cursor(node, "task"), await cursor(node, "secret")
    report = Report(TaskId("a"), Observation(state=TaskState.RUNNING))
    node.leadership.observations.report(NodeId("n1"), [report], complete=False, now=0)
    assert await cursor(node, "task", tasks, wait=0) != tasks
    assert await cursor(node, "secret", secrets, wait=0) == secrets


@pytest.mark.parametrize("query", ["", "kind=tasks", *(f"kind=task&wait={n}" for n in ("x", 31))])
async def test_an_unknown_kind_or_a_bad_wait_is_refused(node: Leader, query: str) -> None:
    assert (await node.ask("GET", f"/swarmlet/watch?{query}"))[0] == 400


async def test_it_ends_with_the_leadership(node, autojump_clock, nursery):
    since = await cursor(node, "secret")

    async def step_down():
        await trio.sleep(2)
        node.leadership.ended.set()

    nursery.start_soon(step_down)
    status, _ = await node.ask("GET", f"/swarmlet/watch?kind=secret&since={since}")
    assert (status, trio.current_time()) == (503, 2)
