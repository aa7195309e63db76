"""Which sources of bind mounts are directories with data of this host alone."""

import socket
import tempfile
from pathlib import Path

import pytest

from swarmlet.engine.volumes import directories
from swarmlet.engine.volumes.directories import data_directories, has_files


@pytest.fixture
def folder():
    with tempfile.TemporaryDirectory(dir="/var/tmp") as path:  # /tmp is the system's
        yield Path(path)


def test_only_directories_outside_the_systems_hold_data(folder):
    (folder / "file").touch()
    (folder / "to-etc").symlink_to("/etc")
    (folder / "to-here").symlink_to(folder)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(folder / "socket"))
    names = ".", "to-here", "not-yet", "file", "socket", "to-etc"
    paths = [f"{folder}/{name}" for name in names]
    assert data_directories([*paths, "/", "/var/log", "/run/lock"]) == paths[:3]


@pytest.mark.parametrize(
    ("fstype", "is_local"),
    [("xfs", True), ("fuseblk", True), ("nfs4", False), ("fuse.sshfs", False), ("gfs2", False)],
)
def test_a_file_system_that_other_hosts_have_holds_none(folder, monkeypatch, fstype, is_local):
    table = f"1 0 8:1 / / rw - ext4 sda rw\n2 1 0:9 / {folder}/disk rw - {fstype} source rw\n"
    monkeypatch.setattr(directories, "read_mountinfo", lambda: table)
    (folder / "link").symlink_to("disk/db")
    paths = [f"{folder}/disk/db", f"{folder}/link"]
    assert data_directories(paths) == paths * is_local


def test_a_new_file_system_has_no_files(folder):
    (folder / "lost+found").mkdir()
    assert not has_files(folder)
    assert not has_files(folder / "missing")
    (folder / ".hidden").touch()
    assert has_files(folder)
