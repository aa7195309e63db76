"""A follower of a log, and a rotation at every moment of its work."""

from __future__ import annotations

import contextlib
import itertools
import os
import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from types import FrameType
from typing import Any

import pytest

from swarmlet.runtime.logs import compression
from swarmlet.runtime.logs import reader as logreader
from swarmlet.runtime.logs.entries import parse_entries
from swarmlet.runtime.logs.follow import _has_exited, read_pieces
from swarmlet.runtime.logs.jsonfile import LINE_BYTES_MAX, JsonFileLog
from swarmlet.runtime.logs.reader import Reader
from swarmlet.runtime.server import MESSAGE_BYTES_MAX
from tests.runtime.lab import lines_of

#: Four lines fill a file.
FILE_BYTES = 260


class Writer:
    def __init__(self, folder: Path) -> None:
        folder.mkdir()
        self.log = JsonFileLog(str(folder / "log"), FILE_BYTES, 9)
        self.written: list[bytes] = []

    def write(self, count: int) -> None:
        for _ in range(count):
            self.written.append(b"%d\n" % len(self.written))
            self.log.append("stdout", self.written[-1:], 0)


def read_on(reader: Reader) -> list[bytes]:
    texts = iter(reader.read, b"")
    return [line for text in texts for _, _, lines in parse_entries(text) for line in lines]


@contextlib.contextmanager
def interrupted(step: int, act: Callable[[], None]) -> Iterator[list[bool]]:
    """Do *act* before the reader's line that is the *step*th to run; yield whether it was."""
    steps = itertools.count()
    done: list[bool] = []

    def trace(frame: FrameType, event: str, _: object) -> Any:
        if frame.f_code.co_filename != logreader.__file__:
            return None
        if event == "line" and next(steps) == step:
            act()
            done.append(True)
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        yield done
    finally:
        sys.settrace(before)


def test_each_line_comes_once_whenever_the_log_is_rotated(tmp_path: Path) -> None:
    for step in itertools.count():
        writer = Writer(tmp_path / str(step))
        writer.write(6)
        reader = Reader(writer.log.path, follow=True)
        with contextlib.closing(reader), contextlib.closing(writer.log):
            with interrupted(step, lambda: writer.write(4)) as done:  # noqa: B023
                reader.start()
                texts = list(iter(reader.read, b""))
            found = [line for text in texts for one in parse_entries(text) for line in one[2]]
            assert found + read_on(reader) == writer.written, step
        if not done:
            break
    assert step > 50


