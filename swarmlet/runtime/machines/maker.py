"""The `Maker` of containers that are virtual machines: swarmlet's own way, with other plans."""

from __future__ import annotations

import logging
from pathlib import Path

import trio

from swarmlet.runtime.defaults import EMULATED
from swarmlet.runtime.machines import planning
from swarmlet.runtime.machines.boot import made
from swarmlet.runtime.makers import Own, Zygote
from swarmlet.runtime.others.programs import find_qemu
from swarmlet.runtime.plan import Plan
from swarmlet.runtime.rootfs import Place
from swarmlet.runtime.spec import ContainerSpec, Process, Seccomp
from swarmlet.runtime.steps import BirthStep, LaunchStep
from swarmlet.runtime.values import changed

logger = logging.getLogger(__name__)


class Machines(Own):
    def __init__(self, zygote: Zygote, name: str) -> None:
        super().__init__(zygote)
        self._emulated = name == EMULATED

    async def plan(self, spec: ContainerSpec, place: Place) -> Plan:
        program = find_qemu(emulated=self._emulated)
        if self._emulated:
            logger.warning("virtual machine without KVM: it is emulated, and slow id=%s", place.id)
        state = Path(place.state).parent.parent / "machines"
        folder, arguments = await trio.to_thread.run_sync(made, state)
        boot = planning.Boot(program, str(folder), arguments, self._emulated)
        host, driver = self._zygote.host, self._zygote.driver
        return planning.plan(spec, host, driver, place, await self._default_filter(spec), boot)

    async def _default_filter(self, spec: ContainerSpec) -> bytes | None:
        """Return the filter around QEMU; in the machine there is none."""
        return await self._filter(changed(spec, seccomp=Seccomp()), Process(args=("qemu",)))

    async def _exec_steps(
        self, spec: ContainerSpec, process: Process, place: Place
    ) -> tuple[list[BirthStep], list[LaunchStep]]:
        host, driver = self._zygote.host, self._zygote.driver
        filter_ = await self._default_filter(spec)
        return planning.exec_plan(process, spec, host, driver, place, filter_)
