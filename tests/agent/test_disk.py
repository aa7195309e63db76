"""When the disk of the state folder is said to take nothing more."""

from __future__ import annotations

import os
from types import SimpleNamespace

import pytest

from swarmlet.engine.host import disk_fault

MIB = 1 << 20


@pytest.mark.parametrize(
    ("disk", "before", "fault"),
    [
        ({}, "", ""),
        ({"f_bavail": 127}, "", "full"),
        ({"f_bavail": 129}, "", ""),
        ({"f_bavail": 129}, "full", "full"),
        ({"f_bavail": 193}, "full", ""),
        ({"f_favail": 0}, "", "out of inodes"),
        ({"f_files": 0, "f_favail": 0}, "", ""),  # btrfs
        ({"f_blocks": 0, "f_bavail": 0}, "", "a file system without a size"),  # ramfs
        ({"f_flag": os.ST_RDONLY}, "", "read-only"),
    ],
)
def test_what_a_disk_lacks(
    monkeypatch: pytest.MonkeyPatch, disk: dict[str, int], before: str, fault: str
) -> None:
    roomy = {"f_frsize": MIB, "f_blocks": 10_000, "f_bavail": 9_000, "f_flag": 0}
    found = SimpleNamespace(**{**roomy, "f_files": 1000, "f_favail": 500, **disk})
    monkeypatch.setattr(os, "statvfs", lambda path: found)
    assert disk_fault("/var/lib/swarmlet", before) == fault


def test_a_folder_that_is_gone_is_named() -> None:
    assert disk_fault("/no/such/folder") == "unreadable: No such file or directory"
