"""Reading a log of more rotated files than a reader may hold open."""

from __future__ import annotations

import json
import os
import threading
from contextlib import closing

import pytest

from swarmlet.runtime.logs import reader as logreader
from swarmlet.runtime.logs.compression import Compressions, write_member
from swarmlet.runtime.logs.jsonfile import JsonFileLog
from tests.images.test_cost import count

FILES = 30


@pytest.fixture
def log(tmp_path, monkeypatch):
    """Each file has one line, with its number."""
    monkeypatch.setattr(logreader, "_room", threading.Semaphore(0))
    with closing(JsonFileLog(str(tmp_path / "log.json"), 1, 2 * FILES)) as log:
        log.append("stdout", [b"%d\n" % number for number in range(FILES)], 0)
        yield log


def compress(folder):
    for path in list(folder.glob("*[0-9]")):
        with path.open("rb") as source, open(f"{path}.gz", "wb") as out:
            write_member(source.fileno(), out.fileno())
        path.unlink()


def numbers(reader):
    return [int(json.loads(text)["log"]) for text in iter(reader.read, b"")]


@pytest.mark.parametrize(("follow", "tail"), [(True, None), (False, FILES)])
def test_the_folder_is_not_listed_for_each_file(log, tmp_path, monkeypatch, follow, tail):
    compress(tmp_path)
    listed = count(monkeypatch, logreader, "listing")
    with closing(logreader.Reader(log.path, follow=follow)) as reader:
        reader.start(tail)
        assert numbers(reader) == list(range(FILES))
    assert listed.call_count < FILES // 2


@pytest.mark.parametrize("compressed", [False, True])
def test_rotations_move_neither_the_place_nor_the_end(log, tmp_path, compressed):
    with closing(logreader.Reader(log.path, follow=False)) as reader:
        reader.start()
        log.append("stdout", [b"-1\n"] * 3, 0)
        if compressed:
            compress(tmp_path)
        assert numbers(reader) == list(range(FILES))


def test_the_writer_does_not_ask_for_each_file_that_there_may_be(log, tmp_path, monkeypatch):
    asked = count(monkeypatch, os, "stat")
    log.append("stdout", [b"%d\n" % FILES], 0)
    compress(tmp_path)
    Compressions().start(log)
    assert asked.call_count < 5


def test_an_old_file_that_is_removed_during_a_rotation_costs_no_other(log, tmp_path, monkeypatch):
    names = os.listdir(tmp_path)
    os.unlink(f"{log.path}.{FILES - 1}")
    monkeypatch.setattr(os, "listdir", lambda _: names)
    log.append("stdout", [b"%d\n" % FILES], 0)
    with closing(logreader.Reader(log.path, follow=False)) as reader:
        assert numbers(reader) == list(range(1, FILES + 1))
