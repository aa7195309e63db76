"""A task's limits change while its container runs."""

from __future__ import annotations

import logging

from swarmlet.agent.container import resources_of
from swarmlet.agent.entry import Entry
from swarmlet.agent.standalone.amendments import Amendments
from swarmlet.cluster.session import TaskAssignment
from swarmlet.runtime.failures import RuntimeFailure
from swarmlet.runtime.supervisor import Supervisor

logger = logging.getLogger(__name__)


async def adjust_limits(
    supervisor: Supervisor, amendments: Amendments | None, entry: Entry, task: TaskAssignment
) -> bool:
    """Give the container the limits that the task has now; False if its entry now says why not."""
    wanted = resources_of(task.template)
    if amendments is not None:
        wanted = await amendments.resources_of(task) or wanted
    state = supervisor.state_of(entry.container)
    if state is None or not state.status.alive or wanted in (state.spec.resources, entry.refused):
        return True
    try:
        await supervisor.update(entry.container, wanted)
    except RuntimeFailure as failure:
        entry.refused = wanted
        entry.message = f"started, with its limits as before: {failure}"
        logger.warning("limits not changed id=%s reason=%s", entry.id, failure)
        return False
    return True
