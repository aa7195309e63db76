"""An upgrade replaces the files of a daemon that runs: it goes on with its own modules."""

from __future__ import annotations

import compileall
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
SCRIPT = """
import gc, importlib, pathlib, shutil, sys
sys.path[:0] = [sys.argv[1]]
import swarmlet.daemon.daemon
from swarmlet.daemon.latemodules import LateModules, keep_late_modules
assert swarmlet.__file__.startswith(sys.argv[1])
keep_late_modules()
late = list(sys.meta_path[0]._kept)
for package in ("swarmlet", "raft", "overlay"):
    shutil.rmtree(pathlib.Path(sys.argv[1], package))
for name in late:
    importlib.import_module(name)
assert gc.isenabled()
assert gc.get_freeze_count() > len(late)
print(*late)
"""


@pytest.mark.parametrize("is_compiled", [True, False])
def test_late_modules_are_there_when_the_files_are_gone(is_compiled: bool, tmp_path: Path) -> None:
    # What is compiled already comes along, but not what another process is just writing.
    ignore = shutil.ignore_patterns("node_modules", "*.pyc.*" if is_compiled else "__pycache__")
    for package in ("swarmlet", "raft", "overlay"):
        shutil.copytree(ROOT / package, tmp_path / package, ignore=ignore)
    if is_compiled:
        compileall.compile_dir(tmp_path, quiet=1)
    run = subprocess.run(
        [sys.executable, "-BP", "-c", SCRIPT, str(tmp_path)],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert not run.returncode, run.stderr
    needed = {"raft", "swarmlet.images.registry", "swarmlet.manager.control"}
    assert needed <= set(run.stdout.split())
