"""The protocol keeps its promise in simulated runs, and breaks it without any one invariant."""

from __future__ import annotations

import inspect
import sys
import textwrap
from collections import Counter
from functools import partial

import pytest

from swarmlet.storage import protocol
from swarmlet.storage.control import State
from swarmlet.storage.copy import Copy
from swarmlet.storage.generations import History
from swarmlet.storage.member import Member
from swarmlet.storage.replica import Replica
from swarmlet.storage.writer import Writer
from tests.seeds import IS_LONG, fresh
from tests.storage import test_generations
from tests.storage.simulation import Violation, World, simulate

pytestmark = pytest.mark.level3


def test_no_flushed_write_is_lost_and_all_copies_become_equal() -> None:
    flushes, faults = 0, Counter[str]()
    for seed in fresh("volumes", 20_000 if IS_LONG else 200):
        try:
            world = simulate(seed)
        except Exception as exc:
            exc.add_note(f"simulate({seed})")
            raise
        flushes, faults = flushes + world.flush_count, faults + world.faults
    assert flushes > 1000
    assert {*faults} == {"hang", "rot", "old writer", "old replica", "inconsistent promotion"}


# Orders of events that random runs meet only rarely.


def test_no_block_is_repaired_from_an_image_of_the_earlier_writer() -> None:
    """The image has an unflushed write that the present writer has never had, in a rotten block."""
    world = simulate(4057008914)
    assert world.faults["old replica"]
    assert world.faults["rot"]


def test_an_old_writer_cannot_overwrite_a_successor_that_forgot_its_promotion() -> None:
    world = World(0, 2)
    old, new = world.format()
    first_record = world.record
    world.blocked = {("a", "b"), ("b", "a")}
    world.promote("b")
    world.commit(in_sync=("b",))
    new.hear()
    world.put(new, 0)
    new.lose_power()
    new.records = [first_record]
    new.start()
    new_writers_hello = world.ends[-1]
    new_writers_hello.inbox.clear()
    world.blocked.clear()
    world.put(old, 0)
    world.run_calmly(8, has_quorum=False)
    world.check()
    assert old.member
    assert (old.member.state, world.flush_count) == (State.FENCED, 1)


def test_a_write_just_before_a_copy_joins_reaches_it() -> None:
    world = World(0, 2)
    writer, replica = world.format()
    replica.kill()
    world.run_calmly(20)
    assert "b" not in world.record.in_sync
    replica.start()
    replica.hear()
    world.sent.clear()
    while protocol.FLUSHED not in world.sent:
        world.tick(writer)
        world.deliver(1)
    world.blocked = {("a", "b")}
    world.put(writer, 0)
    world.deliver(10)
    world.decide(world.proposals[0])
    assert (world.record.in_sync, world.flush_count) == (("a", "b"), 0)


@pytest.mark.parametrize("fault", ["an old image", "no files"])
def test_a_lone_writer_does_not_go_on_with(fault: str) -> None:
    world = World(0, 2)
    writer, replica = world.format()
    world.put(writer, 0)
    world.run_calmly(2)
    writer.take_image()
    replica.kill()
    world.run_calmly(20)
    writer.kill()
    writer.start()
    world.put(writer, 0)
    world.run_calmly(3)
    if fault == "no files":
        writer.lose_directory()
    else:
        writer.restore_image()
    writer.start()
    world.put(writer, 4)
    assert writer.member
    assert writer.member.state == (State.EMPTY if fault == "no files" else State.OUTDATED)


