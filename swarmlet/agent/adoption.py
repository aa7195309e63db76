"""Taking over the containers of tasks that outlived the daemon: how far had each task come?"""

from __future__ import annotations

import logging
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

from swarmlet.agent import filling
from swarmlet.agent.assignment import Assignment
from swarmlet.agent.companions import Companions
from swarmlet.agent.doors import NOT_KNOWN
from swarmlet.agent.entry import Entry, Part
from swarmlet.agent.hooks import is_signalled
from swarmlet.agent.ids import attempt_of, companion_of, container_id
from swarmlet.agent.lifecycle import Exit, Phase, Progress
from swarmlet.agent.making import Making
from swarmlet.agent.network import HostNetwork
from swarmlet.agent.readiness import recall_checks
from swarmlet.agent.remains import Remains, by_task, is_own_end
from swarmlet.agent.standalone.volumes import Volumes
from swarmlet.cluster.session import Kind, TaskAssignment
from swarmlet.model import Desired, TaskId, TaskState
from swarmlet.runtime.state import ContainerState, Status
from swarmlet.runtime.supervisor import Supervisor
from swarmlet.util.records import dataclass

logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class Adoption:
    """*why* puts a failure into words, *note_exit* notes that a task's container has ended."""

    supervisor: Supervisor
    network: HostNetwork
    volumes: Volumes
    making: Making
    remains: Remains
    companions: Companions
    why: Callable[[str, BaseException], str]
    note_exit: Callable[[Entry, str], Awaitable[None]]

    async def run(self, assignment: Assignment, entries: dict[TaskId, Entry]) -> None:
        """Add each assigned task that has containers to *entries*; remove those of other tasks."""
        for task_id, states in by_task(self.supervisor.containers.values()).items():
            try:
                task = assignment.find(Kind.TASK, task_id, TaskAssignment)
                entry = Entry(task_id, task, changed_at=time.time())
                if task is not None:
                    await self._find_again(entry, task, states)
                    entries[entry.id] = entry
                    continue
            except* Exception as failures:
                # The task begins again, as if it had had no containers.
                reason = self.why(f"task/{task_id}", failures)
                logger.warning("containers not taken over task=%s reason=%s", task_id, reason)
            for state in states:
                await self.remains.remove(state.id)
            if assignment.find(Kind.TASK, task_id, TaskAssignment) is None:
                await filling.clear_volumes(self.volumes, task_id)

    async def _find_again(
        self, entry: Entry, task: TaskAssignment, states: list[ContainerState]
    ) -> None:
        """Fill *entry* in by its containers, which are sorted by attempt."""
        for state in sorted(states, key=lambda state: state.created_at):
            self.remains.recall_cause(entry, state.id)
            if name := companion_of(state.id):
                part = entry.parts.setdefault(name, Part())
                part.made.append(state.id)
                recall_checks(self.supervisor, part, state)
        own = [state for state in states if not companion_of(state.id)]
        running = [state for state in states if state.status.running]
        if own and _is_lost_unstarted(entry, own[-1]):
            states = [state for state in states if state is not own[-1]]
            await self.remains.remove(own.pop().id)
        self.remains.recall_ends(entry, states)
        attempt = attempt_of(states[-1].id) if states else 0
        if own and attempt_of(own[-1].id) == attempt:
            await self.remains.find_again(entry, own[:-1])
            await self._take_over(entry, task, own[-1])
            return
        # An own container that never ran does not outlast its zygote, nor a failure of one that
        # comes first.
        await self.remains.find_again(entry, own)
        entry.progress = Progress(attempt=attempt, recent=_restarts_of(entry))
        failed = self.companions.failed(entry, task)
        if failed is not None and not entry.exit_of(failed).lost:
            entry.reached = TaskState.STARTING
            # It is gone, but names the attempt's end.
            entry.container = container_id(entry.id, attempt)
            await self.note_exit(entry, failed.id)
        elif not running:
            await self.companions.clear(entry)  # after a reboot all begin again
        if running:
            self._keep_network(entry, task, running[0])

    async def _take_over(self, entry: Entry, task: TaskAssignment, state: ContainerState) -> None:
        attempt = attempt_of(state.id)
        phase, last = _how_far(
            state,
            self.companions.failed(entry, task),
            exit_of=entry.exit_of,
            others_began=self.companions.have_begun(entry, attempt),
            others_go_on=self.companions.go_on(entry, task, state.id),
        )
        entry.container, entry.config = state.id, self.making.recall(task, state)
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
            entry.stopping = is_to_stop and is_signalled(self.supervisor, last.id)
            await self.note_exit(entry, last.id)
            entry.changed_at = entry.exit_of(last).at
        else:
            entry.message = "starting"
        self.network.serve(entry.id, entry.ready)
        self._keep_network(entry, task, state)
        logger.info("container adopted id=%s status=%s", state.id, state.status.value)

    def _run_on(self, entry: Entry, task: TaskAssignment, state: ContainerState) -> None:
        found = recall_checks(self.supervisor, entry, state)
        self.companions.expect(entry, task)
        entry.awaits = NOT_KNOWN if found.is_opening else None
        entry.reached = TaskState.STARTING if found.is_starting else TaskState.RUNNING
        entry.message, entry.held, entry.ready_since = found.message, found.held, found.ready_since
        entry.pid, entry.changed_at = state.pid, state.started_at

    async def _begin_again(self, entry: Entry, state: ContainerState) -> None:
        if state.exit is None:
            await self.remains.forget(entry)
        else:
            entry.log_tail = await self.remains.tail(state.id)
            await self.remains.lay_aside(entry, entry.exit_of(state))
            entry.log_tail = ()
            if entry.parts:  # once they are cleared away, only this tells that the attempt is over
                await self.remains.note_ends(entry, state.id)
        entry.progress = Progress(attempt=attempt_of(state.id) + 1)

    def _keep_network(self, entry: Entry, task: TaskAssignment, state: ContainerState) -> None:
        entry.netns = state.spec.namespaces.network
        if entry.netns in ("host", "private"):
            return
        # A task that is kept for its log has none: it would be made only to be removed again.
        is_over = entry.progress.phase is Phase.EXITED and task.desired > Desired.RUNNING
        if not is_over or Path(entry.netns).exists():
            self.network.adopt([entry.id])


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


def _is_lost_unstarted(entry: Entry, state: ContainerState) -> bool:
    return entry.exit_of(state).lost and not state.started_at


def _restarts_of(entry: Entry) -> tuple[float, ...]:
    return tuple(end.at for end in entry.ends if is_own_end(end))
