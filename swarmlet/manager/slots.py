"""Decides for one slot of a service when its task is lost, and which task follows it. Pure."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable

from swarmlet.manager.constraints import may_keep
from swarmlet.manager.decisions import (
    Decisions,
    NewTask,
    SetDesired,
)
from swarmlet.manager.hostconflicts import rebooting_node
from swarmlet.manager.losthosts import is_halted
from swarmlet.manager.updateorder import order_of
from swarmlet.manager.updater import UNDER_WAY, missed_update
from swarmlet.manager.view import View, history_key, is_wanted
from swarmlet.model import (
    Desired,
    Global,
    NodeState,
    ReplicatedJob,
    RestartCondition,
    RestartPolicy,
    Service,
    Table,
    Task,
    TaskState,
    UpdateOrder,
)
from swarmlet.model.localvolumes import is_replaced_when_lost
from swarmlet.util.records import dataclass

#: Seconds after which a task has held: failing after that is not a crash loop to slow down.
HELD_AFTER = 300.0
#: Times that a task is tried again at once when a node rejected it: another one may take it.
TRIES_ELSEWHERE = 2


def retire(tasks: Iterable[Task], desired: Desired) -> list[SetDesired]:
    return [SetDesired(task, desired) for task in tasks if task.desired < desired]


@dataclass(frozen=True, slots=True)
class Loss:
    """Why a task cannot go on where it is."""

    told: bool  # its node is there to be told to stop it


def find_loss(view: View, service: Service, task: Task) -> Loss | None:
    if not task.node:
        return None
    node = view.state.nodes.get(task.node)
    if node is None:
        return Loss(told=False)
    is_down, is_job = node.state is NodeState.DOWN, isinstance(service.spec.mode, ReplicatedJob)
    if is_down and is_job and not is_replaced_when_lost(service):
        return None  # not even by a drain: the node cannot confirm that the task has stopped
    template = service.spec.task
    if task.spec_version != service.spec_version:
        template = view.state.template_of(task) or template
    if not may_keep(template, node):
        return Loss(told=True)
    if isinstance(service.spec.mode, Global) and missed_update(service, task, node):
        return Loss(told=True)
    is_overdue = is_down and view.now - node.state_since >= service.spec.replace_after
    return Loss(told=False) if is_overdue and is_replaced_when_lost(service) else None


def fill(view: View, service: Service, tasks: list[Task], new: NewTask) -> Decisions:
    """See that one slot, or one node of a global service, has its one task."""
    decisions = Decisions()
    good: list[Task] = []
    left: list[Task] = []
    is_told = False
    for task in filter(is_wanted, tasks):
        if lost := find_loss(view, service, task):
            left.append(task)
            is_told |= lost.told
        else:
            good.append(task)
    if len(good) > 1:
        good.sort(key=view.preference)
        updating = service.update is not None and service.update.phase in UNDER_WAY
        versions = {task.spec_version for task in good}
        if len(versions) == 1 and _is_evicting(view, service, good):
            if view.is_seen_ready(newest := max(good, key=lambda task: task.created_at)):
                decisions.extend(retire((t for t in good if t is not newest), Desired.SHUTDOWN))
        elif len(versions) == 1 or not updating:  # else the update decides
            decisions.extend(retire(good[1:], Desired.SHUTDOWN))
    if good:
        if view.is_seen_ready(good[0]):
            decisions.extend(retire(left, Desired.SHUTDOWN))
        if service.spec.replace_after:
            decisions.add(_wait_for_replacing(view, service, good))
        return decisions
    if left and (failed := _failed_successors(view, service, tasks, left)):
        decisions.add(_start_again(view, service, failed, new, must_move=True))
        if not decisions and decisions.wake_at is None:  # there will be no other
            going = (task for task in left if service.spec.is_job or _must_go(view, task))
            decisions.extend(retire(going, Desired.SHUTDOWN))
        return decisions
    if left:
        if is_told:
            start_first = order_of(service, service.spec.update) is UpdateOrder.START_FIRST
            # One is enough to serve meanwhile, and none is to begin there.
            begun = (task for task in left if start_first and task.desired is Desired.RUNNING)
            stays = min(begun, key=view.preference, default=None)
            decisions.extend(retire((task for task in left if task is not stays), Desired.SHUTDOWN))
            desired = Desired.RUNNING if start_first else Desired.READY
        else:
            desired = Desired.RUNNING
        decisions.append(
            new if new.desired is desired else dataclasses.replace(new, desired=desired)
        )
        return decisions
    decisions.add(_start_again(view, service, tasks, new))
    return decisions


def _is_evicting(view: View, service: Service, tasks: list[Task]) -> bool:
    """Whether the newest of a slot's *tasks* is to take the place of the others (evictions.py)."""
    row = view.state.find(Table.REBALANCE, service.id)
    node = rebooting_node(view.state)
    return bool((row and row.is_active) or (node and any(task.node == node for task in tasks)))