#: A method, a piece of its source, and what takes the place of that piece.
Edit = tuple[type, str, str, str]
COUNTS = "node in self._record.in_sync or node in self._proposed()"
#: By the numbers of swarmlet/storage/__init__.py.
REMOVALS: dict[str, list[Edit]] = {
    "1: the writer's copy is complete": [
        (Member, "_may_write", "and self.copy.header.is_complete", "")
    ],
    "2: an old writer is refused": [
        (
            Member,
            "admit",
            "is_writer and node != self.me and not self._is_fenced()",
            "not self.writer",
        ),
        (Member, "receive", "(node, self.copy.header.epoch)", "(node, replica.epoch)"),
    ],
    "2: the epoch is durable": [
        (
            Copy,
            "_load",
            "self.header, self.size = header,",
            "self.header, self.size = replace(header, epoch=0),",
        )
    ],
    "3: a majority is not enough": [
        (
            Writer,
            "is_flushed",
            "for node, remote in self._remotes.items():",
            "for node, remote in list(self._remotes.items())[:1]:",
        )
    ],
    "3: a replica flushes before it confirms": [(Replica, "receive", "copy.flush()", "pass")],
    "3: the writer flushes its own copy": [(Writer, "flush", "self._copy.flush()", "pass")],
    "4: a silent copy counts until Raft drops it": [
        (Writer, "_counts", "and self._record.manual_failover", "")
    ],
    "5: a mark is durable before the write": [(Copy, "_mark", "self._state.sync()", "pass")],
    "5: marks stay until all copies have confirmed": [
        (Writer, "_have_all_confirmed", "it.session and", "not it.session or"),
        (
            Writer,
            "_clear_marks",
            "for node in self._remotes:",
            "for node in (n for n, it in self._remotes.items() if it.session):",
        ),
    ],
    "5: a copy that missed a clearing is compared in full": [
        (
            Writer,
            "_regions_to_compare",
            "not self._marks_suffice(node, welcome)",
            "not welcome.is_complete",
        )
    ],
    "6: the writer's marks are compared": [
        (Writer, "_regions_to_compare", "| copy.marks.keys()", "")
    ],
    "6: the replica's marks are compared": [
        (Writer, "_regions_to_compare", "unpack_regions(welcome.marks) |", "")
    ],
    "7: a joining copy counts before it is proposed": [
        (Writer, "_counts", "remote.session and remote.session.equal_at", "False")
    ],
    "7: a proposed copy counts while the proposal is in flight": [
        (Writer, "_counts", COUNTS, "node in self._record.in_sync")
    ],
    "7: a proposal is remembered across a restart": [
        (
            Copy,
            "_load",
            "self.header, self.size = header,",
            "self.header, self.size = replace(header, proposed=()),",
        )
    ],
    "8: a copy outside the set is not promoted": [
        (World, "candidates", "self.record.in_sync", "self.record.nodes"),
        (World, "promote", "writer=name", "writer=name, in_sync=(name,)"),
    ],
    "8: a lost copy is not replaced by an empty one": [
        (Member, "update", "and not record.formatted", "")
    ],
    "8: a copy that catches up is marked": [(Replica, "receive", "is_inconsistent=True", "")],
    "9: an old image is compared in full": [
        (History, "marks_suffice", ">= max(self.cleared, other.cleared)", ">= 0")
    ],
    "9: a writer looks at its replicas' generations": [
        (Writer, "_begin", "self._missing_from(welcome)", "None")
    ],
    "9: a copy looks at the record's generation": [
        (Member, "update", "if is_listed and", "if False and")
    ],
    "10: reads are checked": [
        (Copy, "_read_within", "self.block(block)", "self.unchecked_block(block)")
    ],
    "10: a block is checked before a part is overwritten": [
        (Copy, "_prepare", "self._check_before_write(edge // self.block_bytes)", "pass")
    ],
    "10: damage is not passed on as data": [
        (Writer, "_send_block", "if is_damaged and", "if False and")
    ],
    "10: only a copy that is up to date repairs a suspect block": [
        (Writer, "_make_equal", "session.has_earlier_writes and", ""),
        (Writer, "_take_fetched", "session.has_earlier_writes and", ""),
    ],
}


def apply(edit: Edit, monkeypatch: pytest.MonkeyPatch) -> None:
    cls, name, old, new = edit
    source = textwrap.dedent(inspect.getsource(getattr(cls, name)))
    assert old in source, f"{cls.__name__}.{name} has changed: adapt REMOVALS"
    made: dict[str, object] = {}
    exec(source.replace(old, new), vars(sys.modules[cls.__module__]), made)
    monkeypatch.setattr(cls, name, made[name])


@pytest.mark.parametrize("invariant", REMOVALS)
def test_the_simulation_fails_without(invariant: str, monkeypatch: pytest.MonkeyPatch) -> None:
    for edit in REMOVALS[invariant]:
        apply(edit, monkeypatch)
    with pytest.raises(Violation):
        run_everything()


def run_everything() -> None:
    for scenario in (
        test_an_old_writer_cannot_overwrite_a_successor_that_forgot_its_promotion,
        test_a_write_just_before_a_copy_joins_reaches_it,
        partial(test_a_lone_writer_does_not_go_on_with, "an old image"),
        partial(test_a_lone_writer_does_not_go_on_with, "no files"),
        test_generations.test_a_writer_from_an_old_image_gives_way_to_the_newer_copy,
    ):
        try:
            scenario()
        except Violation:
            raise
        except AssertionError:
            pass  # only a lost write counts here
    for seed in range(300):
        simulate(seed)
