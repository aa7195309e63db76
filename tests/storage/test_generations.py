"""Copies from old disk images and from release 1.0, in calm runs of the simulation."""

from __future__ import annotations

from dataclasses import fields, replace

import pytest

from swarmlet.storage import protocol
from swarmlet.storage.control import State
from swarmlet.storage.copy import Header
from swarmlet.storage.generations import BRANCHES_MAX, History
from swarmlet.storage.writer import GENERATION_TICKS, RECORD_TICKS
from tests.storage.simulation import SECTOR, SIZE, Node, World
from tests.storage.test_writer import contents, filled


def state(node: Node) -> State:
    assert node.member
    return node.member.state


def go_back(world: World, node: Node) -> bytes:
    """Restore an image that lacks writes, which Raft cannot tell. Returns the newest data."""
    writer = world.nodes[world.record.writer]
    node.take_image()
    world.run_calmly(GENERATION_TICKS)
    world.put(writer, 0, SIZE - SECTOR)
    world.run_calmly(20)
    newest = contents(writer)
    node.restore_image()
    assert node.image
    assert not node.image[1].lacks(world.record.generation)
    return newest


def test_a_replica_from_an_old_image_leaves_the_set_at_once_and_is_compared_in_full() -> None:
    world, (writer, replica) = filled()
    newest = go_back(world, replica)
    replica.start()
    while state(replica) != State.OUTDATED:
        world.tick(writer)
        world.deliver(1)
    assert [proposal.in_sync for proposal in world.proposals] == [("a",)]
    world.run_calmly(10)
    assert (state(replica), contents(replica)) == (State.REPLICA, newest)
    assert world.record.in_sync == ("a", "b")


def test_a_writer_from_an_old_image_gives_way_to_the_newer_copy() -> None:
    world, (old, new) = filled()
    newest = go_back(world, old)
    for _ in range(2):  # it stays outdated without the other copy
        old.start()
        world.run_calmly(5)
        world.check()
        assert (state(old), contents(new)) == (State.OUTDATED, newest)
        old.kill()
        new.kill()
    old.start()
    new.start()
    world.promote("b")
    world.run_calmly(10)
    assert (state(old), state(new), contents(old)) == (State.REPLICA, State.WRITER, newest)


@pytest.mark.parametrize("restored", "ab")
@pytest.mark.parametrize("chosen", "ab")
def test_copies_that_each_have_writes_of_their_own_wait_for_a_choice(
    restored: str, chosen: str
) -> None:
    world, nodes = filled()
    old, away = nodes if restored == "a" else reversed(nodes)
    go_back(world, old)
    away.kill()
    old.is_restored = False  # nobody can know, so it goes on alone, beyond the other's number
    world.check, world.acknowledged = lambda: None, replace(world.acknowledged, covers=b"")
    old.start()
    if restored == "b":
        world.promote("b")
    for _ in range(5):
        world.run_calmly(20)
        world.put(old, SECTOR)
    before = {node.name: contents(node) for node in nodes}
    away.start()
    world.run_calmly(20)
    assert state(old) == State.OUTDATED
    assert {node.name: contents(node) for node in nodes} == before
    world.force(chosen)
    world.run_calmly(20)
    assert {contents(node) for node in nodes} == {before[chosen]}
    assert (state(world.nodes[chosen]), world.record.in_sync) == (State.WRITER, ("a", "b"))


def test_a_busy_volume_seldom_changes_its_record_and_an_idle_one_writes_nothing() -> None:
    world, nodes = filled()
    revision = world.record.revision
    for _ in range(RECORD_TICKS):
        world.put(nodes[0], 0)
        world.run_calmly(1)
    world.run_calmly(RECORD_TICKS + 10)
    assert nodes[1].copy
    assert world.record.generation == nodes[1].copy.header.history.latest
    assert world.record.revision - revision == 2
    for node in nodes:
        node.crash_in = 1
    world.run_calmly(2 * RECORD_TICKS)
    assert all(node.member for node in nodes)
    assert world.record.revision - revision == 2


def test_copies_keep_the_format_of_release_1_0_until_the_record_allows_another() -> None:
    world = World(0, 2, has_generations=False)
    writer, replica = nodes = world.format()
    world.put(writer, *range(0, SIZE, SECTOR))
    world.run_calmly(20)
    names = [field.name for field in fields(Header)]
    for node in nodes:
        assert node.copy
        for name in names[names.index("scrubbed_at") + 1 :]:
            assert getattr(node.copy.header, name) == getattr(Header(volume=""), name)
        node.kill()
    world.commit(has_generations=True)
    world.sent.clear()
    for node in nodes:
        node.start()
    world.run_calmly(10)
    assert protocol.COMPARE not in world.sent
    assert replica.copy
    assert replica.copy.header.history.latest == world.record.generation > (1, 0, 0)


def test_a_generation_from_before_all_remembered_branches_counts_as_an_ancestor() -> None:
    first = history = History().raised(1, 100)
    for branch in range(1, 2 * BRANCHES_MAX):
        history = history.raised(1, branch)
    assert len(history.branches) == BRANCHES_MAX
    assert not history.lacks(first.latest)
    assert first.lacks(history.latest)
    assert not replace(history, cleared=1).marks_suffice(first)
