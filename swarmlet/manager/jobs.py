"""The runs of jobs: which tasks a run still needs, and when the next run is due. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence, Set
from itertools import filterfalse

from swarmlet.manager.constraints import may_keep, may_start
from swarmlet.manager.decisions import (
    Decisions,
    NewTask,
    Run,
    Steps,
    paced,
)
from swarmlet.manager.slots import fill, find_loss, retire
from swarmlet.manager.taskindex import ServiceTasks
from swarmlet.manager.view import SlotKey, View, is_wanted, slot_key
from swarmlet.model import (
    Desired,
    NodeId,
    NodeState,
    OfflinePolicy,
    Overlap,
    ReplicatedJob,
    Schedule,
    Service,
    Task,
    TaskState,
    revision_id,
)
from swarmlet.model.specs import BACKOFF_LIMIT
from swarmlet.util.numerals import is_number
lazy from swarmlet.model.schedules import last_due, next_due

#: Seconds without a node after which a task is taken to fit nowhere.
PLACED_WITHIN = 30.0
#: Seconds after a task's end in which an earlier run gets its next one, also from a new leader.
FOLLOWED_WITHIN = 60.0
#: Seconds for which `forbid` takes a task on a node that is down to be running. Without an end, one
#: dead box would stop the schedule for good.
DOWN_NODE_HOLDS_UP = 900.0


def begin_due_run(
    view: View, service: Service, schedule: Schedule, tasks: Iterable[Task], decided: Decisions
) -> Decisions:
    """Begin the run that is due. Those that were missed, while no manager led say, are one.

    *decided* has the tasks that this look adds to the present run.
    """
    decisions = Decisions()
    if schedule.suspended:
        return decisions
    due = next_due(schedule, service.due_at)
    if due > view.now:
        decisions.wake(due)
        return decisions
    latest = max(due, last_due(schedule, view.now))
    is_late = schedule.deadline and view.now - latest > schedule.deadline
    is_busy = schedule.overlap is Overlap.FORBID and (
        any(_holds_up(view, service, task, latest) for task in tasks)
        or any(isinstance(new, NewTask) and not new.attempt for new in decided)
    )
    if is_late or is_busy:
        decisions.wake(next_due(schedule, latest))
    else:
        decisions.append(Run(service, latest))
    return decisions


def _holds_up(view: View, service: Service, task: Task, due: float) -> bool:
    """Whether a run that is *due* waits for *task*. One node's trouble does not stop the others."""
    if task.outcome is not None:
        return False
    if _fits_nowhere(task, due):
        return task.spec_version == service.spec_version and not task.only_node
    node = view.state.nodes.get(task.node)
    if node is None or node.state is not NodeState.DOWN:
        return True
    if not is_wanted(task) or task.only_node or find_loss(view, service, task):
        return False
    is_recent = view.now - node.state_since < DOWN_NODE_HOLDS_UP
    return is_recent or service.spec.offline is OfflinePolicy.PIN or service.spec.replace_after > 0


def _fits_nowhere(task: Task, at: float) -> bool:
    return not task.node and task.created_at + PLACED_WITHIN < at


def run_job(
    view: View,
    service: Service,
    service_tasks: ServiceTasks,
    slots: Sequence[SlotKey],
    most: int,
    rests: Set[SlotKey],
) -> Steps[Decisions]:
    """See that a task ends well in each of *slots*, in *most* of them at a time."""
    decisions = Decisions()
    schedule, version = service.spec.schedule, service.spec_version
    if service.completed_earlier:
        return Decisions(retire(list(filter(is_wanted, service_tasks)), Desired.SHUTDOWN))
    done = service_tasks.done.get(version, set()).intersection(slots)
    going_on = (service_tasks.sole.get(version, {}).keys() & rests).intersection(slots) - done
    quiet = going_on | (done & service_tasks.vacant)
    tasks = service_tasks.tasks_outside(quiet)
    is_changed = service.run_version != version
    if schedule is not None and (is_changed or schedule.overlap is Overlap.ALLOW):
        decisions.add((yield from _earlier_runs(view, service, service_tasks, most)))
        if is_changed:
            return decisions  # this version waits for its time
        tasks = [t for t in tasks if t.spec_version == version or t.outcome]
    if _has_failed_too_often(service, service_tasks, tasks):
        run = (t for t in service_tasks if t.spec_version == version or schedule is None)
        decisions.extend(retire(list(filter(is_wanted, run)), Desired.SHUTDOWN))
        return decisions
    by_slot: dict[SlotKey, list[Task]] = {p: [] for p in filterfalse(quiet.__contains__, slots)}
    earlier: set[SlotKey] = set()  # places where a task of an earlier run goes on
    busy: set[SlotKey] = set()
    for task, pause in paced(tasks):
        yield from pause
        if task.desired >= Desired.REMOVE:
            continue
        if (place := slot_key(task)) not in by_slot:
            decisions.extend(retire([task], Desired.REMOVE))
        elif task.spec_version == version:
            by_slot[place].append(task)
            if is_wanted(task):
                busy.add(place)
        elif task.outcome is None:
            decisions.extend(retire([task], Desired.SHUTDOWN))
            earlier.add(place)
    free = most - len(busy) - len(going_on)
    for (place, mine), pause in paced(by_slot.items()):
        yield from pause
        if place not in busy and (free <= 0 or place in done):
            continue
        slot, node = (place, NodeId("")) if isinstance(place, int) else (0, place)
        wanted = list(filter(is_wanted, mine))
        if place in done or not _may_run(view, service, node, wanted):
            decisions.extend(retire(wanted, Desired.SHUTDOWN))
        else:
            desired = Desired.READY if place in earlier else Desired.RUNNING
            new = NewTask(service=service, slot=slot, only_node=node, desired=desired)
            step = fill(view, service, mine, new)
            free -= not wanted and bool(step)
            decisions.add(step)
    return decisions


