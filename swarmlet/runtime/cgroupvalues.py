"""Limits in the units and words of the control files of cgroups. Pure."""

from __future__ import annotations

from swarmlet.runtime.spec import Resources
from swarmlet.runtime.steps import SetLimit

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

#: A rate of a disk: its name in a spec, in cgroup v1 and in v2.
RATES = {
    "read_bytes_per_second": ("read_bps", "rbps"),
    "write_bytes_per_second": ("write_bps", "wbps"),
    "read_operations_per_second": ("read_iops", "riops"),
    "write_operations_per_second": ("write_iops", "wiops"),
}


def throttles(resources: Resources) -> dict[tuple[str, str], int]:
    """Return the limits of block devices on v1: device and file -> bytes or operations a second."""
    return {
        (limit.device, f"blkio.throttle.{name}_device"): number
        for limit in resources.io
        for field, (name, _) in RATES.items()
        if (number := getattr(limit, field)) is not None
    }


def weights(resources: Resources, controls: Sequence[str]) -> list[tuple[str, str]]:
    """Return what to write to each file of weights: which of them counts is the disk's scheduler's.

    They begin at 10 for Docker and BFQ, and io.weight goes up to 10,000, as runc counts.
    """
    writes = []
    for file in ("blkio.bfq.weight", "io.bfq.weight", "io.weight"):
        if file not in controls:
            continue
        by_device = "blkio.bfq.weight_device" if file == "blkio.bfq.weight" else file
        asked = [(file, "", resources.io_weight)]
        asked += [(by_device, f"{limit.device} ", limit.weight) for limit in resources.io]
        for target, device, weight in asked:
            if weight is not None:
                number = 1 + (weight - 10) * 9999 // 990 if file == "io.weight" else weight
                writes.append((target, f"{device}{number}"))
    return writes


def huge_pages(resources: Resources) -> dict[str, str]:
    return {pages.page_size: str(pages.limit_bytes) for pages in resources.hugetlb}


def limit_huge_pages(group: str, limits: Mapping[str, str]) -> list[SetLimit]:
    """Return the writes to cgroup v2's files."""
    return [SetLimit(f"{group}/hugetlb.{size}.max", text) for size, text in limits.items()]


def lifted_huge_pages(old: Resources, new: Resources) -> dict[str, str]:
    kept = huge_pages(new)
    return {size: "max" for size in huge_pages(old) if size not in kept}


def weight_of_shares(shares: int) -> int:
    """Convert v1's cpu.shares (2 to 262144) to v2's cpu.weight (1 to 10000), as runc does."""
    return 1 + (shares - 2) * 9999 // 262142


def swap_total(resources: Resources) -> int | None:
    """Return memory and swap together; with a memory limit alone twice that, as Docker does."""
    if resources.memory_swap_bytes is not None:
        return resources.memory_swap_bytes
    return None if resources.memory_bytes is None else 2 * resources.memory_bytes
