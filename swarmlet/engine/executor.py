"""The executor takes every container of a host through its life cycle, whoever owns it.

    create, start      the process; Run.begin() says what it has to pass
    run_post_start     its hooks
    check              its probes and its health check
    watch              waits for its exit, or records the fault that the checks find
    stop               with or without its pre-stop hooks
    remove             Run.wait_for_restart() is the pause before the next run
    adopt              takes over a run from an earlier daemon, by its record (runrecords.py)

It is the mechanism, and has no policy: when a container starts again is decided by monitor.py for
those of `run`, builds and pods, and by the task controller for tasks and their sidecars.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, nullcontext
from dataclasses import replace
from functools import partial

import trio

from swarmlet.engine.devices import HostDevices, device_paths, io_limits, resolve_devices
from swarmlet.engine.health.checker import Tell, follow_health
from swarmlet.engine.health.probes import Probes
from swarmlet.engine.hooks import run_after_start, stop_gracefully
from swarmlet.engine.records import Cause, ContainerConfig, Health, Limits, Owner, SavedHealth
from swarmlet.engine.run import Checks, Run
from swarmlet.engine.runrecords import RunRecords
from swarmlet.engine.spec import resources_of
from swarmlet.engine.taskids import DEVICES
from swarmlet.engine.volumes.anonymous import image_volumes_of, remove_unused
from swarmlet.engine.volumes.fileservers import touch, wait_for_servers, with_local_paths
from swarmlet.engine.volumes.store import Volumes
from swarmlet.model import Hook
from swarmlet.runtime.spec import ContainerSpec
from swarmlet.runtime.state import ContainerState, ExitStatus
from swarmlet.runtime.supervisor import Supervisor
from swarmlet.util.waiting import wait_any

logger = logging.getLogger(__name__)


class Executor:
    """One for each host. Every step raises RuntimeFailure if the runtime refuses it."""

    def __init__(self, supervisor: Supervisor, volumes: Volumes) -> None:
        self.supervisor = supervisor
        self.volumes = volumes
        self.records = RunRecords(supervisor)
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
        self.records.begin(id_)

    async def start(self, id_: str) -> ContainerState:
        await self.supervisor.start(id_)
        state = self.supervisor.state_of(id_)
        assert state is not None, "only its owner removes a container that is starting"
        return state

    def is_running(self, id_: str) -> bool:
        state = self.supervisor.state_of(id_)
        return state is not None and state.status.running

    async def run_post_start(self, run: Run, hooks: Iterable[Hook]) -> str:
        """Run its post-start *hooks*. If one fails, record that fault and return it."""
        if fault := await run_after_start(self.supervisor, run.container, hooks):
            await self.blame(run.container, fault)
        if self.is_running(run.container):  # else it would count as ready
            run.owes_hooks = False
        return fault

    async def check(
        self,
        run: Run,
        checks: Checks,
        *,
        health_changed: Callable[[Health], None],
        gate_changed: Callable[[], None] = lambda: None,
        publish: Tell | None = None,
        without_health_check: Callable[[], Awaitable[None]] | None = None,
    ) -> str:
        """Keep the gate and the health of *run* up to date; return what a fatal check has said.

        *publish* gets the events, which by default go with the runtime's. *without_health_check* is
        awaited in the place of a health check that the container does not have.
        """
        state = self.supervisor.state_of(run.container)
        if state is None:  # it has just been removed, as whoever waits for its exit will learn
            await trio.sleep_forever()

        async def until_unhealthy() -> str:
            if checks.health is not None:
                return await follow_health(
                    self.supervisor,
                    state,
                    checks.health,
                    run.health,
                    publish=publish or partial(self.supervisor.tell, state.id),
                    changed=health_changed,
                    until_unhealthy=checks.is_fatal,
                )
            if without_health_check is not None:
                await without_health_check()
            if run.health.status is not Health.NONE:  # an earlier daemon had one from the image
                run.health.status = Health.NONE
                health_changed(Health.NONE)
            await trio.sleep_forever()

        probes = Probes(self.supervisor, state, run.gate, gate_changed)
        return await probes.follow(checks.template, until_unhealthy)

    async def watch(
        self,
        run: Run,
        find_fault: Callable[[], Awaitable[str]],
        until: Callable[[], Awaitable[object]] | None = None,
    ) -> str:
        """Return "" when the container has exited, or record and return a fault that comes first.

        The owner then stops it, in the order that its other containers need. The watch also ends
        when *until* returns.
        """
        fault, id_ = "", run.container

        async def record_fault() -> None:
            nonlocal fault
            fault = await find_fault()
            logger.info("container unhealthy id=%s reason=%r", id_, fault)
            cause = Cause(fault=fault)
            if run.health.status is Health.UNHEALTHY and run.health.checks:
                last = run.health.checks[-1]
                cause = replace(cause, check_code=last.code, check_output=str(last.output))
            await self.records.store(id_, cause=cause)

        waits: list[Callable[[], Awaitable[object]]] = [partial(self.wait, id_), record_fault]
        await wait_any([*waits, until] if until else waits)
        return fault

    async def blame(self, id_: str, fault: str) -> None:
        """Record that it is ended for a *fault*: then it has failed, whatever its exit code."""
        await self.records.store(id_, cause=Cause(fault=fault))

    def save(self, run: Run, saved: SavedHealth | None = None) -> None:
        """Leave for the next daemon what the checks have found, or *saved* in its place."""
        saved = saved or run.saved
        if saved.ready_since is not None and (state := self.supervisor.state_of(run.container)):
            # It is converted once, because the difference of two clocks is never quite the same.
            age = self.records.of(state.id).checks.ready_since
            age = saved.ready_since - _started_at(state) if age is None else age
            saved = replace(saved, ready_since=age)
        self.records.note(run.container, checks=saved)

    def adopt(self, run: Run, state: ContainerState) -> SavedHealth:
        """Give *run* what an earlier daemon has saved of the container of *state*; return that."""
        saved = self.records.of(state.id).checks if state.status.running else SavedHealth()
        if saved.ready_since is not None:
            saved = replace(saved, ready_since=saved.ready_since + _started_at(state))
        run.resume(saved)
        return saved

    def is_signalled(self, id_: str) -> bool:
        """Whether a daemon has been waiting for it to heed its stop signal."""
        return self.records.of(id_).grace_ends is not None

    async def wait(self, id_: str) -> ExitStatus:
        return await self.supervisor.wait(id_)

    async def stop(self, id_: str, *, signal: str = "", grace: float | None = None) -> None:
        """Send *signal*, and SIGKILL after *grace* seconds. The defaults are the container's."""
        await self.supervisor.stop(id_, signal=signal or None, grace=grace)

    async def stop_after_hooks(self, id_: str, hooks: Iterable[Hook], grace: float) -> None:
        """Run its pre-stop *hooks* and stop it, within one *grace* that outlasts the daemon."""
        await stop_gracefully(self.supervisor, self.records, id_, hooks, grace)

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
        self.records.forget(id_)
        if state is not None:
            await remove_unused(self.volumes, image_volumes_of(state))


def _started_at(state: ContainerState) -> float:
    """By Trio's clock."""
    return trio.current_time() - state.seconds_up


def _devices_of(state: ContainerState) -> list[str]:
    return [name for name in state.spec.annotations.get(DEVICES, "").split(",") if name]
