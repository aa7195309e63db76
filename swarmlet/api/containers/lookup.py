"""Finds and lists the containers of this node, whoever owns them."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import field, replace

from swarmlet.api.backend import LocalNode, LocalStatus
from swarmlet.api.host.batches import in_turns
from swarmlet.cluster.session import Kind, TaskAssignment
from swarmlet.engine.container import Container, Phase
from swarmlet.engine.errors import NoSuch
from swarmlet.engine.health.checker import HealthLog
from swarmlet.engine.records import (
    DEFAULT_NETWORK,
    ContainerConfig,
    ContainerRecord,
    Health,
    PublishedPort,
    event_attributes,
)
from swarmlet.engine.taskids import attempt_of, sidecar_of, task_of, undotted, with_key
from swarmlet.engine.tasks import PHASES, AnyContainer, task_name_of
from swarmlet.images.reference import Digest
from swarmlet.manager.errors import Ambiguous
from swarmlet.runtime.state import ContainerState
from swarmlet.util.records import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Found:
    """A container, a task's or one run by hand, as it was when it was looked up.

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
    is_renamed: bool = False  # a task's, by hand
    is_log_only: bool = False  # a task's whose files are not kept: it needs no image

    @property
    def id(self) -> str:
        return self.record.id

    @property
    def name(self) -> str:
        return self.record.name

    @property
    def short_name(self) -> str:
        """Of a task's container without the id: `web.1`."""
        return self.name.rpartition(".")[0] if self.task and not self.is_renamed else self.name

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
    def task(self) -> str:
        """The task that it belongs to; "" if it was run by hand."""
        return self.record.task

    @property
    def pid(self) -> int:
        return self.state.pid if self.runs and self.state is not None else 0

    @property
    def seconds_up(self) -> float:
        return self.state.seconds_up if self.state is not None else 0.0


def all_containers(node: LocalNode, *, stopped: bool = True) -> list[Found]:
    """Newest first. Without the *stopped*: those that run, or are about to start again."""
    return _newest_first(_each(node, stopped=stopped))


async def containers_in_turns(node: LocalNode, *, stopped: bool = True) -> list[Found]:
    """The same while other work goes on, so not all are of one moment."""
    return await _gather(node, _each(node, stopped=stopped))


def _each(node: LocalNode, *, stopped: bool) -> Iterator[Found]:
    return _describe(
        node,
        lambda one: stopped or one.runs or one.phase is Phase.RESTARTING,
        lambda state: stopped or state.status.running,
    )


async def connected_containers(node: LocalNode, network: str) -> list[Found]:
    """Those whose networks are made and may include *network*, newest first."""
    each = _describe(
        node,
        lambda one: one.is_up and any(a.network == network for a in one.record.config.attachments),
        lambda state: state.status.running and _may_be_on(node, task_of(state.id), network),
    )
    return await _gather(node, each)


def _may_be_on(node: LocalNode, task_id: str, network: str) -> bool:
    task = node.engine.network.assignment.find(Kind.TASK, task_id, TaskAssignment)
    if task is None or network in (DEFAULT_NETWORK, task.template.network_mode):
        return True
    return any(one.network == network for one in task.endpoints) or any(
        one.network == network for one in node.engine.overrides.networks_of(task_id)
    )


def _describe(
    node: LocalNode, by_hand: Callable[[Container], bool], of_task: Callable[[ContainerState], bool]
) -> Iterator[Found]:
    """Yield those that the two choose, each as it is when its turn comes."""
    for id_ in list(node.engine.containers):
        if (container := node.engine.containers.get(id_)) is not None and by_hand(container):
            yield _by_hand(node, container)
    for state in map(node.supervisor.state_of, list(node.supervisor.containers)):
        if state is not None and node.engine.tasks.has(state) and of_task(state):
            yield _task_of(node, state)


async def _gather(node: LocalNode, each: Iterator[Found]) -> list[Found]:
    """Without those that went meanwhile: the short id of a task's would mean its successor."""
    found = await in_turns(lambda one: one, each)
    there = {*node.engine.containers, *(state.id for state in node.engine.tasks.states())}
    return _newest_first(one for one in found if one.id in there)


def _newest_first(found: Iterable[Found]) -> list[Found]:
    return sorted(found, key=lambda container: container.created_at, reverse=True)


def all_phases(node: LocalNode) -> list[Phase]:
    by_hand = [container.phase for container in node.engine.containers.values()]
    return by_hand + [PHASES[state.status] for state in node.engine.tasks.states()]


def keyed_ids(node: LocalNode, task: str = "") -> dict[str, str]:
    """Second ids for the containers that a later one of their task has replaced, by their own.

    All of a task have one short id, which means the latest. Listed by that,
    `rm -f $(ps -qf status=exited)` would end the one that runs. With *task*, only for that one.
    """
    states = node.supervisor.beginning_with(task)
    own = sorted(
        (s.id for s in states if node.engine.tasks.has(s) and not sidecar_of(s.id)),
        key=attempt_of,
    )
    latest = {task_of(id_): id_ for id_ in own}
    return {id_: with_key(id_) for id_ in own if id_ != latest[task_of(id_)]}


