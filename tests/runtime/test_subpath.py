"""Parts of a folder whose links others have made."""

from __future__ import annotations

import errno
import os
from pathlib import Path

import pytest

from swarmlet.runtime.failures import of_step
from swarmlet.runtime.steps import CloneTree
from swarmlet.runtime.subpath import make_part, part_of


@pytest.fixture
def volume(tmp_path: Path) -> Path:
    (tmp_path / "volume/releases/3").mkdir(parents=True)
    links = {
        "current": "releases/3",
        "releases/last": "./../current/",
        "releases/up": "../..",
        "back": "../volume/releases",
        "absolute": str(tmp_path),
        "loop": "loop",
    }
    for name, target in links.items():
        (tmp_path / "volume" / name).symlink_to(target)
    return tmp_path / "volume"


@pytest.mark.parametrize("subpath", ["releases/3", "current", "releases/last"])
def test_a_link_that_stays_inside_is_followed(volume: Path, subpath: str) -> None:
    with part_of(str(volume), subpath) as path:
        assert (volume / "releases/3").samefile(path)
    make_part(str(volume), f"{subpath}/new/er")
    assert (volume / "releases/3/new/er").is_dir()


@pytest.mark.parametrize("subpath", ["releases/up", "back", "absolute", "loop"])
def test_a_link_that_leads_out_is_refused(volume: Path, subpath: str) -> None:
    with pytest.raises(OSError, match=subpath) as refused, part_of(str(volume), subpath):
        pass
    assert refused.value.errno == errno.ELOOP
    with pytest.raises(OSError, match=subpath):
        make_part(str(volume), f"{subpath}/new")
    assert os.listdir(volume.parent) == ["volume"]


def test_no_link_is_followed_if_none_may_be(volume: Path) -> None:
    with pytest.raises(OSError, match="link"), part_of(str(volume), "current", links_max=0):
        pass


@pytest.mark.parametrize(
    ("code", "why"), [(errno.ENOENT, "it does not exist"), (errno.ELOOP, "a link leads out")]
)
def test_a_start_says_what_is_wrong_with_a_subpath(code: int, why: str) -> None:
    failure = of_step("c", CloneTree("slot", "/volume", False, "a/b"), code, "", "/volume/a/b")
    assert failure.text == f"cannot access path a/b in /volume: {why}"
