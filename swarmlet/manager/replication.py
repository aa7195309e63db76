"""The leader's role for replicated volumes: it brings each volume to where its tasks can run.

Pure. Tasks follow their volumes: the scheduler places a task only on the writer of the volumes that
it mounts, and a task anywhere else is stopped. Volumes that tasks use together form a group, and
this role chooses one node for each group. It then moves every volume of the group toward that node,
one change at a time (volumecopies.py):

    the node has no copy in sync    a copy is built there, while the tasks go on
    the writer has failed           an in-sync copy is promoted, which fences the old writer
    the writer works                its tasks stop, it releases the volume, and the node takes over
    the writer is about to reboot   the same, if a node with a copy in sync can run the tasks
    the writer's host shuts down    the same, once it has stopped its tasks and unmounted by itself

A host that shuts down waits until the record names it as `leaving`: as a writer until it has handed
over, and as a replica while a writer that shuts down too still has to flush.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import field, replace
from functools import cached_property, partial

from swarmlet.cluster.state import ClusterState
from swarmlet.manager import levels, volumecopies
from swarmlet.manager.bindings import WAITS, Bindings
from swarmlet.manager.constraints import first_unmet
from swarmlet.manager.decisions import (
    Attempt,
    Decisions,
    Forget,
    SetDesired,
    Steps,
    Store,
    at_once,
    paced,
)
from swarmlet.manager.failover import why_no_takeover
from swarmlet.manager.filters import Load, read_version, why_away, why_full, why_unfit
from swarmlet.manager.hostconflicts import rebooting_node, shuts_down
from swarmlet.manager.taskindex import TaskIndex, index_of
from swarmlet.manager.view import View, is_wanted, slot_key
from swarmlet.manager.volumecopies import NO_NODE, REBUILD_AFTER, Storage
from swarmlet.manager.volumeoptions import read_replication
from swarmlet.model import Desired, NodeId, ReplicatedVolume, Service, Task
from swarmlet.model.replicatedvolumes import (
    VOLUMES_MAX,
    asks_for_copies,
    is_name_of,
    named_mounts,
    volume_name,
)
from swarmlet.util.records import dataclass

#: The names of the replicated volumes that each wanted task mounts.
type Uses = Mapping[Task, list[str]]


def by_name(state: ClusterState) -> dict[str, ReplicatedVolume]:
    """The volumes that users see."""
    return {volume.name: volume for volume in state.volumes.values() if not volume.removed}


class Mounts:
    """Answers which replicated volumes a task mounts and whether it can have them, for one view."""

    def __init__(self, view: View) -> None:
        self._view = view
        self.volumes = by_name(view.state)

    @cached_property
    def storage(self) -> Storage:
        return Storage(self._view)

    @cached_property
    def plain(self) -> dict[str, str]:
        """The plain volumes that replicas are bound to, each with the name of its node."""
        rows = (row for row in self._view.state.bindings.values() if row.node)
        return {name: row.hostname for row in rows for name in row.volumes}

    def sources_of(self, service: Service) -> tuple[str, ...]:
        """The sources of its mounts that name existing replicated volumes.

        A name with the slot in it counts only while none of its volumes is plain.
        """
        found, volumes = set(), self.volumes
        for mount in named_mounts(service.spec.task):
            matches = partial(is_name_of, mount.source, service)
            if "{{" not in mount.source:
                found |= {mount.source} & volumes.keys()
            elif any(map(matches, volumes)):
                plain = (name for name in self.plain if name not in volumes)
                found |= set() if any(map(matches, plain)) else {mount.source}
        return tuple(sorted(found))

    def names_of(self, service: Service, task: Task) -> list[str]:
        """Their names, also those of volumes that are still to be created."""
        names = []
        for mount in named_mounts(self._view.state.template_of(task) or service.spec.task):
            name = volume_name(mount.source, service, task.slot)
            is_meant = asks_for_copies(mount.driver_options) or mount.source in service.replicated
            if name and (is_meant or name in self.volumes):
                names.append(name)
        return list(dict.fromkeys(names))

    def why_waiting(self, names: Collection[str]) -> str:
        """Say why a task with these volumes cannot be placed on their writer now; "" if it can."""
        for name in names:
            volume = self.volumes.get(name)
            reason = self._why_missing(name) if volume is None else self._why_busy(volume)
            if reason:
                return f"{WAITS} {name} ({reason})"
        if len({self.volumes[name].writer for name in names}) > 1:
            return f"{WAITS}s {', '.join(names)} (they are not on one node yet)"
        return ""

    def is_stuck(self, name: str) -> bool:
        """Whether the volume stays unavailable until a user acts or a node comes back."""
        if (volume := self.volumes.get(name)) is None:
            return name in self.plain
        return bool(volumecopies.why_unavailable(self.storage, volume))

    def _why_missing(self, name: str) -> str:
        if node := self.plain.get(name):
            return (
                f"node {node} has a plain volume of that name; `swarmlet volume update --copies` "
                "converts it"
            )
        is_full = len(self._view.state.volumes) >= VOLUMES_MAX
        return f"the swarm has {VOLUMES_MAX} replicated volumes" if is_full else "being created"

    def _why_busy(self, volume: ReplicatedVolume) -> str:
        storage = self.storage
        if reason := volumecopies.why_unavailable(storage, volume):
            return reason
        if volume.next_writer:
            writer, to = storage.name(volume.writer), storage.name(volume.next_writer)
            return f"moves to node {to} once node {writer} has unmounted it"
        if volume.held_by:
            return "being converted; repeat `swarmlet volume update` to follow or resume it"
        return "" if volume.formatted else "being formatted"


@dataclass(slots=True)
class Group:
    """Volumes that need the same writer, and the tasks that want them."""

    volumes: list[ReplicatedVolume]
    tasks: list[Task] = field(default_factory=list)
    placed: set[NodeId] = field(default_factory=set)  # nodes that got a copy in this look


def _groups(volumes: Mapping[str, ReplicatedVolume], uses: Uses) -> list[Group]:
    groups = {name: Group([volume]) for name, volume in volumes.items()}
    for task, names in uses.items():
        known = [name for name in names if name in groups]
        for name in known[1:]:
            if (other := groups[name]) is not (group := groups[known[0]]):
                group.volumes += other.volumes
                group.tasks += other.tasks
                groups.update((volume.name, group) for volume in other.volumes)
        if known:
            groups[known[0]].tasks.append(task)
    return list({id(group): group for group in groups.values()}.values())


def reconcile(
    view: View, attempt: Attempt, task_index: TaskIndex | None, new_id: Callable[[], str]
) -> Steps[Decisions]:
    """Take the next step for every replicated volume. With none, this costs next to nothing."""
    state, decisions, mounts = view.state, Decisions(), Mounts(view)
    if not levels.has(state, levels.RELEASE_1_0):
        return decisions
    task_index = yield from index_of(view, task_index)
    asking = {task.service for task in task_index.waiting.values()}
    uses: dict[Task, list[str]] = {}
    for id_, pause in paced(state.services.keys() if state.volumes else sorted(asking)):
        yield from pause
        if (service := state.services.get(id_)) is None:
            continue
        if (sources := mounts.sources_of(service)) != service.replicated:
            known = service.has_local_volumes or None  # as when its mounts change
            service = replace(service, replicated=sources, has_local_volumes=known)
            decisions.append(Store(service))
        if _may_use(service, mounts.volumes):
            for task in filter(is_wanted, task_index.tasks_of(id_)):
                if names := mounts.names_of(service, task):
                    uses[task] = names
    if not (uses or state.volumes):
        return decisions
    new = dict(_missing(view, mounts, uses, new_id))
    loads = (yield from task_index.loads(view, attempt)) if asking else {}
    planner = _Planner(mounts, task_index, loads)
    for group in _groups(mounts.volumes | new, uses):
        decisions.add(attempt(group.volumes[0], partial(planner.decide, group, uses)))
    for volume in state.volumes.values():
        if volume.removed:
            left = volumecopies.without_deleted(mounts.storage, volume)
            if not left.discarded:
                decisions.append(Forget(volume))
            elif left != volume:
                decisions.append(Store(volumecopies.changed(volume, left, view.now)))
    return decisions


def handovers(view: View, node: NodeId) -> list[str]:
    """The volumes that *node*, which has the turn in a rolling reboot, has yet to hand over."""
    mounts, services = Mounts(view), view.state.services
    if not mounts.volumes:
        return []
    tasks = (t for t in view.state.tasks.values() if is_wanted(t) and t.service in services)
    uses = {
        task: names for task in tasks if (names := mounts.names_of(services[task.service], task))
    }
    planner = _Planner(mounts, at_once(index_of(view, None)), {})
    groups = filter(planner.before_reboot, _groups(mounts.volumes, uses))
    return sorted(one.name for group in groups for one in group.volumes if one.writer == node)


def _may_use(service: Service, volumes: Collection[str]) -> bool:
    specs = filter(None, (service.spec, service.previous_spec))
    return any(
        mount.source in volumes
        or asks_for_copies(mount.driver_options)
        or ("{{" in mount.source and any(is_name_of(mount.source, service, v) for v in volumes))
        for spec in specs
        for mount in named_mounts(spec.task)
    )


def _missing(
    view: View, mounts: Mounts, uses: Uses, new_id: Callable[[], str]
) -> Iterator[tuple[str, ReplicatedVolume]]:
    """Yield the volumes that waiting tasks need. That of a new slot is made like the others."""
    room, made, volumes = VOLUMES_MAX - len(view.state.volumes), set[str](), mounts.volumes
    for task, names in uses.items():
        service = view.state.services[task.service]
        template = view.state.template_of(task) or service.spec.task
        for mount in named_mounts(template) if not task.node else ():
            name = volume_name(mount.source, service, task.slot)
            if name not in names or name in volumes or name in mounts.plain or name in made:
                continue
            siblings = (v for v in volumes.values() if is_name_of(mount.source, service, v.name))
            like = read_replication(mount.driver_options) or next(siblings, None)
            if like is not None and len(made) < room:
                made.add(name)
                yield name, new_volume(new_id(), name, mount.labels, like, view.now)


def new_volume(
    id_: str, name: str, labels: Mapping[str, str], like: ReplicatedVolume, now: float
) -> ReplicatedVolume:
    return ReplicatedVolume(
        id=id_,
        name=name,
        labels=frozendict(labels),
        size=like.size,
        copies=like.copies,
        manual_failover=like.manual_failover,
        created_at=now,
        updated_at=now,
    )


def why_not_allowed(view: View, services: Iterable[Service], node: NodeId) -> str:
    """Name a constraint of the *services* that *node* does not meet; "" if there is none."""
    row = view.state.nodes[node]
    unmet = (first_unmet(service.spec.task.placement, row) for service in services)
    return next((f"constraint {text}" for text in unmet if text), "")


def _is_leaving(storage: Storage, node: NodeId) -> bool:
    return not storage.is_connected(node) or shuts_down(storage.view, node)


class _Planner:
    def __init__(self, mounts: Mounts, task_index: TaskIndex, loads: Mapping[NodeId, Load]) -> None:
        self._mounts = mounts
        self._storage = mounts.storage
        self._view = mounts.storage.view
        self._task_index = task_index
        self._loads = loads
        self._bindings = Bindings(self._view)

    def decide(self, group: Group, uses: Uses) -> Decisions:
        view, decisions = self._view, Decisions()
        target = self._target(group)
        after: dict[str, ReplicatedVolume] = {}
        for volume in group.volumes:
            # An accepted proposal is stored even if it changes nothing: that settles it.
            is_known = not self._storage.is_in_doubt(volume)
            asked = volumecopies.with_proposal(self._storage, volume) if is_known else None
            next_ = asked or self._step(group, volume, target)
            next_ = volumecopies.with_generations(self._storage, next_)
            after[volume.name] = next_ = self._with_hosts(group, next_, target)
            group.placed.update(next_.nodes)
            if asked or next_ != volume or volume.id not in view.state.volumes:
                decisions.append(Store(volumecopies.changed(volume, next_, view.now)))
            for node in filter(None, map(view.state.nodes.get, volume.nodes)):
                if not view.is_up(node.id) and node.state_since + REBUILD_AFTER > view.now:
                    decisions.wake(node.state_since + REBUILD_AFTER)
        for task in group.tasks:
            mounted = (after[name] for name in uses[task] if name in after)
            if task.node and any(
                v.writer != task.node or v.next_writer or v.held_by for v in mounted
            ):
                decisions.append(SetDesired(task, Desired.SHUTDOWN))
        return decisions

    def _step(self, group: Group, volume: ReplicatedVolume, target: NodeId) -> ReplicatedVolume:
        """The record after one change toward *target*. Without a target, the writer stays."""
        storage, view = self._storage, self._view
        if not volume.writer:
            if not target or storage.awaits_disks() or storage.why_not_new(volume.name):
                return volume
            if storage.why_no_copy(volume, target):
                return volume
            return volumecopies.place(storage, volume, target, self._candidates(group))
        if storage.is_in_doubt(volume):
            return volumecopies.confirmed(storage, volume)
        if volume.moving_to and not view.awaits_hosts():
            has_arrived = all(one.writer == volume.moving_to for one in group.volumes)
            if has_arrived or volume.moving_to != target:
                volume = replace(volume, moving_to=NO_NODE)
        if storage.has_failed(volume, volume.writer):
            # A node that is down may be rebooting, and a pinned task waits for it however long.
            # Standalone containers wait for some minutes. An idle volume waits for nobody.
            is_down = volume.writer in view.state.nodes and not view.is_up(volume.writer)
            is_idle = levels.has(view.state, levels.RELEASE_1_1) and not volume.has_containers
            is_due = is_idle or storage.is_lost(volume, volume.writer)
            is_due &= not (is_down and group.tasks)
            is_needed = target not in (NO_NODE, volume.writer)
            return volumecopies.promoted(storage, volume, target) if is_needed or is_due else volume
        volume = volumecopies.without_failed(storage, volumecopies.without_deleted(storage, volume))
        if view.awaits_hosts() or not storage.is_connected(volume.writer) or not volume.formatted:
            return volume
        target = target or volume.writer
        is_ready = all(target in v.in_sync and storage.is_usable(v, target) for v in group.volumes)
        hands_over = is_ready and target != volume.writer and target in volume.in_sync
        volume = replace(volume, next_writer=target if hands_over else NO_NODE)
        is_allowed = partial(self._is_allowed, group)
        return volumecopies.with_enough_copies(
            storage, volume, target, is_allowed, self._candidates(group)
        )

    def _with_hosts(
        self, group: Group, volume: ReplicatedVolume, target: NodeId
    ) -> ReplicatedVolume:
        """The record with what a later leader must know of hosts that are then off."""
        storage, view = self._storage, self._view
        if len(volume.nodes) < 2 or not levels.has(view.state, levels.RELEASE_1_1):
            return replace(volume, leaving=()) if volume.leaving else volume
        report = storage.report(volume, volume.writer)
        is_heard = report is not None and storage.is_connected(volume.writer)
        is_flushing = is_heard and shuts_down(view, volume.writer) and self._is_mounted(volume)
        is_handing_over = bool(volume.next_writer) or target not in (NO_NODE, volume.writer)

        def may_leave(node: NodeId) -> bool:
            if not storage.is_connected(node) or node not in view.hosts:
                return node in volume.leaving
            if not shuts_down(view, node) or is_flushing:
                return False
            return not is_handing_over if node == volume.writer else self._has_stopped(group, node)

        volume = replace(volume, leaving=tuple(filter(may_leave, volume.nodes)))
        if report is not None and is_heard and report.is_mounted:
            volume = replace(volume, has_containers=report.has_containers)
        return volume

    def _is_mounted(self, volume: ReplicatedVolume) -> bool:
        report = self._storage.report(volume, volume.writer)
        return report is None or report.is_mounted

    def _has_stopped(self, group: Group, node: NodeId) -> bool:
        """Whether *node* has reported the end of the tasks whose successors wait for that."""
        slots = (self._task_index.tasks_of(t.service).slots[slot_key(t)] for t in group.tasks)
        return all(one.node != node or one.outcome for slot in slots for one in slot.values())

    def _successor(self, group: Group, writer: NodeId) -> NodeId:
        """The node that takes the volumes from a *writer* whose host shuts down; "" if none can.

        Hosts that are switched off together are known as such by the time that it has unmounted.
        """
        view, volumes = self._view, group.volumes
        has_release = view.state.nodes[writer].facts.schema >= levels.RELEASE_1_1
        if not has_release or not levels.has(view.state, levels.RELEASE_1_1):
            return NO_NODE
        own = (volume for volume in volumes if volume.writer == writer)
        if any(self._is_mounted(one) or (one.has_containers and not group.tasks) for one in own):
            return NO_NODE
        return self._takeover(group)

    def _takeover(self, group: Group) -> NodeId:
        """The best of the nodes that could run the group's tasks now; "" if none could."""
        able = (
            node
            for node in group.volumes[0].in_sync
            if node in self._view.state.nodes and self._storage.is_connected(node)
            if not why_no_takeover(self._storage, group.volumes, group.tasks, node)
        )
        return min(able, key=partial(self._cost, group), default=NO_NODE)

    def before_reboot(self, group: Group) -> NodeId:
        """The node that takes the group from the one that is about to reboot; "" if it stays."""
        node = rebooting_node(self._view.state)
        if not node or all(volume.writer != node for volume in group.volumes):
            return NO_NODE
        if any(map(self._bound_to, group.tasks)):
            return NO_NODE
        # Standalone containers do not follow their volumes.
        is_tied = any(one.has_containers and not group.tasks for one in group.volumes)
        return NO_NODE if is_tied or not self._storage.is_connected(node) else self._takeover(group)

    def _is_allowed(self, group: Group, node: NodeId) -> bool:
        services = map(self._view.state.services.__getitem__, {t.service for t in group.tasks})
        return not why_not_allowed(self._view, services, node)

    def _candidates(self, group: Group) -> Iterator[NodeId]:
        """The nodes for new copies, best first. Those of the group's other volumes come first."""
        near = {node for volume in group.volumes for node in volume.nodes} | group.placed
        nodes = filter(partial(self._is_allowed, group), self._view.state.nodes)
        yield from sorted(nodes, key=lambda n: (n not in near, self._storage.preference(n)))

    def _target(self, group: Group) -> NodeId:
        """The node that should be the writer of all the group's volumes; "" if none is better."""
        view, storage = self._view, self._storage
        waiting = [task for task in group.tasks if not task.node]
        replaced = {(task.service, task.place) for task in waiting}
        staying = [t for t in group.tasks if t.node and (t.service, t.place) not in replaced]
        can_serve = partial(self._can_serve, group)
        if bound := {node for task in (*waiting, *staying) if (node := self._bound_to(task))}:
            return min(filter(can_serve, bound), key=partial(self._cost, group), default=NO_NODE)
        writers = {volume.writer for volume in group.volumes}
        for node in sorted(writers):
            if storage.is_connected(node) and shuts_down(view, node):
                return self._successor(group, node)
        if to := self.before_reboot(group):
            return to
        for volume in group.volumes:
            to = volume.moving_to
            if to and can_serve(to) and not storage.is_drained(to):
                return to
        if running := list(filter(can_serve, {task.node for task in staying})):
            return min(running, key=partial(self._cost, group))
        if any(view.is_up(node) and _is_leaving(storage, node) for node in writers):
            return NO_NODE  # its daemon restarts, or it will soon be known to be down
        if waiting:
            return self._best_for(group, waiting)
        if not group.tasks and any(view.is_up(n) and storage.is_drained(n) for n in writers):
            reports = (storage.report(volume, volume.writer) for volume in group.volumes)
            if not any(report and report.in_use for report in reports):
                return self._best_for(group, [])
        return NO_NODE

    def _best_for(self, group: Group, tasks: list[Task]) -> NodeId:
        """The node that can run most of the *tasks*, and to which the least has to be copied."""
        view = self._view
        kinds = list({(t.service, t.spec_version, t.only_node): t for t in tasks}.values())
        scores = {
            id_: sum(not self._fits(task, id_) for task in kinds)
            for id_, node in view.state.nodes.items()
            if not why_away(view, node) and self._can_serve(group, id_)
        }
        able = (id_ for id_, misfits in scores.items() if not kinds or misfits < len(kinds))
        return min(able, key=lambda id_: (scores[id_], self._cost(group, id_)), default=NO_NODE)

    def _fits(self, task: Task, node: NodeId) -> bool:
        view = self._view
        if task.only_node not in (NO_NODE, node):
            return False
        version, load = read_version(view.state, task), self._loads.get(node)
        if version is None or why_unfit(view, view.state.nodes[node], version.needs):
            return False
        # The room and the ports of a task that is about to stop are soon free.
        siblings = self._task_index.tasks_of(task.service).slots[slot_key(task)].values()
        is_soon_free = any(one.node == node and one.outcome is None for one in siblings)
        return load is None or is_soon_free or not why_full(load, version)

    def _bound_to(self, task: Task) -> NodeId:
        """The node that has the task's plain volumes, if it has any."""
        service = self._view.state.services[task.service]
        siblings = self._task_index.tasks_of(service.id).slots[slot_key(task)].values()
        service = replace(service, replicated=self._mounts.sources_of(service))
        binding = self._bindings.find(service, task.slot, siblings)
        return binding.node if binding is not None else NO_NODE

    def _can_serve(self, group: Group, node: NodeId) -> bool:
        """Whether *node* has a working copy of each of the group's volumes, or can get one."""
        storage = self._storage
        if not self._view.is_up(node) or any(storage.error(v, node) for v in group.volumes):
            return False
        # The writer has a plain volume of that name for a moment, at the end of a conversion.
        if any(v.writer != node and storage.is_name_taken(v, node) for v in group.volumes):
            return False
        lacking = [volume for volume in group.volumes if node not in volume.nodes]
        has_room = not lacking or sum(v.size for v in lacking) <= storage.free_bytes(node)
        return has_room and not any(storage.why_no_copy(volume, node) for volume in lacking)

    def _cost(self, group: Group, node: NodeId) -> tuple[object, ...]:
        volumes, load = group.volumes, self._loads.get(node)
        return (
            sum(volume.size for volume in volumes if node not in volume.in_sync),
            sum(node not in volume.nodes for volume in volumes),
            node in volumes[0].in_sync
            and node != volumes[0].writer
            and bool(why_no_takeover(self._storage, volumes, group.tasks, node)),
            sum(node != (volume.next_writer or volume.writer) for volume in volumes),
            load.tasks if load else 0,
            self._storage.preference(node),
        )
