"""Give each build its own version. Everything else about the package is in pyproject.toml.

    1.0.0                                    exactly the sources of the release
    1.0.1.dev202701082120+g50bcdcd           other sources: the commit's time (UTC) and its hash
    1.0.1.dev202701082120+g50bcdcd.d1f2e3d   the same, with changes that are not committed
    1.0.1.dev0+d1f2e3d                       other sources without git, known by their digest

setuptools-scm is not used because it counts from tags, which clones and archives may lack. A
commit's time is the same in a shallow clone, and it lets pip see which of two builds is newer.
"""

import hashlib
import os
import runpy
import subprocess
from pathlib import Path

#: The last release, and the digest() of its sources. docs/development.md says how to make one.
RELEASE, RELEASE_DIGEST = "1.0.0", "771c4139ce56"
NEXT_RELEASE = "1.0.1"
PACKAGES = ("raft", "overlay", "swarmlet")
#: Read by swarmlet/__init__.py, so that no command has to ask git or the package's metadata.
STAMP = "swarmlet/_version.py"
#: The dashboard's sources. Only what is built from them is installed.
WEB = "swarmlet/addons/dashboard/web"


def stamp(root: Path) -> str:
    """Write the version of the sources in *root* into them, and return it."""
    path = root / STAMP
    if (root / "PKG-INFO").exists() and path.exists():  # a source distribution keeps its version
        return str(runpy.run_path(str(path))["VERSION"])
    version = _version_of(root)
    text = f'# Written when the package is built.\nVERSION = "{version}"\n'
    if not path.exists() or path.read_text() != text:
        path.write_text(text)
    return version


def _version_of(root: Path) -> str:
    if (sources := digest(root)) == RELEASE_DIGEST:
        return RELEASE
    commit = _git(root, "log", "-1", "--format=%cd %H", "--date=format-local:%Y%m%d%H%M")
    if not commit:
        return f"{NEXT_RELEASE}.dev0+d{sources[:6]}"
    time, name = commit.split()[-2:]
    version = f"{NEXT_RELEASE}.dev{time}+g{name[:7]}"
    is_changed = _git(root, "status", "--porcelain", "--", *PACKAGES, f":!{WEB}")
    return f"{version}.d{sources[:6]}" if is_changed else version


def _git(root: Path, *arguments: str) -> str:
    """Return git's output; "" if there is no git, or *root* is not the top of a repository."""
    if not (root / ".git").exists():
        return ""
    # Root often installs from a user's clone, whose code it is running already.
    command = ["git", "--no-optional-locks", "-c", f"safe.directory={root}", *arguments]
    try:
        return subprocess.check_output(command, cwd=root, env=os.environ | {"TZ": "UTC"}, text=True)
    # With parentheses, so that on an older Python pip gets far enough to say which one is needed.
    except (OSError, subprocess.CalledProcessError):  # fmt: skip
        return ""


def digest(root: Path) -> str:
    found = hashlib.sha256()
    for path in sorted(path for package in PACKAGES for path in (root / package).rglob("*")):
        name = path.relative_to(root).as_posix()
        is_left_out = name == STAMP or name.startswith(f"{WEB}/") or "__pycache__" in path.parts
        if not is_left_out and path.is_file():
            found.update(name.encode() + hashlib.sha256(path.read_bytes()).digest())
    return found.hexdigest()[:12]


if __name__ == "__main__":
    from setuptools import setup

    setup(version=stamp(Path(__file__).resolve().parent))
