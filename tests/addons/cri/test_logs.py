"""The copy of a container's log that the kubelet reads."""

from __future__ import annotations

import resource
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest
import trio
import trio.testing

from swarmlet.addons.cri.convert import write_container
from swarmlet.addons.cri.logs import Logs
from swarmlet.addons.cri.messages import MESSAGES
from swarmlet.runtime.logs.jsonfile import LineSplitter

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


async def test_a_terminals_lines_end_only_where_the_daemons_do(tmp_path: Path) -> None:
    log = tmp_path / "0.log"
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


async def restart(log: Path, *pieces: bytes) -> None:
    async with trio.open_nursery() as nursery:
        await Ended(log, *pieces).logs(nursery).go_on()


@pytest.mark.parametrize("count", [1, 5000])
async def test_what_ended_during_a_restart_is_copied_once(tmp_path: Path, count: int) -> None:
    log = tmp_path / "0.log"
    before = (FIRST + b" stdout F a\n") * count
    log.write_bytes(before)
    for _ in range(2):
        await restart(log, (FIRST + b" a\n") * count, SECOND + b" last\n")
        assert log.read_bytes() == before + SECOND + b" stdout F last\n"


async def test_a_log_that_the_kubelet_has_removed_does_not_come_back(tmp_path: Path) -> None:
    log = tmp_path / "0.log"
    await restart(log, FIRST + b" a\n")
    assert not log.exists()


@pytest.mark.parametrize("since", [b"", FIRST + b" stdout F b\n"])
async def test_what_was_rotated_away_is_not_copied_again(tmp_path: Path, since: bytes) -> None:
    log = tmp_path / "0.log"
    (tmp_path / "0.log.20260101-000001").write_bytes(FIRST + b" stdout F a\n")
    (tmp_path / "0.log.20260101-000000.gz").write_bytes(b"\x1f\x8b\n")
    log.write_bytes(since)
    await restart(log, b"%b a\n%b b\n" % (FIRST, FIRST))
    assert log.read_bytes() == FIRST + b" stdout F b\n"


async def test_a_copy_goes_on_when_there_is_room_again(tmp_path: Path) -> None:
    log = tmp_path / "0.log"
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    size = 1 << 30  # the limit is also that of the files which keep this test's output
    with log.open("wb") as file:
        end = b"\n2025-01-01T00:00:00Z stdout F \n2025-01-01T00:00:01Z stdout F \n"
        file.seek(size - len(end))
        file.write(end)
    async with trio.open_nursery() as nursery:
        logs = Ended(log, FIRST + b" a\n", SECOND + b" b\n").logs(nursery)
        resource.setrlimit(resource.RLIMIT_FSIZE, (size + 10, limits[1]))
        try:
            logs.follow("c", str(log))
            await trio.testing.wait_all_tasks_blocked()
            assert log.stat().st_size == size, "no half line"
            with trio.testing.assert_no_checkpoints():
                await logs.finish("c")  # a removal makes room, and does not wait for it
        finally:
            resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    with log.open("rb") as file:
        file.seek(size)
        assert file.read() == b"%b stdout F a\n%b stdout F b\n" % (FIRST, SECOND)


async def test_a_file_that_cannot_be_made_is_tried_again(tmp_path: Path) -> None:
    log = tmp_path / "main" / "0.log"
    log.parent.touch()
    async with trio.open_nursery() as nursery:
        logs = Ended(log, FIRST + b" a\n").logs(nursery)
        logs.follow("c", str(log))
        await trio.testing.wait_all_tasks_blocked()
        log.parent.unlink()
    assert log.read_bytes() == FIRST + b" stdout F a\n"


async def test_a_copy_keeps_its_file_if_there_can_be_no_new_one(tmp_path: Path) -> None:
    log = tmp_path / "0.log"
    async with trio.open_nursery() as nursery:
        logs = Ended(log, FIRST + b" a\n").logs(nursery)
        logs.follow("c", str(log))
        moved = log.rename(f"{log}.1")
        log.mkdir()
        with pytest.raises(IsADirectoryError):
            logs.reopen("c")
    assert moved.read_bytes() == FIRST + b" stdout F a\n"


@pytest.mark.parametrize("before", [b"", FIRST + b" stdout F a\n"])
@pytest.mark.parametrize("rest", [SECOND[:15], bytes(200_000)], ids=["half", "zeros"])
async def test_a_power_cut_spoils_no_line(tmp_path: Path, before: bytes, rest: bytes) -> None:
    log = tmp_path / "0.log"
    log.write_bytes(before + rest)
    await restart(log, FIRST + b" a\n", SECOND + b" b\n")
    assert log.read_bytes() == b"%b stdout F a\n%b stdout F b\n" % (FIRST, SECOND)


async def test_other_users_cannot_read_a_log(tmp_path: Path) -> None:
    log = tmp_path / "0.log"
    async with trio.open_nursery() as nursery:
        Ended(log).logs(nursery).follow("c", str(log))
    assert not log.stat().st_mode & 0o007
