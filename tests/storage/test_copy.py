"""A copy whose files are damaged, and the snapshot of a copy."""

from __future__ import annotations

import errno
import random

import pytest

from swarmlet.storage.copy import Copy
from swarmlet.storage.generations import History
from swarmlet.storage.snapshot import Snapshot
from tests.seeds import fresh
from tests.storage.simulation import MemoryFile

SIZE = 100
DATA = bytes(range(1, SIZE + 1))


def opened(files: list[MemoryFile], volume: str = "v") -> Copy:
    data, state, checksums = files
    return Copy(volume, data, state, checksums, lambda _: None, block_bytes=8, region_blocks=4)


def complete() -> list[MemoryFile]:
    files = [MemoryFile() for _ in range(3)]
    copy = opened(files)
    copy.grow(SIZE)
    copy.write(0, DATA)
    copy.flush()
    copy.store(is_complete=True, epoch=3)
    copy.clear(["b"], set(), History())
    copy.tidy()
    assert not copy.marks
    return files


@pytest.mark.parametrize(("file", "size"), [(0, 0), (0, SIZE - 1), (1, 0), (1, 10)])
def test_without_all_its_data_or_its_header_a_copy_is_not_complete(file: int, size: int) -> None:
    files = complete()
    files[file].resize(size)
    left = files[0].cached.copy()
    for _ in range(2):
        header = opened(files).header
        assert (header.is_complete, header.tracked, files[0].cached) == (False, (), left)


def test_the_files_of_another_volume_are_not_a_complete_copy() -> None:
    assert not opened(complete(), "another").header.is_complete


@pytest.mark.parametrize(("file", "size"), [(1, 8192), (2, 0)])
def test_without_marks_or_checksums_a_copy_keeps_its_data(file: int, size: int) -> None:
    files = complete()
    files[file].resize(size)
    copy = opened(files)
    assert (copy.header.is_complete, len(copy.marks)) == (True, copy.regions)
    assert b"".join(copy.block(block) or b"" for block in range(copy.blocks)) == DATA


def test_either_slot_of_the_header_is_enough() -> None:
    files = complete()
    for at in (20, 4096 + 20, 20):
        files[1].cached[at] ^= 1
        header = opened(files).header
        assert (header.is_complete, header.epoch) == (True, 3)


def test_the_last_block_stays_sound_when_the_volume_grows() -> None:
    copy = opened(complete())
    copy.grow(2 * SIZE)
    assert all(copy.block(block) for block in range(copy.blocks))


def test_a_snapshot_and_its_volume_do_not_see_each_others_writes() -> None:
    rng = random.Random(fresh("snapshot")[0])
    copy = opened(complete())
    copy.trim(16, 40)
    snapshot = Snapshot(copy, MemoryFile(), copy.read)
    models = [bytearray(copy.read(0, SIZE)) for _ in range(2)]
    for _ in range(30):
        which = rng.randrange(2)
        device, model = (copy, snapshot)[which], models[which]
        offset = rng.randrange(SIZE)
        length = rng.randint(1, min(20, SIZE - offset))
        data = rng.choice([bytes(length), rng.randbytes(length)])
        model[offset : offset + len(data)] = data
        if any(data):
            device.write(offset, data)
        else:
            device.trim(offset, len(data))
        assert [copy.read(0, SIZE), snapshot.read(0, SIZE)] == models


def test_a_full_disk_ends_the_snapshot_and_not_the_volume() -> None:
    def refuse(*_: object) -> None:
        raise OSError(errno.ENOSPC, "full")

    copy, side = opened(complete()), MemoryFile()
    snapshot = Snapshot(copy, side, copy.read)
    side.write = refuse
    copy.write(0, b"new")
    assert (copy.read(0, 3), snapshot.is_valid) == (b"new", False)
