"""`run` and `exec` when their start fails, their stream breaks or their terminal has no size."""

from __future__ import annotations

import os
import socket
import sys
from collections import defaultdict
from types import SimpleNamespace
from typing import Any

import pytest

from swarmlet.cli import run
from swarmlet.cli.app import Failure
from swarmlet.cli.attach import told_size
from swarmlet.cli.run import FAILED, execute
from swarmlet.client.sync import Refused


def test_exec_fails_when_its_stream_ends_before_its_command() -> None:
    ours, theirs = socket.socketpair()
    theirs.close()
    client = SimpleNamespace(
        post=lambda *_: {"Id": "e"},
        upgrade=lambda *_: (ours, b""),
        get=lambda _: {"Running": True, "ExitCode": None},
    )
    app: Any = SimpleNamespace(client=client)
    with pytest.raises(Failure, match="may still be running") as caught:
        execute(app, "box", ("true",), defaultdict(tuple))
    assert caught.value.code == FAILED


def test_a_detached_container_that_does_not_start_is_named(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def refuse(_: str) -> None:
        raise Refused(500, "port is already allocated")

    monkeypatch.setattr(run, "_make", lambda *_: ("0123", {}))
    app: Any = SimpleNamespace(client=SimpleNamespace(post=refuse))
    with pytest.raises(Failure, match="already allocated"):
        run.run_container(app, "box", (), {"detach": True, "tty": False})
    assert capsys.readouterr().out == "0123\n"


def test_a_terminal_without_a_size_leaves_the_containers(monkeypatch: pytest.MonkeyPatch) -> None:
    told = []
    ours, theirs = os.openpty()
    with open(ours), open(theirs, "w") as terminal, monkeypatch.context() as patch:
        patch.setattr(sys, "stdout", terminal)
        with told_size(lambda *size: told.append(size)):
            assert not told
