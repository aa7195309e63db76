"""Waiting for a container's connections, at the moments when the container ends."""

from __future__ import annotations

import trio

from swarmlet.agent.readiness import wait_unused
from swarmlet.runtime.spec import ContainerSpec, Process, Root
from swarmlet.runtime.state import ContainerState, Status

#: More than the kernel gives: no process has it.
GONE = 1 << 23


async def test_a_container_that_ends_while_it_is_drained_has_no_connections() -> None:
    spec = ContainerSpec(process=Process(args=("web",)), root=Root(layers=("/",)))
    ended = ContainerState(id="web.0", spec=spec, status=Status.RUNNING, created_at=0.0, pid=GONE)
    with trio.fail_after(60):
        await wait_unused(ended)
