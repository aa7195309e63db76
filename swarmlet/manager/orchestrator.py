"""Orchestrator: the tasks that the services want and the tasks that there are.

Pure and complete: it looks at the whole view, not at what changed, so a lost event, a new leader
and a restart are all the same case.

A replicated service owns slots; a slot holds at most one task that is meant to run, except while
an update starts the new one first or while a lost node's task has a replacement coming up. A
global service has one task a node, with the node in the place of the slot. Jobs have the same
places; each is filled until a task has ended well in it, and again when the service is updated.

A node that is DOWN is not told anything, and its tasks stay wanted until a replacement is ready:
a node that comes back before that keeps them, and the replacement goes.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Set
from functools import partial
from heapq import heapify, heappop, heapreplace
from itertools import islice

from swarmlet.manager.decisions import (
    TASKS_A_STEP,
    Attempt,
    Decisions,
    NewTask,
    Run,
    SetDesired,
    Steps,
    at_once,
    attempt_steps,
    paced,
    straight,
)
from swarmlet.manager.orders import order_of
from swarmlet.manager.outages import is_halted, spare_hosts
from swarmlet.manager.placement import NodeIndex, may_keep, may_start
from swarmlet.manager.resting import Resting
from swarmlet.manager.scheduler import Room
from swarmlet.manager.updater import UNDER_WAY, advance_in_steps, missed_update
from swarmlet.manager.view import PlaceKey, View, history_key, is_wanted, place_key
from swarmlet.model import (
    Desired,
    Global,
    GlobalJob,
    NodeId,
    NodeState,
    OfflinePolicy,
    Overlap,
    Replicated,
    ReplicatedJob,
    RestartCondition,
    RestartPolicy,
    Schedule,
    Service,
    Task,
    TaskState,
    UpdateOrder,
)
from swarmlet.quickclass import dataclass
from swarmlet.state import by_service

#: Seconds after which a task has held: failing after that is not a crash loop to slow down.
HELD_AFTER = 300.0
#: Times that a task is tried again at once when a node rejected it: another one may take it.
TRIES_ELSEWHERE = 2
#: How long a replacement waits for the old task of its slot to stop, beyond its grace.
OLD_TASK_TIMEOUT = 60.0


def reconcile(view: View, attempt: Attempt = straight) -> Decisions:
    """Return what is missing between the services asked for and their tasks."""
    return at_once(reconcile_in_steps(view, attempt))


def reconcile_in_steps(view: View, attempt: Attempt) -> Steps[Decisions]:
    """The same, with a pause in which others may have their turn after every few milliseconds."""
    decisions = Decisions()
    groups = by_service(view.state.tasks.values())
    looked_at, room, resting = 0, Room(view), Resting(view.state)
    index = NodeIndex(view.state.nodes.values())
    for service in view.state.services.values():
        tasks = groups.pop(service.id, [])
        before = len(decisions)
        if not attempt(service, partial(resting.is_settled, service, tasks)):
            steps = _service(view, service, tasks, room, index, resting)
            decisions.add((yield from attempt_steps(attempt, service, steps)))
        looked_at += 1 + len(tasks) + len(decisions) - before
        if looked_at >= TASKS_A_STEP:
            looked_at = 0
            yield
    for orphans in groups.values():  # the service was removed
        decisions.extend(_retire(orphans, Desired.REMOVE))
    return decisions


def _service(
    view: View, service: Service, tasks: list[Task], room: Room, index: NodeIndex, resting: Resting
) -> Steps[Decisions]:
    decisions = Decisions()
    constraints = service.spec.task.placement.constraints
    rests = yield from resting.places(service, tasks)
    match service.spec.mode:
        case Replicated(replicas):
            decisions.add((yield from _replicated(view, service, tasks, replicas, rests)))
        case Global():
            decisions.add(_global(view, service, tasks, index.sift(constraints)[0], rests))
        case ReplicatedJob(completions=completions, concurrent=concurrent):
            slots = [(slot, NodeId("")) for slot in range(1, completions + 1)]
            most = concurrent or completions
            decisions.add((yield from _job(view, service, tasks, slots, most, rests)))
        case GlobalJob():
            used = view.state.nodes.keys() & {task.only_node for task in tasks}
            nodes = [(0, node) for node in sorted(used.union(index.sift(constraints)[0]))]
            most = len(view.state.nodes)
            decisions.add((yield from _job(view, service, tasks, nodes, most, rests)))
    if service.spec.schedule is not None:
        decisions.add(_due(view, service, service.spec.schedule, tasks))
    if len(tasks) >= TASKS_A_STEP:
        yield
    decisions.add((yield from _promote(view, service, tasks)))
    coming = sum(isinstance(decision, NewTask) for decision in decisions)
    decisions.add((yield from advance_in_steps(view, service, tasks, room, coming=coming)))
    spare_hosts(view, service, tasks, decisions)
    return decisions


def _due(view: View, service: Service, schedule: Schedule, tasks: list[Task]) -> Decisions:
    """Begin the run that is due. Those that were missed, while no manager led say, are one."""
    from swarmlet.model.schedules import last_due, next_due  # few clusters have such jobs

    decisions = Decisions()
    if schedule.suspended:
        return decisions
    due = next_due(schedule, service.due_at)
    if due > view.now:
        decisions.wake(due)
        return decisions
    latest = max(due, last_due(schedule, view.now))
    is_late = schedule.deadline and view.now - latest > schedule.deadline
    is_busy = schedule.overlap is Overlap.FORBID and any(task.outcome is None for task in tasks)
    if is_late or is_busy:
        decisions.wake(next_due(schedule, latest))
    else:
        decisions.append(Run(service, latest))
    return decisions


def _retire(tasks: Iterable[Task], desired: Desired) -> list[SetDesired]:
    return [SetDesired(task, desired) for task in tasks if task.desired < desired]


def _replicated(
    view: View, service: Service, tasks: list[Task], replicas: int, rests: Set[PlaceKey]
) -> Steps[Decisions]:
    decisions, removed = Decisions(), Desired.REMOVE
    used = {task.slot for task in tasks if task.desired < removed}
    slots: dict[int, list[Task]] = {
        slot: [] for slot in (used if len(used) > replicas else used - rests)
    }
    for task in tasks if slots else ():
        if task.slot in slots and task.desired < removed:
            slots[task.slot].append(task)
    for slot, pause in paced((yield from _surplus(view, slots, replicas))):
        yield from pause
        decisions.extend(_retire(slots.pop(slot), removed))
    free = (slot for slot in range(1, replicas + 1) if slot not in used)
    slots |= {slot: [] for slot in islice(free, max(0, replicas - len(used)))}
    for slot, pause in paced(sorted(slot for slot in slots if slot not in rests)):
        yield from pause
        decisions.add(_fill(view, service, slots[slot], NewTask(service=service, slot=slot)))
    return decisions


def _surplus(view: View, slots: dict[int, list[Task]], replicas: int) -> Steps[list[int]]:
    """The slots to give up: those without a node, those that do not serve, then the others.

    Of each kind the highest on the fullest nodes go first.
    """
    count = len(slots) - replicas
    if count <= 0:
        return []
    unplaced: dict[NodeId, list[int]] = {}
    idle: dict[NodeId, list[int]] = {}
    serving: dict[NodeId, list[int]] = {}
    load: dict[NodeId, int] = {}
    for slot, pause in paced(sorted(slots)):
        yield from pause
        wanted = ((view.is_ready(task), task.node) for task in slots[slot] if is_wanted(task))
        serves, node = max(wanted, default=(False, NodeId("")))
        group = serving if serves else idle if node else unplaced
        group.setdefault(node, []).append(slot)
        load[node] = load.get(node, 0) + 1
    victims: list[int] = []
    for group in (unplaced, idle, serving):
        heap = [(-load[node], -mine[-1], node) for node, mine in group.items()]
        heapify(heap)
        while heap and len(victims) < count:
            if len(victims) % TASKS_A_STEP == TASKS_A_STEP - 1:
                yield
            node = heap[0][-1]
            victims.append(group[node].pop())
            load[node] -= 1
            if group[node]:
                heapreplace(heap, (-load[node], -group[node][-1], node))
            else:
                heappop(heap)
    return victims


def _global(
    view: View, service: Service, tasks: list[Task], met: Set[NodeId], rests: Set[PlaceKey]
) -> Decisions:
    """*met*: the nodes that meet its constraints."""
    decisions = Decisions()
    template = service.spec.task
    on_node: dict[NodeId, list[Task]] = {node: [] for node in sorted(met - rests)}
    for task in tasks:
        if task.only_node not in rests and task.desired < Desired.REMOVE:
            on_node.setdefault(task.only_node, []).append(task)
    nodes = view.state.nodes
    for id_, mine in on_node.items():
        if (node := nodes.get(id_)) is None:
            decisions.extend(_retire(mine, Desired.REMOVE))
        elif not may_keep(template, node):
            decisions.extend(_retire(filter(is_wanted, mine), Desired.SHUTDOWN))
        elif any(map(is_wanted, mine)) or may_start(template, node):
            decisions.add(_fill(view, service, mine, NewTask(service=service, only_node=node.id)))
    return decisions


def _job(
    view: View,
    service: Service,
    tasks: list[Task],
    places: list[tuple[int, NodeId]],
    most: int,
    rests: Set[PlaceKey],
) -> Steps[Decisions]:
    """See that a task ends well in each of *places*, in *most* of them at a time."""
    decisions = Decisions()
    schedule = service.spec.schedule
    if schedule is not None and service.run_version != service.spec_version:
        return decisions  # it was changed since the last run, which goes on as it is
    if schedule is not None and schedule.overlap is Overlap.ALLOW:
        tasks = [t for t in tasks if t.spec_version == service.spec_version or t.outcome]
    by_place: dict[tuple[int, NodeId], list[Task]] = {place: [] for place in places}
    earlier: set[tuple[int, NodeId]] = set()  # places where a task of an earlier run goes on
    busy: set[tuple[int, NodeId]] = set()
    done: set[tuple[int, NodeId]] = set()
    for task, pause in paced(tasks):
        yield from pause
        if task.desired >= Desired.REMOVE:
            continue
        if (place := task.place) not in by_place:
            decisions.extend(_retire([task], Desired.REMOVE))
        elif task.spec_version == service.spec_version:
            by_place[place].append(task)
            if is_wanted(task):
                busy.add(place)
            elif task.completed:
                done.add(place)
        elif task.outcome is None:
            decisions.extend(_retire([task], Desired.SHUTDOWN))
            earlier.add(place)
    free = most - len(busy)
    for (place, mine), pause in paced(by_place.items()):
        yield from pause
        slot, node = place
        if place not in busy:
            if free <= 0 or place in done:
                continue
        elif place not in done and place_key(mine[0]) in rests:
            continue
        wanted = list(filter(is_wanted, mine))
        if place in done or not _may_run(view, service, node, wanted):
            decisions.extend(_retire(wanted, Desired.SHUTDOWN))
        else:
            desired = Desired.READY if place in earlier else Desired.RUNNING
            new = NewTask(service=service, slot=slot, only_node=node, desired=desired)
            step = _fill(view, service, mine, new)
            free -= not wanted and bool(step)
            decisions.add(step)
    return decisions


def _may_run(view: View, service: Service, node: NodeId, wanted: list[Task]) -> bool:
    """Whether the job may run in a slot (no *node*: always), or on *node*."""
    if not node:
        return True
    template, row = service.spec.task, view.state.nodes[node]
    return may_keep(template, row) and (bool(wanted) or may_start(template, row))


@dataclass(frozen=True, slots=True)
class _Lost:
    """Why a task cannot go on where it is."""

    told: bool  # its node is there to be told to stop it


def _lost(view: View, service: Service, task: Task) -> _Lost | None:
    if not task.node:
        return None
    node = view.state.nodes.get(task.node)
    if node is None:
        return _Lost(told=False)
    template = service.spec.task
    if task.spec_version != service.spec_version:
        template = view.state.template_of(task) or template
    if not may_keep(template, node):
        return _Lost(told=True)
    if isinstance(service.spec.mode, Global) and missed_update(service, task, node):
        return _Lost(told=True)
    if node.state is NodeState.DOWN and isinstance(service.spec.mode, Replicated | ReplicatedJob):
        overdue = view.now - node.state_since >= service.spec.replace_after
        if service.spec.offline is OfflinePolicy.KEEP and overdue:
            return _Lost(told=False)
    return None


def _fill(view: View, service: Service, tasks: list[Task], new: NewTask) -> Decisions:
    """See that one place (a slot, or a node of a global service) has its one task."""
    decisions = Decisions()
    good: list[Task] = []
    left: list[Task] = []
    is_told = False
    for task in filter(is_wanted, tasks):
        if lost := _lost(view, service, task):
            left.append(task)
            is_told |= lost.told
        else:
            good.append(task)
    if len(good) > 1:
        good.sort(key=partial(_preference, view))
        updating = service.update is not None and service.update.phase in UNDER_WAY
        versions = {task.spec_version for task in good}
        if len(versions) == 1 or not updating:  # else the update decides
            decisions.extend(_retire(good[1:], Desired.SHUTDOWN))
    if good:
        if view.is_seen_ready(good[0]):
            decisions.extend(_retire(left, Desired.SHUTDOWN))
        if service.spec.replace_after:
            decisions.add(_wait_for_replacing(view, service, good))
        return decisions
    if left and (failed := _failed_successors(view, service, tasks, left)):
        decisions.add(_start_again(view, service, failed, new, must_move=True))
        if not decisions and decisions.wake_at is None:  # there will be no other
            going = (task for task in left if service.spec.is_job or _must_go(view, task))
            decisions.extend(_retire(going, Desired.SHUTDOWN))
        return decisions
    if left:
        if is_told:
            start_first = order_of(service, service.spec.update) is UpdateOrder.START_FIRST
            if not start_first:
                decisions.extend(_retire(left, Desired.SHUTDOWN))
            desired = Desired.RUNNING if start_first else Desired.READY
        else:
            desired = Desired.RUNNING
        decisions.append(
            new if new.desired is desired else dataclasses.replace(new, desired=desired)
        )
        return decisions
    decisions.add(_start_again(view, service, tasks, new))
    return decisions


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


def _preference(view: View, task: Task) -> tuple[bool, bool, float, str]:
    """The task to keep of several: one that serves, then the one that was there first."""
    serves = view.is_ready(task) and (not task.node or view.is_up(task.node))
    return (not serves, not task.node, task.created_at, task.id)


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
    """A place without a task that is meant to run: the first one, or one after an end.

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

    *siblings* are all of its place.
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


def _promote(view: View, service: Service, tasks: list[Task]) -> Steps[Decisions]:
    """Let tasks that were only to get READY run, once their delay and predecessor are over."""
    decisions = Decisions()
    running = Desired.RUNNING
    others = [t for t in tasks if t.outcome is None and t.desired is not running]
    if all(task.desired > running for task in others):
        return decisions
    awaited: dict[tuple[int, NodeId], float] = {}  # until when, for the old tasks of a place
    for old, pause in paced(others):
        yield from pause
        if old.desired > Desired.RUNNING and view.is_up(old.node):
            template = view.state.template_of(old) or service.spec.task
            patience = OLD_TASK_TIMEOUT + template.drain + template.stop_grace
            awaited[old.place] = max(awaited.get(old.place, view.now), old.updated_at + patience)
    for task, pause in paced(others):
        yield from pause
        if task.desired is not Desired.READY:
            continue
        if task.not_before > view.now:
            decisions.wake(task.not_before)
            continue
        until = awaited.get(task.place, view.now)
        if until <= view.now:
            decisions.append(SetDesired(task, Desired.RUNNING))
        else:
            decisions.wake(until)
    return decisions