def _failed_successors(
    view: View, service: Service, tasks: list[Task], left: list[Task]
) -> list[Task]:
    """The tasks that were made because those *left* cannot go on, and ended by themselves."""
    ended = [t for t in tasks if t.outcome and t.desired <= Desired.RUNNING]
    if not ended:
        return []
    nodes = [node for task in left if (node := view.state.nodes.get(task.node))]
    since = max(
        *(task.created_at for task in left),
        *(max(node.state_since, node.updated_at) for node in nodes),
        service.spec_version_at,
    )
    return [task for task in ended if task.created_at > since]


def _must_go(view: View, task: Task) -> bool:
    """Whether the node of *task* may not have it, even without a successor."""
    node, template = view.state.nodes.get(task.node), view.state.template_of(task)
    return node is None or template is None or not may_keep(template, node)


def _wait_for_replacing(view: View, service: Service, good: list[Task]) -> Decisions:
    """Wake up when a DOWN node's tasks fall due for replacement."""
    decisions = Decisions()
    for task in good:
        node = view.state.nodes.get(task.node)
        if node is not None and node.state is NodeState.DOWN:
            due = node.state_since + service.spec.replace_after
            if due > view.now:  # else it is one that is never replaced
                decisions.wake(due)
    return decisions


def _start_again(
    view: View, service: Service, tasks: list[Task], new: NewTask, *, must_move: bool = False
) -> Decisions:
    """A slot without a task that is meant to run: the first one, or one after an end.

    Where a task *must_move*, its successors are tried until one has run, whatever the policy is.
    """
    ended = sorted((t for t in tasks if t.outcome), key=history_key)
    if not ended:
        return Decisions([new])
    last = ended[-1]
    assert last.outcome
    stands_in = is_halted(service.update) and last.created_at > service.spec_version_at
    current = last.spec_version == service.spec_version or stands_in
    orphaned = last.outcome.state is TaskState.ORPHANED  # its node failed, not the task
    if last.desired > Desired.RUNNING or orphaned or not current:
        return Decisions([dataclasses.replace(new, desired=Desired.READY)])
    policy = service.spec.task.restart
    rejected = last.outcome.state is TaskState.REJECTED
    if must_move and rejected:
        policy = dataclasses.replace(policy, condition=RestartCondition.ANY, max_attempts=0)
    failed = last.outcome.state is not TaskState.COMPLETE
    if policy.condition is RestartCondition.NONE:
        return Decisions()
    if policy.condition is RestartCondition.ON_FAILURE and not failed:
        return Decisions()
    attempt = last.attempt + 1
    held = last.updated_at - last.created_at
    if policy.window and (held > policy.window or _outlasted_window(policy, ended)):
        attempt = 1  # it held long enough: the count begins again
    if rejected and last.created_at < service.image_at:
        attempt = 1  # its image has come since
    if policy.max_attempts and attempt > policy.max_attempts:
        return Decisions()
    tries = 1 if held > HELD_AFTER and not rejected else attempt
    not_before = last.updated_at + _delay(policy, tries - TRIES_ELSEWHERE * rejected)
    if rejected and view.now < not_before:
        # The next one would be made READY while it waits, and rejected as fast.
        decisions = Decisions()
        decisions.wake(not_before)
        return decisions
    again = dataclasses.replace(new, desired=Desired.READY, not_before=not_before, attempt=attempt)
    return Decisions([again])


def _outlasted_window(policy: RestartPolicy, ended: list[Task]) -> bool:
    """Whether the restarts are used up, but took longer than the window in which they count.

    Each has the delay that was asked for: by our longer waits a crash loop would never end. The
    tasks that the history still has stand for all.
    """
    if not 0 < policy.max_attempts <= ended[-1].attempt:
        return False
    lives = [t.updated_at - max(t.created_at, t.not_before) for t in ended[-policy.max_attempts :]]
    return (sum(lives) / len(lives) + policy.delay) * policy.max_attempts > policy.window


def tried_again_at(view: View, task: Task, siblings: list[Task]) -> float | None:
    """When another one is made for *task*, which was rejected; None: not now, or it was already.

    *siblings* are all of its slot.
    """
    service = view.state.services.get(task.service)
    is_last = max(siblings, key=lambda other: (other.created_at, other.id)).id == task.id
    if service is None or not is_last:
        return None
    return _start_again(view, service, siblings, NewTask(service=service)).wake_at


def _delay(policy: RestartPolicy, tries: int) -> float:
    """Seconds until the next of so many tries, longer each time."""
    if tries < 1:
        return 0.0
    return policy.delay_after(tries - 1)
