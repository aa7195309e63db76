"""Wherever a daemon ends, and however often, a task's containers fare as if it had not."""

from __future__ import annotations

import random
from collections import Counter
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial

import pytest
import trio

from swarmlet.cluster.assignment import Assignment
from swarmlet.engine.taskids import sidecar_of
from swarmlet.model import RestartCondition, RestartPolicy, Sidecar, TaskState
from tests.agent.test_next_daemon import CHECKED, PLAIN, run_daemon, shut_down, with_one
from tests.agent.test_worker_faults import VICTIM
from tests.seeds import IS_LONG, fresh

RUNS = 300 if IS_LONG else 10
#: The power fails while an earlier attempt is removed. Repeated, since Trio shuffles the order.
CUT_WHILE_CLEARING = [191088604] * 8
NEVER, ALWAYS = RestartCondition.NONE, RestartCondition.ANY
KINDS = PLAIN, CHECKED, replace(PLAIN, start_check=CHECKED.healthcheck)
SIDECARS = {
    "proxy": (True, ALWAYS),
    "migrate": (True, NEVER),
    "fill": (True, NEVER),
    "upload": (False, NEVER),
    "watch": (False, ALWAYS),
}


def some_sidecars(rng):
    return tuple(
        Sidecar(name=name, container=rng.choice(KINDS), init=init, restart=restart)
        for name, (init, restart) in SIDECARS.items()
        if rng.random() < 0.6
    )


def running(runtime):
    return sorted(sidecar_of(s.id) for s in runtime.containers.values() if s.status.running)


@asynccontextmanager
async def taking_time(runtime, rng, codes):
    """Every call takes a while, and the containers named in *codes* end with theirs."""
    start = runtime.start

    async def end(container):
        await trio.sleep(rng.uniform(0, 10))
        if container in runtime.containers:
            runtime.end(container, code=codes[sidecar_of(container)])

    async def start_to_end(container):
        await start(container)
        if sidecar_of(container) in codes:
            nursery.start_soon(end, container)

    async def slowly(call, *given, **named):
        await trio.sleep(rng.random())
        await call(*given, **named)
        await trio.sleep(rng.random())

    runtime.start = start_to_end
    for name in "create", "start", "stop", "remove", "keep_log":
        setattr(runtime, name, partial(slowly, getattr(runtime, name)))
    async with trio.open_nursery() as nursery:
        yield


@pytest.mark.parametrize("seed", fresh("jobs across daemons", RUNS))
async def test_each_container_of_a_job_runs_once(autojump_clock, host, seed):
    rng, runtime = random.Random(seed), host.runtime
    sidecars = some_sidecars(rng)
    ending = ["", *(one.name for one in sidecars if one.restart is NEVER)]
    failing = rng.choice([None, None, *ending])
    given = with_one(PLAIN, sidecars=sidecars, restart=RestartPolicy(condition=NEVER))
    async with taking_time(runtime, rng, {name: 3 if name == failing else 0 for name in ending}):
        for _ in range(12):
            await run_daemon(host, given, rng.uniform(0, 5))
            await trio.sleep(rng.choice([0, 5]))
        await run_daemon(host, given, 100)

    starts = Counter(map(sidecar_of, runtime.starts))
    assert set(starts.values()) == {1}
    assert failing is not None or starts.keys() >= set(ending)
    ends = {(seen.state, seen.exit_code) for seen in host.told[VICTIM] if seen.state.is_terminal}
    assert ends == {(TaskState.COMPLETE, 0) if failing is None else (TaskState.FAILED, 3)}
    assert not any(state.status.alive for state in runtime.containers.values())


def cut_power(runtime):
    for state in list(runtime.containers.values()):
        if state.status.alive:
            runtime.end(state.id, code=255)
            ended = runtime.containers[state.id]
            runtime.containers[state.id] = ended.changed(exit=replace(ended.exit, lost=True))


@pytest.mark.parametrize("seed", [*CUT_WHILE_CLEARING, *fresh("jobs across power cuts", RUNS)])
async def test_a_job_is_done_whole_despite_power_cuts(autojump_clock, host, seed):
    rng, runtime = random.Random(seed), host.runtime
    sidecars = some_sidecars(rng)
    codes = {"": 0} | {one.name: 0 for one in sidecars if one.restart is NEVER}
    given = with_one(PLAIN, sidecars=sidecars, restart=RestartPolicy(condition=NEVER))
    async with taking_time(runtime, rng, codes):
        for _ in range(4):
            await run_daemon(host, given, rng.uniform(0, 30))
            cut_power(runtime)
        await run_daemon(host, given, 100)

    assert {s.state for s in host.told[VICTIM] if s.state.is_terminal} == {TaskState.COMPLETE}
    last = {sidecar_of(state.id): state.exit.code for state in runtime.containers.values()}
    assert codes.items() <= last.items()


@pytest.mark.parametrize("seed", fresh("pods across daemons", RUNS))
async def test_a_pod_comes_back_whole_and_leaves_nothing(autojump_clock, host, seed):
    rng, runtime = random.Random(seed), host.runtime
    host.is_connected = False
    sidecars = some_sidecars(rng)
    codes = {one.name: 0 for one in sidecars if one.restart is NEVER}
    given = with_one(CHECKED, sidecars=sidecars, restart=RestartPolicy(delay=1))
    async with taking_time(runtime, rng, codes):
        for _ in range(12):
            await run_daemon(host, given, rng.uniform(0, 15))
            assert len(running(runtime)) == len(set(running(runtime)))
            if rng.random() < 0.1:
                cut_power(runtime)
            elif runtime.containers and rng.random() < 0.5:
                runtime.end(rng.choice(list(runtime.containers)), code=1)
        await run_daemon(host, given, 400)
        assert host.told[VICTIM][-1].ready
        assert running(runtime) == ["", *(one.name for one in sidecars if one.restart is ALWAYS)]
        for seconds in rng.random(), 2 * rng.random(), 30:
            await run_daemon(host, shut_down(given), seconds)
        assert (running(runtime), host.told[VICTIM][-1].state) == ([], TaskState.SHUTDOWN)
        await run_daemon(host, Assignment())
    assert not runtime.containers
