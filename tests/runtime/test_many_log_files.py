"""Reading a log of more rotated files than a reader may hold open."""

from __future__ import annotations

import json
import threading
from contextlib import closing

import pytest

from swarmlet.runtime import logreader
from swarmlet.runtime.compressing import write_member
from swarmlet.runtime.logfile import JsonFileLog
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
