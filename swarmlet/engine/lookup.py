"""Finds, lists and describes the containers of this host, whoever owns them.

What differs between the container of a task and any other is decided here, so that the API can
treat all alike.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import field, replace

from swarmlet.engine.container import Container, Phase
from swarmlet.engine.errors import Invalid, NoSuch
from swarmlet.engine.health.checker import HealthLog
from swarmlet.engine.networks.addressing import has_own_network
from swarmlet.engine.records import (
    DEFAULT_NETWORK,
    NO_NETWORK,
    OF_CONTAINER,
    Attachment,
    ContainerConfig,
    ContainerRecord,
    Health,
    MountKind,
    Owner,
    PublishedPort,
)
from swarmlet.engine.start import lent
from swarmlet.engine.state import EngineState
from swarmlet.engine.taskids import TASK_NAME, attempt_of, sidecar_of, task_of, undotted, with_key
from swarmlet.engine.tasks import PHASES, AnyContainer, task_name_of
from swarmlet.fields.values import plain_path
from swarmlet.network.assigned import assigned_task, is_off_network
from swarmlet.runtime.state import ContainerState
from swarmlet.util.numerals import SHORT_ID
from swarmlet.util.records import dataclass

#: How Docker's swarm spells the HostConfig of a task's container, as in ContainerConfig.as_written.
_AS_SWARM_WRITES = frozendict.fromkeys(
    (
        *("Dns", "DnsOptions", "DnsSearch", "Devices", "BlkioWeightDevice"),
        *("BlkioDeviceReadBps", "BlkioDeviceWriteBps"),
        *("BlkioDeviceReadIOps", "BlkioDeviceWriteIOps"),
    ),
    "null",
) | {"Isolation": '"default"'}


@dataclass(frozen=True, slots=True, kw_only=True)
class Found:
    """A container of any owner, as it was when it was looked up.

    *state* is the supervisor's; a container that was never started has none. *container* is what
    the engine's verbs take.
    """

    container: AnyContainer
    record: ContainerRecord
    phase: Phase
    runs: bool  # its process does, frozen or not
    state: ContainerState | None
    is_up: bool  # its network is made: for itself, or for another one that shares it
    address: str = ""  # its first; "" while it has none
    health: HealthLog = field(default_factory=HealthLog)
    error: str = ""  # why its last start failed
    fault: str = ""  # what went wrong with it in the daemon
    short_name: str = ""  # its name, but of a task's without the id: `web.1`
    service_names: tuple[str, ...] = ()  # on the networks that a service has put it on
    has_left_networks: bool = False  # all of them, so that it has no way out
    #: Networks whose address its record keeps, to ask for it again. Another may have it now.
    lost: tuple[Attachment, ...] = ()
    keeps_image_name: bool = False  # it is listed by that, also when the name means another image
    is_log_only: bool = False  # a task's whose files are not kept: it needs no image

    @property
    def id(self) -> str:
        return self.record.id

    @property
    def name(self) -> str:
        return self.record.name

    @property
    def config(self) -> ContainerConfig:
        return self.record.config

    @property
    def status(self) -> str:
        """Docker's word for how it is."""
        return str(self.phase)

    @property
    def created_at(self) -> float:
        return self.record.created_at

    @property
    def pid(self) -> int:
        return self.state.pid if self.runs and self.state is not None else 0

    @property
    def seconds_up(self) -> float:
        return self.state.seconds_up if self.state is not None else 0.0


