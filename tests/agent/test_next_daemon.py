"""A daemon ends in the middle of its work on a task, and the next one goes on."""

from __future__ import annotations

from dataclasses import replace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from swarmlet.cluster.assignment import Assignment
from swarmlet.engine.records import BY_USER
from swarmlet.engine.taskids import sidecar_of
from swarmlet.images.errors import ImageError
from swarmlet.model import (
    ContainerTemplate,
    Desired,
    Hook,
    RestartCondition,
    RestartPolicy,
    Sidecar,
    TaskId,
    TaskState,
)
from swarmlet.runtime.state import ContainerState, ExitStatus
from tests.agent.test_worker_faults import VICTIM, Host, assigned, until
from tests.doubles import Session

((KEY, TASK),) = assigned(VICTIM).records.items()
CHECKED, PLAIN = TASK.template.container, ContainerTemplate(image="web:1")
either_container = pytest.mark.parametrize("is_sidecar", [False, True])


def with_one(container: ContainerTemplate, is_sidecar: bool = False, **more: Any) -> Assignment:
    if is_sidecar:
        container, more["sidecars"] = PLAIN, (Sidecar(name="side", container=container),)
    template = replace(TASK.template, container=container, **more)
    return Assignment(records={KEY: replace(TASK, template=template)})


async def run_daemon(host: Host, assignment: Assignment, seconds: float = 1) -> None:
    async with host.daemon(assignment):
        await trio.sleep(seconds)


@either_container
async def test_a_start_that_was_cut_off_spares_no_check(autojump_clock, host, is_sidecar):
    start, given = host.runtime.start, with_one(CHECKED, is_sidecar)

    async def start_unanswered(container):
        await start(container)
        if ("side" in container) == is_sidecar:
            await trio.sleep_forever()

    host.runtime.start = start_unanswered
    await run_daemon(host, given)
    async with host.daemon(given) as worker:
        assert not worker.observations[VICTIM].ready
        await until(lambda: worker.observations[VICTIM].ready)
        assert worker.observations[VICTIM].state is TaskState.RUNNING


@either_container
async def test_a_hook_is_run_until_it_has_ended_once(autojump_clock, host, is_sidecar):
    ends = []

    async def enter(container, process):
        await trio.sleep(5)
        ends.append(process.args)
        return Session()

    host.runtime.enter = enter
    given = with_one(replace(PLAIN, post_start=(Hook(command=("fill",)),)), is_sidecar)
    for seconds in 1, 6, 6:
        await run_daemon(host, given, seconds)
        assert host.told[VICTIM][-1].ready == bool(ends)
    assert ends == [("fill",)]


async def test_a_task_is_not_ready_while_a_sidecar_waits_for_its_image(autojump_clock, host):
    ensure = host.images.ensure

    async def fetch(image, *more, **named):
        await trio.sleep(5 if image == "large" else 0)
        return await ensure(image, *more, **named)

    host.images.ensure = fetch
    given = with_one(ContainerTemplate(image="large"), True)
    await run_daemon(host, given)
    await run_daemon(host, given)
    assert not any(seen.ready for seen in host.told[VICTIM])
    await run_daemon(host, given, 6)
    assert host.told[VICTIM][-1].ready


@pytest.mark.parametrize("is_the_images", [False, True])
async def test_a_task_gets_ready_though_its_image_has_lost_its_name(
    autojump_clock, host, is_the_images
):
    await run_daemon(host, with_one(CHECKED))
    host.images.ensure = AsyncMock(side_effect=ImageError("no such image"))
    host.images.config = Mock(side_effect=ImageError("no such image"))
    await run_daemon(host, with_one(PLAIN if is_the_images else CHECKED), 6)
    seen = host.told[VICTIM][-1]
    assert (seen.ready, seen.state) == (True, TaskState.RUNNING)


async def test_an_end_keeps_its_time(autojump_clock, host):
    given = with_one(PLAIN, restart=RestartPolicy(delay=3600))
    await run_daemon(host, given)
    host.runtime.end(f"{VICTIM}.0", code=1)
    await run_daemon(host, given)
    assert host.told[VICTIM][-1].at == host.runtime.containers[f"{VICTIM}.0"].exit.finished_at


