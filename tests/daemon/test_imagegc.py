"""The daemon's own collection of images: what it removes, when, and that it outlives a fault."""

from __future__ import annotations

from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest
import trio

from swarmlet.daemon import imagegc
from swarmlet.http.exchange import ApiError
from swarmlet.images.manifest import OCI_MANIFEST
from swarmlet.images.store import ImageStore
from tests.images.fakesource import FakeSource
from tests.images.making import make_image, oci_archive, stream, tar_of
from tests.lab import eventually


class Around:
    """The registry, the boundary and the cluster, as far as the collection asks them."""

    swarm = "one"

    def __init__(self) -> None:
        self.pins: list[str] | None = None
        self.fault: Exception | None = None
        self.looks = 0
        self.explained: list[Exception] = []

    def needed(self) -> list[str] | None:
        self.looks += 1
        return self.pins

    async def current(self) -> dict[str, str]:
        if self.fault is not None:
            raise self.fault
        return {}

    def explain(self, _: str, fault: Exception) -> None:
        self.explained.append(fault)

    async def has_looked(self) -> None:
        wanted = self.looks + 2
        await eventually(lambda: self.looks >= wanted, every=0.01)


@pytest.mark.parametrize("why", ["it is time", "the disk is full"])
async def test_only_images_go_that_no_user_asked_for_and_that_nothing_needs(
    why: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = ImageStore(tmp_path)
    await store.open()
    # Each takes the name from the one before it.
    _, needed, named = images = [make_image(tar_of((name, b"1"))) for name in "abc"]
    for image in images:
        await store.load(stream(oci_archive(image, "shop:1")))
    nameless = await store.import_rootfs(stream(tar_of(("d", b"1"))), reference=None)
    is_full, disk_looks = False, 0

    async def is_nearly_full(_: Path) -> bool:
        nonlocal disk_looks
        disk_looks += 1
        return is_full

    monkeypatch.setattr(imagegc, "LOOK_INTERVAL", 0.005)
    monkeypatch.setattr(imagegc, "is_nearly_full", is_nearly_full)
    around: Any = Around()
    async with trio.open_nursery() as nursery:
        arguments = store, tmp_path, around.needed, lambda: False, around, around, AsyncMock()
        nursery.start_soon(imagegc.collect_images, *arguments)
        await eventually(lambda: disk_looks > 2, every=0.01)
        assert around.looks == 0
        if why == "it is time":
            monkeypatch.setattr(imagegc, "COLLECT_INTERVAL", 0.0)
        else:
            is_full = True
        await around.has_looked()
        assert len(store.images()) == 4, "what the cluster needs is not known yet"
        for around.fault in (ApiError(503, "no leader"), KeyError("a bug")):
            around.pins = [needed.digest]
            await around.has_looked()
            assert len(store.images()) == 4
        assert {type(fault) for fault in around.explained} == {KeyError}
        if why == "it is time":
            (damaged := tmp_path / "index.json.damaged").touch()
            await around.has_looked()
            around.fault = None
            await around.has_looked()
            assert len(store.images()) == 4, "they may have had names in that table"
            damaged.unlink()
        around.fault = None
        await around.has_looked()
        left = {image.digest for image in store.images()}
        assert left == {needed.digest, named.digest, nameless.digest}
        nursery.cancel_scope.cancel()


async def test_a_host_in_no_swarm_keeps_its_images_and_clears_its_registry(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = ImageStore(tmp_path)
    await store.open()
    old, new, fetched = (make_image(tar_of((name, b"1"))) for name in "abc")
    for image in (old, new):
        for digest, data in image.blobs.items():
            await store.ingest(digest, len(data), stream(data))
        await store.hosted.put("shop", "1", image.manifest, OCI_MANIFEST)
    await store.fetch(fetched.digest, FakeSource(fetched.blobs))
    await store.uploads.append(await store.uploads.begin(), stream(b"half a layer"))
    for age in ("hosted.UNTAGGED_AGE", "store.ORPHAN_AGE", "hosted.IDLE_MAX"):
        monkeypatch.setattr(f"swarmlet.images.{age}", -5.0)
    monkeypatch.setattr(imagegc, "LOOK_INTERVAL", 0.005)
    monkeypatch.setattr(imagegc, "COLLECT_INTERVAL", 0.0)
    around: Any = Around()
    async with trio.open_nursery() as nursery:
        arguments = store, tmp_path, around.needed, lambda: True, around, around, AsyncMock()
        nursery.start_soon(imagegc.collect_images, *arguments)
        await around.has_looked()
        nursery.cancel_scope.cancel()
    assert not any(map(store.has, old.blobs))
    assert all(map(store.has, new.blobs | fetched.blobs))
    assert list((tmp_path / "ingest").iterdir()) == []


@pytest.mark.parametrize("filler", ["old version", "build cache", "other files"])
async def test_on_a_full_disk_images_with_a_tag_go_last(
    filler: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, nursery: trio.Nursery
) -> None:
    store = ImageStore(tmp_path)
    await store.open()
    old, new, pulled = (make_image(tar_of((name, b"1"))) for name in "abc")
    for image in (old, new):
        await store.load(stream(oci_archive(image, "shop:1")))
    await store.fetch(pulled.digest, FakeSource(pulled.blobs), reference="db:1", by_hand=True)
    around: Any = Around()
    around.pins, prune = [], AsyncMock(side_effect=OSError("no room for the list of steps"))
    if filler == "other files":
        around.fault = ApiError(503, "no leader")

    async def free(_: Path) -> float:
        gone = {"old version": not store.has(old.digest), "build cache": prune.called}
        return 0.5 if gone.get(filler) else 0.0

    monkeypatch.setattr("swarmlet.images.eviction._free", free)
    monkeypatch.setattr("swarmlet.images.eviction.SPARED", -1.0)
    monkeypatch.setattr(imagegc, "LOOK_INTERVAL", 0.005)
    monkeypatch.setattr(imagegc, "COLLECT_INTERVAL", 0.0)
    arguments = store, tmp_path, around.needed, lambda: False, around, around, AsyncMock()
    nursery.start_soon(imagegc.collect_images, *arguments, prune)
    await around.has_looked()
    assert store.has(pulled.digest) == (filler != "other files")


@pytest.mark.parametrize("is_alone", [False, True])
async def test_a_full_node_without_a_manager_loses_its_build_cache_and_no_image(
    is_alone: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, nursery: trio.Nursery
) -> None:
    store = ImageStore(tmp_path)
    await store.open()
    copy = make_image(tar_of(("a", b"1")))
    await store.fetch(copy.digest, FakeSource(copy.blobs))
    monkeypatch.setattr("swarmlet.images.eviction._free", AsyncMock(return_value=0.0))
    monkeypatch.setattr(imagegc, "LOOK_INTERVAL", 0.005)
    around: Any = Around()
    arguments = store, tmp_path, around.needed, lambda: is_alone, around, around, AsyncMock()
    nursery.start_soon(imagegc.collect_images, *arguments, prune := AsyncMock())
    await around.has_looked()
    assert prune.called != is_alone
    assert store.is_complete(copy.digest)
