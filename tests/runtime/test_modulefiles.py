"""Modules as files, and what is read of the program `wasmtime`: without a container."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from swarmlet.runtime import modulefiles, wasmprogram
from swarmlet.runtime.modulefiles import keep


def test_two_containers_may_keep_one_module_at_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each is process 1 of its namespace."""
    kept = tmp_path / "kept"

    def after_the_other(new: str, path: str) -> None:
        monkeypatch.undo()
        keep(path, b"code")
        os.replace(new, path)

    monkeypatch.setattr(os, "replace", after_the_other)
    keep(str(kept), b"code")
    assert (list(tmp_path.iterdir()), kept.read_bytes()) == ([kept], b"code")


def test_a_file_may_go_while_old_modules_are_looked_for(tmp_path: Path) -> None:
    (tmp_path / "gone").symlink_to("nothing")
    keep(str(tmp_path / "kept"), b"code")


def test_a_module_is_on_the_disk_before_it_has_its_name(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    kept, synced = tmp_path / "kept", []
    monkeypatch.setattr(
        os, "fsync", lambda fd: synced.append((os.fstat(fd).st_size, kept.exists()))
    )
    keep(str(kept), b"code")
    assert synced == [(4, False)]


def test_what_was_just_made_stays_though_the_clock_was_set_back(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(modulefiles, "KEPT_MAX", 2)
    monkeypatch.setattr(wasmprogram, "_copy", lambda _, folder: os.mkdir(folder))
    modules, copies = tmp_path / "modules", tmp_path / "copies"
    for folder, make in ((modules, Path.touch), (copies, Path.mkdir)):
        folder.mkdir()
        for later, name in enumerate(("older", "newer")):
            make(folder / name)
            os.utime(folder / name, (0, (1 << 32) + later))
    keep(str(modules / "kept"), b"code")
    assert set(os.listdir(modules)) == {"newer", "kept"}
    copy = wasmprogram.copy_of(__file__, str(copies))
    assert set(copies.iterdir()) == {copies / "newer", Path(copy)}
