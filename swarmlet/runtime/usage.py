"""What the running containers have used, read at once. Sync: call it in a worker thread."""

from __future__ import annotations

import os
import time
from collections.abc import Sequence
from pathlib import Path

from swarmlet.runtime.cgroups import Driver
from swarmlet.runtime.statistics import ContainerStats, parse_interfaces, parse_processors


def read_stats(
    driver: Driver, running: Sequence[tuple[str, int, bool]]
) -> dict[str, ContainerStats]:
    """Return the figures of *running*: id, pid and whether it has a network of its own."""
    readings = {}
    host = parse_processors(Path("/proc/stat").read_text(), os.sysconf("SC_CLK_TCK"))
    for container_id, pid, own_network in running:
        try:
            group = driver.read_stats(container_id)
            text = _interfaces_of(pid) if own_network else ""
        except OSError:
            continue  # it ended meanwhile
        interfaces = parse_interfaces(text)
        readings[container_id] = ContainerStats(container_id, time.time(), group, interfaces, host)
    return readings


def _interfaces_of(pid: int) -> str:
    with open(f"/proc/{pid}/net/dev", "rb", buffering=0) as file:
        return file.read().decode(errors="replace")  # a container may name one as it likes