def test_a_follower_finds_its_way_in_the_middle_of_a_rotation(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    writer = Writer(tmp_path / "logs")
    writer.write(10)
    path, replace = writer.log.path, os.replace
    reader = Reader(path, follow=True)
    reader.start()
    found: list[bytes] = []

    def replace_and_look(old: str, new: str, **folders: int) -> None:
        replace(old, new, **folders)
        assert not _has_exited(path)
        found.extend(read_on(reader))

    with contextlib.closing(reader), contextlib.closing(writer.log):
        monkeypatch.setattr(os, "replace", replace_and_look)
        writer.write(10)
        assert found + read_on(reader) == writer.written


def test_the_only_file_keeps_the_line_that_fills_it(tmp_path: Path) -> None:
    path = str(tmp_path / "log")
    log, reader = JsonFileLog(path, FILE_BYTES, 1), Reader(path, follow=True)
    with contextlib.closing(reader), contextlib.closing(log):
        for number in range(20):
            log.append("stdout", [b"%d\n" % number], 0)
            assert read_on(reader) == [b"%d\n" % number]


def test_half_a_line_is_not_joined_to_a_file_that_starts_over(tmp_path: Path) -> None:
    path = tmp_path / "log"
    path.write_bytes(b'{"log":"' + b"x" * FILE_BYTES)
    log, reader = JsonFileLog(str(path), FILE_BYTES, 1), Reader(str(path), follow=True)
    with contextlib.closing(reader), contextlib.closing(log):
        assert read_on(reader) == []
        log.append("stdout", [b"whole\n"], 0)
        assert read_on(reader) == [b"whole\n"]


def test_a_follower_knows_without_a_read_that_it_has_all(tmp_path: Path) -> None:
    writer = Writer(tmp_path / "folder")
    reader = Reader(writer.log.path, follow=True)
    with contextlib.closing(reader), contextlib.closing(writer.log):
        # After four lines the next file is as long as the one at hand.
        for count in (1, 4, 1, 2, 4):
            writer.write(count)
            assert not reader.has_all()
            assert read_on(reader) == writer.written[-count:]
            assert reader.has_all()


async def test_a_follower_needs_no_thread_to_learn_that_no_more_was_written(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    writer, found, read_some = Writer(tmp_path / "folder"), list[list[bytes]](), Reader.read_some

    def read_noted(reader: Reader) -> list[bytes]:
        found.append(read_some(reader))
        return [*found[-1]]  # which its caller empties

    monkeypatch.setattr(Reader, "read_some", read_noted)
    with contextlib.closing(writer.log):
        writer.write(2)
    assert len([piece async for piece in read_pieces(writer.log.path, follow=True)]) == 1
    assert [] not in found


async def test_the_longest_entries_are_read(tmp_path: Path) -> None:
    log = JsonFileLog(str(tmp_path / "log"), 1 << 30, 1, attributes={"a": "x" * MESSAGE_BYTES_MAX})
    log.append("stdout", [bytes(LINE_BYTES_MAX - 1) + b"\n"] * 20, 0)
    log.close()
    assert len(await lines_of(read_pieces(str(tmp_path / "log")))) == 20


def test_a_follower_gets_what_the_only_file_had_before_it_started_over(tmp_path: Path) -> None:
    path = str(tmp_path / "log")
    log, reader = JsonFileLog(path, FILE_BYTES, 1), Reader(path, follow=True)
    with contextlib.closing(reader), contextlib.closing(log):
        reader.start()
        for first in range(0, 30, 3):
            lines = [b"%d\n" % number for number in range(first, first + 3)]
            log.append("stdout", lines, 0)
            assert read_on(reader) == lines


@pytest.mark.parametrize(("later", "first"), [(0, 0), (1, 0), (9, 0), (99, 4)])
async def test_reading_stops_at_an_end_noted_earlier(
    tmp_path: Path, later: int, first: int
) -> None:
    writer = Writer(tmp_path / "logs")
    with contextlib.closing(writer.log):
        writer.write(6)
        end = logreader.end_of(writer.log.path)
        writer.write(later)
    pieces = [piece async for piece in read_pieces(writer.log.path, end=end, whole=True)]
    found = [line for piece in pieces for _, _, lines in piece for line in lines]
    assert found == writer.written[first:6]


@pytest.mark.parametrize("tail", [None, 15])
def test_rotations_take_nothing_from_a_reader_that_has_room_for_its_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, tail: int | None
) -> None:
    monkeypatch.setattr(logreader, "_room", threading.Semaphore(4), raising=False)
    for name in ("first", "with the room given back"):
        writer = Writer(tmp_path / name)
        early, late = (Reader(writer.log.path, follow=False) for _ in range(2))
        with contextlib.closing(early), contextlib.closing(late), contextlib.closing(writer.log):
            writer.write(18)
            early.start(tail)
            late.start(tail)
            writer.write(99)
            assert read_on(early) == writer.written[:18][-(tail or 18) :]
            read_on(late)
            assert (early.is_cut, late.is_cut) == (False, True)


@pytest.mark.level4  # it forks, so the process must have no other threads
def test_a_child_that_compresses_has_no_stream_of_another_container(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def count_descriptors(source: int, out: int) -> None:
        os.write(out, b"%d" % len(os.listdir("/proc/self/fd")))

    monkeypatch.setattr(compression, "write_member", count_descriptors)
    earlier = (tmp_path / "log.new").open("w")  # of a child whose zygote is gone
    compressions = compression.Compressions()
    with contextlib.closing(JsonFileLog(str(tmp_path / "log"), 1, 2, compressions.start)) as log:
        log.append("stdout", [b"a\n", b"b\n"], 0)
        (pid,) = compressions._running
        compressions.finish(*os.waitpid(pid, 0))
    with earlier:
        earlier.write("late")
    assert (tmp_path / "log.1.gz").read_text() == "6", "standard streams, two files, the listing"


@pytest.mark.parametrize("tail", [None, 0])
@pytest.mark.parametrize("cached", [False, True])
def test_a_follower_starts_over_with_a_file_that_was_truncated(
    tmp_path: Path, tail: int | None, cached: bool
) -> None:
    """As by logrotate's `copytruncate`. The lines differ only in their times."""
    path, line = tmp_path / "log", b"the same " * 20 + b"\n"
    log, reader = JsonFileLog(str(path), 1 << 20, 1), Reader(str(path), follow=True, piece_bytes=99)
    with contextlib.closing(reader), contextlib.closing(log):
        log.append("stdout", [line] * 3, 0)
        reader.start(tail)
        reader.read()
        for moment, count in enumerate((5, 5, 2, 9), 1):
            os.truncate(path, 0)
            log.append("stdout", [line] * count, moment)
            assert not reader.has_all()
            first = reader.read_cached() if cached else b""
            assert first + b"".join(iter(reader.read, b"")) == path.read_bytes()
            assert reader.has_all()
