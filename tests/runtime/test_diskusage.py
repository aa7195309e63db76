"""A crowd that asks for sizes."""

from __future__ import annotations

import threading

import trio

from swarmlet.files.trees import usage_of
from swarmlet.runtime import diskusage


async def test_those_who_ask_together_share_a_look(tmp_path, monkeypatch):
    looks, answers = [], []
    monkeypatch.setattr(
        diskusage, "usage_of", lambda path, *_: looks.append(path) or usage_of(path)
    )
    (tmp_path / "file").write_bytes(bytes(7))

    async def ask():
        answers.append(await diskusage.measure_trees([tmp_path, tmp_path / "gone"]))

    async with trio.open_nursery() as nursery:
        for _ in range(50):
            nursery.start_soon(ask)
    assert answers == [[7, 0]] * 50
    assert len(looks) <= 4
    (tmp_path / "more").write_bytes(bytes(3))
    assert await diskusage.measure_trees([tmp_path]) == [10]


async def test_a_small_tree_does_not_wait_for_a_large_one(tmp_path, monkeypatch):
    began, may_end = threading.Event(), threading.Event()

    def slow_if_whole(path, but, inodes_max):
        if inodes_max is None:
            began.set()
            may_end.wait(30)
        return usage_of(path, but, inodes_max)

    monkeypatch.setattr(diskusage, "usage_of", slow_if_whole)
    for name, count in ("large", 2 * diskusage.LARGE_INODES), ("small", 3):
        (tmp_path / name).mkdir()
        for number in range(count):
            (tmp_path / name / str(number)).write_text("ab")
    answers = []

    async def ask(name):
        answers.extend(await diskusage.measure_trees([tmp_path / name]))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(ask, "large")
        await trio.to_thread.run_sync(began.wait, 30)
        await ask("small")
        may_end.set()
    assert answers == [6, 4 * diskusage.LARGE_INODES]
