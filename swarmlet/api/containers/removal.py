"""Removing containers of tasks, without taking from the agent what it goes by.

The agent reads from an ended container how its task has fared, also after the daemon's restart.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

import trio

from swarmlet.agent.entry import attempt_of, companion_of
from swarmlet.agent.remains import by_task
from swarmlet.api.backend import LocalNode
from swarmlet.model import Desired
from swarmlet.runtime.failures import NoSuchContainer
from swarmlet.runtime.state import Status
from swarmlet.session import Kind, TaskAssignment

#: Seconds that the agent has to remove a killed container. It stops the companions first.
AGENT_SECONDS = 3.0


async def remove_running(node: LocalNode, container: str) -> None:
    """Its service starts another one in its place."""
    node.note_end_by_hand(container)
    node.standalone.amendments.note_removed(container)
    await node.supervisor.kill(container, "SIGKILL")
    with suppress(NoSuchContainer):  # the agent was faster
        await node.supervisor.wait(container)
    if companion_of(container):  # it stays: one that is missing counts as not started yet
        return
    with trio.move_on_after(AGENT_SECONDS):
        await wait_removed(node, container)
        return
    await node.supervisor.remove(container, force=True)


async def wait_removed(node: LocalNode, container: str) -> None:
    async with node.supervisor.subscribe() as changes:
        while node.supervisor.state_of(container) is not None:
            await anext(changes)


def spent_containers(node: LocalNode) -> Iterator[str]:
    """Yield those of tasks that are over, and those that a later attempt has replaced.

    A job whose end no manager has heard of is not over: without its container it could run again.
    """
    for id_, states in by_task(node.supervisor.containers.values()).items():
        task = node.standalone.network.assignment.find(Kind.TASK, id_, TaskAssignment)
        # A locked manager knows none of its tasks.
        is_wanted = task.desired <= Desired.RUNNING if task else node.status.in_swarm
        ended = [state.id for state in states if state.status is Status.EXITED]
        is_over = not is_wanted and len(ended) == len(states)
        yield from (one for one in ended if is_over or attempt_of(one) < attempt_of(states[-1].id))
