"""`build --output FOLDER`, where the folder is not empty."""

from __future__ import annotations

from pathlib import Path
from tarfile import TarInfo

import pytest

from swarmlet.cli.app import Failure
from swarmlet.cli.build_output import _unpack
from tests.images.making import directory, hard_link, symlink, tar_of


@pytest.fixture
def outside(tmp_path: Path) -> Path:
    (tmp_path / "outside").mkdir()
    (tmp_path / "outside/file").write_text("mine")
    return tmp_path / "outside"


@pytest.mark.parametrize("link", [symlink("bin/sh", "/bin/box"), hard_link("bin/sh", "bin/box")])
def test_a_second_build_replaces_the_first(tmp_path: Path, link: TarInfo) -> None:
    for content in (b"first", b"second"):
        _unpack([tar_of(directory("bin"), ("bin/box", content), link)], str(tmp_path))
    assert (tmp_path / "bin/box").read_bytes() == b"second"
    shell = tmp_path / "bin/sh"
    assert shell.readlink() == Path("/bin/box") if link.issym() else shell.read_bytes() == b"second"


def test_a_file_takes_the_place_of_a_link(tmp_path: Path, outside: Path) -> None:
    out = tmp_path / "out"
    _unpack([tar_of(("a", b"a"), symlink("b", "a"), symlink("c", f"{outside}/file"))], str(out))
    _unpack([tar_of(("b", b"b"), ("c", b"c"))], str(out))
    assert [(out / name).read_text() for name in "abc"] == ["a", "b", "c"]
    assert (outside / "file").read_text() == "mine"


@pytest.mark.parametrize("name", ["link/file", "../outside/file"])
def test_nothing_outside_is_replaced(tmp_path: Path, outside: Path, name: str) -> None:
    with pytest.raises(Failure, match="which leads out of"):
        _unpack([tar_of(symlink("link", str(outside)), (name, b"new"))], str(tmp_path / "out"))
    assert (outside / "file").read_text() == "mine"
