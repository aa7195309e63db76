"""Scheduler: a node for each task that has none, or the reason why there is none.

Pure. Filters first, the cheapest before the others, each counting the nodes it refused; then the
spread over the placement preferences; then the least loaded node. The refusals become the text a
user reads in `service ps`.

The nodes are looked at once for each version of a service, and then kept in heaps: placing a task
only adds to what nodes have, so a rank in a heap is never too high, and is corrected when it comes
to the top.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import field, replace
from functools import cached_property, partial
from heapq import heapify, heappop, heapreplace
from typing import Any, TypeAlias

from swarmlet.manager import levels
from swarmlet.manager.decisions import (
    Attempt,
    Connect,
    Decisions,
    Place,
    Steps,
    at_once,
    paced,
    straight,
)
from swarmlet.manager.encrypting import can_join
from swarmlet.manager.homes import is_pinned, last_at_home
from swarmlet.manager.hosts import devices_of, lacks_protocol, ports_in_use, swarm_ports
from swarmlet.manager.placement import attribute, may_keep, unmet_constraint
from swarmlet.manager.view import View, is_wanted
from swarmlet.model import (
    Availability,
    Connection,
    Network,
    NetworkId,
    Node,
    NodeId,
    NodeState,
    PortConfig,
    PublishMode,
    ServiceId,
    Task,
    TaskId,
    TaskState,
    TaskTemplate,
)
from swarmlet.model.devices import count_of, has, own_counts
from swarmlet.quickclass import dataclass
from swarmlet.state import ClusterState

#: Failures of one version of a service that make a node the last choice for it (swarmkit's
#: numbers).
FAILURES_MAX = 5
FAILURES_WINDOW = 300.0


#: Where a task finds ports that its service does not name; published ones are below (allocator.py).
HOST_PORT_CHOICE = range(32_768, 61_000)
#: Tasks that are placed in one step. The first of a service costs a look at every node.
PLACED_A_STEP = 10

#: Decisions, and why the other tasks have no place.
Placements: TypeAlias = tuple[Decisions, dict[TaskId, str]]
#: (port, protocol) on the host itself
HostPort: TypeAlias = tuple[int, str]
#: A service, and the number of its version.
VersionId: TypeAlias = tuple[ServiceId, int]


@dataclass(frozen=True, slots=True)
class _Version:
    """What every task of one version of a service needs."""

    id: VersionId
    template: TaskTemplate
    ports: tuple[PortConfig, ...]
    host_ports: frozenset[HostPort]  # that its spec names
    any_ports: tuple[str, ...]  # protocols of the ports that may be any free one
    devices: Mapping[str, int]  # how many it has for itself, by kind
    requests: tuple[str, ...]  # all devices that its containers name
    networks: tuple[Network, ...]
    has_checks: bool  # that older releases do not know
    has_climbing_targets: bool  # which they refuse


#: Not a Counter, which runs Python code for each key that it lacks: that is nearly each one here.
_counts: Callable[[], defaultdict[Any, int]] = partial(defaultdict, int)


@dataclass(slots=True)
class _Load:
    """What is on one node already; grows while tasks are placed."""

    node: Node
    tasks: int = 0
    memory_bytes: int = 0
    nano_cpus: int = 0
    services: defaultdict[ServiceId, int] = field(default_factory=_counts)
    versions: defaultdict[VersionId, int] = field(default_factory=_counts)
    failures: defaultdict[VersionId, int] = field(default_factory=_counts)
    host_ports: set[HostPort] = field(default_factory=set)
    known_devices: tuple[str, ...] = ()
    devices: defaultdict[str, int] = field(default_factory=_counts)  # that tasks have alone

    def take(self, version: _Version, *, stays: bool = True) -> None:
        """Add a task. One that is to stop has its share of the node until it has ended."""
        reserved = version.template.reserved
        self.memory_bytes += reserved.memory_bytes
        self.nano_cpus += reserved.nano_cpus
        self.host_ports |= version.host_ports
        for kind, count in version.devices.items():
            self.devices[count_of(self.known_devices, kind)[0]] += count
        if stays:
            self.tasks += 1
            self.services[version.id[0]] += 1
            self.versions[version.id] += 1

    def without(self, version: _Version) -> _Load:
        """Return the load as _full() would find it after one task of *version* has ended."""
        devices, services = self.devices.copy(), self.services.copy()
        services[version.id[0]] = max(0, services[version.id[0]] - 1)
        for kind, count in version.devices.items():
            devices[count_of(self.known_devices, kind)[0]] -= count
        return replace(
            self,
            memory_bytes=self.memory_bytes - version.template.reserved.memory_bytes,
            nano_cpus=self.nano_cpus - version.template.reserved.nano_cpus,
            services=services,
            host_ports=self.host_ports - version.host_ports,
            devices=devices,
        )


def host_ports(ports: Iterable[PortConfig]) -> frozenset[HostPort]:
    return frozenset(
        (port.published, port.protocol.value)
        for port in ports
        if port.mode is PublishMode.HOST and port.published
    )


def any_ports(ports: Iterable[PortConfig]) -> tuple[str, ...]:
    """The protocols of the ports for which each task gets a free one of its node."""
    return tuple(
        port.protocol.value
        for port in ports
        if port.mode is PublishMode.HOST and not port.published
    )


def _read_version(state: ClusterState, task: Task) -> _Version | None:
    """All that is asked of each node for *task* and its like; None if its template is gone."""
    template = state.template_of(task)
    if template is None:
        return None
    ports = state.asked_ports_of(task)
    requests = tuple(one for container in template.containers for one in container.devices)
    networks = [state.networks.get(NetworkId(one.target)) for one in template.overlays]
    if any(port.mode is PublishMode.INGRESS for port in ports):
        networks.append(state.ingress)
    return _Version(
        id=(task.service, task.spec_version),
        template=template,
        ports=ports,
        host_ports=host_ports(ports),
        any_ports=any_ports(ports),
        devices=own_counts(requests),
        requests=requests,
        networks=tuple(filter(None, networks)),
        has_checks=levels.has_checks(template),
        has_climbing_targets=levels.has_climbing_targets(template),
    )


def schedule(view: View, attempt: Attempt = straight) -> Placements:
    """Return the placements that can be made, and for the other tasks why they cannot."""
    return at_once(schedule_in_steps(view, attempt))


def schedule_in_steps(view: View, attempt: Attempt) -> Steps[Placements]:
    """The same, with a pause in which others may have their turn after every few milliseconds."""
    decisions = Decisions()
    explanations: dict[TaskId, str] = {}
    waiting = [task for task in view.state.tasks.values() if not task.node and is_wanted(task)]
    if not waiting:
        return decisions, explanations
    places = _Places(view)
    services = view.state.services
    pinned: dict[tuple[ServiceId, int], list[Task]] = {
        (task.service, task.slot): [] for task in waiting if is_pinned(services.get(task.service))
    }
    for task, pause in paced(view.state.tasks.values()):
        yield from pause
        places.count(task)
        if pinned and (task.service, task.slot) in pinned:
            pinned[task.service, task.slot].append(task)
    homes = {slot: last for slot, tasks in pinned.items() if (last := last_at_home(tasks))}
    # Those of one service in a row: what others add to the nodes meanwhile spoils its heap.
    # But first those that have a node of their own, before others take their room there.
    waiting.sort(key=lambda t: ((t.service, t.slot) not in homes, t.created_at, t.service, t.id))
    for number, task in enumerate(waiting, 1):
        if number % PLACED_A_STEP == 0:
            yield
        match attempt(task, partial(_place, places, task, homes.get((task.service, task.slot)))):
            case Place() as place:
                decisions.append(place)
            case str(explanation):
                explanations[task.id] = explanation
    return decisions, explanations


def _place(places: _Places, task: Task, last: Task | None) -> Place | str | None:
    """The placement of *task*, or why there is none. *last* tells the node that it is pinned to."""
    if last is not None and (at_home := places.at_home(task, last)) is not None:
        return at_home
    candidates = places.candidates_for(task)
    if candidates is None:
        return None  # the orchestrator retires it
    chosen = candidates.take()
    if chosen is None:
        return candidates.explanation
    return Place(task, chosen.node.id, places.choose_ports(chosen, candidates.version))


def connect_nodes(view: View, _: Attempt = straight) -> Decisions:
    """Give every node an interface on the ingress network, where it passes on published ports."""
    if view.state.ingress is None:
        return Decisions()
    nodes = [node for _, node in sorted(view.state.nodes.items()) if node.ingress is None]
    return Decisions(map(Connect, nodes))


class _Places:
    """The nodes with what is on them, while tasks are placed one after the other."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._versions: dict[VersionId, _Version | None] = {}
        self._candidates: dict[ServiceId, _Candidates] = {}

    @cached_property
    def _loads(self) -> dict[NodeId, _Load]:
        return {
            id_: _Load(node, known_devices=devices_of(self._view, id_))
            for id_, node in sorted(self._view.state.nodes.items())
        }

    def count(self, task: Task) -> None:
        """Add to its node what *task* has of it: for all that are there, before any is placed."""
        load = self._loads.get(task.node)
        if load is None:
            return
        if task.outcome is None:
            version = self._version_of(task)
            if version is not None:
                load.take(version, stays=is_wanted(task))
            if task.host_ports:
                load.host_ports |= host_ports(self._view.state.ports_of(task))
        elif (
            task.outcome.state in (TaskState.FAILED, TaskState.REJECTED)
            and self._view.now - task.updated_at < FAILURES_WINDOW
        ):
            load.failures[task.service, task.spec_version] += 1

    def candidates_for(self, task: Task) -> _Candidates | None:
        """The nodes for *task*; None if its service is gone."""
        version = self._version_of(task)
        if version is None or task.service not in self._view.state.services:
            return None
        if task.only_node:
            only = [load for load in [self._loads.get(task.only_node)] if load is not None]
            return _Candidates(self._view, only, version)
        known = self._candidates.get(task.service)
        if known is None or known.version is not version:
            known = _Candidates(self._view, self._loads.values(), version)
            self._candidates[task.service] = known
        return known

    def at_home(self, task: Task, last: Task) -> Place | str | None:
        """Put *task* on the node of *last*, or say why it waits; None: it has to go elsewhere."""
        load, version = self._loads.get(last.node), self._version_of(task)
        if load is None or version is None or not may_keep(version.template, load.node):
            return None
        reason = _away(self._view, load.node)
        if reason is None:
            if _unfit(self._view, load.node, version):
                return None
            reason = _full(load, version)
            if reason is None:
                load.take(version)
                return Place(task, load.node.id, self.choose_ports(load, version))
            if last.outcome is not None or is_wanted(last):  # else its room is about to be free
                return None
        return f"waits for its node {load.node.facts.hostname} ({reason})"

    def choose_ports(self, load: _Load, version: _Version) -> tuple[int, ...]:
        """Free ports of the node for those that the spec leaves open."""
        if not version.any_ports:
            return ()
        taken = load.host_ports | ports_in_use(self._view, load.node.id) | self._everywhere
        chosen = []
        for protocol in version.any_ports:
            port = next((n for n in HOST_PORT_CHOICE if (n, protocol) not in taken), 0)
            taken.add((port, protocol))
            load.host_ports.add((port, protocol))
            chosen.append(port)
        return tuple(chosen)

    @cached_property
    def _everywhere(self) -> set[HostPort]:
        """What all nodes listen at for the swarm."""
        state = self._view.state
        found = {(number, protocol.value) for number, protocol in swarm_ports(state)}
        for service in state.services.values():
            ingress = (port for port in service.ports if port.mode is PublishMode.INGRESS)
            found |= {(port.published, port.protocol.value) for port in ingress}
        return found

    def _version_of(self, task: Task) -> _Version | None:
        id_ = task.service, task.spec_version
        if id_ not in self._versions:
            self._versions[id_] = _read_version(self._view.state, task)
        return self._versions[id_]


