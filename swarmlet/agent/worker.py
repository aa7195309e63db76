"""The worker carries out the tasks of this node, each in a loop of its own.

A shell around lifecycle.next_operation: decide, perform, look again. What fails on a task, also by
a fault of ours, is a status of that task, never the end of the daemon. Needs no manager: the stored
assignment is enough.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import field, replace
from functools import partial
from pathlib import Path
from typing import TypeAlias

import trio

from swarmlet.agent import taskconfig as containers
from swarmlet.agent import taskvolumes
from swarmlet.agent.exited import ExitedContainers, by_task, is_own_end, recall_failure
from swarmlet.agent.factory import ContainerFactory
from swarmlet.agent.images import Images, UnpackedImage
from swarmlet.agent.lifecycle import (
    DRAIN_SECONDS,
    LINGER_SECONDS,
    Create,
    Exit,
    Finish,
    Operation,
    Phase,
    Prepare,
    Progress,
    Restart,
    Start,
    Stop,
    keeps_files,
    next_operation,
    restarted,
)
from swarmlet.agent.readiness import (
    await_readiness,
    count_ports,
    follow_readiness,
    note_readiness,
    wait_delivered,
    wait_unused,
)
from swarmlet.agent.readyports import NOT_KNOWN
from swarmlet.agent.sidecars import Sidecars
from swarmlet.agent.task import LocalContainer, LocalTask, newer
from swarmlet.agent.templates import Place
from swarmlet.cluster.assignment import Assignment
from swarmlet.cluster.session import ItemKey, Kind, ServiceView, TaskAssignment
from swarmlet.engine.errors import LocalError, command_failure
from swarmlet.engine.executor import Executor
from swarmlet.engine.health.checker import HealthLog
from swarmlet.engine.overrides import Overrides
from swarmlet.engine.records import NO_CAUSE, WITH_HOST
from swarmlet.engine.run import Checks
from swarmlet.engine.spec import limits_of
from swarmlet.engine.taskids import attempt_of, container_id, sidecar_of
from swarmlet.fields.errors import SpecError
from swarmlet.images.errors import ImageError
from swarmlet.model import (
    HOST_NETWORK,
    Desired,
    Observation,
    TaskId,
    TaskState,
)
from swarmlet.network.controller import HostNetwork, NetworkFailed
from swarmlet.runtime.failures import NoSuchContainer, RuntimeFailure
from swarmlet.runtime.state import ContainerState, Status
from swarmlet.runtime.supervisor import HANGS_AFTER
from swarmlet.util.boundary import Boundary
from swarmlet.util.records import dataclass
from swarmlet.util.unusable import UnusableTemplate
from swarmlet.util.waiting import FairSemaphore, Notifier, leaf_of, wait_any

logger = logging.getLogger(__name__)

# Taking over the containers of tasks that outlived the daemon: how far had each task come?


@dataclass(frozen=True, slots=True, kw_only=True)
class Adoption:
    """*why* puts a failure into words, *note_exit* notes that a task's container has ended."""

    executor: Executor
    network: HostNetwork
    factory: ContainerFactory
    exited: ExitedContainers
    sidecars: Sidecars
    why: Callable[[str, BaseException], str]
    note_exit: Callable[[LocalTask, str], Awaitable[None]]

    async def run(self, assignment: Assignment, entries: dict[TaskId, LocalTask]) -> None:
        """Add each assigned task that has containers to *entries*; remove those of other tasks."""
        for task_id, states in by_task(self.executor.supervisor.containers.values()).items():
            try:
                task = assignment.find(Kind.TASK, task_id, TaskAssignment)
                entry = _new_task(self.executor, task_id, task)
                if task is not None:
                    await self._find_again(entry, task, states)
                    entries[entry.id] = entry
                    continue
            except* Exception as failures:
                # The task begins again, as if it had had no containers.
                reason = self.why(f"task/{task_id}", failures)
                logger.warning("containers not taken over task=%s reason=%s", task_id, reason)
            for state in states:
                await self.exited.remove(state.id)
            if assignment.find(Kind.TASK, task_id, TaskAssignment) is None:
                await taskvolumes.clear_volumes(self.executor.volumes, task_id)

    async def _find_again(
        self, entry: LocalTask, task: TaskAssignment, states: list[ContainerState]
    ) -> None:
        """Fill *entry* in by its containers, which are sorted by attempt."""
        for state in sorted(states, key=lambda state: state.created_at):
            if name := sidecar_of(state.id):
                sidecar = entry.sidecars.setdefault(name, LocalContainer())
                sidecar.made += (state.id,)
                self.executor.adopt(sidecar, state)
        own = [state for state in states if not sidecar_of(state.id)]
        running = [state for state in states if state.status.running]
        if own and _is_lost_unstarted(entry, own[-1]):
            states = [state for state in states if state is not own[-1]]
            await self.exited.remove(own.pop().id)
        self.exited.recall_ends(entry, states)
        attempt = attempt_of(states[-1].id) if states else 0
        if own and attempt_of(own[-1].id) == attempt:
            await self.exited.find_again(entry, own[:-1])
            await self._take_over(entry, task, own[-1])
            return
        # An own container that never ran does not outlast its zygote, nor a failure of one that
        # comes first.
        await self.exited.find_again(entry, own)
        entry.progress = Progress(attempt=attempt, recent=_restarts_of(entry))
        failed = self.sidecars.failed(entry, task)
        if failed is not None and not entry.exit_of(failed).lost:
            entry.reached = TaskState.STARTING
            # It is gone, but names the attempt's end.
            entry.main.container = container_id(entry.id, attempt)
            await self.note_exit(entry, failed.id)
        elif not running:
            await self.sidecars.clear(entry)  # after a reboot all begin again
        if running:
            self._keep_network(entry, task, running[0])

    async def _take_over(
        self, entry: LocalTask, task: TaskAssignment, state: ContainerState
    ) -> None:
        attempt = attempt_of(state.id)
        phase, last = _how_far(
            state,
            self.sidecars.failed(entry, task),
            exit_of=entry.exit_of,
            others_began=self.sidecars.have_begun(entry, attempt),
            others_go_on=self.sidecars.go_on(entry, task, state.id),
        )
        entry.main.container, entry.main.config = state.id, self.factory.recall(task, state)
        if phase is Phase.NEW or any(end.container == state.id for end in entry.ends):
            await self._begin_again(entry, state)
            return
        entry.progress = Progress(phase=phase, attempt=attempt, recent=_restarts_of(entry))
        entry.reached = TaskState.STARTING if state.status is Status.CREATED else TaskState.RUNNING
        is_to_stop = task.desired > Desired.RUNNING
        if phase is Phase.RUNNING:
            entry.stopping = is_to_stop
            self._run_on(entry, task, state)
        elif phase is Phase.EXITED:
            entry.stopping = is_to_stop and self.executor.is_signalled(last.id)
            await self.note_exit(entry, last.id)
            entry.changed_at = entry.exit_of(last).at
        else:
            entry.message = "starting"
        self.network.serve(entry.id, entry.ready)
        self._keep_network(entry, task, state)
        logger.info("container adopted id=%s status=%s", state.id, state.status.value)

    def _run_on(self, entry: LocalTask, task: TaskAssignment, state: ContainerState) -> None:
        found = self.executor.adopt(entry.main, state)
        self.sidecars.expect(entry, task)
        entry.awaits = NOT_KNOWN if found.is_opening else None
        entry.reached = TaskState.STARTING if found.is_starting else TaskState.RUNNING
        entry.message, entry.held, entry.ready_since = found.message, found.held, found.ready_since
        entry.pid, entry.changed_at = state.pid, state.started_at

    async def _begin_again(self, entry: LocalTask, state: ContainerState) -> None:
        if state.exit is None:
            await self.exited.forget(entry)
        else:
            entry.log_tail = await self.exited.tail(state.id)
            await self.exited.retire(entry, entry.exit_of(state))
            entry.log_tail = ()
            if (
                entry.sidecars
            ):  # once they are cleared away, only this tells that the attempt is over
                await self.exited.note_ends(entry, state.id)
        entry.progress = Progress(attempt=attempt_of(state.id) + 1)

    def _keep_network(self, entry: LocalTask, task: TaskAssignment, state: ContainerState) -> None:
        entry.netns = state.spec.namespaces.network
        if entry.netns in ("host", "private"):
            return
        # A task that is kept for its log has none: it would be made only to be removed again.
        is_over = entry.progress.phase is Phase.EXITED and task.desired > Desired.RUNNING
        if not is_over or Path(entry.netns).exists():
            self.network.adopt([entry.id])


