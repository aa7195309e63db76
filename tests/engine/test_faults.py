"""Each step of a container's way fails once: it says why and can be removed, the others run on.

With the real runtime. A few steps, chosen by the run's seed; SWARMLET_STEPS=0-999 takes every one.
"""

from __future__ import annotations

from functools import partial
from typing import Any

import pytest
import trio

from swarmlet.engine.container import Container
from swarmlet.engine.engine import Engine
from swarmlet.engine.records import ContainerConfig, Restart, RestartPolicy
from swarmlet.model import Healthcheck
from tests.doubles import ask
from tests.engine.test_engine import engine as engine  # the fixture
from tests.faults import KINDS, Faults, heeding
from tests.lab import eventually
from tests.seeds import some_of

pytestmark = pytest.mark.level4

FEW = 25
TIMEOUT = 60.0
#: They are the boundary, which cannot contain itself, or carry all containers at once.
BOUNDARY = (
    "Monitor._live",
    "Monitor._follow_supervisor",
    "Boundary.explain",
    "ContainerTable.contained",
    "_words",
    "start_failure",
    "doubles:ask",
)


async def do(act: Any, *arguments: Any, **more: Any) -> str:
    """Have *act* done in a task of its own, as a request is."""
    told: list[str] = []

    async with trio.open_nursery() as nursery:
        nursery.start_soon(ask, told, partial(act, *arguments, **more))
    return told[0]


async def create(engine: Engine, name: str) -> Container:
    config = ContainerConfig(
        image="busybox",
        command=("sleep", "1000"),
        network="none",
        healthcheck=Healthcheck(test=("CMD", "true"), interval=0.1, start_interval=0.1),
        restart=RestartPolicy(Restart.ON_FAILURE, 3),
    )
    return await engine.create(config, name=name)


async def life(engine: Engine, faults: Faults) -> None:
    victim = await create(engine, "victim")
    faults.of = victim.id
    with heeding(faults):
        failures = [await do(engine.start, victim)]
        if not failures[0]:
            await trio.sleep(0.3)  # its health is asked after
            await do(engine.supervisor.kill, victim.id, "SIGKILL")  # and it is started again
            await trio.sleep(0.3)
        failures.append(await do(engine.stop, victim, grace=0))
        failures.append(await do(engine.remove, victim, force=True))
    if faults.step:
        print("   ", [failure for failure in failures if failure], victim.fault)
    if victim.id in engine.containers:
        with trio.fail_after(TIMEOUT):
            await engine.remove(victim, force=True)
    assert victim.id not in engine.containers
    assert victim.id not in engine.supervisor.containers


async def test_each_step(engine: Engine) -> None:
    neighbour = await create(engine, "neighbour")
    await engine.start(neighbour)
    pid = neighbour.pid
    faults = Faults()
    await life(engine, faults)
    steps = [step for step in faults.called if not step.endswith(BOUNDARY)]
    assert len(steps) > 100, steps
    for number in some_of(len(steps), FEW):
        kind = list(KINDS)[number % len(KINDS)]
        print(f"step {number} of {len(steps)}: {steps[number]} raises {kind}", flush=True)
        faults.arm(steps[number], kind)
        await life(engine, faults)
        assert (neighbour.pid, neighbour.exits, neighbour.fault) == (pid, 0, "")
        await eventually(lambda: _status(neighbour), until=lambda found: found == "healthy")


async def _status(container: Container) -> str:
    return container.health.status.value
