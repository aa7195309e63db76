"""The limits of a container: of `POST /containers/create`, of `update` and of services. Pure.

Swarmlet's own are NetworkIn and NetworkOut, bits a second, 0 for "not said", -1 for no limit; and
HugePages, `[{"PageSize": "2MB", "Limit": bytes}]`, -1 for no limit.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from dataclasses import fields as fields_of
from dataclasses import replace

from swarmlet.docker.units import parse_size
from swarmlet.engine.records import IoLimit, Limits
from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import INTEGER_MAX, Fields, without_empty
from swarmlet.model import Resources
from swarmlet.model.validation import check_bandwidth

#: Docker's minimum: with less no process can start.
MEMORY_BYTES_MIN = 6 << 20
#: The least that the kernel takes.
CPU_QUOTA_US_MIN = 1000
#: A page size as the kernel's control files name it.
PAGE_SIZE = re.compile(r"[1-9][0-9]*[KMG]B")

#: Docker's lists of block devices' limits, and what they are called in an IoLimit.
RATES = {
    "BlkioDeviceReadBps": "read_bytes",
    "BlkioDeviceWriteBps": "write_bytes",
    "BlkioDeviceReadIOps": "read_operations",
    "BlkioDeviceWriteIOps": "write_operations",
}
LIFTED = -1


def read_limits(host: Fields, *, zero_lifts_pids: bool = False) -> Limits:
    """What a HostConfig, or the body of `update`, asks for: to be merged. Raises SpecError."""
    pids = host.field("PidsLimit").integer_or_none(most=INTEGER_MAX)
    limits = Limits(
        memory_bytes=host.integer("Memory", least=0),
        memory_swap_bytes=host.integer("MemorySwap", least=-1),
        memory_reservation_bytes=host.integer("MemoryReservation", least=0),
        nano_cpus=host.integer("NanoCpus", least=0),
        cpu_period_us=host.integer("CpuPeriod", least=0),
        cpu_quota_us=host.integer("CpuQuota", least=-1),
        cpu_shares=host.integer("CpuShares", least=0),
        cpuset_cpus=host.text("CpusetCpus"),
        cpuset_mems=host.text("CpusetMems"),
        pids=LIFTED if pids == 0 and zero_lifts_pids else max(pids or 0, LIFTED),
        io=_read_io(host),
        network_in=read_bandwidth(host, "NetworkIn"),
        network_out=read_bandwidth(host, "NetworkOut"),
        huge_pages=dict(_read_huge_pages(entry) for entry in host.children("HugePages")),
        io_weight=_read_weight(host, "BlkioWeight"),
        swappiness=read_swappiness(host),
        realtime_us=host.integer("CpuRealtimeRuntime", least=0),
        realtime_period_us=host.integer("CpuRealtimePeriod", least=0),
    )
    if 0 < limits.memory_bytes < MEMORY_BYTES_MIN:
        raise SpecError(host.at("Memory"), "Minimum memory limit allowed is 6MB")
    if 0 < limits.memory_swap_bytes < limits.memory_bytes:
        reason = "Minimum memoryswap limit should be larger than memory limit"
        raise SpecError(host.at("MemorySwap"), reason)
    if limits.nano_cpus and (limits.cpu_quota_us or limits.cpu_period_us):
        reason = "Conflicting options: Nano CPUs and CPU Period or Quota cannot both be set"
        raise SpecError(host.at("NanoCpus"), reason)
    if limits.realtime_period_us and limits.realtime_us > limits.realtime_period_us:
        reason = "cpu real-time runtime cannot be higher than cpu real-time period"
        raise SpecError(host.at("CpuRealtimeRuntime"), reason)
    return limits


def read_first_limits(host: Fields) -> Limits:
    """Those of a new container, which has none to lift. Raises SpecError."""
    asked = replace(read_limits(host), oom_kill_disable=host.flag("OomKillDisable"))
    return merge_limits(Limits(), replace(asked, pids=max(asked.pids, 0)))


def read_swappiness(host: Fields) -> int | None:
    """None: as the host has it. Raises SpecError."""
    swappiness = host.integer("MemorySwappiness", -1)
    if not -1 <= swappiness <= 100:
        raise SpecError(host.at("MemorySwappiness"), "valid memory swappiness range is 0-100")
    return None if swappiness == -1 else swappiness


def _read_weight(fields: Fields, name: str) -> int:
    weight = fields.integer(name, least=0)
    if weight and not 10 <= weight <= 1000:
        raise SpecError(fields.at(name), "range of blkio weight is from 10 to 1000")
    return weight


def discarded(limits: Limits, controls: Collection[str]) -> list[str]:
    """Warn of what a container is made without, as Docker does where the kernel has no such limit.

    *controls* are what it has of runtime.host.CONTROLS. A compose file with one of these runs with
    both, then.
    """
    warnings = []
    if limits.swappiness == 0 and not limits.memory_bytes and "memory.swappiness" not in controls:
        warnings.append("MemorySwappiness: 0 has no effect without a limit; add --memory")
    if limits.swappiness and "memory.swappiness" not in controls:
        warnings.append("MemorySwappiness discarded: limit with --memory-swap")
    if limits.oom_kill_disable and "memory.oom_control" not in controls:
        warnings.append("OomKillDisable discarded: give more --memory, or --oom-score-adj")
    elif limits.oom_kill_disable and not limits.memory_bytes:
        warnings.append("OomKillDisable: without a limit the host may run out; add --memory")
    has_weights = any(name.endswith(".weight") for name in controls)
    if (limits.io_weight or any(limit.weight for limit in limits.io)) and not has_weights:
        warnings.append("Weight discarded: limit a device with --device-write-bps")
    if limits.realtime_us and "cpu.rt_runtime_us" not in controls:
        warnings.append("CpuRealtimeRuntime discarded: this kernel has no such limit")
    return warnings


def read_storage(host: Fields) -> int:
    """StorageOpt: Docker's `size`, in its words. Raises SpecError."""
    options = host.text_map("StorageOpt")
    size = options.pop("size", "")
    if options:
        raise SpecError(host.at("StorageOpt"), f"{min(options)!r} is not known; there is size=10G")
    try:
        return parse_size(size or "0")
    except ValueError as refused:
        raise SpecError(host.at("StorageOpt.size"), str(refused)) from None