def _new_task(
    executor: Executor, id_: TaskId, task: TaskAssignment | None, held: float | None = None
) -> LocalTask:
    cause_of = executor.records.cause_of
    return LocalTask(id_, task, cause_of=cause_of, held=held, changed_at=time.time())


def _how_far(
    own: ContainerState,
    failed: ContainerState | None,
    *,
    exit_of: Callable[[ContainerState], Exit],
    others_began: bool,
    others_go_on: bool,
) -> tuple[Phase, ContainerState]:
    """Return a task's phase, and which container tells it: its *own* or a *failed* one. Pure."""
    if own.status.running or others_go_on:
        return Phase.RUNNING, own
    is_beginning = own.status is Status.CREATED and others_began
    # Before the own container runs, and after it has ended well, others can fail the task.
    last = failed if failed is not None and (is_beginning or exit_of(own).succeeded) else own
    if last.status is Status.EXITED and last.exit is not None and not exit_of(last).lost:
        return Phase.EXITED, last
    # Half made, or gone down with its host: a new one is made, which is not a failure.
    return Phase.CREATED if is_beginning else Phase.NEW, own


def _is_lost_unstarted(entry: LocalTask, state: ContainerState) -> bool:
    return entry.exit_of(state).lost and not state.started_at


def _restarts_of(entry: LocalTask) -> tuple[float, ...]:
    return tuple(end.at for end in entry.ends if is_own_end(end))


# Tasks that end take turns: hundreds at once would keep all other work of the daemon waiting.
#
# A shell. Each service is a group in the lines, and a slow task keeps its turn only so long.


#: Tasks at one step of their end. A start takes a hundred rounds of the loop, and in each of
#: them every one of these has its turn.
ENDING_AT_ONCE = 8
#: Sandboxes that one pass of the network takes away. A new container waits for two passes.
PARTING_AT_ONCE = 32
#: Seconds after which one that is slow to stop, to lose its network, or to be cleared away lets
#: the next begin.
STOPPING_TURN, PARTING_TURN, TIDYING_TURN = 0.05, 15.0, 1.0
#: Seconds that a network outlasts its task at most: TCP repeats a segment three times in them. A
#: client that has vanished costs all of them, and the task's successor may be waiting.
DELIVERY_SECONDS = 2.0

