"""The engine alone, with the real runtime and images: calls that meet each other."""

from __future__ import annotations

import errno
import threading
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from unittest.mock import Mock

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from swarmlet.agent.taskvolumes import clear_volumes
from swarmlet.engine import recordfiles
from swarmlet.engine.container import Attacher, Container
from swarmlet.engine.engine import Engine
from swarmlet.engine.errors import Conflict, NoSuch
from swarmlet.engine.lifecycle import Dependency, Stage
from swarmlet.engine.records import (
    Attachment,
    ContainerConfig,
    Limits,
    MountKind,
    MountPoint,
    Restart,
    RestartPolicy,
)
from swarmlet.network.controller import ATTACH_AT_ONCE, HostNetwork
from swarmlet.runtime.sessions import Session
from swarmlet.runtime.supervisor import Supervisor
from swarmlet.util.waiting import run_stoppable
from tests.engine.engines import open_engine
from tests.lab import eventually

pytestmark = pytest.mark.level4


@pytest.fixture
async def engine(tmp_path: Path) -> AsyncIterator[Engine]:
    async with open_engine(tmp_path) as (engine, _, _nursery):
        yield engine


async def create(engine: Engine) -> Container:
    config = ContainerConfig(image="busybox", command=("echo", "hello"), network="none")
    return await engine.create(config, name="web")


