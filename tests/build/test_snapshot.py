"""How old the steps of an image are said to be."""

from __future__ import annotations

from swarmlet.build.evaluation import Step
from swarmlet.build.parser import Instruction
from swarmlet.build.snapshot import Snapshot
from swarmlet.images.builds import Done
from swarmlet.images.config import History, ImageConfig

OLD, FIRST, SECOND = "2024-01-01T00:00:00Z", "2026-01-01T00:00:00Z", "2026-01-02T00:00:00Z"


def _step(text: str) -> Step:
    return Step(
        work=None,
        config=ImageConfig("amd64"),
        created_by=text,
        source=Instruction(text, "", 1, 1),
    )


def _done(created: str) -> Done:
    return Done(None, None, None, created)


def test_steps_that_only_say_something_are_as_old_as_their_layer_and_not_as_the_base() -> None:
    snapshot = Snapshot(history=(History(OLD, "ADD rootfs.tar /"),), created=OLD)
    for text, done in (
        ("LABEL a=b", None),
        ("ENV A=1", None),
        ("RUN one", _done(FIRST)),
        ("EXPOSE 80", None),
        ("RUN two", _done(SECOND)),
        ("CMD x", None),
    ):
        snapshot = snapshot.after(_step(text), done)
    assert [entry.created for entry in snapshot.history] == [
        *(OLD, FIRST, FIRST, FIRST, FIRST, SECOND, SECOND)
    ]
    assert snapshot.created == SECOND


def test_an_image_of_words_alone_is_as_old_as_its_base() -> None:
    snapshot = Snapshot(history=(History(OLD, "ADD rootfs.tar /"),), created=OLD)
    snapshot = snapshot.after(_step("LABEL a=b"), None)
    assert [entry.created for entry in snapshot.history] == [OLD, OLD]
