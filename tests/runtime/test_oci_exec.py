"""Where and when `swarmlet-oci exec` runs a further process, on the real kernel."""

from __future__ import annotations

import pytest

from swarmlet.runtime.host import probe
from tests.runtime.bundles import Bench, document

pytestmark = pytest.mark.level4


def test_a_process_goes_into_groups_below_the_containers(bench: Bench) -> None:
    bench.call("run", "--detach", "-b", str(bench.bundle(document("sleep", "1000"))), "c")

    def moved(*flags: str) -> list[str]:
        lines = bench.call("exec", *flags, "c", "cat", "/proc/self/cgroup").stdout.splitlines()
        return [line.split(":")[1] for line in lines if line.endswith(":/sub")]

    for flags, said in (
        (("sub",), "there is no group"),
        (("sub/../..",), "leads out of the container's group"),
        (("nosuch:sub",), "no group of cgroup v1 for 'nosuch'"),
        (("sub", "--cgroup", "memory:sub"), "give one PATH"),
        ((":sub",), "give one PATH"),
    ):
        assert said in bench.call("exec", "--cgroup", *flags, "c", "true", code=255).stderr
    groups = {group.resolve() for group in bench.groups()}
    for group in groups:
        (group / "sub").mkdir()
        for name in ("cpuset.cpus", "cpuset.mems"):  # cgroup v1 takes no process without them
            if (group / "sub" / name).exists():
                (group / "sub" / name).write_text((group / name).read_text())
    assert len(moved("--cgroup", "sub")) == len(groups)
    assert moved("--cgroup", "/") == []
    if probe().hybrid:
        assert sorted(moved("--cgroup", "memory,pids:/sub")) == ["memory", "pids"]
    bench.call("delete", "--force", "c")
    assert bench.groups() == []
