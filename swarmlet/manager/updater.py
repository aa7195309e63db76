"""The updater moves a service from an older spec version to the current one, a few slots at a time.

Pure. Each look classifies every slot once (SlotState) and then counts: too many failed slots stop
the update, slots in progress use up its parallelism, old slots fill what is left of that, and the
update is complete when every slot is done. For a global service, a node takes the place of a slot.

Everything it needs is in the view, so a new leader goes on where the old one stopped. The nodes
time their own tasks, so it need not watch those again (Observation.held and ready_at).
"""

from __future__ import annotations

import dataclasses
import enum
from collections.abc import Callable, Container, Iterable, Mapping, Set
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
    Failure,
    is_halted,
    lost_hosts,
)
from swarmlet.manager.scheduler import Room
from swarmlet.manager.stickynodes import is_pinned, last_at_home
from swarmlet.manager.taskindex import ServiceTasks
from swarmlet.manager.updateorder import config_of, order_of
from swarmlet.manager.view import SlotKey, View, is_wanted, slot_key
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


class SlotState(enum.Enum):
    """How far the update of one slot is. Slots whose node is away are left out."""

    OLD = enum.auto()  # it waits for its turn
    STARTING = enum.auto()  # its new task is not ready yet
    #: Its new task fits on no node, and one of the version before would not either. The update goes
    #: on, but only in slots whose next task is sure to have room.
    UNPLACEABLE = enum.auto()
    WATCHED = enum.auto()  # its new task is ready, but not yet for the monitor time
    DELAYED = enum.auto()  # it has passed that, and the update's delay runs
    GOOD = enum.auto()
    FAILED = enum.auto()  # a new task has failed, and no other one is ready


#: The slots that count against the update's parallelism.
IN_PROGRESS = SlotState.STARTING, SlotState.WATCHED, SlotState.DELAYED


@dataclass(slots=True)
class _Slot:
    """A slot with its wanted tasks of both versions. _classify() fills in the rest."""

    old: list[Task]
    new: list[Task]
    #: Why a new task failed here. That counts even if the next one runs well.
    failure: Failure | None = None
    state: SlotState = SlotState.OLD
    until: float = 0.0  # when WATCHED or DELAYED ends
    stops_old: bool = False  # its old tasks are to stop now

    @property
    def is_done(self) -> bool:
        has_passed = self.state in (SlotState.DELAYED, SlotState.GOOD)
        return has_passed or self.failure is not None


def advance_in_steps(
    view: View, service: Service, service_tasks: ServiceTasks, room: Room, *, coming: int = 0
) -> Steps[Decisions]:
    """Return the next steps of *service*'s update; none when there is none.

    *coming* tasks are being made in slots that have none: those do not serve either.
    """
    status = service.update
    if status is not None and status.phase in PAUSED and not is_halted(status):
        return (yield from _watch_paused(view, service, service_tasks, status))
    if status is None or status.phase not in UNDER_WAY:
        return _reopen(view, service, service_tasks)
    config = config_of(service)
    order = order_of(service, config)
    absent = away = yield from _slots_away(view, service, service_tasks)
    if isinstance(service.spec.mode, Global):
        # An update waits for no node that is away, perhaps for months, and takes no task from a
        # paused one, which would get no other. Those are replaced later (orchestrator.py).
        absent = {node for node in service_tasks.slots if not _takes_tasks(view, NodeId(str(node)))}
    passed, queues = yield from _passed_over(view, service, service_tasks, absent, config)
    tasks = service_tasks.tasks_outside(passed | absent)
    crashes = yield from _failures(view, service, tasks, config)
    losses = yield from lost_hosts(view, service, service_tasks, config.monitor, order)
    failures = crashes | losses
    by_key = yield from _slots(service, tasks, failures)
    total = len(passed) + len(by_key.keys() | failures.keys())
    too_many = len(failures) > config.max_failure_ratio * total
    if too_many and config.failure_action is not FailureAction.CONTINUE:
        first = min(failures, key=lambda key: (not failures[key].blames_hosts, key))
        return _on_failure(service, config, failures[first])
    slots = [by_key[key] for key in sorted(by_key)]
    is_untried = (away or coming) and not slots
    if is_untried or _awaits_report(view, service, service_tasks):
        return Decisions()
    if adoptions := (yield from _adopt(view, service, slots)):
        return adoptions

    unplaceable = yield from _unplaceable(view, service, service_tasks, slots, room)
    decisions = Decisions()
    by_state: dict[SlotState, list[_Slot]] = {state: [] for state in SlotState}
    for slot, pause in paced(slots):
        yield from pause
        _classify(view, slot, config, order, unplaceable)
        by_state[slot.state].append(slot)
        if slot.stops_old:
            decisions.extend(SetDesired(task, Desired.SHUTDOWN) for task in slot.old)
        if slot.until:
            decisions.wake(slot.until)
    waiting = by_state[SlotState.OLD]
    if not waiting and not decisions and _is_complete(slots):
        return _complete(view, service, status)

    parallelism = config.parallelism or total
    free = parallelism - coming - sum(len(by_state[state]) for state in IN_PROGRESS)
    if free <= 0:
        return decisions
    if unplaceable:
        has_room = _room_for(view, next(iter(unplaceable.values())), order, room)
        waiting = yield from _with_room(waiting, queues, parallelism, has_room)
    for slot, pause in paced((yield from _idle_first(view, waiting))[:free]):
        yield from pause
        decisions.add(_replace(view, service, slot, order))
    return decisions


