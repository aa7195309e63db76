"""What the writer does in calm runs of the simulation: waiting and catching up."""

from __future__ import annotations

from dataclasses import replace

import pytest

from swarmlet.storage import protocol
from swarmlet.storage.control import State
from swarmlet.storage.protocol import Clear, Welcome
from swarmlet.storage.writer import SILENT_TICKS_MAX
from swarmlet.util.codec import pack
from tests.storage.simulation import BLOCK, SECTOR, SETTINGS, SIZE, Node, World


def filled(count: int = 2) -> tuple[World, list[Node]]:
    """Return a volume that is full of data, and whose marks are cleared."""
    world = World(0, count)
    nodes = world.format()
    world.put(nodes[0], *range(0, SIZE, SECTOR))
    world.run_calmly(8)
    assert not any(node.copy and node.copy.marks for node in nodes)
    world.sent.clear()
    world.flush_count = 0
    return world, nodes


def contents(node: Node) -> bytes:
    return bytes(node.files[0].cached)


def test_without_managers_a_flush_waits_for_a_missing_copy_and_does_not_fail() -> None:
    world, (writer, replica) = filled()
    replica.kill()
    world.put(writer, 0)
    world.run_calmly(100, has_quorum=False)
    assert world.flush_count == 0
    replica.start()
    world.run_calmly(5, has_quorum=False)
    assert world.flush_count == 1
    assert writer.writer
    proposal = writer.writer.proposal()
    assert proposal is None or proposal.in_sync == ("a", "b")


def test_with_manual_failover_the_writer_goes_on_alone() -> None:
    world, (writer, replica) = filled()
    world.commit(manual_failover=True)
    writer.hear()
    replica.kill()
    world.check = lambda: None  # Raft's set promises nothing now
    world.put(writer, 0)
    world.run_calmly(SILENT_TICKS_MAX, has_quorum=False)
    assert world.flush_count == 1


def test_a_silent_copy_is_dropped_after_four_seconds_or_when_its_node_is_down() -> None:
    world, (_, second, third) = filled(3)
    second.kill()
    third.kill()
    world.settings = replace(SETTINGS, down=frozenset("b"))
    world.run_calmly(3)
    assert {*world.record.in_sync} == {"a", "c"}
    world.run_calmly(SILENT_TICKS_MAX)
    assert world.record.in_sync == ("a",)


def test_a_flush_without_new_writes_sends_nothing() -> None:
    world, (writer, _) = filled()
    world.put(writer)
    assert (world.sent, world.flush_count) == ([], 1)


def test_a_copy_that_was_away_gets_only_the_changed_blocks_also_from_a_new_writer() -> None:
    world, (first, _, away) = filled(3)
    away.lose_power()
    world.run_calmly(20)
    world.put(first, 0, 4, 40)
    world.run_calmly(20)
    world.promote("b")
    world.run_calmly(4)
    world.sent.clear()
    away.start()
    world.run_calmly(10)
    assert (world.sent.count(protocol.COMPARE), world.sent.count(protocol.WRITE)) == (2, 2)
    assert (world.record.in_sync, contents(away)) == (("a", "b", "c"), contents(first))


def test_a_rebuild_keeps_to_its_rate_and_holds_up_no_flush() -> None:
    world, (writer, lost) = filled()
    world.settings = replace(SETTINGS, catch_up_rate=BLOCK)  # a block in four ticks
    lost.kill()
    lost.lose_directory()
    world.run_calmly(20)
    lost.start()
    world.run_calmly(12)
    assert lost.member
    assert writer.writer
    assert (lost.member.state, world.record.in_sync) == (State.EMPTY, ("a",))
    assert 0 < world.sent.count(protocol.WRITE) <= 4
    assert 0 < writer.writer.catching_up()[0].bytes_left < SIZE
    world.put(writer, 0, SIZE - SECTOR)
    assert world.flush_count == 1
    world.run_calmly(30)
    assert (world.record.in_sync, contents(lost)) == (("a", "b"), contents(writer))


def test_a_stale_copy_is_inconsistent_from_its_first_new_block_until_its_last() -> None:
    world, (writer, stale) = filled()
    stale.kill()
    world.run_calmly(20)
    world.put(writer, *range(0, SIZE, SECTOR))
    old, states = contents(stale), []
    stale.start()
    while "b" not in world.record.in_sync:
        assert stale.copy
        state = stale.copy.header.is_inconsistent, contents(stale) == old
        states += [state] * (state not in states)
        world.tick(writer)
        world.deliver(1)
        while world.proposals:
            world.decide(world.proposals[0])
    assert states == [(False, True), (True, False), (False, False)]


def test_after_a_forced_promotion_the_other_copy_gives_up_its_newer_data() -> None:
    world, (first, stale) = filled()
    stale.kill()
    world.run_calmly(20)
    world.put(first, 0)
    world.run_calmly(10)
    world.force("b")
    stale.start()
    old = contents(stale)
    assert contents(first) != old
    world.run_calmly(10)
    assert (world.record.in_sync, contents(first)) == (("a", "b"), old)


@pytest.mark.parametrize("kind", range(40))
def test_a_message_that_makes_no_sense_ends_at_most_its_session(kind: int) -> None:
    payloads = [b"", b"\xff" * 300, pack(Welcome(1 << 60, True, True, b"\xff"))]
    payloads.append(pack(Clear(("n" * 5000,), b"")))
    world, nodes = filled()
    for a, b in ((0, 0), (SIZE, 1), (1, (1 << 64) - 1), ((1 << 64) - 1, 1)):
        for payload in payloads:
            for node, peer in zip(nodes, "ba", strict=True):
                is_valid_write = kind == protocol.WRITE and a < SIZE
                if node.member and peer in node.ends and not is_valid_write:
                    node.member.receive(peer, kind, a, b, payload)
            world.run_calmly(1)
    assert contents(nodes[0]) == contents(nodes[1])
    assert nodes[0].writer
