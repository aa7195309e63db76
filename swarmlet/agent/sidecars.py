"""The sidecars and init containers of a task, which start before it and end after it.

Those that come first are started before the task's own container. Each has to end well or, if it is
a sidecar, to pass its start check. The others are started after it, because they may share its
namespaces. One that ends is started again by itself. When the task's own container has ended all of
them are ended, and another attempt at the task makes new ones.

A job is done when those have ended too that end by themselves (TaskTemplate.awaited). Such a one is
not started again: if it fails, so does the task, and that is tried again as a whole.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from functools import partial

import trio

from swarmlet.agent import taskconfig as containers
from swarmlet.agent.exited import ExitedContainers
from swarmlet.agent.factory import ContainerFactory
from swarmlet.agent.lifecycle import LOCAL_WINDOW, SIDECAR_RESTARTS, Phase, restarts_sidecar
from swarmlet.agent.readiness import note_readiness
from swarmlet.agent.task import LocalContainer, LocalTask
from swarmlet.cluster.session import TaskAssignment
from swarmlet.engine.executor import Executor
from swarmlet.engine.health.checker import HealthLog, is_ending
from swarmlet.engine.health.config import as_asked
from swarmlet.engine.health.probes import Gate
from swarmlet.engine.records import Health
from swarmlet.engine.run import Checks
from swarmlet.engine.taskids import attempt_of, sidecar_id
from swarmlet.model import Sidecar
from swarmlet.runtime.failures import RuntimeFailure
from swarmlet.runtime.state import ContainerState, Status
from swarmlet.util.boundary import Boundary
from swarmlet.util.unusable import UnusableTemplate
from swarmlet.util.waiting import Notifier

logger = logging.getLogger(__name__)

#: Seconds after which what was wrong with it before is not shown any more.
SETTLED_SECONDS = 10.0


class Sidecars:
    """*why* puts a failure into words (Worker._why), *tell* reports what is new of a task."""

    def __init__(
        self,
        executor: Executor,
        factory: ContainerFactory,
        exited: ExitedContainers,
        boundary: Boundary,
        *,
        why: Callable[[str, BaseException], str],
        tell: Callable[[LocalTask], None],
    ) -> None:
        self._executor = executor
        self._supervisor = executor.supervisor
        self._factory = factory
        self._exited = exited
        self._boundary = boundary
        self._why = why
        self._tell = tell
        self._probed = Notifier()  # the gate of some sidecar has changed

    async def begin(
        self, entry: LocalTask, task: TaskAssignment, tell: Callable[[str], None]
    ) -> None:
        """Start what comes before the task's own container, which is made already.

        If one does not end well, the task has ended as that did. What an earlier daemon has begun
        goes on: it may be in the middle of a database's migration.
        """
        if not self.have_begun(entry, entry.progress.attempt):
            await self.clear(entry)
        async with trio.open_nursery() as early:
            for sidecar in (one for one in task.template.sidecars if one.init):
                if self._supervisor.state_of(entry.container) is None:
                    break  # a user has removed it: this goes on when it is made again
                tell(f"starting {sidecar.name}")
                states = self._recall(entry, task, sidecar)
                if not states or states[-1].status is Status.CREATED:
                    with self._boundary.handling(entry.key):  # not while it is only waited for
                        await self._start(entry, task, sidecar)
                elif states[-1].exit is None:
                    await self._after_start(entry, sidecar)
                if sidecar.is_awaited:
                    tell(f"{sidecar.name} runs first")
                    if not await self._ends_well(entry, sidecar):
                        break
                else:
                    early.start_soon(self._keep_one, entry, task, sidecar)
                    await self._wait_started(entry.sidecars[sidecar.name], sidecar)
            early.cancel_scope.cancel()  # keep() takes them over
        self.expect(entry, task)

    async def _ends_well(self, entry: LocalTask, sidecar: Sidecar) -> bool:
        container = entry.sidecars[sidecar.name].container
        await self._executor.wait(container)
        ended = entry.exit_of(self._supervisor.state_of(container))
        if not ended.succeeded:
            entry.log_tail = await self._exited.tail(container)
            entry.progress = replace(entry.progress, phase=Phase.EXITED, exit=ended)
            reason = ended.text.removeprefix("task: ")
            entry.exit_code, entry.error = ended.code, f"container {sidecar.name}: {reason}"
            entry.changed_at = time.time()
            self._tell(entry)
        return ended.succeeded

    async def _wait_started(self, local: LocalContainer, sidecar: Sidecar) -> None:
        """What follows may need it, as a migration needs the proxy to its database."""
        while as_asked(sidecar.container.start_check) and not local.gate.has_started:
            await self._probed.wait()

    def have_begun(self, entry: LocalTask, attempt: int) -> bool:
        """Whether there are any of that *attempt* at the task."""
        return any(attempt_of(state.id) == attempt for state in self._of(entry))

    def _recall(
        self, entry: LocalTask, task: TaskAssignment, sidecar: Sidecar
    ) -> list[ContainerState]:
        """Return a sidecar's containers; take over the last if an earlier daemon made it."""
        states = self._of(entry, sidecar.name)
        if states and (local := entry.sidecars[sidecar.name]).container != states[-1].id:
            state = states[-1]
            view = containers.part_of(task, sidecar, _users_of(state))
            local.container, local.config = state.id, self._factory.recall(view, state)
            local.restarts = len(states) - 1
            self._executor.adopt(local, state)  # it may have ended since
            self.expect(entry, task)
        return states

    def expect(self, entry: LocalTask, task: TaskAssignment) -> None:
        """The task is not ready while one of its containers is yet to be started, or again."""
        for one in task.template.sidecars:
            states = self._of(entry, one.name)
            if states and states[-1].exit is not None:
                is_due = restarts_sidecar(task.template, one, entry.exit_of(states[-1]))
            else:
                is_due = not states or states[-1].status is Status.CREATED
            if is_due and not one.is_awaited:
                entry.sidecars.setdefault(one.name, LocalContainer()).health = HealthLog(
                    Health.STARTING
                )

    async def keep(self, entry: LocalTask, task: TaskAssignment) -> None:
        """Keep those running that live beside the task's own container, until cancelled.

        When that has ended well, return as soon as those have ended that the task waits for.
        """
        async with trio.open_nursery() as nursery:
            async with trio.open_nursery() as awaited:
                for sidecar in task.template.sidecars:
                    if not sidecar.is_awaited:
                        ends = sidecar in task.template.awaited
                        place = awaited if ends else nursery
                        place.start_soon(self._keep_one, entry, task, sidecar)
            if not self._has_ended(entry, entry.container):
                await trio.sleep_forever()
            nursery.cancel_scope.cancel()

    def go_on(self, entry: LocalTask, task: TaskAssignment, container: str) -> bool:
        """Whether the task goes on without its own *container*, which has ended well."""
        return self._has_ended(entry, container) and any(
            not states or states[-1].exit is None
            for states in (self._of(entry, one.name) for one in task.template.awaited)
        )

    def failed(self, entry: LocalTask, task: TaskAssignment) -> ContainerState | None:
        """A container that the task waits for, at its start or its end, and that has failed."""
        among = (c for c in task.template.sidecars if c.is_awaited or c in task.template.awaited)
        found = (state for one in among for state in self._of(entry, one.name))
        return next((one for one in found if one.exit and not entry.exit_of(one).succeeded), None)

    def _has_ended(self, entry: LocalTask, container: str) -> bool:
        state = self._supervisor.state_of(container)
        return state is not None and state.exit is not None and entry.exit_of(state).succeeded

    async def end(self, entry: LocalTask) -> None:
        """Stop all that run; last the sidecars that came first, each after all that followed."""
        early = [one for one in _sidecars_of(entry) if one.init and not one.is_awaited]
        await self._end(entry, [one for one in _sidecars_of(entry) if one not in early])
        for one in reversed(early):
            await self._end(entry, [one])

    async def end_dependent(self, entry: LocalTask, task: TaskAssignment) -> None:
        """Stop those that the kernel would kill when the task's own container ends."""
        if "pid" in task.template.shares:
            await self._end(entry, [one for one in task.template.sidecars if not one.init])

    async def _end(self, entry: LocalTask, sidecars: Sequence[Sidecar]) -> None:
        if not sidecars:
            return
        async with trio.open_nursery() as nursery:
            for one in sidecars:
                for state in self._of(entry, one.name):
                    if state.status.alive:
                        stop = partial(self._stop, one, state)
                        nursery.start_soon(self._attempt, entry, one.name, stop)

    async def _stop(self, sidecar: Sidecar, state: ContainerState) -> None:
        hooks = sidecar.container.pre_stop
        await self._executor.stop_after_hooks(state.id, hooks, state.spec.stop_grace)

    async def keep_logs(self, entry: LocalTask) -> None:
        """The task has ended: its sidecars are cleared away, too."""
        for state in self._of(entry):
            await self._exited.keep_log(entry, state.id)

    async def remove_groups(self, entry: LocalTask) -> None:
        """The task has ended and keeps its files, but needs no control groups."""
        for state in self._of(entry):
            await self._supervisor.table.remove_groups(state.id)

    async def clear(self, entry: LocalTask) -> None:
        """Remove all that there are, also of earlier attempts at the task."""
        # The one that failed goes last: without it the next daemon would go on with the others.
        failed = self.failed(entry, entry.task) if entry.task else None
        for state in sorted(self._of(entry), key=lambda state: state is failed):
            await self._exited.remove(state.id)
        entry.sidecars.clear()

    def _of(self, entry: LocalTask, name: str = "") -> list[ContainerState]:
        """The containers of its sidecars, or of one of them, oldest first."""
        made = (
            id_ for key, local in entry.sidecars.items() if name in ("", key) for id_ in local.made
        )
        return [state for state in map(self._supervisor.state_of, made) if state is not None]

    async def _attempt(
        self, entry: LocalTask, name: str, work: Callable[[], Awaitable[object]]
    ) -> bool:
        """Do *work* on a sidecar; what fails with it is shown, but does not end the task."""
        reason = ""
        try:
            await work()
        except* Exception as failures:
            reason = self._why(entry.key, failures)
            logger.warning("sidecar failed task=%s name=%s reason=%s", entry.id, name, reason)
            self._complain(entry, name, reason)
        return not reason

    def _complain(self, entry: LocalTask, name: str, reason: str) -> None:
        """Say with the task what is wrong with a sidecar; "": nothing any more."""
        beginning = f"container {name}: "
        if reason or entry.error.startswith(beginning):
            entry.error = f"{beginning}{reason}" if reason else ""
            self._tell(entry)

    async def _keep_one(self, entry: LocalTask, task: TaskAssignment, sidecar: Sidecar) -> None:
        failures = 0
        # The task is not ready while one of its containers is not there.
        absent = HealthLog(Health.STARTING)
        local = entry.sidecars.setdefault(sidecar.name, LocalContainer(health=absent))
        while True:
            states = self._recall(entry, task, sidecar)
            state = states[-1] if states else None
            if state is None or state.status is Status.CREATED:
                if await self._attempt(
                    entry, sidecar.name, partial(self._start, entry, task, sidecar)
                ):
                    failures = 0
                    continue
                failures += 1
            elif state.exit is None:
                if await self._attempt(
                    entry, sidecar.name, partial(self._follow, entry, sidecar, state)
                ):
                    continue
            elif not restarts_sidecar(task.template, sidecar, entry.exit_of(state)):
                local.health, local.gate, local.owes_hooks = HealthLog(), Gate(), False
                self._tell(entry)
                return
            else:
                if state.started_at and state.exit.finished_at - state.started_at > LOCAL_WINDOW:
                    local.restarts = 0
                local.health, local.gate = absent, Gate()
                text = entry.exit_of(state).text.removeprefix("task: ") or "ended"
                self._complain(entry, sidecar.name, f"{text}; it is started again")
                await _back_off(local, local.restarts)
                local.restarts += 1
                await self._forget(states[:-1])
                if await self._attempt(
                    entry, sidecar.name, partial(self._start, entry, task, sidecar)
                ):
                    continue
                failures += 1
            await _back_off(local, failures)

    async def _forget(self, states: Sequence[ContainerState]) -> None:
        """Remove the containers before the last one that ended, whose log tells why."""
        for state in states:
            await self._exited.remove(state.id)

    async def _start(self, entry: LocalTask, task: TaskAssignment, sidecar: Sidecar) -> None:
        own = self._supervisor.state_of(entry.container)
        assert own is not None, "sidecars are created after the task's own container"
        local = entry.sidecars.setdefault(sidecar.name, LocalContainer())
        states = self._of(entry, sidecar.name)
        # Of a job whose own container was faster there is nothing left to share but the network.
        partner = 0 if sidecar.init or not own.status.running else own.pid
        is_made = states and states[-1].status is Status.CREATED
        if not is_made or local.partner != partner:
            filled = await self._factory.fill_in(task)
            asked = next(c for c in filled.template.sidecars if c.name == sidecar.name)
            view = containers.part_of(filled, asked, _users_of(own))
            image = await self._factory.image_of(view, lambda _: None)
            # Of one process with its other namespaces: so they have one owner, too.
            holder = partner
            if entry.netns == "private" and own.status.alive:
                holder = own.pid  # the network `none` has no file
            netns = f"/proc/{holder}/ns/net" if holder and entry.netns != "host" else entry.netns
            host = await self._factory.host_of(view, netns, partner)
            life = int(states[-1].id.rpartition(".")[2]) + 1 if states else 0
            container = sidecar_id(entry.container, sidecar.name, life)
            local.made = (*(state.id for state in states), container)
            lender = own if sidecar.is_awaited else None
            try:
                local.config = await self._factory.make(container, view, image, host, lender)
            except RuntimeFailure, OSError:
                if not partner or not await is_ending(self._supervisor, own.id):
                    raise
                await self._start(entry, task, sidecar)  # its namespaces went meanwhile
                return
            local.container, local.partner = container, partner
            await self._exited.note_ends(entry, container)
        local.begin(_checks_of(sidecar, local))
        note_readiness(self._executor, entry)
        try:
            await self._executor.start(local.container)
        except RuntimeFailure as failure:
            if failure.step == "execute":  # its exit code says less
                await self._executor.blame(local.container, str(failure))
            raise
        self._tell(entry)
        await self._after_start(entry, sidecar)

    async def _after_start(self, entry: LocalTask, sidecar: Sidecar) -> None:
        local = entry.sidecars[sidecar.name]
        if not local.owes_hooks:
            return
        hooks = sidecar.container.post_start
        if fault := await self._executor.run_post_start(local, hooks):
            await self._executor.stop(local.container)
            raise UnusableTemplate(f"container {sidecar.name}: {fault}")
        if local.owes_hooks and not sidecar.is_awaited:
            return  # it has ended, and _keep_one decides whether the task is ready without it
        local.owes_hooks = False
        note_readiness(self._executor, entry)
        self._tell(entry)

    async def _follow(self, entry: LocalTask, sidecar: Sidecar, state: ContainerState) -> None:
        """Return when the container has ended; one that is not healthy any more is stopped."""
        await self._after_start(entry, sidecar)  # if that was cut off
        local = entry.sidecars[sidecar.name]

        def tell() -> None:
            self._probed.ring()
            self._complain(entry, sidecar.name, local.gate.error)
            self._tell(entry)

        async def find_fault() -> str:
            said = await self._executor.check(
                local,
                _checks_of(sidecar, local),
                health_changed=lambda _: self._tell(entry),
                gate_changed=tell,
            )
            return f"unhealthy: {said}"

        async def settle() -> None:
            await trio.sleep(SETTLED_SECONDS)
            self._complain(entry, sidecar.name, local.gate.error)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(settle)
            if entry.cause_of(state.id).fault or await self._executor.watch(local, find_fault):
                nursery.start_soon(self._stop, sidecar, state)
                await self._executor.wait(state.id)
            nursery.cancel_scope.cancel()


def _checks_of(sidecar: Sidecar, local: LocalContainer) -> Checks:
    if sidecar.is_awaited:  # an init container only has to end well
        hooks_only = replace(sidecar.container, start_check=None, ready_check=None)
        return Checks(health=None, template=hooks_only)
    health = as_asked(local.config.healthcheck) if local.config is not None else None
    return Checks(health=health, template=sidecar.container)


async def _back_off(local: LocalContainer, restarts: int) -> None:
    local.restart_in(SIDECAR_RESTARTS.delay_after(restarts))
    await local.wait_for_restart()


def _users_of(state: ContainerState) -> containers.Users:
    return "host" if state.spec.namespaces.user == "host" else "private"


def _sidecars_of(entry: LocalTask) -> tuple[Sidecar, ...]:
    task = entry.task or entry.gone
    assert task is not None, "an entry is made for a task"
    return task.template.sidecars
