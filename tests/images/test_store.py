"""The store as the agent and the API use it: import, load, fetch; names, unpacking, removal."""

from __future__ import annotations

import bz2
import gzip
import json
import lzma
import os
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import aclosing, asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import trio

from swarmlet.images.errors import (
    AmbiguousImage,
    BadArchive,
    BadChange,
    BadLayer,
    BlobNotFound,
    DigestMismatch,
    ImageInUse,
    ImageNotFound,
    NoSpace,
)
from swarmlet.images.extract import Limits
from swarmlet.images.manifest import OCI_INDEX, OCI_MANIFEST, Platform
from swarmlet.images.reference import Digest
from swarmlet.images.store import ImageStore
from swarmlet.images.transfer import STALL, BlobStream
from tests.images.fakesource import FakeSource
from tests.images.making import (
    MadeImage,
    describe,
    digest_of,
    directory,
    docker_archive,
    make_image,
    make_index,
    oci_archive,
    stream,
    symlink,
    tar_of,
)

AMD64 = Platform("linux", "amd64")
ROOTFS = tar_of(directory("etc/"), ("etc/motd", b"welcome\n"), symlink("bin", "usr/bin"))


async def open_store(root: Path, **options: object) -> ImageStore:
    store = ImageStore(root, platform=AMD64, **options)
    await store.open()
    return store


@pytest.fixture
async def store(tmp_path: Path) -> ImageStore:
    return await open_store(tmp_path / "images")


def files_below(path: Path) -> set[str]:
    return {str(file.relative_to(path)) for file in path.rglob("*")}


# Import.
async def test_imported_root_file_system_is_an_image(store: ImageStore) -> None:
    changes = ['CMD ["/bin/httpd", "-f"]', "ENV A=1", "EXPOSE 80"]
    image = await store.import_rootfs(stream(ROOTFS), reference="web", changes=changes)
    assert store.images() == (image,)
    assert image.references == ("web:latest",)
    found = store.resolve("docker.io/library/web:latest")
    assert found.id == image.id
    assert found.config.argv == ("/bin/httpd", "-f")
    assert found.config.env == ("A=1",)
    assert found.config.exposed_ports == ("80/tcp",)
    assert found.config.diff_ids == (digest_of(ROOTFS),)
    (lower,) = await store.unpack(image.digest)
    assert (lower / "etc/motd").read_bytes() == b"welcome\n"
    assert store.layers(image.digest) == (lower,)
    assert store.layers(image.id) == (lower,)


@pytest.mark.parametrize("compress", [bytes, gzip.compress, lzma.compress, bz2.compress])
async def test_import_from_a_file(store: ImageStore, tmp_path: Path, compress: object) -> None:
    file = tmp_path / "rootfs.tar"
    file.write_bytes(compress(ROOTFS))
    image = await store.import_rootfs(file, reference="web")
    assert store.config(image.digest).diff_ids == (digest_of(ROOTFS),)
    (lower,) = await store.unpack(image.digest)
    assert (lower / "etc/motd").exists()


async def test_import_of_garbage_leaves_nothing(store: ImageStore, tmp_path: Path) -> None:
    before = files_below(tmp_path)
    for garbage in (b"no tar at all" * 100, gzip.compress(ROOTFS)[:-50], ROOTFS[:700]):
        with pytest.raises(BadLayer):
            await store.import_rootfs(stream(garbage), reference="web")
    assert files_below(tmp_path) == before
    assert store.images() == ()


async def test_bad_change_is_refused_before_the_tar_is_read(store: ImageStore) -> None:
    async def never() -> AsyncIterator[bytes]:
        raise AssertionError("read")
        yield b""

    with pytest.raises(BadChange, match="NONSENSE"):
        await store.import_rootfs(never(), reference="web", changes=["NONSENSE x"])


async def test_client_that_goes_away_in_an_import_leaves_nothing(
    store: ImageStore, tmp_path: Path, autojump_clock: trio.testing.MockClock
) -> None:
    before = files_below(tmp_path)

    async def stalls() -> AsyncIterator[bytes]:
        yield ROOTFS[:600]
        await trio.sleep_forever()

    with trio.move_on_after(1):
        await store.import_rootfs(stalls(), reference="web")
    assert files_below(tmp_path) == before