class Room(_Places):
    """Where tasks would fit, for updates to ask. It places none, and serves one look."""

    def __init__(self, view: View) -> None:
        super().__init__(view)
        self._fits: dict[tuple[VersionId, NodeId], bool] = {}
        #: A task of each version that waits for a node, by the node that it has to be.
        self._waiting: dict[NodeId, dict[VersionId, Task]] = {}
        self._is_counted = False

    def count_all(self) -> Steps[None]:
        """Count what the nodes have, unless that is done. It comes before any question."""
        if self._is_counted:
            return
        self._is_counted = True
        for task, pause in paced(self._view.state.tasks.values()):
            yield from pause
            self.count(task)
            if not task.node and is_wanted(task):
                self._waiting.setdefault(task.only_node, {})[task.service, task.spec_version] = task

    def fits(self, like: Task, node: NodeId) -> bool:
        """Whether another task *like* this one fits on *node*, or anywhere if that is ""."""
        key = (like.service, like.spec_version), node
        if key not in self._fits:
            loads = [self._loads.get(node)] if node else self._loads.values()
            self._fits[key] = any(self._takes(load, like) for load in loads if load)
        return self._fits[key]

    def fits_instead(self, like: Task, old: Task) -> bool:
        """Whether the room of *old* is enough for one *like* this, and no other service gets it."""
        load, version = self._loads.get(old.node), self._version_of(old)
        if load is None or version is None:
            return False
        load = load.without(version)
        waiting = (t for at in (NodeId(""), old.node) for t in self._waiting.get(at, {}).values())
        return self._takes(load, like) and not any(
            self._takes(load, task) for task in waiting if task.service != old.service
        )

    def _takes(self, load: _Load, like: Task) -> bool:
        version = self._version_of(like)
        if version is None:
            return False
        return not (_full(load, version) or _unfit(self._view, load.node, version))


