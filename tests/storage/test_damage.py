"""Blocks that rot or cannot be read, in calm runs of the simulation."""

from __future__ import annotations

import errno
from collections.abc import Callable
from dataclasses import replace

import pytest

from swarmlet.storage import protocol
from swarmlet.storage.copy import REPAIRED_SECONDS, DamagedBlock
from swarmlet.storage.snapshot import Snapshot
from tests.storage.simulation import BLOCK, SECTOR, SETTINGS, SIZE, MemoryFile, Node, World
from tests.storage.test_writer import contents, filled


def damage(node: Node, offset: int, file: int = 0) -> None:
    node.files[file].cached[offset] ^= 0x80
    node.files[file].sync()


def scrub(world: World) -> None:
    world.settings = replace(SETTINGS, scrub_interval=1000)
    world.now += 1000
    world.run_calmly(20)


def counts(node: Node) -> tuple[int, int]:
    """Return how many blocks were repaired, and how many are damaged."""
    assert node.copy
    return node.copy.header.repaired, len(node.copy.damaged)


def read(world: World, node: Node, offset: int, length: int) -> bytes:
    """As fuse.py does."""
    for _ in range(30):
        assert node.writer
        try:
            return node.writer.read(offset, length)
        except BlockingIOError:
            world.run_calmly(1)
    raise AssertionError("the read waits for ever")


def write(node: Node, offset: int, data: bytes) -> None:
    """Without the reads of World.put(), which would find the damage first."""
    assert node.writer
    node.world.check = lambda: None
    node.writer.write(offset, data)
    node.writer.flush()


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
    assert [counts(node) for node in nodes] == [(4, 0), (count - 1, 0), (0, 0)][:count]
    world.sent.clear()
    world.run_calmly(20)
    assert protocol.COMPARE not in world.sent
    world.now += REPAIRED_SECONDS
    world.run_calmly(1)
    assert counts(nodes[0]) == (0, 0)


def test_a_read_waits_for_the_repair_of_its_block_and_so_does_a_backup() -> None:
    world, (writer, replica) = filled()
    assert writer.copy
    assert writer.writer
    snapshot = Snapshot(writer.copy, MemoryFile(), writer.writer.read)
    damage(writer, BLOCK + SECTOR)
    with pytest.raises(BlockingIOError):
        snapshot.read(0, SIZE)
    assert read(world, writer, 0, SIZE) == contents(replica) == contents(writer)
    assert (snapshot.read(0, SIZE), snapshot.is_valid) == (contents(replica), True)
    world.run_calmly(1)
    writer.lose_power()
    writer.start()
    assert counts(writer) == (1, 0)


@pytest.mark.parametrize("count", [1, 2])
def test_a_sector_that_the_disk_cannot_read(count: int) -> None:
    world, (writer, *_) = filled(count)
    good, file, read_file = contents(writer), writer.files[0], writer.files[0].read

    def read_unless_bad(offset: int, length: int) -> bytes:
        if offset == 0 and file.cached[0]:
            raise OSError(errno.EIO, "a bad sector")
        return read_file(offset, length)

    damage(writer, 0)
    file.read = read_unless_bad
    if count == 1:
        with pytest.raises(DamagedBlock):
            read(world, writer, 0, SIZE)
        damage(writer, 0)  # the fault passes
    assert read(world, writer, 0, SIZE) == good


def test_a_read_fails_once_the_other_copy_is_given_up() -> None:
    world, (writer, replica) = filled()
    replica.kill()
    damage(writer, 0)
    with pytest.raises(DamagedBlock):
        read(world, writer, 0, SECTOR)
    replica.start()
    world.run_calmly(10)
    assert read(world, writer, 0, SIZE) == contents(replica)


@pytest.mark.parametrize("rotten", [0, 1], ids=["writer", "replica"])
def test_a_write_beside_the_damage_does_not_hide_it(rotten: int) -> None:
    world, nodes = filled()
    wanted = b"\0new" + contents(nodes[0])[SECTOR:]
    damage(nodes[rotten], SECTOR)
    write(nodes[0], 0, b"\0new")
    world.run_calmly(10)
    assert [contents(node) for node in nodes] == [wanted, wanted]
    assert (counts(nodes[rotten]), counts(nodes[1 - rotten])) == ((1, 0), (0, 0))


@pytest.mark.parametrize("is_late", [False, True])
@pytest.mark.parametrize("end", [Node.kill, Node.lose_power])
def test_rot_in_a_marked_region_does_not_overwrite_the_good_copy_after_a_restart(
    end: Callable[[Node], None], is_late: bool
) -> None:
    world, nodes = filled()
    damage(nodes[0], BLOCK)
    write(nodes[0], 0, b"\0new")
    world.deliver(10)
    good = contents(nodes[1])
    for node in nodes:
        end(node)
    nodes[0].start()
    if is_late:  # the writer goes on without the replica
        world.run_calmly(20)
        write(nodes[0], 0, b"\0now")
        good = b"\0now" + good[SECTOR:]
    nodes[1].start()
    world.run_calmly(10)
    assert [contents(node) for node in nodes] == [good, good]


def test_a_block_that_is_damaged_everywhere_is_reported_and_left_alone() -> None:
    world, (writer, replica) = filled()
    damage(writer, 0)
    damage(replica, 1)
    before = contents(writer), contents(replica)
    scrub(world)
    assert (counts(writer), counts(replica)) == ((0, 1), (0, 1))
    assert (contents(writer), contents(replica)) == before
    with pytest.raises(DamagedBlock):
        read(world, writer, 0, SECTOR)


def test_a_single_copy_is_scrubbed_and_its_damage_lasts_until_it_is_overwritten() -> None:
    world, (node,) = filled(1)
    damage(node, SIZE - SECTOR)
    scrub(world)
    assert counts(node) == (0, 1)
    write(node, SIZE - BLOCK, b"\0one")
    world.run_calmly(10)
    node.lose_power()
    node.start()
    assert read(world, node, SIZE - BLOCK, SECTOR) == b"\0one"
    with pytest.raises(DamagedBlock):
        read(world, node, SIZE - SECTOR, SECTOR)
    write(node, SIZE - SECTOR, b"\0two")
    world.run_calmly(10)
    assert (read(world, node, SIZE - BLOCK, BLOCK), counts(node)) == (b"\0one\0two", (1, 0))


def test_a_new_copy_knows_that_it_was_built_from_a_damaged_block() -> None:
    world, (first, second) = filled()
    second.kill()
    second.lose_directory()
    damage(first, 0)
    world.run_calmly(20)
    second.start()
    world.run_calmly(20)
    world.promote("b")
    world.run_calmly(5)
    assert read(world, second, BLOCK, SIZE) == contents(first)[BLOCK:]
    with pytest.raises(DamagedBlock):
        read(world, second, 0, SECTOR)