async def users_of_images(node: LocalNode) -> dict[Digest, list[Found]]:
    """The containers of this node by the digests of their images."""
    users: dict[Digest, list[Found]] = {}
    for found in reversed(await containers_in_turns(node)):
        for image in () if found.is_log_only else found.record.images:
            users.setdefault(Digest(image), []).append(found)
    return users


def find_container(node: LocalNode, reference: str) -> Found:
    """Find it by id, name, a task's place, or the beginning of the id. Raises NoSuch, Ambiguous."""
    if (container := node.engine.containers.get(reference)) is not None:
        return _by_hand(node, container)
    state = node.supervisor.state_of(reference) or node.supervisor.state_of(undotted(reference))
    if state is not None and node.engine.tasks.has(state):
        return _task_of(node, state)
    name = reference.removeprefix("/")
    if not name:
        raise NoSuch("container", reference)
    local = node.engine.table
    named = [_by_hand(node, container)] if (container := local.named(name)) else []
    if (state := node.supervisor.state_of(node.engine.overrides.named(name))) is not None:
        return _task_of(node, state)
    if named and "." not in name:
        return named[0]
    matches = []
    if "." in name:  # the names that services give have dots
        matches = named + _tasks_named(node, name) or _tasks_in_place(node, name)
    if not matches:
        matches = [_by_hand(node, local[id_]) for id_ in local.beginning_with(reference)]
        matches += _tasks_among(node, node.supervisor.beginning_with(reference))
    if not matches:  # see keyed_ids()
        matches = _tasks_where(
            node, lambda s: not s.status.running and with_key(s.id).startswith(reference)
        )
    if not matches:
        raise NoSuch("container", reference)
    # A task that was started again here has several; its latest is meant.
    of = {container.task for container in matches}
    if len(matches) > 1 and (len(of) > 1 or "" in of):
        raise Ambiguous("container", reference, len(matches))
    return max(matches, key=lambda container: container.created_at)


def _tasks_where(node: LocalNode, fits: Callable[[ContainerState], bool]) -> list[Found]:
    """Only names and ids are compared: to describe a container takes a hundred times as long."""
    return _tasks_among(node, filter(fits, node.supervisor.containers.values()))


def _tasks_among(node: LocalNode, states: Iterable[ContainerState]) -> list[Found]:
    return [_task_of(node, state) for state in states if node.engine.tasks.has(state)]


def _tasks_named(node: LocalNode, name: str) -> list[Found]:
    """web.1.ID: several containers of a task differ in the last part."""
    place = name.rpartition(".")[0]
    alike = _tasks_where(node, lambda s: task_name_of(s).rpartition(".")[0] == place)
    return [found for found in alike if found.name == name]


def _tasks_in_place(node: LocalNode, place: str) -> list[Found]:
    """If the task does not run here any more, another node may have its successor."""
    here = node.status
    return _tasks_where(node, lambda s: s.status.running and place in _places_of(here, s))


def _places_of(here: LocalStatus, state: ContainerState) -> tuple[str, str]:
    """`web.1`, and of a task of a global service `web.h2`."""
    place = task_name_of(state).rpartition(".")[0]
    return place, f"{place.removesuffix(f'.{here.node_id}')}.{here.name}"


def tell(node: LocalNode, found: Found, action: str, **more: str) -> None:
    """Send an event that says what was done to the container."""
    names = {"image": found.config.image, "name": found.name}
    node.events.tell(
        "container", action, found.id, event_attributes(found.config.labels, names | more)
    )


def _by_hand(node: LocalNode, container: Container) -> Found:
    return Found(
        record=container.record.changed(
            started_at=container.started_at,
            restarts=container.streak.restarts or container.record.restarts,
            ports=_reached(node, container.id, container.record.ports),
        ),
        phase=container.phase,
        runs=container.runs,
        is_up=container.is_up,
        state=container.state,
        address=node.engine.bridge_address_of(container.id) if container.is_up else "",
        health=_shown(container.health, container.phase),
        error=container.error,
        fault=container.fault or container.damage,
        container=container,
    )


def _shown(health: HealthLog, phase: Phase) -> HealthLog:
    """A paused or ended container answers nobody: what follows its health must pass it over."""
    if phase is not Phase.RUNNING and health.status is not Health.NONE:
        return replace(health, status=Health.UNHEALTHY)
    return health


def _reached(
    node: LocalNode, sandbox: str, ports: tuple[PublishedPort, ...]
) -> tuple[PublishedPort, ...]:
    """Return *ports*, unless they lead nowhere: the host has no way into a LAN, for example."""
    topology = node.engine.network.topology
    if not ports or topology is None or sandbox in topology.port_addresses:
        return ports
    return () if any(port.sandbox == sandbox for port in topology.host_ports) else ports


def _task_of(node: LocalNode, state: ContainerState) -> Found:
    container = node.engine.tasks.get(state)
    record = container.record
    if record.ports:
        record = record.changed(ports=_reached(node, task_of(state.id), record.ports))
    return Found(
        container=container,
        record=record,
        phase=container.phase,
        runs=container.runs,
        is_up=container.runs,
        state=state,
        address=container.address,
        health=_shown(container.health, container.phase),
        is_renamed=container.is_renamed,
        is_log_only=container.is_log_only,
    )
