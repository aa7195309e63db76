"""What a daemon stands on: what is missing is one sentence, and no riddle or traceback."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from overlay import modules
from swarmlet.daemon import preflight
from swarmlet.runtime import syscalls
from swarmlet.runtime.host import HostError

#: As on a kernel that cannot load its modules: there is no netlink socket of its firewall.
WITHOUT_NETFILTER = """
import errno, socket, struct, sys
from swarmlet.runtime import syscalls

LOAD, EQUAL, RETURN = 0x20, 0x15, 0x06
number = {"x86_64": 41, "aarch64": 198}[__import__("os").uname().machine]
code = [
    (LOAD, 0, 0, 0), (EQUAL, 0, 3, number),       # socket(2)
    (LOAD, 0, 0, 32), (EQUAL, 0, 1, 12),          # its protocol: NETLINK_NETFILTER
    (RETURN, 0, 0, 0x00050000 | errno.EPROTONOSUPPORT), (RETURN, 0, 0, 0x7FFF0000),
]
syscalls.load_seccomp(b"".join(struct.pack("=HBBI", *one) for one in code))
from overlay.nftables import NftError, open_nft
try:
    open_nft()("list ruleset\\n")
except NftError as error:
    print("refused:", error.strerror)
"""


@pytest.mark.level4
def test_a_kernel_without_nftables_does_not_end_the_process() -> None:
    done = subprocess.run(
        [sys.executable, "-c", WITHOUT_NETFILTER], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    assert done.stdout.startswith("refused: the kernel does not let us use nftables: ")


def test_a_kernel_that_was_upgraded_is_to_be_booted(tmp_path: Path) -> None:
    assert modules.reason(tmp_path / "none", "6.1.0-30-amd64") == ""
    (tmp_path / "6.1.0-31-amd64").mkdir()
    assert "6.1.0-30-amd64 are gone, since it was upgraded: reboot" in modules.reason(
        tmp_path, "6.1.0-30-amd64"
    )
    assert modules.reason(tmp_path, "6.1.0-31-amd64") == ""


@pytest.mark.level4
def test_a_kernel_without_overlayfs_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    preflight.check_file_systems()
    assert not syscalls.has_file_system("no-such-thing")
    monkeypatch.setattr(syscalls, "has_file_system", lambda fstype: False)
    with pytest.raises(HostError, match="the kernel has no overlayfs"):
        preflight.check_file_systems()


@pytest.mark.parametrize("words", [["--log-level", "loud"], ["--config", "{config}"]])
def test_wrong_settings_have_the_exit_code_that_ends_the_service(
    words: list[str], tmp_path: Path
) -> None:
    config = tmp_path / "swarmlet.toml"
    config.write_text("stat_dir = '/x'\n")
    argv = [word.format(config=config) for word in words]
    done = subprocess.run(
        [sys.executable, "-m", "swarmlet.cli.main", "daemon", *argv],
        capture_output=True,
        text=True,
        check=False,
        env={**os.environ, "PYTHONPATH": str(Path(__file__).parents[2])},
    )
    assert done.returncode == 2
    assert done.stderr.count("\n") == 1
