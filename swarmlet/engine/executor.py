"""The executor creates, starts, stops, updates and removes the runs of all containers of a host.

It is the mechanism, and has no policy: when a container starts again is decided by monitor.py for
those of `run`, builds and pods, and by the task controller for tasks and their sidecars.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, nullcontext
from functools import partial

import trio

from swarmlet.engine.devices import HostDevices, device_paths, io_limits, resolve_devices
from swarmlet.engine.hooks import stop_gracefully
from swarmlet.engine.records import ContainerConfig, Limits, Owner
from swarmlet.engine.spec import resources_of
from swarmlet.engine.taskids import DEVICES
from swarmlet.engine.volumes.anonymous import image_volumes_of, remove_unused
from swarmlet.engine.volumes.fileservers import touch, wait_for_servers, with_local_paths
from swarmlet.engine.volumes.store import Volumes
from swarmlet.model import Hook
from swarmlet.runtime.spec import ContainerSpec
from swarmlet.runtime.state import ContainerState, ExitStatus
from swarmlet.runtime.supervisor import Supervisor


class Executor:
    """One for each host. Every step raises RuntimeFailure if the runtime refuses it."""

    def __init__(self, supervisor: Supervisor, volumes: Volumes) -> None:
        self.supervisor = supervisor
        self.volumes = volumes
        self._choosing = trio.Lock()
        #: The devices of containers that the runtime does not know yet.
        self._chosen: dict[str, tuple[str, ...]] = {}

    @contextmanager
    def creating(self, id_: str) -> Iterator[None]:
        """A container holds its volumes and devices while the block prepares and creates it.

        After that they are in use for as long as the runtime has a process with them.
        """
        try:
            yield
        finally:
            self._chosen.pop(id_, None)
            self.volumes.leave(id_)

    async def assign_devices(
        self, id_: str, config: ContainerConfig, owner: Owner, lender: ContainerState | None = None
    ) -> HostDevices:
        """Choose the devices of a container that is being created. Raises Invalid.

        A task has those that it asks for by count to itself, though it may use those of a *lender*
        that starts only after its end. Other containers get such a device only by its name.
        """
        if not (config.devices or config.privileged):
            return HostDevices()
        paths = device_paths(config)
        await wait_for_servers(paths)
        if owner is not Owner.TASK:
            return await touch(paths, partial(resolve_devices, config, reserved=self._taken()))
        lent = _devices_of(lender) if lender else []
        chooses = not all(request.is_node for request in config.devices)
        async with self._choosing if chooses else nullcontext():
            devices = await touch(paths, partial(resolve_devices, config, self._taken(), lent))
            self._chosen[id_] = devices.own
        return devices

    def _taken(self) -> set[str]:
        """The devices that tasks have to themselves, or are about to have."""
        living = (state for state in self.supervisor.containers.values() if state.exit is None)
        return set().union(*self._chosen.values(), *map(_devices_of, living))

    async def create(
        self, id_: str, spec: ContainerSpec, secret_texts: Mapping[str, str] | None = None
    ) -> None:
        """Create its process, which waits for start(). Raises UnusableTemplate besides."""
        spec = await with_local_paths(spec, self.supervisor.run_dir)
        await self.supervisor.create(id_, spec, secret_texts=secret_texts or {})

    async def start(self, id_: str) -> ContainerState:
        await self.supervisor.start(id_)
        state = self.supervisor.state_of(id_)
        assert state is not None, "only its owner removes a container that is starting"
        return state

    async def wait(self, id_: str) -> ExitStatus:
        return await self.supervisor.wait(id_)

    async def stop(self, id_: str, *, signal: str = "", grace: float | None = None) -> None:
        """Send *signal*, and SIGKILL after *grace* seconds. The defaults are the container's."""
        await self.supervisor.stop(id_, signal=signal or None, grace=grace)

    async def stop_after_hooks(self, id_: str, hooks: Iterable[Hook], grace: float) -> None:
        """Run its pre-stop *hooks* and stop it, within one *grace* that outlasts the daemon."""
        await stop_gracefully(self.supervisor, id_, hooks, grace)

    async def update(self, id_: str, limits: Limits, *, keeps_io: bool = False) -> None:
        """Apply *limits* if it has a process. Raises LocalError if a disk that they name is gone.

        With *keeps_io* the limits of its disks stay as they are, and no disk is looked for.
        """
        io = await trio.to_thread.run_sync(io_limits, limits) if limits.io and not keeps_io else ()
        state = self.supervisor.state_of(id_)
        if state is None or not state.status.alive:
            return
        wanted = resources_of(limits, state.spec.resources.io if keeps_io else io)
        if wanted != state.spec.resources:
            await self.supervisor.update(id_, wanted)

    async def remove(self, id_: str) -> None:
        """Remove its run with its log, and the volumes that an image gave to this run alone."""
        state = self.supervisor.state_of(id_)
        await self.supervisor.remove(id_, force=True)
        if state is not None:
            await remove_unused(self.volumes, image_volumes_of(state))


def _devices_of(state: ContainerState) -> list[str]:
    return [name for name in state.spec.annotations.get(DEVICES, "").split(",") if name]
