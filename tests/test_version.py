"""Each build has its own version, which setup.py takes from its sources and from git."""

from __future__ import annotations

import os
import runpy
import shutil
import subprocess
from pathlib import Path

from packaging.version import Version

import setup
from setup import stamp


def test_commits_changes_and_copies_have_their_own_versions(tmp_path: Path) -> None:
    root = tmp_path / "tree"
    (root / "swarmlet").mkdir(parents=True)
    (root / ".gitignore").write_text("_version.py\n")

    def git(*words: str, date: str = "") -> str:
        command = ["git", "-c", "user.name=a", "-c", "user.email=a@example.org", *words]
        env = os.environ | {"GIT_COMMITTER_DATE": date}
        return subprocess.check_output(command, cwd=root, env=env, text=True).strip()

    def commit(text: str, date: str) -> str:
        (root / "swarmlet/a.py").write_text(text)
        git("add", ".")
        git("commit", "-qm", text, date=date)
        return str(stamp(root))

    git("init", "-q")
    first = commit("one", "2027-01-08T23:30:00+02:00")
    assert first.endswith(f".dev202701082130+g{git('rev-parse', 'HEAD')[:7]}")
    second = commit("two", "2027-01-09T00:00:00Z")
    assert Version("0.2.0") < Version(first) < Version(second)
    assert runpy.run_path(str(root / "swarmlet/_version.py"))["VERSION"] == second
    git("clone", "-q", "--depth=1", f"file://{root}", str(tmp_path / "shallow"))
    assert stamp(tmp_path / "shallow") == second

    (root / "swarmlet/a.py").write_text("not committed")
    changed = stamp(root)
    assert changed.startswith(f"{second}.d")

    shutil.rmtree(root / ".git")
    (root / "PKG-INFO").touch()
    assert stamp(root) == changed, "a source distribution keeps its version"
    (root / "PKG-INFO").unlink()
    copied = stamp(root)
    (web := root / "swarmlet/addons/dashboard/web").mkdir(parents=True)
    (web / "a.ts").touch()
    assert stamp(root) == copied, "the dashboard's sources are not installed"
    (root / "swarmlet/a.py").write_text("changed again")
    assert len({changed, copied, stamp(root)}) == 3


def test_only_the_sources_of_the_release_have_its_version(tmp_path, monkeypatch):
    (tmp_path / "raft").mkdir()
    (tmp_path / "swarmlet").mkdir()
    (source := tmp_path / "raft/a.py").write_text("released")
    monkeypatch.setattr(setup, "RELEASE_DIGEST", setup.digest(tmp_path))
    assert stamp(tmp_path) == stamp(tmp_path) == setup.RELEASE
    source.write_text("changed")
    assert Version(stamp(tmp_path)) > Version(setup.RELEASE)
    assert f"\n## {setup.RELEASE}" in Path(setup.__file__).with_name("CHANGELOG.md").read_text()