@pytest.mark.parametrize(("seconds_alone", "starts"), [(3, 1), (60, 2)])
async def test_limited_restarts_are_left_to_a_leader_that_comes_soon(
    autojump_clock, host, seconds_alone, starts
):
    given = with_one(PLAIN, restart=RestartPolicy(delay=0, max_attempts=1))
    await run_daemon(host, given)
    host.runtime.end(f"{VICTIM}.0", code=1)
    host.is_connected = False
    async with host.daemon(given):
        await trio.sleep(seconds_alone)
        host.is_connected = True
        await trio.sleep(60)
    assert len(host.runtime.starts) == starts


ON_FAILURE = RestartPolicy(condition=RestartCondition.ON_FAILURE, delay=0)
FIRST = f"{VICTIM}.0"


def fail_checks(host: Host) -> None:
    """Those of each first container. It ends with 0 at its signal, as nginx does."""

    async def enter(container, process):
        session = Session()
        if container.endswith(".0"):
            session.wait = AsyncMock(return_value=ExitStatus(1))
        return session

    host.runtime.enter = enter


def stop_slowly(host: Host, monkeypatch) -> list[tuple[float, float]]:
    """Have containers take all their grace; return when each signal came, and with what grace."""
    signals = []

    async def stop(container, *, grace):
        signals.append((trio.current_time(), grace))
        await trio.sleep(grace)
        host.runtime.end(container, code=137)

    monkeypatch.setattr(host.runtime, "stop", stop)
    monkeypatch.setattr(ContainerState, "seconds_up", property(lambda _: trio.current_time()))
    return signals


def shut_down(given: Assignment) -> Assignment:
    return Assignment(records={KEY: replace(given.records[KEY], desired=Desired.SHUTDOWN)})


@pytest.mark.parametrize(
    ("container", "reason"),
    [(CHECKED, "unhealthy"), (replace(PLAIN, post_start=(Hook(command=("x",)),)), "its start")],
)
async def test_a_container_that_was_stopped_for_a_fault_has_failed_whatever_its_exit_code(
    autojump_clock, host, container, reason
):
    fail_checks(host)
    for _ in range(2):
        await run_daemon(host, with_one(container, restart=ON_FAILURE), 60)
        seen = host.told[VICTIM][-1]
        assert (seen.ready, seen.attempt) == (True, 1)
        assert reason in seen.ends[0].error


@either_container
async def test_a_job_that_was_stopped_as_unhealthy_is_not_complete(
    autojump_clock, host, is_sidecar
):
    fail_checks(host)
    never = RestartCondition.NONE
    side = (Sidecar(name="side", container=CHECKED, restart=never),) if is_sidecar else ()
    given = with_one(
        PLAIN if side else CHECKED, restart=RestartPolicy(condition=never), sidecars=side
    )
    async with host.daemon(given):
        await trio.sleep(60)
        host.runtime.end(FIRST, code=0)
        await trio.sleep(60)
    seen = host.told[VICTIM][-1]
    assert (seen.state, "unhealthy" in seen.error) == (TaskState.FAILED, True)


async def test_an_unhealthy_sidecar_is_started_again_whatever_its_exit_code(autojump_clock, host):
    fail_checks(host)
    side = Sidecar(name="side", container=CHECKED, restart=RestartCondition.ON_FAILURE)
    await run_daemon(host, with_one(PLAIN, sidecars=(side,)), 60)
    assert host.runtime.starts[-1].endswith("side.1")


async def test_a_job_whose_sidecar_fails_while_no_daemon_runs_has_failed(autojump_clock, host):
    never = RestartCondition.NONE
    side = Sidecar(name="side", container=PLAIN, restart=never)
    given = with_one(PLAIN, restart=RestartPolicy(condition=never), sidecars=(side,))
    await run_daemon(host, given)
    for container in host.runtime.starts:
        host.runtime.end(container, code=3 if "side" in container else 0)
    await run_daemon(host, given)
    seen = host.told[VICTIM][-1]
    assert (seen.state, seen.error) == (TaskState.FAILED, "container side: non-zero exit (3)")


