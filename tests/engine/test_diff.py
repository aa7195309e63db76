"""`diff` of writable layers that are made by hand; test_export_commit_diff.py has those of the
kernel.
"""

from __future__ import annotations

import os
import tracemalloc
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from swarmlet.engine.files import archives, changes
from swarmlet.engine.files.rootfs import Stored
from swarmlet.files import trees
from swarmlet.images.extract import OPAQUE_XATTRS, find_below
from swarmlet.runtime.rootfs import MOUNTS, MTAB


def disk_with(folder: Path, *files: str) -> Stored:
    """A container that has run, and written *files*."""
    for path in ("image/etc/hosts", "upper/etc/hosts", *(f"upper/{file}" for file in files)):
        (folder / path).parent.mkdir(parents=True, exist_ok=True)
        (folder / path).touch()
    os.symlink(MOUNTS, f"{folder}/upper{MTAB}")
    return Stored(layers=(f"{folder}/image",), upper=f"{folder}/upper", place="")


@pytest.mark.parametrize(
    ("files", "listed"),
    [(["etc.d"], ["/etc.d"]), (["etc/x", "etc/y"], ["/etc", "/etc/x", "/etc/y"])],
)
def test_etc_is_listed_only_for_what_the_container_wrote_there(
    tmp_path: Path, files: list[str], listed: list[str]
) -> None:
    assert [one.path for one in changes.each_change(disk_with(tmp_path, *files))] == listed


def test_no_layer_is_searched_for_what_is_in_a_new_folder(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(changes, "find_below", find := Mock(side_effect=find_below))
    found = changes.each_change(disk_with(tmp_path, "new/a/b"))
    assert [one.change for one in found] == [changes.Change.ADDED] * 3
    searched = [call.args[1] for call in find.call_args_list if call.args[0]]
    assert [path for path in searched if path[0] == b"new"] == [(b"new",)]


async def test_many_files_are_compared_and_removed_in_little_memory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(trees, "SORTED_AT_ONCE", 256)
    subject = Mock(disk=disk_with(tmp_path, "\udcff"))
    paths = [f"/{number:05}" for number in range(8000)]
    for path in paths:
        os.link(f"{tmp_path}/upper/\udcff", f"{tmp_path}/upper{path}")
    tracemalloc.start()
    try:
        found = await archives.pack_changes(subject)
        held, peak = tracemalloc.get_traced_memory()
        assert peak < 800_000
        tracemalloc.reset_peak()
        trees.remove_tree(tmp_path / "upper")
        assert tracemalloc.get_traced_memory()[1] - held < 200_000
    finally:
        tracemalloc.stop()
    assert list(found) == [(path, changes.Change.ADDED) for path in (*paths, "/\udcff")]


def test_what_went_with_a_folder_is_listed_at_each_depth_that_was_made_again(
    tmp_path: Path,
) -> None:
    disk = replace(disk_with(tmp_path, "app/lib/new"), own_users=True)
    (tmp_path / "image/app/lib/old").mkdir(parents=True)
    os.setxattr(tmp_path / "upper/app", OPAQUE_XATTRS[disk.own_users], b"y")
    assert changes.Changed("/app/lib/old", changes.Change.DELETED) in changes.each_change(disk)