class Lookup:
    def __init__(self, engine: EngineState) -> None:
        self._engine = engine
        self._supervisor = engine.supervisor
        self._tasks = engine.tasks

    # Listing.

    def each(self, *, stopped: bool) -> Iterator[Found]:
        """Without the *stopped*: those that run, or are about to start again."""
        return self._each(
            lambda one: stopped or one.runs or one.phase is Phase.RESTARTING,
            lambda state: stopped or state.status.running,
        )

    def each_on(self, network: str) -> Iterator[Found]:
        """Those whose networks are made and may include *network*."""
        return self._each(
            lambda one: (
                one.is_up and any(a.network == network for a in one.record.config.attachments)
            ),
            lambda state: state.status.running and self._may_be_on(task_of(state.id), network),
        )

    def _may_be_on(self, task_id: str, network: str) -> bool:
        task = assigned_task(self._engine.network.assignment, task_id)
        if task is None or network in (DEFAULT_NETWORK, task.template.network_mode):
            return True
        return any(one.network == network for one in task.endpoints) or any(
            one.network == network for one in self._engine.overrides.networks_of(task_id)
        )

    def _each(
        self, standalone: Callable[[Container], bool], of_task: Callable[[ContainerState], bool]
    ) -> Iterator[Found]:
        """Yield those that the two choose, each as it is when its turn comes."""
        for container in map(self._engine.table.get, list(self._engine.table)):
            if container is not None and standalone(container):
                yield self._standalone(container)
        for state in map(self._supervisor.state_of, list(self._supervisor.containers)):
            if state is not None and self._tasks.has(state) and of_task(state):
                yield self._of_task(state)

    def ids(self) -> set[str]:
        return {*self._engine.table, *(state.id for state in self._tasks.states())}

    def phases(self) -> list[Phase]:
        standalone = [container.phase for container in self._engine.table.values()]
        return standalone + [PHASES[state.status] for state in self._tasks.states()]

    def keyed_ids(self, beside: str = "") -> dict[str, str]:
        """Second ids for the containers that a later one of their task has replaced, by their own.

        All of a task have one short id, which means the latest. Listed by that,
        `rm -f $(ps -qf status=exited)` would end the one that runs. With *beside*, only for the
        task of that container.
        """
        states = self._supervisor.beginning_with(task_of(beside))
        own = sorted(
            (s.id for s in states if self._tasks.has(s) and not sidecar_of(s.id)), key=attempt_of
        )
        latest = {task_of(id_): id_ for id_ in own}
        return {id_: with_key(id_) for id_ in own if id_ != latest[task_of(id_)]}

    # Finding.

    def find(self, reference: str) -> Found:
        """By id, name, a task's slot, or the beginning of the id. Raises NoSuch, Invalid."""
        table, state_of = self._engine.table, self._supervisor.state_of
        if (container := table.get(reference)) is not None:
            return self._standalone(container)
        state = state_of(reference) or state_of(undotted(reference))
        if state is not None and self._tasks.has(state):
            return self._of_task(state)
        name = reference.removeprefix("/")
        if not name:
            raise NoSuch("container", reference)
        named = [self._standalone(container)] if (container := table.named(name)) else []
        if (state := state_of(self._engine.overrides.named(name))) is not None:
            return self._of_task(state)
        if named and "." not in name:
            return named[0]
        matches = []
        if "." in name:  # the names that services give have dots
            matches = named + self._tasks_named(name) or self._tasks_in_slot(name)
        if not matches:
            matches = [self._standalone(table[id_]) for id_ in table.beginning_with(reference)]
            matches += self._tasks_among(self._supervisor.beginning_with(reference))
        if not matches:  # see keyed_ids()
            matches = self._tasks_where(
                lambda s: not s.status.running and with_key(s.id).startswith(reference)
            )
        if not matches:
            raise NoSuch("container", reference)
        # A task that was started again here has several; its latest is meant.
        if len({one.record.task or one.id for one in matches}) > 1:
            count = f"{len(matches)} matches found"
            raise Invalid(f"container {reference} is ambiguous ({count}); give its whole id")
        return max(matches, key=lambda one: one.created_at)

    def _tasks_where(self, fits: Callable[[ContainerState], bool]) -> list[Found]:
        """Only names and ids are compared: to describe one takes a hundred times as long."""
        return self._tasks_among(filter(fits, self._supervisor.containers.values()))

    def _tasks_among(self, states: Iterable[ContainerState]) -> list[Found]:
        return [self._of_task(state) for state in states if self._tasks.has(state)]

    def _tasks_named(self, name: str) -> list[Found]:
        """web.1.ID: several containers of a task differ in the last part."""
        slot = name.rpartition(".")[0]
        alike = self._tasks_where(lambda s: task_name_of(s).rpartition(".")[0] == slot)
        return [found for found in alike if found.name == name]

    def _tasks_in_slot(self, asked: str) -> list[Found]:
        """`web.1`, and of a task of a global service `web.h2`.

        Only one that runs: else another node may have its successor.
        """
        node_id, node_name = self._tasks.controller.node()

        def fits(state: ContainerState) -> bool:
            slot = task_name_of(state).rpartition(".")[0]
            return asked in (slot, f"{slot.removesuffix(f'.{node_id}')}.{node_name}")

        return self._tasks_where(lambda state: state.status.running and fits(state))

    def with_tasks_found(self, config: ContainerConfig) -> ContainerConfig:
        """Return *config* with whole ids for the tasks that it names, and the mounts they lend.

        A user may run a container in the namespaces of a task to debug it, or with its volumes.
        Raises Invalid.
        """

        def whole(mode: str) -> str:
            other = mode.removeprefix(OF_CONTAINER)
            task = self._task(other) if other != mode else None
            return f"{OF_CONTAINER}{task.id}" if task else mode

        mounts, lenders = list(config.mounts), []
        for text in config.volumes_from:
            if (task := self._task(text.partition(":")[0])) is None:
                lenders.append(text)
                continue
            taken = {plain_path(point.target) for point in mounts}
            mounts += (
                point
                for point in lent(task.config.mounts, text)
                if point.kind is not MountKind.TMPFS and plain_path(point.target) not in taken
            )
        return replace(
            config,
            network=whole(config.network),
            ipc=whole(config.ipc),
            pid=whole(config.pid),
            time=whole(config.time),
            mounts=tuple(mounts),
            volumes_from=tuple(lenders),
        )

    def _task(self, reference: str) -> Found | None:
        with suppress(NoSuch):
            found = self.find(reference)
            return found if found.record.owner is Owner.TASK else None
        return None

    # Describing.

    def _standalone(self, container: Container) -> Found:
        record, host = container.record, self._engine.network
        on = record.config.attachments
        # Before its first topology, a daemon that starts may not have read its assignment.
        known = on if host.topology is not None else ()
        has_none = all(a.network == NO_NETWORK for a in on)
        return Found(
            container=container,
            record=record.changed(
                started_at=container.started_at,
                restarts=container.streak.restarts or record.restarts,
                ports=self._reached(record.id, record.ports),
            ),
            phase=container.phase,
            runs=container.runs,
            is_up=container.is_up,
            state=container.state,
            address=self._engine.bridge_address_of(record.id) if container.is_up else "",
            health=_shown(container.health, container.phase),
            error=container.error,
            fault=container.fault or container.damage,
            short_name=record.name,
            has_left_networks=has_none and has_own_network(record.config.network),
            lost=tuple(a for a in known if is_off_network(host.assignment, record.id, a)),
        )

    def _of_task(self, state: ContainerState) -> Found:
        container = self._tasks.get(state)
        record = container.record
        # Its name in the swarm stays the task's, also after `rename`.
        name = state.spec.annotations.get(TASK_NAME, record.name)
        names = name, record.id[:SHORT_ID], record.config.hostname
        return Found(
            container=container,
            record=record.changed(
                config=replace(record.config, as_written=_AS_SWARM_WRITES),
                ports=self._reached(task_of(state.id), record.ports),
            ),
            phase=container.phase,
            runs=container.runs,
            is_up=container.runs,
            state=state,
            address=container.address,
            health=_shown(container.health, container.phase),
            short_name=record.name if container.is_renamed else record.name.rpartition(".")[0],
            service_names=() if sidecar_of(state.id) else tuple(dict.fromkeys(filter(None, names))),
            keeps_image_name=True,
            is_log_only=container.is_log_only,
        )

    def _reached(self, sandbox: str, ports: tuple[PublishedPort, ...]) -> tuple[PublishedPort, ...]:
        """Return *ports*, unless they lead nowhere: the host has no way into a LAN, for example."""
        topology = self._engine.network.topology
        if not ports or topology is None or sandbox in topology.port_addresses:
            return ports
        return () if any(port.sandbox == sandbox for port in topology.host_ports) else ports


def _shown(health: HealthLog, phase: Phase) -> HealthLog:
    """A paused or ended container answers nobody: what follows its health must pass it over."""
    if phase is not Phase.RUNNING and health.status is not Health.NONE:
        return replace(health, status=Health.UNHEALTHY)
    return health
