"""A host's store, engine and builder, for real builds without a daemon."""

from __future__ import annotations

import io
import random
import tarfile
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from pathlib import Path

import pytest
import trio

from swarmlet.build.builder import Builder
from swarmlet.build.progress import Ended, Event, Planned, Said
from swarmlet.build.request import BuildRequest
from swarmlet.engine.engine import Engine
from swarmlet.images.catalog import ImageRecord
from swarmlet.images.store import ImageStore
from tests.engine.engines import open_engine


@dataclass
class Yard:
    """A store, an engine and a builder, and what the last build told."""

    images: ImageStore
    engine: Engine
    builder: Builder
    folder: Path
    events: list[Event] = field(default_factory=list)
    heard: trio.Event = field(default_factory=trio.Event)  # output of a command

    async def build(
        self,
        dockerfile: str,
        files: dict[str, str] | None = None,
        mode: int = 0o644,
        **more: object,
    ) -> ImageRecord:
        self.events.clear()

        async def tell(event: Event) -> None:
            self.events.append(event)
            if isinstance(event, Said):
                self.heard.set()

        async def context() -> AsyncIterator[bytes]:
            yield archive({"Dockerfile": dockerfile, **(files or {})}, mode)

        request = BuildRequest(network="none", **more)
        with trio.fail_after(60):
            return await self.builder.build(request, context(), tell)

    @property
    def done(self) -> list[str]:
        """The steps that were done in the last build, and not known before."""
        (plan,) = (event for event in self.events if isinstance(event, Planned))
        texts = {vertex.number: vertex.text for vertex in plan.vertices if vertex.work}
        return [
            texts[event.number]
            for event in self.events
            if isinstance(event, Ended) and not event.cached and event.number in texts
        ]

    @property
    def said(self) -> str:
        return b"".join(e.output for e in self.events if isinstance(e, Said)).decode()

    async def files(self, image: ImageRecord) -> dict[str, str]:
        """The files of the layers that *image* has beyond busybox's."""
        found: dict[str, str] = {}
        for layer in image.manifest.layers[1:]:
            async with self.images.open_blob(layer.digest) as stream:
                data = b"".join([piece async for piece in stream.chunks])
            with tarfile.open(fileobj=io.BytesIO(data)) as tar:
                for entry in tar:
                    content = tar.extractfile(entry) if entry.isfile() else None
                    found[entry.name] = content.read().decode() if content else entry.linkname
        return found


def archive(files: dict[str, str], mode: int = 0o644) -> bytes:
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w") as tar:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size, entry.mode = len(content.encode()), mode
            entry.mtime = 1_700_000_001 + random.randrange(1 << 20)
            tar.addfile(entry, io.BytesIO(content.encode()))
    return data.getvalue()


@pytest.fixture
async def yard(tmp_path: Path) -> AsyncIterator[Yard]:
    async with open_engine(tmp_path) as (engine, images, nursery):
        builder = Builder(
            images=images, engine=engine, state_dir=tmp_path, start_soon=nursery.start_soon
        )
        yield Yard(images, engine, builder, tmp_path)
