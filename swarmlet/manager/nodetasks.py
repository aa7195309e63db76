"""Indexes the tasks by node and by network, with the number of ports that they listen on. Pure.

It is made from the roster of an earlier view and from the tasks that differ, so that one change
does not cost a look at each of thousands. A group in which nothing has changed is the very object
of before, by which a memo knows it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import TypeAlias

from swarmlet.cluster.state import ClusterState
from swarmlet.manager.decisions import Steps, paced
from swarmlet.manager.filters import VersionId, version_id
from swarmlet.manager.view import View
from swarmlet.model import Desired, NetworkId, NodeId, ServiceId, Task, TaskId
from swarmlet.util.mapdiff import Successor, differing

Tasks: TypeAlias = Mapping[TaskId, Task]
#: A task on a network, and all that nodes are told of it there beside its row.
Member: TypeAlias = tuple[Task, object]
#: A service, its version, and on how many ports a task of that listens.
_Told: TypeAlias = tuple[ServiceId, int, int]


class _Groups[K, V]:
    """Something of each task, by some key. A group of *before* is copied when it is changed."""

    def __init__(self, before: _Groups[K, V] | None) -> None:
        self.all: dict[K, Successor[TaskId, V]] = dict(before.all) if before is not None else {}
        self._copied: set[K] = set()

    def put(self, key: K, id_: TaskId, value: V) -> None:
        self._own(key, id_)[id_] = value

    def drop(self, key: K, id_: TaskId) -> None:
        group = self._own(key, id_)
        group.pop(id_, None)
        if not group:
            del self.all[key]
            self._copied.remove(key)

    def _own(self, key: K, id_: TaskId) -> dict[TaskId, V]:
        if key not in self._copied:
            self._copied.add(key)
            before: Mapping[TaskId, V] = self.all.get(key, {})
            self.all[key] = Successor(before, before, ())
        self.all[key].writes[-1].append(id_)
        return self.all[key]


def by_node_of(view: View, before: TasksByNode | None = None) -> Steps[TasksByNode]:
    """Make the roster of *view*; *before* stays as it is."""
    by_node = TasksByNode(before if before and before._view.led_from == view.led_from else None)
    yield from by_node._follow(view)
    if before is None:
        yield  # what its reader does next is long too, the first time
    return by_node


class TasksByNode:
    def __init__(self, before: TasksByNode | None) -> None:
        self._view: View = before._view if before else View(state=ClusterState())
        self._on_node: _Groups[NodeId, Task] = _Groups(before._on_node if before else None)
        self._on_network: _Groups[NetworkId, Member] = _Groups(
            before._on_network if before else None
        )
        self._told: Counter[_Told] = before._told.copy() if before else Counter()
        #: How many of each version are on nodes.
        self.versions: Counter[VersionId] = before.versions.copy() if before else Counter()
        self._unended: Counter[VersionId] = before._unended.copy() if before else Counter()
        #: The versions of which a task has not ended, on a node or not.
        self.unended: frozenset[VersionId] = before.unended if before else frozenset()
        #: Those that are to stop and have not ended.
        self.stopping: dict[TaskId, Task] = dict(before.stopping) if before else {}
        #: On how many ports a new task of each service can be expected to listen, if on any.
        self.listens: Mapping[ServiceId, int] = before.listens if before else {}

    @property
    def on_node(self) -> Mapping[NodeId, Tasks]:
        """Those that have ended, too."""
        return self._on_node.all

    @property
    def on_network(self) -> Mapping[NetworkId, Mapping[TaskId, Member]]:
        """A member is another object just if something in it has changed."""
        return self._on_network.all

    def _follow(self, view: View) -> Steps[None]:
        old, self._view = self._view, view
        were, tasks = old.state.tasks, view.state.tasks
        has_ipv6 = (ingress := view.state.ingress) is not None and bool(ingress.subnet_ipv6)
        for id_, pause in paced(dict.fromkeys(self._stirred(old))):
            yield from pause
            was, task = were.get(id_), tasks.get(id_)
            if was is not None and (told := _told_by(old, was)):
                self._told[told] -= 1
            if task is not None and (told := _told_by(view, task)):
                self._told[told] += 1
            if was is not task:
                self._replace(was, task)
            if task is not None and (networks := _networks_of(task)):
                member = task, (view.standing_of(task), has_ipv6 and view.ipv6_ports_of(task))
                if was is not task or member[1] != self.on_network[networks[0]][id_][1]:
                    for network in networks:
                        self._on_network.put(network, id_, member)
        self._told, self.versions, self._unended = +self._told, +self.versions, +self._unended
        if self._unended.keys() != self.unended:
            self.unended = frozenset(self._unended)
        if (listens := self._listens()) != self.listens:
            self.listens = listens

    def _stirred(self, old: View) -> list[TaskId]:
        """The tasks of which the row, the observation or the node is another one than in *old*."""
        view = self._view
        found = differing(old.state.tasks, view.state.tasks)
        found += differing(old.observations, view.observations)
        nodes = differing(old.state.nodes, view.state.nodes)
        for node in (*nodes, *sorted(old.reported ^ view.reported)):
            found += self.on_node.get(node, ())
        return found

    def _replace(self, was: Task | None, task: Task | None) -> None:
        if was is not None and was.outcome is None:
            self._unended[version_id(was)] -= 1
        if task is not None and task.outcome is None:
            self._unended[version_id(task)] += 1
        if was is not None and was.node:
            self._on_node.drop(was.node, was.id)
            self.versions[version_id(was)] -= 1
            self.stopping.pop(was.id, None)
            for network in _networks_of(was):
                self._on_network.drop(network, was.id)
        if task is not None and task.node:
            self._on_node.put(task.node, task.id, task)
            self.versions[version_id(task)] += 1
            if task.desired > Desired.RUNNING and task.outcome is None:
                self.stopping[task.id] = task

    def _listens(self) -> dict[ServiceId, int]:
        """The least that a task has told: one that has more, as a primary may, holds no other up.

        Tasks of other versions count until one of the present version has told. Those of a job do
        not: they take nobody's place, and may be over before the timeout with them is.
        """
        services = self._view.state.services
        least: dict[ServiceId, tuple[bool, int]] = {}
        for id_, version, count in self._told:
            if (service := services.get(id_)) is not None and not service.spec.is_job:
                told = version != service.spec_version, count
                least[id_] = min(told, least.get(id_, told))
        return {id_: count for id_, (_, count) in least.items() if count > 0}


def _told_by(view: View, task: Task) -> _Told | None:
    seen = view.observations.get(task.id)
    if seen is None or seen.listens is None or task.outcome is not None or view.is_lost(task):
        return None
    return task.service, task.spec_version, seen.listens


def _networks_of(task: Task) -> list[NetworkId]:
    if task.outcome is not None or not task.node:
        return []
    return [endpoint.network for endpoint in task.endpoints]
