"""Updater: from an older spec version to the current one, a few places at a time.

Pure. Everything it needs is in the view, so a new leader goes on where the old one stopped: a
place is dirty while its task is of another version; a new task is good once it has been ready
for *monitor* seconds; its worker then waits *delay* before it takes the next place.

A new task that finds no node holds its worker, unless the version before would find none either.
The update then goes on, but only in places where the next task is sure of its room.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterable, Set
from functools import cache, partial, reduce
from operator import attrgetter, or_

from swarmlet.manager.constraints import is_paused, may_keep, takes_new_tasks
from swarmlet.manager.decisions import (
    Adopt,
    Decisions,
    NewTask,
    RollBack,
    SetDesired,
    SetUpdate,
    Steps,
    paced,
)
from swarmlet.manager.losthosts import (
    NOTICED_WITHIN,
    PAUSED,
    SEVERAL_TIMES,
    Failure,
    is_halted,
    taken_down,
)
from swarmlet.manager.scheduler import Room
from swarmlet.manager.stickynodes import is_pinned, last_at_home
from swarmlet.manager.taskindex import ServiceTasks
from swarmlet.manager.updateorder import config_of, order_of
from swarmlet.manager.view import PlaceKey, View, is_wanted, place_key
from swarmlet.model import (
    Connection,
    Desired,
    End,
    FailureAction,
    Global,
    Node,
    NodeId,
    NodeState,
    Observation,
    Replicated,
    RestartCondition,
    Service,
    Task,
    TaskState,
    UpdateConfig,
    UpdateOrder,
    UpdatePhase,
    UpdateStatus,
    binding_id,
)
from swarmlet.model.localvolumes import is_bound
from swarmlet.util.records import dataclass

UNDER_WAY = {UpdatePhase.UPDATING, UpdatePhase.ROLLBACK_STARTED}
SETTLED = {UpdatePhase.COMPLETED, UpdatePhase.ROLLBACK_COMPLETED}
#: A host that goes down under a new task is taken for a power cut. So many in one place are not.
LOSSES_THAT_FAIL = 2


@dataclass(frozen=True, slots=True)
class _PlaceUnderUpdate:
    """A slot, or a node of a global service, with its tasks of both versions."""

    old: list[Task]
    new: list[Task]
    failed: Failure | None = None  # why a new task in this place failed


def advance_in_steps(
    view: View, service: Service, service_tasks: ServiceTasks, room: Room, *, coming: int = 0
) -> Steps[Decisions]:
    """Return the next steps of *service*'s update; none when there is none.

    *coming* tasks are being made in places that have none: those do not serve either.
    """
    status = service.update
    if status is not None and status.phase in PAUSED and not is_halted(status):
        return (yield from _watch_paused(view, service, service_tasks, status))
    if status is None or status.phase not in UNDER_WAY:
        return _reopen(view, service, service_tasks)
    rolling_back = status.phase is UpdatePhase.ROLLBACK_STARTED
    config = config_of(service)
    order = order_of(service, config)
    absent = away = yield from _slots_away(view, service, service_tasks)
    if isinstance(service.spec.mode, Global):
        # An update waits for no node that is away, perhaps for months, and takes no task from a
        # paused one, which would get no other. Those are replaced later (orchestrator.py).
        absent = {
            node for node in service_tasks.places if not _takes_tasks(view, NodeId(str(node)))
        }
    passed, queues = yield from _passed_over(view, service, service_tasks, absent, config)
    by_place = yield from _places(
        view, service, service_tasks.tasks_outside(passed | absent), config
    )
    places = [by_place[key] for key in sorted(by_place)]
    failures = yield from taken_down(view, service, service_tasks, config.monitor, order)
    count = len(places) + len(passed) + sum(key not in by_place for key in failures)
    failures |= {key: place.failed for key, place in by_place.items() if place.failed}
    too_many = len(failures) > config.max_failure_ratio * count
    if too_many and config.failure_action is not FailureAction.CONTINUE:
        first = min(failures, key=lambda key: (not failures[key].blames_hosts, key))
        return _on_failure(service, config, failures[first])
    if _awaits_report(view, service, service_tasks):
        return Decisions()
    if (away or coming) and not places:
        return Decisions()  # the new version has not been tried anywhere
    decisions = Decisions()
    for place, pause in paced(places):
        yield from pause
        if not place.new and _may_stay(view, service, place.old):
            decisions.append(Adopt(place.old[0], service))
    if decisions:
        return decisions
    crowded_out = yield from _crowded_out(view, service, service_tasks, places, room)
    busy = coming
    dirty: list[_PlaceUnderUpdate] = []
    for place, pause in paced(places):
        yield from pause
        if not place.new:
            # Start-first has had its try where a new task failed: the old one stays.
            if place.old and not (place.failed and order is UpdateOrder.START_FIRST):
                dirty.append(place)
            continue
        until = _good_at(view, place.new, config.monitor)
        serves = any(view.is_seen_ready(task) for task in place.new)
        if place.old and not serves and any(view.is_ready(task) for task in place.old):
            # Begun by the update that this one takes the place of.
            if order is UpdateOrder.STOP_FIRST:
                dirty.append(place)
            else:
                busy += not place.failed
            continue
        if place.old and (order is UpdateOrder.STOP_FIRST or serves):
            decisions.extend(SetDesired(task, Desired.SHUTDOWN) for task in place.old)
        if until is None:
            # Its worker does not wait for what failed, or had no room before.
            busy += not place.failed and place.new[0].place not in crowded_out
        elif view.now < until + config.delay:
            # The worker that updated this place still watches it, or takes its pause.
            busy += 1
            decisions.wake(until if view.now < until else until + config.delay)
    awaited = [p for p in places if p.old or not p.new or p.new[0].place not in crowded_out]
    # Where no task of the new version has been tried, the update is not over.
    if not dirty and not decisions and all(_is_good(view, p, config) for p in awaited or places):
        phase = UpdatePhase.ROLLBACK_COMPLETED if rolling_back else UpdatePhase.COMPLETED
        message = "rollback completed" if rolling_back else "update completed"
        done = dataclasses.replace(status, phase=phase, completed_at=view.now, message=message)
        return Decisions([SetUpdate(service, done)])
    parallelism = config.parallelism or len(places) + len(passed)
    if crowded_out and busy < parallelism:
        has_room = _room_for(view, next(iter(crowded_out.values())), order, room)
        dirty = yield from _with_room(dirty, queues, parallelism, has_room)
    # First places that serve no client, as the tasks of an update that this one takes the place of:
    # else both together would take more out of service than either may.
    idle: list[_PlaceUnderUpdate] = []
    serving: list[_PlaceUnderUpdate] = []
    for place, pause in paced(dirty):
        yield from pause
        (serving if any(map(view.is_ready, place.old)) else idle).append(place)
    for place, pause in paced((idle + serving)[: max(0, parallelism - busy)]):
        yield from pause
        decisions.add(_replace(view, service, place, order))
    return decisions


def _watch_paused(
    view: View, service: Service, tasks: ServiceTasks, status: UpdateStatus
) -> Steps[Decisions]:
    """Tasks that end are replaced by the new version, which may yet take hosts down."""
    config = service.spec.update if status.phase is UpdatePhase.PAUSED else service.spec.rollback
    lost = yield from taken_down(view, service, tasks, config.monitor, order_of(service, config))
    if not lost:
        return Decisions()
    message = f"{status.message}; then of {lost[min(lost)].reason}"
    return Decisions(
        [SetUpdate(service, dataclasses.replace(status, message=message, halted=True))]
    )


def missed_update(service: Service, task: Task, node: Node) -> bool:
    """Whether *node* was away or paused when the service was updated, and is no longer."""
    status = service.update
    settled = status is None or status.phase in SETTLED
    since = status.completed_at if status is not None else service.updated_at
    return (
        task.spec_version != service.spec_version
        and settled
        and node.state is NodeState.READY
        and takes_new_tasks(node)
        and max(node.state_since, node.updated_at) >= since
    )


def _reopen(view: View, service: Service, service_tasks: ServiceTasks) -> Decisions:
    """Go on with an update that ended without the slots of a node, which is back now."""
    if not _waits_for_nodes(service):
        return Decisions()
    tasks = service_tasks.tasks_outside(service_tasks.sole.get(service.spec_version, {}).keys())
    since = service.spec_version_at  # a rollback meets earlier tasks of its version
    # Not by one that was stopped since the update ended without its node.
    tries = (task for task in tasks if task.created_at >= since and task.desired <= Desired.RUNNING)
    tried = {task.slot for task in tries if is_current(service, task)}
    if not any(
        task.slot not in tried and missed_update(service, task, node)
        for task in tasks
        if is_wanted(task)
        if (node := view.state.nodes.get(task.node))
    ):
        return Decisions()
    went_back = service.update and service.update.phase is UpdatePhase.ROLLBACK_COMPLETED
    phase = UpdatePhase.ROLLBACK_STARTED if went_back else UpdatePhase.UPDATING
    status = UpdateStatus(phase=phase, started_at=view.now, message="a node is back")
    return Decisions([SetUpdate(service, status)])


def _waits_for_nodes(service: Service) -> bool:
    is_replicated = isinstance(service.spec.mode, Replicated)
    waits = is_pinned(service) or is_bound(service) or service.spec.replace_after > 0
    return is_replicated and waits


def _crowded_out(
    view: View,
    service: Service,
    service_tasks: ServiceTasks,
    places: list[_PlaceUnderUpdate],
    room: Room,
) -> Steps[dict[tuple[int, NodeId], Task]]:
    """The new tasks that fit nowhere, and would not in the version that ran before, by place."""
    waiting = [
        place.new[0]
        for place in places
        if len(place.new) == 1 and not place.new[0].node and place.new[0].id in view.explanations
    ]
    if not waiting:
        return {}
    yield from room.count_all()
    version = service.spec_version
    older = [task for task in service_tasks if task.node and task.spec_version != version]
    before = max(older, key=attrgetter("created_at", "id"), default=waiting[0])
    held = {
        task.place
        for task in service_tasks.tasks_in(map(place_key, waiting))
        if task.spec_version != version and task.outcome is None and view.is_up(task.node)
    }
    return {
        task.place: task
        for task in waiting
        if task.place not in held
        and not room.fits(before, task.only_node)
        and not room.fits(task, task.only_node)
    }


def _room_for(view: View, new: Task, order: UpdateOrder, room: Room) -> Callable[[Task], bool]:
    """Tells of an old task whether it does not run, or one like *new* will fit on its node."""
    known: dict[tuple[NodeId, int], bool] = {}

    def has_room(old: Task) -> bool:
        key = old.node, old.spec_version
        if key not in known:
            known[key] = not view.is_up(old.node) or (
                room.fits_instead(new, old)
                if order is UpdateOrder.STOP_FIRST
                else room.fits(new, old.node)
            )
        return known[key]

    return has_room


def _with_room(
    dirty: list[_PlaceUnderUpdate],
    queues: list[Iterable[Task]],
    most: int,
    has_room: Callable[[Task], bool],
) -> Steps[list[_PlaceUnderUpdate]]:
    """The *dirty* places that have room, and the first *most* such of each of the *queues*."""
    found = []
    for place, pause in paced(dirty):
        yield from pause
        if all(map(has_room, place.old)):
            found.append(place)
    for queue in queues:
        enough = len(found) + most
        for old, pause in paced(queue):
            yield from pause
            if has_room(old):
                found.append(_PlaceUnderUpdate([old], []))
                if len(found) == enough:
                    break
    return sorted(found, key=lambda place: place.old[0].place)


def is_current(service: Service, task: Task) -> bool:
    return task.spec_version == service.spec_version


def _may_stay(view: View, service: Service, old: list[Task]) -> bool:
    """Whether the update only says where tasks may run, and the one in *old* serves there.

    As in Docker it goes on running.
    """
    return (
        len(old) == 1
        and _only_moves(view, service, old[0])
        and view.is_ready(old[0])
        and may_keep(service.spec.task, view.state.nodes[old[0].node])
    )


def _only_moves(view: View, service: Service, task: Task) -> bool:
    """Of the version of *task*. A lower limit of tasks a node is met only by new ones."""
    template, new = view.state.template_of(task), service.spec.task
    if template is None or template.placement == new.placement:
        return False
    most = new.placement.max_replicas_per_node
    return (
        (not most or 0 < template.placement.max_replicas_per_node <= most)
        and dataclasses.replace(template, placement=new.placement) == new
        and view.state.asked_ports_of(task) == service.ports
    )


def _passed_over(
    view: View,
    service: Service,
    service_tasks: ServiceTasks,
    absent: Set[PlaceKey],
    config: UpdateConfig,
) -> Steps[tuple[set[PlaceKey], list[Iterable[Task]]]]:
    """The slots, or else the nodes, that are plainly done or far from their turn.

    The next step is the same without them, and costs much less. The first of each kind are not
    among them: those stand for the others. In case they have no room, the old tasks that are
    passed over are returned too, in their order: those that serve, and those that do not.
    """
    version, now, since = service.spec_version, view.now, service.spec_version_at
    ended = service_tasks.over.get(version, {}).values()
    may_have_failed = {place_key(task) for task in ended if task.created_at >= since}
    unclear = absent | may_have_failed
    is_unsteady = cache(lambda node: not _is_steady(view, node))
    uneasy = {place_key(task) for task in service_tasks.uneasy.values() if is_wanted(task)}
    uneasy = uneasy.union(
        *(service_tasks.sole_where(each, is_unsteady) for each in service_tasks.sole)
    )
    yield
    new, ready_since = service_tasks.sole.get(version, {}), view.ready_since
    done = [
        place
        for place in new.keys() - unclear - uneasy
        if ready_since.get(new[place].id, now) + config.monitor + config.delay < now
    ]
    passed, queues = set(sorted(done)[1:]), list[Iterable[Task]]()
    older = [tasks for each, tasks in service_tasks.sole.items() if each != version]
    if not config.parallelism or any(
        _only_moves(view, service, next(iter(tasks.values()))) for tasks in older
    ):
        return passed, queues
    old: dict[PlaceKey, Task] = reduce(or_, older, {})
    idle = set()
    for place, pause in paced(uneasy & old.keys()):
        yield from pause
        if not view.is_ready(old[place]):
            idle.add(place)
    for kind in (old.keys() - idle, idle):
        later = sorted(kind - unclear)[config.parallelism :]
        passed.update(later)
        queues.append(map(old.__getitem__, later))
    return passed, queues


def _is_steady(view: View, node: NodeId) -> bool:
    return view.is_up(node) and view.connections.get(node) is not Connection.DISCONNECTED


def _places(
    view: View, service: Service, tasks: list[Task], config: UpdateConfig
) -> Steps[dict[tuple[int, NodeId], _PlaceUnderUpdate]]:
    failed = yield from _failures(view, service, tasks, config)
    by_place = {key: _PlaceUnderUpdate([], [], reason) for key, reason in failed.items()}
    for task, pause in paced(tasks):
        yield from pause
        if task.outcome is not None or task.desired > Desired.RUNNING:
            continue
        place = by_place.setdefault(task.place, _PlaceUnderUpdate([], []))
        (place.new if is_current(service, task) else place.old).append(task)
    return by_place


def _slots_away(view: View, service: Service, service_tasks: ServiceTasks) -> Steps[set[PlaceKey]]:
    """The slots that wait for their node. They are updated when it is back (_reopen)."""
    if not _waits_for_nodes(service):
        return set()
    pinned, bound, patience = is_pinned(service), is_bound(service), service.spec.replace_after
    present = (
        service_tasks.sole_where(version, partial(_takes_tasks, view))
        for version in service_tasks.sole
    )
    away = set()
    for slot, pause in paced(service_tasks.places.keys() - set[PlaceKey]().union(*present)):
        yield from pause
        if bound:
            if _waits_for_data(view, service, service_tasks.places[slot].values()):
                away.add(slot)
            continue
        last = last_at_home(service_tasks.places[slot].values())
        node = view.state.nodes.get(last.node) if last else None
        if last is None or node is None or _takes_tasks(view, node.id):
            continue
        is_old = is_wanted(last) and not is_current(service, last)
        has_time = not view.is_up(node.id) and view.now < node.state_since + patience
        if (pinned or (is_old and has_time)) and may_keep(service.spec.task, node):
            away.add(slot)
    return away


def _waits_for_data(view: View, service: Service, tasks: Iterable[Task]) -> bool:
    """Whether the bound replica with these *tasks* is on a node that takes no tasks now.

    One whose node does not meet the new constraints is not meant: it holds up the update, so that a
    wrong constraint does not stop every replica.
    """
    for task in filter(is_wanted, tasks):
        binding = view.state.bindings.get(binding_id(service.spec.name, task.slot))
        id_ = task.node or (binding.node if binding is not None else NodeId(""))
        node = view.state.nodes.get(id_)
        is_active = node is not None and takes_new_tasks(node)
        if id_ and not (is_active and view.is_up(id_)):
            return True
    return False


def _takes_tasks(view: View, id_: NodeId) -> bool:
    return view.is_up(id_) and not is_paused(view.state.nodes[id_])


def _good_at(view: View, new: list[Task], monitor: float) -> float | None:
    """When one of *new* has been, or will have been, ready long enough; None if none is ready.

    One whose node has fallen silent is watched for longer: the host may have crashed under it.
    """
    times = [
        view.ready_since[task.id]
        + monitor
        + (NOTICED_WITHIN if view.connections.get(task.node) is Connection.DISCONNECTED else 0.0)
        for task in new
        if task.id in view.ready_since and view.is_ready(task)
    ]
    return min(times, default=None)


def _is_good(view: View, place: _PlaceUnderUpdate, config: UpdateConfig) -> bool:
    until = _good_at(view, place.new, config.monitor)
    return bool(place.failed) or (until is not None and view.now >= until)


def _failures(
    view: View, service: Service, tasks: list[Task], config: UpdateConfig
) -> Steps[dict[tuple[int, NodeId], Failure]]:
    """The places where a task of this update failed, with the last reason.

    What failed before a paused update went on is forgotten. So is, as in Docker, what fails after
    it was watched for *monitor* seconds, and what a rollback found here and kept. A task that is
    never restarted, such as a migration, has not failed if it ends with exit code 0.
    """
    assert service.update
    failed: dict[tuple[int, NodeId], Failure] = {}
    mine = [t for t in tasks if is_current(service, t) and t.created_at >= service.spec_version_at]
    runs_once = service.spec.task.restart.condition is RestartCondition.NONE
    losses: dict[tuple[int, NodeId], int] = {}
    newest: dict[tuple[int, NodeId], float] = {}
    for task, pause in paced(mine):
        yield from pause
        newest[task.place] = max(task.created_at, newest.get(task.place, 0.0))
    for task, pause in paced(mine):
        yield from pause
        if _held(view, task, is_last=task.created_at == newest[task.place]) > config.monitor:
            continue
        if runs_once and view.status_of(task).exit_code == 0:
            continue  # its node reports that before the task's outcome is stored
        at = _failed_at(view, task)
        if at is not None and at >= service.update.started_at:
            failed[task.place] = Failure(f"task {task.id}: {_why_ended(view.status_of(task))}")
        elif lost := _losses(view, task, service.update.started_at, config.monitor):
            count = losses[task.place] = losses.get(task.place, 0) + lost
            if count >= LOSSES_THAT_FAIL:
                why = f"a host went down {count} {SEVERAL_TIMES}"
                failed[task.place] = Failure(f"task {task.id}: {why}", blames_hosts=True)
    return failed


def _held(view: View, task: Task, *, is_last: bool) -> float:
    """For how long *task* was ready; *is_last*: it has no successor, which would decide instead.

    If only an earlier leader knew that, and went on, its whole life counts.
    """
    if task.outcome is not None and task.version < view.led_from:
        seen, state = view.observations.get(task.id), task.outcome.state
        is_told = seen is not None and seen.state is state and seen.held is not None
        if not is_last or not (is_told or state is TaskState.REJECTED):
            return task.updated_at - task.created_at
    return view.held.get(task.id, 0.0)


def _awaits_report(view: View, service: Service, service_tasks: ServiceTasks) -> bool:
    """Whether a node has yet to tell a new leader how soon a task of this version failed."""
    return any(
        _is_steady(view, task.node)
        for task in service_tasks.over.get(service.spec_version, {}).values()
        if task.outcome is not None and task.node not in view.reported
        if task.outcome.state in _FAILED
    )


def _losses(view: View, task: Task, since: float, monitor: float) -> int:
    """How often its host went down under *task*; 0 if not *since* then, or if it proved good."""
    seen, node = view.observations.get(task.id), view.state.nodes.get(task.node)
    is_down = node is not None and node.state is NodeState.DOWN
    if seen is None or node is None or not (is_down or seen.ends):
        return 0
    until = node.state_since if is_down else view.now
    if until - view.ready_since.get(task.id, until) > monitor:
        return 0
    if is_down and seen.state is TaskState.RUNNING and until >= since:
        return seen.losses + 1
    return seen.losses if view.lost_at.get(task.id, 0.0) >= since else 0


def _failed_at(view: View, task: Task) -> float | None:
    """When *task* failed; None while it has not, or was told to stop.

    Its node starts it again after a while. An update does not wait for that. Once it is ready
    again, the crash counts only if its node can tell how soon that came.
    """
    if task.outcome is not None:
        gave_up = task.desired >= Desired.REMOVE  # the place, not the task
        return task.updated_at if task.outcome.state in _FAILED and not gave_up else None
    heard_at = view.failed_at.get(task.id)
    if heard_at is None or task.desired > Desired.RUNNING:
        return None
    seen = view.status_of(task)
    if not seen.ready:
        return heard_at
    crash = _last_crash(seen)
    return None if crash is None or seen.held is None else min(crash.at, heard_at)


def _last_crash(seen: Observation) -> End | None:
    return next((end for end in reversed(seen.ends) if end.exit_code is not None), None)


def _why_ended(seen: Observation) -> str:
    end = (_last_crash(seen) if seen.ready else None) or seen
    # Its message may still be "started": an end with code 0 is not an error.
    return end.error or ("it ended with exit code 0" if end.exit_code == 0 else seen.message)


_FAILED = {TaskState.FAILED, TaskState.REJECTED, TaskState.COMPLETE}


def _on_failure(service: Service, config: UpdateConfig, failure: Failure) -> Decisions:
    status = service.update
    assert status
    rolling_back = status.phase is UpdatePhase.ROLLBACK_STARTED
    action = config.failure_action
    if action is FailureAction.ROLLBACK and service.previous_spec and not rolling_back:
        return Decisions([RollBack(service, failure.reason, failure.blames_hosts)])
    phase = UpdatePhase.ROLLBACK_PAUSED if rolling_back else UpdatePhase.PAUSED
    what = "rollback" if rolling_back else "update"
    message = f"{what} paused due to failure or early termination of {failure.reason}"
    paused = UpdateStatus(
        phase=phase, started_at=status.started_at, message=message, halted=failure.blames_hosts
    )
    return Decisions([SetUpdate(service, paused)])


def _replace(
    view: View, service: Service, place: _PlaceUnderUpdate, order: UpdateOrder
) -> Decisions:
    stops = [SetDesired(task, Desired.SHUTDOWN) for task in place.old]
    if place.new:
        return Decisions([*stops])
    slot, node = place.old[0].place
    new = NewTask(service=service, slot=slot, only_node=node)
    if order is UpdateOrder.START_FIRST:
        # One is enough to serve meanwhile. Else each update that gave way to the next before its
        # task was ready would leave one more running.
        placed = (task for task in place.old if task.node)
        stays = min(placed, key=view.preference, default=None)
        return Decisions([*(stop for stop in stops if stop.task is not stays), new])
    return Decisions([*stops, dataclasses.replace(new, desired=Desired.READY)])
