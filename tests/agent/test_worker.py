"""The loop of one task, at moments that no kernel can be brought to: nothing ends the daemon."""

from __future__ import annotations

import dataclasses
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from ipaddress import ip_network
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing
from trio.testing import MockClock

from swarmlet.agent.templates import Place
from swarmlet.agent.worker import Worker
from swarmlet.cluster.assignment import Assignment
from swarmlet.cluster.session import ItemKey, Kind, TaskAssignment
from swarmlet.engine.executor import Executor
from swarmlet.engine.volumes.store import Volumes
from swarmlet.images.errors import ImageNotFound
from swarmlet.model import (
    ContainerTemplate,
    Desired,
    Observation,
    ServiceId,
    TaskId,
    TaskState,
    TaskTemplate,
)
from swarmlet.runtime.failures import NoSuchContainer
from swarmlet.runtime.spec import ContainerSpec, Process, Root
from swarmlet.runtime.state import ContainerState, ExitStatus, Status
from swarmlet.util.boundary import Boundary
from tests import doubles
from tests.doubles import do_without_threads

WEB = TaskId("web1")
SPEC = ContainerSpec(
    process=Process(args=("web",)),
    root=Root(layers=("/",)),
    annotations={"com.docker.swarm.task.id": WEB},
)


class Runtime:
    """As much of a supervisor as adopting and stopping takes; its containers may vanish."""

    table = doubles.Runtime.table

    def __init__(self, state: ContainerState) -> None:
        self.containers = {state.id: state}
        self.stops = 0

    def users_refused(self, runtime: str) -> str:
        return "it has no kernel"

    async def stop(self, id_: str, *, grace: float | None = None) -> None:
        await trio.sleep(1.0)
        self.stops += 1
        assert self.stops < 100, "it is stopped again and again"
        self.containers.pop(id_, None)
        raise NoSuchContainer(id_, "it is gone")

    async def wait(self, id_: str) -> None:
        await trio.sleep_forever()

    async def remove(self, id_: str, *, force: bool) -> None:
        await trio.lowlevel.checkpoint()
        self.containers.pop(id_, None)

    async def keep_log(self, id_: str, files: object = None) -> None:
        await trio.lowlevel.checkpoint()

    def state_of(self, id_: str) -> ContainerState | None:
        return self.containers.get(id_)

    async def log_pieces(self, id_: str, *, tail: int) -> AsyncIterator[Any]:
        await trio.lowlevel.checkpoint()
        lines: list[Any] = []
        for line in lines:
            yield line


class Images:
    """A store that has lost the image; it may take for ever to say so."""

    def __init__(self, *, slow: bool) -> None:
        self.slow = slow

    def config(self, image: str) -> None:
        raise ImageNotFound(f"{image} is gone")

    async def ensure(self, image: str, registry_auth: str = "", **_: bool) -> None:
        await trio.sleep(1e6 if self.slow else 1.0)
        raise ImageNotFound(f"{image} is gone")


class Network:
    gateway = ip_network("192.0.2.0/24")

    def adopt(self, sandboxes: object) -> None: ...
    def gateway_address_of(self, sandbox: str) -> None: ...
    def serve(self, task: str, ready: bool) -> None: ...
    def retract(self, task: str) -> None: ...
    def detach(self, sandbox: str) -> None: ...
    async def wait_attached(self, sandbox: str) -> None: ...


def found(status: Status, **more: Any) -> ContainerState:
    return ContainerState(id="web1.0", spec=SPEC, status=status, created_at=0.0, **more)


def assigned(desired: Desired, id_: TaskId = WEB) -> Assignment:
    template = TaskTemplate(container=ContainerTemplate(image="web:1"))
    task = TaskAssignment(
        id=id_,
        service=ServiceId("s1"),
        service_name="web",
        slot=1,
        spec_version=1,
        desired=desired,
        template=template,
    )
    return Assignment(records={ItemKey(Kind.TASK, id_): task})


@asynccontextmanager
async def working(state: ContainerState, *, slow: bool = False) -> AsyncIterator[Worker]:
    """A worker that has found the task's container as *state* says."""
    worker = Worker(
        executor=Executor(Runtime(state), Volumes(Path("/nowhere"))),
        images=Images(slow=slow),
        network=Network(),
        place=Place("n1", "n1", "x86_64"),
        connected=lambda: True,
        wait_connected=trio.sleep_forever,
        report=lambda *_: None,
        boundary=Boundary(Path("/nowhere")),
    )
    await worker.adopt(assigned(Desired.RUNNING))
    async with trio.open_nursery() as nursery:
        await nursery.start(worker.run)
        await trio.sleep(random.Random(1).uniform(20, 30))
        yield worker
        nursery.cancel_scope.cancel()


async def ended(worker: Worker) -> Observation:
    with trio.fail_after(600):
        while not worker.observations[WEB].state.is_terminal:  # noqa: ASYNC110 (the clock jumps)
            await trio.sleep(1.0)
    return worker.observations[WEB]


async def test_a_task_runs_on_though_its_image_is_gone(autojump_clock: MockClock) -> None:
    state = found(Status.RUNNING)
    async with working(state) as worker:
        await trio.sleep(3600)
        assert worker.observations[WEB].state is TaskState.RUNNING


async def test_a_container_that_vanished_while_it_was_stopped_is_over(
    autojump_clock: MockClock, caplog: pytest.LogCaptureFixture
) -> None:
    state = found(Status.RUNNING)
    async with working(state, slow=True) as worker:
        worker.assign(assigned(Desired.SHUTDOWN))
        assert (await ended(worker)).state is TaskState.SHUTDOWN
    assert caplog.text.count("vanished") == 1


async def test_a_task_that_is_to_stop_while_its_image_comes_again_stops(
    autojump_clock: MockClock,
) -> None:
    state = found(Status.EXITED, exit=ExitStatus(1))
    async with working(state, slow=True) as worker:
        worker.assign(assigned(Desired.SHUTDOWN))
        assert (await ended(worker)).state is TaskState.SHUTDOWN


async def test_a_node_that_leaves_takes_no_more_work(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    do_without_threads(monkeypatch)
    async with working(found(Status.RUNNING), slow=True) as worker:
        with trio.fail_after(600):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(worker.stop_all)
                await trio.testing.wait_all_tasks_blocked()
                # The leader has not heard of it, and a task is lost elsewhere.
                worker.assign(assigned(Desired.RUNNING, TaskId("web2")))
        assert not worker.observations


async def test_a_task_that_comes_back_while_it_is_cleared_away_runs(
    autojump_clock: MockClock,
) -> None:
    async with working(found(Status.RUNNING), slow=True) as worker:
        worker.assign(Assignment())
        await trio.testing.wait_all_tasks_blocked()
        worker.assign(assigned(Desired.RUNNING))
        await trio.sleep(60)
        assert worker.observations[WEB].state is TaskState.PREPARING


async def test_a_task_of_a_newer_release_is_refused_with_the_reason(
    autojump_clock: MockClock,
) -> None:
    async with working(found(Status.RUNNING, pid=1)) as worker:
        newer = ItemKey(Kind.TASK, "api1")
        worker.assign(dataclasses.replace(assigned(Desired.RUNNING), items={newer: b""}))
        seen = worker.observations[TaskId("api1")]
        assert seen.state is TaskState.REJECTED
        assert "newer release" in seen.error
        assert worker.observations[WEB].state is TaskState.RUNNING
