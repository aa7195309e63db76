"""Hard links in an archive that is unpacked. They set no owner, so any user can try them."""

from __future__ import annotations

import io
import os
import tarfile
from pathlib import Path

import pytest

from swarmlet.engine.errors import Invalid
from swarmlet.engine.files.rootfs import PATH_DIRECTORY
from swarmlet.engine.files.tarin import extract


def link_over_full_folder(place: Path, target: str) -> None:
    for name in ("x", "folder"):
        (place / name).mkdir()
        (place / name / "file").touch()
    link = tarfile.TarInfo("x")
    link.type, link.linkname = tarfile.LNKTYPE, target
    root = os.open(place, PATH_DIRECTORY)
    try:
        extract(root, "/", io.BytesIO(link.tobuf() + bytes(1024)).read, keep_kinds=False)
    finally:
        os.close(root)


def test_a_hard_link_takes_the_place_of_a_full_folder(tmp_path: Path) -> None:
    link_over_full_folder(tmp_path, "folder/file")
    assert (tmp_path / "x").samefile(tmp_path / "folder/file")


@pytest.mark.parametrize("target", ["missing", "missing/file", "folder", "x", "x/file"])
def test_nothing_is_removed_for_a_link_that_cannot_be_made(tmp_path: Path, target: str) -> None:
    with pytest.raises((Invalid, FileNotFoundError)):
        link_over_full_folder(tmp_path, target)
    assert (tmp_path / "x/file").exists()
