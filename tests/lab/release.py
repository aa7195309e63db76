"""A host's own copy of swarmlet, of any commit, which an upgrade replaces under its daemon."""

from __future__ import annotations

import compileall
import shutil
import subprocess
from pathlib import Path

from tests.lab.host import Host
from tests.lab.network import LabError

ROOT = Path(__file__).parents[2]
#: The last commit of the first release.
RELEASED = "5115e5fb1e86"
#: The release before this one.
LAST = "7331df59"
PACKAGES = ("swarmlet", "raft", "overlay")


def export(commit: str, folder: Path) -> None:
    """Write the packages of *commit* into *folder*. Raises LabError if git does not have it."""
    archive = ["git", "-C", str(ROOT), "archive", commit, *PACKAGES]
    done = subprocess.run(archive, capture_output=True, check=False)
    if done.returncode:
        said = done.stderr.decode(errors="replace").strip()
        raise LabError(f"git cannot export {commit}: {said}")
    folder.mkdir(parents=True, exist_ok=True)
    subprocess.run(["tar", "-xC", str(folder)], input=done.stdout, check=True)


def install(host: Host, source: Path = ROOT) -> None:
    """Let all programs of *host* be those of *source* from now on.

    As pip does it: the files go while a daemon runs that was started from them, and others come.
    """
    site = host.folder / "site"
    for package in PACKAGES:
        compileall.compile_dir(source / package, quiet=2)  # once: the copies are valid as well
        shutil.rmtree(site / package, ignore_errors=True)
        shutil.copytree(source / package, site / package)
    host.environment["PYTHONPATH"] = str(site)


def write_command(path: Path, python: str | Path) -> None:
    """Write the program `swarmlet` for the interpreter *python*, as pip does."""
    path.write_text(f"#!{python}\nfrom swarmlet.cli.entry import main\nmain()\n")
    path.chmod(0o755)
