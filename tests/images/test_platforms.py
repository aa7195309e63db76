"""Images for several platforms, and for other nodes than this one."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from swarmlet.images.errors import ImageInUse, NoPlatform
from swarmlet.images.manifest import DOCKER_MANIFEST, OCI_INDEX, OCI_MANIFEST, Platform
from swarmlet.images.push import pack
from swarmlet.images.store import ImageStore
from tests.images.fakesource import FakeSource
from tests.images.making import (
    MadeImage,
    describe,
    digest_of,
    make_image,
    make_index,
    oci_archive,
    stream,
    tar_of,
)
from tests.images.test_store import AMD64, open_store


@pytest.fixture
async def store(tmp_path: Path) -> ImageStore:
    return await open_store(tmp_path / "images")


async def test_index_brings_the_image_of_this_host_only(store: ImageStore) -> None:
    mine = make_image(tar_of(("a", b"amd64")))
    other = make_image(tar_of(("a", b"arm64")), architecture="arm64")
    index = make_index((other, "arm64/v8"), (mine, "amd64"))
    image = await store.fetch(index.digest, FakeSource(index.blobs))
    assert (image.digest, image.id) == (index.digest, mine.id)
    assert store.config(index.digest).architecture == "amd64"
    assert not store.has(other.digest)
    foreign = make_index((other, "arm64/v8"))
    with pytest.raises(NoPlatform, match="it is for linux/arm64/v8"):
        await store.fetch(foreign.digest, FakeSource(foreign.blobs))


@pytest.mark.parametrize("slip", [{"mediaType": DOCKER_MANIFEST}, {"size": 3000}])
async def test_a_manifest_is_what_it_is_whatever_its_index_says(
    store: ImageStore, tmp_path: Path, slip: dict[str, object]
) -> None:
    image = make_image(tar_of(("a", b"1")))
    document = json.loads(make_index((image, "amd64")).manifest)
    document["manifests"][0] |= slip
    index = json.dumps(document).encode()
    found = await store.fetch(digest_of(index), FakeSource(image.blobs | {digest_of(index): index}))
    target = found.on(AMD64).target
    assert (target.media_type, target.size) == (OCI_MANIFEST, len(image.manifest))
    other = await open_store(tmp_path / "other")
    assert await other.load(store.save([found.id])) == (image.id,)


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
    await store.fetch(index.digest, FakeSource(index.blobs), reference="x:1", platform=arm)
    await store.tag(index.digest, "x:1")
    # Others can have it from here; this host has still to fetch its own before it runs anything.
    assert store.is_complete(index.digest)
    assert not store.is_ready(index.digest)
    assert store.resolve("x:1").on(arm).id == other.id
    with pytest.raises(NoPlatform, match="only for linux/arm64"):
        store.save(["x:1"], platforms=[AMD64])
    await store.fetch(index.digest, FakeSource(index.blobs))
    for again in (store, await open_store(tmp_path / "images")):
        image = again.resolve("x:1")
        assert again.is_ready(index.digest)
        assert (image.id, image.on(arm).id) == (mine.id, other.id)
        pi = ImageStore(tmp_path / "pi", platform=arm)
        await pi.open()
        await pi.load(again.save(["x:1"], platforms=[arm]))
        assert pi.resolve("x:1").id == other.id


async def test_an_image_for_another_platform_than_asked_is_refused(store: ImageStore) -> None:
    image = make_image(tar_of(("a", b"amd64")))
    with pytest.raises(NoPlatform, match="made for linux/amd64, and not for linux/arm64"):
        await store.fetch(
            image.digest, FakeSource(image.blobs), platform=Platform("linux", "arm64")
        )
    assert store.images() == ()


ARM64, I386 = Platform("linux", "arm64"), Platform("linux", "386")
THREE = {
    name: make_image(tar_of(("a", name.encode())), architecture=name)
    for name in ("amd64", "arm64", "386")
}
INDEX = make_index(*((image, name) for name, image in THREE.items()))
ARCHIVE = oci_archive(INDEX, "x:1", media_type=OCI_INDEX)


async def platforms_in(store: ImageStore, folder: Path) -> list[str]:
    """Those of x:1, which are the same after a restart, and the only ones with blobs."""
    found = [one.platform.architecture for one in store.resolve("x:1").variants]
    again = await open_store(folder)
    assert [one.platform.architecture for one in again.resolve("x:1").variants] == found
    for name, image in THREE.items():
        assert {store.has(digest) for digest in image.blobs} == {name in found}
    return found


async def test_several_platforms_are_saved_with_their_index(tmp_path: Path) -> None:
    store, other = await open_store(tmp_path / "a"), await open_store(tmp_path / "b")
    await store.load(stream(ARCHIVE))
    await other.load(store.save(["x:1"], platforms=[ARM64, I386]))
    assert other.resolve("x:1").digest == INDEX.digest
    assert await platforms_in(other, tmp_path / "b") == ["arm64", "386"]


async def test_platforms_are_loaded_beside_those_that_are_here(tmp_path: Path) -> None:
    store = await open_store(tmp_path)
    with pytest.raises(NoPlatform, match="no image for linux/s390x, only for linux/386, linux/am"):
        await store.load(stream(ARCHIVE), [ARM64, Platform("linux", "s390x")])
    assert (store.images(), store.disk_usage().blob_bytes) == ((), 0)
    await store.load(stream(ARCHIVE), [ARM64])
    assert await platforms_in(store, tmp_path) == ["arm64"]
    await store.load(stream(ARCHIVE), [AMD64])
    assert await platforms_in(store, tmp_path) == ["amd64", "arm64"]
    assert store.is_ready(INDEX.digest)


async def test_platforms_are_removed_one_by_one(tmp_path: Path) -> None:
    store = await open_store(tmp_path)
    await store.load(stream(ARCHIVE))
    (layer,) = await store.unpack(INDEX.digest)
    with pytest.raises(ImageInUse, match="the image for linux/amd64"):
        await store.remove("x:1", pins=[INDEX.digest], platforms=[AMD64], force=True)
    removal = await store.remove("x:1", pins=[INDEX.digest], platforms=[I386])
    assert (removal.deleted, removal.untagged) == ((THREE["386"].id,), ())
    assert await platforms_in(store, tmp_path) == ["amd64", "arm64"]
    assert layer.exists()
    await store.remove("x:1", platforms=[AMD64])
    assert await platforms_in(store, tmp_path) == ["arm64"]
    assert not layer.exists()
    assert (await store.remove("x:1", platforms=[ARM64])).untagged == ("x:1",)
    assert store.disk_usage().blob_bytes == 0


async def test_a_platform_stays_that_a_container_has_or_takes_meanwhile(tmp_path: Path) -> None:
    store = await open_store(tmp_path)
    await store.load(stream(ARCHIVE))
    part = await store.fetch(THREE["386"].digest)  # as `run --platform` does
    with pytest.raises(ImageInUse, match="it is in use"):
        await store.remove("x:1", pins=[part.digest], platforms=[I386])
    looks = iter([()])
    store.in_use = lambda: next(looks, (INDEX.digest,))
    with pytest.raises(ImageInUse, match="a container has just taken it"):
        await store.remove("x:1", platforms=[AMD64])
    await store.remove("x:1", platforms=[I386])
    assert await platforms_in(store, tmp_path) == ["amd64", "arm64"]


def index_of(*entries: object) -> MadeImage:
    data = json.dumps({"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": entries}).encode()
    return MadeImage(digest_of(data), data, b"", INDEX.blobs | {digest_of(data): data})


@pytest.mark.parametrize("is_nested", [False, True])
async def test_all_platforms_are_pushed_without_their_attestations(
    store: ImageStore, is_nested: bool
) -> None:
    entries = json.loads(INDEX.manifest)["manifests"]
    unknown = {"platform": {"os": "unknown", "architecture": "unknown"}}
    index = inner = index_of(*entries, describe(b"how it was built", OCI_MANIFEST) | unknown)
    if is_nested:
        index = index_of(describe(inner.manifest, OCI_INDEX))
        index.blobs |= inner.blobs
    await store.load(stream(oci_archive(index, "x:1", media_type=OCI_INDEX)))
    documents = [one.data for one in (await pack(store, store.resolve("x:1"))).documents]
    assert documents[:3] == [image.manifest for image in THREE.values()]
    assert json.loads(documents[3])["manifests"] == entries
    if is_nested:
        assert json.loads(documents[4])["manifests"] == [describe(documents[3], OCI_INDEX)]


@pytest.mark.parametrize("id_", [THREE["amd64"].id, THREE["amd64"].id[7:19]])
async def test_of_two_images_with_one_id_the_nameless_goes_first(
    store: ImageStore, id_: str
) -> None:
    await store.load(stream(ARCHIVE))
    await store.load(stream(oci_archive(THREE["amd64"], "y:1")))
    await store.tag("y:1", "x:1")  # this host's part takes the name from the index
    await store.remove("y:1")
    assert (await store.remove(id_)).untagged == ()
    assert store.is_complete(store.resolve("x:1").digest)
    assert (await store.remove(id_)).untagged == ("x:1",)


async def test_force_leaves_no_image_of_an_id_unless_one_of_them_runs(store: ImageStore) -> None:
    await store.load(stream(oci_archive(THREE["amd64"])))
    await store.load(stream(ARCHIVE))
    index = store.resolve("x:1")
    with pytest.raises(ImageInUse, match="cannot be forced"):
        await store.remove(index.id, force=True, running=[index.digest])
    assert len(store.images()) == 2
    removal = await store.remove(index.id, force=True)
    assert (removal.untagged, removal.deleted, store.images()) == (("x:1",), (index.id,), ())
    assert store.disk_usage().blob_bytes == 0


@pytest.mark.parametrize("platforms", [[], [Platform("linux", "arm64")]])
async def test_a_part_that_is_loaded_leaves_the_name_with_its_index(
    store: ImageStore, platforms: list[Platform]
) -> None:
    await store.load(stream(ARCHIVE))
    assert await store.load(store.save(["x:1"], platforms=platforms)) == ("x:1",)
    assert [image.digest for image in store.images()] == [INDEX.digest]
    assert store.is_complete(store.resolve("x:1").digest)
    await store.remove("x:1")
    assert store.disk_usage().blob_bytes == 0


async def test_an_image_that_was_saved_by_its_id_is_not_loaded_beside_itself(
    store: ImageStore,
) -> None:
    await store.load(stream(ARCHIVE))
    id_ = store.resolve("x:1").id
    assert await store.load(store.save([id_])) == (id_,)
    assert [image.digest for image in store.images()] == [INDEX.digest]
    (other,) = await store.load(store.save([id_], platforms=[Platform("linux", "arm64")]))
    assert store.resolve(other).digest == THREE["arm64"].digest


@pytest.mark.parametrize(
    "archive", [ARCHIVE, oci_archive(THREE["amd64"], "x:1")], ids=["all", "one"]
)
async def test_what_was_loaded_by_its_id_stays_when_its_tag_moves_on(
    store: ImageStore, tmp_path: Path, archive: bytes
) -> None:
    await store.load(stream(archive))
    await store.load(store.save([store.resolve("x:1").id]))
    again = await open_store(tmp_path / "images")
    await again.load(stream(oci_archive(make_image(tar_of(("newer", b"1"))), "x:1")))
    assert (await again.collect((), by_hand=False)).deleted == ()
    assert (await again.collect(())).deleted == (THREE["amd64"].id,)


async def test_a_part_that_its_index_lacks_is_loaded_with_its_names(store: ImageStore) -> None:
    await store.load(stream(ARCHIVE), [AMD64])
    await store.load(stream(oci_archive(THREE["amd64"], "x:1", "y:1")))
    assert store.resolve("x:1").digest == INDEX.digest
    assert store.resolve("y:1").digest == THREE["amd64"].digest
    await store.load(stream(oci_archive(THREE["arm64"], "x:1")))
    assert store.resolve("x:1").digest == THREE["arm64"].digest