class _Candidates:
    """The nodes for the tasks of one version, and how many were refused for which reason."""

    def __init__(self, view: View, loads: Iterable[_Load], version: _Version) -> None:
        self.version = version
        self._refused: Counter[str] = Counter()
        able = []
        for load in loads:
            reason = _unfit(view, load.node, version)
            if reason is None:
                able.append(load)
            else:
                self._refused[reason] += 1
        preferences = version.template.placement.spread
        self._all = _Branch(able, preferences, version, self._has_room)

    def take(self) -> _Load | None:
        """Give the best node one more task, and return it; None: none can take it."""
        return self._all.take()

    @property
    def explanation(self) -> str:
        if not self._refused:
            return "no suitable node: the cluster has none"
        reasons = ", ".join(
            f"{reason} on {count} node{'s' if count > 1 else ''}"
            for reason, count in sorted(self._refused.items(), key=lambda item: (-item[1], item[0]))
        )
        return f"no suitable node ({reasons})"

    def _has_room(self, load: _Load) -> bool:
        """Whether *load* can take another one. One that is full stays so, and is asked once."""
        reason = _full(load, self.version)
        if reason is not None:
            self._refused[reason] += 1
        return reason is None


class _Branch:
    """Nodes that are alike in the first placement preferences, by how much they have.

    It has heaps of branches by the values of the next preference, or of nodes after the last one.
    """

    def __init__(
        self,
        loads: Sequence[_Load],
        preferences: Sequence[str],
        version: _Version,
        has_room: Callable[[_Load], bool],
    ) -> None:
        self._version = version
        self._has_room = has_room
        self.own = sum(load.versions[version.id] for load in loads)
        self.all = sum(load.services[version.id[0]] for load in loads)
        #: A rank ends with a value or an id of its own, so that what follows it is not compared.
        self._heap: list[tuple[Any, _Branch | _Load]] = []
        if preferences:
            parts: dict[str, list[_Load]] = {}
            for load in loads:
                parts.setdefault(attribute(load.node, preferences[0]) or "", []).append(load)
            for value, part in parts.items():
                branch = _Branch(part, preferences[1:], version, has_room)
                self._heap.append(((branch.own, branch.all, value), branch))
        else:
            self._heap = [(_rank(load, version.id), load) for load in loads]
        heapify(self._heap)

    def take(self) -> _Load | None:
        while self._heap:
            rank, best = self._heap[0]
            now = (
                (best.own, best.all, rank[-1])
                if isinstance(best, _Branch)
                else _rank(best, self._version.id)
            )
            if now != rank:
                heapreplace(self._heap, (now, best))
                continue
            taken = best.take() if isinstance(best, _Branch) else self._give(best)
            if taken is not None:
                self.own += 1
                self.all += 1
                return taken
            heappop(self._heap)
        return None

    def _give(self, load: _Load) -> _Load | None:
        if not self._has_room(load):
            return None
        load.take(self._version)
        return load