def _has_failed_too_often(service: Service, tasks: ServiceTasks, active: Iterable[Task]) -> bool:
    """Whether the failures of this run, in all slots together, exceed the job's backoff limit.

    Only a failure can exceed it, so the slots are counted only if one is among the *active* tasks.
    """

    def has_failed(task: Task) -> bool:
        is_failure = task.outcome is not None and task.outcome.state is TaskState.FAILED
        return is_failure and task.spec_version == service.spec_version

    limit = service.spec.labels.get(BACKOFF_LIMIT, "")
    if not is_number(limit) or not any(map(has_failed, active)):
        return False
    failures: dict[SlotKey, int] = {}
    for task in tasks:
        if task.spec_version == service.spec_version:
            # The history may have lost the tasks before it, but its attempt counts them.
            count = task.attempt + has_failed(task)
            failures[slot_key(task)] = max(count, failures.get(slot_key(task), 0))
    return sum(failures.values()) > int(limit)


def _earlier_runs(view: View, service: Service, tasks: ServiceTasks, most: int) -> Steps[Decisions]:
    """Let runs go on in their own version after the next has begun, or the job was changed.

    What fails in them is not tried again: a version that was mended since would fail for ever.
    """
    decisions, mode, schedule = Decisions(), service.spec.mode, service.spec.schedule
    may_overlap = schedule is not None and schedule.overlap is Overlap.ALLOW
    runs: dict[int, dict[SlotKey, list[Task]]] = {}
    for task, pause in paced(tasks):
        yield from pause
        runs.setdefault(task.spec_version, {}).setdefault(slot_key(task), []).append(task)
    reached = 0  # also by later runs, whose tasks push those of earlier ones out of the history
    for version, places in sorted(runs.items(), reverse=True):
        reached = max(reached, *(mine[0].slot for mine in places.values()))
        revision = view.state.revisions.get(revision_id(service.id, version))
        if revision is None or version == service.spec_version:
            continue
        since, free, has_moved = max(revision.created_at, view.now - FOLLOWED_WITHIN), most, False
        for mine, pause in paced(places.values()):
            yield from pause
            ended = [t for t in mine if t.outcome and t.desired <= Desired.RUNNING]
            has_moved |= any(task.updated_at > since for task in ended)
            if wanted := list(filter(is_wanted, mine)):
                free -= 1
                decisions.add(_earlier_place(view, service, wanted, ended))
        goes_on = may_overlap or version == service.run_version
        if has_moved and goes_on and isinstance(mode, ReplicatedJob):
            slots = range(reached + 1, min(reached + free, mode.completions) + 1)
            decisions.extend(NewTask(service=service, slot=n, spec_version=version) for n in slots)
    return decisions


def _earlier_place(
    view: View, service: Service, wanted: list[Task], ended: list[Task]
) -> Decisions:
    """What becomes of the *wanted* tasks in one place of an earlier run."""
    last = max(wanted, key=lambda task: task.created_at)
    if (
        any(task.completed or task.created_at > last.created_at for task in ended)
        or (len(wanted) == 1 and _fits_nowhere(last, service.due_at))  # the new run does its work
        or (last.only_node and find_loss(view, service, last))
    ):
        return Decisions(retire(wanted, Desired.SHUTDOWN))
    new = NewTask(service=service, slot=last.slot, spec_version=last.spec_version)
    return fill(view, service, wanted, new)


def _may_run(view: View, service: Service, node: NodeId, wanted: list[Task]) -> bool:
    """Whether the job may run in a slot (no *node*: always), or on *node*."""
    if not node:
        return True
    template, row = service.spec.task, view.state.nodes[node]
    return may_keep(template, row) and (bool(wanted) or may_start(template, row))
