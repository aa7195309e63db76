"""Removing containers of tasks, without taking from the agent what it goes by.

The agent reads from an ended container how its task has fared, also after the daemon's restart.
"""

from __future__ import annotations

from contextlib import suppress

import trio

from swarmlet.agent.entry import companion_of
from swarmlet.api.backend import LocalNode
from swarmlet.runtime.failures import NoSuchContainer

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
