"""Steps on the host's side, in a plain folder that stands for a hierarchy of cgroups."""

from __future__ import annotations

import errno
from pathlib import Path

import pytest

from swarmlet.runtime import cgroupfiles, hoststeps
from swarmlet.runtime.steps import MakeCgroup


@pytest.mark.parametrize("code", [errno.ENOENT, errno.ENODEV])
def test_a_cgroup_is_made_although_its_parent_is_pruned_meanwhile(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: int
) -> None:
    faults = [OSError(code, "pruned")]

    def read_control(path: str) -> str:
        if faults:
            Path(path).parent.rmdir()
            raise faults.pop()
        return "0-1"

    monkeypatch.setattr(cgroupfiles, "read_control", read_control)
    hoststeps._make_cgroup(MakeCgroup(str(tmp_path), "parent/web", inherit=("cpuset.cpus",)))
    assert (tmp_path / "parent/web").is_dir()
