"""The packages of this installation, packed again for a machine without internet."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from swarmlet.cli.bundle import collect_wheels


def test_packed_packages_install_without_an_index(tmp_path: Path) -> None:
    wheels, place = tmp_path / "wheels", tmp_path / "place"
    wheels.mkdir()
    collect_wheels(wheels)
    pip = [sys.executable, "-m", "pip", "--disable-pip-version-check", "install", "--quiet"]
    where = ["--no-index", "--no-compile", "--find-links", str(wheels), "--target", str(place)]
    subprocess.run([*pip, *where, "swarmlet"], check=True)
    shown = subprocess.run(
        [sys.executable, "-SPc", "import swarmlet.cli.main as m; print(m.__file__)"],
        env={"PYTHONPATH": str(place)},
        capture_output=True,
        text=True,
        check=True,
    )
    assert shown.stdout.startswith(str(place))
    dashboard = place / "swarmlet/addons/dashboard"
    assert (dashboard / "static").is_dir()
    assert not (dashboard / "web").exists(), "its sources and their node_modules"
