"""Reads and writes a build cache in a directory, as an OCI image layout like BuildKit's."""

from __future__ import annotations

import json
import os
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import aclosing, asynccontextmanager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

import trio

from swarmlet.fields.reader import Field
from swarmlet.images.document import read_document, write_document
from swarmlet.images.errors import BlobNotFound, ImageNotFound
from swarmlet.images.manifest import OCI_INDEX, OCI_MANIFEST, Descriptor, describe
from swarmlet.images.reference import Digest, parse_digest
from swarmlet.images.transfer import BlobStream

READ_BYTES = 1 << 20
INDEX = "index.json"
LAYOUT = {"imageLayoutVersion": "1.0.0"}
#: The annotation by which the index names what is in the layout.
NAME = "org.opencontainers.image.ref.name"


class FolderStore:
    """A layout in a folder of this host. What is made there has the owner of the folder around."""

    def __init__(self, folder: str) -> None:
        self._folder = Path(folder)

    def __str__(self) -> str:
        return str(self._folder)

    def _path(self, digest: Digest) -> Path:
        return self._folder / "blobs/sha256" / parse_digest(digest).removeprefix("sha256:")

    @asynccontextmanager
    async def open_blob(
        self,
        digest: Digest,
        *,
        offset: int = 0,
        media_type: str | None = None,
        urls: Sequence[str] = (),
    ) -> AsyncIterator[BlobStream]:
        try:
            file = await trio.open_file(self._path(digest), "rb")
        except FileNotFoundError:
            raise BlobNotFound(f"{self._folder} has no {digest}") from None

        async def read() -> AsyncGenerator[bytes]:
            while piece := await file.read(READ_BYTES):
                yield piece

        async with file, aclosing(read()) as pieces:
            await file.seek(offset)
            yield BlobStream(os.fstat(file.fileno()).st_size, offset, pieces)

    async def find(self, digest: str, tag: str) -> Descriptor:
        """Return what has *digest*, or without one what is called *tag*. Raises ImageNotFound."""
        if digest:
            return Descriptor(Digest(digest), 0, OCI_MANIFEST)
        for item in await trio.to_thread.run_sync(self._index):
            if item["annotations"].text_map().get(NAME, tag) == tag:
                return Descriptor(Digest(item["digest"].text()), 0, item["mediaType"].text())
        raise ImageNotFound(f"there is nothing in it that is called {tag}")

    def _index(self) -> list[Field]:
        try:
            data = (self._folder / INDEX).read_bytes()
        except FileNotFoundError:
            return []
        return read_document(data, what=INDEX)["manifests"].items()

    async def has(self, digest: Digest) -> bool:
        return await trio.to_thread.run_sync(self._path(digest).exists)

    async def put(self, blob: Descriptor, chunks: AsyncIterator[bytes]) -> None:
        path = self._path(blob.digest)
        await trio.to_thread.run_sync(self._make_folders, path.parent)
        new = path.with_name(f".{path.name}.new")
        try:
            async with await trio.open_file(new, "wb") as file:
                async for piece in chunks:
                    await file.write(piece)
            await trio.to_thread.run_sync(self._finish, new, path)
        except BaseException:
            with trio.CancelScope(shield=True), suppress(OSError):
                await trio.to_thread.run_sync(new.unlink)
            raise

    def _make_folders(self, folder: Path) -> None:
        if not folder.is_dir():
            self._make_folders(folder.parent)
            folder.mkdir(exist_ok=True)  # another build may write a cache beside this one
            self._give(folder)

    def _give(self, path: Path) -> None:
        around = path.parent.stat()
        os.chown(path, around.st_uid, around.st_gid)

    def _finish(self, new: Path, path: Path) -> None:
        self._give(new)
        new.replace(path)

    async def name(self, target: Descriptor, tag: str) -> None:
        """Have *tag* mean *target* from now on."""
        await trio.to_thread.run_sync(partial(self._name, target, tag))

    def _name(self, target: Descriptor, tag: str) -> None:
        named = describe(replace(target, annotations={NAME: tag}))
        others = [
            item.value
            for item in self._index()
            if item["annotations"].text_map().get(NAME, tag) != tag
        ]
        index = {"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": [*others, named]}
        for name, data in {
            "oci-layout": json.dumps(LAYOUT).encode(),
            INDEX: write_document(index),
        }.items():
            new = self._folder / f".{name}.new"
            new.write_bytes(data)
            self._finish(new, self._folder / name)
