"""Blobs on their way into a store."""

from __future__ import annotations

import threading
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from swarmlet.images.blobs import BLOCK_BYTES, BlobWriter
from swarmlet.images.manifest import Platform
from swarmlet.images.store import ImageStore
from tests.images.fakesource import FakeSource
from tests.images.making import digest_of, make_image, tar_of

TIMEOUT = 30.0


async def test_a_block_is_written_while_the_next_one_comes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = ImageStore(tmp_path, platform=Platform("linux", "amd64"))
    await store.open()
    blocks = [bytes([number]) * BLOCK_BYTES for number in range(2)]
    is_next_asked_for = threading.Event()
    plain_write = BlobWriter.write

    def write(writer: BlobWriter, data: bytes) -> None:
        assert is_next_asked_for.wait(TIMEOUT), "the source waits for the disk"
        plain_write(writer, data)

    async def chunks() -> AsyncIterator[bytes]:
        yield blocks[0]
        is_next_asked_for.set()
        yield blocks[1]

    monkeypatch.setattr(BlobWriter, "write", write)
    blob = b"".join(blocks)
    await store.ingest(digest_of(blob), len(blob), chunks())
    assert store.has(digest_of(blob))


async def test_a_source_is_not_blamed_for_the_wrong_beginning_of_another(tmp_path: Path) -> None:
    store = ImageStore(tmp_path, platform=Platform("linux", "amd64"))
    await store.open()
    layer = tar_of(("a", b"1"))
    image, digest = make_image(layer, compress=False), digest_of(layer)
    mirror = FakeSource(image.blobs | {digest: bytes(len(layer))}, breaks_after={digest: 500})
    registry = FakeSource(image.blobs)
    await store.fetch(image.digest, mirror, registry)
    assert registry.asked == [(digest, 500), (digest, 0)]