# Load and save.
async def test_load_of_both_layouts(store: ImageStore) -> None:
    one, two = tar_of(("a", b"1")), tar_of(("b", b"2"))
    image = make_image(one, two)
    assert await store.load(stream(oci_archive(image, "docker.io/library/x:1"))) == ("x:1",)
    plain = make_image(one, two, compress=False)
    archive = docker_archive(plain.config, [one, two], "y:1", "y:2")
    assert await store.load(stream(gzip.compress(archive))) == ("y:1", "y:2")
    assert store.resolve("x:1").digest == image.digest
    assert store.resolve("y:2").id == plain.id
    for name in ("x:1", "y:1"):
        upper, lower = await store.unpack(store.resolve(name).digest)
        assert (lower / "a").read_bytes() == b"1"
        assert (upper / "b").read_bytes() == b"2"


@pytest.mark.parametrize("compress", [lzma.compress, bz2.compress])
async def test_load_of_a_compressed_archive(store: ImageStore, compress: object) -> None:
    image = make_image(tar_of(("a", b"1")))
    packed = compress(oci_archive(image, "x:1"))
    assert await store.load(stream(packed)) == ("x:1",)


def with_attestation(image: MadeImage) -> MadeImage:
    """As `docker buildx build` writes it: beside the image one that tells how it was built."""
    said = b'{"predicateType": "https://slsa.dev/provenance/v1"}'
    layer = describe(said, "application/vnd.in-toto+json")
    document = json.loads(image.manifest) | {"layers": [layer]}
    attestation = json.dumps(document).encode()
    unknown = {"os": "unknown", "architecture": "unknown"}
    entries = [
        describe(image.manifest, OCI_MANIFEST),
        describe(attestation, OCI_MANIFEST) | {"platform": unknown},
    ]
    data = json.dumps({"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": entries}).encode()
    more = {digest_of(blob): blob for blob in (said, attestation, data)}
    return MadeImage(digest_of(data), data, b"", image.blobs | more)


async def test_attestations_are_passed_over(store: ImageStore) -> None:
    image = make_image(tar_of(("a", b"1")))
    index = with_attestation(image)
    await store.load(stream(oci_archive(index, "x:1", media_type=OCI_INDEX)))
    assert store.resolve("x:1").id == image.id
    await store.remove("x:1")
    await store.fetch(index.digest, FakeSource(index.blobs))
    assert store.find(index.digest).id == image.id


async def test_index_inside_of_an_index(store: ImageStore, tmp_path: Path) -> None:
    image = make_image(tar_of(("a", b"1")))
    arm = make_index((make_image(tar_of(("a", b"arm")), architecture="arm64"), "arm64"))
    inner = make_index((image, "amd64"))
    entries = [describe(nested.manifest, OCI_INDEX) for nested in (arm, inner)]
    data = json.dumps({"schemaVersion": 2, "manifests": entries}).encode()
    outer = MadeImage(digest_of(data), data, b"", arm.blobs | inner.blobs | {digest_of(data): data})
    await store.fetch(outer.digest, FakeSource(outer.blobs))
    assert store.find(outer.digest).id == image.id
    await store.collect([outer.digest], tagged_too=False)
    # Another node gets it from this one.
    other = await open_store(tmp_path / "other")
    await other.fetch(outer.digest, store)
    assert other.is_complete(outer.digest)


async def test_load_keeps_nothing_of_the_archive_but_the_images(
    store: ImageStore, tmp_path: Path
) -> None:
    layer = tar_of(("a", b"1"))
    image = make_image(layer, compress=False)
    await store.load(stream(docker_archive(image.config, [layer], "y:1")))
    assert sorted(map(digest_of, map(Path.read_bytes, blob_files(tmp_path)))) == sorted(
        blob.digest for blob in store.blobs(store.resolve("y:1").digest)
    )


def blob_files(tmp_path: Path) -> list[Path]:
    return list((tmp_path / "images/blobs/sha256").iterdir())


async def test_load_of_an_incomplete_archive_leaves_nothing(
    store: ImageStore, tmp_path: Path
) -> None:
    image = make_image(tar_of(("a", b"1")))
    before = files_below(tmp_path)
    for digest in image.blobs:
        blobs = {key: data for key, data in image.blobs.items() if key != digest}
        lacking = MadeImage(image.digest, image.manifest, image.config, blobs)
        with pytest.raises(BadArchive):
            await store.load(stream(oci_archive(lacking, "x:1")))
    with pytest.raises(BadArchive, match="image import"):
        await store.load(stream(ROOTFS))
    with pytest.raises(BadArchive):
        await store.load(stream(b"\x1f\x8b garbage"))
    assert files_below(tmp_path) == before


