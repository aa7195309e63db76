"""What the kernel tells of other programs need not be UTF-8: it cuts names after 15 bytes."""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest

from swarmlet.network.host import programs_of
from swarmlet.runtime.audit import command as audit
from swarmlet.runtime.pids import is_same_process, start_ticks
from swarmlet.runtime.supervisor import read_stats
from swarmlet.setup.uninstall import is_ours, sockets_within


@pytest.fixture
def program() -> Iterator[tuple[int, int]]:
    """The pid of a program whose name ends in half a letter, and the inode of its socket."""
    script = 'printf %s "$0" > /proc/self/comm; echo; read line'
    with (
        socket.socket() as held,
        subprocess.Popen(
            ["sh", "-c", script, "ä".encode() * 10],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            pass_fds=[held.fileno()],
        ) as process,
    ):
        inode = os.fstat(held.fileno()).st_ino
        held.close()
        assert process.stdout is not None
        process.stdout.readline()
        yield process.pid, inode


def test_it_is_named_as_the_holder_of_its_port(program: tuple[int, int]) -> None:
    pid, inode = program
    assert programs_of({inode})[inode] == f"äääääää\ufffd (pid {pid})"


def test_it_may_be_the_first_process_of_a_container(program: tuple[int, int]) -> None:
    pid, ticks = program[0], start_ticks(program[0])
    assert (is_same_process(pid, ticks), is_same_process(pid, ticks + 1)) == (True, False)


def test_an_uninstall_passes_it_by(program: tuple[int, int]) -> None:
    assert not is_ours(program[0])


def test_an_uninstall_passes_a_socket_with_such_a_name_by(tmp_path: Path) -> None:
    with socket.socket(socket.AF_UNIX) as other:
        other.bind(b"\0\xff%d" % os.getpid())
        assert sockets_within((str(tmp_path),)) == set()


@pytest.mark.skipif(os.geteuid() != 0 or not shutil.which("ip"), reason="needs root and iproute2")
def test_a_card_with_such_a_name_spoils_no_figures() -> None:
    script = 'ip link set lo name "$0"; echo; read line'
    command: list[str | bytes] = ["unshare", "--net", "sh", "-c", script, b"\xff"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        process.stdout.readline()
        assert list(read_stats(Mock(), [("c", process.pid, True)])) == ["c"]


def test_an_audit_looks_at_it(
    program: tuple[int, int], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(audit, "mounted_of", lambda *_: [])
    driver = Mock(read_stats=Mock(side_effect=OSError))
    look = audit.look_at(program[0], driver, Mock(devices=(), device_rules=()), tmp_path)
    assert "äääääää\ufffd" in look.status
