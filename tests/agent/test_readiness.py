"""Looking at a container's sockets: over a long time, and when the container ends."""

from __future__ import annotations

import os
import socket
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio
from trio.testing import MockClock

from swarmlet.agent import readiness
from swarmlet.agent.lifecycle import Phase, Progress
from swarmlet.agent.readiness import await_readiness, count_ports, wait_unused
from swarmlet.agent.readyports import TIMEOUT, TIMEOUT_WITH_SOME, ready_ports_of
from swarmlet.agent.task import LocalContainer, LocalTask
from swarmlet.engine.executor import Executor
from swarmlet.engine.health.probes import Gate
from swarmlet.engine.run import Checks
from swarmlet.model import TaskId
from swarmlet.runtime.spec import ContainerSpec, Process, Root
from swarmlet.runtime.state import ContainerState, Status
from tests.doubles import do_without_threads

#: More than the kernel gives: no process has it.
GONE = 1 << 23


async def test_a_container_that_ends_while_it_is_drained_has_no_connections() -> None:
    spec = ContainerSpec(process=Process(args=("web",)), root=Root(layers=("/",)))
    ended = ContainerState(id="web.0", spec=spec, status=Status.RUNNING, created_at=0.0, pid=GONE)
    with trio.fail_after(60):
        await wait_unused(ended)


class Aging:
    """A container that was started with the test's clock."""

    id, created_at, status = "", 0.0, Status.RUNNING

    @property
    def seconds_up(self) -> float:
        return trio.current_time()


def executor_in(folder: Path, patch: pytest.MonkeyPatch) -> Any:
    do_without_threads(patch)
    table = SimpleNamespace(place_of=lambda _: SimpleNamespace(run=folder, state="/dev/null/a"))
    supervisor: Any = SimpleNamespace(state_of=lambda _: Aging(), table=table)
    return Executor(supervisor, cast("Any", None))


