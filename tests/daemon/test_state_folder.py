"""The state folder where people put it, and how they bring it there."""

from __future__ import annotations

import os
import shutil
import struct
from pathlib import Path
from unittest.mock import Mock

import pytest

from raft import boot, disk, snapshots, wal
from swarmlet.daemon import preflight
from swarmlet.daemon.config import was_in_cluster
from swarmlet.daemon.main import make_private
from swarmlet.daemon.raftlog import prepare_log
from swarmlet.identity import Role
from swarmlet.runtime.pids import start_ticks


def start(folder: Path) -> str:
    return preflight.check_copy(folder / "lock", folder / "layers")


@pytest.fixture
def used(tmp_path: Path) -> Path:
    folder = tmp_path / "old"
    for name in ("layers/a", "containers/a"):
        (folder / name).mkdir(parents=True)
    (folder / "lock").touch()  # as the first release left it
    assert not start(folder)
    return folder


@pytest.mark.level4  # trusted attributes are root's
def test_a_copy_without_attributes_is_warned_of_until_its_layers_are_gone(used: Path) -> None:
    assert not start(shutil.copytree(used, used.with_name("whole")))
    copy = shutil.copytree(used, used.with_name("new"), copy_function=shutil.copy)
    for _ in range(2):
        assert "without extended attributes" in start(copy)
    shutil.rmtree(copy / "layers")
    assert not start(copy)
    (copy / "layers/a").mkdir(parents=True)
    assert not start(copy)


def test_a_copy_is_warned_of_while_containers_run_in_the_original(
    used: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    state = Mock(pid=os.getpid(), start_ticks=start_ticks(os.getpid()))
    monkeypatch.setattr(preflight, "read_state", lambda _: state)
    copy = shutil.copytree(used, used.with_name("new"))
    assert not start(used.rename(used.with_name("renamed")))
    assert "still write to the original" in start(copy)
    state.start_ticks -= 1  # the pid is another process's now
    assert not start(copy)


def test_nothing_inherits_the_default_acl_of_the_folder_above(tmp_path: Path) -> None:
    owner, group, others = (struct.pack("<HHi", tag, 0o7, -1) for tag in (1, 4, 32))
    os.setxattr(tmp_path, "system.posix_acl_default", b"\2\0\0\0" + owner + group + others)
    make_private(tmp_path / "state")
    (tmp_path / "state/volumes").mkdir()
    assert "system.posix_acl_default" not in os.listxattr(tmp_path / "state/volumes")


async def test_a_log_on_another_disk_goes_and_the_way_there_stays(tmp_path: Path) -> None:
    (tmp_path / "ssd/lost+found").mkdir(parents=True)
    (tmp_path / "raft").symlink_to("ssd")
    drafted = wal.segment_name(1, 1), wal.SPARE, snapshots.snapshot_name(Mock(index=1, term=1))
    others = disk.LOCK_NAME, snapshots.INCOMING, boot.DAMAGED + drafted[0]
    for name in (*drafted, *(name + disk.DRAFT_SUFFIX for name in drafted), *others):
        (tmp_path / "raft" / name).touch()
    assert was_in_cluster(tmp_path)
    await prepare_log(tmp_path, Mock(), Mock(role=Role.WORKER), ())
    assert os.listdir(tmp_path / "raft") == ["lost+found"]
    assert not was_in_cluster(tmp_path)
