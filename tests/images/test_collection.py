"""What may go and what must stay: laws over any series of operations."""

from __future__ import annotations

import os
import random
import tempfile
from dataclasses import replace
from pathlib import Path

import pytest
import trio
from hypothesis import given, settings
from hypothesis import strategies as st

from swarmlet.images import catalog as table
from swarmlet.images.catalog import Catalog, ImageRecord
from swarmlet.images.config import ImageConfig
from swarmlet.images.document import write_document
from swarmlet.images.errors import ImageInUse, ImageNotFound
from swarmlet.images.manifest import (
    OCI_CONFIG,
    OCI_LAYER,
    OCI_MANIFEST,
    Descriptor,
    Manifest,
    Platform,
    describe,
)
from swarmlet.images.reference import Reference, digest_of, parse_reference
from swarmlet.images.store import ImageStore
from tests.images.making import make_image, oci_archive, stream, tar_of

#: Images that share layers in every way: each is a path from the root of a small tree.
LAYERS = {letter: tar_of((letter, letter.encode() * 100)) for letter in "abcd"}
STACKS = ["a", "ab", "abc", "b", "ba", "d", "abd"]
IMAGES = [make_image(*(LAYERS[letter] for letter in stack)) for stack in STACKS]
NAMES = ["x:1", "x:2", "y:1"]


def record(stack: str, *names: str) -> ImageRecord:
    """An image for the pure laws, whose blobs are named for what they hold."""
    layers = tuple(Descriptor(digest_of(c.encode()), 1, OCI_LAYER) for c in stack)
    config = Descriptor(digest_of(f"config {stack}".encode()), 1, OCI_CONFIG)
    target = Descriptor(digest_of(f"manifest {stack}".encode()), 1, OCI_MANIFEST)
    return ImageRecord(
        target,
        target.digest,
        Manifest(config, layers),
        ImageConfig("amd64", diff_ids=tuple(layer.digest for layer in layers)),
        (target, config, *layers),
        tuple(map(parse_reference, names)),
    )


stacks = st.text("abc", min_size=1, max_size=3)
records = st.builds(
    lambda stack, names: record(stack, *names), stacks, st.sets(st.sampled_from(NAMES))
)


def _catalog(images: list[ImageRecord]) -> Catalog:
    catalog = Catalog()
    for image in images:
        catalog = catalog.with_image(image)
    return catalog


catalogs = st.lists(records, max_size=6).map(_catalog)


def names_of(catalog: Catalog) -> list[Reference]:
    return [name for image in catalog for name in image.names]


@given(catalogs, records)
def test_a_name_belongs_to_the_last_image_that_took_it(
    catalog: Catalog, image: ImageRecord
) -> None:
    after = catalog.with_image(image)
    assert len(names_of(after)) == len(set(names_of(after)))
    for name in image.names:
        assert after.resolve(name.familiar).digest == image.digest
    for name in set(names_of(catalog)) - set(image.names):
        assert after.resolve(name.familiar).digest == catalog.resolve(name.familiar).digest


@given(catalogs, st.lists(records, max_size=6))
def test_images_that_come_together_are_as_if_they_came_in_turn(
    catalog: Catalog, images: list[ImageRecord]
) -> None:
    assert list(catalog.with_images(images)) == list(_catalog([*catalog, *images]))


@given(st.lists(st.tuples(st.sampled_from(["add", "twin", "untag", "remove"]), records)))
def test_a_catalog_that_was_changed_answers_as_its_images_say(
    changes: list[tuple[str, ImageRecord]],
) -> None:
    catalogs = [Catalog()]
    for verb, image in changes:
        last = catalogs[-1]
        if verb == "untag":
            catalogs.append(last.without_names(image.names))
        elif verb == "remove":
            catalogs.append(last.without([image.digest]))
        else:
            target = record("a").target if verb == "twin" else image.target
            catalogs.append(last.with_image(replace(image, target=target)))
    for catalog in catalogs:
        assert catalog.blobs() == {blob.digest for one in catalog for blob in one.content}
        assert catalog.chains() == {chain for one in catalog for chain in one.chain}
        assert catalog.count_entries() == sum(len(one.table_entries) for one in catalog)
        assert all(catalog.resolve(name) is one for one in catalog for name in one.references)
        newest = {one.id: one for one in catalog}
        assert all(catalog.by_digest(one.id) is newest.get(one.id) for _, one in changes)