Work: TypeAlias = Callable[[], Awaitable[object]]


class StopQueue:
    def __init__(self, network: HostNetwork) -> None:
        self._network = network
        # Apart, so that ends are reported close together: each report costs a new assignment.
        self._stopping, self._tidying = FairSemaphore(ENDING_AT_ONCE), FairSemaphore(ENDING_AT_ONCE)
        self._parting = FairSemaphore(PARTING_AT_ONCE)

    async def stop(self, service: str, work: Work) -> None:
        await self._stopping.begin(service, work, STOPPING_TURN)

    async def note(self, service: str, work: Work) -> None:
        await self._stopping.begin(service, work, TIDYING_TURN)

    async def deliver(self, service: str, netns: str) -> None:
        """Let the kernel repeat what was lost of an ended task's last answers.

        Once the network is gone, a client that only waits would not even be reset.
        """

        async def work() -> None:
            with trio.move_on_after(DELIVERY_SECONDS):
                await wait_delivered(Path(netns))

        if netns.startswith("/") and Path(netns).exists():  # noqa: ASYNC240 (in memory)
            await self._stopping.begin(service, work, STOPPING_TURN)

    async def part(self, service: str, task: str, report: Work) -> None:
        """Take the network of *task* away.

        Its *report* is within the turn: upon that the leader takes the task's endpoints away.
        """

        async def work() -> None:
            await report()
            self._network.detach(task)
            with trio.move_on_after(PARTING_TURN), suppress(NetworkFailed):
                await self._network.wait_attached(task)  # until it is as requested: gone

        await self._parting.begin(service, work, PARTING_TURN)

    async def tidy(self, service: str, work: Work) -> None:
        await self._tidying.begin(service, work, TIDYING_TURN)


async def let_clients_leave(
    task: TaskAssignment,
    service: ServiceView | None,
    container: ContainerState | None,
    *,
    was_ready: bool,
    pids: Callable[[], list[int]] | None = None,
) -> None:
    """Return when a task that is to stop may be given its signal. *pids* gives its processes."""
    is_dnsrr = service is not None and not all(network.address for network in service.networks)
    if was_ready and (is_dnsrr or task.template.drain):
        await trio.sleep(LINGER_SECONDS)
    elif task.endpoints and not task.drained:
        await trio.sleep(DRAIN_SECONDS)
    if task.template.drain and container is not None:
        with trio.move_on_after(task.template.drain):
            await wait_unused(
                container, pids if task.template.network_mode == HOST_NETWORK else None
            )


# Stopping the containers of a task: first its clients leave, then they get their signals.


#: Seconds for which a host that shuts down waits for open connections, whatever a service allows.
HALT_DRAIN_MAX = 60.0


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskStopper:
    """*tell* is the worker's."""

    executor: Executor
    sidecars: Sidecars
    stop_queue: StopQueue
    tell: Callable[[LocalTask], None]

    async def drain(
        self,
        entry: LocalTask,
        task: TaskAssignment,
        service: ServiceView | None,
        *,
        was_ready: bool,
    ) -> None:
        """Return when the task may be given its signal, or at once if it has had that."""
        if not self.executor.is_signalled(entry.container):
            container = self.executor.supervisor.state_of(entry.container)
            pids = partial(self._pids_of, entry)
            await let_clients_leave(task, service, container, was_ready=was_ready, pids=pids)

    def _pids_of(self, entry: LocalTask) -> list[int]:
        return [
            pid
            for id_ in entry.containers
            for pid in self.executor.supervisor.driver.processes(id_)
        ]

    async def stop(self, entry: LocalTask, task: TaskAssignment) -> None:
        """End the task's own container, after the sidecars that would die with it."""
        own = task.template.container

        async def stop() -> None:
            try:
                await self.executor.stop_after_hooks(entry.container, own.pre_stop, own.stop_grace)
            except* NoSuchContainer:
                logger.warning("container vanished id=%s", entry.container)

        await self.sidecars.end_dependent(entry, task)
        await self.stop_queue.stop(task.service, stop)

    async def halt(
        self, entry: LocalTask, task: TaskAssignment, service: ServiceView | None
    ) -> None:
        """The host shuts down. The task is only said not to be ready: it goes on after the boot."""
        if entry.progress.phase is Phase.ENDED:
            return
        was_ready, entry.stopping = entry.ready, True
        entry.error = "its host shuts down"
        self.tell(entry)
        if self.executor.is_running(entry.container):
            with trio.move_on_after(HALT_DRAIN_MAX):
                if was_ready and task.endpoints:
                    # No leader says when all nodes have followed: it has not stopped this task.
                    await trio.sleep(LINGER_SECONDS)
                await self.drain(entry, task, service, was_ready=False)
        for state in filter(None, map(self.executor.supervisor.state_of, entry.containers)):
            if state.status.alive and entry.cause_of(state.id) == NO_CAUSE:
                await self.executor.records.store(state.id, cause=WITH_HOST)
        if self.executor.is_running(entry.container):
            await self.stop(entry, task)
        await self.sidecars.end(entry)


# Watching a task that runs: its container's end, its checks, and its sidecars.


