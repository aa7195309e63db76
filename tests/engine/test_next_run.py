"""A call is about one run of a container, and the next one begins before it is answered."""

from __future__ import annotations

import errno
from contextlib import aclosing
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from swarmlet.api.containers.attach import attach_container
from swarmlet.engine.container import Attacher, Container
from swarmlet.engine.engine import Engine
from swarmlet.engine.errors import LocalError
from swarmlet.engine.lifecycle import Stage
from swarmlet.engine.records import ContainerConfig
from swarmlet.engine.start import SavedLog
from swarmlet.runtime.failures import RuntimeFailure
from swarmlet.runtime.logs.reader import listing
from tests.engine.test_engine import create
from tests.engine.test_engine import engine as engine  # the fixture
from tests.engine.test_overlaps import call_about, run

pytestmark = pytest.mark.level4


async def cat(engine: Engine) -> Container:
    config = ContainerConfig(image="busybox", command=("cat",), network="none", open_stdin=True)
    return await engine.create(config)


async def run_once(engine: Engine, container: Container) -> None:
    await engine.start(container)
    await engine.waiter(container)()


async def hellos(log) -> int:
    async with aclosing(log):
        return str([piece async for piece in log]).count("hello")


async def test_a_wait_has_the_exit_code_of_its_own_run(engine):
    container = await run(engine)
    waits = [engine.waiter(container, condition) for condition in ("next-exit", "not-running")]
    await engine.stop(container, grace=0)
    waits.append(engine.waiter(container))
    await engine.start(container)
    with trio.fail_after(10):
        assert [await wait() for wait in waits] == [137] * 3


async def test_a_session_ends_with_its_run_and_leaves_the_next_one_its_input(engine):
    container = await cat(engine)
    await engine.start(container)
    async with await engine.attach(container) as session:
        await engine.restart(container, grace=0)
        await session.close_stdin()
        with trio.fail_after(10):
            assert (await session.wait()).code == 137
    async with await engine.attach(container) as session:
        await session.stdin.send_all(b"a")
        assert await session.stdout.receive_some() == b"a"


async def test_a_stop_does_not_wait_for_the_next_run(engine, monkeypatch):
    container = await run(engine)

    async def overtaken(*_):
        monkeypatch.undo()
        await engine.restart(container, grace=0)

    monkeypatch.setattr(engine.supervisor, "kill", overtaken)
    with trio.fail_after(10):
        await engine.stop(container, grace=-1)


async def test_a_client_that_attaches_late_in_a_start_gets_this_run(engine, monkeypatch):
    container, start, late = await cat(engine), engine.supervisor.start, []

    async def met(id_):
        late.append(Attacher(container))
        await start(id_)

    monkeypatch.setattr(engine.supervisor, "start", met)
    await engine.start(container)
    assert not container.attachers
    async with await late[0].wait() as session:
        await session.stdin.send_all(b"a")
        assert await session.stdout.receive_some() == b"a"


async def test_a_log_is_read_while_a_start_moves_it(engine, monkeypatch):
    container, remove, found = await create(engine), engine.supervisor.remove, []
    await run_once(engine, container)
    logs = [await engine.logs(container, follow=follow) for follow in (False, True)]

    async def met(id_, **how):
        await remove(id_, **how)
        found.extend([await hellos(log) for log in logs])

    monkeypatch.setattr(engine.supervisor, "remove", met)
    await engine.start(container)
    assert found == [1, 1]


async def test_a_start_that_fails_in_the_runtime_keeps_the_log(engine, monkeypatch):
    container = await create(engine)
    await run_once(engine, container)

    async def refuse(*_, **__):
        raise RuntimeFailure(container.id, "a mount has failed")

    monkeypatch.setattr(engine.supervisor.table, "ask", refuse)
    with pytest.raises(LocalError):
        await engine.start(container)
    monkeypatch.undo()
    assert await hellos(await engine.logs(container)) == 1
    log = await engine.logs(container)
    await run_once(engine, container)
    assert await hellos(log) == 2


async def test_a_start_that_the_daemons_end_has_cut_off_keeps_the_log(engine, monkeypatch):
    container = await create(engine)
    await run_once(engine, container)
    monkeypatch.setattr(engine.supervisor, "start", AsyncMock())
    async with container.lock:
        await engine.monitor.start(container)
        container.stage = Stage.FOUND  # as the next daemon has it
        await engine.monitor.settle(container)
    assert await hellos(await engine.logs(container)) == 1


async def test_the_client_of_a_start_that_failed_does_not_feed_the_next_run(engine, monkeypatch):
    container = await cat(engine)
    attached = await attach_container(call_about(engine, container))
    monkeypatch.setattr(engine.sandboxes, "connect", AsyncMock(side_effect=LocalError("taken")))
    with pytest.raises(LocalError):
        await engine.start(container)
    assert not container.attachers
    with trio.fail_after(10):
        await attached.run(AsyncMock())


async def test_no_file_of_a_log_is_compressed_while_a_start_moves_them(engine, monkeypatch):
    config = ContainerConfig(
        image="busybox",
        command=("sh", "-c", "mkdir /once && seq 3000"),
        network="none",
        log_options={"max-size": "4k", "max-file": "60"},
    )
    container = await engine.create(config)
    path, save, seen = engine.log_path(container.record), SavedLog.save, []

    def save_slowly(log: SavedLog) -> None:
        seen.append(listing(path))
        trio.from_thread.run(trio.sleep, 0.2)
        seen.append(listing(path))
        save(log)

    monkeypatch.setattr(SavedLog, "save", save_slowly)
    await run_once(engine, container)
    await run_once(engine, container)
    assert seen[0] == seen[1]


async def test_a_log_that_cannot_be_saved_stays_with_its_run(engine, monkeypatch):
    config = ContainerConfig(image="busybox", command=("echo", "hello"), network="none")
    container = await engine.create(config)
    await run_once(engine, container)
    with monkeypatch.context() as patch:
        patch.setattr(SavedLog, "save", Mock(side_effect=OSError(errno.ENOSPC, "no inode")))
        with pytest.raises(LocalError):
            await engine.start(container)
    await run_once(engine, container)
    assert await hellos(await engine.logs(container)) == 2
