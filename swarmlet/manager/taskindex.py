"""Indexes the tasks by service, slot and node, and updates the index as the state changes. Pure.

A leader has one index, and updates it from view to view with the tasks that differ. So a loop can
consider everything each time, and yet one change does not cost it a look at thousands of tasks. An
updated index equals a new one: nothing depends on having seen an event.

The loops take turns, so it is changed in place. The dispatcher's sessions go on reading earlier
views, and have their own index (nodetasks.py).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Hashable, Iterable, Iterator, Mapping, Set
from itertools import chain
from operator import attrgetter
from typing import Any, TypeAlias

from swarmlet.cluster.state import ClusterState
from swarmlet.manager.addresses import AddressCounts
from swarmlet.manager.decisions import (
    TASKS_A_STEP,
    TASKS_FOR_A_SERVICE,
    Attempt,
    Steps,
    paced,
    straight,
)
from swarmlet.manager.filters import Load, Version, VersionId, read_version, size_of, version_id
from swarmlet.manager.hostconflicts import bridge_ports_of, devices_of
from swarmlet.manager.view import SlotKey, View, is_wanted, slot_key
from swarmlet.model import Desired, NodeId, Observation, ServiceId, Task, TaskId
from swarmlet.util.mapdiff import differing

# The tasks of one service by their slots, so that a loop finds the few that need it.


Tasks: TypeAlias = dict[TaskId, Task]


class ServiceTasks:
    """The task index keeps it; others only read. No group in it is empty.

    A task is *sole* if it is the only wanted one of its slot, as almost all are.
    """

    def __init__(self) -> None:
        #: Ended tasks too, in the order in which they were made.
        self.slots: dict[SlotKey, Tasks] = {}
        #: The sole tasks, by version.
        self.sole: dict[int, dict[SlotKey, Task]] = {}
        #: Their slots, by version and node.
        self.sole_on: dict[int, dict[NodeId, set[SlotKey]]] = {}
        #: The slots without a wanted task, and those with several.
        self.vacant: set[SlotKey] = set()
        self.doubled: set[SlotKey] = set()
        #: The slots with a task that is only to get READY.
        self.held: set[SlotKey] = set()
        #: The slots that were given up: all their tasks are being removed.
        self.given_up: set[SlotKey] = set()
        #: The slots where a task has completed, by its version.
        self.done: dict[int, set[SlotKey]] = {}
        #: How many ended tasks each slot keeps.
        self.history: dict[SlotKey, int] = {}
        #: The tasks that have ended or are to stop, by version.
        self.over: dict[int, Tasks] = {}
        #: The tasks without an outcome that are not known to be ready and never to have ended.
        self.uneasy: Tasks = {}

    def __iter__(self) -> Iterator[Task]:
        return chain.from_iterable(map(dict.values, self.slots.values()))

    def tasks_in(self, slots: Iterable[SlotKey]) -> list[Task]:
        return [task for slot in sorted(slots) for task in self.slots[slot].values()]

    def tasks_outside(self, slots: Set[SlotKey]) -> list[Task]:
        return self.tasks_in(self.slots.keys() - slots)

    def sole_where(self, version: int, is_meant: Callable[[NodeId], bool]) -> set[SlotKey]:
        """The places of the sole tasks of *version* on some nodes."""
        nodes = self.sole_on[version]
        return set[SlotKey]().union(*map(nodes.__getitem__, filter(is_meant, nodes)))

    def has_version(self, version: int) -> bool:
        if version in self.sole or version in self.over:
            return True
        return any(task.spec_version == version for task in self._doubles())

    def nodes(self) -> set[NodeId]:
        """Where its wanted tasks are; "" if some have no node."""
        return {task.node for task in self._doubles()}.union(*self.sole_on.values())

    def _doubles(self) -> Iterator[Task]:
        """The wanted tasks that are not sole."""
        return (task for at in self.doubled for task in self.slots[at].values() if is_wanted(task))

    def change(self, slot: SlotKey, changes: Iterable[tuple[TaskId, Task | None]]) -> None:
        """Take other tasks for these ids in one *slot*; None: it is gone."""
        if (tasks := self.slots.get(slot)) is None:
            tasks = self.slots[slot] = {}
        else:
            self._unfile(slot, tasks)
        for id_, task in changes:
            if task is None:
                del tasks[id_]
            else:
                tasks[id_] = task
        if tasks:
            self._file(slot, tasks)
        else:
            del self.slots[slot]

    def see(self, id_: TaskId, task: Task | None, seen: Observation | None) -> None:
        """Take what is known of a task now; None: it is gone."""
        is_calm = seen is not None and seen.ready and not (seen.ends or seen.state.is_terminal)
        if task is None or task.outcome is not None or is_calm:
            self.uneasy.pop(id_, None)
        else:
            self.uneasy[id_] = task

    def _file(self, slot: SlotKey, tasks: Tasks) -> None:
        wanted, ended, is_used = [], 0, False
        for task in tasks.values():
            is_kept = task.desired < Desired.REMOVE
            is_used |= is_kept
            if is_wanted(task):
                wanted.append(task)
                if task.desired is Desired.READY:
                    self.held.add(slot)
                continue
            self.over.setdefault(task.spec_version, {})[task.id] = task
            if task.outcome is not None and is_kept:
                ended += 1
                if task.completed:
                    self.done.setdefault(task.spec_version, set()).add(slot)
        if len(wanted) == 1:
            version = wanted[0].spec_version
            self.sole.setdefault(version, {})[slot] = wanted[0]
            self.sole_on.setdefault(version, {}).setdefault(wanted[0].node, set()).add(slot)
        else:
            (self.doubled if wanted else self.vacant).add(slot)
        if not is_used:
            self.given_up.add(slot)
        if ended:
            self.history[slot] = ended

    def _unfile(self, slot: SlotKey, tasks: Tasks) -> None:
        for marked in (self.vacant, self.doubled, self.held, self.given_up):
            marked.discard(slot)
        self.history.pop(slot, None)
        for task in tasks.values():
            version = task.spec_version
            if not is_wanted(task):
                drop(self.over, version, task.id)
                if slot in self.done.get(version, ()):
                    drop(self.done, version, slot)
            elif slot in self.sole.get(version, ()):
                drop(self.sole, version, slot)
                drop(self.sole_on[version], task.node, slot)
                if version not in self.sole:
                    del self.sole_on[version]


def drop[K](groups: dict[K, Any], key: K, member: object) -> None:
    """Take *member* out of a set or dict in *groups*, which goes with its last one."""
    group = groups[key]
    if isinstance(group, set):
        group.remove(member)
    else:
        del group[member]
    if not group:
        del groups[key]


# What the tasks on each node take of it, counted again only where something has changed.


#: A task, and what is counted for each of its version; None if the template is gone.
_Read: TypeAlias = tuple[Task, Version | None]
_kind_of = attrgetter("service", "spec_version", "desired")


class Loads:
    """A look may add to a load as it likes: the next one gets that node counted again."""

    def __init__(self) -> None:
        self._view = View(state=ClusterState())
        self._all: dict[NodeId, Load] = {}
        self._doubted: set[NodeId] = set()
        self._versions: dict[VersionId, _Read] = {}

    def doubt(self, node: NodeId) -> None:
        """Its tasks are not those that were counted."""
        self._doubted.add(node)

    def follow(
        self, view: View, on_node: Mapping[NodeId, Tasks], attempt: Attempt
    ) -> Steps[dict[NodeId, Load]]:
        """A task whose spec cannot be read counts for nothing, and is tried again next time."""
        old, nodes, doubted = self._view, view.state.nodes, self._doubted
        doubted.update(differing(old.state.nodes, nodes), differing(old.hosts, view.hosts))
        doubted.update([id_ for id_, load in self._all.items() if load.is_altered])
        if resized := self._resized(old.state, view.state, attempt):
            doubted.update(
                id_
                for id_, tasks in on_node.items()
                if not resized.isdisjoint(map(version_id, tasks.values()))
            )
        self._view, counted = view, 0
        for id_ in sorted(doubted):
            if id_ not in nodes:
                self._all.pop(id_, None)
                continue
            tasks, known = on_node.get(id_, {}).values(), len(self._versions)
            self._all[id_] = self._count(view, id_, tasks, attempt)
            counted += 1 + len(tasks) + TASKS_FOR_A_SERVICE * (len(self._versions) - known)
            if counted >= TASKS_A_STEP:
                counted = 0
                yield
        if doubted:
            self._all = {id_: self._all[id_] for id_ in sorted(self._all)}
        doubted.clear()
        return self._all

    def _count(self, view: View, node: NodeId, tasks: Collection[Task], attempt: Attempt) -> Load:
        load = Load(
            view.state.nodes[node],
            known_devices=devices_of(view, node),
            bridge_ports=bridge_ports_of(view, node),
        )
        counts, is_whole = Counter(map(_kind_of, tasks)), True
        for task in tasks:
            id_ = version_id(task)
            if (known := self._versions.get(id_) or _read(view.state, task, attempt)) is None:
                is_whole = False
                continue
            self._versions[id_] = known
            if (version := known[1]) is None:
                continue
            if count := counts.pop(_kind_of(task), 0):
                load.take(version, count, stays=task.desired <= Desired.RUNNING)
            if task.host_ports:
                load.host_ports.update(zip(task.host_ports, version.any_ports, strict=False))
        load.is_altered = not is_whole
        return load

    def _resized(self, old: ClusterState, new: ClusterState, attempt: Attempt) -> set[VersionId]:
        """Forget the versions that are gone, or take something else now, and return them."""
        services = set(differing(old.services, new.services))
        for id_ in differing(old.revisions, new.revisions):
            services.add((new.revisions.get(id_) or old.revisions[id_]).service)
        resized = set()
        for key in [key for key in self._versions if key[0] in services] if services else ():
            task, before = self._versions[key]
            known = _read(new, task, attempt)
            if before is None or known is None or _share(known[1]) != _share(before):
                resized.add(key)
        for key in resized:
            del self._versions[key]
        return resized


def _read(state: ClusterState, task: Task, attempt: Attempt) -> _Read | None:
    return attempt(task, lambda: (task, read_version(state, task)))


def _share(version: Version | None) -> Hashable:
    return version and (size_of(version), version.any_ports)


def index_of(view: View, task_index: TaskIndex | None = None) -> Steps[TaskIndex]:
    """Bring *task_index* to *view*, or make one."""
    task_index = task_index or TaskIndex()
    yield from task_index.follow(view)
    return task_index


class TaskIndex:
    """No group in it is empty."""

    def __init__(self) -> None:
        self._clear()

    def _clear(self) -> None:
        self._tasks: Mapping[TaskId, Task] = {}
        self._observations: Mapping[TaskId, Observation] = {}
        self._is_whole = True
        self._address_counts = AddressCounts()
        self._loads = Loads()
        self.by_service: dict[ServiceId, ServiceTasks] = {}
        #: The tasks that are on each node, and have no outcome.
        self.on_node: dict[NodeId, Tasks] = {}
        #: The tasks that are to stop and have no outcome, by node; "" has those that never had one.
        self.stopping: dict[NodeId, Tasks] = {}
        #: The wanted tasks without a node.
        self.waiting: Tasks = {}
        #: The tasks that have ended, and are to be forgotten.
        self.removed: Tasks = {}

    def follow(self, view: View) -> Steps[None]:
        if not self._is_whole:  # it failed half way, or was cancelled
            self._clear()
        self._is_whole = False
        were, tasks, seen = self._tasks, view.state.tasks, view.observations
        changed = differing(were, tasks)
        # By place: one with a long history is gone through once, however many of its tasks differ.
        slots: dict[tuple[ServiceId, SlotKey], dict[TaskId, Task | None]] = {}
        for id_, pause in paced(changed):
            yield from pause
            if (was := were.get(id_)) is not None:
                slots.setdefault((was.service, slot_key(was)), {})[id_] = None
                self.by_service[was.service].see(id_, None, None)
                self._leave(was)
            if (task := tasks.get(id_)) is not None:
                slots.setdefault((task.service, slot_key(task)), {})[id_] = task
                self._enter(task)
                self.by_service[task.service].see(id_, task, seen.get(id_))
        for ((service, slot), changes), pause in paced(slots.items()):
            yield from pause
            self.by_service[service].change(slot, changes.items())
        for service in {service for service, _ in slots}:
            if not self.by_service[service].slots:
                del self.by_service[service]
        for id_, pause in paced(differing(self._observations, seen)):
            yield from pause
            if (task := tasks.get(id_)) is not None:
                self.by_service[task.service].see(id_, task, seen.get(id_))
        self._tasks, self._observations, self._is_whole = tasks, seen, True

    def tasks_of(self, service: ServiceId) -> ServiceTasks:
        return self.by_service.get(service) or _NOBODY

    def loads(self, view: View, attempt: Attempt = straight) -> Steps[dict[NodeId, Load]]:
        """What each node has, in the order of their ids. *view* is the one that was followed."""
        return self._loads.follow(view, self.on_node, attempt)

    def address_counts_in(self, state: ClusterState) -> AddressCounts | None:
        """The addresses of the tasks, if it is *state* that they were counted in."""
        return self._address_counts if self._is_whole and self._tasks is state.tasks else None

    def _enter(self, task: Task) -> None:
        if task.service not in self.by_service:
            self.by_service[task.service] = ServiceTasks()
        self._address_counts.count(task, 1)
        if task.outcome is not None:
            if task.desired >= Desired.REMOVE:
                self.removed[task.id] = task
            return
        if task.node:
            self.on_node.setdefault(task.node, {})[task.id] = task
            self._loads.doubt(task.node)
        if not is_wanted(task):
            self.stopping.setdefault(task.node, {})[task.id] = task
        elif not task.node:
            self.waiting[task.id] = task

    def _leave(self, task: Task) -> None:
        self._address_counts.count(task, -1)
        if task.outcome is not None:
            self.removed.pop(task.id, None)
            return
        if task.node:
            drop(self.on_node, task.node, task.id)
            self._loads.doubt(task.node)
        if not is_wanted(task):
            drop(self.stopping, task.node, task.id)
        elif not task.node:
            del self.waiting[task.id]


_NOBODY = ServiceTasks()
