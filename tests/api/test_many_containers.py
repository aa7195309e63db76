"""What a call costs beside the containers of many tasks."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from unittest.mock import Mock

import pytest
import trio

from swarmlet.api.containers import lookup
from swarmlet.api.host import batches
from swarmlet.cluster.assignment import Assignment
from swarmlet.daemon.imagegc import images_of_tasks
from swarmlet.engine.records import ContainerConfig
from swarmlet.engine.tasks import TaskDetails
from swarmlet.runtime.spec import Root
from swarmlet.runtime.state import Status
from tests.api.fake import H1
from tests.api.test_node_calls import rootfs
from tests.images.test_cost import count

TASKS = 8


@pytest.fixture
async def node(api):
    node = api.fake.nodes[H1]
    for number in range(TASKS):
        node.supervisor.add(f"task{number}", f"web.{number}.task{number}")
    return node


async def test_a_short_id_is_compared_with_ids_alone(node, monkeypatch):
    looks = [count(monkeypatch, node.engine.tasks, name) for name in ("get", "has")]
    assert lookup.find_container(node, "task3").id == "task3.0"
    assert [one.call_count for one in looks] == [1, 1]


@pytest.mark.parametrize("path", ["/containers/json", "/images/json", "/networks/bridge"])
async def test_containers_may_go_while_they_are_described(api, node, monkeypatch, path):
    monkeypatch.setattr(batches, "ROWS_AT_ONCE", 1)
    described = count(monkeypatch, node.engine.tasks, "get")

    async def remove_all():
        while not described.called:
            await trio.lowlevel.checkpoint()
        node.supervisor.containers.clear()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(remove_all)
        reply = await api.call("GET", path)
    assert reply.status == 200
    assert "task0" not in str(reply.json)
    assert described.call_count < TASKS


async def test_inspecting_a_network_describes_only_its_members(api, node, monkeypatch):
    made = await api.call("POST", "/networks/create", {"Name": "shop", "Driver": "overlay"})

    def find(self, kind, id_, cls):
        return Mock(endpoints=[Mock(network=made.json["Id"] if id_ == "task3" else "other")])

    monkeypatch.setattr(Assignment, "find", find)
    described = count(monkeypatch, node.engine.tasks, "get")
    assert (await api.call("GET", "/networks/shop")).status == 200
    assert described.call_count == 1


async def test_rmi_of_a_spare_tag_or_an_unused_image_describes_no_container(api, node, monkeypatch):
    for name in "used", "unused":
        await api.call(
            "POST", f"/images/create?fromSrc=-&repo={name}&message={name}", body=rootfs()
        )
    await api.call("POST", "/images/used/tag?repo=spare")
    monkeypatch.setattr(node, "needed_images", lambda: {node.images.resolve("used").digest})
    described = count(monkeypatch, node.engine.tasks, "get")
    for name in "spare", "unused":
        assert (await api.call("DELETE", f"/images/{name}")).status == 200
    assert not described.called
    assert (await api.call("DELETE", "/images/used")).status == 409
    assert described.called


async def test_a_task_that_runs_but_is_assigned_no_more_keeps_its_image(api, node, monkeypatch):
    await api.call("POST", "/images/create?fromSrc=-&repo=used", body=rootfs())
    image = node.images.resolve("used")
    config = ContainerConfig(image=f"used@{image.digest}", network="host")
    node.containers["task0"] = TaskDetails(container="task0.0", name="web", config=config)
    states = node.supervisor.containers
    root = Root(layers=tuple(map(str, await node.images.unpack(image.digest))))
    states["task0.0"] = states["task0.0"].changed(spec=replace(states["task0.0"].spec, root=root))
    needed = partial(images_of_tasks, Assignment(), states.values(), node.images)
    monkeypatch.setattr(node, "needed_images", needed)
    reply = await api.call("POST", '/images/prune?filters={"dangling":["false"]}')
    assert reply.json["ImagesDeleted"] is None
    assert (await api.call("DELETE", "/images/used")).status == 409
    reply = await api.call("DELETE", f"/images/{image.id}?force=1")
    assert reply.status == 409
    assert "cannot be forced" in reply.json["message"]
    states["task0.0"] = states["task0.0"].changed(status=Status.EXITED)
    assert needed() == set()
    assert images_of_tasks(None, states.values(), node.images) == {image.digest}
