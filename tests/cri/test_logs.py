"""The copy of a container's log that the kubelet reads."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest
import trio

from swarmlet.cri.logs import Logs
from swarmlet.cri.messages import MESSAGES
from swarmlet.cri.records import write_container
from swarmlet.runtime.logfile import LineSplitter

FIRST, SECOND = (b"2026-01-01T00:00:0%d.000000000Z" % second for second in (1, 2))


class Ended:
    """A daemon with one container, which has a terminal and has ended."""

    def __init__(self, log: Path, *pieces: bytes) -> None:
        self.log, self.pieces = log, pieces

    async def ask(self, method: str, path: str, **query: Any) -> Any:
        if path != "/containers/json":
            return {"Config": {"Tty": True}, "State": {"Running": False}}
        pod = MESSAGES["PodSandboxConfig"](log_directory=str(self.log.parent))
        config = MESSAGES["ContainerConfig"](metadata={"name": "main"}, log_path=self.log.name)
        _, made = write_container("pod", config, pod)
        return [{"Id": "c", "State": "exited", **made}] if query.get("all") else []

    @asynccontextmanager
    async def stream(self, method: str, path: str, **query: Any) -> AsyncIterator[Any]:
        yield AsyncMock(receive=AsyncMock(side_effect=[*self.pieces, b""]))

    def logs(self, nursery: trio.Nursery) -> Logs:
        daemon: Any = self
        return Logs(daemon, nursery)


@pytest.fixture
def log(tmp_path: Path) -> Path:
    return tmp_path / "0.log"


async def test_a_terminals_lines_end_only_where_the_daemons_do(log: Path) -> None:
    bar = "\r█".encode() * 5000 + b"done\r\n"
    long, rest = LineSplitter().feed(bar)
    sent = b"%b 1%%\r5%%\r\n%b %b%b %b" % (FIRST, FIRST, long, SECOND, rest)
    cut = sent.index(SECOND) + 9
    async with trio.open_nursery() as nursery:
        Ended(log, sent[:cut], sent[cut:]).logs(nursery).follow("c", str(log))
    assert log.read_bytes().split(b"\n") == [
        FIRST + b" stdout F 1%\r5%\r",
        FIRST + b" stdout P " + long,
        SECOND + b" stdout F " + rest[:-1],
        b"",
    ]