async def test_archive_with_a_blob_that_is_not_what_it_is_called(store: ImageStore) -> None:
    image = make_image(tar_of(("a", b"1")))
    layer = next(digest for digest in image.blobs if digest not in (image.digest, image.id))
    image.blobs[layer] = b"something else"
    with pytest.raises(DigestMismatch):
        await store.load(stream(oci_archive(image, "x:1")))
    assert store.images() == ()


async def test_what_was_saved_loads_as_the_same_image(store: ImageStore, tmp_path: Path) -> None:
    image = make_image(tar_of(("a", b"1")), tar_of(("b", b"2")))
    await store.load(stream(oci_archive(image, "x:1")))
    await store.tag("x:1", "registry.example:5000/team/x:2")
    other = await open_store(tmp_path / "other")
    assert await other.load(store.save(["x:1"])) == ("x:1",)
    assert other.resolve("x:1").digest == image.digest
    assert await other.load(store.save([image.id[7:19]])) == (image.id,)
    named = await other.load(store.save(["x:1", "registry.example:5000/team/x:2"]))
    assert named == ("x:1", "registry.example:5000/team/x:2")
    # A name alone means all of its tags, of several images as well.
    second = make_image(tar_of(("c", b"3")))
    await store.load(stream(oci_archive(second, "x:old")))
    await store.tag("x:1", "x:latest")
    last = await open_store(tmp_path / "last")
    assert sorted(await last.load(store.save(["x"]))) == ["x:1", "x:latest", "x:old"]
    assert last.resolve("x:old").digest == second.digest


async def test_save_of_an_unknown_image_fails_before_the_first_byte(store: ImageStore) -> None:
    with pytest.raises(ImageNotFound, match="image load"):
        store.save(["nothing"])


async def test_blob_that_is_here_is_not_written_again(store: ImageStore, tmp_path: Path) -> None:
    image = make_image(tar_of(("a", b"1")))
    await store.load(stream(oci_archive(image, "x:1")))
    before = {file: file.stat().st_ino for file in blob_files(tmp_path)}
    await store.load(stream(oci_archive(image, "x:2")))
    assert {file: file.stat().st_ino for file in blob_files(tmp_path)} == before


async def test_configuration_that_does_not_fit_its_manifest(store: ImageStore) -> None:
    image = make_image(tar_of(("a", b"1")), diff_ids=[digest_of(b"1"), digest_of(b"2")])
    with pytest.raises(BadArchive, match="2 for the 1 layers"):
        await store.load(stream(oci_archive(image, "x:1")))
    assert store.images() == ()


# Fetch.
async def test_fetch_from_another_store_copies_only_what_is_missing(tmp_path: Path) -> None:
    base, top = tar_of(("a", b"1")), tar_of(("b", b"2"))
    first, second = make_image(base), make_image(base, top)
    there = await open_store(tmp_path / "there")
    await there.load(stream(oci_archive(first, "x:1")))
    await there.load(stream(oci_archive(second, "x:2")))
    here = await open_store(tmp_path / "here")
    image = await here.fetch(first.digest, there, reference="x:1")
    assert image.digest == first.digest
    assert here.is_complete(first.digest)
    assert image.references == ()
    hosted = FakeSource(second.blobs)
    await here.fetch(second.digest, hosted)
    shared = digest_of(gzip.compress(base, mtime=0))
    assert {digest for digest, _ in hosted.asked} == second.blobs.keys() - {shared}
    upper, lower = await here.unpack(second.digest)
    assert (lower / "a").exists()
    assert (upper / "b").exists()


async def test_broken_transfer_goes_on_where_it_stopped(store: ImageStore) -> None:
    layer = tar_of(("a", bytes(range(256)) * 40))
    image = make_image(layer, compress=False)
    digest = digest_of(layer)
    hosted = FakeSource(image.blobs, breaks_after={digest: 5000})
    with pytest.raises(BlobNotFound, match="the cable"):
        await store.fetch(image.digest, hosted)
    assert not store.is_complete(image.digest)
    await store.fetch(image.digest, hosted)
    assert hosted.asked[-2:] == [(digest, 0), (digest, 5000)]
    assert store.is_complete(image.digest)


