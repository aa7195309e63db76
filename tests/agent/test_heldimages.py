"""The list of images that a node tells the leader of."""

from __future__ import annotations

from pathlib import Path

import pytest

from swarmlet.agent.link import HeldImages, newest_that_fit, news_of
from swarmlet.cluster.session import IMAGES_BYTES_MAX, HeldImage, Images
from swarmlet.images.errors import ImageError
from swarmlet.images.manifest import OCI_MANIFEST
from swarmlet.images.store import ImageStore
from swarmlet.manager.observations import Observations
from swarmlet.model import NodeId
from swarmlet.util.codec import BadMessage, pack
from tests.images.making import make_image, oci_archive, stream, tar_of

IMAGE = make_image(tar_of(("a", b"1")))


@pytest.fixture
async def store(tmp_path: Path) -> ImageStore:
    store = ImageStore(tmp_path)
    store.hosted.port = 5000
    await store.open()
    await store.load(stream(oci_archive(IMAGE, "x:1")))
    return store


def names_in(held: HeldImages) -> list[tuple[str, ...]]:
    return [image.references for image in held.current()]


async def test_the_list_is_kept_until_the_store_changes(store: ImageStore) -> None:
    held = HeldImages(store)
    assert names_in(held) == [("x:1",)]
    assert held.current() is held.current()
    await store.tag("x:1", "x:2")
    assert names_in(held) == [("x:1", "x:2")]
    await store.hosted.put("shop", "1", IMAGE.manifest, OCI_MANIFEST)
    assert names_in(held) == [("x:1", "x:2"), ("localhost:5000/shop:1",)]
    await store.hosted.remove("shop", ["1"])
    await store.remove(IMAGE.id, force=True)
    assert names_in(held) == []


async def test_the_leader_follows_by_the_changes_alone(store: ImageStore) -> None:
    for name in "abc":
        await store.import_rootfs(stream(tar_of((name, b"1"))), reference=name)
    held, leader, node, other = HeldImages(store), Observations(), NodeId("n1"), NodeId("n2")
    told = first = held.current()
    leader.hold_images(node, told)
    leader.hold_images(other, first)

    def tell() -> int:
        nonlocal told
        news, told = news_of(told, held.current()), held.current()
        leader.hold_images(node, news.images, news.only)
        fresh = Observations()
        fresh.hold_images(node, HeldImages(store).current())
        fresh.hold_images(other, first)
        assert leader.holders == fresh.holders
        for name in ("a:latest", "b:latest", "d:latest", "x:1", "localhost:5000/shop:1"):
            assert leader.images_named(name) == fresh.images_named(name)
        return len(news.images)

    holders = leader.holders
    await store.tag("a", "b")
    assert tell() == 2
    assert leader.holders is holders
    await store.import_rootfs(stream(tar_of(("d", b"1"))), reference="d")
    assert tell() == 1
    await store.hosted.put("shop", "1", IMAGE.manifest, OCI_MANIFEST)
    assert tell() == 2
    await store.remove("x:1")
    assert tell() == 1
    await store.hosted.remove("shop", ["1"])
    assert tell() == 0
    await store.collect((), tagged_too=True)
    assert tell() == 0


def test_changes_do_not_add_up_to_more_than_a_list() -> None:
    leader, names = Observations(), ("x" * (IMAGES_BYTES_MAX // 2),)
    for _ in range(3):
        leader.hold_images(NodeId("n"), [HeldImage("a", names)], ["a"])
    with pytest.raises(BadMessage):
        leader.hold_images(NodeId("n"), [HeldImage("b", names)], ["b"])


def test_of_too_many_images_the_newest_are_told() -> None:
    held = [
        HeldImage(f"sha256:{n:064}", (f"example.org/shop/web:{n}",), n + 0.5) for n in range(9000)
    ]
    told = newest_that_fit(held)
    assert len(told) > 3000
    assert list(told) == held[-len(told) :]
    assert len(pack(Images(told))) <= IMAGES_BYTES_MAX


@pytest.mark.parametrize("harm", ["removed", "damaged"])
async def test_an_image_is_left_out_while_it_lacks_a_blob(
    store: ImageStore, tmp_path: Path, harm: str
) -> None:
    held = HeldImages(store)
    assert names_in(held) == [("x:1",)]
    (layer,) = store.find(IMAGE.digest).manifest.layers
    file = tmp_path / "blobs" / layer.digest.replace(":", "/")
    if harm == "removed":
        file.unlink()
    else:
        file.write_bytes(bytes(layer.size))
    with pytest.raises(ImageError):
        await store.read_document(layer.digest)
    assert names_in(held) == []
    await store.ingest(layer.digest, layer.size, stream(IMAGE.blobs[layer.digest]))
    assert names_in(held) == [("x:1",)]
