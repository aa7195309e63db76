"""`RUN --device`: what a command gets of the devices that this host's vendors describe.

Trio. A device is the host's, so the Dockerfile alone does not get it: the build is started with
`--allow device`, or the vendor's file says that all builds may have it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from dataclasses import replace

import trio

from swarmlet.build.evaluation import Evaluated, Step
from swarmlet.build.instructions import Device, Run
from swarmlet.engine.cdi import NoDevice, Registry
from swarmlet.engine.cdifiles import read_registry

#: `--allow device`, or `--allow device=nvidia.com/gpu` and `--allow device=nvidia.com/gpu=0`.
DEVICE = "device"


async def with_devices(
    evaluated: Evaluated, allowed: Collection[str], warn: Callable[[str], Awaitable[None]]
) -> Evaluated:
    """Leave to each command the devices that there are.

    Raises DockerfileError if one is required and missing, or not allowed.
    """
    if not any(isinstance(step.work, Run) and step.work.devices for step in evaluated.steps):
        return evaluated
    registry = await trio.to_thread.run_sync(read_registry)
    steps = []
    for step in evaluated.steps:
        if isinstance(run := step.work, Run):
            there = [device for device in run.devices if await _find(registry, step, device, warn)]
            for device in there:
                _check_allowed(registry, step, device, allowed)
            step = replace(step, work=replace(run, devices=tuple(there)))
        steps.append(step)
    return replace(evaluated, steps=tuple(steps))


async def _find(
    registry: Registry, step: Step, device: Device, warn: Callable[[str], Awaitable[None]]
) -> bool:
    try:
        registry.choose(device.name)
    except NoDevice as error:
        if device.required:
            raise step.source.fail(str(error), step.source.place_of("--device")) from None
        place = f"{step.source.file}:{step.source.line}"
        await warn(f"{place}: the command runs without the device {device.name}: {error}")
        return False
    return True


def _check_allowed(
    registry: Registry, step: Step, device: Device, allowed: Collection[str]
) -> None:
    kind = device.name.partition("=")[0]
    if {DEVICE, f"{DEVICE}={kind}", f"{DEVICE}={device.name}"} & set(allowed):
        return
    for name, edits in registry.choose(device.name):
        if not edits.for_builds and f"{DEVICE}={name}" not in allowed:
            why = f"--device={device.name} needs --allow {DEVICE}={device.name}"
            raise step.source.fail(why, step.source.place_of("--device"))