async def test_how_far_a_fetch_is_can_be_seen(store: ImageStore) -> None:
    layer = tar_of(("a", bytes(range(256)) * 40))
    image = make_image(layer, compress=False)
    seen: list[int] = []

    def look() -> None:
        rows = store.arrivals.of("web:1")
        assert {blob.digest for blob, _ in rows} == {image.id, digest_of(layer)}
        seen.append(sum(count for _, count in rows))

    with store.arrivals.heard_by(look, "web:1"):
        await store.fetch(image.digest, FakeSource(image.blobs), reference="web:1")
    assert seen[-1] == len(layer) + len(image.blobs[image.id])
    assert seen == sorted(seen)
    assert store.arrivals.of("web:1") == []


@pytest.mark.parametrize("kept", ["whole", "damaged"])
async def test_blob_that_came_whole_but_got_no_name(
    store: ImageStore, tmp_path: Path, kept: str
) -> None:
    """As a kill in the last flush leaves it. A registry refuses to go on after the last byte."""
    layer = tar_of(("a", b"1"))
    image = make_image(layer, compress=False)
    digest = digest_of(layer)
    ingest = tmp_path / "images" / "ingest" / digest.removeprefix("sha256:")
    ingest.write_bytes(layer if kept == "whole" else bytes(len(layer)))
    hosted = FakeSource(image.blobs)
    await store.fetch(image.digest, hosted)
    assert store.is_complete(image.digest)
    assert [at for asked, at in hosted.asked if asked == digest] == ([] if kept == "whole" else [0])


@pytest.mark.parametrize("failure", [EOFError(), OSError(113, "no route"), trio.TooSlowError()])
async def test_second_source_goes_on_for_the_first(store: ImageStore, failure: Exception) -> None:
    layer = tar_of(("a", bytes(range(256)) * 40))
    image = make_image(layer, compress=False)
    digest = digest_of(layer)
    broken = FakeSource(image.blobs, breaks_after={digest: 5000}, breaks_with=failure)
    whole = FakeSource({digest: layer})
    await store.fetch(image.digest, broken, whole)
    assert whole.asked == [(digest, 5000)]


async def test_wrong_bytes_are_thrown_away_and_another_source_is_asked(store: ImageStore) -> None:
    image = make_image(tar_of(("a", b"1")))
    lies = FakeSource({digest: data[:-1] + b"!" for digest, data in image.blobs.items()})
    with pytest.raises(BlobNotFound, match="was wanted, but the bytes are"):
        await store.fetch(image.digest, lies)
    assert not store.has(image.digest)
    lies.asked.clear()
    await store.fetch(image.digest, lies, FakeSource(image.blobs))
    assert store.is_complete(image.digest)
    assert len(lies.asked) == 1  # and after that it is not believed again


async def test_two_fetches_of_one_image_ask_once(store: ImageStore) -> None:
    image = make_image(tar_of(("a", b"1")))
    hosted = FakeSource(image.blobs)
    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(store.fetch, image.digest, hosted)
    layers = [digest for digest, _ in hosted.asked if digest not in (image.digest, image.id)]
    assert len(layers) == 1
    assert len(store.images()) == 1


async def test_stalled_source_is_given_up(
    store: ImageStore, autojump_clock: trio.testing.MockClock
) -> None:
    image = make_image(tar_of(("a", b"1")))

    class Stalls:
        @asynccontextmanager
        async def open_blob(
            self,
            digest: Digest,
            *,
            offset: int = 0,
            media_type: str | None = None,
            urls: Sequence[str] = (),
        ) -> AsyncIterator[BlobStream]:
            async def chunks() -> AsyncGenerator[bytes]:
                await trio.sleep_forever()
                yield b""

            async with aclosing(chunks()) as nothing:
                yield BlobStream(10, 0, nothing)

    await store.fetch(image.digest, Stalls(), FakeSource(image.blobs))
    assert trio.current_time() < 2 * STALL
    assert store.is_complete(image.digest)


async def test_image_that_does_not_fit_is_refused_before_it_comes(tmp_path: Path) -> None:
    store = await open_store(tmp_path / "images", limits=Limits(free_bytes_min=1 << 60))
    image = make_image(tar_of(("a", b"1")))
    with pytest.raises(NoSpace, match="image prune"):
        await store.fetch(image.digest, FakeSource(image.blobs))