#: Seconds until checks begin again after a fault of ours.
CHECK_AGAIN = 300.0


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskWatcher:
    """*why*, *tell* and *reach* are the worker's."""

    executor: Executor
    factory: ContainerFactory
    sidecars: Sidecars
    why: Callable[[str, BaseException], str]
    tell: Callable[[LocalTask], None]
    reach: Callable[[LocalTask, TaskState, str], None]
    counting: trio.Lock = field(default_factory=trio.Lock)

    async def run(self, entry: LocalTask, task: TaskAssignment, since: int) -> None:
        """Return when the task has ended or has a fault, or its notifier is beyond *since*."""

        async def find_fault() -> str:
            said = await self._keep_checking(entry, task) or "its check failed"
            if entry.task is None or entry.task.desired > Desired.RUNNING:
                await trio.sleep_forever()  # it was notified, and it is stopped without blame
            return f"unhealthy container ({said})"

        news = partial(entry.wait_news, since)
        if not task.template.sidecars:  # in one nursery: each costs memory for every task
            await self._watch(entry, find_fault, news)
            return

        async def follow() -> None:
            if not self.sidecars.go_on(entry, task, entry.container):
                fault = await self._watch(entry, find_fault)
                if fault or not self.sidecars.go_on(entry, task, entry.container):
                    return
            await trio.sleep_forever()  # a sidecar may be in the middle of its start or its hook

        await wait_any([news, follow, partial(self.sidecars.keep, entry, task)])

    async def _watch(
        self, entry: LocalTask, find_fault: Callable[[], Awaitable[str]], until: Work | None = None
    ) -> str:
        fault = ""
        try:
            fault = await self.executor.watch(entry.main, find_fault, until)
        except* NoSuchContainer:
            logger.warning("container vanished id=%s", entry.container)
        return fault

    async def _keep_checking(self, entry: LocalTask, task: TaskAssignment) -> str:
        while True:
            try:
                return await self._check(entry, task)
            except* Exception as failures:
                # The container runs all the same.
                reason = self.why(entry.key, failures)
                logger.warning("health not checked id=%s reason=%s", entry.container, reason)
            await trio.sleep(CHECK_AGAIN)

    async def _check(self, entry: LocalTask, task: TaskAssignment) -> str:
        image = entry.image or await self.factory.recall_image(task)
        entry.image = image if image.digest else None
        checks, reach = _checks_of(task, image), partial(self.reach, entry)
        ready_ports = self.factory.ready_ports_of(task, image)
        if entry.awaits is NOT_KNOWN and ready_ports is not None:
            entry.awaits = ready_ports
        async with trio.open_nursery() as nursery:
            if checks.health is None and ready_ports is not None and not ready_ports.awaited:
                count = partial(count_ports, self.executor, entry, self.tell)
                nursery.start_soon(count, self.counting, ready_ports.usual)
            reason = await follow_readiness(self.executor, entry, checks, reach)
            nursery.cancel_scope.cancel()
        return reason


def _checks_of(task: TaskAssignment, image: UnpackedImage) -> Checks:
    main = task.template.container
    return Checks(health=containers.healthcheck_of(main, image.config), template=main)


#: Seconds until a task whose container could not be made, for a reason of this host, is tried
#: again while no manager can be asked for another place.
RETRY_ALONE = 10.0
#: Seconds that a limited restart waits for a leader, which alone knows how many are left.
LEADER_TIMEOUT = 10.0

#: Seconds until what failed on a container that runs on is tried again.
LOOK_AGAIN = 10.0

#: What a container may fail with; everything else is a bug, which the boundary explains.
WORLD = (RuntimeFailure, SpecError, UnusableTemplate, NetworkFailed, ImageError, OSError)
#: Operations that are not repeated at once if the daemon has died in the middle of one.
SUSPECT = (Prepare, Create, Start)


