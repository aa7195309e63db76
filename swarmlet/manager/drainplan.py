"""What a drain of a node would stop, how far it has come, and when the host may be switched off.

Pure. It predicts with the scheduler's own filters, and changes nothing.
"""

from __future__ import annotations

from collections import Counter

from swarmlet.cluster.state import by_service
from swarmlet.manager.bindings import Bindings, bound_replicas
from swarmlet.manager.failover import load_of
from swarmlet.manager.filters import Load, read_version, why_full, why_unfit
from swarmlet.manager.replication import Mounts
from swarmlet.manager.view import View, is_wanted, slot_key
from swarmlet.manager.volumecopies import state_of_copy
from swarmlet.manager.volumerequests import services_of
from swarmlet.model import Availability, Node, NodeId, Service, Task, TaskState
from swarmlet.util.records import dataclass

#: Nodes that an explanation names.
NAMED_MAX = 4


@dataclass(frozen=True, slots=True)
class Effect:
    """What becomes of some tasks of a service."""

    service: str
    tasks: int
    reason: str  # why they run nowhere after the drain; "" if they move


@dataclass(frozen=True, slots=True)
class DrainPlan:
    effects: list[Effect]
    #: What is still to happen before the host may be switched off. It happens by itself.
    waiting: list[str]
    #: What would be lost or unavailable without the host, until a person acts.
    blockers: list[str]
    #: What would only be less safe.
    warnings: list[str]


def plan_drain(view: View, node: Node) -> DrainPlan:
    plan, counts = DrainPlan([], [], [], []), Counter[tuple[str, str]]()
    is_drained = node.spec.availability is Availability.DRAIN
    others = _Others(view, node.id)
    tasks, bindings = by_service(view.state.tasks.values()), Bindings(view)
    for service in sorted(view.state.services.values(), key=lambda one: one.spec.name):
        own, name = tasks.get(service.id, []), service.spec.name
        here = [task for task in own if task.node == node.id]
        bound = {
            row.slot: ", ".join((*row.volumes, *row.directories))
            for row, _ in bound_replicas(view, bindings, service, own)
            if row.node == node.id
        }
        left = {slot_key(task) for task in here} | bound.keys() if is_drained else set()
        starting = 0
        for task in filter(is_wanted, own):
            has_left = task.node != node.id and slot_key(task) in left
            if task.node != node.id and not (has_left and not view.is_ready(task)):
                continue
            if task.slot in bound:
                data = bound[task.slot]
                reason = (
                    f"its data is on this node: {data}" if data else "it is pinned to this node"
                )
            elif task.only_node:
                if any(one.node != node.id and view.is_ready(one) for one in own):
                    continue  # a global service goes on wherever else it runs
                reason = "it runs on no other node"
            elif task.node in ("", node.id):
                reason = others.why_no_place(service, task)
            else:
                reason = view.status_of(task).error
            counts[name, reason] += 1
            starting += has_left and not reason
        if view.is_up(node.id) and (alive := sum(_is_alive(view, task) for task in here)):
            plan.waiting.append(f"{name} still has {_tasks(alive)} here")
        elif starting:  # which may be fetching its image from this node
            plan.waiting.append(f"{name} is starting {_tasks(starting)} on other nodes")
    plan.effects.extend(Effect(name, count, reason) for (name, reason), count in counts.items())
    _add_volumes(plan, others.mounts, node.id)
    return plan


def _tasks(count: int) -> str:
    return f"{count} task{'s' * (count != 1)}"


def _listed(nodes: list[str]) -> str:
    return ", ".join(sorted(nodes)) if len(nodes) <= NAMED_MAX else f"{len(nodes)} nodes"


def _is_alive(view: View, task: Task) -> bool:
    return view.status_of(task).state <= TaskState.RUNNING


class _Others:
    """The other nodes, with what they run and what they would get."""

    def __init__(self, view: View, drained: NodeId) -> None:
        self._view = view
        self._nodes = [one for one in view.state.nodes.values() if one.id != drained]
        self._loads: dict[NodeId, Load] = {}
        self.mounts = Mounts(view)

    def why_no_place(self, service: Service, task: Task) -> str:
        """Return "" if a node has room for *task*, and count it there."""
        view, storage = self._view, self.mounts.storage
        reasons: dict[str, list[str]] = {}
        if (version := read_version(view.state, task)) is None:
            return ""
        names = self.mounts.names_of(service, task)
        volumes = list(filter(None, map(self.mounts.volumes.get, names)))
        for node in self._nodes:
            lacking = (one for one in volumes if node.id not in one.nodes)
            reason = why_unfit(view, node, version.needs) or next(
                filter(None, (storage.why_no_copy(one, node.id) for one in lacking)), ""
            )
            if not reason:
                if node.id not in self._loads:
                    self._loads[node.id] = load_of(view, node)
                if not (reason := why_full(self._loads[node.id], version) or ""):
                    self._loads[node.id].take(version)
                    return ""
            reasons.setdefault(reason, []).append(storage.name(node.id))
        if not reasons:
            return "the swarm has no other node"
        named = sorted(f"{_listed(nodes)}: {reason}" for reason, nodes in reasons.items())
        return f"no other node can run it ({'; '.join(named)})"


def _add_volumes(plan: DrainPlan, mounts: Mounts, node: NodeId) -> None:
    storage = mounts.storage
    for name, volume in sorted(mounts.volumes.items()):
        if node not in volume.nodes:
            continue
        others = [one for one in volume.nodes if one != node and storage.view.is_up(one)]
        working = [one for one in others if not storage.has_failed(volume, one)]
        whole = [one for one in working if one in volume.in_sync]
        copying = [one for one in working if one not in whole]
        can_copy = any(
            not storage.why_no_copy(volume, one)
            for one in storage.view.state.nodes.keys() - volume.nodes
        )
        if len(whole) < volume.copies and (copying or can_copy):
            states = (
                f"{storage.name(one)}: {state_of_copy(storage, volume, one)}" for one in copying
            )
            plan.waiting.append(f"volume {name} is being copied ({', '.join(states) or 'soon'})")
        elif not whole:
            plan.blockers.append(f"no other node has a complete copy of volume {name}")
        elif volume.writer == node and _is_left_behind(plan, mounts, name):
            plan.warnings.append(f"volume {name} has its writer here, and its tasks cannot move")
        elif volume.writer == node:
            plan.waiting.append(f"volume {name} is still written here")
        elif len(whole) < volume.copies:
            plan.warnings.append(
                f"volume {name} has {len(whole)} of {volume.copies} copies without it"
            )


def _is_left_behind(plan: DrainPlan, mounts: Mounts, volume: str) -> bool:
    stopped = {one.service for one in plan.effects if one.reason}
    return any(one.spec.name in stopped for one in services_of(mounts.storage.view.state, volume))
