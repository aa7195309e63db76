"""The host shuts down under a task, wherever that is in its life, and boots again."""

from __future__ import annotations

from dataclasses import replace
from unittest.mock import AsyncMock

import pytest
import trio

from swarmlet.agent.worker import HALT_DRAIN_MAX
from swarmlet.engine.taskids import sidecar_of
from swarmlet.model import Desired, Hook, RestartCondition, RestartPolicy, Sidecar, TaskState
from tests.agent.test_next_daemon import FIRST, PLAIN, run_daemon, shut_down, stop_slowly, with_one
from tests.agent.test_worker_faults import NEIGHBOUR, VICTIM, assigned
from tests.doubles import Session

NEVER = RestartPolicy(condition=RestartCondition.NONE)


async def for_ever(*_, **__):
    await trio.sleep_forever()


async def halt_under(host, given, seconds=1):
    async with host.daemon(given) as worker:
        await trio.sleep(seconds)
        await worker.halt()
        assert not [one.id for one in host.runtime.containers.values() if one.status.running]
        starts = len(host.runtime.starts)
        await trio.sleep(600)
        assert len(host.runtime.starts) == starts


@pytest.mark.parametrize("condition", RestartCondition)
@pytest.mark.parametrize("is_sidecar", [False, True])
async def test_a_task_neither_completes_nor_fails_by_it(
    autojump_clock, host, condition, is_sidecar
):
    given = with_one(PLAIN, is_sidecar, restart=RestartPolicy(condition=condition, delay=3600))
    await halt_under(host, given)
    seen = host.told[VICTIM][-1]
    assert (seen.state, seen.ready, seen.exit_code) == (TaskState.RUNNING, False, None)
    await run_daemon(host, given)
    seen = host.told[VICTIM][-1]
    assert (seen.ready, seen.error, seen.attempt) == (True, "", 1)
    assert [(end.exit_code, end.error) for end in seen.ends] == [
        (None, "its host was shut down while it ran")
    ]


async def test_hooks_run_and_side_cars_end_last(autojump_clock, host, monkeypatch):
    signals = stop_slowly(host, monkeypatch)
    host.runtime.enter = AsyncMock(side_effect=lambda *_: Session())
    proxy = Sidecar(name="proxy", container=replace(PLAIN, stop_grace=7), init=True)
    own = replace(PLAIN, stop_grace=60, pre_stop=(Hook(command=("leave",)),))
    await halt_under(host, with_one(own, sidecars=(proxy,)))
    assert signals == [(1, 60), (61, 7)]
    assert host.runtime.enter.call_count == 1


async def test_a_migration_that_was_stopped_is_not_done(autojump_clock, host):
    first = Sidecar(name="migrate", container=PLAIN, init=True, restart=RestartCondition.NONE)
    given = with_one(PLAIN, sidecars=(first,), restart=NEVER)
    await halt_under(host, given)
    host.runtime.end(FIRST, code=137)  # it never began
    await run_daemon(host, given)
    assert [*map(sidecar_of, host.runtime.starts)] == ["migrate", "migrate"]
    assert not host.told[VICTIM][-1].error


async def test_it_does_not_wait_for_an_image_or_a_restart(autojump_clock, host):
    given = with_one(PLAIN, restart=RestartPolicy(delay=300))
    await run_daemon(host, given)
    host.runtime.end(FIRST, code=1)
    host.images.ensure = for_ever
    given = replace(given, records={**given.records, **assigned(NEIGHBOUR).records})
    async with host.daemon(given) as worker:
        await trio.sleep(1)
        with trio.fail_after(1):
            await worker.halt()


async def test_open_connections_hold_it_only_so_long(autojump_clock, host, monkeypatch):
    signals = stop_slowly(host, monkeypatch)
    monkeypatch.setattr("swarmlet.agent.worker.wait_unused", for_ever)
    await halt_under(host, with_one(PLAIN, drain=3600))
    assert [at for at, _ in signals] == [1 + HALT_DRAIN_MAX]


@pytest.mark.parametrize("is_told_first", [False, True])
async def test_a_task_that_is_to_stop_anyway_is_reported_as_ended(
    autojump_clock, host, monkeypatch, is_told_first
):
    """Its successor may be waiting for that."""
    stop_slowly(host, monkeypatch)
    given = with_one(PLAIN)
    async with host.daemon(given) as worker:
        await trio.sleep(1)
        if is_told_first:
            worker.assign(shut_down(given))
        await worker.halt()
        worker.assign(shut_down(given))
        await trio.sleep(0 if is_told_first else 1)
        seen = host.told[VICTIM][-1]
        assert (seen.state, seen.error) == (TaskState.SHUTDOWN, "")


async def test_a_task_that_comes_meanwhile_is_not_started(autojump_clock, host):
    async with host.daemon(assigned()) as worker:
        await worker.halt()
        worker.assign(assigned(VICTIM, desired=Desired.RUNNING))
        await trio.sleep(60)
    assert not host.runtime.containers
