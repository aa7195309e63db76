"""What the exit of e2fsck says about a file system."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from swarmlet.engine.volumes import diskhelper
from swarmlet.engine.volumes.replicated import PATH


@pytest.fixture
def image(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("PATH", f"{tmp_path}:{PATH}")
    path = tmp_path / "image"
    path.touch()
    os.truncate(path, 32 << 20)
    diskhelper._format(str(path))
    return path


def check(image: Path, *, is_forced: bool = False) -> None:
    with image.open("rb") as file:
        diskhelper._check(str(image), file.fileno(), is_forced=is_forced)


def test_damage_in_a_clean_file_system_is_found_by_a_forced_check(image: Path) -> None:
    check(image, is_forced=True)
    subprocess.run(["debugfs", "-wR", "clri <2>", image], check=True, capture_output=True)
    check(image)
    with pytest.raises(diskhelper.Damaged, match="RUN fsck MANUALLY"):
        check(image, is_forced=True)


def test_a_file_system_without_a_superblock_is_damaged(image: Path) -> None:
    image.write_bytes(bytes(1 << 20))
    with pytest.raises(diskhelper.Damaged, match="superblock"):
        check(image)


@pytest.mark.parametrize(
    ("script", "text"),
    [
        ("kill -9 $$", "killed by signal 9"),
        ("echo Memory allocation failed; exit 8", r"could not run \(exit code 8\): Memory"),
        ("echo aborted; exit 12", "exit code 12"),
        ("exit 32", "exit code 32"),
        ("exit 127", "exit code 127"),
    ],
)
def test_a_check_that_did_not_finish_is_no_damage(image: Path, script: str, text: str) -> None:
    program = image.with_name("e2fsck")
    program.write_text(f"#!/bin/sh\n{script}\n")
    program.chmod(0o755)
    with pytest.raises(OSError, match=text):
        check(image)
