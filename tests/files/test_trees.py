"""What a stranger made is removed: too deep for paths, with names meant to be in the way."""

from __future__ import annotations

import io
import itertools
import os
import subprocess
import threading
import time
from contextlib import nullcontext
from pathlib import Path
from unittest.mock import Mock

import pytest

from swarmlet.files import trees
from swarmlet.files.trees import remove_tree, size_of, usage_of


def make_chain(top: Path, depth: int) -> None:
    """Make a folder in a folder, *depth* times, with a file at the end."""
    folder = os.open(top, os.O_RDONLY)
    for _ in range(depth):
        os.mkdir("d", dir_fd=folder)
        inner = os.open("d", os.O_RDONLY, dir_fd=folder)
        os.close(folder)
        folder = inner
    os.close(os.open("file", os.O_CREAT | os.O_WRONLY, dir_fd=folder))
    os.close(folder)


def test_a_tree_deeper_than_a_path_may_be_long(tmp_path: Path) -> None:
    top = tmp_path / "top"
    top.mkdir()
    make_chain(top, 3000)
    remove_tree(top)
    assert not top.exists()
    remove_tree(top)  # it is gone already


def test_no_link_is_followed(tmp_path: Path) -> None:
    (tmp_path / "kept").mkdir()
    (tmp_path / "kept/file").touch()
    (tmp_path / "top/inner").mkdir(parents=True)
    (tmp_path / "top/inner/link").symlink_to(tmp_path / "kept")
    remove_tree(tmp_path / "top")
    assert os.listdir(tmp_path) == ["kept"]
    assert os.listdir(tmp_path / "kept") == ["file"]


def test_who_renames_and_adds_files_meanwhile_keeps_none(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As the zygote does with a log that has just been compressed."""
    logs = tmp_path / "top/logs"
    logs.mkdir(parents=True)
    (logs / "log.1").touch()
    unlink = os.unlink

    def lose_and_unlink(name: str, *, dir_fd: int) -> None:
        if name == "log.1":
            (logs / "log.1").rename(logs / "log.1.gz")
        unlink(name, dir_fd=dir_fd)

    with monkeypatch.context() as patch:
        patch.setattr(os, "unlink", lose_and_unlink)
        remove_tree(tmp_path / "top")
    assert not os.listdir(tmp_path)


def test_a_removal_that_was_cut_off_is_done_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """What the first call moved out of the way must not be in the second one's."""
    top = tmp_path / "top"
    for branch in ("a", "b", "c"):
        (top / branch).mkdir(parents=True)
        make_chain(top / branch, 50)
    rename, moves = os.rename, 0

    def refuse_the_third(old: str, new: str, **folders: int) -> None:
        nonlocal moves
        moves += 1
        if moves % 3 == 0:
            raise OSError("the disk refuses")
        rename(old, new, **folders)

    monkeypatch.setattr(os, "rename", refuse_the_third)
    calls = 0
    while top.exists():
        calls += 1
        try:
            remove_tree(top)
        except OSError as refusal:
            assert "the disk refuses" in str(refusal)  # noqa: PT017 (some calls end well)
    assert calls > 2


@pytest.mark.parametrize("refuses", [False, True])
def test_a_disk_that_is_slow_is_asked_for_several_files_at_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, refuses: bool
) -> None:
    (tmp_path / "kept").mkdir()
    (tmp_path / "kept/file").touch()
    for folder in (tmp_path / "top" / name for name in "abcd"):
        folder.mkdir(parents=True)
        (folder / "link").symlink_to(tmp_path / "kept")
        make_chain(folder, 2 * trees.DEPTH_MAX)
        for number in range(20):
            (folder / str(number)).touch()
    unlink, caller, helped = os.unlink, threading.get_ident(), threading.Event()
    names = itertools.count(1)

    def unlink_slowly(name: str, *, dir_fd: int) -> None:
        if threading.get_ident() != caller:
            helped.set()
        elif next(names) >= trees.LOOK_EVERY:
            assert helped.wait(10)
            if refuses:
                raise OSError("the disk refuses")
        unlink(name, dir_fd=dir_fd)

    monkeypatch.setattr(trees, "LOOK_EVERY", 5)
    monkeypatch.setattr(time, "thread_time", lambda: 0.0)  # all of its time is waiting
    monkeypatch.setattr(trees, "_unqueued_time", time.monotonic)  # for the disk
    monkeypatch.setattr(os, "unlink", unlink_slowly)
    with pytest.raises(OSError, match="refuses") if refuses else nullcontext():
        remove_tree(tmp_path / "top")
    assert (tmp_path / "top").exists() == refuses
    assert os.listdir(tmp_path / "kept") == ["file"]