# Names.
async def test_names_ids_and_digests_resolve(store: ImageStore) -> None:
    images = [make_image(tar_of(("a", bytes([n])))) for n in range(40)]
    for n, image in enumerate(images):
        await store.load(stream(oci_archive(image, f"x:{n}")))
    some = images[7]
    for text in ("x:7", some.id, some.id[7:], some.id[7:19], some.digest, f"any@{some.digest}"):
        assert store.resolve(text).id == some.id
    await store.tag("x:3", some.id[7:12])
    assert store.resolve(some.id[7:12]).id == images[3].id
    with pytest.raises(ImageNotFound):
        store.resolve("x:40")
    with pytest.raises(ImageNotFound):
        store.resolve(digest_of(b""))


async def test_short_id_of_two_images_is_refused(store: ImageStore) -> None:
    seen: dict[str, MadeImage] = {}
    for n in range(2000):
        image = make_image(b"", config={"Labels": {"n": str(n)}}, diff_ids=[digest_of(b"")])
        twin = seen.setdefault(image.id[7:11], image)
        if twin is not image:
            break
    for n, made in enumerate((twin, image)):
        await store.load(stream(oci_archive(made, f"x:{n}")))
    with pytest.raises(AmbiguousImage, match="2 images"):
        store.resolve(image.id[7:11])


async def test_tag_moves_from_image_to_image(store: ImageStore) -> None:
    one, two = make_image(tar_of(("a", b"1"))), make_image(tar_of(("a", b"2")))
    await store.load(stream(oci_archive(one, "x:1")))
    await store.load(stream(oci_archive(two, "x:1")))
    assert store.resolve("x:1").digest == two.digest
    assert [image.references for image in store.images()] == [(), ("x:1",)]


async def test_all_is_there_after_a_restart(store: ImageStore, tmp_path: Path) -> None:
    image = make_image(tar_of(("a", b"1")))
    await store.load(stream(oci_archive(image, "x:1", "y:1")))
    await store.unpack(image.digest)
    again = await open_store(tmp_path / "images")
    assert again.images() == store.images()
    assert again.layers(image.digest) == store.layers(image.digest)


# Removal.
async def test_remove_takes_names_then_the_image(store: ImageStore, tmp_path: Path) -> None:
    image = make_image(tar_of(("a", b"1")))
    await store.load(stream(oci_archive(image, "x:1", "y:1")))
    await store.unpack(image.digest)
    removal = await store.remove("x:1")
    assert (removal.untagged, removal.deleted) == (("x:1",), ())
    removal = await store.remove("y:1")
    assert (removal.untagged, removal.deleted) == (("y:1",), (image.id,))
    assert removal.freed_bytes > 0
    assert blob_files(tmp_path) == []
    assert list((tmp_path / "images/layers").iterdir()) == []


async def test_remove_by_id_wants_force_for_many_names(store: ImageStore) -> None:
    image = make_image(tar_of(("a", b"1")))
    await store.load(stream(oci_archive(image, "x:1", "y:1")))
    with pytest.raises(ImageInUse, match="x:1, y:1"):
        await store.remove(image.id)
    removal = await store.remove(image.id, force=True)
    assert removal.deleted == (image.id,)


async def test_remove_by_id_leaves_the_image_of_a_running_container(store: ImageStore) -> None:
    image = make_image(tar_of(("a", b"1")))
    await store.load(stream(oci_archive(image, "x:1", "y:1")))
    used = {image.digest}
    for force in (True, False):
        with pytest.raises(ImageInUse, match="cannot be forced"):
            await store.remove(image.id, force=force, pins=used, running=used)
    assert store.images()[0].references == ("x:1", "y:1")
    assert (await store.remove("x:1", force=True, pins=used, running=used)).untagged == ("x:1",)


async def test_an_image_has_the_size_of_its_files(store: ImageStore) -> None:
    """As in Docker: not that of the download."""
    layer = tar_of(("a", b"1" * 5000), ("b", b"2" * 3000))
    image = make_image(layer)
    await store.load(stream(oci_archive(image, "x:1")))
    (listed,) = store.images()
    assert store.find(listed.digest).size < 2000  # it is compressed
    assert 8000 < listed.size < len(layer)
    await store.unpack(image.digest)
    (listed,) = store.images()
    assert listed.size == sum(listed.layers.values()) == 8000


