"""What earlier builds have left on the disk. It is told without loading the builder."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import trio

from swarmlet.build.pruning import CACHES, CONTEXTS, IDS, STEPS
from swarmlet.runtime.diskusage import measure_trees
from swarmlet.util.records import dataclass

if TYPE_CHECKING:
    from swarmlet.images.store import ImageStore

#: The builder's folder in the daemon's state folder.
FOLDER = "build"
WHAT = {
    STEPS: "steps of builds",
    CACHES: "folders of --mount=type=cache",
    CONTEXTS: "contexts of builds",
}


@dataclass(frozen=True, slots=True)
class Usage:
    """All of one kind as one row: the layers of steps are shared, and have no size each."""

    kind: str
    count: int
    size: int

    @property
    def description(self) -> str:
        return f"{WHAT[self.kind]}: {self.count}"


def folder_of(state_dir: Path, kind: str) -> Path:
    """Where the caches or the contexts are, each in a folder of its own."""
    return state_dir / FOLDER / IDS[kind]


async def measure(state_dir: Path, images: ImageStore) -> list[Usage]:
    """Return the kinds of which there is something."""
    found = [Usage(STEPS, len(images.builds), images.steps_size)]
    for kind in (CACHES, CONTEXTS):
        folder = folder_of(state_dir, kind)
        if count := await trio.to_thread.run_sync(_count, folder):
            found.append(Usage(kind, count, *await measure_trees([folder])))
    return [usage for usage in found if usage.count]


def _count(folder: Path) -> int:
    return len(list(folder.iterdir())) if folder.is_dir() else 0
