"""A side car that comes first is there for the other containers, from their start to their end."""

from __future__ import annotations

from dataclasses import replace

import trio

from swarmlet.agent.entry import companion_of
from swarmlet.model import Companion, Healthcheck, RestartCondition
from tests.agent.test_daemon_anywhere import running
from tests.agent.test_next_daemon import (
    CHECKED,
    PLAIN,
    fail_checks,
    run_daemon,
    shut_down,
    stop_slowly,
    with_one,
)
from tests.agent.test_worker_faults import VICTIM

PROXY = Companion(name="proxy", container=PLAIN, init=True, restart=RestartCondition.ANY)
MIGRATE = replace(PROXY, name="migrate", restart=RestartCondition.NONE)


async def test_nothing_follows_before_its_start_check_has_passed(autojump_clock, host):
    fail_checks(host)
    check = Healthcheck(test=("CMD", "true"), interval=5, timeout=5, retries=2)
    proxy = replace(PROXY, container=replace(PLAIN, start_check=check))
    await run_daemon(host, with_one(PLAIN, companions=(proxy, MIGRATE)), 60)
    assert [*map(companion_of, host.runtime.starts)] == ["proxy", "proxy", "migrate"]


async def test_it_is_started_again_while_an_init_container_runs(autojump_clock, host):
    async with host.daemon(with_one(PLAIN, companions=(PROXY, MIGRATE))):
        await trio.sleep(1)
        host.runtime.end(host.runtime.starts[0], code=1)
        await trio.sleep(10)
    assert running(host.runtime) == ["migrate", "proxy"]


async def test_it_is_stopped_last(autojump_clock, host, monkeypatch):
    stop_slowly(host, monkeypatch)
    given = with_one(PLAIN, companions=(PROXY, Companion(name="second", container=PLAIN)))
    await run_daemon(host, given)
    await run_daemon(host, shut_down(given), 2.5 * PLAIN.stop_grace)
    assert running(host.runtime) == ["proxy"]


async def test_one_that_has_ended_before_its_first_check_keeps_no_task_out(autojump_clock, host):
    start = host.runtime.start

    async def start_and_end(container):
        await start(container)
        if companion_of(container):
            host.runtime.end(container, code=0)

    host.runtime.start = start_and_end
    short = replace(MIGRATE, init=False, container=replace(PLAIN, ready_check=CHECKED.healthcheck))
    await run_daemon(host, with_one(PLAIN, companions=(short,)))
    assert host.told[VICTIM][-1].ready
