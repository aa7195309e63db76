"""Under which epochs an assignment may remove what a node runs."""

from __future__ import annotations

from dataclasses import replace

import msgpack
import pytest

from swarmlet.cluster.assignment import Assignment, Receiver
from swarmlet.cluster.session import RESTORE_GAP, Assign, ImageView, Item, ItemKey, Kind
from swarmlet.util.codec import encoder_of, pack, unpack_untrusted

KEPT = ItemKey(Kind.TASK, "t1")


def empty(epoch: int, index: int, *past: int) -> Assign:
    """A full assignment that names nothing: all there is would have to go."""
    return Assign(sequence=1, epoch=epoch, index=index, full=True, past_epochs=past)


@pytest.mark.parametrize(
    ("piece", "removes"),
    [
        (empty(7, 50), True),
        (empty(7, 49), False),
        (empty(8, 60), False),
        (empty(8, 60, 7), True),
        (empty(8, 60, 5, 7), True),
        (empty(8, 60, 5), False),
        (empty(8, 49, 7), False),
        (empty(9, 50 + RESTORE_GAP, 5), True),
    ],
    ids=[
        "the epoch that the node knows",
        "older than what the node has seen",
        "another cluster, or one made again",
        "one that an operator recovered from it",
        "recovered twice since",
        "recovered from another one",
        "recovered, but without what the node has seen",
        "restored from a backup that is older than the node's epoch",
    ],
)
def test_who_may_remove(piece: Assign, removes: bool) -> None:
    receiver = Receiver(Assignment(7, 50, {KEPT: b""}))
    difference = receiver.receive(piece)
    assert difference is not None
    assert (difference.removes == {KEPT}) is removes
    assert bool(receiver.current.hold) is not removes
    # A node that heeds the new epoch heeds the old one no more: an old majority may come back.
    assert receiver.current.epoch == (piece.epoch if removes else 7)
    if removes and piece.epoch == 8:
        receiver.current = Assignment(8, 60, {KEPT: b""})
        back = receiver.receive(empty(7, 99))
        assert back is not None
        assert not back.removes


def test_postponed_removals_are_made_when_the_managers_have_caught_up() -> None:
    back = Item(Kind.IMAGE, "back", pack(ImageView(digest="back")))
    again = ItemKey(back.kind, back.id)
    receiver = Receiver(Assignment(7, 50, {KEPT: b"", again: back.body}))
    receiver.receive(empty(8, 45, 7))
    receiver.receive(Assign(sequence=2, epoch=8, index=47, past_epochs=(7,), puts=(back,)))
    assert KEPT in receiver.current.items
    receiver.receive(Assign(sequence=3, epoch=8, index=51, past_epochs=(7,)))
    assert set(receiver.current.items) == {again}


def test_what_only_a_newer_release_can_read_keeps_nothing_else_away() -> None:
    known = Item(Kind.IMAGE, "known", pack(ImageView(digest="known")))
    whole = encoder_of(Assign)(
        Assign(sequence=1, epoch=7, index=50, puts=(known,), removes=(KEPT,))
    )
    whole[5] += [["task", "t2", b"\x93\x01\x02\x03"], ["fleet", "f1", b"\x90"]]
    whole[6] += [["fleet", "f2"]]
    receiver = Receiver(Assignment())
    receiver.receive(unpack_untrusted(Assign, msgpack.packb(whole)))
    assert list(receiver.current.records) == [ItemKey(Kind.IMAGE, "known")]
    assert list(receiver.current.unreadable(Kind.TASK)) == ["t2"]


def test_what_a_broken_session_had_begun_to_assign_is_void() -> None:
    def piece(name: str, *, done: bool) -> Assign:
        item = Item(Kind.IMAGE, name, pack(ImageView(digest=name)))
        return Assign(sequence=1, epoch=7, index=50, full=True, done=done, puts=(item,))

    receiver = Receiver(Assignment())
    assert receiver.receive(piece("removed meanwhile", done=False)) is None
    receiver.receive(piece("wanted", done=True))
    assert [key.id for key in receiver.current.items] == ["wanted"]


@pytest.mark.parametrize(
    ("epoch", "drained", "removes"),
    [
        (7, [False, True], True),
        (7, [True, True], False),  # it was so when the manager's disk was copied
        (7, [True, False, True], True),
        (8, [False, True], False),  # by the operator of another swarm
    ],
)
def test_a_drain_makes_a_node_accept_an_older_state(epoch, drained, removes):
    receiver = Receiver(Assignment(7, 50, {KEPT: b""}))
    for number, is_drained in enumerate(drained):
        assert KEPT in receiver.current.items
        piece = replace(empty(epoch, 10 + number), drained=is_drained, full=not number)
        receiver.receive(piece)
    assert (KEPT not in receiver.current.items) is removes
    assert receiver.keeps_newer is (epoch == 7 and not removes)
    assert receiver.current.index == (piece.index if removes else 50)