def test_removed_folders_are_closed_beside_the_caller(tmp_path: Path) -> None:
    """The last to close one waits for the disk, where the file system wants it to."""
    top = tmp_path / "top"
    with trees.closing:  # as while the disk is busy with earlier ones
        others = len(trees.late)
        (top / "a/b").mkdir(parents=True)
        remove_tree(top)
        assert not top.exists()
        assert [os.fstat(folder).st_nlink for folder in trees.late[others:]] == [0, 0, 0]
        for _ in range(trees.LATE_MAX):  # nor does it keep what a slow disk cannot follow
            (top / "a/b").mkdir(parents=True)
            remove_tree(top)
        assert len(trees.late) < 2 * trees.LATE_MAX
    trees.close_late()
    assert trees.late == []


def test_sizes_of_a_deep_tree_and_of_links(tmp_path: Path) -> None:
    top = tmp_path / "top"
    top.mkdir()
    make_chain(top, 1500)
    (top / "file").write_bytes(bytes(100))
    (top / "d" / "same").hardlink_to(top / "file")
    (top / "root").symlink_to("/")
    inodes = ["find", str(top), "-mindepth", "1", "-printf", "%i "]
    try:
        assert size_of(top) == 101
        assert usage_of(top)[1] == len(set(subprocess.check_output(inodes).split()))
    finally:
        remove_tree(top)


@pytest.mark.parametrize("depth", [1, trees.DEPTH_MAX])
def test_a_folder_may_vanish_just_as_it_is_found(tmp_path: Path, monkeypatch, depth: int) -> None:
    tmp_path.joinpath(*["d"] * depth, "last").mkdir(parents=True)
    unlink = os.unlink

    def unlink_beside_another(name, *, dir_fd):
        try:
            unlink(name, dir_fd=dir_fd)
        finally:
            if name == "last":
                os.rmdir(name, dir_fd=dir_fd)

    with monkeypatch.context() as patch:
        patch.setattr(os, "unlink", unlink_beside_another)
        remove_tree(tmp_path / "d")
    assert not (tmp_path / "d").exists()


def test_names_are_sorted_however_many_runs_they_fill(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(trees, "SORTED_AT_ONCE", 3)
    for name in ("b", "a\n", "\udcff", "ä", "a", ".c", "a b", "Z"):
        assert list(trees.sorted_names(str(tmp_path))) == sorted(os.listdir(tmp_path))
        (tmp_path / name).touch()


def test_waiting_for_a_processor_starts_no_threads(tmp_path: Path, monkeypatch) -> None:
    (tmp_path / "top").mkdir()
    (tmp_path / "top/file").touch()
    clock = Mock(monotonic=iter([0, 10]).__next__, thread_time=iter([0, 1]).__next__)
    counted = [io.BytesIO(b"0 0 0"), io.BytesIO(b"1000000000 9000000000 5")]
    monkeypatch.setattr(trees, "time", clock)
    monkeypatch.setattr(trees, "open", Mock(side_effect=counted), raising=False)
    monkeypatch.setattr(trees, "_thread", threads := Mock())
    monkeypatch.setattr(trees, "LOOK_EVERY", 1)
    remove_tree(tmp_path / "top")
    assert not threads.start_new_thread.called
