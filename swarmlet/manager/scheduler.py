"""Scheduler: a node for each task that has none, or the reason why there is none.

Pure. Filters first (filters.py), each counting the nodes it refused; then the spread over the
placement preferences, and the least loaded node (ranking.py). The refusals become the text a
user reads in `service ps`.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Hashable, Iterable, Iterator, Mapping, Sequence, Set
from dataclasses import replace
from functools import cache, cached_property, partial
from itertools import chain
from typing import TypeAlias

from swarmlet.cluster.state import ClusterState, by_service
from swarmlet.manager.bindings import WAITS, Bindings, stale_text, waiting_text
from swarmlet.manager.constraints import NodeIndex, may_keep
from swarmlet.manager.decisions import (
    Attempt,
    Connect,
    Decisions,
    Place,
    Steps,
    at_once,
    attempt_steps,
    paced,
    straight,
)
from swarmlet.manager.filters import (
    BRIDGE_FULL,
    HostPort,
    Load,
    Needs,
    Version,
    VersionId,
    architectures_of,
    is_mixed,
    read_version,
    size_of,
    version_id,
    why_away,
    why_full,
    why_unfit,
)
from swarmlet.manager.hostconflicts import (
    is_ailing,
    ports_in_use,
    rebooting_node,
    swarm_ports,
    unreserved_first,
)
from swarmlet.manager.ranking import FAILURES_MAX, FAILURES_WINDOW, Candidates, Pool, Present
from swarmlet.manager.replication import Mounts
from swarmlet.manager.stickynodes import (
    Home,
    former_homes,
    has_home,
    is_pinned,
    predecessor_at_home,
    told_replicas,
)
from swarmlet.manager.taskindex import ServiceTasks, TaskIndex, index_of
from swarmlet.manager.view import View, is_wanted, slot_key
from swarmlet.model import (
    Binding,
    Desired,
    Node,
    NodeId,
    Placement,
    PublishMode,
    Replicated,
    Service,
    ServiceId,
    Task,
    TaskId,
    TaskState,
)
from swarmlet.model.localvolumes import is_bound

#: Where a task finds ports that its service does not name; published ones are below (ports.py).
HOST_PORT_CHOICE = range(32_768, 61_000)
#: Tasks that are placed in one step. The first with some needs may cost a look at every node.
PLACED_A_STEP = 10
#: After so many failed tasks a slot shuns every node where a recent one failed. FAILURES_MAX alone
#: may never be reached: the waits between tries grow, and the history is short.
TRIES_BEFORE_MOVING = 3
#: Seconds for which a task is recent after it was made.
STREAK_WINDOW = 3600.0
#: Seconds for which a task waits until a new leader has heard which node has its volumes.
HOSTS_TIMEOUT = 10.0
_FAILED = TaskState.FAILED, TaskState.REJECTED

#: Decisions, and why the other tasks have no place.
Placements: TypeAlias = tuple[Decisions, dict[TaskId, str]]


class Misfits:
    """Tasks that no node can run, however little it has to do: kept from one look for the next."""

    def __init__(self) -> None:
        self._grounds: object = None
        self._known: dict[TaskId, tuple[Task, Service, str]] = {}
        self._networks: object = None
        #: What tasks need. A change of the nodes has all misfits tried again, but leaves this.
        self.versions: dict[VersionId, Version | None] = {}

    def recall(self, view: View) -> dict[TaskId, str]:
        """Return the explanations that still hold in *view*, and forget the others."""
        state = view.state
        tasks, services = state.tasks, state.services
        self._known = {
            id_: known
            for id_, known in (self._known.items() if state.networks == self._networks else ())
            if tasks.get(id_) is known[0] and services.get(known[0].service) is known[1]
        }
        kept = {version_id(task) for task, _, _ in self._known.values()}
        self.versions = {id_: version for id_, version in self.versions.items() if id_ in kept}
        # All that why_unfit() reads, beside what a task needs.
        nodes = state.nodes, rebooting_node(state)
        grounds = nodes, dict(view.connections), dict(view.hosts), view.runs_on
        if grounds != self._grounds:
            self._known = {}
        self._grounds, self._networks = grounds, state.networks
        return {id_: why for id_, (_, _, why) in self._known.items() if why}

    def add(self, task: Task, service: Service, explanation: str) -> None:
        """Not where more counts: a revision, or the node that a slot belongs to.

        Without an *explanation* the task only lacks room: it is tried again, but not read again.
        """
        if task.spec_version == service.spec_version and not has_home(service):
            self._known[task.id] = task, service, explanation


def schedule(view: View, attempt: Attempt = straight) -> Placements:
    """Return the placements that can be made, and for the other tasks why they cannot."""
    return at_once(schedule_in_steps(view, attempt))


def schedule_in_steps(
    view: View,
    attempt: Attempt,
    task_index: TaskIndex | None = None,
    misfits: Misfits | None = None,
) -> Steps[Placements]:
    """The same, with a pause in which others may have their turn after every few milliseconds."""
    decisions = Decisions()
    misfits = misfits or Misfits()
    explanations = misfits.recall(view)
    task_index = yield from index_of(view, task_index)
    # Also if no task waits: the next one is not to pay for all that has changed until then.
    loads = yield from task_index.loads(view, attempt)
    waiting = [task for task in task_index.waiting.values() if task.id not in explanations]
    if not waiting:
        return decisions, explanations
    placer = _Placer(view, loads, waiting, misfits.versions)
    services, asked = view.state.services, {task.service for task in waiting}
    yield from placer.recall({id_: task_index.by_service[id_] for id_ in asked})
    pinned = {id_ for id_ in asked if is_pinned(services.get(id_))}
    homed = {id_: its for id_, its in by_service(waiting).items() if has_home(services.get(id_))}
    homes = yield from _homes(view, attempt, task_index, placer, homed)
    bound = yield from _bound(view, attempt, task_index, placer.bindings, waiting)
    yield
    # Those of one service in a row: what others add to the nodes meanwhile spoils its heap.
    # But first those that have a node of their own, before others take their room there;
    # and of these first those whose predecessors have ended, since the free room was theirs.
    waiting.sort(
        key=lambda t: (
            t.id not in bound and (t.service not in pinned or t.id not in homes),
            not t.only_node,
            t.id not in homes,
            t.id in homes and homes[t.id].is_taken,
            t.created_at,
            t.service,
            t.spec_version,
            t.id,
        )
    )
    unheard = homed if homed and view.awaits_hosts() else ()
    for number, task in enumerate(waiting, 1):
        if number % PLACED_A_STEP == 0:
            yield
        home, heard_by = homes.get(task.id), task.created_at + HOSTS_TIMEOUT
        is_known = task.id in bound or (home is not None and not home.was_given_up)
        if task.service in unheard and not is_known and view.now < heard_by:
            decisions.wake(heard_by)
            continue
        siblings = task_index.by_service[task.service].slots[slot_key(task)].values()
        match attempt(task, partial(_place, view, placer, misfits, task, siblings, home)):
            case Place() as place:
                decisions.append(place)
            case str(explanation):
                explanations[task.id] = explanation
    return decisions, explanations


def _bound(
    view: View, attempt: Attempt, task_index: TaskIndex, bindings: Bindings, waiting: Iterable[Task]
) -> Steps[set[TaskId]]:
    """Those of the *waiting* tasks that can only run on the node that has their data."""
    found = set()
    for task, pause in paced(waiting):
        yield from pause
        if (service := view.state.services.get(task.service)) is not None and has_home(service):
            siblings = task_index.by_service[task.service].slots[slot_key(task)].values()
            if attempt(task, partial(bindings.find, service, task.slot, siblings)):
                found.add(task.id)
    return found


def _homes(
    view: View,
    attempt: Attempt,
    task_index: TaskIndex,
    places: _Placer,
    homed: dict[ServiceId, list[Task]],
) -> Steps[dict[TaskId, Home]]:
    """The nodes that some of the waiting tasks in *homed* are to go back to."""
    services = view.state.services
    if not homed:
        return {}
    homes: dict[TaskId, Home] = {}
    told = cache(partial(told_replicas, view, {services[id_].spec.name for id_ in homed}))
    for id_, waiting in homed.items():
        yield
        service, tasks = services[id_], task_index.by_service[id_]
        slots = {task.slot: tasks.slots[slot_key(task)] for task in waiting}
        lasts: dict[int, Task] = {}
        for (slot, its), pause in paced(slots.items()):
            yield from pause
            if last := predecessor_at_home(service, [t for t in its.values() if t.node]):
                lasts[slot] = last
        found: dict[int, Home] = {}
        if (new := slots.keys() - lasts) and service.spec.name in told():
            used = [task.node for task in (*lasts.values(), *filter(is_wanted, tasks))]
            search = former_homes(view, service, new, told()[service.spec.name], used)
            found = (yield from attempt_steps(attempt, service, search)) or {}
        if not is_pinned(service):
            steps = places.returning(service, waiting[0], lasts, tasks)
            lasts = (yield from attempt_steps(attempt, service, steps)) or {}
        found.update((slot, Home(last.node, last)) for slot, last in lasts.items())
        homes.update((task.id, found[task.slot]) for task in waiting if task.slot in found)
    return homes


def _place(
    view: View,
    placer: _Placer,
    misfits: Misfits,
    task: Task,
    siblings: Collection[Task],
    home: Home | None,
) -> Place | str | None:
    """The placement of *task*, or why there is none. *siblings* are the tasks of its slot."""
    service = view.state.services.get(task.service)
    if service is None:
        return None  # the orchestrator retires it
    # Asked again here: a task that was placed a moment ago may have a volume that this one shares.
    binding = placer.bindings.find(service, task.slot, siblings)
    if replicated := placer.mounts.names_of(service, task):
        return placer.at_writer(task, replicated, binding)
    if binding:
        return placer.at_binding(task, binding)
    stale = {} if task.only_node else placer.bindings.stale_copies(service, task.slot)
    may_return = home is not None and not is_bound(service) and home.node not in stale
    if home and may_return and (at_home := placer.go_home(task, home)) is not None:
        return at_home
    if placer.awaits_images(task):
        return None
    candidates = placer.candidates_for(task, without=stale.keys())
    if candidates is None:
        return None
    chosen = candidates.take()
    if chosen is None:
        explanation = candidates.explanation
        lasting = "" if candidates.has_able_nodes or stale else explanation
        misfits.add(task, service, lasting)
        return explanation + stale_text(view, stale)
    return placer.settle(task, chosen, candidates.version)


def _waiting_for(load: Load, reason: str) -> str:
    return f"waits for its node {load.node.facts.hostname} ({reason})"


def connect_nodes(view: View, *_: object) -> Decisions:
    """Give every node an interface on the ingress network, where it passes on published ports."""
    return Decisions(map(Connect, nodes_without_ingress(view.state)))


def nodes_without_ingress(state: ClusterState) -> list[Node]:
    if state.ingress is None:
        return []
    return [node for _, node in sorted(state.nodes.items()) if node.ingress is None]


class _Placer:
    """The nodes with what is on them, while tasks are placed one after the other."""

    def __init__(
        self,
        view: View,
        loads: dict[NodeId, Load],
        waiting: Iterable[Task],
        versions: dict[VersionId, Version | None],
    ) -> None:
        self._view = view
        self._loads = loads
        self.bindings = Bindings(view)
        self.mounts = Mounts(view)
        #: The slots that are to try other nodes.
        self._failing = {
            (version_id(task), task.slot) for task in waiting if task.attempt >= TRIES_BEFORE_MOVING
        }
        self._versions = versions
        self._candidates: dict[ServiceId, Candidates] = {}
        self._pools: dict[Needs, Pool] = {}
        self._has_natives: dict[tuple[frozenset[str], Placement], bool] = {}
        #: Since a task was last placed: by the pool and the size.
        self._tried: dict[tuple[Pool, Hashable], Candidates] = {}
        self._by_service: Mapping[ServiceId, ServiceTasks] = {}
        #: The nodes that have got tasks of a service in this look.
        self._given: defaultdict[ServiceId, set[NodeId]] = defaultdict(set)

    def recall(self, by_service: Mapping[ServiceId, ServiceTasks]) -> Steps[None]:
        """Note where the services that have tasks to place are, and where they have failed."""
        self._by_service = by_service
        over = (
            tasks.values()
            for service_tasks in by_service.values()
            for tasks in service_tasks.over.values()
        )
        for task, pause in paced(chain.from_iterable(over)):
            yield from pause
            if task.outcome is not None and task.outcome.state in _FAILED:
                self._count_failure(task)

    def _count_failure(self, task: Task) -> None:
        now, id_, load = self._view.now, version_id(task), self._loads.get(task.node)
        if load is None:
            return
        if (id_, task.slot) in self._failing and now - task.created_at < STREAK_WINDOW:
            load.blame(id_, FAILURES_MAX)
        elif now - task.updated_at < FAILURES_WINDOW:
            load.blame(id_, 1)

    def candidates_for(self, task: Task, *, without: Set[NodeId]) -> Candidates | None:
        """The nodes for *task*, *without* some; None if its template is gone."""
        version = self._version_of(task)
        if version is None:
            return None
        if without:
            self._candidates.pop(task.service, None)  # its heap does not learn of this task
            others = (load for id_, load in self._loads.items() if id_ not in without)
            pool = Pool(self._view, others, self._needs_of(version))
            if count := len(self._loads.keys() & without):
                pool.refused["abandoned volume"] = count
            return Candidates(pool, version, self._used_by(task.service))
        if task.only_node:
            only = [load for load in [self._loads.get(task.only_node)] if load is not None]
            return Candidates(Pool(self._view, only, version.needs), version, ())
        known = self._candidates.get(task.service)
        if known is None or known.version is not version:
            pool = self._pool_for(version)
            key = pool, size_of(version)
            known = Candidates(pool, version, self._used_by(task.service), self._tried.get(key))
            self._candidates[task.service] = self._tried[key] = known
        return known

    def _used_by(self, service: ServiceId) -> Iterator[Load]:
        """The nodes with tasks of *service* that are to stay. Not looked up if all are full."""
        for node in (self._by_service[service].nodes() & self._loads.keys()) | self._given[service]:
            yield self._loads[node]

    def awaits_images(self, task: Task) -> bool:
        """Whether its node depends on what the leader is just finding out (imageplatforms.py)."""
        if self._runs_on is None or task.only_node:
            return False
        version = self._version_of(task)
        return version is not None and architectures_of(version.template, self._runs_on) is None

    @cached_property
    def _runs_on(self) -> Mapping[str, frozenset[str]] | None:
        return self._view.runs_on if is_mixed(self._view.state) else None

    def _needs_of(self, version: Version) -> Needs:
        """With the architectures of its images, if it is meant for a node that has one of them.

        Else its user knows better: an image that was built on x86 is labelled so, whatever it has.
        """
        needs = version.needs
        native = architectures_of(version.template, self._runs_on) if self._runs_on else None
        if not native:
            return needs
        key = native, needs.placement
        if key not in self._has_natives:
            nodes = self._view.state.nodes
            meant = (nodes[id_] for id_ in self._index.sift(needs.placement.constraints)[0])
            self._has_natives[key] = any(
                node.facts.architecture in native and may_keep(version.template, node)
                for node in meant
            )
        return replace(needs, architectures=native) if self._has_natives[key] else needs

    @cached_property
    def _index(self) -> NodeIndex:
        return NodeIndex(self._view.state.nodes.values())

    def _pool_for(self, version: Version) -> Pool:
        needs = self._needs_of(version)
        if needs.free_ports:  # each service has others, but most are free on all nodes
            needs = replace(needs, free_ports=needs.free_ports & self._in_use_somewhere)
        if (pool := self._pools.get(needs)) is None:
            pool = self._pools[needs] = self._present.pool(self._view, needs)
        return pool

    @cached_property
    def _present(self) -> Present:
        return Present(self._view, self._loads.values())

    @cached_property
    def _in_use_somewhere(self) -> set[HostPort]:
        return {port for node in self._loads for port in ports_in_use(self._view, node)}

    def at_binding(self, task: Task, binding: Binding) -> Place | str | None:
        """Put *task* on the node that has its data, or say why it waits."""
        load, version = self._loads.get(binding.node), self._version_of(task)
        if version is None:
            return None
        if load is None:
            return waiting_text(binding, "")
        if held := self.bindings.why_held(binding):
            return waiting_text(binding, held)
        if reason := why_unfit(self._view, load.node, version.needs):
            return waiting_text(binding, reason)
        if reason := why_full(load, version):
            is_soon_free = binding.node in self._stopping_on
            return _waiting_for(load, reason) if is_soon_free else waiting_text(binding, reason)
        load.take(version)
        self._candidates.pop(task.service, None)  # its heap does not know of this task
        return self.settle(task, load, version)

    def at_writer(
        self, task: Task, names: list[str], binding: Binding | None
    ) -> Place | str | None:
        """Put *task* on the node that can mount its replicated volumes, or say why it waits."""
        if binding is not None and not self._view.is_up(binding.node):
            return self.at_binding(task, binding)
        if waits := self.mounts.why_waiting(names):
            return waits
        writer, name = self.mounts.volumes[names[0]].writer, self.mounts.storage.name
        needed = binding.node if binding is not None else task.only_node or writer
        if needed != writer:
            return f"{WAITS} {names[0]} on node {name(writer)} (the task needs node {name(needed)})"
        on_writer = Binding(id="", node=writer, hostname=name(writer), volumes=tuple(names))
        return self.at_binding(task, binding or on_writer)

    @cached_property
    def _stopping_on(self) -> set[NodeId]:
        """The nodes with a task that is about to end and leave its room, such as a predecessor."""
        tasks = self._view.state.tasks.values()
        return {task.node for task in tasks if task.outcome is None and not is_wanted(task)}

    def go_home(self, task: Task, home: Home) -> Place | str | None:
        """Put *task* on its node, or say why it waits; None: it has to go elsewhere."""
        load, version = self._loads.get(home.node), self._version_of(task)
        if load is None or version is None:
            return None
        is_able = not why_unfit(self._view, load.node, version.needs)
        leaving = home.last if home.last and home.is_taken and not is_wanted(home.last) else None
        if leaving and home.was_given_up and is_able:
            return _waiting_for(load, "an earlier task still uses its volume")
        if is_pinned(self._view.state.services[task.service]) and not home.is_inherited:
            return self._at_pin(task, load, version, is_soon_free=leaving is not None)
        return self._at_volume(task, load, version, leaving) if is_able else None

    def _at_pin(
        self, task: Task, load: Load, version: Version, *, is_soon_free: bool
    ) -> Place | str | None:
        if not may_keep(version.template, load.node):
            return None
        reason = why_away(self._view, load.node)
        if reason is None and why_unfit(self._view, load.node, version.needs):
            others = replace(version.needs, devices=())
            if load.node.id in self._view.hosts or why_unfit(self._view, load.node, others):
                return None
            reason = "its devices are not known yet"
        if reason is None:
            reason = why_full(load, version)
            if reason is None:
                load.take(version)
                return self.settle(task, load, version)
            if not is_soon_free and reason != BRIDGE_FULL:  # any container's end makes room there
                return None
        return _waiting_for(load, reason)

    def returning(
        self, service: Service, like: Task, lasts: dict[int, Task], tasks: ServiceTasks
    ) -> Steps[dict[int, Task]]:
        """Those of *lasts*, by slot, whose nodes are to get their successors, such as *like*.

        Not beside one that goes on: few programs can share their files. An update that is forced or
        changes the placement spreads the service's *tasks* evenly, and moves the youngest for that.
        """
        version, mode = self._version_of(like), service.spec.mode
        if version is None:
            return {}
        if not isinstance(mode, Replicated):
            return lasts  # forcing only runs a job, and runs overlap only where its user lets them
        pool, new = self._pool_for(version), version.template
        lasts = {slot: t for slot, t in lasts.items() if t.node in pool.able and not is_wanted(t)}
        movable = {
            number
            for number, task in {task.spec_version: task for task in lasts.values()}.items()
            if (old := self._view.state.template_of(task))
            if (old.force_update, old.placement) != (new.force_update, new.placement)
        }
        if not movable:
            return lasts
        claims = [*lasts.values(), *(t for t in tasks if t.node and is_wanted(t))]
        yield
        claims.sort(key=lambda t: (t.spec_version != like.spec_version, t.created_at, t.slot))
        yield
        for index in pool.beyond_share([task.node for task in claims], mode.replicas):
            if claims[index].spec_version in movable:
                lasts.pop(claims[index].slot, None)
        return lasts

    def _at_volume(
        self, task: Task, load: Load, version: Version, leaving: Task | None
    ) -> Place | str | None:
        """Put *task* on that node, if it fits and has not failed there too often."""
        if load.failures.get(version.id, 0) >= FAILURES_MAX:
            return None
        if reason := why_full(load, version):
            # The port or the room may be its predecessor's, whose end it waits for anyway.
            old = self._version_of(leaving) if leaving and task.desired is Desired.READY else None
            is_soon_free = old is not None and not why_full(load.without(old), version)
            return _waiting_for(load, reason) if is_soon_free else None
        load.take(version)
        return self.settle(task, load, version)

    def settle(self, task: Task, load: Load, version: Version) -> Place:
        """The placement of *task* on the node that has taken it."""
        self._given[task.service].add(load.node.id)
        self.bindings.note_placed(task.service, load.node.id)
        self._tried.clear()
        return Place(task, load.node.id, self._choose_ports(load, version))

    def _choose_ports(self, load: Load, version: Version) -> tuple[int, ...]:
        """Free ports of the node for those that the spec leaves open."""
        if not version.any_ports:
            return ()
        taken = load.host_ports | ports_in_use(self._view, load.node.id)
        everywhere = self._everywhere  # apart: it grows with the services, and is not to be copied
        chosen = []
        left = {
            protocol: unreserved_first(self._view, load.node.id, HOST_PORT_CHOICE)
            for protocol in set(version.any_ports)
        }
        for protocol in version.any_ports:
            ports = ((number, protocol) for number in left[protocol])
            port = next((one[0] for one in ports if one not in taken and one not in everywhere), 0)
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

    def _version_of(self, task: Task) -> Version | None:
        id_ = version_id(task)
        if id_ not in self._versions:
            self._versions[id_] = read_version(self._view.state, task)
        return self._versions[id_]


class Room(_Placer):
    """Where tasks would fit, for updates with a waiting task to ask. It serves one look."""

    def __init__(self, view: View, task_index: TaskIndex) -> None:
        super().__init__(view, {}, (), {})
        self._task_index = task_index
        self._fits: dict[tuple[VersionId, NodeId], bool] = {}
        #: A task of each version that waits for a node, by the node that it has to be.
        self._waiting: dict[NodeId, dict[VersionId, Task]] = {}
        self._is_counted = False

    def count_all(self) -> Steps[None]:
        """Count what the nodes have, unless that is done. It comes before any question."""
        if self._is_counted:
            return
        self._is_counted = True
        for task in self._task_index.waiting.values():
            self._waiting.setdefault(task.only_node, {})[version_id(task)] = task
        self._loads = yield from self._task_index.loads(self._view)

    def fits(self, like: Task, node: NodeId) -> bool:
        """Whether another task *like* this one fits on *node*, or anywhere if that is ""."""
        key = version_id(like), node
        if key not in self._fits:
            version = self._version_of(like)
            constraints = version.needs.placement.constraints if version else ()
            nodes = [node] if node else self._index.sift(constraints)[0]
            loads = map(self._loads.get, nodes)
            self._fits[key] = any(self._takes(load, like) for load in loads if load)
        return self._fits[key]

    def surplus(self, tasks: Sequence[Task]) -> Iterator[Task]:
        """Those of one service's *tasks* that another node has room for, and would spread better.

        The last move first.
        """
        if (version := self._version_of(tasks[-1])) is None:
            return
        pool, nodes = self._pool_for(version), [task.node for task in tasks]
        beyond, counts = list(pool.beyond_share(nodes, len(nodes))), Counter(nodes)
        able = (one for one in pool.able if beyond and not is_ailing(self._view, one))
        targets = sorted((one for one in able if self.fits(tasks[-1], one)), key=counts.__getitem__)
        for index in sorted(beyond, reverse=True):
            after = ([*nodes[:index], *nodes[index + 1 :], target] for target in targets)
            if any(len(list(pool.beyond_share(one, len(one)))) < len(beyond) for one in after):
                yield tasks[index]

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

    def _takes(self, load: Load, like: Task) -> bool:
        version = self._version_of(like)
        if version is None:
            return False
        needs = version.needs if like.only_node else self._needs_of(version)
        return not (why_full(load, version) or why_unfit(self._view, load.node, needs))
