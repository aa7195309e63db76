"""Users of their own for containers that crun and runc make: what holds for ours holds for theirs.

The tests are those of test_users.py and test_external.py, with both in every spec. Not among them:
to join another container's users, which is refused by name, and a network that the host owns: crun
joins it, runc enters the users first and then may not.
"""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarmlet.runtime.spec import Namespaces
from tests.runtime.lab import Lab
from tests.runtime.test_external import (
    test_adopted_after_daemon_and_zygote_were_killed,
    test_exec_signals_limits_and_statistics,
    test_terminals,
    test_the_umask_of_an_exec_and_the_mode_of_a_tmpfs,
)
from tests.runtime.test_users import (
    test_a_device_by_request,
    test_an_entrypoint_can_change_the_mode_of_its_output,
    test_confined_as_any_other,
    test_failures_leave_nothing,
    test_file_capabilities_of_the_image_hold,
    test_files_are_the_containers_own_and_count_from_zero_on_the_disk,
    test_network_of_its_own_users,
    test_output_can_be_opened_again_by_anyone,
    test_root_is_nobody_outside,
    test_secrets_users_and_exec,
    test_what_cannot_be_mapped_is_shown_as_it_is,
)

__all__ = [
    "test_a_device_by_request",
    "test_adopted_after_daemon_and_zygote_were_killed",
    "test_an_entrypoint_can_change_the_mode_of_its_output",
    "test_confined_as_any_other",
    "test_exec_signals_limits_and_statistics",
    "test_failures_leave_nothing",
    "test_file_capabilities_of_the_image_hold",
    "test_files_are_the_containers_own_and_count_from_zero_on_the_disk",
    "test_network_of_its_own_users",
    "test_output_can_be_opened_again_by_anyone",
    "test_root_is_nobody_outside",
    "test_secrets_users_and_exec",
    "test_terminals",
    "test_the_umask_of_an_exec_and_the_mode_of_a_tmpfs",
    "test_what_cannot_be_mapped_is_shown_as_it_is",
]

pytestmark = pytest.mark.level4


@pytest.fixture(params=["runc", "crun"])
def program(request: pytest.FixtureRequest) -> str:
    path: str | None = shutil.which(request.param)
    if path is None:
        pytest.fail(f"this test needs {request.param}: apt install {request.param}")
    return path


@pytest.fixture
def lab(layer: Path, program: str) -> Iterator[Lab]:
    """In a folder that others than root may pass, as /run/swarmlet is."""
    with tempfile.TemporaryDirectory(prefix="swarmlet-") as base:
        lab = Lab(Path(base), layer)
        for folder in (lab.base, lab.run_dir):
            folder.mkdir(exist_ok=True)
            folder.chmod(0o711)
        lab.defaults = {"runtime": program, "namespaces": Namespaces(user="private")}
        null = os.stat("/dev/null")
        yield lab
        lab.clean()
        assert os.stat("/dev/null").st_uid == null.st_uid, "the host's device is the host's"


@pytest.mark.parametrize("kind", ["ipc", "network", "uts", "cgroup"])
async def test_other_namespaces_of_the_host(lab: Lab, kind: str) -> None:
    file = {"network": "net"}.get(kind, kind)
    namespaces = Namespaces(user="private", **{kind: "host"})
    script = f"readlink /proc/self/ns/{file}; test -d /proc/1 -a -d /sys/class -a -d /dev/mqueue"
    code, text = await lab.run("sh", "-c", script, namespaces=namespaces)
    assert (code, text) == (0, os.readlink(f"/proc/self/ns/{file}") + "\n")
