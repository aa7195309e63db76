"""swarmlet-oci in a unit of Type=notify."""

from __future__ import annotations

import os
import socket
import subprocess
from pathlib import Path

import pytest

from tests.runtime.bundles import Bench, document, with_users

pytestmark = pytest.mark.level4


@pytest.mark.parametrize("way", ["run", "terminal"])
def test_systemd_hears_what_the_container_says_of_itself(bench: Bench, way: str) -> None:
    made = document("sh", "-c", "echo $NOTIFY_SOCKET; exec sleep 20")
    made["process"]["terminal"] = way == "terminal"
    name = f"swarmlet-test-{os.urandom(8).hex()}"
    with (
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd,
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as command,
        subprocess.Popen(
            [*bench.argv, "run", "c"],
            cwd=bench.bundle(made),
            env={**os.environ, "NOTIFY_SOCKET": f"@{name}"},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            text=True,
        ) as caller,
    ):
        try:
            systemd.bind(f"\0{name}")
            systemd.settimeout(20)
            assert caller.stdout
            inside = caller.stdout.readline().strip()
            pid = bench.state("c")["pid"]
            command.connect(f"/proc/{pid}/root{inside}")
            command.send(b"STATUS=up\rMAINPID=7\nREADY=1\n")
            assert systemd.recv(99) == b"STATUS=up\nREADY=1"
            command.send(b"WATCHDOG=1")
            assert systemd.recv(99) == b"WATCHDOG=1"
        finally:
            bench.call("delete", "--force", "c")


def test_a_folder_bound_to_run_is_left_alone(bench: Bench, tmp_path: Path) -> None:
    made = document("sh", "-c", 'test -z "$NOTIFY_SOCKET"')
    bind = {"destination": "/run", "source": str(tmp_path), "options": ["bind", "ro"]}
    made["mounts"] = [*made["mounts"], bind]
    env = {**os.environ, "NOTIFY_SOCKET": str(tmp_path / "none")}
    bench.call("run", "-b", str(bench.bundle(made)), "c", env=env)


def test_it_runs_in_a_root_that_its_users_cannot_write_to(bench: Bench, tmp_path: Path) -> None:
    bundle = bench.bundle(with_users(document("sh", "-c", 'test -z "$NOTIFY_SOCKET"')))
    (bench.rootfs / "run").mkdir(exist_ok=True)
    env = {**os.environ, "NOTIFY_SOCKET": str(tmp_path / "none")}
    bench.call("run", "-b", str(bundle), "c", env=env)
