"""How long a task serves on after it was told to stop."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
import trio
from trio.testing import MockClock

from swarmlet.agent.lifecycle import LINGER_SECONDS
from swarmlet.cluster.assignment import Assignment
from swarmlet.cluster.session import ItemKey, Kind, ServiceNetwork, ServiceView
from swarmlet.model import Desired, Hook, NetworkId, ServiceId
from swarmlet.runtime.state import Status
from tests.agent.test_next_daemon import PLAIN, fail_checks, run_daemon, shut_down, with_one
from tests.agent.test_worker_faults import VICTIM, Host, assigned, until
from tests.doubles import Session


@pytest.mark.parametrize(("virtual_ip", "serves_on"), [("", True), ("10.128.0.2", False)])
async def test_a_task_without_a_virtual_ip_outlives_its_name(
    autojump_clock: MockClock, tmp_path: Path, virtual_ip: str, serves_on: bool
) -> None:
    on = ServiceNetwork(network=NetworkId("shop"), address=virtual_ip)
    service = ServiceView(id=ServiceId("s1"), name="web", networks=(on,))
    stopped = assigned(VICTIM, desired=Desired.SHUTDOWN).records
    host = Host(tmp_path)
    async with host.daemon(assigned(VICTIM)) as worker:
        await until(lambda: worker.observations[VICTIM].ready)
        worker.assign(Assignment(records={**stopped, ItemKey(Kind.SERVICE, "s1"): service}))
        await trio.sleep(0.9 * LINGER_SECONDS)
        assert host.runtime.containers[f"{VICTIM}.0"].status.running == serves_on
        await until(lambda: worker.observations[VICTIM].state.is_terminal)


@pytest.mark.parametrize("is_sidecar", [False, True])
async def test_hooks_are_run_when_a_node_leaves(autojump_clock, host, is_sidecar):
    host.runtime.enter = AsyncMock(return_value=Session())
    given = with_one(replace(PLAIN, pre_stop=(Hook(command=("sign-off",)),)), is_sidecar)
    async with host.daemon(given) as worker:
        await until(lambda: worker.observations[VICTIM].ready)
        await worker.stop_all()
    assert [call.args[1].args for call in host.runtime.enter.call_args_list] == [("sign-off",)]


async def test_a_hook_that_fails_is_logged_and_the_stop_goes_on(autojump_clock, host, caplog):
    fail_checks(host)
    given = with_one(replace(PLAIN, pre_stop=(Hook(command=("sign-off",)),)))
    await run_daemon(host, given)
    await run_daemon(host, shut_down(given))
    assert host.told[VICTIM][-1].state.is_terminal
    assert "'sign-off' failed: exit code 1" in caplog.text


async def test_a_task_that_drains_its_connections_outlives_its_name(
    autojump_clock, host, monkeypatch
):
    monkeypatch.setattr("swarmlet.agent.worker.wait_unused", AsyncMock())
    given = with_one(PLAIN, drain=30)
    async with host.daemon(given) as worker:
        await until(lambda: worker.observations[VICTIM].ready)
        worker.assign(shut_down(given))
        await trio.sleep(0.9 * LINGER_SECONDS)
        assert host.runtime.containers[f"{VICTIM}.0"].status.running
        await until(lambda: worker.observations[VICTIM].state.is_terminal)


@pytest.mark.parametrize("seconds", ["8", "1000"])
async def test_a_hook_that_sleeps_needs_no_program(autojump_clock, host, seconds):
    fail_checks(host)
    given = with_one(replace(PLAIN, pre_stop=(Hook(command=("sleep", seconds)),), stop_grace=10))
    await run_daemon(host, given)
    async with host.daemon(shut_down(given)):
        for runs in True, False:
            await trio.sleep(7)
            assert host.runtime.containers[f"{VICTIM}.0"].status.running == runs


async def test_a_paused_container_goes_on_for_its_hook(autojump_clock, host):
    given, id_ = with_one(replace(PLAIN, pre_stop=(Hook(command=("sign-off",)),))), f"{VICTIM}.0"
    await run_daemon(host, given)
    host.runtime.containers[id_] = host.runtime.containers[id_].changed(status=Status.PAUSED)
    calls = AsyncMock()
    calls.enter.return_value = Session()
    host.runtime.unpause, host.runtime.enter = calls.unpause, calls.enter
    await run_daemon(host, shut_down(given))
    assert [call[0] for call in calls.mock_calls] == ["unpause", "enter"]
