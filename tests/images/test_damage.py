"""Disks that rot and tables that tear: what is lost is known to be lost, and nothing else is."""

from __future__ import annotations

import errno
import os
import threading
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest
import trio
import trio.testing

from swarmlet.files.durable import write_atomically
from swarmlet.images import builds, catalogfile, eviction
from swarmlet.images.document import DOCUMENT_BYTES_MAX
from swarmlet.images.errors import (
    BadManifest,
    BlobNotFound,
    DigestMismatch,
    ImageError,
    ImageNotFound,
)
from swarmlet.images.hosted import TABLE
from swarmlet.images.layers import Layer
from swarmlet.images.reference import Digest
from swarmlet.images.store import ImageStore
from swarmlet.images.transfer import UNPACKING_MAX
from swarmlet.images.unpack import Readable
from tests.damage import DAMAGES, damage
from tests.images.fakesource import FakeSource
from tests.images.making import digest_of, make_image, oci_archive, stream, tar_of

LONG = tar_of(("a", bytes(DOCUMENT_BYTES_MAX)))


@pytest.fixture
async def store(tmp_path: Path) -> ImageStore:
    store = ImageStore(tmp_path / "images")
    await store.open()
    return store


async def test_rotten_blob_is_never_served_whole(store: ImageStore, tmp_path: Path) -> None:
    layer = tar_of(("a", bytes(range(256)) * 4000))
    image = make_image(layer, compress=False)
    await store.load(stream(oci_archive(image, "x:1")))
    digest = digest_of(layer)
    file = tmp_path / "images/blobs/sha256" / digest[7:]
    file.write_bytes(layer[:-600] + b"rot" + layer[-597:])
    received = b""
    with pytest.raises(DigestMismatch):  # noqa: PT012
        async with store.open_blob(digest) as blob:
            async for chunk in blob.chunks:
                received += chunk
    assert len(received) < len(layer)
    assert not store.has(digest)
    assert not store.is_complete(image.digest)
    await store.fetch(image.digest, FakeSource(image.blobs))
    assert store.is_complete(image.digest)
    assert store.resolve("x:1").references == ("x:1",)


async def test_layer_of_a_rotten_blob_is_not_unpacked(store: ImageStore, tmp_path: Path) -> None:
    layer = tar_of(("a", b"1"))
    image = make_image(layer, compress=False)
    await store.load(stream(oci_archive(image, "x:1")))
    file = tmp_path / "images/blobs/sha256" / digest_of(layer)[7:]
    file.write_bytes(tar_of(("a", b"2")))
    with pytest.raises(BlobNotFound, match="damaged"):
        await store.unpack(image.digest)
    assert list((tmp_path / "images/layers").iterdir()) == []


async def test_layer_that_is_not_what_the_configuration_says(store: ImageStore) -> None:
    image = make_image(tar_of(("a", b"1")), diff_ids=[digest_of(b"another")])
    await store.load(stream(oci_archive(image, "x:1")))
    with pytest.raises(DigestMismatch, match="promised"):
        await store.unpack(image.digest)
    with pytest.raises(ImageError, match="unpack it"):
        store.layers(image.digest)


@pytest.mark.parametrize("how", DAMAGES)
async def test_damaged_table_loses_names_but_no_pinned_image(
    store: ImageStore, tmp_path: Path, how: str
) -> None:
    image = make_image(LONG, compress=False)
    await store.load(stream(oci_archive(image, "x:1"), len(LONG)))
    damage(tmp_path / "images/index.json", how)
    again = ImageStore(tmp_path / "images")
    await again.open()
    assert again.is_complete(image.digest)
    with pytest.raises(ImageNotFound):
        again.resolve("x:1")


async def test_a_layer_that_is_asked_for_as_a_manifest_stays(store: ImageStore) -> None:
    image = make_image(LONG, compress=False)
    await store.load(stream(oci_archive(image, "x:1"), len(LONG)))
    with pytest.raises(BadManifest, match="too long"):
        await store.read_document(digest_of(LONG))
    assert store.is_complete(image.digest)


@pytest.mark.parametrize("how", ["rotten", "unreadable"])
async def test_rotten_configuration_takes_its_image_along(
    store: ImageStore, tmp_path: Path, how: str
) -> None:
    image, other = make_image(tar_of(("a", b"1"))), make_image(tar_of(("b", b"2")))
    await store.load(stream(oci_archive(image, "x:1")))
    await store.load(stream(oci_archive(other, "y:1")))
    file = tmp_path / "images/blobs/sha256" / image.id[7:]
    file.write_bytes(image.config.replace(b"/bin/sh", b"/bin/no"))
    if how != "rotten":
        damage(file, how)
    again = ImageStore(tmp_path / "images")
    await again.open()
    assert [found.digest for found in again.images()] == [other.digest]
    hosted = FakeSource(image.blobs)
    await again.fetch(image.digest, hosted)
    assert [digest for digest, _ in hosted.asked] == [image.id]
    assert again.config(image.digest).argv == ("/bin/sh",)


