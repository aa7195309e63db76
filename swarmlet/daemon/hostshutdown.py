"""The host shuts down: its containers are stopped in order, while it still has network and disks.

Else they would get the init's last SIGTERM, whatever their stop signal, and one that ignores it
would hold the host up for a minute and a half. The next daemon starts them as after a power cut.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from typing import TYPE_CHECKING

import trio

from swarmlet.engine.container import Container
from swarmlet.engine.engine import Engine
from swarmlet.engine.executor import Executor
from swarmlet.engine.lifecycle import Stage
from swarmlet.engine.records import NO_CAUSE, WITH_HOST
from swarmlet.runtime.state import ContainerState
from swarmlet.util.waiting import leaf_of
lazy from swarmlet.cluster.state import SCHEMA
lazy from swarmlet.upgrade.layout import usable_level

if TYPE_CHECKING:
    from swarmlet.daemon.node import Node

logger = logging.getLogger(__name__)

#: Seconds that containers have to end in their own ways: a reboot must not wait for ever. Those
#: that are left then get their signal, and so long to heed it.
ORDERLY_SECONDS, LAST_GRACE = 300.0, 5.0
#: For all of it. What was killed and does not end waits for a disk or a server.
SECONDS_MAX = ORDERLY_SECONDS + 3 * LAST_GRACE
#: For replicated volumes to be flushed and unmounted after that.
UNMOUNT_SECONDS = 60.0
#: For other nodes to take them over, or for a writer that shuts down too to flush to this copy.
VOLUMES_SECONDS = 45.0
#: For a leader to find the next one. The other managers may be going off as well.
HANDOVER_SECONDS = 3.0
#: For systemd's answer. With GRACE of main.py it is less than the unit's TimeoutStopSec.
ASKING_SECONDS = 15.0


async def is_systemd_stopping() -> bool:
    """It sends the same SIGTERM as for a restart of the daemon, under which containers run on."""
    if await trio.Path("/run/systemd/system").is_dir():  # sd_booted(3)
        with trio.move_on_after(ASKING_SECONDS), suppress(OSError):
            asked = ["systemctl", "is-system-running"]
            said = await trio.run_process(asked, capture_stdout=True, check=False)
            return said.stdout.strip() == b"stopping"
    return False


async def stop_all(executor: Executor, *owners: Callable[[], Awaitable[None]]) -> None:
    """Let the *owners* of containers stop theirs, side by side, and then end what is left."""
    with trio.move_on_after(SECONDS_MAX):
        with trio.move_on_after(ORDERLY_SECONDS):
            async with trio.open_nursery() as nursery:
                for owner in owners:
                    nursery.start_soon(owner)
        await stop_each(executor, executor.supervisor.containers.values(), LAST_GRACE)


async def stop_standalone(engine: Engine) -> None:
    """Their loops note each end as ever, and remove those with `--rm`, but start none again."""

    async def stop(container: Container) -> None:
        with container.stopping():
            await container.wait_until(lambda: container.stage is not Stage.STARTING)
        if container.runs:
            await _stop(engine.executor, container.id, None)
        await container.wait_until(
            lambda: container.runs or container.stage not in (Stage.RUNNING, Stage.REMOVING)
        )

    engine.monitor.is_halted = True
    async with trio.open_nursery() as nursery:
        for container in engine.table.values():
            if container.stage in (Stage.STARTING, Stage.RUNNING):
                nursery.start_soon(stop, container)


async def hand_over(node: Node) -> None:
    """Hand over the volumes, then the lead. The next leader has to hear the farewell."""
    if usable_level(SCHEMA) == SCHEMA:  # else the leader may not know how to answer
        with trio.move_on_after(VOLUMES_SECONDS):
            await node.storage.hand_over()
    if (manager := node.manager) is not None and manager.term is not None:
        with trio.move_on_after(HANDOVER_SECONDS):
            await manager.stop()
            if not manager.replica.status.leads:
                await node.agent.link.wait_for_next_leader(node.id)


async def stop_each(
    executor: Executor, containers: Iterable[ContainerState], grace: float | None = None
) -> None:
    """Stop those that have a process, each with its own signal, and by default its own grace."""
    async with trio.open_nursery() as nursery:
        for state in containers:
            if state.status.alive:
                nursery.start_soon(_stop, executor, state.id, grace)


async def _stop(executor: Executor, container: str, grace: float | None) -> None:
    if executor.records.cause_of(container) == NO_CAUSE:
        await executor.records.store(container, cause=WITH_HOST)
    try:
        await executor.stop(container, grace=grace)
    except* Exception as failures:  # the others are stopped all the same
        logger.warning("container not stopped id=%s reason=%s", container, leaf_of(failures))
