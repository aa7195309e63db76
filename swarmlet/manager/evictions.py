"""Moves tasks that work to other nodes: off a node that is to reboot, and for an even spread. Pure.

A task is replaced as in an update of its service, in that order and with that parallelism. With
start-first, slots.py stops the old task once the new one is ready. When an eviction is given up
before that, the slot simply has one task too many, and the one that serves stays.

A task with data on its node is never evicted. One with a replicated volume follows that volume.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace
from functools import partial

from swarmlet.cluster.state import Draft
from swarmlet.manager import levels
from swarmlet.manager.decisions import (
    Attempt,
    Decisions,
    Forget,
    NewTask,
    SetDesired,
    Store,
    at_once,
)
from swarmlet.manager.hostconflicts import rebooting_node
from swarmlet.manager.scheduler import Room
from swarmlet.manager.stickynodes import has_home
from swarmlet.manager.taskindex import TaskIndex, index_of
from swarmlet.manager.updateorder import order_of
from swarmlet.manager.updater import SETTLED
from swarmlet.manager.view import View, is_wanted
from swarmlet.model import (
    Desired,
    NodeId,
    Rebalance,
    RebootStep,
    Replicated,
    Service,
    ServiceId,
    Table,
    Task,
    UpdateOrder,
)
from swarmlet.model.localvolumes import has_replicated_volumes

#: Seconds for a task that a rebalance has made to become ready. It may have to fetch its image.
READY_SECONDS = 600.0


def why_fixed(service: Service) -> str:
    """Say why the tasks of *service* are not evicted; "" if they may be."""
    if not isinstance(service.spec.mode, Replicated):
        return "it is not a replicated service"
    if has_home(service) or has_replicated_volumes(service):
        return "its tasks stay with their data, or are pinned"
    if service.update is not None and service.update.phase not in SETTLED:
        return "its update is not complete"
    return ""


class Evictions:
    """Of one view."""

    def __init__(self, view: View, task_index: TaskIndex | None = None) -> None:
        self._view = view
        self._index = at_once(index_of(view, task_index))
        self._room = Room(view, self._index)
        at_once(self._room.count_all())

    def wanted(self, service: Service) -> list[Task]:
        """The oldest first."""
        tasks = filter(is_wanted, self._index.tasks_of(service.id))
        return sorted(tasks, key=lambda task: (task.created_at, task.slot))

    def movable(self, service: Service, node: NodeId) -> list[Task]:
        """Its tasks on *node*, which takes no new ones, if another node has room for one."""
        here = [] if why_fixed(service) else [t for t in self.wanted(service) if t.node == node]
        return here if here and self._room.fits(here[0], NodeId("")) else []

    def surplus(self, service: Service, since: float) -> Task | None:
        """A task from before *since* whose move would spread *service* more evenly."""
        newest = {task.slot: task for task in self.wanted(service)}
        tasks = sorted((t for t in newest.values() if t.node), key=lambda task: task.created_at)
        found = self._room.surplus(tasks) if tasks and not why_fixed(service) else ()
        return next((t for t in found if t.created_at < since and self._view.is_ready(t)), None)

    def drain(self, service: Service, node: NodeId, since: float) -> Decisions:
        tasks = self.movable(service, node)
        new = [task for task in self.wanted(service) if task.created_at >= since] if tasks else []
        left = [task for task in tasks if task.slot not in {one.slot for one in new}]
        starting = [task for task in new if not self._view.is_seen_ready(task)]
        return _evict(service, left[0]) if left and _has_turn(service, starting) else Decisions()

    def rebalance(self, service: Service, row: Rebalance) -> Decisions:
        view, config, decisions = self._view, service.spec.update, Decisions()
        made = [t for t in self._index.tasks_of(service.id) if t.created_at >= row.created_at]
        watched = []
        for task in made:
            is_ready = view.is_seen_ready(task)
            if task.desired > Desired.RUNNING:
                continue
            if task.outcome is not None or task.id in view.failed_at:
                status = view.status_of(task)
                return _ended(row, view, f"a moved task failed: {status.error or status.message}")
            due = task.created_at + READY_SECONDS
            if is_ready:
                due = view.ready_since.get(task.id, view.now) + config.monitor + config.delay
            elif due <= view.now:
                reason = view.status_of(task).error or "it did not become ready"
                return _ended(row, view, f"a moved task failed: {reason}")
            if due > view.now:
                watched.append(task)
                decisions.wake(due)
        if not _has_turn(service, watched):
            return decisions
        if (surplus := self.surplus(service, row.created_at)) is not None:
            moved = replace(row, moved=row.moved + 1, updated_at=view.now)
            return Decisions([*_evict(service, surplus), Store(moved)])
        return decisions if watched else _ended(row, view, why_fixed(service))


def _has_turn(service: Service, moving: Collection[Task]) -> bool:
    """A task that has no node yet may take the room on which the next move counts."""
    parallelism = service.spec.update.parallelism
    return all(task.node for task in moving) and not 0 < parallelism <= len(moving)


def _evict(service: Service, task: Task) -> Decisions:
    new = NewTask(service=service, slot=task.slot)
    if order_of(service, service.spec.update) is UpdateOrder.START_FIRST:
        return Decisions([new])
    return Decisions([SetDesired(task, Desired.SHUTDOWN), replace(new, desired=Desired.READY)])


def _ended(row: Rebalance, view: View, error: str) -> Decisions:
    return Decisions([Store(replace(row, is_active=False, error=error, updated_at=view.now))])


def reconcile(view: View, attempt: Attempt, task_index: TaskIndex | None = None) -> Decisions:
    """The leader's role. It costs next to nothing while no task is to move."""
    state, decisions = view.state, Decisions()
    rows: Collection[Rebalance] = state.rows(Table.REBALANCE).values()
    decisions.extend(Forget(row) for row in rows if row.id not in state.services)
    active = [row for row in rows if row.is_active and row.id in state.services]
    node = rebooting_node(state)
    if not (node or active) or view.awaits_nodes():
        return decisions
    evictions = Evictions(view, task_index)
    if not node:
        for row in active:
            service = state.services[row.id]
            decisions.add(attempt(service, partial(evictions.rebalance, service, row)))
    elif (reboot := state.rows(Table.REBOOT)["reboot"]).step is RebootStep.DRAINING:
        for service in state.services.values():
            drain = partial(evictions.drain, service, node, reboot.updated_at)
            decisions.add(attempt(service, drain))
    return decisions


def uneven(view: View, services: Collection[Service]) -> list[ServiceId]:
    """Those of *services* that a rebalance would change."""
    evictions = Evictions(view)
    return [one.id for one in services if evictions.surplus(one, view.now) is not None]


def start_rebalance(view: View, draft: Draft, ids: Collection[ServiceId]) -> None:
    """Raises ControlError."""
    levels.require(view.state, levels.RELEASE_1_1, "rebalancing")
    for id_ in ids:
        before = view.state.find(Table.REBALANCE, id_)
        new = Rebalance(id=id_, created_at=view.now, updated_at=view.now)
        draft.put(before if before is not None and before.is_active else new)
