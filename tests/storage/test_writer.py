"""What the writer does in calm runs of the simulation: waiting, catching up and scrubbing."""

from __future__ import annotations

import errno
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


def damage(node: Node, offset: int, file: int = 0) -> None:
    node.files[file].cached[offset] ^= 0x80
    node.files[file].sync()


def scrub(world: World) -> None:
    world.settings = replace(SETTINGS, scrub_interval=1000)
    world.now += 1000
    world.run_calmly(20)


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
    assert writer.writer.proposal() is None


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


def test_after_a_forced_promotion_the_other_copy_gives_up_its_newer_data() -> None:
    world, (first, stale) = filled()
    stale.kill()
    world.run_calmly(20)
    world.put(first, 0)
    world.check = lambda: None  # the operator accepts the loss
    world.commit(epoch=2, writer="b", in_sync=("b",))
    stale.start()
    old = contents(stale)
    assert contents(first) != old
    world.run_calmly(10)
    assert (world.record.in_sync, contents(first)) == (("a", "b"), old)


@pytest.mark.parametrize("count", [2, 3])
def test_a_scrub_tells_by_the_checksums_which_copy_is_damaged(count: int) -> None:
    world, nodes = filled(count)
    good = contents(nodes[0])
    damage(nodes[0], 0)
    damage(nodes[1], 2 * BLOCK)
    damage(nodes[0], 4 * 4, file=2)  # the checksum of a sound block
    nodes[0].files[0].punch(5 * BLOCK, BLOCK)
    for node in nodes[:-1]:
        damage(node, 7 * BLOCK)
    scrub(world)
    assert {contents(node) for node in nodes} == {good}
    assert nodes[0].writer
    assert (nodes[0].writer.repaired_blocks, nodes[0].writer.damaged_blocks) == (5, 0)
    world.sent.clear()
    world.run_calmly(20)
    assert protocol.COMPARE not in world.sent


def test_a_sector_that_cannot_be_read_is_repaired_without_waiting_for_the_next_scrub() -> None:
    world, (writer, replica) = filled()
    file, read = writer.files[0], writer.files[0].read

    def read_unless_bad(offset: int, length: int) -> bytes:
        if offset == 0 and file.cached[0]:
            raise OSError(errno.EIO, "a bad sector")
        return read(offset, length)

    damage(writer, 0)
    file.read = read_unless_bad
    assert writer.writer
    with pytest.raises(OSError, match="a bad sector"):
        writer.writer.read(0, SIZE)
    world.run_calmly(10)
    assert writer.writer.read(0, SIZE) == contents(replica)


def test_a_block_that_is_damaged_everywhere_is_reported_and_left_alone() -> None:
    world, (writer, replica) = filled()
    damage(writer, 0)
    damage(replica, 1)
    before = contents(writer), contents(replica)
    scrub(world)
    assert writer.writer
    assert (writer.writer.repaired_blocks, writer.writer.damaged_blocks) == (0, 1)
    assert (contents(writer), contents(replica)) == before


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
