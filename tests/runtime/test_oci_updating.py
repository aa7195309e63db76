"""`swarmlet-oci update` changes what it is told to, and keeps the rest."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Field
from swarmlet.runtime import cgroupfiles, cgroups
from swarmlet.runtime.host import Hierarchy, Host
from swarmlet.runtime.oci.updating import plan_update
from swarmlet.runtime.steps import SetLimit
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
    v1 = (Hierarchy(str(root), ("memory", "cpu", "pids", "blkio")),) if MEMORY in files else ()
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
        (
            {"blockIO": {"throttleReadBpsDevice": [{"major": 8, "minor": 0, "rate": 9}]}},
            {"io.max": "8:0 rbps=9"},
            {"blkio.throttle.read_bps_device": "8:0 9"},
        ),
        (
            {"blockIO": {"throttleWriteIOPSDevice": [{"major": 8, "minor": 0, "rate": 0}]}},
            {"io.max": "8:0 wiops=max"},
            {"blkio.throttle.write_iops_device": "8:0 0"},
        ),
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
    made["linux"]["resources"]["memory"] = {"kernel": 50 * M}
    bench.call("create", "-b", str(bench.bundle(made)), "c")
    (limit,) = (file for group in bench.groups() for file in group.glob("pids.max"))
    assert limit.read_text() == "20\n"
    bench.call("update", "-r", "-", "c", stdin=None, input=b'{"PIDs": {"Limit": 30}}')
    bench.call("update", "--kernel-memory=50M", "--blkio-weight=0", "--cpu-rt-period=0", "c")
    assert limit.read_text() == "30\n"
    no_disk = {"throttleReadBpsDevice": [{"major": 4000, "minor": 77, "rate": M}]}
    refused = json.dumps({"pids": {"limit": 40}, "blockIO": no_disk}).encode()
    bench.call("update", "-r", "-", "c", stdin=None, input=refused, code=1)
    assert limit.read_text() == "30\n"


@pytest.mark.parametrize(
    ("name", "held", "asked", "back"),
    [
        ("cpu.max", "25000 50000", "max 9000", "25000 50000"),
        ("cpuset.cpus", "", "1", "0-3"),
        ("memory.oom_control", "oom_kill_disable 0\nunder_oom 0", "1", "0"),
        ("io.weight", "default 100\n8:0 50", "7", "default 100"),
        ("io.weight", "default 100\n8:16 50", "8:1 7", "8:1 default"),
        ("io.max", "8:16 rbps=4\n8:1 rbps=5 wbps=max", "8:1 wbps=7", "8:1 rbps=5 wbps=max"),
        ("io.max", "", "8:1 wbps=7", "8:1 rbps=max wbps=max riops=max wiops=max"),
        ("blkio.throttle.read_bps_device", "", "8:1 7", "8:1 0"),
    ],
)
def test_a_refused_limit_undoes_those_before_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str, held: str, asked: str, back: str
) -> None:
    monkeypatch.setattr(
        cgroupfiles, "write_control", lambda path, text: Path(path).write_text(text)
    )
    (tmp_path / "cpuset.cpus.effective").write_text("0-3\n")
    file = tmp_path / "c" / name
    file.parent.mkdir()
    file.write_text(f"{held}\n")
    writes = [SetLimit(str(file), asked), SetLimit(f"{tmp_path}/no/pids.max", "1")]
    with pytest.raises(FileNotFoundError):
        cgroupfiles.apply_limits(writes)
    assert file.read_text() == back
