"""A crowd that asks for sizes."""

from __future__ import annotations

import trio

from swarmlet import treesizes
from swarmlet.files.trees import usage_of


async def test_those_who_ask_together_share_a_look(tmp_path, monkeypatch):
    looks, answers = [], []
    monkeypatch.setattr(treesizes, "usage_of", lambda path, _: looks.append(path) or usage_of(path))
    (tmp_path / "file").write_bytes(bytes(7))

    async def ask():
        answers.append(await treesizes.measure_trees([tmp_path, tmp_path / "gone"]))

    async with trio.open_nursery() as nursery:
        for _ in range(50):
            nursery.start_soon(ask)
    assert answers == [[7, 0]] * 50
    assert len(looks) <= 4
    (tmp_path / "more").write_bytes(bytes(3))
    assert await treesizes.measure_trees([tmp_path]) == [10]
