"""What it costs to find and to list tasks that have ended often."""

from __future__ import annotations

import pytest
import trio

from swarmlet.api.cluster import history
from swarmlet.api.host import turns
from swarmlet.model.identifiers import row_id
from tests.api.serving import Api
from tests.api.test_history import ends, see
from tests.api.test_services import create
from tests.images.test_cost import count

TASKS, ENDS = 5, 2


@pytest.fixture
async def task(api: Api) -> str:
    """The first of several."""
    await create(api, Mode={"Replicated": {"Replicas": TASKS}})
    tasks = api.fake.cluster.state.tasks
    assert len(tasks) == TASKS
    for id_ in tasks:
        see(api, id_, ends=ends(id_, ENDS), attempt=ENDS)
    return next(one.id for one in tasks.values() if one.slot == 1)


async def test_finding_one_makes_no_rows_of_the_others(
    api: Api, task: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    made = count(monkeypatch, history, "_past")
    for id_ in (task, row_id(f"{task}.0")):
        for reference in (id_, id_[:12], f"web.1.{id_}"):
            made.reset_mock()
            assert (await api.call("GET", f"/tasks/{reference}")).json["ID"] == id_
            assert made.call_count == ENDS
    assert (await api.call("GET", f"/tasks/web.2.{task}")).status == 404


async def test_other_work_has_its_turn_while_rows_are_made(
    api: Api, task: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(turns, "ROWS_AT_ONCE", 1)
    made, seen = count(monkeypatch, history, "_past"), set()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(api.call, "GET", "/tasks")
        while nursery.child_tasks:
            seen.add(made.call_count)
            await trio.lowlevel.checkpoint()
    assert len(seen) > TASKS
