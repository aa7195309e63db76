"""The orchestrator compares the tasks that services want with the tasks that exist.

Pure. It looks at the whole view, by way of the task index, and not at what has changed. So a lost
event, a new leader and a restart are all the same case.

A replicated service owns slots; a slot holds at most one task that is meant to run, except while
an update starts the new one first or while a lost node's task has a replacement coming up. A
global service has one task a node, with the node in the place of the slot. Jobs have the same
places; each is filled until a task has ended well in it, and again when the service is updated.

A node that is DOWN is not told anything, and its tasks stay wanted until a replacement is ready:
a node that comes back before that keeps them, and the replacement goes.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Set
from dataclasses import replace
from functools import partial
from heapq import heapify, heappop, heapreplace
from itertools import filterfalse, islice
from typing import TypeAlias, cast

from swarmlet.cluster.state import ClusterState
from swarmlet.manager.constraints import NodeIndex, first_unmet, may_keep, may_start
from swarmlet.manager.decisions import (
    TASKS_A_STEP,
    TASKS_FOR_A_SERVICE,
    Attempt,
    Decisions,
    NewTask,
    SetDesired,
    Steps,
    at_once,
    attempt_steps,
    paced,
    straight,
)
from swarmlet.manager.jobs import begin_due_run, run_job
from swarmlet.manager.losthosts import spare_hosts
from swarmlet.manager.scheduler import Room
from swarmlet.manager.slots import fill, find_loss, retire
from swarmlet.manager.taskindex import ServiceTasks, TaskIndex, index_of
from swarmlet.manager.updateorder import config_of
from swarmlet.manager.updater import SETTLED, advance_in_steps
from swarmlet.manager.view import SlotKey, View, is_wanted
from swarmlet.model import (
    ORDINAL,
    Availability,
    Desired,
    Global,
    GlobalJob,
    NodeId,
    NodeState,
    Placement,
    Replicated,
    ReplicatedJob,
    Service,
    Task,
)
from swarmlet.model.specs import RECREATE

# The slots that plainly need nothing, found at little cost.
#
# That is so of almost all slots at almost every look, and the orchestrator passes them over. It
# would decide the same without this file.


#: Whether tasks are tied to their nodes, and where those have to be; None: that is not plain.
_Terms: TypeAlias = tuple[bool, tuple[Placement, ...]] | None


class SettledSlots:
    """Of one look. A node is judged once for all tasks that ask the same of it."""

    def __init__(self, state: ClusterState) -> None:
        self._state = state
        #: The nodes that were found to keep their tasks.
        self._keeping: defaultdict[_Terms, set[NodeId]] = defaultdict(set)

    def slots(self, service: Service, service_tasks: ServiceTasks) -> set[SlotKey]:
        """The slots, or else the nodes, that have one wanted task, which stays where it is."""
        rests = set[SlotKey]().union(*service_tasks.sole.values())
        for version, nodes in service_tasks.sole_on.items():
            terms = self._terms(service, next(iter(service_tasks.sole[version].values())))
            rests.difference_update(*(nodes[id_] for id_ in self._losing(nodes, terms)))
            if _is_tied(service):  # a task that waits for the scheduler has its node already
                rests -= self._losing(cast(set[NodeId], nodes.get(NodeId(""), ())), terms)
        return rests

    def is_settled(self, service: Service, service_tasks: ServiceTasks) -> bool:
        """Whether the whole service needs nothing: each change has all others looked at, too."""
        mode, update, version = service.spec.mode, service.update, service.spec_version
        if not isinstance(mode, Replicated) or service.spec.schedule or service_tasks.held:
            return False
        if update is not None and update.phase not in SETTLED:
            return False
        if (
            not mode.replicas
            == len(service_tasks.slots)
            == len(service_tasks.sole.get(version, ()))
        ):
            return False
        terms = False, (service.spec.task.placement,)
        return not self._losing(service_tasks.sole_on.get(version, ()), terms)

    def _losing(self, nodes: Iterable[NodeId], terms: _Terms) -> set[NodeId]:
        """Those of *nodes* that may not keep their tasks."""
        keeping = self._keeping[terms]
        if unknown := set(nodes) - keeping:
            keeping.update([id_ for id_ in unknown if self._keeps(id_, terms)])
        return unknown - keeping

    def _terms(self, service: Service, task: Task) -> _Terms:
        is_tied, present = _is_tied(service), service.spec.task
        if task.spec_version == service.spec_version:
            return is_tied, (present.placement,)
        own = self._state.template_of(task) or present
        if not is_tied:
            return False, (own.placement,)
        if service.update is None or service.update.phase in SETTLED:
            return None  # its node may have missed the update
        return True, (own.placement, present.placement)

    def _keeps(self, id_: NodeId, terms: _Terms) -> bool:
        if not id_:
            return True  # the task waits for the scheduler
        node = self._state.nodes.get(id_)
        if node is None or terms is None or node.spec.availability is Availability.DRAIN:
            return False
        is_tied, placements = terms
        for placement in placements:
            if first_unmet(placement, node):
                return False
        return is_tied or node.state is NodeState.READY  # no other takes a tied one's place


def _is_tied(service: Service) -> bool:
    return isinstance(service.spec.mode, Global | GlobalJob)


#: How long a replacement waits for the old task of its slot to stop, beyond its grace.
OLD_TASK_TIMEOUT = 60.0


def reconcile(view: View, attempt: Attempt = straight) -> Decisions:
    """Return what is missing between the services asked for and their tasks."""
    return at_once(reconcile_in_steps(view, attempt))


def reconcile_in_steps(
    view: View, attempt: Attempt, task_index: TaskIndex | None = None
) -> Steps[Decisions]:
    """The same, with a pause in which others may have their turn after every few milliseconds."""
    decisions, services = Decisions(), view.state.services
    task_index = yield from index_of(view, task_index)
    looked_at, room, settled = 0, Room(view, task_index), SettledSlots(view.state)
    index = NodeIndex(view.state.nodes.values())
    for service in services.values():
        service_tasks = task_index.tasks_of(service.id)
        before = len(decisions)
        if not attempt(service, partial(settled.is_settled, service, service_tasks)):
            steps = _service(view, service, service_tasks, room, index, settled)
            decisions.add((yield from attempt_steps(attempt, service, steps)))
            looked_at += TASKS_FOR_A_SERVICE
        looked_at += 1 + len(service_tasks.slots) + len(decisions) - before
        if looked_at >= TASKS_A_STEP:
            looked_at = 0
            yield
    for id_ in sorted(task_index.by_service.keys() - services.keys()):  # the service was removed
        decisions.extend(retire(task_index.by_service[id_], Desired.REMOVE))
    return decisions


def _service(
    view: View,
    service: Service,
    service_tasks: ServiceTasks,
    room: Room,
    index: NodeIndex,
    settled: SettledSlots,
) -> Steps[Decisions]:
    decisions = Decisions()
    constraints = service.spec.task.placement.constraints
    rests = settled.slots(service, service_tasks)
    match service.spec.mode:
        case Replicated(replicas):
            decisions.add((yield from _replicated(view, service, service_tasks, replicas, rests)))
        case Global():
            decisions.add(_global(view, service, service_tasks, index.sift(constraints)[0], rests))
        case ReplicatedJob(completions=completions, concurrent=concurrent):
            slots, most = range(1, completions + 1), concurrent or completions
            decisions.add((yield from run_job(view, service, service_tasks, slots, most, rests)))
        case GlobalJob():
            used = view.state.nodes.keys() & service_tasks.slots.keys()
            nodes, most = sorted(used.union(index.sift(constraints)[0])), len(view.state.nodes)
            decisions.add((yield from run_job(view, service, service_tasks, nodes, most, rests)))
    if service.spec.schedule is not None:
        decisions.add(begin_due_run(view, service, service.spec.schedule, service_tasks, decisions))
    if len(service_tasks.slots) >= TASKS_A_STEP:
        yield
    if (until := _recreated_at(view, service, service_tasks)) > view.now:
        decisions[:] = (
            replace(one, desired=Desired.READY) if isinstance(one, NewTask) else one
            for one in decisions
        )
        decisions.wake(until)
    elif service_tasks.held:
        # To let one run that was retired just now would undo that, and its successor is made.
        retired = {one.task.id for one in decisions if isinstance(one, SetDesired)}
        held = [
            task for task in service_tasks.tasks_in(service_tasks.held) if task.id not in retired
        ]
        decisions.add((yield from _promote(view, service, held)))
    coming = {(one.slot, one.only_node) for one in decisions if isinstance(one, NewTask)}
    steps = yield from advance_in_steps(view, service, service_tasks, room, coming=len(coming))
    # A slot may lose its task just when it is its turn: it gets one successor, not two.
    steps[:] = (
        s for s in steps if not (isinstance(s, NewTask) and (s.slot, s.only_node) in coming)
    )
    decisions.add(steps)
    spare_hosts(view, service, service_tasks, decisions)
    return decisions


def _replicated(
    view: View, service: Service, service_tasks: ServiceTasks, replicas: int, rests: Set[SlotKey]
) -> Steps[Decisions]:
    decisions, removed = Decisions(), Desired.REMOVE
    used = cast(set[int], service_tasks.slots.keys() - service_tasks.given_up)
    if ORDINAL in service.spec.task.container.hostname:  # others count on db-0 to db-N
        beyond = {slot for slot in used if slot > replicas}
        decisions.extend(retire(service_tasks.tasks_in(beyond), removed))
        used -= beyond
    slots: dict[int, list[Task]] = {}
    for slot, pause in paced(used if len(used) > replicas else used - rests):
        yield from pause
        slots[slot] = [
            task for task in service_tasks.slots[slot].values() if task.desired < removed
        ]
    for slot, pause in paced((yield from _surplus(view, slots, replicas))):
        yield from pause
        decisions.extend(retire(slots.pop(slot), removed))
    free = filterfalse(used.__contains__, range(1, replicas + 1))
    slots |= {slot: [] for slot in islice(free, max(0, replicas - len(used)))}
    for slot, pause in paced(sorted(slots.keys() - rests)):
        yield from pause
        decisions.add(fill(view, service, slots[slot], NewTask(service=service, slot=slot)))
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
    view: View,
    service: Service,
    service_tasks: ServiceTasks,
    met: Set[NodeId],
    rests: Set[SlotKey],
) -> Decisions:
    """*met*: the nodes that meet its constraints."""
    decisions = Decisions()
    template = service.spec.task
    on_node: dict[NodeId, list[Task]] = {node: [] for node in sorted(met - rests)}
    for task in service_tasks.tasks_outside(rests):
        if task.desired < Desired.REMOVE:
            on_node.setdefault(task.only_node, []).append(task)
    nodes = view.state.nodes
    for id_, mine in on_node.items():
        if (node := nodes.get(id_)) is None:
            decisions.extend(retire(mine, Desired.REMOVE))
        elif not may_keep(template, node):
            decisions.extend(retire(filter(is_wanted, mine), Desired.SHUTDOWN))
        elif any(map(is_wanted, mine)) or may_start(template, node):
            decisions.add(fill(view, service, mine, NewTask(service=service, only_node=node.id)))
    return decisions


def _time_limit(view: View, service: Service, old: Task) -> float:
    template = view.state.template_of(old) or service.spec.task
    return OLD_TASK_TIMEOUT + template.drain + template.stop_grace


def _recreated_at(view: View, service: Service, tasks: Iterable[Task]) -> float:
    """Until when, at most, no task starts because all of other versions are to end first."""
    if RECREATE not in service.spec.labels or config_of(service).parallelism:
        return 0.0
    ends = (
        max(old.updated_at, service.spec_version_at) + _time_limit(view, service, old)
        for old in tasks
        if old.outcome is None and old.spec_version != service.spec_version and view.is_up(old.node)
    )
    return max(ends, default=0.0)


def _promote(view: View, service: Service, tasks: list[Task]) -> Steps[Decisions]:
    """Let tasks that were only to get READY run, once their delay and predecessor are over."""
    decisions = Decisions()
    running = Desired.RUNNING
    others = [t for t in tasks if t.outcome is None and t.desired is not running]
    awaited: dict[tuple[int, NodeId], float] = {}  # until when, for the old tasks of a slot
    for old, pause in paced(others):
        yield from pause
        if old.desired > Desired.RUNNING and view.is_up(old.node):
            until = old.updated_at + _time_limit(view, service, old)
            awaited[old.place] = max(awaited.get(old.place, view.now), until)
    for task, pause in paced(others):
        yield from pause
        if task.desired is not Desired.READY or find_loss(view, service, task):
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
