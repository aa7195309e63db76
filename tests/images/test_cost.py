"""What a store does for one image does not grow with the others that it has."""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
import trio

from swarmlet.images import builds, catalog
from swarmlet.images.catalog import Catalog, ImageRecord, plan_removal
from swarmlet.images.errors import ImageNotFound
from swarmlet.images.manifest import OCI_MANIFEST, describe
from swarmlet.images.platforms import choose_saved
from swarmlet.images.reference import Digest, Reference
from swarmlet.images.store import ImageStore
from tests.images.making import make_image, oci_archive, stream, tar_of
from tests.images.test_collection import record

MANY = 12


def count(monkeypatch: pytest.MonkeyPatch, owner: Any, name: str) -> Mock:
    """Return what counts the uses of a function or a property from now on."""
    real, calls = getattr(owner, name), Mock()
    function = getattr(real, "fget", real)

    def counted(*args: Any, **more: Any) -> Any:
        calls()
        return function(*args, **more)

    monkeypatch.setattr(owner, name, property(counted) if isinstance(real, property) else counted)
    return calls


@pytest.fixture
async def store(tmp_path: Path) -> ImageStore:
    store = ImageStore(tmp_path)
    await store.open()
    for number in range(MANY):
        image = make_image(tar_of(("a", b"1")), config={"Cmd": [str(number)]})
        await store.load(stream(oci_archive(image, f"app:{number}")))
    return store


async def test_opening_handles_each_image_once(
    store: ImageStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    copies, catalogs = (
        count(monkeypatch, catalog, "replace"),
        count(monkeypatch, catalog, "Catalog"),
    )
    again = ImageStore(tmp_path)
    await again.open()
    assert copies.call_count <= 2 * MANY  # its row of the table, and its record
    assert catalogs.call_count <= 1
    assert again.images() == store.images()


async def test_a_change_works_nothing_out_again_for_other_images(
    store: ImageStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    hashed, encoded = (
        count(monkeypatch, catalog, "chain_ids"),
        count(monkeypatch, catalog, "describe"),
    )
    await store.remove("app:0")
    assert (hashed.call_count, encoded.call_count) == (1, 0)  # of the one that goes
    await store.tag("app:1", "app:2")
    assert encoded.call_count == 2  # the image with two names, and the one that has lost its own
    again = ImageStore(tmp_path)
    await again.open()
    assert [one.references for one in again.images()] == [one.references for one in store.images()]


async def test_a_prune_lets_other_work_go_on_and_spares_what_is_needed_meanwhile(
    store: ImageStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("swarmlet.images.garbage.AT_ONCE", 1)
    blobs = store.catalog.blobs()
    left: set[Digest] = set()

    async def need_what_is_left() -> None:
        while all(map(store.has, blobs)):
            await trio.lowlevel.checkpoint()
        left.update(filter(store.has, blobs))
        monkeypatch.setattr(store.builds, "blobs", lambda: left)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(need_what_is_left)
        await store.collect((), tagged_too=True)
    assert left
    assert all(map(store.has, left))


async def test_a_change_does_not_look_at_the_other_images(store: ImageStore) -> None:
    short_id = store.resolve("app:0").id[7:19]
    other = store.resolve("app:5")
    for name in ("manifest", "content", "chain"):
        object.__setattr__(other, name, None)
    await store.tag("app:1", "app:new")
    await store.remove(short_id)
    image = await store.import_rootfs(stream(tar_of(("b", b"2"))), reference="b")
    assert store.resolve(image.id).references == ("b:latest",)


def _find_each(images: Catalog) -> None:
    for image in images:
        images.resolve(image.references[0])
        images.resolve(image.id)
        with suppress(ImageNotFound):
            images.resolve("gone:1")


def _save_all_tags(images: Catalog) -> None:
    assert len(choose_saved(images, ["app"], (), whole=False)) == len(images.images)


@pytest.mark.parametrize("work", [_find_each, _save_all_tags])
def test_finding_an_image_does_not_look_at_the_others(
    work: Callable[[Catalog], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    records = [record(str(number), f"app:{number}") for number in range(100)]
    images = Catalog({image.digest: image for image in records})
    looks = [count(monkeypatch, ImageRecord, name) for name in ("id", "digest", "has_id")]
    looks.append(count(monkeypatch, Reference, "__eq__"))
    work(images)
    assert sum(one.call_count for one in looks) < 10 * len(records)


def test_removing_all_tags_does_not_compare_each_with_each(monkeypatch: pytest.MonkeyPatch) -> None:
    image = record("a", *(f"app:{number}" for number in range(100)))
    images = Catalog().with_image(image)
    compared = count(monkeypatch, Reference, "__eq__")
    names, goes = plan_removal([image], image.id, (), (), {}, force=True)
    assert goes
    assert images.without_names(names).resolve(image.id).names == ()
    assert compared.call_count < 10 * len(names)


async def test_tables_larger_than_a_manifest_may_be_are_read_again(
    store: ImageStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("swarmlet.images.document.DOCUMENT_BYTES_MAX", 2000)
    manifest = await store.read_document(store.resolve("app:0").digest)
    for number in range(MANY):
        await store.hosted.put("shop", str(number), manifest, OCI_MANIFEST)
    assert all((tmp_path / name).stat().st_size > 2000 for name in ("index.json", "registry.json"))
    again = ImageStore(tmp_path)
    await again.open()
    assert again.images() == store.images()
    assert again.hosted.entries() == store.hosted.entries()


async def test_steps_are_encoded_once_and_may_come_while_they_are_written(
    store: ImageStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (layer,) = store.resolve("app:0").manifest.layers
    done = builds.Done(layer, layer.digest, layer.digest, "today")
    for number in range(MANY):
        store.builds.remember(str(number), done)

    def beside_another_build(_: object) -> dict[str, Any]:
        store.builds.remember("other", done)
        return describe(layer)

    monkeypatch.setattr(builds, "describe", beside_another_build)
    store.builds.save()
    encoded = count(monkeypatch, builds, "describe")
    store.builds.save()
    assert encoded.call_count == 1
    again = ImageStore(tmp_path)
    await again.open()
    assert len(again.builds) == MANY + 1


async def test_images_keep_once_what_they_repeat(tmp_path):
    store = ImageStore(tmp_path)
    await store.open()
    for name, user, compress in (("a", "1", True), ("b", "1", False), ("c", "2", True)):
        config = {"User": user, "Env": ["A=long"], "Labels": {"a": "long"}}
        image = make_image(tar_of(("a", b"1")), compress=compress, config=config)
        await store.load(stream(oci_archive(image, f"app:{name}")))
    a, b, c = (store.resolve(f"app:{name}") for name in "abc")
    assert a.digest != b.digest
    assert a.config is b.config
    assert a.config.env[0] is c.config.env[0]
    assert a.config.labels["a"] is c.config.labels["a"]


@pytest.mark.parametrize("by_id", [False, True])
def test_a_name_is_looked_up_without_a_look_at_all_images(by_id: bool) -> None:
    images = [record(str(number), f"app{number}:1") for number in range(500)]
    whole = Catalog().with_images(images)
    first, second = (images[n].id[7:19] if by_id else f"app{n}" for n in range(2))
    assert whole.named(first)[0][0].digest == images[0].digest
    lines: list[None] = []

    def trace(*_: object) -> Any:
        lines.append(None)
        return trace

    sys.settrace(trace)
    try:
        whole.named(second)
    finally:
        sys.settrace(None)
    assert len(lines) < len(images)
