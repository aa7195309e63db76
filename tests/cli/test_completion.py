"""What shells propose: commands, options, and names of what is there."""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from swarmlet.cli.completion import BASH
from tests.cli.world import Shell, open_shell
from tests.lab.release import write_command


@pytest.fixture
def shell(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    with open_shell(tmp_path, monkeypatch) as opened:
        yield opened


def proposed(shell: Shell, line: str) -> list[str]:
    code, out, err = shell.type(f"swarmlet __complete {line}")
    assert (code, err) == (0, ""), err
    return [row.partition("\t")[0] for row in out.splitlines()]


def test_commands_options_and_their_values(shell: Shell) -> None:
    assert proposed(shell, "se") == ["service", "secret", "search"]
    assert proposed(shell, "service r") == ["rebalance", "rollback", "rm"]
    assert proposed(shell, "run --pull ''") == ["always", "missing", "never"]
    assert proposed(shell, "ps --fo") == ["--format"]
    assert proposed(shell, "image load ''") == [":files"]
    assert proposed(shell, "run busybox ''") == [":files"]
    assert proposed(shell, "nothing ''") == []


def test_names_of_what_is_there(shell: Shell) -> None:
    shell.type("swarmlet service create -q -d --name web busybox")
    shell.type("swarmlet service create -q -d --name worker busybox")
    assert proposed(shell, "service rm w") == ["web", "worker"]
    assert proposed(shell, "service scale we") == ["web="]
    assert proposed(shell, "node update --role worker ''") == ["h1", "h2", "h3"]
    assert "web" in proposed(shell, "logs --follow ''")


def test_a_daemon_that_is_away_costs_the_proposals_alone(shell: Shell) -> None:
    words = ["-H", "unix:///gone", "__complete", "service", "rm", ""]
    program = f"from swarmlet.cli.entry import run; raise SystemExit(run({words!r}))"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    assert (done.stdout, done.stderr) == ("", "")


def test_bash_takes_the_proposals(shell: Shell, tmp_path: Path) -> None:
    shell.type("swarmlet service create -q -d --name web busybox")
    program = tmp_path / "swarmlet"
    write_command(program, sys.executable)
    environment = {
        **os.environ,
        "PYTHONPATH": ":".join(sys.path),
        "SWARMLET_HOST": f"unix://{shell.folder}/h1.sock",
    }

    def complete(line: str) -> list[str]:
        line = f"{program} {line}"
        script = f"{BASH}\nCOMP_LINE={shlex.quote(line)} COMP_POINT={len(line)}\n"
        script += "_swarmlet; printf '%s\\n' \"${COMPREPLY[@]}\""
        done = subprocess.run(
            ["bash", "-c", script], capture_output=True, text=True, env=environment, check=True
        )
        return done.stdout.split()

    assert complete("service inspect ") == ["web"]
    assert complete("serv") == ["service"]
