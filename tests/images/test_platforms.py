"""Images for several platforms, and for other nodes than this one."""

from __future__ import annotations

from pathlib import Path

import pytest

from swarmlet.images.errors import NoPlatform
from swarmlet.images.manifest import Platform
from swarmlet.images.store import ImageStore
from tests.images.making import make_image, make_index, oci_archive, stream, tar_of
from tests.images.shelf import Shelf
from tests.images.test_store import AMD64, open_store


@pytest.fixture
async def store(tmp_path: Path) -> ImageStore:
    return await open_store(tmp_path / "images")


async def test_index_brings_the_image_of_this_host_only(store: ImageStore) -> None:
    mine = make_image(tar_of(("a", b"amd64")))
    other = make_image(tar_of(("a", b"arm64")), architecture="arm64")
    index = make_index((other, "arm64/v8"), (mine, "amd64"))
    image = await store.fetch(index.digest, Shelf(index.blobs))
    assert (image.digest, image.id) == (index.digest, mine.id)
    assert store.config(index.digest).architecture == "amd64"
    assert not store.has(other.digest)
    foreign = make_index((other, "arm64/v8"))
    with pytest.raises(NoPlatform, match="it is for linux/arm64/v8"):
        await store.fetch(foreign.digest, Shelf(foreign.blobs))


async def test_archive_for_all_platforms_serves_every_node(tmp_path: Path) -> None:
    mine = make_image(tar_of(("a", b"amd64")))
    other = make_image(tar_of(("a", b"arm64")), architecture="arm64")
    index = make_index((other, "arm64/v8"), (mine, "amd64"))
    archive = oci_archive(index, "x:1", media_type="application/vnd.oci.image.index.v1+json")
    manager = await open_store(tmp_path / "manager")
    await manager.load(stream(archive))
    await manager.collect([])
    pi = ImageStore(tmp_path / "pi", platform=Platform("linux", "arm64", "v8"))
    await pi.open()
    image = await pi.fetch(manager.resolve("x:1").digest, manager)
    assert (image.digest, image.id) == (index.digest, other.id)


async def test_an_image_for_other_nodes_is_kept_beside_this_hosts_own(tmp_path: Path) -> None:
    mine = make_image(tar_of(("a", b"amd64")))
    other = make_image(tar_of(("a", b"arm64")), architecture="arm64")
    index, arm = make_index((other, "arm64/v8"), (mine, "amd64")), Platform("linux", "arm64")
    store = await open_store(tmp_path / "images")
    await store.fetch(index.digest, Shelf(index.blobs), reference="x:1", platform=arm)
    await store.tag(index.digest, "x:1")
    # Others can have it from here; this host has still to fetch its own before it runs anything.
    assert store.is_complete(index.digest)
    assert not store.is_ready(index.digest)
    assert store.resolve("x:1").on(arm).id == other.id
    with pytest.raises(NoPlatform, match="only for linux/arm64"):
        store.save(["x:1"], platform=AMD64)
    await store.fetch(index.digest, Shelf(index.blobs))
    for again in (store, await open_store(tmp_path / "images")):
        image = again.resolve("x:1")
        assert again.is_ready(index.digest)
        assert (image.id, image.on(arm).id) == (mine.id, other.id)
        pi = ImageStore(tmp_path / "pi", platform=arm)
        await pi.open()
        await pi.load(again.save(["x:1"], platform=arm))
        assert pi.resolve("x:1").id == other.id


async def test_an_image_for_another_platform_than_asked_is_refused(store: ImageStore) -> None:
    image = make_image(tar_of(("a", b"amd64")))
    with pytest.raises(NoPlatform, match="made for linux/amd64, and not for linux/arm64"):
        await store.fetch(image.digest, Shelf(image.blobs), platform=Platform("linux", "arm64"))
    assert store.images() == ()
