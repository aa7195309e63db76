"""Stopping the containers of a task: first its clients leave, then they get their signals."""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial

import trio

from swarmlet.agent.causes import NO_CAUSE, WITH_HOST
from swarmlet.agent.companions import Companions
from swarmlet.agent.endings import Endings, let_clients_leave
from swarmlet.agent.entry import Entry
from swarmlet.agent.hooks import is_running, is_signalled, stop_politely
from swarmlet.agent.lifecycle import LINGER_SECONDS, Phase
from swarmlet.agent.remains import Remains
from swarmlet.cluster.session import ServiceView, TaskAssignment
from swarmlet.runtime.failures import NoSuchContainer
from swarmlet.runtime.supervisor import Supervisor
from swarmlet.util.records import dataclass

logger = logging.getLogger(__name__)

#: Seconds for which a host that shuts down waits for open connections, whatever a service allows.
HALT_DRAIN_MAX = 60.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Stopping:
    """*tell* is the worker's."""

    supervisor: Supervisor
    companions: Companions
    endings: Endings
    remains: Remains
    tell: Callable[[Entry], None]

    async def drain(
        self, entry: Entry, task: TaskAssignment, service: ServiceView | None, *, was_ready: bool
    ) -> None:
        """Return when the task may be given its signal, or at once if it has had that."""
        if not is_signalled(self.supervisor, entry.container):
            container = self.supervisor.state_of(entry.container)
            pids = partial(self._pids_of, entry)
            await let_clients_leave(task, service, container, was_ready=was_ready, pids=pids)

    def _pids_of(self, entry: Entry) -> list[int]:
        return [pid for id_ in entry.containers for pid in self.supervisor.driver.processes(id_)]

    async def stop(self, entry: Entry, task: TaskAssignment) -> None:
        """End the task's own container, after the companions that would die with it."""
        own = task.template.container

        async def stop() -> None:
            try:
                await stop_politely(self.supervisor, entry.container, own.pre_stop, own.stop_grace)
            except* NoSuchContainer:
                logger.warning("container vanished id=%s", entry.container)

        await self.companions.end_dependent(entry, task)
        await self.endings.stop(task.service, stop)

    async def halt(self, entry: Entry, task: TaskAssignment, service: ServiceView | None) -> None:
        """The host shuts down. The task is only said not to be ready: it goes on after the boot."""
        if entry.progress.phase is Phase.ENDED:
            return
        was_ready, entry.stopping = entry.ready, True
        entry.error = "its host shuts down"
        self.tell(entry)
        if is_running(self.supervisor, entry.container):
            with trio.move_on_after(HALT_DRAIN_MAX):
                if was_ready and task.endpoints:
                    # No leader says when all nodes have followed: it has not stopped this task.
                    await trio.sleep(LINGER_SECONDS)
                await self.drain(entry, task, service, was_ready=False)
        for state in filter(None, map(self.supervisor.state_of, entry.containers)):
            if state.status.alive and entry.cause_of(state.id) == NO_CAUSE:
                await self.remains.note_cause(entry, state.id, WITH_HOST)
        if is_running(self.supervisor, entry.container):
            await self.stop(entry, task)
        await self.companions.end(entry)
