"""`update`: what to write so that the limits that it names change, and the others stay.

Sync. As with runc, 0 says nothing and -1 lifts a limit. Memory and swap, and quota and period, are
written in pairs: the one that is not named is read from the group, which alone knows what earlier
updates did.
"""

from __future__ import annotations

import os

from swarmlet.fields.reader import Field
from swarmlet.runtime.cgroupfiles import read_if_there, read_number
from swarmlet.runtime.cgroups import V1_UNLIMITED, Driver, HybridDriver
from swarmlet.runtime.cgroupvalues import RATES
from swarmlet.runtime.oci.bundleplan import written
from swarmlet.runtime.oci.resources import check_resources, read_rates, read_resources
from swarmlet.runtime.specparts import Resources
from swarmlet.runtime.steps import SetLimit
from swarmlet.runtime.values import changed

#: What -1 lifts: its name in a spec, and its place in the document.
_LIFTED = {
    "memory_bytes": ("memory", "limit"),
    "memory_reservation_bytes": ("memory", "reservation"),
    "cpu_quota_us": ("cpu", "quota"),
    "pids_max": ("pids", "limit"),
}


def plan_update(node: Field, driver: Driver, group: str) -> tuple[Resources, list[SetLimit]]:
    """Return the limits that *node* sets, and all that is to be written. Raises SpecError."""

    def said(part: str, name: str) -> int:
        return node[part][name].integer(0)

    new, files = read_resources(node)
    memory, total = _memory_of(driver, group)
    if new.memory_bytes and not said("memory", "swap") and total is not None:
        new = changed(new, memory_swap_bytes=max(total, new.memory_bytes))
    if said("memory", "swap") > 0 and not said("memory", "limit"):
        new = changed(new, memory_bytes=memory)
    quota, period = _cpu_of(driver, group)
    if said("cpu", "period") <= 0 and period:
        new = changed(new, cpu_period_us=period)
    if said("cpu", "period") > 0 and not said("cpu", "quota"):
        new = changed(new, cpu_quota_us=quota)
    check_resources(new, node.path)
    driver.groups(group, new)  # refuses a limit for which the host has no controller

    # resets() asks only which limits there were.
    lifted = {field: 1 for field, place in _LIFTED.items() if said(*place) < 0}
    if driver.host.hybrid:
        lifted = {k: v for k, v in lifted.items() if driver.host.hierarchy(_LIFTED[k][0])}
    free = driver.resets(group, changed(Resources(), **lifted), new)
    if new.cpu_quota_us is None and period and (said("cpu", "period") or said("cpu", "quota")):
        free.append(_period_alone(driver, group, new.cpu_period_us))
    # Without its controller there is no limit to lift.
    free = [write for write in free if os.path.exists(write.path)]
    limits = driver.limits(group, changed(new, io=()))
    rates = [
        _rate_alone(driver, group, device, name, rate)
        for device, named in read_rates(node["blockIO"]).items()
        for name, rate in named.items()
    ]
    return new, [*free, *limits, *rates, *written(files, driver, group)]


def _memory_of(driver: Driver, group: str) -> tuple[int | None, int | None]:
    """Return the limit of memory, and that of memory and swap together."""
    if isinstance(driver, HybridDriver):
        names = ("limit_in_bytes", "memsw.limit_in_bytes")
        found = (read_number(f"{driver.path('memory', group)}/memory.{name}") for name in names)
        memory, total = (n if n is not None and n < V1_UNLIMITED else None for n in found)
        return memory, total
    memory = read_number(f"{driver.unified(group)}/memory.max")
    swap = read_number(f"{driver.unified(group)}/memory.swap.max")
    return memory, None if swap is None else swap + (memory or 0)


def _cpu_of(driver: Driver, group: str) -> tuple[int | None, int | None]:
    """Return quota and period; no period where the group has no such controller."""
    if isinstance(driver, HybridDriver):
        if driver.host.hierarchy("cpu") is None:
            return None, None
        files = f"{driver.path('cpu', group)}/cpu.cfs"
        return read_number(f"{files}_quota_us"), read_number(f"{files}_period_us")
    quota, _, period = read_if_there(f"{driver.unified(group)}/cpu.max").partition(" ")
    return int(quota) if quota.isdecimal() else None, int(period) if period else None


def _period_alone(driver: Driver, group: str, period: int) -> SetLimit:
    """It is for a quota that comes later."""
    if isinstance(driver, HybridDriver):
        return SetLimit(f"{driver.path('cpu', group)}/cpu.cfs_period_us", str(period))
    return SetLimit(f"{driver.unified(group)}/cpu.max", f"max {period}")


def _rate_alone(driver: Driver, group: str, device: str, name: str, rate: int) -> SetLimit:
    """The disk keeps its other rates. A rate has no sign, so it is 0 that lifts it."""
    v1, v2 = RATES[name]
    if isinstance(driver, HybridDriver):
        path = f"{driver.path('blkio', group)}/blkio.throttle.{v1}_device"
        return SetLimit(path, f"{device} {rate}")
    return SetLimit(f"{driver.unified(group)}/io.max", f"{device} {v2}={rate or 'max'}")
