"""A side car that comes first is there for the other containers, from their start to their end."""

from __future__ import annotations

from dataclasses import replace

import pytest
import trio

from swarmlet.agent.taskconfig import part_of
from swarmlet.cluster.session import Kind, TaskAssignment
from swarmlet.engine.taskids import sidecar_of
from swarmlet.model import (
    Healthcheck,
    Hook,
    NetworkAttachment,
    RestartCondition,
    Sidecar,
    TaskState,
)
from swarmlet.runtime.failures import RuntimeFailure
from tests.agent.test_daemon_anywhere import running
from tests.agent.test_next_daemon import (
    CHECKED,
    FIRST,
    ON_FAILURE,
    PLAIN,
    fail_checks,
    run_daemon,
    shut_down,
    stop_slowly,
    with_one,
)
from tests.agent.test_worker_faults import VICTIM
from tests.doubles import Session

PROXY = Sidecar(name="proxy", container=PLAIN, init=True, restart=RestartCondition.ANY)
MIGRATE = replace(PROXY, name="migrate", restart=RestartCondition.NONE)


async def test_nothing_follows_before_its_start_check_has_passed(autojump_clock, host):
    fail_checks(host)
    check = Healthcheck(test=("CMD", "true"), interval=5, timeout=5, retries=2)
    proxy = replace(PROXY, container=replace(PLAIN, start_check=check))
    await run_daemon(host, with_one(PLAIN, sidecars=(proxy, MIGRATE)), 60)
    assert [*map(sidecar_of, host.runtime.starts)] == ["proxy", "proxy", "migrate"]


async def test_it_is_started_again_while_an_init_container_runs(autojump_clock, host):
    async with host.daemon(with_one(PLAIN, sidecars=(PROXY, MIGRATE))):
        await trio.sleep(1)
        host.runtime.end(host.runtime.starts[0], code=1)
        await trio.sleep(10)
    assert running(host.runtime) == ["migrate", "proxy"]


async def test_it_is_stopped_last(autojump_clock, host, monkeypatch):
    stop_slowly(host, monkeypatch)
    given = with_one(PLAIN, sidecars=(PROXY, Sidecar(name="second", container=PLAIN)))
    await run_daemon(host, given)
    await run_daemon(host, shut_down(given), 2.5 * PLAIN.stop_grace)
    assert running(host.runtime) == ["proxy"]


async def test_one_that_has_ended_before_its_first_check_keeps_no_task_out(autojump_clock, host):
    start = host.runtime.start

    async def start_and_end(container):
        await start(container)
        if sidecar_of(container):
            host.runtime.end(container, code=0)

    host.runtime.start = start_and_end
    short = replace(MIGRATE, init=False, container=replace(PLAIN, ready_check=CHECKED.healthcheck))
    await run_daemon(host, with_one(PLAIN, sidecars=(short,)))
    assert host.told[VICTIM][-1].ready


@pytest.mark.parametrize("seconds", [0.5, 3], ids=["being made", "in its hook"])
async def test_the_end_of_a_jobs_first_container_disturbs_no_other(autojump_clock, host, seconds):
    create, hooks = host.runtime.create, []

    async def create_beside(container, spec, **named):
        if spec.namespaces.network.startswith("/proc/"):
            await trio.sleep(1)
            if not running(host.runtime):
                raise FileNotFoundError(spec.namespaces.network)
        await create(container, spec, **named)

    async def enter(container, process):
        hooks.append(process.args)
        await trio.sleep(5)
        return Session()

    host.runtime.create, host.runtime.enter = create_beside, enter
    hooked = replace(PLAIN, post_start=(Hook(command=("fill",)),))
    second = replace(MIGRATE, init=False, container=hooked)
    async with host.daemon(with_one(PLAIN, sidecars=(second,), restart=ON_FAILURE)):
        await trio.sleep(seconds)
        host.runtime.end(FIRST, code=0)
        await trio.sleep(10)
        host.runtime.end(host.runtime.starts[1], code=0)
        await trio.sleep(10)
    assert (hooks, host.told[VICTIM][-1].state) == ([("fill",)], TaskState.COMPLETE)
    assert not any(seen.error for seen in host.told[VICTIM])


SECOND = Sidecar(name="second", container=PLAIN)


@pytest.mark.parametrize(
    ("sidecars", "shares", "order"),
    [
        ((PROXY, replace(PROXY, name="vault"), MIGRATE), (), ["migrate", "vault", "proxy"]),
        ((PROXY, SECOND), (), ["", "second", "proxy"]),
        ((PROXY, SECOND), ("pid",), ["second", "", "proxy"]),
    ],
)
async def test_a_task_has_ended_when_each_container_has_had_its_turn(
    autojump_clock, host, monkeypatch, sidecars, shares, order
):
    stop_slowly(host, monkeypatch)
    given = with_one(PLAIN, sidecars=sidecars, shares=shares)
    async with host.daemon(given) as worker:
        await trio.sleep(1)
        worker.assign(shut_down(given))
        for turn in range(len(order)):
            await trio.sleep(1)
            assert running(host.runtime) == sorted(order[turn:])
            assert not worker.observations[VICTIM].state.is_terminal
            await trio.sleep(PLAIN.stop_grace)
        assert worker.observations[VICTIM].state is TaskState.SHUTDOWN


async def test_a_node_that_leaves_waits_for_it(autojump_clock, host, monkeypatch):
    stop_slowly(host, monkeypatch)
    slow = replace(PROXY, container=replace(PLAIN, stop_grace=300))
    async with host.daemon(with_one(PLAIN, sidecars=(slow,))) as worker:
        await trio.sleep(1)
        await worker.stop_all()
    assert not host.runtime.containers


async def test_one_that_cannot_be_executed_says_why_and_does_not_pile_up(autojump_clock, host):
    start = host.runtime.start

    async def start_own(container):
        if sidecar_of(container):
            host.runtime.end(container, code=127)
            raise RuntimeFailure(container, "command not found", step="execute")
        await start(container)

    host.runtime.start = start_own
    await run_daemon(host, with_one(PLAIN, sidecars=(SECOND,)), 600)
    assert len(host.runtime.containers) == 3
    assert all("command not found" in seen.error for seen in host.told[VICTIM] if seen.error)


async def test_containers_without_a_network_share_their_loopback(autojump_clock, host):
    none = (NetworkAttachment(target="none"),)
    await run_daemon(host, with_one(PLAIN, sidecars=(SECOND,), networks=none))
    own, second = map(host.runtime.state_of, host.runtime.starts)
    assert second.spec.namespaces.network == f"/proc/{own.pid}/ns/net"


@pytest.mark.parametrize(
    ("image", "auth"), [("a.example/b", "login"), ("b.example/b", ""), ("b", "")]
)
def test_a_login_goes_to_no_other_registry(image, auth):
    (task,) = with_one(replace(PLAIN, image="a.example/a")).all(Kind.TASK, TaskAssignment)
    second = replace(SECOND, container=replace(PLAIN, image=image))
    assert part_of(replace(task, registry_auth="login"), second, "host").registry_auth == auth
