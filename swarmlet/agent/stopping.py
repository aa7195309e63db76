"""Stopping the containers of a task: first its clients leave, then they get their signals."""

from __future__ import annotations

import logging
from functools import partial

from swarmlet.agent.companions import Companions
from swarmlet.agent.endings import Endings, let_clients_leave
from swarmlet.agent.entry import Entry
from swarmlet.agent.hooks import is_signalled, stop_politely
from swarmlet.quickclass import dataclass
from swarmlet.runtime.failures import NoSuchContainer
from swarmlet.runtime.supervisor import Supervisor
from swarmlet.session import ServiceView, TaskAssignment

logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class Stopping:
    supervisor: Supervisor
    companions: Companions
    endings: Endings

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
