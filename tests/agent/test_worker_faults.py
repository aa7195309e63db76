"""Each step of a task's way fails once: the task says why, and the others notice nothing.

A usual run takes some of the steps, chosen by its seed; SWARMLET_LONG takes every one.
"""

from __future__ import annotations

import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from swarmlet.agent.templates import Place
from swarmlet.agent.worker import Worker
from swarmlet.cluster.assignment import Assignment
from swarmlet.cluster.session import ItemKey, Kind, TaskAssignment
from swarmlet.engine.executor import Executor
from swarmlet.engine.volumes.store import Volumes
from swarmlet.model import (
    ContainerTemplate,
    Desired,
    Healthcheck,
    Observation,
    ServiceId,
    TaskId,
    TaskState,
    TaskTemplate,
)
from swarmlet.util.boundary import Boundary
from tests.doubles import Images, Network, Runtime, live
from tests.faults import KINDS, Faults, heeding
from tests.seeds import fresh, in_turns

NEIGHBOUR, VICTIM = TaskId("neighbour"), TaskId("victim")
#: They are the boundary, which cannot contain itself.
BOUNDARY = (
    "tests.doubles:live",
    "Worker.run",
    "Worker._run_task",
    "Worker._why",
    "Boundary.explain",
    "_words",
)
GIVEN_BACK = (TaskState.REJECTED, TaskState.FAILED)
#: On a clock that jumps.
TIMEOUT = 3600.0
FEW = 50


class Host:
    """What outlives a daemon, and what the managers were told."""

    def __init__(self, folder: Path) -> None:
        self.runtime, self.images, self.network = Runtime(), Images(), Network()
        self.boundary = Boundary(folder)
        self.volumes = Volumes(Path("/nowhere"))
        self.is_connected = True
        self.told: dict[TaskId, list[Observation]] = {}

    def hear(self, task: TaskId, seen: Observation) -> None:
        self.told.setdefault(task, []).append(seen)

    @asynccontextmanager
    async def daemon(self, assignment: Assignment) -> AsyncIterator[Worker]:
        worker = Worker(
            executor=Executor(self.runtime, self.volumes),
            images=self.images,
            network=self.network,
            place=Place("n1", "n1", "x86_64"),
            connected=lambda: self.is_connected,
            wait_connected=trio.sleep_forever,
            report=self.hear,
            boundary=self.boundary,
        )

        async with trio.open_nursery() as nursery:
            await nursery.start(live, worker, assignment)
            yield worker
            nursery.cancel_scope.cancel()


def assigned(*ids: TaskId, desired: Desired = Desired.RUNNING) -> Assignment:
    check = Healthcheck(test=("CMD", "true"), interval=5, timeout=5, retries=2)
    template = TaskTemplate(container=ContainerTemplate(image="web:1", healthcheck=check))
    task = TaskAssignment(
        id=VICTIM,
        service=ServiceId("s1"),
        service_name="web",
        slot=1,
        spec_version=1,
        desired=desired,
        template=template,
    )
    return Assignment(records={ItemKey(Kind.TASK, id_): replace(task, id=id_) for id_ in ids})


async def until(holds: Callable[[], bool]) -> None:
    with trio.fail_after(TIMEOUT):
        while not holds():
            time.sleep(0.0001)  # noqa: ASYNC251 (the clock jumps, and threads need theirs)
            await trio.sleep(1.0)


async def life(host: Host) -> None:
    """The victim comes, ends and is started again, sees another daemon, and goes."""

    def settled(worker: Worker) -> bool:
        seen = worker.observations.get(VICTIM)
        return seen is not None and (seen.state.is_terminal or seen.ready)

    async with host.daemon(assigned(NEIGHBOUR)) as worker:
        worker.assign(assigned(NEIGHBOUR, VICTIM))
        await until(lambda: settled(worker))
        for id_ in [i for i in host.runtime.containers if i.startswith(VICTIM)]:
            host.runtime.end(id_, code=1)
        await trio.sleep(20)
        await until(lambda: settled(worker))
    async with host.daemon(assigned(NEIGHBOUR, VICTIM)) as worker:
        await until(lambda: settled(worker))
        worker.assign(
            Assignment(
                records={
                    **assigned(NEIGHBOUR).records,
                    **assigned(VICTIM, desired=Desired.SHUTDOWN).records,
                }
            )
        )
        await until(lambda: worker.observations[VICTIM].state.is_terminal)
        worker.assign(assigned(NEIGHBOUR))
        await until(lambda: VICTIM not in worker.observations)


