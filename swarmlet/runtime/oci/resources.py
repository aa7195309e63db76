"""linux.resources of a config.json, and the file of `update --resources`: limits. Pure."""

from __future__ import annotations

lazy import re

from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Field
from swarmlet.runtime.ministdlib import fits
from swarmlet.runtime.specparts import DeviceRule, HugetlbLimit, IoLimit, Resources
from swarmlet.runtime.validation import validate_resources
from swarmlet.runtime.values import value

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator


#: Limits that only a bundle can have: field of the document, file of cgroup v1 and of v2.
_FILES = (
    ("memory", "swappiness", "memory.swappiness", ""),
    ("memory", "disableOOMKiller", "memory.oom_control", ""),
    ("cpu", "realtimePeriod", "cpu.rt_period_us", ""),
    ("cpu", "realtimeRuntime", "cpu.rt_runtime_us", ""),
    ("cpu", "burst", "cpu.cfs_burst_us", "cpu.max.burst"),
    ("cpu", "idle", "cpu.idle", "cpu.idle"),
    ("blockIO", "weight", "blkio.bfq.weight", "io.bfq.weight"),
)
#: Shorter: 0 is "nothing said" for these in every engine's document.
_THROTTLES = {
    "throttleReadBpsDevice": "read_bytes_per_second",
    "throttleWriteBpsDevice": "write_bytes_per_second",
    "throttleReadIOPSDevice": "read_operations_per_second",
    "throttleWriteIOPSDevice": "write_operations_per_second",
}


@value
class ControlFile:
    """What to write to a file of the container's group: *v1* or *v2*, where there is one.

    *path* is where it stands in the document.
    """

    path: str
    v1: str
    v2: str
    value: str


def read_resources(node: Field) -> tuple[Resources, tuple[ControlFile, ...]]:
    """Return the limits at *node*, and what else is to be written, also by `unified`.

    `memory.kernel` is passed over: config-linux.md advises against it, and kernels ignore it.
    """
    memory, cpu, pids = node["memory"], node["cpu"], node["pids"]
    for asked in (node["blockIO"]["leafWeight"], node["network"]["classID"]):
        if (asked.integer_or_none() or 0) > 0:
            asked.refuse("is not supported")
    for asked in (node["blockIO"]["weightDevice"], node["network"]["priorities"]):
        if any(asked.items()):
            asked.refuse("is not supported")
    if node["rdma"].is_given and node["rdma"].value:
        node["rdma"].refuse("is not supported")
    resources = Resources(
        memory_bytes=_positive(memory["limit"]),
        memory_swap_bytes=_swap(memory["swap"], memory["limit"]),
        memory_reservation_bytes=_positive(memory["reservation"]),
        cpu_quota_us=_positive(cpu["quota"]),
        cpu_period_us=_positive(cpu["period"]) or 100_000,
        cpu_shares=_positive(cpu["shares"]),
        cpuset_cpus=cpu["cpus"].text("") or None,
        cpuset_mems=cpu["mems"].text("") or None,
        pids_max=_positive(pids["limit"]),
        io=tuple(_throttles(node["blockIO"])),
        hugetlb=tuple(_huge_pages(node["hugepageLimits"])),
    )
    return resources, tuple(_files(node))


def _files(node: Field) -> Iterator[ControlFile]:
    for part, name, v1, v2 in _FILES:
        asked = node[part][name]
        wanted = int(asked.flag()) if name == "disableOOMKiller" else asked.integer_or_none()
        # A swappiness may be 0. For "not set" engines write -1, into a field without a sign.
        unset = (-1, 2**64 - 1) if name == "swappiness" else (0,)
        if wanted is not None and wanted not in unset:
            yield ControlFile(asked.path, v1, v2, str(wanted))
    for name, text in node["unified"].text_map().items():
        if not fits(r"[a-z]+\.[A-Za-z0-9_.]+", name):
            Field(name, f"{node.path}.unified").refuse(f"{name!r} is not a file of a group")
        yield ControlFile(f"{node.path}.unified.{name}", "", name, text)


#: A limit's name in a spec, and in the document.
_NAMES = {
    "memory_bytes": "memory.limit",
    "memory_swap_bytes": "memory.swap",
    "memory_reservation_bytes": "memory.reservation",
    "cpu_quota_us": "cpu.quota",
    "cpu_period_us": "cpu.period",
    "cpu_shares": "cpu.shares",
    "cpuset_cpus": "cpu.cpus",
    "cpuset_mems": "cpu.mems",
    "pids_max": "pids.limit",
}


def check_resources(resources: Resources, path: str) -> None:
    """Raise SpecError, in the document's words, for a limit that the kernel could not keep."""
    try:
        validate_resources(resources, path)
    except SpecError as refused:
        said = [refused.path, refused.reason]
        for ours, theirs in _NAMES.items():
            said = [re.sub(rf"\b{ours}\b", theirs, text) for text in said]
        raise SpecError(*said) from None


def _positive(node: Field) -> int | None:
    """A limit, where 0 and -1 both say that there is none."""
    value = node.integer_or_none()
    return value if value is not None and value > 0 else None


def _swap(node: Field, limit: Field) -> int | None:
    value = node.integer_or_none()
    if value is None or value == 0:
        # Without a value there is no limit: only Docker makes twice the memory of it.
        return -1 if _positive(limit) is not None else None
    return value


def read_rates(node: Field) -> dict[str, dict[str, int]]:
    """Return the rates that a blockIO names, by device and field of IoLimit; 0 lifts one."""
    found: dict[str, dict[str, int]] = {}
    for name, field in _THROTTLES.items():
        for item in node[name].items():
            major, minor = (item[n].integer(least=0, most=2**20 - 1) for n in ("major", "minor"))
            found.setdefault(f"{major}:{minor}", {})[field] = item["rate"].integer(least=0)
    return found


def _throttles(node: Field) -> Iterator[IoLimit]:
    for device, limits in read_rates(node).items():
        values = {name: value or None for name, value in limits.items()}
        yield IoLimit(device=device, **values)


def _huge_pages(node: Field) -> Iterator[HugetlbLimit]:
    for item in node.items():
        size = item["pageSize"].filled_text()
        if not fits(r"[1-9][0-9]*[KMG]B", size):
            item["pageSize"].refuse(f"must be like 2MB, not {size!r}")
        yield HugetlbLimit(page_size=size, limit_bytes=item["limit"].integer(least=0))


def read_rules(node: Field) -> Iterator[DeviceRule]:
    """Return the device rules at *node*, of which the last that fits an access decides."""
    for item in node.items():
        kind = item["type"].text("a") or "a"
        if kind not in ("a", "b", "c"):
            item["type"].refuse(f"must be a, b or c, not {kind!r}")
        access = item["access"].text("rwm") or "rwm"
        if set(access) - set("rwm"):
            item["access"].refuse(f"must be of the letters r, w and m, not {access!r}")
        numbers = (item[name].integer_or_none(least=-1) for name in ("major", "minor"))
        major, minor = (None if n is None or n < 0 else n for n in numbers)
        yield DeviceRule(
            allow=item["allow"].flag(),
            type="a" if kind == "a" else "b" if kind == "b" else "c",
            major=major,
            minor=minor,
            access=access,
        )