async def test_pinned_image_stays_whatever_is_asked(store: ImageStore) -> None:
    image = make_image(tar_of(("a", b"1")))
    await store.load(stream(oci_archive(image, "x:1")))
    with pytest.raises(ImageInUse, match="needed by"):
        await store.remove("x:1", pins={image.digest})
    removal = await store.remove("x:1", pins={image.digest}, force=True)
    assert (removal.untagged, removal.deleted) == (("x:1",), ())
    assert store.is_complete(image.digest)
    assert (await store.collect({image.id})).deleted == ()
    assert (await store.collect(())).deleted == (image.id,)
    assert not store.has(image.digest)


async def test_shared_layers_stay_for_the_other_image(store: ImageStore) -> None:
    base = tar_of(("a", b"1"))
    one, two = make_image(base), make_image(base, tar_of(("b", b"2")))
    await store.load(stream(oci_archive(one, "x:1")))
    await store.load(stream(oci_archive(two, "x:2")))
    await store.unpack(two.digest)
    idle = store.idle_bytes({two.digest})
    assert 0 < idle < store.idle_bytes({one.digest}) < store.idle_bytes(())
    assert (await store.remove("x:1")).freed_bytes == idle
    assert store.is_complete(two.digest)
    assert len(store.layers(two.digest)) == 2


async def test_blobs_of_a_broken_fetch_wait_an_hour(store: ImageStore, tmp_path: Path) -> None:
    layer = tar_of(("a", bytes(range(256)) * 40))
    image = make_image(layer, compress=False)
    hosted = FakeSource(image.blobs, breaks_after={digest_of(layer): 5000})
    with pytest.raises(BlobNotFound):
        await store.fetch(image.digest, hosted)
    assert (await store.collect(())).freed_bytes == 0
    assert store.has(image.id)
    for file in blob_files(tmp_path):
        os.utime(file, (1, 1))
    assert (await store.collect(())).freed_bytes > 0
    assert blob_files(tmp_path) == []


async def test_collect_spares_what_is_on_its_way(
    store: ImageStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("swarmlet.images.store.ORPHAN_AGE", 0.0)
    image = make_image(tar_of(("a", b"1")), tar_of(("b", b"2")))
    arrived, proceed = trio.Event(), trio.Event()

    class Slow(FakeSource):
        @asynccontextmanager
        async def open_blob(
            self,
            digest: Digest,
            *,
            offset: int = 0,
            media_type: str | None = None,
            urls: Sequence[str] = (),
        ) -> AsyncIterator[BlobStream]:
            if len(self.asked) == 3:
                arrived.set()
                await proceed.wait()
            async with super().open_blob(digest, offset=offset) as blob:
                yield blob

    async with trio.open_nursery() as nursery:
        nursery.start_soon(store.fetch, image.digest, Slow(image.blobs))
        await arrived.wait()
        assert (await store.collect(())).freed_bytes == 0
        proceed.set()
    assert store.is_complete(image.digest)


@pytest.mark.parametrize("how", ["remove", "collect"])
@pytest.mark.parametrize("when", ["before", "while the table is written"])
async def test_an_image_that_comes_into_use_stays(
    store: ImageStore, monkeypatch: pytest.MonkeyPatch, how: str, when: str
) -> None:
    """The caller's pins are of the time before it waited for its turn, and for the disk."""
    image, idle = make_image(tar_of(("a", b"1"))), make_image(tar_of(("b", b"2")))
    await store.load(stream(oci_archive(image, "x:1")))
    await store.load(stream(oci_archive(idle, "y:1")))
    (layer,) = await store.unpack(image.digest)
    used = {image.digest} if when == "before" else set()
    store.in_use, tables = lambda: used, []

    def write(root: Path, blobs: Any, catalog: Any) -> None:
        used.add(image.digest)
        tables.append(set(catalog.images))

    monkeypatch.setattr("swarmlet.images.catalogfile.write_catalog", write)
    if how == "remove":
        with pytest.raises(ImageInUse):
            await store.remove("x:1")
    else:
        assert (await store.collect((), tagged_too=True)).deleted == (idle.id,)
    assert store.resolve("x:1").digest == image.digest
    assert (layer / "a").exists()
    assert all(image.digest in table for table in tables[-1:])