class Worker:
    def __init__(
        self,
        *,
        executor: Executor,
        images: Images,
        network: HostNetwork,
        place: Place,
        connected: Callable[[], bool],
        report: Callable[[TaskId, Observation], None],
        boundary: Boundary,
        overrides: Overrides | None = None,
        wait_connected: Callable[[], Awaitable[None]],
    ) -> None:
        self._overrides = overrides
        self._executor = executor
        self._supervisor = executor.supervisor
        self._network = network
        self._place = place
        self._volumes = executor.volumes
        self._connected, self._wait_connected = connected, wait_connected
        self._report = report
        self._boundary = boundary
        self._exited = ExitedContainers(executor, self._why)
        self._factory = ContainerFactory(executor, images, place, network, lambda: self._assignment)
        self._sidecars = Sidecars(
            executor, self._factory, self._exited, boundary, why=self._why, tell=self._tell
        )
        self._watching = TaskWatcher(
            executor=executor,
            factory=self._factory,
            sidecars=self._sidecars,
            why=self._why,
            tell=self._tell,
            reach=self._reach,
        )
        self._entries: dict[TaskId, LocalTask] = {}
        self._cleared = Notifier()
        self._assigned = Notifier()
        self._ended = Notifier()
        self._stop_queue = StopQueue(network)
        self._stopping = TaskStopper(
            executor=executor,
            sidecars=self._sidecars,
            stop_queue=self._stop_queue,
            tell=self._tell,
        )
        self._assignment = Assignment()
        self._nursery: trio.Nursery | None = None
        self._is_leaving = False
        self._halted: set[TaskId] | None = None  # once the host shuts down

    @property
    def observations(self) -> Mapping[TaskId, Observation]:
        refused = {TaskId(id_): newer() for id_ in self._assignment.unreadable(Kind.TASK)}
        return refused | {id_: entry.observation() for id_, entry in self._entries.items()}

    @property
    def tasks(self) -> Mapping[TaskId, LocalTask]:
        return self._entries

    async def adopt(self, assignment: Assignment) -> None:
        """Take over the containers that outlived the daemon. Before the network's first pass."""
        self._assignment = assignment
        adoption = Adoption(
            executor=self._executor,
            network=self._network,
            factory=self._factory,
            exited=self._exited,
            sidecars=self._sidecars,
            why=self._why,
            note_exit=self._take_exit,
        )
        await adoption.run(assignment, self._entries)

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Converge to the adopted assignment, then to each new one, until cancelled."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            for entry in self._entries.values():
                nursery.start_soon(self._run_task, entry)
            nursery.start_soon(self._boundary.keep_up, self._exited.files.run)
            task_status.started()
            while True:
                try:
                    self.assign(self._assignment)
                    break
                except Exception as exc:
                    logger.warning("tasks not started reason=%s", self._why("assignment", exc))
                await trio.sleep(LOOK_AGAIN)
            try:
                await trio.sleep_forever()
            finally:
                self._nursery = None  # an assignment that is being stored still arrives
                self._volumes.claims.clear()  # the volumes outlive this node's time in a swarm

    def assign(self, assignment: Assignment) -> None:
        """Converge to *assignment*."""
        self._assignment = assignment
        self._assigned.ring()
        if self._nursery is None or self._is_leaving:
            return
        # By slot: neighbouring addresses come together, and change few groups of backends.
        in_order = sorted(assignment.all(Kind.TASK, TaskAssignment), key=lambda task: task.slot)
        tasks = {task.id: task for task in in_order}
        for id_ in (*tasks, *(self._entries.keys() - tasks.keys())):
            try:
                self._assign_one(id_, tasks.get(id_))
            except Exception as exc:
                logger.warning(
                    "task not accepted id=%s reason=%s", id_, self._why(f"task/{id_}", exc)
                )
        for unreadable in assignment.unreadable(Kind.TASK):
            self._report(TaskId(unreadable), newer())

    def _assign_one(self, id_: TaskId, task: TaskAssignment | None) -> None:
        """Tell the task's loop, or begin it; None: it is gone from the assignment."""
        entry = self._entries.get(id_)
        if entry is None:
            assert self._nursery is not None
            entry = self._entries[id_] = _new_task(self._executor, id_, task, held=0.0)
            self._nursery.start_soon(self._run_task, entry)
        elif entry.task is not task and entry.task != task:  # most are the same object
            is_news = entry.is_news(task)
            entry.task, entry.gone = task, None if task else entry.task
            if entry.interrupt is not None and (task is None or task.desired > Desired.RUNNING):
                entry.interrupt.cancel()
            if is_news:
                entry.notifier.ring()

    async def stop_all(self) -> None:
        """End every task of this node, which leaves the cluster, in the time that each may take."""
        self.assign(Assignment())
        self._is_leaving = True  # the leader goes on assigning until it hears of it
        templates = (entry.gone.template for entry in self._entries.values() if entry.gone)
        grace = max((one.stop_grace for one in templates), default=0.0)
        with trio.move_on_after(grace + HANGS_AFTER) as time_limit:
            while self._entries:
                await self._cleared.wait()
                # They take turns: as long as one after the other ends, none hangs.
                time_limit.deadline = max(time_limit.deadline, trio.current_time() + HANGS_AFTER)

    async def halt(self) -> None:
        """The host shuts down: stop the containers of all tasks, and start none any more."""
        self._halted = set()
        for entry in self._entries.values():
            if entry.interrupt is not None:
                entry.interrupt.cancel()
            entry.notifier.ring()
        while self._nursery and any(id_ not in self._halted for id_ in self._entries):
            await self._cleared.wait()

    # One task.

    async def _run_task(self, entry: LocalTask) -> None:
        """Decide, perform, look again, until the task is gone from the assignment.

        The boundary round the task: whatever happens in here is its own failure.
        """
        while entry.id in self._entries:
            try:
                try:
                    await self._look(entry)
                except* Exception as failures:
                    await self._fail(entry, leaf_of(failures), self._why(entry.key, failures))
            except* Exception as failures:  # _fail has failed as well
                entry.error = self._why(entry.key, failures)
                await trio.sleep(LOOK_AGAIN)
        if self._assignment.find(Kind.TASK, entry.id, TaskAssignment):
            self.assign(self._assignment)  # it has come back meanwhile

    async def _look(self, entry: LocalTask) -> None:
        """Do what is next for the task."""
        await self._factory.pass_volumes_to_replica(entry)
        await self._factory.claim_volumes(entry)
        if not entry.is_told:
            self._tell(entry)
        if entry.progress.phase is Phase.EXITED and entry.sidecars:
            await self._sidecars.end(entry)
        since, task = entry.notifier.rung, entry.task
        if task is None:
            await self._clear(entry)
            return
        await self._exited.remove_unwanted(entry, task.desired)
        if task.log_only and entry.progress.phase is Phase.ENDED:
            if entry.has_files:
                await self._keep_logs(entry, task.service)
            await taskvolumes.clear_volumes(self._volumes, entry.id)
        operation = next_operation(
            task.desired,
            entry.progress,
            task.template.restart,
            now=time.time(),
            connected=self._connected(),
        )
        if self._halted is not None and (operation is None or task.desired <= Desired.RUNNING):
            with self._boundary.contained(entry.key):
                await self._stopping.halt(entry, task, self._service_of(task))
            self._halted.add(entry.id)
            self._cleared.ring()
            await entry.wait_news(since)
        elif operation is None:
            await self._wait(entry, task, since)
        elif not isinstance(operation, SUSPECT):
            await self._perform(entry, task, operation)
        elif why := self._boundary.why_held(entry.key):
            entry.error = why
            self._tell(entry)
            with trio.move_on_after(LOOK_AGAIN):
                await entry.wait_news(since)
        elif not isinstance(operation, Start) or await self._begin(entry, task):
            with self._boundary.handling(entry.key):
                await self._perform(entry, task, operation)

    def _why(self, key: str, failures: BaseException) -> str:
        """Return what failed, in words for the user."""
        failure = leaf_of(failures)
        return str(failure) if isinstance(failure, WORLD) else self._boundary.explain(key, failures)

    async def _wait(self, entry: LocalTask, task: TaskAssignment, since: int) -> None:
        """Return when the assignment changed, or the container did something."""
        if entry.progress.phase is not Phase.RUNNING:
            await entry.wait_news(since)
            return
        if entry.cause_of(entry.container).fault:
            await self._stopping.stop(entry, task)
            await self._note_exit(entry, entry.container)
            return
        if entry.main.owes_hooks and self._executor.is_running(entry.container):
            await self._interruptible(entry, lambda: self._after_start(entry, task))
            return
        await self._update_limits(entry, task)
        await self._watching.run(entry, task, since)
        if entry.cause_of(entry.container).fault:
            return  # the next look stops it
        state = self._supervisor.state_of(entry.container)
        has_ended = state is None or state.status is Status.EXITED
        if has_ended and not self._sidecars.go_on(entry, task, entry.container):
            failed = self._sidecars.failed(entry, task)
            await self._note_exit(entry, failed.id if failed else entry.container)

    async def _update_limits(self, entry: LocalTask, task: TaskAssignment) -> None:
        """Give the container the limits of its service, or those that a user has given it."""
        of_service = limits_of(task.template)
        override = self._overrides.limits_of(task.id, of_service) if self._overrides else None
        if (wanted := override or of_service) == entry.refused:
            return
        try:
            try:
                await self._executor.update(entry.container, wanted)
            except LocalError as exc:  # a disk that they name is gone
                logger.warning("task has its service's limits again id=%s reason=%s", task.id, exc)
                await self._executor.update(entry.container, of_service)
        except RuntimeFailure as failure:
            entry.refused = wanted
            entry.message = f"started, with its limits as before: {failure}"
            logger.warning("limits not changed id=%s reason=%s", entry.id, failure)
            self._tell(entry)

    async def _perform(self, entry: LocalTask, task: TaskAssignment, operation: Operation) -> None:
        match operation:
            case Prepare():
                await self._interruptible(entry, lambda: self._prepare(entry, task))
            case Create():
                await self._create(entry, task)
            case Start():
                await self._start(entry, task)
            case Stop():
                await self._stop(entry, task)
            case Restart(at, attempt):
                if task.template.restart.max_attempts and not self._connected():
                    with trio.move_on_after(LEADER_TIMEOUT):
                        await self._wait_connected()
                    if self._connected():
                        return
                await self._restart(entry, at, attempt)
            case Finish(state, error):
                await self._finish(entry, state, error)

    async def _interruptible(self, entry: LocalTask, work: Work) -> bool:
        """Do *work*; False if the task was to stop before it was done."""
        if self._halted is not None:
            return False
        with trio.CancelScope() as entry.interrupt:
            await work()
        cut_off, entry.interrupt = entry.interrupt.cancelled_caught, None
        return not cut_off

    async def _prepare(self, entry: LocalTask, task: TaskAssignment) -> None:
        task = await self._factory.fill_in(task)
        self._reach(entry, TaskState.PREPARING, "preparing")
        tell = partial(self._reach, entry, TaskState.PREPARING)
        entry.image = await self._factory.image_of(task, tell)
        await self._wait_for_secrets(task, tell)
        await taskvolumes.wait_for_mounts(task, self._volumes, tell)
        host = await self._factory.host_of(task, "private")
        await self._factory.announce(task, entry.image)
        entry.netns = await self._factory.attach(task, host)
        entry.progress = replace(entry.progress, phase=Phase.PREPARED)

    async def _wait_for_secrets(self, task: TaskAssignment, tell: Callable[[str], None]) -> None:
        """Those on this disk do not open on another machine; only a manager has them then."""
        wanted = {one.id for container in task.template.containers for one in container.secrets}
        while self._assignment.remembered and any(
            ItemKey(Kind.SECRET, id_) not in self._assignment.items for id_ in wanted
        ):
            tell("waiting for a manager: the stored secrets were sealed to another machine")
            await self._assigned.wait()

    async def _create(self, entry: LocalTask, task: TaskAssignment) -> None:
        is_ready = entry.image is not None and entry.netns
        if not (is_ready or await self._interruptible(entry, partial(self._prepare, entry, task))):
            return  # it is to stop
        assert entry.image is not None
        image, container = entry.image, container_id(task.id, entry.progress.attempt)
        task = await self._factory.fill_in(task)
        if task.keeps_volumes and (image.config.volumes or entry.data or task.template.sidecars):
            for other in self._others_of_replica(task):  # before this one makes empty volumes
                await self._factory.pass_volumes_to_replica(other)

        async def make() -> None:
            if entry.progress.attempt:  # a server may have gone since it was prepared
                tell = partial(self._reach, entry, TaskState.PREPARING)
                await taskvolumes.wait_for_mounts(task, self._volumes, tell)
            host = await self._factory.host_of(task, entry.netns)
            entry.main.config = await self._factory.make(container, task, image, host)
            entry.main.container = container

        await self._interruptible(entry, partial(self._factory.in_turn, task, make))
        if entry.container != container:
            return
        await self._exited.note_ends(entry, container)
        entry.progress = replace(entry.progress, phase=Phase.CREATED)
        self._reach(entry, TaskState.READY, "prepared")

    async def _begin(self, entry: LocalTask, task: TaskAssignment) -> bool:
        """Wait for what comes before the task's own container; return whether that may start."""
        has_data = entry.written or entry.directories
        if has_data and not await self._interruptible(entry, partial(self._await_volumes, entry)):
            return False
        self._reach(entry, TaskState.STARTING, "starting")
        if task.template.sidecars:
            tell = partial(self._reach, entry, TaskState.STARTING)
            begin = partial(self._sidecars.begin, entry, task, tell)
            if not await self._interruptible(entry, begin) or entry.progress.exit is not None:
                return False
        state = self._supervisor.state_of(entry.container)
        if state is None or entry.exit_of(state).lost:  # it went with its zygote, or was removed
            await self._exited.forget(entry)
            entry.progress = replace(entry.progress, phase=Phase.PREPARED)
            return False
        return True

    def _others_of_replica(self, task: TaskAssignment) -> list[LocalTask]:
        return [
            other
            for other in self._entries.values()
            if other.task is not None and other.id != task.id
            if (other.task.service, other.task.slot) == (task.service, task.slot)
        ]

    async def _await_volumes(self, entry: LocalTask) -> None:
        """Wait until no earlier task writes to the volumes of *entry*.

        The leader starts a task after its predecessor has ended, but gives up on one that it does
        not hear of, and does not know the task of a removed service as a predecessor.
        """
        while any(other.precedes(entry) for other in self._entries.values()):
            self._reach(entry, entry.reached, "waits until an earlier task has left its volumes")
            await self._ended.wait()

    async def _start(self, entry: LocalTask, task: TaskAssignment) -> None:
        entry.image = entry.image or await self._factory.image_of(task, lambda _: None)
        await self._factory.announce(task, entry.image)
        ready_ports = self._factory.ready_ports_of(task, entry.image)
        reached = await_readiness(entry, _checks_of(task, entry.image), ready_ports)
        note_readiness(self._executor, entry, reached)
        entry.pid = (await self._executor.start(entry.container)).pid
        entry.error, entry.exit_code, entry.log_tail = "", None, ()
        entry.progress = replace(entry.progress, phase=Phase.RUNNING)
        self._reach(entry, *reached)

    async def _after_start(self, entry: LocalTask, task: TaskAssignment) -> None:
        """Run what the service wants run; if that fails, so does the container."""
        await self._executor.run_post_start(entry.main, task.template.container.post_start)
        if not entry.main.owes_hooks:
            self._tell(entry)

    async def _stop(self, entry: LocalTask, task: TaskAssignment) -> None:
        was_ready, entry.stopping = entry.ready, True
        self._tell(entry)
        await self._stopping.drain(entry, task, self._service_of(task), was_ready=was_ready)
        await self._stopping.stop(entry, task)
        await self._stop_queue.note(task.service, partial(self._note_exit, entry, entry.container))

    def _service_of(self, task: TaskAssignment) -> ServiceView | None:
        return self._assignment.find(Kind.SERVICE, task.service, ServiceView)

    async def _restart(self, entry: LocalTask, at: float, attempt: int) -> None:
        if entry.container:
            assert entry.progress.exit is not None, "an exited container has an exit"
            await self._exited.retire(entry, entry.progress.exit)
        if entry.task is None or entry.task.desired > Desired.RUNNING or self._halted is not None:
            return
        entry.restarts_at = at
        self._tell(entry)
        entry.main.restart_in(at - time.time())
        is_due = await self._interruptible(entry, entry.main.wait_for_restart)
        entry.restarts_at = 0.0
        if not is_due:
            return
        entry.progress = restarted(entry.progress, attempt, time.time())
        entry.main.health = HealthLog()
        logger.info("task started again id=%s attempt=%d", entry.id, attempt)

    async def _finish(self, entry: LocalTask, state: TaskState, error: str) -> None:
        await self._sidecars.end(entry)  # before the report, upon which a successor starts
        # Not by *state*: the next daemon is told to shut down a task that has completed.
        task, exited = entry.task, entry.progress.exit
        is_well = exited is not None and exited.succeeded and not entry.stopping
        keeps = is_well and task is not None and keeps_files(task.template.restart)
        entry.has_files = keeps and bool(entry.container)
        entry.progress = replace(entry.progress, phase=Phase.ENDED)
        self._ended.ring()
        entry.error = entry.error or error
        if state is TaskState.SHUTDOWN:
            recall_failure(entry)
        words = {TaskState.COMPLETE: "finished", TaskState.SHUTDOWN: "shutdown"}

        async def report() -> None:
            self._reach(entry, state, words.get(state, state.name.lower()))
            self._volumes.leave(entry.id)

        service = entry.task.service if entry.task else ""
        if state in (TaskState.COMPLETE, TaskState.SHUTDOWN):  # a failed one is replaced at once
            await self._stop_queue.deliver(service, entry.netns)
        await self._stop_queue.part(service, entry.id, report)
        if entry.container and not entry.has_files:
            await self._keep_logs(entry, service)
        elif entry.container:
            await self._supervisor.table.remove_groups(entry.container)
            await self._sidecars.remove_groups(entry)
        logger.info("task ended id=%s state=%s error=%s", entry.id, state.name, entry.error)

    async def _keep_logs(self, entry: LocalTask, service: str) -> None:
        entry.has_files = False
        await self._stop_queue.tidy(service, partial(self._exited.keep_log, entry, entry.container))
        await self._sidecars.keep_logs(entry)

    async def _note_exit(self, entry: LocalTask, container: str) -> None:
        """The container ended under this daemon, which alone knows whether a user did that."""
        if entry.cause_of(container).by_user:
            await self._executor.records.store(container)
        await self._take_exit(entry, container)

    async def _take_exit(self, entry: LocalTask, container: str) -> None:
        """Keep the exit status and the last output of a container that has ended."""
        exited = entry.exit_of(self._supervisor.state_of(container))
        entry.progress = replace(entry.progress, phase=Phase.EXITED, exit=exited)
        entry.exit_code, entry.pid = exited.code, 0
        self._network.retract(entry.id)
        name, text = sidecar_of(container), "" if entry.stopping else exited.text
        entry.error = f"container {name}: {text.removeprefix('task: ')}" if name and text else text
        entry.log_tail = await self._exited.tail(container)
        entry.changed_at = time.time()
        self._tell(entry)

    async def _fail(self, entry: LocalTask, failure: BaseException, reason: str) -> None:
        """An operation failed: give the task back with the reason, or try again alone."""
        entry.interrupt = None
        if isinstance(failure, RuntimeFailure) and entry.progress.phase is Phase.CREATED:
            entry.log_tail = await self._exited.tail(entry.container)
            if failure.step == "execute":
                _, entry.exit_code = command_failure(failure)
        entry.error = reason
        logger.warning("task failed id=%s reason=%s", entry.id, reason)
        stopped = entry.task is None or entry.task.desired > Desired.RUNNING
        if entry.progress.phase is Phase.RUNNING or entry.task is None:
            # It could not be stopped, or cleared away: that is tried again.
            self._tell(entry)
            with trio.move_on_after(LOOK_AGAIN):
                await entry.notifier.wait()
            if not entry.stopping:  # else its error stays until it has ended
                entry.error = ""
                self._tell(entry)
            return
        self._network.retract(entry.id)
        if not self._connected() and not stopped:
            self._tell(entry)
            await self._exited.forget(entry)
            with trio.move_on_after(RETRY_ALONE):
                await entry.notifier.wait()
            attempt = entry.progress.attempt + 1
            entry.progress = replace(entry.progress, phase=Phase.NEW, attempt=attempt)
            return
        unusable = entry.progress.phase in (Phase.NEW, Phase.PREPARED)
        state = TaskState.REJECTED if unusable else TaskState.FAILED
        if stopped:
            state = TaskState.SHUTDOWN
        await self._finish(entry, state, entry.error)

    async def _clear(self, entry: LocalTask) -> None:
        """The task is gone from the assignment: leave nothing of it."""
        task = entry.gone
        if entry.progress.phase is Phase.RUNNING and task is not None:
            await trio.sleep(DRAIN_SECONDS)
            if self._is_leaving:  # if the daemon ends now, the next one has the task still
                await self._executor.blame(entry.container, "its node began to leave")
            try:
                await self._stopping.stop(entry, task)
            except* Exception as failures:
                reason = self._why(entry.key, failures)
                logger.warning("container not stopped id=%s reason=%s", entry.container, reason)
        await self._sidecars.end(entry)
        await self._sidecars.clear(entry)
        if entry.container:
            remove = partial(self._executor.remove, entry.container)
            await self._stop_queue.tidy("", remove)
            entry.main.container = ""
        for end in entry.ends:
            await self._exited.remove(end.container)
        self._network.detach(entry.id)
        await taskvolumes.clear_volumes(self._volumes, entry.id)
        self._entries.pop(entry.id, None)
        self._ended.ring()
        self._cleared.ring()

    def _reach(self, entry: LocalTask, state: TaskState, message: str) -> None:
        # What its checks say of a task that runs, as after the daemon's start, changes no state.
        runs_on = entry.progress.phase is Phase.RUNNING and entry.reached is TaskState.RUNNING
        if not runs_on or state.is_terminal:
            entry.changed_at = time.time()
        # A state never falls: a restarting task stays as far as it came.
        entry.reached = max(entry.reached, state)
        entry.message = message
        self._tell(entry)

    def _tell(self, entry: LocalTask) -> None:
        entry.is_told = True
        seen = entry.observation(trio.current_time())
        if entry.progress.phase is Phase.RUNNING and not entry.stopping:
            note_readiness(self._executor, entry)
        self._report(entry.id, seen)
