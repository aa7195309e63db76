"""What the tasks on each node take of it, counted again only where something has changed. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Hashable, Mapping
from operator import attrgetter
from typing import TypeAlias

from swarmlet.cluster.state import ClusterState
from swarmlet.manager.crews import Tasks
from swarmlet.manager.decisions import TASKS_A_STEP, TASKS_FOR_A_SERVICE, Attempt, Steps
from swarmlet.manager.fitting import Load, Version, VersionId, read_version, size_of, version_id
from swarmlet.manager.hosts import bridge_ports_of, devices_of
from swarmlet.manager.view import View
from swarmlet.model import Desired, NodeId, Task
from swarmlet.util.mapdiff import differing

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
