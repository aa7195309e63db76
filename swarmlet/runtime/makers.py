"""The makers of a container's processes: the supervisor's one seam towards them.

A `Maker` turns a spec into a plan, and asks the zygote for what only a parent can do. Everything
else (groups and limits, logs, exits, adoption, removal) is the supervisor's and the same for all.
`Own` is swarmlet's way: the zygote clones a child that does the plan itself.

Every operation raises RuntimeFailure with what, why and what to do.
"""

from __future__ import annotations

import marshal
import os
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Protocol

import trio

from swarmlet.files.memfd import memory_file
from swarmlet.runtime.cgroupfiles import without_missing_groups
from swarmlet.runtime.cgroups import Driver
from swarmlet.runtime.client import Answer
from swarmlet.runtime.host import Host
from swarmlet.runtime.plan import Plan, exec_plan, plan
from swarmlet.runtime.rootfs import Place
from swarmlet.runtime.seccomp import Filters
from swarmlet.runtime.spec import ContainerSpec, Process
from swarmlet.runtime.state import ContainerState
from swarmlet.runtime.steps import BirthStep, ChildStep, LaunchStep, wire

MARSHAL_VERSION = 4


class Zygote(Protocol):
    """What a maker may ask for; the table of containers has the connection."""

    host: Host
    driver: Driver

    async def ask(
        self,
        operation: str,
        container_id: str,
        descriptors: Sequence[int] = (),
        *,
        steps: Callable[[], Awaitable[Sequence[ChildStep]]] | None = None,
        **fields: Any,
    ) -> Answer:
        """Return the zygote's answer; a failed step is named by *steps*, which is asked then."""
        ...


class Maker(Protocol):
    async def plan(self, spec: ContainerSpec, place: Place) -> Plan:
        """Return what is to be done for *spec*. Raises SpecError for what is invalid."""
        ...

    async def create(
        self, place: Place, made: Plan, trees: Sequence[int], *, start: bool, **streams: Any
    ) -> dict[str, Any]:
        """Make the container up to "created", with *start* up to "running"; return its facts."""
        ...

    async def start(self, place: Place, state: ContainerState) -> dict[str, Any]:
        """Let the created container execute its command; return its facts."""
        ...

    async def signal(self, place: Place, number: int) -> None:
        """Send the signal *number* to the container's first process."""
        ...

    async def exec(
        self,
        place: Place,
        state: ContainerState,
        process: Process,
        exec_id: str,
        streams: Sequence[int],
    ) -> Answer:
        """Run a further process with *streams*, or a terminal whose master the answer has."""
        ...

    async def delete(self, place: Place) -> None:
        """Let go of what the maker itself keeps of the container, which may run still."""
        ...


class Own:
    """Swarmlet's own way."""

    def __init__(self, zygote: Zygote) -> None:
        self._zygote = zygote
        self._filters = Filters(zygote.host)

    async def plan(self, spec: ContainerSpec, place: Place) -> Plan:
        filter_ = await self._filter(spec, spec.process)
        return plan(spec, self._zygote.host, self._zygote.driver, place, filter_)

    async def _filter(self, spec: ContainerSpec, process: Process) -> bytes | None:
        bounding = process.capabilities.bounding
        if self._filters.is_made(spec.seccomp, bounding):
            return self._filters.program(spec.seccomp, bounding)
        return await trio.to_thread.run_sync(self._filters.program, spec.seccomp, bounding)

    async def create(
        self, place: Place, made: Plan, trees: Sequence[int], *, start: bool, **streams: Any
    ) -> dict[str, Any]:
        async def steps() -> Sequence[ChildStep]:
            return [*made.birth, *made.launch]

        mapped = bool(made.clone.uid_map)
        plan_fd = plan_file(made.birth, made.launch, wait=not start, mapped=mapped)
        try:
            answer = await self._zygote.ask(
                "create",
                place.id,
                [plan_fd, *trees],
                steps=steps,
                start=start,
                clone=vars(made.clone),
                cgroup=self._zygote.driver.unified(place.id),
                **streams,
            )
        finally:
            os.close(plan_fd)
        return answer.fields

    async def start(self, place: Place, state: ContainerState) -> dict[str, Any]:
        async def steps() -> Sequence[ChildStep]:
            made = await self.plan(state.spec, place)
            return [*made.birth, *made.launch]

        return (await self._zygote.ask("start", place.id, steps=steps)).fields

    async def signal(self, place: Place, number: int) -> None:
        await self._zygote.ask("signal", place.id, signal=number)

    async def exec(
        self,
        place: Place,
        state: ContainerState,
        process: Process,
        exec_id: str,
        streams: Sequence[int],
    ) -> Answer:
        birth, launch = await self._exec_steps(state.spec, process, place)
        birth = without_missing_groups(birth)

        async def steps() -> Sequence[ChildStep]:
            return [*birth, *launch]

        plan_fd = plan_file(birth, launch, wait=False, mapped=False)
        try:
            return await self._zygote.ask(
                "exec",
                place.id,
                [plan_fd, *streams],
                steps=steps,
                exec=exec_id,
                cgroup=self._zygote.driver.unified_of(place.id, state.pid),
            )
        finally:
            os.close(plan_fd)

    async def _exec_steps(
        self, spec: ContainerSpec, process: Process, place: Place
    ) -> tuple[list[BirthStep], list[LaunchStep]]:
        filter_ = await self._filter(spec, process)
        host, driver = self._zygote.host, self._zygote.driver
        return exec_plan(process, spec, host, driver, place.id, filter_, place.state)

    async def delete(self, place: Place) -> None:
        """There is nothing beside what the supervisor removes."""


def plan_file(
    birth: Sequence[ChildStep], launch: Sequence[ChildStep], *, wait: bool, mapped: bool
) -> int:
    """Return a descriptor with the child's plan; its pages are gone when it is closed."""
    fd = memory_file("plan")
    plan = {"birth": wire(birth), "launch": wire(launch), "wait": wait, "mapped": mapped}
    # Not JSON: it would be a tenth of a millisecond for each of the two, and secrets are bytes.
    # Both ends are ours, and this version of the form has been the same since Python 3.4.
    data = memoryview(marshal.dumps(plan, MARSHAL_VERSION))
    while data:
        data = data[os.write(fd, data) :]
    return fd
