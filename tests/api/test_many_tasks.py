"""What it costs to find and to list tasks that have ended often, or have a large spec."""

from __future__ import annotations

import json
from dataclasses import replace
from urllib.parse import quote

import pytest
import trio

from swarmlet.api.cluster import containerlookup, taskhistory
from swarmlet.api.cluster import tasks as task_calls
from swarmlet.api.host import batches
from swarmlet.manager import hostconflicts
from swarmlet.model import NetworkSpec
from swarmlet.model.identifiers import row_id
from tests.api.fake import H2
from tests.api.serving import Api
from tests.api.test_services import create
from tests.api.test_taskhistory import ends, see
from tests.cli.world import open_shell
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
    made = count(monkeypatch, taskhistory, "_past")
    for id_ in (task, row_id(f"{task}.0")):
        for reference in (id_, id_[:12], f"web.1.{id_}"):
            made.reset_mock()
            assert (await api.call("GET", f"/tasks/{reference}")).json["ID"] == id_
            assert made.call_count == ENDS
    assert (await api.call("GET", f"/tasks/web.2.{task}")).status == 404


async def test_other_work_has_its_turn_while_rows_are_made(
    api: Api, task: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(batches, "ROWS_AT_ONCE", 1)
    made, seen = count(monkeypatch, taskhistory, "_past"), set()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(api.call, "GET", "/tasks")
        while nursery.child_tasks:
            seen.add(made.call_count)
            await trio.lowlevel.checkpoint()
    assert len(seen) > TASKS


async def create_large(api):
    container = {"Image": "busybox:1", "Env": ["A=" + "x" * 100_000]}
    mode = {"Replicated": {"Replicas": 20}}
    await create(api, TaskTemplate={"ContainerSpec": container}, Mode=mode)


async def test_a_brief_list_has_only_the_image_of_each_spec(api):
    await create_large(api)
    whole = (await api.call("GET", "/tasks", node=H2)).json
    assert [len(row["Spec"]["ContainerSpec"]["Env"][0]) for row in whole] == [100_002] * 20
    spec = {"ContainerSpec": {"Image": whole[0]["Spec"]["ContainerSpec"]["Image"]}}
    assert (await api.call("GET", "/tasks?brief=1")).json == [row | {"Spec": spec} for row in whole]


async def test_a_long_list_warns_too_while_nobody_can_lead(api):
    await create_large(api)
    follower = api.fake.nodes[H2]
    follower.status = replace(follower.status, leader=None, error="no manager leads")
    reply = await api.call("GET", "/tasks", node=H2)
    assert (len(reply.json), reply.headers["transfer-encoding"]) == (20, "chunked")
    assert "may be old" in reply.headers["warning"]


@pytest.mark.parametrize("line", ["service ps web", "node ps h1 h2 h3"])
def test_our_own_client_asks_for_the_brief_list(tmp_path, monkeypatch, line):
    with open_shell(tmp_path, monkeypatch) as shell:
        shell.type("swarmlet service create -d --name web busybox:1")
        shortened = count(monkeypatch, task_calls, "in_brief")
        assert "busybox:1" in shell.type(f"swarmlet {line}")[1]
        assert shortened.called


async def test_a_list_of_one_node_or_stack_makes_no_rows_of_the_others(api, task, monkeypatch):
    on_node = sum(one.node == H2 for one in api.fake.cluster.state.tasks.values())
    assert 0 < on_node < TASKS
    await create(api, Name="other", Labels={"stack": "small"})
    made = count(monkeypatch, taskhistory, "_past")
    rows = (await api.call("GET", f"/tasks?filters={quote(json.dumps({'node': [H2]}))}")).json
    assert {row["NodeID"] for row in rows} == {H2}
    assert made.call_count == ENDS * on_node
    made.reset_mock()
    by_label = quote(json.dumps({"label": ["stack=small"]}))
    assert (await api.call("GET", f"/tasks?filters={by_label}")).json
    assert not made.called


async def test_finding_a_container_names_no_other_task(api, task, monkeypatch):
    see(api, task, container=f"{task}.0")
    named = count(monkeypatch, containerlookup, "task_name")
    for reference in task, task[:12], f"{task}.0", f"web.1.{task}", "web.1":
        named.reset_mock()
        found = (await api.call("GET", f"/swarmlet/containers/{reference}")).json
        assert found["Container"] == f"{task}.0"
        assert named.call_count == 1
    named.reset_mock()
    assert (await api.call("GET", "/swarmlet/containers/nosuch")).status == 404
    assert not named.called


async def test_a_list_looks_at_the_hosts_and_writes_a_network_once(api, monkeypatch):
    api.fake.cluster.add_network(NetworkSpec(name="shop"))
    template = {"ContainerSpec": {"Image": "busybox:1"}, "Networks": [{"Target": "shop"}]}
    for name in "ab":
        await create(api, Name=name, TaskTemplate=template)
    looks = count(monkeypatch, hostconflicts, "holders_in")
    written = count(monkeypatch, task_calls, "write_network_brief")
    rows = (await api.call("GET", "/tasks")).json
    names = [one["Network"]["Spec"]["Name"] for row in rows for one in row["NetworksAttachments"]]
    assert names == ["shop"] * len(rows)
    assert len(rows) > 1
    assert (looks.call_count, written.call_count) == (0, 1)  # the list has its own look

    looks = count(monkeypatch, hostconflicts, "used_addresses")
    api.fake.cluster.add_network(NetworkSpec(name="yard"))
    assert {"shop", "yard"} < {row["Name"] for row in (await api.call("GET", "/networks")).json}
    assert looks.call_count == 1
