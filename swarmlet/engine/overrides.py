"""What users have changed on a task's container: its limits, its networks and its name.

The service knows nothing of it. It lasts as long as the task, also when the container or the host
starts again; the task that replaces this one is as its service says. Limits last until those of the
service change. A name (`rename`) is one container's, until that is removed.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, nullcontext
from dataclasses import replace
from pathlib import Path

import trio

from swarmlet.engine.errors import Conflict, Forbidden, Invalid
from swarmlet.engine.executor import Executor
from swarmlet.engine.networks import addressing as nets
from swarmlet.engine.networks.overlays import Overlays
from swarmlet.engine.networks.table import NetworkTable
from swarmlet.engine.records import (
    DEFAULT_NETWORK,
    Attachment,
    ContainerConfig,
    ContainerRecord,
    Limits,
)
from swarmlet.engine.spec import limits_of
from swarmlet.engine.taskids import attempt_of, sidecar_of, task_of
from swarmlet.model import Desired
from swarmlet.network.assigned import AssignedTask, assigned_task
from swarmlet.network.controller import HostNetwork
from swarmlet.runtime.state import Status
from swarmlet.util.recordfile import DamagedRecord, read_record, write_record
from swarmlet.util.records import dataclass

logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Override:
    """Stored: fields are append-only.

    *record* has the id of the task, and what was changed. Its limits count in the place of
    *instead_of*, the service's at that time; None: they were not changed.
    """

    record: ContainerRecord
    instead_of: Limits | None = None


@dataclass(frozen=True, slots=True)
class Stored:
    overrides: tuple[Override, ...] = ()
    names: Mapping[str, str] = frozendict()  # by the ids of containers


@dataclass(frozen=True, slots=True, kw_only=True)
class Connecting:
    """A container whose networks may be changed, for as long as its lock is held."""

    record: ContainerRecord  # with the networks that it has
    is_up: bool
    #: Gives it the networks of a record. Raises LocalError, NetworkFailed: it is as before.
    apply: Callable[[ContainerRecord], Awaitable[None]]


class Overrides:
    """*show* has the host's network follow records()."""

    def __init__(
        self,
        path: Path,
        host: HostNetwork,
        networks: NetworkTable,
        overlays: Overlays,
        executor: Executor,
        show: Callable[[], None],
    ) -> None:
        self._path = path
        self._host = host
        self._networks = networks
        self._overlays = overlays
        self._supervisor = executor.supervisor
        self._runs = executor.records
        self._show = show
        self.changing = trio.Lock()
        self._table: Mapping[str, Override] = {}
        # Also of removed containers, until the next rename: their last events have the name.
        self._names: Mapping[str, str] = {}

    async def load(self) -> None:
        try:
            found = await trio.to_thread.run_sync(read_record, self._path, Stored)
        except DamagedRecord as exc:
            logger.error("tasks are as their services say again reason=%s", exc)
            found = None
        self._table = {one.record.id: one for one in found.overrides} if found else {}
        self._names = found.names if found else {}

    def name_of(self, container: str) -> str:
        """The name that a user gave the *container* of a task; "" if none did."""
        return self._names.get(container, "")

    def is_needed(self, container: str) -> bool:
        """Whether *container* has ended, and the agent would run it again if it were gone."""
        state, task = self._supervisor.state_of(container), task_of(container)
        if state is None or state.status is not Status.EXITED or self.is_over(task):
            return False
        return not any(
            (attempt_of(id_), other.created_at) > (attempt_of(container), state.created_at)
            for id_, other in self._supervisor.containers.items()
            if task in id_ and other.started_at and sidecar_of(id_) == sidecar_of(container)
        )

    def names(self) -> dict[str, str]:
        """Those of the containers that there are, by their ids."""
        there = filter(self._supervisor.state_of, self._names)
        return {id_: self._names[id_] for id_ in there if not self._runs.of(id_).is_removed}

    def named(self, name: str) -> str:
        """The id of the container that a user gave *name*; "" if there is none."""
        return next((id_ for id_, given in self.names().items() if given == name), "")

    def records(self) -> Iterator[ContainerRecord]:
        return (one.record for one in self._table.values())

    def limits_of(self, task: str, of_service: Limits) -> Limits | None:
        """The limits that a user gave the container of *task*; None: as its service says."""
        found = self._table.get(task)
        return found.record.config.limits if found and found.instead_of == of_service else None

    def networks_of(self, task: str) -> tuple[Attachment, ...]:
        """Those beside its service's."""
        found = self._table.get(task)
        return found.record.config.attachments if found else ()

    def is_ending(self, task: str) -> bool:
        """Whether the swarm does not want *task* to run any more."""
        assigned = assigned_task(self._host.assignment, task)
        return assigned is None or assigned.desired > Desired.RUNNING

    def is_over(self, task: str) -> bool:
        """Whether that is certain: a locked manager knows no task, and goes on with all later."""
        assigned = assigned_task(self._host.assignment, task)
        return assigned is not None and assigned.desired > Desired.RUNNING

    @asynccontextmanager
    async def limiting(self, container: ContainerRecord, limits: Limits) -> AsyncIterator[None]:
        """Store the *limits* that the block gives a task's container. The caller has the lock.

        Raises Conflict if the container has exited, OSError.
        """
        task = task_of(container.id)
        before, of_service = self._table, limits_of(self._task(task, container).template)
        record = self._override(task, container).record
        record = record.changed(config=replace(record.config, limits=limits))
        # Before the block: else the task's controller may put the old limits back meanwhile.
        self._table = {**before, task: Override(record, of_service)}
        try:
            yield
            await self._store()
        except BaseException:
            self._table = before
            raise

    async def store_name(self, container: str, name: str) -> None:
        """The caller has the lock. Raises OSError."""
        before, self._names = self._names, {**self.names(), container: name}
        try:
            await self._store()
        except BaseException:
            self._names = before
            raise

    @asynccontextmanager
    async def connecting(
        self, container: ContainerRecord, network: str, swarm: Mapping[str, Attachment]
    ) -> AsyncIterator[Connecting]:
        """Let the block put a task's *container* on one more network. Raises LocalError."""
        task = task_of(container.id)
        async with self._overlays.admitting if swarm else nullcontext(), self.changing:
            assigned, before = self._task(task, container), self._override(task, container)
            if {e.network for e in assigned.endpoints} & {a.network for a in swarm.values()}:
                text = f"endpoint with name {container.name} already exists in network {network}"
                raise Forbidden(text)
            mode = assigned.template.network_mode or DEFAULT_NETWORK
            # The names of the interfaces that its service gives it are taken.
            own = [
                Attachment(network=DEFAULT_NETWORK, interface=f"eth{number}")
                for number in range(len(assigned.endpoints) + 1)
            ]

            async def apply(whole: ContainerRecord) -> None:
                try:
                    record = _with_networks(before.record, await self._addressed(whole, own))
                    await self._reconnect(replace(before, record=record))
                finally:  # if it failed, its address is free again
                    await self._overlays.keep(task, self.networks_of(task))

            whole = _with_networks(before.record, (*own, *self.networks_of(task)))
            whole = whole.changed(config=replace(whole.config, network=mode))
            yield Connecting(record=whole, is_up=True, apply=apply)

    async def _addressed(
        self, whole: ContainerRecord, own: Sequence[Attachment]
    ) -> tuple[Attachment, ...]:
        """Return the networks of *whole* beyond the service's *own*, each with an address."""
        whole = await self._overlays.join(whole, only_new=True)
        whole = nets.attach(whole, self._networks.table, self._networks.others(whole.id))
        if (name := whole.config.attachments[-1].interface) in {a.interface for a in own}:
            raise Invalid(f"an interface cannot be called {name!r}: choose another name")
        return whole.config.attachments[len(own) :]

    async def readdress(self, before: ContainerRecord, record: ContainerRecord) -> None:
        """Give a task the addresses that *record* lacks, unless it has changed since *before*.

        Raises LocalError, NetworkFailed.
        """
        async with self.changing:
            found = self._table.get(record.id)
            if found is not None and found.record == before:
                joined = await self._overlays.join(record, only_new=True)
                await self._reconnect(replace(found, record=joined))

    async def disconnect(self, task: str, container: ContainerRecord, network: str) -> None:
        """Raises LocalError, NetworkFailed."""
        async with self.changing:
            before = self._override(task, container)
            record = self._networks.disconnected(before.record, network)
            await self._reconnect(replace(before, record=record))
            await self._overlays.keep(task, self.networks_of(task))
        self._networks.tell("disconnect", network, before.record.changed(id=container.id))

    async def run(self) -> None:
        """Until cancelled: forget what is over."""
        while True:
            await self._host.wait_open()
            generation = self._host.generation
            if self._table:
                async with self.changing:
                    await self._forget()
            await self._host.wait_requested(generation)

    async def _forget(self) -> None:
        kept = {}
        states = self._supervisor.containers.values()
        running = {task_of(state.id) for state in states if state.status.running}
        for id_, one in self._table.items():
            task = assigned_task(self._host.assignment, id_)
            if task is not None and task.desired <= Desired.RUNNING:
                is_current = one.instead_of == limits_of(task.template)
                kept[id_] = one if is_current else replace(one, instead_of=None)
            elif id_ in running:  # it is stopping, or this manager is locked and knows no task
                kept[id_] = one
        if kept != self._table:
            self._table = kept
            self._show()
            try:
                await self._store()
            except OSError as exc:
                logger.warning("changes of ended tasks stay on the disk reason=%s", exc)

    def _task(self, id_: str, container: ContainerRecord) -> AssignedTask:
        task = assigned_task(self._host.assignment, id_)
        state = self._supervisor.state_of(container.id)
        if task is None or state is None or not state.status.running:
            raise Conflict(f"container {container.name} is a task of a service, and has ended")
        return task

    def _override(self, task: str, container: ContainerRecord) -> Override:
        own = container.config
        config = ContainerConfig(image="", hostname=own.hostname, sysctls=own.sysctls)
        record = ContainerRecord(
            id=task, name=container.name, created_at=0.0, config=config, image="", image_id=""
        )
        return self._table.get(task) or Override(record)

    async def _reconnect(self, override: Override) -> None:
        """If the kernel refuses it, the task is as before: nobody could mend it but its user."""
        before, task = self._table, override.record.id
        self._table = {**before, task: override}
        try:
            self._show()
            await self._host.wait_attached(task)
            await self._store()
        except BaseException:
            self._table = before
            self._show()
            raise

    async def _store(self) -> None:
        stored = Stored(tuple(self._table.values()), self.names())
        await trio.to_thread.run_sync(write_record, self._path, stored)


def _with_networks(record: ContainerRecord, attachments: tuple[Attachment, ...]) -> ContainerRecord:
    return record.changed(config=replace(record.config, attachments=attachments))
