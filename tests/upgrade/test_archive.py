"""Packages that are bad in one way each, and the directory that they are unpacked into."""

from __future__ import annotations

import io
import json
import os
import platform
import shutil
import subprocess
import tarfile
from pathlib import Path

import pytest

from swarmlet.model import ARCHITECTURES
from swarmlet.upgrade import layout
from swarmlet.upgrade.archive import read_manifest_untrusted, unpack_untrusted
from swarmlet.upgrade.layout import CURRENT, PREVIOUS, Installation, UpgradeError, usable_level

OWN = ARCHITECTURES[platform.machine()]


def package(folder, *members, compression="xz", **manifest):
    said = {"version": "2.0", "architecture": OWN, "level": 26, "oldest_level": 25, "size": 99}
    files = {"MANIFEST.json": json.dumps(said | manifest).encode(), "bin/swarmlet": os.urandom(99)}
    path = folder / "package"
    with tarfile.open(path, f"w:{compression}") as archive:
        for name, data in files.items():
            member = tarfile.TarInfo(f"top/{name}")
            member.size, member.mode = len(data), 0o6777
            archive.addfile(member, io.BytesIO(data))
        for member in members:
            archive.addfile(member, io.BytesIO(bytes(member.size)))
    return path


def member(name: str, **fields) -> tarfile.TarInfo:
    made = tarfile.TarInfo(name)
    for field, value in fields.items():
        setattr(made, field, value)
    return made


@pytest.fixture
def installation(tmp_path: Path) -> Installation:
    (tmp_path / "opt").mkdir()
    return Installation(tmp_path / "opt")


@pytest.mark.parametrize("compression", ["xz", "gz", "zst"])
def test_a_package_is_unpacked_without_dangerous_modes(tmp_path, installation, compression):
    unpack_untrusted(package(tmp_path, compression=compression), installation, "2.0")
    assert (installation.tree("2.0") / "bin/swarmlet").stat().st_mode & 0o7777 == 0o755
    assert layout.manifest_of(installation.tree("2.0")).level == 26


@pytest.mark.parametrize(
    ("members", "manifest", "reason"),
    [
        ([member("top/../../../outside")], {}, "not allowed"),
        ([member("top/link", type=tarfile.SYMTYPE, linkname="..")], {}, "a link or a device"),
        ([member("top/pipe", type=tarfile.FIFOTYPE)], {}, "a link or a device"),
        ([member("top/zeros", size=2 << 20)], {}, "larger than"),
        ([], {"version": "../2.0"}, "invalid value"),
        ([], {"level": "26"}, "invalid value"),
        ([], {"version": "2.1"}, "has version 2.1, not 2.0"),
        ([], {"architecture": "riscv64"}, f"is for riscv64, and this host is {OWN}"),
        ([], {"size": 2**40 - 1}, "not enough free space"),
    ],
)
def test_a_bad_package_leaves_nothing(tmp_path, installation, members, manifest, reason):
    path = package(tmp_path, *members, **manifest)
    with pytest.raises(UpgradeError, match=reason):
        unpack_untrusted(path, installation, "2.0")
    assert [one for one in tmp_path.rglob("*") if not one.is_dir()] == [path]


@pytest.mark.parametrize("compression", ["xz", "gz", "zst"])
def test_a_package_that_is_cut_short_anywhere_is_refused(tmp_path, compression):
    path = package(tmp_path, compression=compression)
    whole = path.read_bytes()
    for size in range(len(whole)):
        path.write_bytes(whole[:size])
        with pytest.raises(UpgradeError, match=r"cut short|not a package"):
            read_manifest_untrusted(path)


@pytest.mark.level4
def test_a_disk_that_fills_up_meanwhile_is_left_as_it_was(tmp_path, installation, monkeypatch):
    path = package(tmp_path, member("top/zeros", size=1 << 19))
    monkeypatch.setattr(layout, "SPARE_BYTES", 0)
    subprocess.run(
        ["mount", "-t", "tmpfs", "-o", "size=64k", "none", installation.root], check=True
    )
    try:
        with pytest.raises(OSError, match="No space left"):
            unpack_untrusted(path, installation, "2.0")
        assert list(installation.root.glob("versions/*")) == []
    finally:
        subprocess.run(["umount", installation.root], check=True)


def test_only_versions_without_a_link_or_a_process_are_pruned(installation):
    for version in ("1", "2", "3", "4", ".new"):
        (installation.tree(version) / "bin").mkdir(parents=True)
        shutil.copy("/bin/sleep", installation.tree(version) / "bin/python3")
    installation.point(PREVIOUS, "3")
    installation.point(CURRENT, "4")
    with subprocess.Popen([installation.tree("1") / "bin/python3", "99"]) as helper:
        installation.prune()
        helper.kill()
    assert sorted(os.listdir(installation.root / "versions")) == ["1", "3", "4"]
    installation.finalize()
    installation.prune()
    assert os.listdir(installation.root / "versions") == ["4"]


def test_the_level_stays_down_while_there_is_a_way_back(tmp_path, installation, monkeypatch):
    monkeypatch.setattr(layout, "own_installation", lambda: installation)
    unpack_untrusted(package(tmp_path, version="1.0", level=25), installation, "1.0")
    installation.point(CURRENT, "1.0")
    unpack_untrusted(package(tmp_path), installation, "2.0")
    assert usable_level(26) == 25, "during its trial"
    installation.point(PREVIOUS, "1.0")
    installation.point(CURRENT, "2.0")
    assert usable_level(26) == 25
    installation.finalize()
    assert usable_level(26) == 26
