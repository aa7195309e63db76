"""Whether this host has the processors that a container's limits name."""

from __future__ import annotations

import os
import re
from pathlib import Path

from swarmlet.agent.standalone.errors import Invalid
from swarmlet.agent.standalone.records import Limits


def check_cpus(limits: Limits) -> None:
    """Raises Invalid for more than this host has, as Docker does."""
    here = os.cpu_count() or 1
    if limits.nano_cpus > here * 1_000_000_000:
        text = f"range of CPUs is from 0.01 to {here}.00, as there are only {here} CPUs available"
        raise Invalid(text)
    _check_set(limits.cpuset_cpus, "CPUs", "cpu")
    _check_set(limits.cpuset_mems, "memory nodes", "node")


def _check_set(asked: str, what: str, folder: str) -> None:
    if not asked:
        return
    for first, last in re.findall(r"([0-9]{1,9})-([0-9]{1,9})", asked):
        if int(last) < int(first):
            raise Invalid(f"the range of {what} {first}-{last} ends before it begins")
    try:
        # Not `online`: cgroup v2 takes a set with some that are switched off.
        possible = Path(f"/sys/devices/system/{folder}/possible").read_text().strip()
    except OSError:
        return  # the start will say what the kernel makes of it
    if _highest(asked) > _highest(possible):
        raise Invalid(
            f"Requested {what} are not available - requested {asked[:80]}, available: {possible}"
        )


def _highest(ranges: str) -> int:
    return max(map(int, re.findall(r"[0-9]{1,9}", ranges)), default=0)
