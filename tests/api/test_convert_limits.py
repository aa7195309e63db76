"""The limits of a container: as they are asked for, and as an update changes them."""

from __future__ import annotations

import pytest

from swarmlet.api.convert.limits import discarded, merge_limits, read_first_limits, read_limits
from swarmlet.engine.records import IoLimit
from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Fields


def test_who_never_swaps_has_no_swap() -> None:
    memory = 64 << 20
    asked = {"Memory": memory, "MemorySwappiness": 0}

    def swap(before: dict[str, int], body: dict[str, int]) -> int:
        return merge_limits(
            read_limits(Fields(before)), read_limits(Fields(body))
        ).memory_swap_bytes

    assert swap({}, asked) == memory
    assert swap({}, asked | {"MemorySwap": -1}) == -1
    assert swap({}, asked | {"MemorySwappiness": -1}) == 0
    # An update leaves the swap that was allowed, and gives none to who had none.
    for had, has in ((1 << 30, 1 << 30), (-1, -1), (memory // 2, memory)):
        assert swap({"Memory": memory // 2, "MemorySwap": had}, asked | {"MemorySwap": 0}) == has
    with pytest.raises(SpecError, match="MemorySwappiness"):
        read_limits(Fields({"MemorySwappiness": 101}))


@pytest.mark.parametrize(
    ("asked", "quota"),
    [
        ({"CpuPeriod": 50_000}, 25_000),
        ({"CpuPeriod": 1000}, 1000),
        ({"CpuPeriod": 50_000, "CpuQuota": 5000}, 5000),
        ({"CpuPeriod": 50_000, "CpuQuota": -1}, -1),
    ],
)
def test_another_period_alone_keeps_the_share_of_cpus(asked: dict[str, int], quota: int) -> None:
    half = read_limits(Fields({"NanoCpus": 500_000_000}))
    merged = merge_limits(half, read_limits(Fields(asked)))
    assert (merged.nano_cpus, merged.cpu_quota_us) == (0, quota)


def test_what_this_kernel_lacks_is_discarded_with_a_warning() -> None:
    disk = {"Path": "/dev/sda", "Weight": 20}
    body = {"MemorySwappiness": 60, "BlkioWeightDevice": [disk], "CpuRealtimeRuntime": 9}
    limits = read_limits(Fields(body))
    assert (limits.swappiness, limits.io, limits.realtime_us) == (
        60,
        (IoLimit(path="/dev/sda", weight=20),),
        9,
    )
    words = ["MemorySwappiness", "Weight", "CpuRealtimeRuntime"]
    assert [text.split()[0] for text in discarded(limits, ())] == words
    assert discarded(limits, ("memory.swappiness", "io.weight", "cpu.rt_runtime_us")) == []
    usual = {"MemorySwappiness": -1, "BlkioWeightDevice": [], "BlkioWeight": 0}
    assert discarded(read_limits(Fields(usual)), ()) == []
    for wrong in ({"BlkioWeight": 9}, {"CpuRealtimeRuntime": 2, "CpuRealtimePeriod": 1}):
        with pytest.raises(SpecError):
            read_limits(Fields(wrong))


def test_the_oom_killer_is_turned_off_only_where_the_kernel_can() -> None:
    limits = read_first_limits(Fields({"OomKillDisable": True}))
    assert "discarded" in discarded(limits, ())[0]
    assert "add --memory" in discarded(limits, ("memory.oom_control",))[0]
    updated = merge_limits(limits, read_limits(Fields({"Memory": 1 << 26})))
    assert updated.oom_kill_disable
    assert discarded(updated, ("memory.oom_control",)) == []