def _classify(
    view: View,
    slot: _Slot,
    config: UpdateConfig,
    order: UpdateOrder,
    unplaceable: Container[tuple[int, NodeId]],
) -> None:
    """Set the state of *slot*, when that ends, and whether its old tasks are to stop."""
    stops_first = order is UpdateOrder.STOP_FIRST
    new_serves = any(map(view.is_seen_ready, slot.new))
    not_ready = SlotState.FAILED if slot.failure else SlotState.STARTING
    if not slot.new:
        # With start-first, the old task stays where a new one has failed.
        may_begin = slot.old and (stops_first or not slot.failure)
        slot.state = SlotState.OLD if may_begin else SlotState.FAILED
        return
    if not new_serves and any(map(view.is_ready, slot.old)):
        # With stop-first, an earlier update made the new task, and the old one awaits its turn.
        slot.state = SlotState.OLD if stops_first else not_ready
        return
    slot.stops_old = stops_first or new_serves
    good_at = _good_at(view, slot.new, config.monitor)
    if good_at is None:
        slot.state = SlotState.UNPLACEABLE if slot.new[0].place in unplaceable else not_ready
    elif view.now < good_at:
        slot.state, slot.until = SlotState.WATCHED, good_at
    elif view.now < good_at + config.delay:
        slot.state, slot.until = SlotState.DELAYED, good_at + config.delay
    else:
        slot.state = SlotState.GOOD


def _is_complete(slots: list[_Slot]) -> bool:
    """Empty unplaceable slots are not waited for, unless the version was tried nowhere else."""
    awaited = [slot for slot in slots if slot.old or slot.state is not SlotState.UNPLACEABLE]
    return all(slot.is_done for slot in awaited or slots)


def _complete(view: View, service: Service, status: UpdateStatus) -> Decisions:
    rolling_back = status.phase is UpdatePhase.ROLLBACK_STARTED
    phase = UpdatePhase.ROLLBACK_COMPLETED if rolling_back else UpdatePhase.COMPLETED
    message = "rollback completed" if rolling_back else "update completed"
    done = dataclasses.replace(status, phase=phase, completed_at=view.now, message=message)
    return Decisions([SetUpdate(service, done)])


def _adopt(view: View, service: Service, slots: list[_Slot]) -> Steps[Decisions]:
    """Make old tasks current that the update need not replace."""
    decisions = Decisions()
    for slot, pause in paced(slots):
        yield from pause
        if not slot.new and _may_stay(view, service, slot.old):
            decisions.append(Adopt(slot.old[0], service))
    return decisions


def _idle_first(view: View, slots: list[_Slot]) -> Steps[list[_Slot]]:
    """Put the slots first that serve no client, such as those that an earlier update has begun.

    Otherwise both updates together would take more out of service than either may.
    """
    idle: list[_Slot] = []
    serving: list[_Slot] = []
    for slot, pause in paced(slots):
        yield from pause
        (serving if any(map(view.is_ready, slot.old)) else idle).append(slot)
    return idle + serving


def _watch_paused(
    view: View, service: Service, tasks: ServiceTasks, status: UpdateStatus
) -> Steps[Decisions]:
    """Tasks that end are replaced by the new version, which may yet take hosts down."""
    config = service.spec.update if status.phase is UpdatePhase.PAUSED else service.spec.rollback
    lost = yield from lost_hosts(view, service, tasks, config.monitor, order_of(service, config))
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


