"""Ended containers of a task that is still meant to run."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from swarmlet.engine.taskids import sidecar_id, with_key
from swarmlet.model import Desired
from swarmlet.runtime.spec import Mount
from swarmlet.runtime.values import changed
from tests.api.fake import H1
from tests.api.serving import Api


@pytest.mark.parametrize("desired", [Desired.RUNNING, Desired.SHUTDOWN, None])
async def test_rm_only_hides_what_keeps_a_task_from_running_twice(
    api: Api, desired: Desired | None
) -> None:
    node = api.fake.nodes[H1]
    node.engine.overrides._host = host = Mock()
    host.assignment.find.return_value = None if desired is None else Mock(desired=desired)
    ids = ["task.0", "task.1", sidecar_id("task.1", "first", 0)]
    for at, id_ in enumerate(ids):
        node.supervisor.add("task", "web.1.task", id_=id_, created_at=at)
        node.supervisor.end(id_, 0)
    for id_ in ids:
        assert (await api.call("DELETE", f"/containers/{id_}")).status == 204
    assert (await api.call("GET", "/containers/json?all=1")).json == []
    assert list(node.supervisor.containers) == ([] if desired is Desired.SHUTDOWN else ids[1:])


@pytest.mark.parametrize("short", [0, 1])
async def test_stats_have_the_ids_that_are_listed(api: Api, short: int) -> None:
    supervisor = api.fake.nodes[H1].supervisor
    for id_ in "task.0", "task.1":
        supervisor.add("task", "web.1.task", id_=id_)
        supervisor.end(id_, 1)
    ids = {with_key("task.0") if short else "task.0", "task.1"}
    for path, key in ("/containers/json", "Id"), ("/swarmlet/stats", "id"):
        rows = (await api.call("GET", f"{path}?all=1&shortids={short}")).json
        assert {row[key] for row in rows} == ids
    for id_ in ids:
        reply = await api.call("GET", f"/containers/{id_}/stats?stream=0&shortids={short}")
        assert reply.json["id"] == id_
    usage = (await api.call("GET", f"/system/df?type=container&shortids={short}")).json
    assert {row["Id"] for row in usage["Containers"]} == ids


async def test_stats_of_one_container_work_out_no_ids_of_other_tasks(
    api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    supervisor = api.fake.nodes[H1].supervisor
    for id_ in "a.0", "a.1", "b.0", "b.1":
        supervisor.add(id_[0], f"web.1.{id_[0]}", id_=id_)
        supervisor.end(id_, 1)
    keying = Mock(wraps=with_key)
    monkeypatch.setattr("swarmlet.engine.lookup.with_key", keying)
    await api.call("GET", "/containers/a.0/stats?stream=0&shortids=1")
    keying.assert_called_once_with("a.0")


async def test_a_hidden_container_holds_no_volume(api: Api) -> None:
    node = api.fake.nodes[H1]
    state = node.supervisor.add("task", "web.1.task")
    mount = Mount(target="/data", source=f"{node.engine.volumes.folder}/v/_data", type="volume")
    node.supervisor.containers[state.id] = state.changed(spec=changed(state.spec, mounts=(mount,)))
    node.supervisor.end(state.id, 0)
    assert node.engine.volume_users.of("v") == [state.id]
    assert (await api.call("DELETE", f"/containers/{state.id}")).status == 204
    assert state.id in node.supervisor.containers
    assert node.engine.volume_users.of("v") == []


async def test_a_removed_container_stays_hidden_for_the_next_daemon(api: Api) -> None:
    node = api.fake.nodes[H1]
    state = node.supervisor.add("task", "web.1.task")
    node.supervisor.end(state.id, 0)
    assert (await api.call("DELETE", f"/containers/{state.id}")).status == 204
    node.engine.executor.records.forget(state.id)
    await node.engine.executor.records.load()
    assert (await api.call("GET", "/containers/json?all=1")).json == []

    node.supervisor.containers[state.id] = state.changed(created_at=state.created_at + 1)
    assert not node.engine.executor.records.of(state.id).is_removed


@pytest.mark.parametrize("desired", [Desired.RUNNING, Desired.SHUTDOWN, None])
async def test_rm_v_takes_the_volumes_that_no_later_container_needs(
    api: Api, desired: Desired | None
) -> None:
    node = api.fake.nodes[H1]
    volumes = node.engine.volumes
    node.engine.overrides._host = host = Mock()
    host.assignment.find.return_value = None if desired is None else Mock(desired=desired)
    for attempt in range(2):
        names = ("named", "task-0", f"task-{attempt}.image-0")
        for name in names:
            volumes.create(name, labels={}, options={}, anonymous=name != "named")
        mounts = (Mount(target=f"/{n}", source=str(volumes.data(n)), type="volume") for n in names)
        state = node.supervisor.add("task", "web.1.task", id_=f"task.{attempt}")
        spec = changed(state.spec, mounts=tuple(mounts))
        node.supervisor.containers[state.id] = state.changed(spec=spec)
        node.supervisor.end(state.id, 0)
    await api.call("DELETE", "/containers/task.0?v=1")
    assert set(volumes.all()) == {"named", "task-0", "task-1.image-0"}
    await api.call("DELETE", "/containers/task.1?v=1")
    assert set(volumes.all()) == ({"named"} if desired is Desired.SHUTDOWN else {"named", "task-0"})
