"""A container's log between two runs: the supervisor's folder goes away with each. Sync."""

from __future__ import annotations

import errno
import shutil
from pathlib import Path

from swarmlet.agent.standalone.netfiles import NET_FILES


class SavedLog:
    def __init__(self, id_: str, safe: Path, of_run: Path) -> None:
        self._safe = safe
        self._of_run = of_run
        #: Where the log is while the supervisor knows of no run: a start may have failed.
        self.path = safe / f"{id_}-json.log"

    def save(self) -> None:
        """Take the log out of the folder of the last run."""
        # Those that share its network have the NET_FILES mounted, so the next run must use them.
        for name in (f"{self.path.name}*", *NET_FILES):
            for path in self._of_run.glob(name):
                self._safe.mkdir(mode=0o700, exist_ok=True)
                shutil.move(path, self._safe / path.name)  # each may be a disk of its own

    def exists(self) -> bool:
        """Whether an earlier run left one."""
        return self._safe.is_dir()

    def restore(self) -> None:
        """Put it where the next run goes on writing it.

        It stays saved too: the supervisor removes the folder of a run that could not be made.
        """
        self._of_run.mkdir(mode=0o700, parents=True, exist_ok=True)
        for path in self._safe.iterdir():
            target = self._of_run / path.name
            if path.name in NET_FILES:
                shutil.move(path, target)
            else:
                target.unlink(missing_ok=True)
                try:
                    target.hardlink_to(path)
                except OSError as exc:
                    if exc.errno != errno.EXDEV:
                        raise
                    shutil.copy2(path, target)

    def drop(self) -> None:
        """The next run is made, and has the log."""
        for path in self._safe.iterdir():
            path.unlink()
        self._safe.rmdir()
