"""Containers of removed tasks, which hold their volumes and images for a moment after their end.

The managers drop a task before its node drops the container. Scripts that waited for the first, as
`stack rm --detach=false` does, go on to remove what it used.
"""

from __future__ import annotations

import time
from collections.abc import Iterable

import trio

from swarmlet.api.backend import LocalNode
from swarmlet.cluster.session import Kind, TaskAssignment
from swarmlet.engine.taskids import TASK_ID
from swarmlet.model import Desired
from swarmlet.runtime.state import ContainerState

#: Seconds after its end for which such a container is waited for, and between two looks.
GONE_WITHIN, LOOK_EVERY = 5.0, 0.02


async def wait_departed(node: LocalNode, among: Iterable[str] | None = None) -> None:
    """Return when those of this moment, or those *among* some, are gone or have had their time."""
    states = map(node.supervisor.state_of, node.supervisor.containers if among is None else among)
    found = [one.id for one in states if one is not None and _departs(node, one)]
    with trio.move_on_after(GONE_WITHIN):
        while found := [id_ for id_ in found if node.supervisor.state_of(id_)]:  # noqa: ASYNC110
            await trio.sleep(LOOK_EVERY)


def _departs(node: LocalNode, state: ContainerState) -> bool:
    id_ = state.spec.annotations.get(TASK_ID)
    if not id_ or state.exit is None or time.time() - state.exit.finished_at > GONE_WITHIN:
        return False
    task = node.engine.network.assignment.find(Kind.TASK, id_, TaskAssignment)
    # A service that was removed has its id for a name.
    return task is None or task.desired is Desired.REMOVE or task.service_name == task.service
