"""Samples what containers use: the source of `stats`, of autoscaling and of CRI's statistics."""

from __future__ import annotations

import os
import time
from collections.abc import Sequence
from functools import lru_cache

from swarmlet.engine.records import ContainerRecord, Limits
from swarmlet.runtime.statistics import ContainerStats
from swarmlet.runtime.supervisor import Supervisor
from swarmlet.util.hostmemory import memory_bytes
from swarmlet.util.records import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Reading:
    """One sample of a container. *stats* is None for a container that does not run."""

    at: float
    stats: ContainerStats | None
    cpus: int
    memory_bytes: int  # of the host
    network_limits: tuple[int, int] = (0, 0)  # bits a second, in and out; 0: any


@lru_cache(1)
def _size_of_host(_second: int) -> tuple[int, int]:
    """Its processors and its memory: read once a second, not for each of hundreds of streams."""
    # Clients multiply by it a share of the time of all processors, wherever the daemon may run.
    return os.cpu_count() or 1, memory_bytes()


async def sample(supervisor: Supervisor, records: Sequence[ContainerRecord]) -> dict[str, Reading]:
    """Return one reading of each container, by its id. All are taken in one pass."""
    states = (supervisor.state_of(record.id) for record in records)
    running = [state.id for state in states if state is not None and state.status.running]
    stats = {one.id: one for one in await supervisor.stats(running)} if running else {}
    cpus, memory = _size_of_host(int(time.monotonic()))
    return {
        record.id: Reading(
            at=time.time(),
            stats=stats.get(record.id),
            cpus=cpus,
            memory_bytes=memory,
            network_limits=_network_limits(record.config.limits),
        )
        for record in records
    }


def _network_limits(limits: Limits) -> tuple[int, int]:
    return max(limits.network_in, 0), max(limits.network_out, 0)