async def test_layers_being_unpacked_are_not_collected(store: ImageStore) -> None:
    image = make_image(tar_of(("a", b"1")), tar_of(("b", b"2")), tar_of(("c", b"3")))
    await store.load(stream(oci_archive(image)))
    unpack = store._layers.unpack

    def collect_behind(
        source: Readable,
        chain_id: Digest,
        diff_id: Digest,
        parents: Sequence[Path],
        pulse: Callable[[], None],
    ) -> Layer:
        layer = unpack(source, chain_id, diff_id, parents, pulse)
        trio.from_thread.run(store.collect, ())
        return layer

    store._layers.unpack = collect_behind
    lowers = await store.unpack(image.digest)
    assert [os.listdir(lower) for lower in lowers] == [["c"], ["b"], ["a"]]


async def test_a_small_layer_does_not_wait_for_large_ones(store: ImageStore) -> None:
    image = make_image(tar_of(("a", b"1")))
    await store.load(stream(oci_archive(image)))
    may_end = threading.Event()

    def take_long() -> None:
        may_end.wait(30)

    async with trio.open_nursery() as nursery:
        for _ in range(UNPACKING_MAX + 1):
            nursery.start_soon(store.workers.unpack, take_long, 1 << 30)
        await trio.testing.wait_all_tasks_blocked()
        assert [os.listdir(lower) for lower in await store.unpack(image.digest)] == [["a"]]
        assert len(nursery.child_tasks) == UNPACKING_MAX + 1
        may_end.set()


def test_file_that_cannot_be_written_leaves_the_old_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "index.json"
    write_atomically(file, b"old")

    def full(_: int) -> None:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(os, "fsync", full)
    with pytest.raises(OSError, match="No space"):
        write_atomically(file, b"new")
    assert file.read_bytes() == b"old"


async def test_an_image_that_cannot_be_understood_keeps_no_other_from_the_store(
    store: ImageStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Also when it is a fault of ours that its maker has found: the next daemon has to start."""
    await store.import_rootfs(stream(tar_of(("a", b"1"))), reference="good")
    odd = await store.import_rootfs(stream(tar_of(("a", b"2"))), reference="odd")
    read = catalogfile.read_image

    def read_or_fail(blobs: Any, digest: Any, names: Any, host: Any) -> Any:
        if digest == odd.digest:
            raise RecursionError("a config that is nested too deep")
        return read(blobs, digest, names, host)

    monkeypatch.setattr(catalogfile, "read_image", read_or_fail)
    again = ImageStore(tmp_path / "images")
    await again.open()
    assert [image.references for image in again.images()] == [("good:latest",)]


@pytest.mark.parametrize("how", ["remove", "prune", "relieve"])
@pytest.mark.parametrize("stays_full", [False, True])
async def test_images_can_be_removed_from_a_full_disk(
    store: ImageStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, how: str, stays_full: bool
) -> None:
    image, used = make_image(tar_of(("a", b"1"))), make_image(tar_of(("b", b"2")))
    await store.fetch(image.digest, FakeSource(image.blobs), reference="x:1")
    await store.load(stream(oci_archive(used, "y:1", "y:2")))

    def write(path: Path, data: bytes) -> None:
        if stays_full or store.has(image.digest):
            raise OSError(errno.ENOSPC, "No space left on device")
        write_atomically(path, data)

    for module in (catalogfile, builds):
        monkeypatch.setattr(module, "write_atomically", write)
    with pytest.raises(OSError, match="No space"):
        await store.remove("y:2")  # that makes no room
    if how == "remove":
        assert (await store.remove(image.digest)).freed_bytes > 0
    elif how == "prune":
        assert (await store.collect([used.digest], tagged_too=True)).freed_bytes > 0
    else:
        monkeypatch.setattr(eviction, "FREE_ENOUGH", 2.0)
        assert await eviction.relieve(store, tmp_path, (), AsyncMock()) == 1
    assert not any(map(store.has, image.blobs))
    assert (image.digest in (tmp_path / "images/index.json").read_text()) == stays_full
    again = ImageStore(tmp_path / "images")
    await again.open()
    assert [one.references for one in again.images()] == [("y:1", "y:2")]


@pytest.mark.parametrize("how", DAMAGES)
async def test_damaged_table_of_the_registry_is_put_aside(
    store: ImageStore, tmp_path: Path, how: str
) -> None:
    (tmp_path / "images" / TABLE).write_text("{}")
    damage(tmp_path / "images" / TABLE, how)
    await ImageStore(tmp_path / "images").open()
    assert (tmp_path / "images" / f"{TABLE}.damaged").exists()


async def test_a_layer_that_cannot_be_removed_keeps_no_store_shut(
    store: ImageStore, tmp_path: Path
) -> None:
    (tmp_path / "images/layers/0123").touch()
    await ImageStore(tmp_path / "images").open()
