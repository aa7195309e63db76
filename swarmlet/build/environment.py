"""The store, engine, worker and request that one build works with."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import field
from itertools import count
from pathlib import Path

from swarmlet.build.progress import Noted, Tell
from swarmlet.build.request import BuildRequest
from swarmlet.build.worker import FileWorker
from swarmlet.images.ingest import Hold
from swarmlet.images.store import ImageStore
from swarmlet.util.records import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class BuildEnvironment:
    """*folder* is the build's own for as long as it works; the context lies in it.

    *begun* takes the files of layers in the store, of which those that were not taken in are left
    when the hands were cut off. What was given to *hold* stays until the build's end.
    """

    images: ImageStore
    hands: FileWorker
    hold: Hold
    request: BuildRequest
    folder: Path
    begun: list[Path]
    tell: Tell
    numbers: Iterator[int] = field(default_factory=lambda: count(1))

    def new_folder(self, kind: str) -> Path:
        folder = self.folder / f"{kind}-{next(self.numbers)}"
        folder.mkdir(mode=0o700)
        return folder

    def new_layer(self) -> Path:
        self.begun.append(self.images.new_layer())
        return self.begun[-1]

    async def note(self, text: str) -> None:
        await self.tell(Noted(text))
