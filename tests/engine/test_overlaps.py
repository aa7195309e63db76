"""A call comes while another one on the same container is half done: both keep their promises."""

from __future__ import annotations

from contextlib import AsyncExitStack
from unittest.mock import AsyncMock, Mock

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from swarmlet.api.containers.lifecycle import update_container
from swarmlet.engine.container import Container
from swarmlet.engine.engine import Engine
from swarmlet.engine.errors import NoSuch
from swarmlet.engine.records import ContainerConfig, MountKind, MountPoint
from swarmlet.engine.volumes.backup import at_rest
from tests.engine.test_engine import engine as engine  # the fixture
from tests.engine.test_races import commit

pytestmark = pytest.mark.level4


async def run(engine: Engine, **more) -> Container:
    config = ContainerConfig(image="busybox", command=("sleep", "999"), network="none", **more)
    container = await engine.create(config)
    await engine.start(container)
    return container


async def test_a_stop_does_not_take_the_end_of_an_earlier_run_for_its_own(engine):
    container = await run(engine)

    async def stop():
        await engine.stop(container, grace=0)
        assert container.rests

    async with trio.open_nursery() as nursery, container.lock:
        await engine.supervisor.stop(container.id, grace=0)
        nursery.start_soon(engine.start, container)
        await wait_all_tasks_blocked()
        nursery.start_soon(stop)
        await wait_all_tasks_blocked()


async def test_restarts_that_overlap_do_not_remove_a_container_with_rm(engine, monkeypatch):
    container, stop = await run(engine, auto_remove=True), engine.stop

    async def overtaken(*args, **how):
        monkeypatch.undo()
        await engine.restart(container, grace=0)
        await stop(*args, **how)

    monkeypatch.setattr(engine, "stop", overtaken)
    await engine.restart(container, grace=0)
    assert container.runs


@pytest.mark.parametrize("verb", ["stop", "kill"])
async def test_a_paused_container_is_ended_though_another_call_lets_it_go_on(
    engine, monkeypatch, verb
):
    container = await run(engine)
    await engine.pause(container)

    async def overtaken(id_):
        monkeypatch.undo()
        await engine.unpause(container)
        await engine.supervisor.unpause(id_)

    monkeypatch.setattr(engine.supervisor, "unpause", overtaken)
    await (engine.stop(container, grace=0) if verb == "stop" else engine.kill(container, "TERM"))
    assert container.rests == (verb == "stop")  # as a first process, sleep does not heed SIGTERM


@pytest.mark.parametrize("order", [1, -1], ids=["commit first", "backup first"])
async def test_a_container_stands_still_until_the_last_copy_is_made(engine, order):
    point = MountPoint(kind=MountKind.VOLUME, source="data", target="/data")
    container, supervisor = await run(engine, mounts=(point,)), engine.supervisor
    first, second = [engine.still(container), at_rest(supervisor, engine.volumes.data("data"))][
        ::order
    ]
    async with AsyncExitStack() as longer:
        async with first:
            await longer.enter_async_context(second)
        assert supervisor.driver.is_frozen(container.id)
    assert not supervisor.driver.is_frozen(container.id)


async def test_the_end_of_a_copy_does_not_undo_a_users_pause(engine):
    container = await run(engine)
    async with engine.still(container):
        await engine.unpause(container)
        await engine.pause(container)
    assert engine.supervisor.driver.is_frozen(container.id)


async def test_a_commit_that_a_removal_cuts_off_leaves_no_layer(engine, monkeypatch, tmp_path):
    container = await run(engine)

    async def overtaken(*_):
        nursery.start_soon(lambda: engine.remove(container, force=True))
        await trio.sleep_forever()

    monkeypatch.setattr(engine.images, "take_layer", overtaken)
    async with trio.open_nursery() as nursery:
        with pytest.raises(NoSuch):
            await commit(engine, container)
    assert list((tmp_path / "images/ingest").iterdir()) == []


async def test_leaving_a_network_is_an_event_though_the_process_ends_meanwhile(engine, monkeypatch):
    container, told = await run(engine), []

    async def overtaken(*_):
        await engine.supervisor.stop(container.id, grace=0)

    monkeypatch.setattr(engine.overlays, "leave", overtaken)
    monkeypatch.setattr(engine.networks, "tell", lambda action, *_: told.append(action))
    await engine.disconnect(container, "none")
    assert told == ["disconnect"]


def call_about(engine: Engine, container: Container, body: object = None) -> Mock:
    """A call of the API in whose query every flag is set."""
    request = Mock(version=(1, 50), query=Mock(text=lambda _: ""))
    request.body.json = AsyncMock(return_value=body)
    node = Mock(engine=engine, supervisor=engine.supervisor)
    return Mock(node=node, request=request, params={"id": container.id})


async def test_updates_that_overlap_all_count(engine):
    container = await run(engine)
    async with trio.open_nursery() as nursery:
        for body in ({"PidsLimit": 50}, {"CpuShares": 300}):
            nursery.start_soon(update_container, call_about(engine, container, body))
    limits = container.record.config.limits
    assert (limits.pids, limits.cpu_shares) == (50, 300)


async def test_a_paused_container_gets_its_stop_signal_and_then_goes_on(engine, monkeypatch):
    container, actions, signal = await run(engine), [], engine.supervisor.kill

    async def kill(id_, name):
        assert engine.supervisor.driver.is_frozen(id_)
        await signal(id_, name)

    await engine.pause(container)
    monkeypatch.setattr(engine.supervisor, "kill", kill)
    monkeypatch.setattr(engine, "tell", lambda _, action, **more: actions.append(action))
    await engine.stop(container, grace=0)
    assert actions == ["kill", "unpause", "kill", "die", "stop"]  # the second: no grace is left