async def test_a_stop_goes_on_without_a_second_signal(autojump_clock, host, monkeypatch):
    signals = stop_slowly(host, monkeypatch)
    host.runtime.enter = AsyncMock(side_effect=lambda *_: Session())
    given = with_one(replace(PLAIN, stop_grace=60, pre_stop=(Hook(command=("leave",)),)))
    await run_daemon(host, given)
    host.told.clear()
    for seconds in 20, 20, 30:
        await run_daemon(host, shut_down(given), seconds)
    assert signals == [(1, 60), (61, 0)]
    assert host.runtime.enter.call_count == 1
    assert not any(seen.ready for seen in host.told[VICTIM])
    assert host.told[VICTIM][-1].state is TaskState.SHUTDOWN


async def test_a_stop_that_ends_while_no_daemon_runs_is_not_a_failure(
    autojump_clock, host, monkeypatch
):
    stop_slowly(host, monkeypatch)
    await run_daemon(host, with_one(PLAIN))
    await run_daemon(host, shut_down(with_one(PLAIN)), 5)
    host.runtime.end(FIRST, code=143)
    await run_daemon(host, shut_down(with_one(PLAIN)))
    seen = host.told[VICTIM][-1]
    assert (seen.state, seen.error, seen.exit_code) == (TaskState.SHUTDOWN, "", 143)


@either_container
async def test_an_unhealthy_container_that_has_its_signal_does_not_come_back(
    autojump_clock, host, monkeypatch, is_sidecar
):
    signals, enter = stop_slowly(host, monkeypatch), host.runtime.enter
    fail_checks(host)
    given = with_one(replace(CHECKED, stop_grace=60), is_sidecar)
    await run_daemon(host, given, 30)
    host.runtime.enter = enter
    await run_daemon(host, given, 35)
    assert not any(seen.ready for seen in host.told[VICTIM])
    await run_daemon(host, given, 30)
    assert [grace for _, grace in signals] == [60, 0]
    assert host.runtime.starts[-1].endswith(".1")


@pytest.mark.parametrize(("by_hand", "starts"), [(False, 3), (True, 6)])
async def test_restarts_are_counted_across_daemons(autojump_clock, host, by_hand, starts):
    host.is_connected = False
    given = with_one(PLAIN, restart=RestartPolicy(delay=0, max_attempts=2))
    for _ in range(5):
        async with host.daemon(given) as worker:
            await trio.sleep(1)
            if by_hand:
                worker._executor.records.expect_cause(host.runtime.starts[-1], BY_USER)
            host.runtime.end(host.runtime.starts[-1], code=1)
            await trio.sleep(60)
    assert len(host.runtime.starts) == starts
    assert {end.by_hand for end in host.told[VICTIM][-1].ends} == {by_hand}


async def test_a_sidecar_that_is_slow_to_stop_does_not_hold_up_a_daemons_start(
    autojump_clock, host, monkeypatch
):
    signals = stop_slowly(host, monkeypatch)
    given = with_one(replace(PLAIN, stop_grace=300), True)
    await run_daemon(host, given)
    host.runtime.end(FIRST, code=1)
    async with host.daemon(given):
        assert trio.current_time() == 1
        await trio.sleep(299)
        assert (signals, len(host.runtime.starts)) == ([(1, 300)], 2)
        await until(lambda: len(host.runtime.starts) == 4)


async def test_a_job_that_is_done_before_its_hook_is_complete(autojump_clock, host):
    fail_checks(host)
    given = with_one(replace(PLAIN, post_start=(Hook(command=("x",)),)), restart=ON_FAILURE)
    async with host.daemon(given):
        await trio.sleep(0.1)
        host.runtime.end(FIRST, code=0)
        await trio.sleep(60)
    assert (host.told[VICTIM][-1].state, host.runtime.starts) == (TaskState.COMPLETE, [FIRST])


