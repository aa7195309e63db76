"""Caches in folders, when builds overlap or end early."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from swarmlet.build.ocilayout import FolderStore
from swarmlet.build.remotecache import Offers, write_caches
from swarmlet.build.request import BuildRequest, read_cache_place
from swarmlet.images.manifest import OCI_LAYER, Descriptor
from swarmlet.images.reference import digest_of
from swarmlet.images.store import ImageStore
from swarmlet.util.waiting import for_each


async def test_builds_write_to_one_folder_at_the_same_time(tmp_path: Path) -> None:
    images, folder = ImageStore(tmp_path / "images"), str(tmp_path / "cache")
    await images.open()

    async def write(tag: str) -> None:
        place = read_cache_place({"type": "local", "dest": folder, "tag": tag}, writes=True)
        site = Mock(images=images, request=BuildRequest(cache_to=(place,)), note=AsyncMock())
        await write_caches(site, [], Offers(images))

    await for_each("abcd", write, at_once=4)
    for tag in "abcd":
        await FolderStore(folder).find("", tag)


@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_half_a_layer_is_not_left_behind(tmp_path: Path, is_cancelled: bool) -> None:
    async def half() -> AsyncIterator[bytes]:
        yield b"a"
        if is_cancelled:
            scope.cancel()
            await trio.lowlevel.checkpoint()
        raise OSError("no room")

    with trio.CancelScope() as scope, pytest.raises(OSError, match="no room"):
        await FolderStore(str(tmp_path)).put(Descriptor(digest_of(b"ab"), 2, OCI_LAYER), half())
    assert not list((tmp_path / "blobs/sha256").iterdir())