def _unplaceable(
    view: View,
    service: Service,
    service_tasks: ServiceTasks,
    slots: list[_Slot],
    room: Room,
) -> Steps[dict[tuple[int, NodeId], Task]]:
    """The new tasks that fit nowhere, and would not in the version that ran before, by place."""
    waiting = [
        slot.new[0]
        for slot in slots
        if len(slot.new) == 1 and not slot.new[0].node and slot.new[0].id in view.explanations
    ]
    if not waiting:
        return {}
    yield from room.count_all()
    version = service.spec_version
    older = [task for task in service_tasks if task.node and task.spec_version != version]
    before = max(older, key=attrgetter("created_at", "id"), default=waiting[0])
    held = {
        task.place
        for task in service_tasks.tasks_in(map(slot_key, waiting))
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
    dirty: list[_Slot],
    queues: list[Iterable[Task]],
    most: int,
    has_room: Callable[[Task], bool],
) -> Steps[list[_Slot]]:
    """The *dirty* places that have room, and the first *most* such of each of the *queues*."""
    found = []
    for slot, pause in paced(dirty):
        yield from pause
        if all(map(has_room, slot.old)):
            found.append(slot)
    for queue in queues:
        enough = len(found) + most
        for old, pause in paced(queue):
            yield from pause
            if has_room(old):
                found.append(_Slot([old], []))
                if len(found) == enough:
                    break
    return sorted(found, key=lambda slot: slot.old[0].place)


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
    absent: Set[SlotKey],
    config: UpdateConfig,
) -> Steps[tuple[set[SlotKey], list[Iterable[Task]]]]:
    """The slots, or else the nodes, that are plainly done or far from their turn.

    The next step is the same without them, and costs much less. The first of each kind are not
    among them: those stand for the others. In case they have no room, the old tasks that are
    passed over are returned too, in their order: those that serve, and those that do not.
    """
    version, now, since = service.spec_version, view.now, service.spec_version_at
    ended = service_tasks.over.get(version, {}).values()
    may_have_failed = {slot_key(task) for task in ended if task.created_at >= since}
    unclear = absent | may_have_failed
    is_unsteady = cache(lambda node: not _is_steady(view, node))
    uneasy = {slot_key(task) for task in service_tasks.uneasy.values() if is_wanted(task)}
    uneasy = uneasy.union(
        *(service_tasks.sole_where(each, is_unsteady) for each in service_tasks.sole)
    )
    yield
    new, ready_since = service_tasks.sole.get(version, {}), view.ready_since
    done = [
        slot
        for slot in new.keys() - unclear - uneasy
        if ready_since.get(new[slot].id, now) + config.monitor + config.delay < now
    ]
    passed, queues = set(sorted(done)[1:]), list[Iterable[Task]]()
    older = [tasks for each, tasks in service_tasks.sole.items() if each != version]
    if not config.parallelism or any(
        _only_moves(view, service, next(iter(tasks.values()))) for tasks in older
    ):
        return passed, queues
    old: dict[SlotKey, Task] = reduce(or_, older, {})
    idle = set()
    for slot, pause in paced(uneasy & old.keys()):
        yield from pause
        if not view.is_ready(old[slot]):
            idle.add(slot)
    for kind in (old.keys() - idle, idle):
        later = sorted(kind - unclear)[config.parallelism :]
        passed.update(later)
        queues.append(map(old.__getitem__, later))
    return passed, queues


def _is_steady(view: View, node: NodeId) -> bool:
    return view.is_up(node) and view.connections.get(node) is not Connection.DISCONNECTED


def _slots(
    service: Service, tasks: list[Task], failures: Mapping[tuple[int, NodeId], Failure]
) -> Steps[dict[tuple[int, NodeId], _Slot]]:
    """Group *tasks* by slot. A slot without a wanted task is left out unless it has failed."""
    by_key: dict[tuple[int, NodeId], _Slot] = {}
    for task, pause in paced(tasks):
        yield from pause
        if is_wanted(task) or task.place in failures:
            slot = by_key.setdefault(task.place, _Slot([], [], failures.get(task.place)))
            if is_wanted(task):
                (slot.new if is_current(service, task) else slot.old).append(task)
    return by_key


def _slots_away(view: View, service: Service, service_tasks: ServiceTasks) -> Steps[set[SlotKey]]:
    """The slots that wait for their node. They are updated when it is back (_reopen)."""
    if not _waits_for_nodes(service):
        return set()
    pinned, bound, replace_after = is_pinned(service), is_bound(service), service.spec.replace_after
    present = (
        service_tasks.sole_where(version, partial(_takes_tasks, view))
        for version in service_tasks.sole
    )
    away = set()
    for slot, pause in paced(service_tasks.slots.keys() - set[SlotKey]().union(*present)):
        yield from pause
        if bound:
            if _waits_for_data(view, service, service_tasks.slots[slot].values()):
                away.add(slot)
            continue
        last = last_at_home(service_tasks.slots[slot].values())
        node = view.state.nodes.get(last.node) if last else None
        if last is None or node is None or _takes_tasks(view, node.id):
            continue
        is_old = is_wanted(last) and not is_current(service, last)
        has_time = not view.is_up(node.id) and view.now < node.state_since + replace_after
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


def _failures(
    view: View, service: Service, tasks: list[Task], config: UpdateConfig
) -> Steps[dict[tuple[int, NodeId], Failure]]:
    """The slots where a task of this update failed, with the last reason.

    What failed before a paused update went on is forgotten. So is, as in Docker, what fails after
    it was watched for *monitor* seconds, and what a rollback found here and kept. A task that is
    never restarted, such as a migration, has not failed if it ends with exit code 0.
    """
    assert service.update
    failed: dict[tuple[int, NodeId], Failure] = {}
    mine = [t for t in tasks if is_current(service, t) and t.created_at >= service.spec_version_at]
    runs_once = service.spec.task.restart.condition is RestartCondition.NONE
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


def _replace(view: View, service: Service, place: _Slot, order: UpdateOrder) -> Decisions:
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
