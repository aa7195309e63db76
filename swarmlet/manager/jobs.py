"""The runs of jobs: which tasks a run still needs, and when the next run is due. Pure."""

from __future__ import annotations

from collections.abc import Set

from swarmlet.manager.decisions import (
    Decisions,
    NewTask,
    Run,
    Steps,
    paced,
)
from swarmlet.manager.placement import may_keep, may_start
from swarmlet.manager.places import fill, retire
from swarmlet.manager.view import PlaceKey, View, is_wanted, place_key
from swarmlet.model import (
    Desired,
    NodeId,
    Overlap,
    Schedule,
    Service,
    Task,
)


def begin_due_run(view: View, service: Service, schedule: Schedule, tasks: list[Task]) -> Decisions:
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


def run_job(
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
            decisions.extend(retire([task], Desired.REMOVE))
        elif task.spec_version == service.spec_version:
            by_place[place].append(task)
            if is_wanted(task):
                busy.add(place)
            elif task.completed:
                done.add(place)
        elif task.outcome is None:
            decisions.extend(retire([task], Desired.SHUTDOWN))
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
            decisions.extend(retire(wanted, Desired.SHUTDOWN))
        else:
            desired = Desired.READY if place in earlier else Desired.RUNNING
            new = NewTask(service=service, slot=slot, only_node=node, desired=desired)
            step = fill(view, service, mine, new)
            free -= not wanted and bool(step)
            decisions.add(step)
    return decisions


def _may_run(view: View, service: Service, node: NodeId, wanted: list[Task]) -> bool:
    """Whether the job may run in a slot (no *node*: always), or on *node*."""
    if not node:
        return True
    template, row = service.spec.task, view.state.nodes[node]
    return may_keep(template, row) and (bool(wanted) or may_start(template, row))
