"""`exec` when its stream breaks."""

from __future__ import annotations

import socket
from collections import defaultdict
from types import SimpleNamespace
from typing import Any

import pytest

from swarmlet.cli.app import Failure
from swarmlet.cli.running import FAILED, execute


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