def _away(view: View, node: Node) -> str | None:
    """Why *node* takes no task at all now."""
    if node.state is NodeState.DOWN:
        return "down"
    if view.connections.get(node.id) is Connection.DISCONNECTED:
        return "disconnected"
    if node.spec.availability is not Availability.ACTIVE:
        return f"availability {node.spec.availability}"
    return None


def _unfit(view: View, node: Node, version: _Version) -> str | None:
    """Why *node* cannot run such a task, however little it has to do."""
    if away := _away(view, node):
        return away
    unmet = unmet_constraint(version.template, node)
    if unmet is not None:
        return f"constraint {unmet}"
    if version.template.companions and node.facts.schema < levels.COMPANIONS:
        return "older release, which runs one container a task"
    if node.facts.schema < levels.CHECKS and version.has_checks:
        return "older release, which does not know these checks"
    if node.facts.schema < levels.CLIMBING_TARGETS and version.has_climbing_targets:
        return "older release, which refuses a target with '..'"
    for request in version.requests:
        if not has(devices_of(view, node.id), request):
            return f"no device {request}"
    if version.ports and (protocol := lacks_protocol(view, node.id, version.ports)):
        return f"no {protocol.upper()} in the kernel"
    for network in version.networks:
        if not can_join(node, network):
            return "no WireGuard for an encrypted network"
        if unknown := levels.unknown_of(network, node):
            return unknown
    # On the host's own network a task of the service may be that program.
    if version.host_ports and not version.template.network_mode:
        for port, protocol in sorted(version.host_ports & ports_in_use(view, node.id)):
            return f"port {port}/{protocol} in use by another program"
    return None