async def test_who_attaches_gets_the_streams_though_another_gave_up(
    engine: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    container = await create(engine)
    first = trio.CancelScope()
    output: list[bytes] = []
    attach = Supervisor.attach

    async def attach_while_the_first_leaves(supervisor: Supervisor, id_: str) -> Session:
        session = await attach(supervisor, id_)
        first.cancel()
        await wait_all_tasks_blocked()
        return session

    async def leave() -> None:
        with first:
            await engine.attach(container)

    async def read() -> None:
        async with await engine.attach(container) as session:
            output.extend([bytes(data) async for data in session.stdout])

    monkeypatch.setattr(Supervisor, "attach", attach_while_the_first_leaves)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(leave)
        await wait_all_tasks_blocked()
        nursery.start_soon(read)
        await wait_all_tasks_blocked()
        await engine.start(container)
    assert b"".join(output) == b"hello\n"


async def test_containers_wait_for_their_networks_a_few_at_a_time(
    engine: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    inside: list[HostNetwork] = []

    async def wait_attached(network: HostNetwork, sandbox: str) -> None:
        inside.append(network)
        await trio.sleep_forever()

    monkeypatch.setattr(HostNetwork, "wait_attached", wait_attached)
    config = ContainerConfig(image="busybox", command=("true",))
    async with trio.open_nursery() as nursery:
        for number in range(ATTACH_AT_ONCE + 1):
            nursery.start_soon(engine.start, await engine.create(config, name=f"c{number}"))

        async def is_full() -> bool:
            return len(inside) >= ATTACH_AT_ONCE and inside[0].turns.is_crowded

        await eventually(is_full, within=30)
        assert len(inside) == ATTACH_AT_ONCE
        nursery.cancel_scope.cancel()


async def test_nothing_brings_back_a_container_that_is_being_removed(
    engine: Engine, tmp_path: Path
) -> None:
    container = await create(engine)
    changes: list[Callable[[], Awaitable[None]]] = [
        partial(engine.update, container, limits=Limits(pids=7), restart=None),
        partial(engine.rename, container, "shop"),
        partial(engine.disconnect, container, "none"),
        partial(engine.connect, container, "bridge", Attachment(network="bridge")),
    ]
    refused = 0

    async def come_late(change: Callable[[], Awaitable[None]]) -> None:
        nonlocal refused
        with pytest.raises(NoSuch):
            await change()
        refused += 1

    async with trio.open_nursery() as nursery, container.lock:
        nursery.start_soon(engine.remove, container)
        await wait_all_tasks_blocked()
        for change in changes:
            nursery.start_soon(come_late, change)
        await wait_all_tasks_blocked()
    assert refused == len(changes)
    assert list((tmp_path / "local/containers").iterdir()) == []


async def test_a_container_is_whole_before_anything_else_is_done_to_it(
    engine: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its name is found at once; a disk that refuses it takes it back from who did."""
    begun, refuse = threading.Event(), threading.Event()

    def keep(*_: object) -> None:
        begun.set()
        refuse.wait()
        raise OSError(errno.ENOSPC, "No space left on device")

    async def start() -> None:
        with pytest.raises(NoSuch):
            await engine.start(engine.find("web"))

    monkeypatch.setattr(recordfiles, "keep", keep)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(fail_to_create, engine)
        await eventually(begun.is_set)
        nursery.start_soon(start)
        await wait_all_tasks_blocked()
        refuse.set()
    assert engine.containers == {}


async def test_a_name_that_was_taken_while_the_managers_were_asked_is_refused(
    engine: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def find_while_another_comes(references: object) -> dict[str, Attachment]:
        monkeypatch.undo()
        await create(engine)
        return {}

    monkeypatch.setattr(engine.overlays, "find", find_while_another_comes)
    with pytest.raises(Conflict, match="already in use"):
        await create(engine)
    assert [container.name for container in engine.table.values()] == ["web"]


async def fail_to_create(engine: Engine) -> None:
    with pytest.raises(OSError, match="No space"):
        await create(engine)


async def test_a_forced_removal_waits_for_nobody(
    engine: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Whoever copies its files, starts it or changes it is told that it is gone."""

    async def stay() -> None:
        begun.set()
        await trio.sleep_forever()

    async def copy(container: Container) -> None:
        async with engine.files(container, writes=True):
            await stay()

    async def start(container: Container) -> None:
        async def never(_: object) -> tuple[str, ...]:
            await stay()
            raise AssertionError

        monkeypatch.setattr(engine.starter, "layers", never)
        await engine.start(container)

    async def change(container: Container) -> None:
        async with engine.monitor.hold(container):
            await stay()

    async def told(work: Callable[[Container], Awaitable[object]], container: Container) -> None:
        with pytest.raises(NoSuch):
            await work(container)

    for work in (copy, change, start):
        container, begun = await create(engine), trio.Event()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(told, work, container)
            await begun.wait()  # who waits for a thread is blocked, too
            nursery.start_soon(told, engine.start, container)  # which waits for the other
            await wait_all_tasks_blocked()
            with trio.fail_after(60):
                await engine.remove(container, force=True)
    assert engine.containers == {}


async def test_a_start_waits_for_who_writes_and_not_for_who_reads(engine: Engine) -> None:
    container = await create(engine)
    async with engine.files(container):
        with trio.fail_after(60):
            await engine.start(container)
            await engine.waiter(container)()
    started = trio.Event()

    async def start() -> None:
        await engine.start(container)
        started.set()

    async with trio.open_nursery() as nursery:
        async with engine.files(container, writes=True):
            nursery.start_soon(start)
            await wait_all_tasks_blocked()
            assert not started.is_set()
            await engine.rename(container, "other")
        with trio.fail_after(60):
            await started.wait()


async def test_work_in_a_thread_ends_with_who_wants_it() -> None:
    pieces: list[int] = []

    def work(go_on: Callable[[], None]) -> None:
        begun.set()
        while True:
            go_on()
            pieces.append(1)

    begun = threading.Event()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(run_stoppable, work)
        await trio.to_thread.run_sync(begun.wait)
        nursery.cancel_scope.cancel()
    count = len(pieces)
    assert await run_stoppable(lambda _: len(pieces)) == count
    with pytest.raises(ZeroDivisionError):
        await run_stoppable(lambda _: 1 // 0)


async def test_whoever_hears_an_event_finds_the_container_so(tmp_path: Path) -> None:
    """Compose inspects at `die`: if the container runs it waits for it, and else `up` ends."""
    heard: list[tuple[str, str]] = []
    engine: Engine

    def publish(kind: str, action: str, id_: str, _attributes: object) -> None:
        if kind == "container" and action in ("start", "die"):
            heard.append((action, str(engine.containers[id_].phase)))

    async with open_engine(tmp_path, publish) as (engine, _, _nursery):
        container = await create(engine)
        ended = engine.waiter(container, "next-exit")
        await engine.start(container)
        await ended()
        assert heard == [("start", "running"), ("die", "exited")]

        heard.clear()
        config = ContainerConfig(image="busybox", command=("sleep", "1000"), network="none")
        container = await engine.create(config, name="db")
        await engine.start(container)
        await engine.restart(container, grace=0)
        await engine.stop(container, grace=0)
        assert [phase for _, phase in heard] == ["running", "restarting", "running", "exited"]


async def test_what_was_stopped_and_came_back_at_a_boot_is_restarted_again(engine: Engine) -> None:
    always = RestartPolicy(Restart.ALWAYS)
    config = ContainerConfig(
        image="busybox", command=("sleep", "1000"), network="none", restart=always
    )
    container = await engine.create(config, name="db")
    await engine.start(container)
    await engine.stop(container, grace=0)
    container.stage = Stage.FOUND  # as the next daemon has it
    container.notifier.ring()
    await container.wait_until(lambda: container.stage is Stage.RUNNING)
    exits = container.exits
    await engine.supervisor.kill(container.id, "SIGKILL")
    await container.wait_until(lambda: container.exits > exits)
    assert not container.rests
    await engine.remove(container, force=True)


async def test_a_volume_that_a_task_has_claimed_is_in_use(engine: Engine) -> None:
    await engine.create_volume("data", labels={}, options={})
    engine.volumes.claims["task"] = {"data"}
    with pytest.raises(Conflict, match=r"in use - \[task\]"):
        await engine.remove_volume("data")


async def test_volumes_are_removed_without_a_look_at_all_containers_for_each(
    engine: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    looks = Mock(side_effect=vars(Supervisor)["containers"].fget)
    for name in ("one", "two", "six", "data"):
        await engine.create_volume(name, labels={}, options={})
    await engine.remove_volume("one")
    with monkeypatch.context() as patch:
        patch.setattr(Supervisor, "containers", property(looks))
        await engine.remove_volume("two")
        await engine.remove_volume("six")
    assert not looks.called
    # Those that come and go after that look count all the same: by hand, and of tasks.
    point = MountPoint(kind=MountKind.VOLUME, source="data", target="/data")
    config = ContainerConfig(
        image="busybox", command=("sleep", "1000"), network="none", mounts=(point,)
    )
    container = await engine.create(config)
    with pytest.raises(Conflict, match=container.id):
        await engine.remove_volume("data")
    await engine.start(container)
    spec = engine.supervisor.containers[container.id].spec
    assert engine.volume_users.all() == {"data": [container.id]}
    await engine.supervisor.create("task.0", replace(spec, annotations={}))
    await engine.remove(container, force=True)
    with pytest.raises(Conflict, match=r"in use - \[task\.0\]"):
        await engine.remove_volume("data")
    await engine.supervisor.remove("task.0", force=True)
    await engine.remove_volume("data")


async def test_only_its_own_stop_signal_switches_the_restart_policy_off(engine: Engine) -> None:
    config = ContainerConfig(
        image="busybox", command=("sleep", "1000"), network="none", stop_signal="SIGUSR1"
    )
    container = await engine.create(config)
    await engine.start(container)
    for signal, stopped in (("TERM", False), ("INT", False), ("QUIT", False), ("USR1", True)):
        await engine.kill(container, signal)  # a first process without a handler ignores it
        assert container.record.stopped is stopped, signal
    await engine.remove(container, force=True)


async def test_the_next_daemon_goes_on_counting_restarts(engine: Engine) -> None:
    twice = RestartPolicy(Restart.ON_FAILURE, 2)
    config = ContainerConfig(
        image="busybox", command=("sleep", "1000"), network="none", restart=twice
    )
    container = await engine.create(config)
    await engine.start(container)
    container.record = container.record.changed(restarts=2)
    container.streak = engine.new(container.record, Stage.FOUND).streak  # as the next daemon has it
    await engine.supervisor.kill(container.id, "SIGKILL")
    await container.wait_until(lambda: container.exits > 0)
    assert (container.rests, container.record.restarts) == (True, 2)


@pytest.mark.parametrize(("how", "end"), [("link", "stop"), ("ipc", "remove")])
async def test_a_start_waits_for_the_container_that_it_needs_while_that_is_to_start(
    engine: Engine, how: str, end: str
) -> None:
    config = ContainerConfig(image="busybox", command=("true",), network="none")
    db = await engine.create(config, name="db")
    tied = (
        replace(config, links=("db:db",)) if how == "link" else replace(config, ipc="container:db")
    )
    web = await engine.create(tied, name="web")
    db.run.restart_at = float("inf")
    db.move(Stage.WAITING)
    web.move(Stage.WAITING)
    assert engine.sandboxes.dependency_of(web) is Dependency.AWAITED
    await wait_all_tasks_blocked()
    await (engine.stop(db) if end == "stop" else engine.remove(db, force=True))
    with trio.fail_after(30):
        await web.wait_until(lambda: web.rests)
    assert web.error.lower().startswith(("cannot link", "cannot join"))


async def test_an_anonymous_volume_goes_with_the_last_container_that_has_it(engine: Engine) -> None:
    config = ContainerConfig(image="busybox", command=("true",), network="none")
    named = MountPoint(kind=MountKind.VOLUME, source="data", target="/named")
    owner = await engine.create(replace(config, volumes=("/v",), mounts=(named,)), name="owner")
    first, last = [await engine.create(replace(config, volumes_from=("owner",))) for _ in range(2)]
    for container in (first, owner):
        await engine.remove(container, volumes=True)
        assert len(engine.volumes.all()) == 2
    await engine.remove(last, volumes=True)
    assert list(engine.volumes.all()) == ["data"]


async def test_a_link_waits_for_the_owner_of_a_network_but_not_in_a_cycle(engine: Engine) -> None:
    config = ContainerConfig(image="busybox", command=("true",), network="none")
    vpn = await engine.create(config, name="vpn")
    await engine.create(replace(config, network="container:vpn"), name="app")
    web = await engine.create(replace(config, links=("app:app",)), name="web")
    for container in (vpn, web):
        container.run.restart_at = float("inf")
        container.move(Stage.WAITING)
    assert engine.sandboxes.dependency_of(web) is Dependency.AWAITED
    vpn.record = vpn.record.changed(config=replace(vpn.record.config, links=("web:web",)))
    assert engine.sandboxes.dependency_of(web) is Dependency.NONE


@pytest.mark.parametrize("attached", [False, True])
async def test_a_short_run_is_not_removed_before_its_client_can_ask_for_it(
    engine: Engine, monkeypatch: pytest.MonkeyPatch, attached: bool
) -> None:
    """docker-py asks for the log and the exit code after the start; Docker's client before it."""
    monkeypatch.setattr("swarmlet.engine.monitor.SHORTEST_STAY", 1000.0)
    config = ContainerConfig(image="busybox", command=("id",), network="none", auto_remove=True)
    container = await engine.create(config, name="web")
    attacher = Attacher(container) if attached else None
    await engine.start(container)
    if attacher is not None:
        await attacher.aclose()
        await eventually(lambda: container.stage is Stage.GONE)
        return
    await engine.supervisor.wait(container.id)
    await wait_all_tasks_blocked(0.05)
    assert not container.rests
    assert [piece async for piece in await engine.logs(container)]
    await engine.remove(container)
    assert container.stage is Stage.GONE


async def test_a_log_that_is_being_removed_is_not_shown_as_empty(engine: Engine) -> None:
    container = await create(engine)
    visitor = container.admit(writes=False)  # holds the removal up
    async with trio.open_nursery() as nursery:
        nursery.start_soon(engine.remove, container)
        await container.wait_until(lambda: container.stage is Stage.REMOVING)
        container.part(visitor)
        with pytest.raises(Conflict, match="marked for removal"):
            await engine.logs(container)


async def test_a_volume_of_a_task_stays_for_a_container_at_rest_and_goes_with_it(
    engine: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    for number in range(4):
        engine.volumes.create(f"t1-{number}", labels={}, options={}, anonymous=True)
    lent = MountPoint(kind=MountKind.VOLUME, source="t1-0", target="/data", anonymous=True)
    config = ContainerConfig(image="busybox", command=("true",), network="none", mounts=(lent,))
    container = await engine.create(config)
    looks = Mock(side_effect=vars(Supervisor)["containers"].fget)
    monkeypatch.setattr(Supervisor, "containers", property(looks))
    await clear_volumes(engine.volumes, "t1")
    assert (list(engine.volumes.all()), looks.call_count) == (["t1-0"], 1)
    monkeypatch.setattr(engine, "publish", told := Mock())
    await engine.remove(container, volumes=True)
    told.assert_any_call("volume", "destroy", "t1-0", {"driver": "local"})
