"""The engine's verbs act alike on a user's container and on a task's, with the real runtime."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import aclosing
from pathlib import Path

import pytest

from swarmlet.engine.container import Phase
from swarmlet.engine.engine import Engine
from swarmlet.engine.errors import Conflict
from swarmlet.engine.hostfiles import HostFiles
from swarmlet.engine.records import (
    ContainerConfig,
    ContainerRecord,
    Limits,
    Owner,
    Restart,
    RestartPolicy,
)
from swarmlet.engine.spec import SpecInputs, build
from swarmlet.engine.taskids import TASK_ID, TASK_NAME
from swarmlet.engine.tasks import AnyContainer
from swarmlet.model import ContainerTemplate, Desired, TaskTemplate
from swarmlet.network.assigned import AssignedTask
from tests.engine.engines import open_engine
from tests.lab import eventually

pytestmark = pytest.mark.level4

CONFIG = ContainerConfig(
    image="busybox", command=("sh", "-c", "echo up; exec sleep 1000"), network="none"
)
TASK = AssignedTask(
    "t1",
    "web.1.t1",
    Desired.RUNNING,
    TaskTemplate(container=ContainerTemplate(image="busybox")),
    (),
)


@pytest.fixture
async def engine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Engine]:
    monkeypatch.setattr("swarmlet.engine.overrides.assigned_task", lambda *_: TASK)
    async with open_engine(tmp_path) as (engine, _, _nursery):
        yield engine


async def run(engine: Engine, owner: Owner) -> str:
    """Start a container as its *owner* does, and return its id."""
    if owner is Owner.USER:
        await engine.start(container := await engine.create(CONFIG))
        return container.id
    image = engine.images.resolve("busybox")
    record = ContainerRecord(
        id="t1.0",
        name=TASK.name,
        created_at=0.0,
        config=CONFIG,
        image=image.digest,
        image_id=image.id,
    )
    inputs = SpecInputs(
        layers=await engine.starter.layers(image.digest),
        netns="private",
        addresses=(),
        resolver="",
        host_name="h",
        host_gateway="",
        host=HostFiles(),
        annotations={TASK_ID: TASK.id, TASK_NAME: TASK.name},
    )
    with engine.executor.creating(record.id):
        await engine.executor.create(record.id, build(record, inputs))
    await engine.executor.start(record.id)
    return record.id


def find(engine: Engine, id_: str) -> AnyContainer:
    return engine.containers.get(id_) or engine.tasks.get(engine.supervisor.containers[id_])


@pytest.mark.parametrize("owner", [Owner.USER, Owner.TASK])
async def test_each_verb_works_whoever_owns_the_container(engine: Engine, owner: Owner) -> None:
    id_ = await run(engine, owner)
    assert find(engine, id_).record.owner is owner
    assert not await engine.start(find(engine, id_))

    async def logged() -> list[bytes]:
        async with aclosing(await engine.logs(find(engine, id_))) as log:
            return [line async for piece in log for _, _, lines in piece for line in lines]

    assert await eventually(logged) == [b"up\n"]

    await engine.rename(find(engine, id_), "renamed")
    assert find(engine, id_).name == "renamed"
    with pytest.raises(Conflict):
        await engine.create(CONFIG, name="renamed")

    await engine.update(find(engine, id_), limits=Limits(pids=17), restart=None)
    assert find(engine, id_).record.config.limits.pids == 17
    assert engine.supervisor.containers[id_].spec.resources.pids_max == 17

    await engine.pause(find(engine, id_))
    assert find(engine, id_).phase is Phase.PAUSED
    await engine.unpause(find(engine, id_))

    wait = engine.waiter(find(engine, id_))
    assert await engine.stop(find(engine, id_), grace=0)
    assert await wait() == 137
    assert not await engine.stop(find(engine, id_))

    await engine.remove(find(engine, id_))
    assert not engine.containers
    assert not engine.supervisor.containers


async def test_what_only_its_service_decides_is_refused_for_a_task(engine: Engine) -> None:
    id_ = await run(engine, Owner.TASK)
    with pytest.raises(Conflict):
        await engine.update(find(engine, id_), limits=None, restart=RestartPolicy(Restart.ALWAYS))
    with pytest.raises(Conflict):
        await engine.update(find(engine, id_), limits=Limits(network_in=10**6), restart=None)
    await engine.stop(find(engine, id_), grace=0)
    with pytest.raises(Conflict):
        await engine.start(find(engine, id_))