def _full(load: _Load, version: _Version) -> str | None:
    """Why a node that can run such a task cannot take another one now."""
    facts, reserved = load.node.facts, version.template.reserved
    if reserved.nano_cpus and load.nano_cpus + reserved.nano_cpus > facts.nano_cpus:
        return "insufficient cpu"
    if reserved.memory_bytes and load.memory_bytes + reserved.memory_bytes > facts.memory_bytes:
        return "insufficient memory"
    for kind, count in version.devices.items():
        whole, most = count_of(load.known_devices, kind)
        if load.devices[whole] + count > most:
            return f"insufficient {whole}"
    if load.host_ports & version.host_ports:
        return "host port in use"
    most = version.template.placement.max_replicas_per_node
    if most and load.services[version.id[0]] >= most:
        return "max replicas per node"
    return None


def _rank(load: _Load, version: VersionId) -> tuple[bool, int, int, float, int, str]:
    """The least is the best.

    The tasks of the same version come first: those of an older one are about to go, and what an
    update leaves is to be spread as evenly as what it found.
    """
    facts = load.node.facts
    memory = load.memory_bytes / facts.memory_bytes if facts.memory_bytes else 0.0
    cpus = load.nano_cpus / facts.nano_cpus if facts.nano_cpus else 0.0
    return (
        load.failures[version] >= FAILURES_MAX,
        load.versions[version],
        load.services[version[0]],
        max(memory, cpus),
        load.tasks,
        load.node.id,
    )