@given(st.sampled_from([0.0, 1.5]), st.sampled_from([0.0, 2.25]))
def test_entries_of_the_table_are_descriptors(tagged_at: float, kept_at: float) -> None:
    image = record("a", "x:1", f"example.org/y@{digest_of(b'')}")
    image = replace(image, tagged_at=tagged_at, kept_at=kept_at)
    for name, entry in zip(image.names, image.table_entries, strict=True):
        times = {table.KEPT_AT: kept_at, table.TAGGED_AT: name.tag and tagged_at}
        notes = {table.FULL_NAME: str(name), table.SHORT_NAME: name.familiar}
        notes |= {key: str(at) for key, at in times.items() if at}
        assert entry == write_document(describe(replace(image.target, annotations=notes)))


@given(catalogs, st.sets(stacks), st.booleans())
def test_no_pin_and_no_tag_is_ever_unwanted(
    catalog: Catalog, pinned: set[str], tagged_too: bool
) -> None:
    for kind in ("target", "config"):
        pins = {record(stack).digest if kind == "target" else record(stack).id for stack in pinned}
        unwanted = catalog.unwanted(pins, tagged_too=tagged_too)
        kept = catalog.without(unwanted)
        for image in catalog:
            needed = image.digest in pins or image.id in pins
            tagged = bool(image.names) and not tagged_too
            assert (image.digest in unwanted) == (not needed and not tagged)
        for image in kept:
            assert {blob.digest for blob in image.content} <= kept.blobs()
            assert set(image.chain) <= kept.chains()


@given(st.integers(0, 2**32))
@settings(max_examples=25, deadline=None)
def test_store_holds_what_is_needed_and_after_collection_nothing_else(seed: int) -> None:
    memory = "/dev/shm" if os.access("/dev/shm", os.W_OK) else None
    with tempfile.TemporaryDirectory(dir=memory) as folder:
        trio.run(_live, Path(folder) / "images", random.Random(seed))


async def _live(root: Path, rng: random.Random) -> None:
    store = ImageStore(root)
    await store.open()
    for _ in range(12):
        image = rng.choice(IMAGES)
        name = rng.choice(NAMES)
        pins = {rng.choice([made.digest, made.id]) for made in rng.sample(IMAGES, 2)}
        before = {summary.digest for summary in store.images()}
        try:
            match rng.randrange(6):
                case 0 | 1:
                    await store.load(stream(oci_archive(image, *[name][: rng.randrange(2)])))
                    assert store.is_complete(image.digest)
                case 2:
                    await store.unpack(image.digest)
                case 3:
                    await store.tag(image.digest, name)
                    assert store.resolve(name).digest == image.digest
                case 4:
                    await store.remove(name, pins=pins, force=rng.random() < 0.5)
                case 5:
                    await store.collect(pins, tagged_too=rng.random() < 0.3)
                    _check_disk(store, root)
        except ImageNotFound, ImageInUse:
            assert {summary.digest for summary in store.images()} == before
        for made in IMAGES:
            if made.digest in before and pins & {made.digest, made.id}:
                assert store.is_complete(made.digest)
        for summary in store.images():
            assert store.is_complete(summary.digest)
    await store.collect([], tagged_too=True)
    assert store.disk_usage().blob_bytes == store.disk_usage().layer_bytes == 0
    assert _on_disk(root / "blobs/sha256") == _on_disk(root / "layers") == set()


def _check_disk(store: ImageStore, root: Path) -> None:
    """Nothing is on the disk that no image needs."""
    images = [store.find(summary.digest) for summary in store.images()]
    blobs = {blob.digest[7:] for image in images for blob in image.content}
    chains = {chain_id[7:39] for image in images for chain_id in image.chain}
    assert _on_disk(root / "blobs/sha256") == blobs
    assert _on_disk(root / "layers") <= chains


def _on_disk(folder: Path) -> set[str]:
    return set(os.listdir(folder))


async def test_a_nameless_image_stays_for_its_stopped_container(tmp_path: Path) -> None:
    store = ImageStore(tmp_path / "images", platform=Platform("linux", "amd64"))
    await store.open()
    image = make_image(tar_of(("a", b"1")))
    await store.load(stream(oci_archive(image, "x:1")))
    used = {image.digest: "stopped container c1"}
    assert (await store.remove(image.id, force=True, pins=used)).untagged == ("x:1",)
    with pytest.raises(ImageInUse, match=r"must be forced.*stopped container c1"):
        await store.remove(image.id, pins=used, users=used)
    assert not (await store.remove(image.id, force=True, pins=used)).deleted