@pytest.mark.parametrize("code", [0, 1])
async def test_an_init_container_is_not_begun_again(autojump_clock, host, code):
    first = [
        Sidecar(name=name, container=PLAIN, init=True, restart=restart)
        for name, restart in [("proxy", RestartCondition.ANY), ("migrate", RestartCondition.NONE)]
    ]
    given = with_one(PLAIN, sidecars=tuple(first), restart=ON_FAILURE)
    await run_daemon(host, given)
    await run_daemon(host, given)
    _, migration = host.runtime.starts
    host.runtime.end(migration, code=code)
    await run_daemon(host, given)
    assert [*map(sidecar_of, host.runtime.starts[2:])] == (["proxy", "migrate"] if code else [""])
    assert host.told[VICTIM][-1].ready == (not code)


@pytest.mark.parametrize("heeds", [False, True])
async def test_a_task_that_an_unfinished_leave_has_signalled_is_started_again(
    autojump_clock, host, monkeypatch, heeds
):
    stop_slowly(host, monkeypatch)
    given = with_one(PLAIN, restart=ON_FAILURE)
    async with host.daemon(given) as worker:
        await trio.sleep(1)
        with trio.move_on_after(5):
            await worker.stop_all()
    if heeds:
        host.runtime.end(FIRST, code=0)
    await run_daemon(host, given, 60)
    assert host.runtime.starts == [FIRST, f"{VICTIM}.1"]


@either_container
async def test_a_container_that_ends_during_its_hook_is_never_ready(
    autojump_clock, host, is_sidecar
):
    async def enter(container, process):
        host.runtime.end(container, code=1)
        session = Session()
        session.wait = AsyncMock(return_value=ExitStatus(137))
        return session

    host.runtime.enter = enter
    given = with_one(replace(PLAIN, post_start=(Hook(command=("fill",)),)), is_sidecar)
    await run_daemon(host, given, 7)
    assert any(container.endswith(".1") for container in host.runtime.starts)
    assert not any(seen.ready for seen in host.told[VICTIM])


async def test_how_long_a_task_was_ready_is_counted_across_daemons(
    autojump_clock, host, monkeypatch
):
    monkeypatch.setattr(ContainerState, "seconds_up", property(lambda _: trio.current_time() + 7))
    given = with_one(PLAIN, restart=ON_FAILURE)
    for _ in range(2):
        await run_daemon(host, given, 10)
        await trio.sleep(5)
    async with host.daemon(given):
        await trio.sleep(10)
        host.runtime.end(FIRST, code=1)
        await trio.sleep(10)
    await run_daemon(host, given)
    assert host.told[VICTIM][-1].held == 40


async def test_a_task_goes_on_in_the_container_that_an_older_release_made(
    autojump_clock, host, monkeypatch
):
    """A new leader gives ids of hexadecimal digits to an older node, too."""
    task = TaskId("1a" * 12 + "f")
    with monkeypatch.context() as older:
        older.setattr("swarmlet.agent.worker.container_id", "{}.{}".format)
        await run_daemon(host, assigned(task))
    async with host.daemon(assigned(task)) as worker:
        await until(lambda: worker.observations[task].ready)
        assert list(host.runtime.containers) == [f"{task}.0"]
        host.runtime.end(f"{task}.0", code=1)
        await until(lambda: worker.observations[task].attempt and worker.observations[task].ready)
        seen = worker.observations[task]
    assert (seen.container, seen.ends[-1].container) == (f"{task}{1:039d}", f"{task}.0")


@pytest.mark.parametrize("is_there", [False, True])
async def test_no_network_is_made_for_a_task_that_is_kept_for_its_log(
    autojump_clock, host, tmp_path, is_there
):
    """One that is there stays until the last answers of its task are delivered."""
    netns = tmp_path / "netns"
    host.network.attach = AsyncMock(return_value=str(netns))
    given = with_one(PLAIN)
    await run_daemon(host, given)
    host.runtime.end(FIRST, code=0)
    if is_there:
        netns.touch()
    host.network.adopt = Mock()
    async with host.daemon(shut_down(given)) as worker:
        await until(lambda: worker.observations[VICTIM].state is TaskState.SHUTDOWN)
    assert host.network.adopt.called == is_there
    assert list(host.runtime.containers) == [FIRST]
