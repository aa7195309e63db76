"""`swarmlet-oci update` changes what it is told to, and keeps the rest."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Field
from swarmlet.runtime import cgroups
from swarmlet.runtime.host import Hierarchy, Host
from swarmlet.runtime.oci.updating import plan_update
from tests.runtime.bundles import Bench, document

M = 1 << 20
#: 64 MiB of memory and 32 of swap, and half a CPU in periods of 50 ms.
V2 = {
    "memory.max": 64 * M,
    "memory.swap.max": 32 * M,
    "memory.low": M,
    "cpu.max": "25000 50000",
    "pids.max": 9,
}
MEMORY, TOTAL = "memory.limit_in_bytes", "memory.memsw.limit_in_bytes"
SOFT, QUOTA, PERIOD = "memory.soft_limit_in_bytes", "cpu.cfs_quota_us", "cpu.cfs_period_us"
V1 = {MEMORY: 64 * M, TOTAL: 96 * M, SOFT: M, QUOTA: 25_000, PERIOD: 50_000, "pids.max": 9}


def changes(root: Path, files: dict[str, Any], asked: dict[str, Any]) -> dict[str, str]:
    """Return what is different after the update of a group with these *files*."""
    group = root / "p" / "c"
    group.mkdir(parents=True)
    for name, value in files.items():
        (group / name).write_text(f"{value}\n")
    v1 = (Hierarchy(str(root), ("memory", "cpu", "pids")),) if MEMORY in files else ()
    driver = cgroups.driver(Host(unified=str(root), hierarchies=v1), "p")
    _, writes = plan_update(Field(asked, "resources"), driver, "c")
    last = {Path(write.path).name: write.value for write in writes}
    return {name: value for name, value in last.items() if value != str(files.get(name))}


@pytest.mark.parametrize(
    ("asked", "v2", "v1"),
    [
        ({"memory": {"limit": 0, "swap": 0}, "cpu": {"quota": 0}, "pids": {"limit": 0}}, {}, {}),
        (
            {"memory": {"limit": 80 * M}},
            {"memory.max": 80 * M, "memory.swap.max": 16 * M},
            {MEMORY: 80 * M},
        ),
        (
            {"memory": {"limit": 128 * M}},
            {"memory.max": 128 * M, "memory.swap.max": 0},
            {MEMORY: 128 * M, TOTAL: 128 * M},
        ),
        ({"memory": {"swap": 128 * M}}, {"memory.swap.max": 64 * M}, {TOTAL: 128 * M}),
        ({"memory": {"swap": -1}}, {"memory.swap.max": "max"}, {TOTAL: -1}),
        (
            {"memory": {"limit": -1}},
            {"memory.max": "max", "memory.swap.max": "max"},
            {MEMORY: -1, TOTAL: -1},
        ),
        ({"memory": {"reservation": -1}}, {"memory.low": 0}, {SOFT: -1}),
        ({"cpu": {"quota": 5000}}, {"cpu.max": "5000 50000"}, {QUOTA: 5000}),
        ({"cpu": {"period": 80_000}}, {"cpu.max": "25000 80000"}, {PERIOD: 80_000}),
        ({"cpu": {"quota": -1}}, {"cpu.max": "max 50000"}, {QUOTA: -1}),
        (
            {"cpu": {"quota": -1, "period": 9000}},
            {"cpu.max": "max 9000"},
            {QUOTA: -1, PERIOD: 9000},
        ),
        ({"pids": {"limit": -1}}, {"pids.max": "max"}, {"pids.max": "max"}),
    ],
)
def test_only_what_is_named_changes(
    tmp_path: Path, asked: dict[str, Any], v2: dict[str, Any], v1: dict[str, Any]
) -> None:
    for name, files, wanted in (("v2", V2, v2), ("v1", V1, v1)):
        assert changes(tmp_path / name, files, asked) == {k: str(v) for k, v in wanted.items()}


@pytest.mark.parametrize(
    ("asked", "wanted"),
    [
        ({"memory": {"limit": M}}, {"memory.max": str(M)}),
        ({"cpu": {"period": 9000}}, {"cpu.max": "max 9000"}),
        ({"pids": {"limit": -1}}, {}),
    ],
)
def test_what_has_no_limit_gets_none(tmp_path: Path, asked: dict[str, Any], wanted: Any) -> None:
    files = {"memory.max": "max", "memory.swap.max": "max", "cpu.max": "max 100000"}
    assert changes(tmp_path, files, asked) == wanted


def test_memory_and_swap_together_are_not_less_than_the_memory(tmp_path: Path) -> None:
    with pytest.raises(SpecError, match=r"resources\.memory\.swap: is memory and swap together"):
        changes(tmp_path, V2, {"memory": {"swap": 32 * M}})


@pytest.mark.level4
def test_limits_are_taken_as_they_are_written_for_runc(bench: Bench) -> None:
    made = document("true")
    made["linux"]["resources"]["Pids"] = {"Limit": 20}
    bench.call("create", "-b", str(bench.bundle(made)), "c")
    (limit,) = (file for group in bench.groups() for file in group.glob("pids.max"))
    assert limit.read_text() == "20\n"
    bench.call("update", "-r", "-", "c", stdin=None, input=b'{"PIDs": {"Limit": 30}}')
    bench.call("update", "--kernel-memory=50M", "--blkio-weight=0", "--cpu-rt-period=0", "c")
    assert limit.read_text() == "30\n"
