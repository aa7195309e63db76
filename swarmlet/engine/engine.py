"""The engine's interface: Docker's verbs for the containers of this host.

A shell; what containers do by themselves is in monitor.py. Every operation raises
LocalError with Docker's status and a text that says what to do, or what the image store and the
runtime raise. Operations on one container exclude each other where they must.
"""

from __future__ import annotations

import logging
import signal as signals
import time
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext, suppress
from dataclasses import replace
from functools import cached_property, partial
from typing import Any

import trio

from swarmlet.engine import recordfiles
from swarmlet.engine.container import Attacher, Container, Exit, Phase
from swarmlet.engine.devices import check_cpus
from swarmlet.engine.errors import Conflict, Invalid, LocalError, NoSuch, name_in_use, not_running
from swarmlet.engine.files.rootfs import Subject
from swarmlet.engine.images import choose_image, with_images_found
from swarmlet.engine.lifecycle import Stage, Streak
from swarmlet.engine.monitor import Monitor
from swarmlet.engine.names import generate, new_id
from swarmlet.engine.networks import addressing as nets
from swarmlet.engine.overrides import Connecting
from swarmlet.engine.records import (
    HOST_NETWORK,
    Attachment,
    ContainerConfig,
    ContainerRecord,
    Limits,
    Restart,
    RestartPolicy,
    VolumeRecord,
)
from swarmlet.engine.spec import log_of, merge, resources_of
from swarmlet.engine.state import EngineState
from swarmlet.engine.tasks import (
    AnyContainer,
    TaskContainer,
    require_files,
    require_volumes,
    require_writable,
)
from swarmlet.engine.volumes.mounts import (
    check_sources,
    has_binds_to_fill,
    mounted,
    remove_volume,
    volumes_of,
    wait_for_replicated,
)
from swarmlet.engine.volumes.prepare import create_volumes
from swarmlet.fields.errors import SpecError
from swarmlet.images.config import ImageConfig
from swarmlet.images.manifest import Platform
from swarmlet.images.reference import Digest, Reference
from swarmlet.network.controller import NetworkFailed
from swarmlet.runtime.failures import NoSuchContainer, RuntimeFailure
from swarmlet.runtime.freezer import standing_still
from swarmlet.runtime.logs.entries import Entries
from swarmlet.runtime.logs.options import read_log
from swarmlet.runtime.sessions import Session
from swarmlet.runtime.spec import signal_number, validate_resources
from swarmlet.util.unusable import BadVolume
lazy from swarmlet.engine.files.commit import commit
lazy from swarmlet.engine.lookup import Lookup

logger = logging.getLogger(__name__)

#: Containers at once; each has a loop and a directory.
CONTAINERS_MAX = 10_000
#: Seconds that a forced removal waits for a killed process, which may hang in the kernel.
KILL_TIMEOUT = 10.0
#: Signals after which no restart follows, for a container that names no stop signal.
ENDING = {"SIGKILL", "SIGTERM", "SIGINT", "SIGQUIT"}


