"""Small files are replaced on a file system that is really full."""

from __future__ import annotations

import os
import subprocess
from contextlib import suppress

import pytest

from swarmlet.files.spares import BYTES, COUNT, Spares

pytestmark = pytest.mark.level4


@pytest.fixture
def disk(tmp_path):
    subprocess.run(
        ["mount", "-t", "tmpfs", "-o", "size=1m,nr_inodes=50", "x", tmp_path], check=True
    )
    yield tmp_path
    subprocess.run(["umount", tmp_path], check=True)


def take_blocks(disk):
    with suppress(OSError), (disk / "hog").open("ab", buffering=0) as hog:
        while True:
            hog.write(bytes(4096))


def take_inodes(disk):
    with suppress(OSError):
        while True:
            (disk / os.urandom(8).hex()).touch()


@pytest.mark.parametrize("take", [take_blocks, take_inodes])
def test_the_room_of_the_old_file_makes_the_next_spare(disk, take):
    spares, path = Spares(disk / "spares"), disk / "record"
    spares.write(path, b"first")
    for number in range(3 * COUNT):
        take(disk)
        spares.write(path, b"%d" % number)
        assert path.read_bytes() == b"%d" % number
    assert path.stat().st_mode & 0o777 == 0o600


def test_a_writer_that_takes_all_room_at_once_does_not_get_the_spares(disk, monkeypatch):
    spares, path = Spares(disk / "spares"), disk / "record"
    spares.refill()
    take_blocks(disk)
    monkeypatch.setattr(spares, "refill", lambda: take_blocks(disk))
    for number in range(COUNT):
        spares.write(path, b"%d" % number)
    with pytest.raises(OSError, match="No space"):
        spares.write(path, b"one too many")
    assert path.read_bytes() == b"%d" % (COUNT - 1)


def test_what_does_not_fit_leaves_the_old_file(disk):
    spares, path = Spares(disk / "spares"), disk / "record"
    spares.write(path, b"old")
    take_blocks(disk)
    with pytest.raises(OSError, match="No space"):
        spares.write(path, b"secret" * BYTES)
    assert path.read_bytes() == b"old"
    assert not any(b"secret" in one.read_bytes() for one in (disk / "spares").iterdir())