def merge_limits(limits: Limits, asked: Limits) -> Limits:
    """What an update asks for, over what there is: only what it names changes."""
    given = {
        field.name: value
        for field in fields_of(Limits)
        if (value := getattr(asked, field.name)) not in (0, "", (), None)
    }
    if asked.swappiness is not None:
        given["swappiness"] = asked.swappiness
    # No swap at all is what a swappiness of 0 asks for, unless a limit of swap allows some.
    has_swap = limits.memory_swap_bytes not in (0, limits.memory_bytes)
    if asked.swappiness == 0 and asked.memory_bytes and not has_swap:
        given.setdefault("memory_swap_bytes", asked.memory_bytes)
    pages = {**limits.huge_pages, **asked.huge_pages}
    given["huge_pages"] = {size: limit for size, limit in pages.items() if limit != LIFTED}
    if "io" in given:
        given["io"] = _merge_io(limits.io, asked.io)
    if "nano_cpus" in given:
        given |= {"cpu_quota_us": 0, "cpu_period_us": 0}
    elif "cpu_quota_us" in given or "cpu_period_us" in given:
        given["nano_cpus"] = 0
        if limits.nano_cpus:  # a period alone limits nothing: keep the share that it has
            quota = limits.nano_cpus * asked.cpu_period_us // 1_000_000_000
            given.setdefault("cpu_quota_us", max(quota, CPU_QUOTA_US_MIN))
    merged = replace(limits, **given)
    if merged.memory_swap_bytes > 0 and not merged.memory_bytes:
        reason = "You should always set the Memory limit when using Memoryswap limit"
        raise SpecError("MemorySwap", reason)
    if 0 < merged.memory_swap_bytes < merged.memory_bytes:
        raise SpecError(
            "Memory",
            "Memory limit should be smaller than already set memoryswap limit, update the "
            "memoryswap at the same time",
        )
    if 0 < merged.memory_bytes < merged.memory_reservation_bytes:
        raise SpecError(
            "MemoryReservation",
            f"--memory-reservation {_mebibytes(merged.memory_reservation_bytes)} is more than "
            f"--memory {_mebibytes(merged.memory_bytes)}; reserve less, or allow more",
        )
    return merged


def _mebibytes(number: int) -> str:
    """The number as a flag takes it."""
    return f"{number / (1 << 20):.10g}m"


def _merge_io(limits: tuple[IoLimit, ...], asked: tuple[IoLimit, ...]) -> tuple[IoLimit, ...]:
    """Each device keeps what is not named of it; without any limit it is not looked for again."""
    merged = {limit.path: limit for limit in limits}
    for limit in asked:
        before = merged.get(limit.path, IoLimit(path=limit.path))
        names = (*RATES.values(), "weight")
        rates = {name: getattr(limit, name) or getattr(before, name) for name in names}
        lifted = {name: max(rate, 0) for name, rate in rates.items()}
        merged[limit.path] = IoLimit(path=limit.path, **lifted)
    return tuple(limit for limit in merged.values() if limit != IoLimit(path=limit.path))


def _read_io(host: Fields) -> tuple[IoLimit, ...]:
    """What is asked of each device; LIFTED for a rate of 0, which no merge may overlook."""
    found: dict[str, IoLimit] = {}
    for name, field in RATES.items():
        for entry in host.children(name):
            path, rate = entry.text("Path"), entry.integer("Rate", least=0)
            limit = found.get(path, IoLimit(path=path))
            found[path] = replace(limit, **{field: rate or LIFTED})  # type: ignore[arg-type]
    for entry in host.children("BlkioWeightDevice"):
        path = entry.text("Path")
        limit = found.get(path, IoLimit(path=path))
        found[path] = replace(limit, weight=_read_weight(entry, "Weight"))
    return tuple(found.values())


def _read_huge_pages(entry: Fields) -> tuple[str, int]:
    size, limit = entry.text("PageSize"), entry.integer("Limit", least=LIFTED)
    if not PAGE_SIZE.fullmatch(size):
        raise SpecError(entry.at("PageSize"), f"{size[:40]!r} is not a size of a page, such as 2MB")
    return size, limit


def read_bandwidth(fields: Fields, name: str) -> int:
    """Bits a second. Raises SpecError."""
    rate = fields.integer(name, least=-1)
    if rate > 0:
        check_bandwidth(rate, fields.at(name))
    return rate


def read_task_limit(fields: Fields | None) -> Resources:
    if fields is None:
        return Resources()
    resources = Resources(
        nano_cpus=fields.integer("NanoCPUs"),
        memory_bytes=fields.integer("MemoryBytes"),
        pids=max(fields.integer("Pids", least=-1), 0),  # -1 is "no limit", too
    )
    return resources


def write_task_limit(resources: Resources) -> dict[str, int]:
    return without_empty(
        {
            "NanoCPUs": resources.nano_cpus,
            "MemoryBytes": resources.memory_bytes,
            "Pids": resources.pids,
        }
    )