class Engine(EngineState):
    """Operations on the containers of the table. load() first, then run()."""

    @cached_property
    def monitor(self) -> Monitor:
        return Monitor(self)

    @cached_property
    def lookup(self) -> Lookup:
        return Lookup(self)

    async def load(self) -> None:
        """Take over what an earlier daemon left. Before the network is opened."""
        await trio.to_thread.run_sync(self.spares.refill)
        await self.monitor.load()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Live with every container until cancelled, which leaves them running."""
        await self.monitor.run(task_status=task_status)

    # Creating.

    async def create(
        self,
        config: ContainerConfig,
        *,
        name: str = "",
        platform: Platform | None = None,
        awaits: bool = False,
    ) -> Container:
        """Make a container, which is not started.

        If it *awaits* its networks, or the container whose network it shares, only its start needs
        them.

        Raises:
            LocalError, UnusableTemplate: it cannot be as asked.
            ImageError: the image is not here.
        """
        image = await choose_image(self.images, config.image, platform)
        merged = merge(await with_images_found(self.images, config), image.config)
        await check_sources(merged.mounts)
        await self.starter.check_storage(merged)
        # The last wait: from the checks on, no other call may come between.
        of_swarm = await self._find_in_swarm(merged)
        if len(self.table) >= CONTAINERS_MAX:
            raise Conflict(f"{CONTAINERS_MAX} containers are here already: remove some first")
        name = name.removeprefix("/")
        if name:
            self.check_name(name)
        record = ContainerRecord(
            id=new_id(self.rng),
            name=name or generate(self.names_taken(), self.rng),
            created_at=time.time(),
            config=self._resolve(merged, of_swarm, awaits),
            image=image.digest,
            image_id=image.id,
        )
        self._check(record)
        self.images.resolve(image.digest)  # it may have been removed meanwhile; from now on not
        container = self.new(record, Stage.RESTING)
        container.lock.acquire_nowait()  # a call that finds it by its name waits until it is whole
        # The name is taken before the disk is asked: another call may want the same one.
        self.table[record.id] = container
        try:
            if record.config.mounts:
                for volume in volumes_of(record):
                    await wait_for_replicated(self.volumes, volume)
                for volume in await trio.to_thread.run_sync(self._make_volumes, record):
                    self.publish("volume", "create", volume, {"driver": "local"})
                container.record = record.changed(filled=await self.starter.fill_volumes(record))
                await self._fill_binds(record)
            await self.starter.write(container.record)
        except BaseException:
            self.table.pop(record.id, None)
            container.move(Stage.REMOVING)
            container.move(Stage.GONE)
            with trio.CancelScope(shield=True):
                await self.remove_files(record, volumes=True)
            raise
        finally:
            container.lock.release()
        self.monitor.follow(container)
        logger.info("local container created id=%s name=%s", record.id, record.name)
        self.tell(container, "create")
        return container

    async def _fill_binds(self, record: ContainerRecord) -> None:
        """Compose creates all containers, and then starts first one that may write there."""
        with suppress(BadVolume, OSError):  # the start will say so
            if await has_binds_to_fill(self.volumes, record):
                async with mounted(self.volumes, record):
                    await self.starter.fill_volumes(record, mounted=True)

    async def _find_in_swarm(self, config: ContainerConfig) -> Mapping[str, Attachment]:
        """Return the swarm's networks that *config* names. Raises LocalError."""
        asked = (config.network, *(a.network for a in config.attachments))
        return await self.overlays.find(self.networks.strangers(asked))

    def _resolve(
        self, config: ContainerConfig, swarm: Mapping[str, Attachment], awaits: bool
    ) -> ContainerConfig:
        """Put ids in the place of names, and add what other containers lend."""
        config = replace(
            config,
            mounts=self.starter.all_mounts(config, lambda: new_id(self.rng)),
            attachments=self.networks.resolve(config, swarm, awaits=awaits),
        )
        with suppress(NoSuch) if awaits else nullcontext():
            config = replace(config, network=self.by_id(config.network))
        ipc, pid, clock = map(self.by_id, (config.ipc, config.pid, config.time))
        return replace(config, ipc=ipc, pid=pid, time=clock)

    def _check(self, record: ContainerRecord) -> None:
        """Refuse at creation what every start would refuse. Raises LocalError."""
        try:
            self.starter.check(record)
        except SpecError as exc:
            raise Invalid(str(exc)) from exc

    def _make_volumes(self, record: ContainerRecord) -> list[str]:
        if any(point.anonymous for point in record.config.mounts):
            # Until the container is whole, only this record says whose the volumes are.
            begun = record.changed(removing=True, removing_volumes=True)
            recordfiles.keep(self.starter.place(record), begun)
        return create_volumes(self.volumes, record.config.mounts)

    # Starting.

    async def start(self, container: AnyContainer) -> bool:
        """Start it; False if it runs already.

        Raises:
            StartFailed: with the reason, and a shell's exit code for it.
            LocalError: it cannot be started as things are.
        """
        if isinstance(container, TaskContainer):
            if container.phase is Phase.RUNNING:
                return False
            raise container.refusal(": it cannot start; scale its service")
        async with self.monitor.hold(container, at_rest=True):
            if container.phase is Phase.PAUSED:
                raise Conflict("cannot start a paused container, try unpause instead")
            if container.runs:
                return False
            container.streak = Streak()
            container.record = container.record.changed(stopped=False, restarts=0)
            self.boundary.release(container.key)
            try:
                await self.monitor.start(container)
            except LocalError:
                if container.record.config.auto_remove:
                    await self.monitor.finish_removal(container, volumes=True)
                raise
            return True

    # Stopping.

    async def stop(
        self, container: AnyContainer, *, signal: str = "", grace: float | None = None
    ) -> bool:
        """End it, and let it rest; False if it rested already."""
        if isinstance(container, TaskContainer):
            if container.runs:
                await self.tasks.stop(container, signal, grace)
            return container.runs
        if not await self._let_rest(container):
            return False
        state, exits = container.state, container.exits  # only now: it may be a later run
        if container.runs and state is not None:
            by = signal_number(signal or state.spec.stop_signal)
            self.tell(container, "kill", signal=str(by))
            grace = state.spec.stop_grace if grace is None else _endless(grace)
            container.kill_at = min(container.kill_at, trio.current_time() + grace)
            if container.phase is Phase.PAUSED and by != signals.SIGKILL:
                self.tell(container, "unpause")  # the supervisor does that, after the signal
            with suppress(NoSuchContainer):
                await self.executor.stop(container.id, signal=signal, grace=grace)
        await container.wait_until(lambda: container.rests or container.exits > exits)
        self.tell(container, "stop")
        return True

    async def _let_rest(self, container: Container) -> bool:
        """From now on no restart is wanted; False if it rests."""
        with container.stopping():
            async with self.monitor.hold(container):
                if container.rests:
                    return False
                container.record = container.record.changed(stopped=True)
                container.stays_until = 0.0
                if container.stage is Stage.WAITING:
                    await self.monitor.rest(container)
                else:
                    await self.starter.store(container.record, asked=True)
                return True

    async def restart(
        self, container: AnyContainer, *, signal: str = "", grace: float | None = None
    ) -> None:
        """Stop it if it runs, and start it."""
        if isinstance(container, TaskContainer):
            await self.tasks.stop(container, signal, grace)
            return
        self.monitor.refuse_if_halted()  # once stopped, it might not come back after the boot
        with container.restarted():
            had = container.record.ports or container.had_ports
            with container.returning():
                await self.stop(container, signal=signal, grace=grace)
            container.had_ports = had
            try:
                await self.start(container)
            finally:
                container.had_ports = ()
        self.tell(container, "restart")

    async def kill(self, container: AnyContainer, signal: str) -> None:
        """Send *signal*. One that means the end lets the container rest. Raises Conflict.

        What waits for its next restart has no process to be told, and rests as well.
        """
        if isinstance(container, TaskContainer):
            if not container.runs:
                raise _cannot_kill(container)
            await self.tasks.kill(container, signal)
            return
        name, own = _signal_name(signal), container.record.config.stop_signal
        ends = name in (("SIGKILL", _signal_name(own)) if own else ENDING)
        if not (await self._let_rest(container) if ends else container.runs):
            raise _cannot_kill(container)
        if not container.runs:
            return
        exits = container.exits
        self.tell(container, "kill", signal=str(signal_number(name)))
        await self.supervisor.kill(container.id, name)
        if name == "SIGKILL":
            await container.wait_until(lambda: container.rests or container.exits > exits)
        elif ends and container.phase is Phase.PAUSED:
            try:
                await self.unpause(container)  # frozen, it could not act on the signal
            except RuntimeFailure:
                if container.phase is Phase.PAUSED:  # else it has ended, or another call was first
                    raise

    async def pause(self, container: AnyContainer) -> None:
        if container.phase is not Phase.RUNNING:
            raise not_running(container.name, container.phase)
        await self.supervisor.pause(container.id)
        self._tell_frozen(container, "pause")

    async def unpause(self, container: AnyContainer) -> None:
        if container.phase is not Phase.PAUSED:
            raise Conflict(f"container {container.name} is not paused")
        await self.supervisor.unpause(container.id)
        self._tell_frozen(container, "unpause")

    def _tell_frozen(self, container: AnyContainer, action: str) -> None:
        if isinstance(container, Container):  # the events of tasks come from the runtime's changes
            container.notifier.ring()
            self.tell(container, action)

    # Waiting and attaching.

    def waiter(
        self, container: AnyContainer, condition: str = "not-running"
    ) -> Callable[[], Awaitable[int]]:
        """Return what waits for *condition*, seen from now, and returns the exit code.

        The conditions are not-running, next-exit and removed. As with Docker, the first also holds
        at an end after which the container is started again.
        """
        if isinstance(container, TaskContainer):
            return partial(self.tasks.wait, container, condition)
        end = container.next_exit
        if condition == "not-running" and container.rests:
            end = Exit(container.code)
        conditions: dict[str, Callable[[], bool]] = {
            "not-running": lambda: container.rests or end.code is not None,
            "next-exit": lambda: end.code is not None,
            "removed": lambda: False,  # nothing else ends a wait
        }

        async def wait() -> int:
            await container.wait_until(conditions[condition])
            return container.code if end.code is None or condition == "removed" else end.code

        return wait

    async def logs(
        self, container: AnyContainer, *, follow: bool = False, **chosen: Any
    ) -> AsyncGenerator[list[Entries]]:
        """Return what its runs have written; with *follow*, also what the present one will.

        *chosen* is read_pieces'. Raises NoSuch, Conflict, RuntimeFailure when nothing is kept.
        """
        if isinstance(container, TaskContainer):
            return self.supervisor.log_pieces(container.id, follow=follow, **chosen)
        # A start moves the log from the last run to the next.
        await container.wait_until(lambda: container.stage is not Stage.STARTING)
        if container.stage is Stage.GONE:
            raise NoSuch("container", container.name)
        if container.stage is Stage.REMOVING:  # clients look for these words
            raise Conflict(f"container {container.name} is dead or marked for removal: no log")
        chosen["aside"] = str(self.starter.saved_log(container.record).path)
        if self.supervisor.state_of(container.id) is not None:
            return self.supervisor.log_pieces(container.id, follow=follow, **chosen)
        path = self.supervisor.table.place_of(container.id).log
        return read_log(container.id, log_of(container.record, ""), path, **chosen)

    async def attach(self, container: Container) -> Session:
        """Return its streams: of the present run, or as soon as the next one is made.

        Raises NoSuch when it is removed before.
        """
        if container.runs:
            return await self.supervisor.attach(container.id)
        attacher = Attacher(container)
        try:
            return await attacher.wait()
        except BaseException:
            await attacher.aclose()
            raise

    def attach_ahead(self, container: AnyContainer) -> Attacher | None:
        """Reserve the streams of its next start. None for a task's, which starts only once."""
        return Attacher(container, for_one_start=True) if isinstance(container, Container) else None

    def is_launching(self, container: AnyContainer) -> bool:
        """Whether a start has made its process, which may write before an Attacher is served."""
        state = container.state
        return isinstance(container, Container) and state is not None and state.status.alive

    def is_awaited(self, container: AnyContainer) -> bool:
        """Whether a client has attached to it and waits for its start."""
        return isinstance(container, Container) and bool(container.attachers)

    # Files.

    def check_files(self, container: AnyContainer, path: str = "") -> None:
        """Raise LocalError if its files, or those at *path*, cannot be read.

        A reader does not hold the files of a task, since a slow one would hold up the task. So it
        asks again while it reads.
        """
        if isinstance(container, Container):
            container.require_record()
        elif (state := self.supervisor.state_of(container.id)) is None:
            raise NoSuch("container", container.id)
        else:
            require_files(state, self.upper_of(container))
            if path:
                require_volumes(state, path, self.volumes)

    @asynccontextmanager
    async def files(
        self, container: AnyContainer, *, writes: bool = False, reads: str = ""
    ) -> AsyncIterator[Subject]:
        """Give access to the container's files. A removal does not wait, but ends it with NoSuch.

        A container at rest is not started while a call writes, and only one call writes at a time.
        *reads* is a path whose volumes must still be there.
        """
        self.check_files(container, reads)
        if isinstance(container, TaskContainer):
            if writes:
                require_writable(container.state)
            yield self.starter.subject_of_task(container.state)
            return
        layers = await self.starter.layers(container.record.image)
        async with self.image_mounts.in_place(container.record.config.mounts) as points:
            async with self.monitor.hold(container, at_rest=writes):
                await trio.to_thread.run_sync(self.starter.view_place, container.record)
                subject = self.starter.subject(container, layers, points)
                visitor = container.admit(writes=writes)
            try:
                with visitor:
                    async with mounted(self.volumes, container.record):
                        if not container.record.started_at:
                            await self.starter.fill_volumes(container.record, mounted=True)
                        yield subject
            finally:
                container.part(visitor)
        if visitor.cancelled_caught:
            raise NoSuch("container", container.name)

    @asynccontextmanager
    async def still(self, container: AnyContainer) -> AsyncIterator[None]:
        """Within the block its processes stand still, if it runs: a copy is of one moment."""
        if isinstance(container, TaskContainer):
            yield  # a task is not paused: the swarm would take it for one that hangs
            return
        async with standing_still(self.supervisor, container.id, partial(self.tell, container)):
            yield

    async def commit(
        self,
        base: str,
        subject: Subject,
        as_image: Callable[[ImageConfig], ImageConfig],
        *,
        reference: Reference | None,
        comment: str,
        author: str,
        changes: list[str],
        check: Callable[[], object] = lambda: None,
    ) -> str:
        """Make an image of a container that was made from *base*; return its id.

        *as_image* says how it starts, given how *base* does.
        """
        image = self.images.find(Digest(base))
        return await commit(
            self.images,
            image.digest,
            subject.disk,
            as_image(image.config),
            reference=reference,
            comment=comment,
            author=author,
            changes=changes,
            check=check,
        )

    # Volumes.

    async def create_volume(
        self, name: str, *, labels: Mapping[str, str], options: Mapping[str, str]
    ) -> VolumeRecord:
        """Make the volume, or return the one that is there. Raises BadVolume, OSError."""
        is_anonymous = not name
        if self.volumes.replicated.by_id and name not in self.volumes.replicated.by_name:
            await wait_for_replicated(self.volumes, name)  # one of that name was just removed
        make = partial(
            self.volumes.create,
            name or new_id(self.rng),
            labels=labels,
            options=options,
            anonymous=is_anonymous,
        )
        asked_at = time.time()
        record = await trio.to_thread.run_sync(make)
        if record.created_at >= asked_at:
            self.publish("volume", "create", record.name, {"driver": "local"})
        return record

    async def remove_volume(self, name: str) -> int:
        """Remove it and return its size. Raises Conflict while it is in use, NoSuch, OSError."""
        size = await remove_volume(self.volumes, name, partial(self.volume_users.of, name))
        self.publish("volume", "destroy", name, {"driver": "local"})
        return size

    # Changing.

    def _changing(self, container: AnyContainer) -> AbstractAsyncContextManager[None]:
        """The lock under which its record is changed."""
        if isinstance(container, TaskContainer):
            return self.overrides.changing
        return self.monitor.hold(container)

    async def rename(self, container: AnyContainer, name: str) -> None:
        name = name.removeprefix("/")
        async with self._changing(container):
            before = container.name
            self.check_name(name, before=before, task=container.record.task)
            await self._store_name(container, name)
        if isinstance(container, Container):  # links do not lead to tasks
            await self.monitor.relink(before, name)
        self.tell(container, "rename", name=name, oldName=f"/{before}")

    async def _store_name(self, container: AnyContainer, name: str) -> None:
        if isinstance(container, TaskContainer):
            if other := self.tasks.holder_of(name):
                raise name_in_use(name, other)
            await self.overrides.store_name(container.id, name)
            return
        self.table.rename(container, name)
        await self.starter.store(container.record, asked=True)
        if container.is_up:
            await self.overlays.rename(container.record)
        self.sandboxes.show()
        if container.is_up and nets.has_sandbox(container.record):
            with suppress(NetworkFailed):  # it has its new name all the same
                await self.network.wait_attached(container.id)

    async def unlink(self, container: AnyContainer, alias: str) -> None:
        """Take a link of the default bridge away. Raises NoSuch."""
        if isinstance(container, TaskContainer):
            raise NoSuch("container", f"{container.name}/{alias}")
        async with self.monitor.hold(container):
            config = container.record.config
            links = tuple(link for link in config.links if link.partition(":")[2] != alias)
            if links == config.links:
                raise NoSuch("container", f"{container.name}/{alias}")
            container.record = container.record.changed(config=replace(config, links=links))
            await self.starter.store(container.record, asked=True)

    async def update(
        self, container: AnyContainer, *, limits: Limits | None, restart: RestartPolicy | None
    ) -> None:
        """Change limits, also of a running container, and the restart policy."""
        async with self._changing(container):
            before = container.record.config
            config = replace(
                before, limits=limits or before.limits, restart=restart or before.restart
            )
            if restart is not None and config.auto_remove and restart.name is not Restart.NO:
                raise Invalid("Restart policy cannot be updated because AutoRemove is enabled")
            if changes_limits := config.limits != before.limits:
                check_cpus(config.limits)
                validate_resources(
                    resources_of(config.limits)
                )  # or its next start would refuse them
            async with self._storing(container, config):
                if changes_limits:
                    await self._limit(container, config.limits)
        self.tell(container, "update")

    @asynccontextmanager
    async def _storing(
        self, container: AnyContainer, config: ContainerConfig
    ) -> AsyncIterator[None]:
        """Store *config* if the block, which applies it, succeeds."""
        if isinstance(container, TaskContainer):
            self.tasks.check_update(container, config)
            async with self.overrides.limiting(container.record, config.limits):
                yield
            return
        yield
        container.record = container.record.changed(config=config)
        await self.starter.store(container.record, asked=True)
        if container.is_up and nets.has_sandbox(container.record):
            self.sandboxes.show()
            await self.network.wait_attached(container.id)

    async def _limit(self, container: AnyContainer, limits: Limits) -> None:
        """Give its processes other limits, if it runs."""
        if not container.runs:
            return
        keeps_io = limits.io == container.record.config.limits.io
        try:
            await self.executor.update(container.id, limits, keeps_io=keeps_io)
        except RuntimeFailure:
            if container.runs:
                raise

    # Removing.

    async def remove(
        self, container: AnyContainer, *, force: bool = False, volumes: bool = False
    ) -> None:
        """Remove it for good; with *volumes* its anonymous ones as well. Raises Conflict.

        With *force* whatever else is done to it is cut off.
        """
        if isinstance(container, TaskContainer):
            await self.tasks.remove(container, force=force, volumes=volumes)
            return
        if not force:
            await container.wait_for_start()
        with container.condemned() if force else nullcontext():
            async with container.held(at_rest=not force):
                await self.monitor.settle(container)
                if container.stage in (Stage.RUNNING, Stage.WAITING):
                    if not force:
                        raise Conflict(
                            f'cannot remove container "{container.name}": container is '
                            f"{container.phase}: stop the container before removing or force remove"
                        )
                    await self._end(container)
                if container.stage is not Stage.GONE:
                    await self.monitor.finish_removal(container, volumes=volumes)

    async def _end(self, container: Container) -> None:
        """Kill it, and note its end. The caller has the lock."""
        container.record = container.record.changed(stopped=True)
        if not container.runs:
            return
        self.tell(container, "kill", signal="9")
        with suppress(RuntimeFailure):  # it has just ended by itself
            await self.supervisor.kill(container.id, "SIGKILL")
            with trio.move_on_after(KILL_TIMEOUT):
                await self.executor.wait(container.id)
        await self.monitor.settle(container)

    # Networks of a container.

    async def connect(self, container: AnyContainer, network: str, asked: Attachment) -> None:
        """Put the container on another network, also while it runs."""
        if isinstance(container, TaskContainer):
            self.tasks.check_connect(container, network)
        swarm = await self.overlays.find(self.networks.strangers([network]))
        async with self._connecting(container, network, swarm) as held:
            record = self.networks.connected(held.record, network, asked, swarm, is_up=held.is_up)
            if held.is_up:
                await self.networks.prepare(record.config.attachments[-1:])
            await held.apply(record)
        if container.phase.runs:  # else it joins when it starts
            self.networks.tell("connect", network, record.changed(id=container.id))

    @asynccontextmanager
    async def _connecting(
        self, container: AnyContainer, network: str, swarm: Mapping[str, Attachment]
    ) -> AsyncIterator[Connecting]:
        if isinstance(container, TaskContainer):
            async with self.overrides.connecting(container.record, network, swarm) as held:
                yield held
            return

        async def apply(record: ContainerRecord) -> None:
            before = container.record
            try:
                await self.reconnect(container, record)
            except NetworkFailed:
                with suppress(NetworkFailed):
                    await self.reconnect(container, before)
                raise

        async with self.monitor.hold(container):
            yield Connecting(record=container.record, is_up=container.is_up, apply=apply)

    async def disconnect(self, container: AnyContainer, network: str) -> None:
        if isinstance(container, TaskContainer):
            await self.tasks.disconnect(container, network)
            return
        if network == container.record.config.network == HOST_NETWORK and not container.is_up:
            return  # Portainer asks before it replaces a container; a start goes by the mode anyway
        async with self.monitor.hold(container):
            before = container.record
            record = self.networks.disconnected(before, network, is_up=container.is_up)
            await self.reconnect(container, record)
            await self.overlays.leave(container)
        if container.stage is Stage.RUNNING:
            self.networks.tell("disconnect", network, before)


def _cannot_kill(container: AnyContainer) -> Conflict:
    return Conflict(
        f"cannot kill container: {container.name}: container {container.id} is not running"
    )


def _endless(grace: float) -> float:
    """Docker's -1: as long as it takes."""
    return float("inf") if grace < 0 else grace


def _signal_name(text: str) -> str:
    """Raises SpecError. A real-time signal has no name but its number."""
    number = signal_number(text)
    with suppress(ValueError):
        return signals.Signals(number).name
    return str(number)
