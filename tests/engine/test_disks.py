"""The file system of a replicated volume, over a plain file in the place of the served one."""

from __future__ import annotations

import os
import subprocess
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import trio

from swarmlet.engine.volumes.disks import DamagedFileSystem, Disk, disks_in, read_mounts

pytestmark = pytest.mark.level4


@pytest.fixture
async def disk(tmp_path: Path) -> AsyncIterator[Disk]:
    disk = Disk(tmp_path / "replicated" / "id", 7)
    disk.folder.mkdir(parents=True)
    (tmp_path / "image").touch()
    os.truncate(tmp_path / "image", 64 << 20)
    disk.file.hardlink_to(tmp_path / "image")
    try:
        yield disk
    finally:
        with trio.CancelScope(shield=True):
            await disk.remove()


def run(*words: str | Path) -> str:
    return subprocess.run(words, check=True, capture_output=True, text=True).stdout


async def test_a_file_system_is_created_once_and_never_over_data(
    disk: Disk, tmp_path: Path
) -> None:
    with pytest.raises(DamagedFileSystem):
        await disk.mount("old")  # the record says that there is one
    assert not any(disk.file.read_bytes())
    await disk.mount("new")
    await disk.bind(tmp_path / "_data")
    (tmp_path / "_data/file").write_text("kept")
    (adopted,) = disks_in(tmp_path).values()
    assert (adopted.epoch, adopted.binds(await read_mounts())) == (7, [tmp_path / "_data"])
    await adopted.flush()
    await adopted.remove()
    assert not disks_in(tmp_path)
    assert not (tmp_path / "_data").exists()

    disk.folder.mkdir()
    disk.file.hardlink_to(tmp_path / "image")
    await disk.mount("new")  # the record is of an old backup
    assert (disk.data / "file").read_text() == "kept"


@pytest.mark.parametrize("mode", ["rb", "ab"])
async def test_a_flush_leaves_all_on_the_disk_though_it_stays_mounted(
    disk: Disk, mode: str
) -> None:
    await disk.mount("new")
    (disk.data / "file").write_text("unflushed")
    with (disk.data / "file").open(mode):
        await disk.flush()
        assert run("debugfs", "-R", "cat data/file", disk.file) == "unflushed"
        run("e2fsck", "-fn", disk.file)
        with pytest.raises(OSError, match=r"Read-only|Input/output"):
            (disk.data / "more").touch()


async def test_a_trim_gives_space_back_and_a_freeze_completes_the_disk(disk: Disk) -> None:
    await disk.mount("new")
    (disk.data / "large").write_bytes(os.urandom(16 << 20))
    async with disk.frozen():
        used = disk.file.stat().st_blocks * 512
        assert used > 16 << 20
    (disk.data / "large").unlink()
    run("sync", "--file-system", disk.data)
    await disk.trim()
    assert disk.file.stat().st_blocks * 512 < used - (15 << 20)