@pytest.mark.parametrize(
    ("ports", "counts", "looks_max"),
    [
        pytest.param(lambda age: int(age >= 3), [1], 12, id="server"),
        pytest.param(lambda age: (age >= 1) + (age >= 10), [1, 2], 12, id="second port"),
        pytest.param(lambda age: int(age >= 100), [0, 1], 20, id="slow server"),
        pytest.param(lambda age: 0, [0], 20, id="worker"),
        pytest.param(lambda age: int(age < 100), [1, 0], 6, id="for a while"),
        pytest.param(lambda age: int(60 < age < 70 or age > 99), [0, 1, 0], 12, id="now and then"),
        pytest.param(lambda age: None if 30 < age < 99 else 1, [1], 12, id="a look fails"),
    ],
)
async def test_ports_are_counted_ever_more_rarely_and_told_when_they_change(
    ports: Callable[[float], int | None],
    counts: list[int],
    looks_max: int,
    tmp_path: Path,
    autojump_clock: MockClock,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    looks: list[float] = []
    told: list[int | None] = []

    async def look(container: Aging, _: object, ended: object) -> object:
        looks.append(container.seconds_up)
        count = ports(container.seconds_up)
        return ended if count is None else set(range(count))

    def tell(entry: LocalTask) -> None:
        told.append(entry.observation().listens)
        assert told[-1] or trio.current_time() >= TIMEOUT, "it may listen yet"

    monkeypatch.setattr(readiness, "_look", look)
    executor = executor_in(tmp_path, monkeypatch)
    with trio.move_on_after(24 * 3600):
        await count_ports(executor, LocalTask(TaskId("web1"), None), tell, trio.Lock())
    assert told == counts
    assert len(looks) <= looks_max


@pytest.mark.parametrize(
    ("ports", "counts"),
    [
        pytest.param(lambda age: int(age < 100 or age > 900), [0], id="closed before"),
        pytest.param(lambda age: 1 + (age < 100 or age > 900), [1], id="one of two"),
        pytest.param(lambda age: int(900 < age < 1010), [1, 0], id="open just then"),
    ],
)
async def test_a_port_that_is_open_now_and_then_does_not_count_for_the_next_daemon(
    ports: Callable[[float], int],
    counts: list[int],
    tmp_path: Path,
    autojump_clock: MockClock,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def look(container: Aging, *_: object) -> object:
        return set(range(ports(container.seconds_up)))

    told: list[int | None] = []
    monkeypatch.setattr(readiness, "_look", look)
    for until in (800, 1100):
        told.clear()
        with trio.move_on_at(until):
            entry, turn = LocalTask(TaskId("web1"), None), trio.Lock()
            await count_ports(
                executor_in(tmp_path, monkeypatch), entry, lambda e: told.append(e.listens), turn
            )
        await trio.sleep_until(1000)
    assert told == counts


async def test_the_ports_of_one_task_are_counted_at_a_time(
    tmp_path: Path, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    alone, turn = trio.Lock(), trio.Lock()

    async def look(*_: object) -> set[int]:
        assert not alone.locked()
        async with alone:
            await trio.sleep(0.002)
        return {80}

    monkeypatch.setattr(readiness, "_look", look)
    executor = executor_in(tmp_path, monkeypatch)
    entries = [LocalTask(TaskId(f"web{number}"), None) for number in range(5)]
    with trio.move_on_after(1):
        async with trio.open_nursery() as nursery:
            for entry in entries:
                nursery.start_soon(count_ports, executor, entry, lambda _: None, turn)
    assert [entry.listens for entry in entries] == [1] * 5


async def test_a_server_of_udp_is_open_once_it_has_its_port(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind(("0.0.0.0", 0))
        ports = ready_ports_of([], [f"{server.getsockname()[1]}/udp"])

        async def look(container: Aging, look: Callable[[], object], ended: object) -> object:
            return look() if container.seconds_up >= 2 else ended

        monkeypatch.setattr(readiness, "_look", look)
        entry, container = LocalTask(TaskId("syslog1"), None), cast("Any", Aging())
        await_readiness(entry, Checks(health=None), ports)
        entry.progress = Progress(phase=Phase.RUNNING)
        assert entry.observation().opening
        beside_unready = replace(
            entry, sidecars={"proxy": LocalContainer(gate=Gate(is_closed=True))}
        )
        assert not beside_unready.observation().opening
        await readiness._wait_open(entry, container, lambda *_: None)
    assert 2 <= trio.current_time() < TIMEOUT_WITH_SOME
    assert not entry.observation().opening


def test_a_server_of_sctp_listens_and_has_clients(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("overlay.sockets.PROC_NET", tmp_path)
    (tmp_path / "sctp").mkdir()
    (tmp_path / "sctp/eps").write_text(
        "ENDPT SOCK STY SST HBKT LPORT UID INODE LADDRS\n"
        "0 0 2 10 25 2905 0 71 127.0.0.1 10.1.0.7 \n"
        "0 0 2 10 26 2906 0 72 127.0.0.1 \n"
        "0 0 0 7  27 2907 0 73 0.0.0.0 \n"
    )
    assert readiness._listening() & {2905, 2906, 2907} == {2905}
    assert not readiness._is_used(frozenset({2905}))
    (tmp_path / "sctp/assocs").write_text(
        "ASSOC SOCK STY SST ST HBKT ASSOC-ID TX_QUEUE RX_QUEUE UID INODE LPORT RPORT LADDRS\n"
        "0 0 2 1 3 0 4 0 0 0 74 2905 40000 10.1.0.7 <-> *10.1.0.8\n"
    )
    assert readiness._is_used(frozenset({2905}))


@pytest.mark.parametrize("drains", [False, True])
async def test_a_task_with_many_sockets_is_looked_at_less_often(
    drains: bool, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    looks = 0

    async def look(container: Aging, look: object, ended: object) -> object:
        nonlocal looks
        looks += 1
        await trio.sleep(0.1)
        return drains or ended

    monkeypatch.setattr(readiness, "_look", look)
    entry, container = LocalTask(TaskId("turn1"), None), cast("Any", SimpleNamespace(seconds_up=0))
    entry.awaits = ready_ports_of([], ["3478/udp"])
    with trio.move_on_after(20):
        if drains:
            await wait_unused(container)
        else:
            await readiness._wait_open(entry, container, lambda *_: None)
    assert 10 < looks < 30


@pytest.mark.level4  # it enters a network namespace, if only its own
async def test_on_the_hosts_network_only_a_tasks_own_clients_are_waited_for() -> None:
    container = cast("Any", SimpleNamespace(pid=os.getpid()))
    with socket.create_server(("127.0.0.1", 0)) as server, socket.socket() as client:
        client.connect(server.getsockname())
        with trio.fail_after(60):
            await wait_unused(container, lambda: [GONE])
        with trio.move_on_after(0.1) as waiting:
            await wait_unused(container, lambda: [os.getpid()])
        assert waiting.cancelled_caught
