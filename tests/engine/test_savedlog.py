"""The log of a container between two of its runs."""

from __future__ import annotations

from pathlib import Path
from tempfile import TemporaryDirectory

from swarmlet.engine.start import SavedLog


def test_the_folder_of_the_runs_may_be_another_disk(tmp_path: Path) -> None:
    with TemporaryDirectory(dir="/dev/shm") as run:
        (file := Path(run, "a-json.log")).write_text("first run")
        log = SavedLog("a", tmp_path / "safe", Path(run))
        log.save()
        assert not file.exists()
        log.restore()
        log.drop()
        assert file.read_text() == "first run"
