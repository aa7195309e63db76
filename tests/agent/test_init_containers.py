"""Init containers may take hours. Meanwhile daemons end, zygotes are replaced and hosts boot."""

from __future__ import annotations

from dataclasses import replace

import pytest
import trio

from swarmlet.engine.taskids import sidecar_of
from swarmlet.model import (
    HOST_NETWORK,
    NetworkAttachment,
    RestartCondition,
    RestartPolicy,
    TaskState,
)
from swarmlet.util.boundary import Boundary
from tests.agent.test_daemon_anywhere import cut_power, running
from tests.agent.test_next_daemon import FIRST, PLAIN, run_daemon, shut_down, stop_slowly, with_one
from tests.agent.test_sidecars import MIGRATE, PROXY, SECOND
from tests.agent.test_worker_faults import VICTIM

JOB = with_one(PLAIN, sidecars=(MIGRATE,), restart=RestartPolicy(condition=RestartCondition.NONE))


async def test_the_next_daemon_goes_on_in_the_hosts_network(autojump_clock, host):
    networks = (NetworkAttachment(target=HOST_NETWORK),)
    given = with_one(PLAIN, sidecars=(MIGRATE, SECOND), networks=networks)
    await run_daemon(host, given)
    host.runtime.end(host.runtime.starts[0], code=0)
    await run_daemon(host, given)
    assert [s.spec.namespaces.network for s in host.runtime.containers.values()] == ["host"] * 3


@pytest.mark.parametrize("when", ["under the daemon", "before its restart", "between daemons"])
async def test_a_container_that_went_with_its_zygote_is_made_again(autojump_clock, host, when):
    runtime = host.runtime
    async with host.daemon(JOB):
        await trio.sleep(1)
        runtime.end(FIRST, code=255)
        own = runtime.containers[FIRST]
        runtime.containers[FIRST] = own.changed(exit=replace(own.exit, lost=True))
        if when == "under the daemon":
            runtime.end(runtime.starts[0], code=0)
            await trio.sleep(1)
    if when == "between daemons":
        del runtime.containers[FIRST]
    async with host.daemon(JOB):
        await trio.sleep(1)
        runtime.end(runtime.starts[0], code=0)
        await trio.sleep(1)
    assert [*map(sidecar_of, runtime.starts)] == ["migrate", ""]
    assert runtime.containers[FIRST].exit is None


async def test_a_container_that_is_removed_before_its_start_is_made_again(autojump_clock, host):
    async with host.daemon(with_one(PLAIN, sidecars=(MIGRATE, PROXY))):
        await trio.sleep(1)
        await host.runtime.remove(FIRST, force=True)
        host.runtime.end(host.runtime.starts[0], code=0)
        await trio.sleep(1)
    assert [*map(sidecar_of, host.runtime.starts)] == ["migrate", "proxy", ""]


async def test_a_second_power_cut_does_not_fail_a_job(autojump_clock, host):
    await run_daemon(host, JOB)
    host.runtime.end(host.runtime.starts[0], code=0)
    for _ in range(2):
        await run_daemon(host, JOB)
        cut_power(host.runtime)
    del host.runtime.containers[f"{VICTIM}.1"]  # the runtime keeps none that never ran
    await run_daemon(host, JOB)
    assert running(host.runtime) == ["migrate"]
    assert host.told[VICTIM][-1].attempt == host.told[VICTIM][-1].losses == 1


async def test_a_task_that_only_waits_is_not_blamed_for_a_daemons_death(
    autojump_clock, host, tmp_path
):
    for _ in range(2):
        async with host.daemon(JOB):
            await trio.sleep(1)
            host.boundary = Boundary(tmp_path)  # it finds the marks that SIGKILL would leave
    assert not host.boundary.why_held(f"task/{VICTIM}")


async def test_one_that_heeds_its_signal_while_no_daemon_runs_has_not_failed(
    autojump_clock, host, monkeypatch
):
    stop_slowly(host, monkeypatch)
    await run_daemon(host, JOB)
    await run_daemon(host, shut_down(JOB))
    host.runtime.end(host.runtime.starts[0], code=143)
    await run_daemon(host, shut_down(JOB))
    seen = host.told[VICTIM][-1]
    assert (seen.state, seen.error) == (TaskState.SHUTDOWN, "")


@pytest.mark.parametrize("seconds", [1, 200], ids=["in the pause", "in the next attempt"])
@pytest.mark.parametrize("init", [True, False])
async def test_failures_of_sidecars_are_listed_and_counted_across_daemons(
    autojump_clock, host, seconds, init
):
    host.is_connected = False
    restart = RestartPolicy(condition=RestartCondition.ON_FAILURE, delay=20, max_attempts=2)
    given = with_one(PLAIN, sidecars=(replace(MIGRATE, init=init),), restart=restart)
    for code in 3, 4, 5:
        async with host.daemon(given):
            await trio.sleep(200)
            for container in host.runtime.starts[-1 if init else -2 :]:
                host.runtime.end(container, code=code if sidecar_of(container) else 0)
            await trio.sleep(seconds)
    await run_daemon(host, given, 200)
    seen = host.told[VICTIM][-1]
    assert [end.error for end in seen.ends] == [
        f"container migrate: non-zero exit ({code})" for code in (3, 4)
    ]
    assert (seen.state, seen.exit_code) == (TaskState.FAILED, 5)


async def test_a_container_that_never_ran_is_not_lost_with_its_host(autojump_clock, host):
    await run_daemon(host, JOB)
    cut_power(host.runtime)
    await run_daemon(host, JOB)
    assert (running(host.runtime), host.told[VICTIM][-1].ends) == (["migrate"], ())


async def test_a_failure_is_not_counted_again_for_an_attempt_that_never_began(autojump_clock, host):
    create, given = host.runtime.create, with_one(PLAIN, sidecars=(MIGRATE,))

    async def create_unanswered(*asked, **named):
        await create(*asked, **named)
        await trio.sleep_forever()

    await run_daemon(host, given)
    host.runtime.end(host.runtime.starts[0], code=3)
    host.runtime.create = create_unanswered
    await run_daemon(host, given, 60)
    cut_power(host.runtime)
    host.runtime.create = create
    await run_daemon(host, given, 60)
    seen = host.told[VICTIM][-1]
    assert (seen.attempt, [end.attempt for end in seen.ends]) == (1, [0])


async def test_an_attempt_that_a_power_cut_has_ended_does_not_go_on_later(autojump_clock, host):
    upload = replace(MIGRATE, name="upload", init=False)
    never = RestartPolicy(condition=RestartCondition.NONE)
    given = with_one(PLAIN, sidecars=(MIGRATE, upload), restart=never)
    for number in range(2):
        await run_daemon(host, given)
        host.runtime.end(host.runtime.starts[number], code=0)
    cut_power(host.runtime)
    await run_daemon(host, given)
    for container in host.runtime.containers.keys() - {FIRST}:
        del host.runtime.containers[container]  # as if the power had failed before they ran
    await run_daemon(host, given)
    assert running(host.runtime) == ["migrate"]
