"""The pump between a container, its log and who is attached; and whose turn it is."""

from __future__ import annotations

import json
import os
import select
import time
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from swarmlet.runtime.children import Container
from swarmlet.runtime.logs import pump
from swarmlet.runtime.logs.jsonfile import JsonFileLog
from swarmlet.runtime.logs.pump import Poller, Pump
from swarmlet.runtime.sessions import Pipes, TerminalStream, close_all

#: What a pipe holds (pipe(7)).
PIPE_BYTES = 64 * 1024


@pytest.fixture
def poller() -> Poller:
    return Poller()


def pipe_pump(poller: Poller, log: JsonFileLog | None = None) -> tuple[Pump, int]:
    reader, writer = os.pipe2(os.O_CLOEXEC)
    return Pump(poller, reader, "stdout", log), writer


def test_output_reaches_the_log_and_who_is_attached(tmp_path: Path, poller: Poller) -> None:
    log = JsonFileLog(str(tmp_path / "log"), 1 << 20, 3)
    pumped, writer = pipe_pump(poller, log)
    mine, theirs = os.pipe2(os.O_CLOEXEC)
    pumped.attach(theirs)
    os.write(writer, b"one\ntw")
    poller.turn(1)
    os.write(writer, b"o\nthree")
    pumped.finish()
    assert os.read(mine, 100) == b"one\ntwo\nthree"
    assert os.read(mine, 100) == b"", "its end is the end of the container"
    entries = [json.loads(line)["log"] for line in (tmp_path / "log").read_text().splitlines()]
    assert entries == ["one\n", "two\n", "three"]
    pumped.close()
    log.close()
    os.close(mine)
    os.close(writer)


async def test_an_output_that_the_daemon_closes_does_not_block_the_zygote() -> None:
    """Both read the outputs of a detached exec, and share their mode."""
    pipes, (master, slave) = Pipes(), os.openpty()
    streams: list[Any] = [*pipes.streams(), TerminalStream(master)]
    copies = [os.dup(stream.fileno()) for stream in streams]
    for stream in streams:
        await stream.aclose()
    modes = [os.get_blocking(fd) for fd in copies]
    pipes.close()
    close_all([*copies, slave])
    assert not any(modes)


def test_requests_come_between_the_output(poller: Poller, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pump, "OUTPUT_SECONDS", 0)
    order: list[str] = []

    def note(name: str, _: int) -> None:
        order.append(name)

    pipes = [os.pipe2(os.O_CLOEXEC) for _ in range(4)]
    for number, (reader, writer) in enumerate(pipes):
        os.write(writer, b"x")
        if number < 3:
            poller.watch_output(reader, partial(note, f"{number}"))
        else:
            poller.watch(reader, select.EPOLLIN, partial(note, "request"))
    for _ in range(6):
        poller.turn(1)
    assert order[::2] == ["request"] * 6, "before each piece of output"
    assert sorted(order[1:6:2]) == sorted(order[7::2]) == ["0", "1", "2"], "each in its turn"
    for reader, writer in pipes:
        poller.forget(reader)
        os.close(reader)
        os.close(writer)


def test_a_slow_reader_holds_the_output_and_is_cut_off(
    poller: Poller, monkeypatch: pytest.MonkeyPatch
) -> None:
    pumped, writer = pipe_pump(poller)
    os.set_blocking(writer, False)
    mine, theirs = os.pipe2(os.O_CLOEXEC)
    pumped.attach(theirs)
    written = flood(poller, writer)
    assert pumped.blocked
    assert written < 3 * PIPE_BYTES, "the container waits as for a terminal"
    poller.drop_stalled()
    assert pumped.blocked, "it may still read"
    monkeypatch.setattr(pump, "STALL_SECONDS", -1)
    poller.drop_stalled()
    assert not pumped.blocked
    assert flood(poller, writer, 8 * pump.READ_BYTES) == 8 * pump.READ_BYTES, "and then goes on"
    pumped.close()
    os.close(mine)
    os.close(writer)


def test_one_that_may_pause_gets_everything_also_after_the_removal(
    poller: Poller, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pump, "STALL_SECONDS", -1)
    pumped, writer = pipe_pump(poller)
    os.set_blocking(writer, False)
    mine, theirs = os.pipe2(os.O_CLOEXEC)
    pumped.attach(theirs, may_pause=True)
    written = flood(poller, writer)
    poller.drop_stalled()
    pumped.finish()
    pumped.close()
    with open(mine, "rb") as output:
        assert len(output.read()) == written > PIPE_BYTES
    os.close(writer)


def test_a_reader_that_reads_gets_everything(poller: Poller) -> None:
    pumped, writer = pipe_pump(poller)
    os.set_blocking(writer, False)
    mine, theirs = os.pipe2(os.O_CLOEXEC)
    pumped.attach(theirs)
    written = flood(poller, writer)
    pumped.finish()
    os.set_blocking(mine, True)
    received = 0
    while chunk := os.read(mine, 1 << 16) if received < written else b"":
        received += len(chunk)
        poller.turn(0)
    assert received == written
    pumped.close()
    os.close(mine)
    os.close(writer)


def flood(poller: Poller, writer: int, limit: int = 1 << 20) -> int:
    """Write until the pipe is full and the pump takes no more, or *limit* is reached."""
    written = idle = 0
    while written < limit and idle < 3:
        try:
            written += os.write(writer, b"x" * min(4096, limit - written))
            idle = 0
        except BlockingIOError:
            idle += 1
        poller.turn(0)
    return written


def test_a_sudden_flood_rotates_few_of_many_small_files_in_one_turn(tmp_path, poller, monkeypatch):
    monkeypatch.setattr(pump, "OUTPUT_SECONDS", 0)
    monkeypatch.setattr(time, "thread_time", lambda: 0)  # until now it has cost nothing
    container = Container("loud")
    log = {"driver": "json-file", "path": f"{tmp_path}/log", "compress": False}
    log |= {"file_bytes_max": 4096, "files_max": 1000}
    container.open_streams(poller, {"folder": "", "log": log, "terminal": True})
    master, terminal = os.openpty()
    container.take_terminal(poller, master)
    os.write(terminal, b"\n" * 2000)
    for _ in range(2):
        poller.turn(1)
    container.close(poller)
    os.close(terminal)
    assert 1 < len(list(tmp_path.iterdir())) < 6


def test_a_costly_log_gets_smaller_chunks(poller: Poller, monkeypatch: pytest.MonkeyPatch) -> None:
    sizes: list[int] = []
    log = Mock(append=lambda _, texts, __: sizes.append(sum(map(len, texts))))
    monkeypatch.setattr(pump, "OUTPUT_SECONDS", 0)
    monkeypatch.setattr(pump, "CHUNK_SECONDS", 1000)
    monkeypatch.setattr(time, "thread_time", lambda: sum(sizes[:2]))  # then it costs nothing
    pumped, writer = pipe_pump(poller, log)
    os.write(writer, b"\n" * 2 * pump.READ_BYTES)
    for _ in range(5):
        poller.turn(1)
    assert sizes == [pump.READ_BYTES, 1000, 1000, 2000, 4000]
    pumped.close()
    os.close(writer)