async def test_a_healthy_task_runs_since_its_start_also_for_the_next_daemon(
    autojump_clock: MockClock, tmp_path: Path
) -> None:
    host = Host(tmp_path)
    async with host.daemon(assigned(NEIGHBOUR)) as worker:
        await until(lambda: worker.observations[NEIGHBOUR].ready)
    ((id_, state),) = host.runtime.containers.items()
    host.runtime.containers[id_] = replace(state, started_at=1000.0)
    async with host.daemon(assigned(NEIGHBOUR)) as worker:
        await until(lambda: worker.observations[NEIGHBOUR].message == "healthy")
        assert worker.observations[NEIGHBOUR].at == 1000.0


async def steps_of_a_life(folder: Path) -> list[str]:
    host, faults = Host(folder), Faults(of=VICTIM)
    async with host.daemon(assigned(NEIGHBOUR)):
        await until(lambda: bool(host.runtime.starts))
    with heeding(faults):
        await life(host)
    return [step for step in faults.called if not step.endswith(BOUNDARY)]


async def test_each_step(
    autojump_clock: MockClock, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    steps = await steps_of_a_life(tmp_path)
    assert len(steps) > 100, steps
    kinds = fresh("faults of a task", len(steps))
    for step, number in in_turns("steps of a task", list(zip(steps, kinds, strict=True)), FEW):
        kind = list(KINDS)[number % len(KINDS)]
        print(f"{step} raises {kind}")
        host, faults = Host(tmp_path), Faults(of=VICTIM)
        async with host.daemon(assigned(NEIGHBOUR)) as worker:
            await until(lambda w=worker: w.observations[NEIGHBOUR].ready)
        caplog.clear()
        faults.arm(step, kind)
        with heeding(faults):
            await life(host)
        assert host.runtime.starts.count("neighbour.0") == 1
        assert list(host.runtime.containers) == ["neighbour.0"]
        assert host.runtime.containers["neighbour.0"].status.running
        assert host.network.attached == {NEIGHBOUR}
        assert {seen.error for seen in host.told[NEIGHBOUR]} == {""}
        assert all(seen.error for seen in host.told[VICTIM] if seen.state in GIVEN_BACK)
        assert caplog.text.count("ERROR    swarmlet.util.boundary") <= 1, "a traceback is told once"


async def test_a_fault_is_told_with_the_task(autojump_clock: MockClock, tmp_path: Path) -> None:
    host, faults = Host(tmp_path), Faults(of=VICTIM)
    faults.arm("swarmlet.agent.taskconfig:build", "KeyError")
    async with host.daemon(assigned(NEIGHBOUR)) as worker:
        with heeding(faults):
            worker.assign(assigned(NEIGHBOUR, VICTIM))
            await until(lambda: worker.observations[VICTIM].state.is_terminal)
        seen = worker.observations[VICTIM]
        assert seen.state is TaskState.REJECTED
        assert seen.error.startswith("swarmlet failed on this: KeyError: 'missing'")


async def test_what_ended_the_daemon_is_held_back(
    autojump_clock: MockClock, tmp_path: Path
) -> None:
    """The last one died with the task in hand, twice in a row."""
    for _ in range(2):
        Boundary(tmp_path).handling(f"task/{VICTIM}").__enter__()
    host = Host(tmp_path)
    async with host.daemon(assigned(NEIGHBOUR, VICTIM)) as worker:
        await until(lambda: worker.observations[NEIGHBOUR].ready)
        seen = worker.observations[VICTIM]
        assert (seen.state, seen.error[:9]) == (TaskState.ACCEPTED, "held back")
        host.boundary.release(f"task/{VICTIM}")
        await until(lambda: worker.observations[VICTIM].ready)
        assert not worker.observations[VICTIM].error


async def test_an_assignment_that_comes_while_the_daemon_stops_is_no_fault(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with Host(tmp_path).daemon(assigned()) as worker:
        pass
    worker.assign(assigned(VICTIM))
    assert not worker.tasks
    assert not caplog.records
