"""Noticing that the kernel has killed a process for memory in a container that runs on.

The host has one counter of all such kills. Only when it has moved are the containers' own counters
read, so that the cost at rest does not grow with their number, and is the same for both versions of
control groups. A container's end needs none of this: its counter is read then.
"""

from __future__ import annotations

import logging
from contextlib import suppress

import trio

from swarmlet.runtime.cgroupfiles import read_flat
from swarmlet.runtime.state import ContainerState
from swarmlet.runtime.table import ContainerTable

logger = logging.getLogger(__name__)

#: Seconds between two looks at the host's counter, while a container has a limit of memory.
LOOK_EVERY = 1.0


async def watch_oom_kills(table: ContainerTable) -> None:
    """Keep `oom_kills` of the running containers in *table*, until cancelled."""
    seen = 0
    while True:
        async with table.subscribe() as changes:
            async for _, state in changes:
                if state is not None and _is_limited(state):
                    break
        while any(_is_limited(record.state) for record in table.records.values()):
            await trio.sleep(LOOK_EVERY)
            with suppress(OSError):  # out of descriptors, say: the next look finds the same
                kills = read_flat("/proc/vmstat").get("oom_kill", 0)
                if kills != seen:
                    await _count(table)
                seen = kills


def _is_limited(state: ContainerState) -> bool:
    return state.status.running and bool(state.spec.resources.memory_bytes)


async def _count(table: ContainerTable) -> None:
    for id_, record in list(table.records.items()):
        await trio.lowlevel.checkpoint()
        if record.state.status.running:
            kills = table.driver.oom_kills(id_)  # one read of a file that is not on a disk
            if kills > record.state.oom_kills:
                logger.warning("process killed for memory container=%s kills=%d", id_, kills)
                table.change(record, oom_kills=kills)
