"""Work on images that is taken up again, meets other work, or meets a full disk."""

from __future__ import annotations

import errno
import io
import json
import os
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from swarmlet.images import eviction, push
from swarmlet.images.catalog import FULL_NAME, LAYOUT
from swarmlet.images.errors import BlobNotFound, NoSpace
from swarmlet.images.extract import Limits
from swarmlet.images.hosted import UploadNotFound
from swarmlet.images.layers import Layers
from swarmlet.images.manifest import DOCKER_LAYER, OCI_LAYER, OCI_MANIFEST
from swarmlet.images.push import pack
from swarmlet.images.reference import parse_reference
from tests.images.fakesource import FakeSource
from tests.images.making import describe, digest_of, make_image, stream, tar_of
from tests.images.test_store import open_store

LAYER = tar_of(("file", bytes(100_000)))
IMAGE = make_image(LAYER, compress=False)


async def test_a_pull_that_goes_on_needs_room_only_for_the_rest(tmp_path, monkeypatch) -> None:
    store = await open_store(tmp_path, limits=Limits(free_bytes_min=0))
    source = FakeSource(IMAGE.blobs, breaks_after={digest_of(LAYER): len(LAYER) - 1000})
    with pytest.raises(BlobNotFound):
        await store.fetch(IMAGE.digest, source)
    disk = SimpleNamespace(f_blocks=9999, f_bavail=999, f_frsize=1)
    monkeypatch.setattr(os, "statvfs", lambda _: disk)
    with pytest.raises(NoSpace):
        await store.fetch(IMAGE.digest, source)
    disk.f_blocks = 0
    with pytest.raises(NoSpace, match="such as ramfs"):
        await store.fetch(IMAGE.digest, source)
    disk.f_bavail = 1000
    await store.fetch(IMAGE.digest, source)
    assert store.is_complete(IMAGE.digest)


@pytest.mark.parametrize("second", ["web:1", "other:1"])
async def test_a_cancelled_pull_leaves_another_its_progress(tmp_path, monkeypatch, second) -> None:
    store = await open_store(tmp_path)
    await store.read_document(IMAGE.digest, [FakeSource(IMAGE.blobs)])
    asked, expect, seen = trio.Event(), store.arrivals.expect, []

    @asynccontextmanager
    async def stalls(*_: object, **__: object) -> AsyncIterator[None]:
        asked.set()
        await trio.sleep_forever()
        yield

    def cancel_first(name, blobs) -> None:
        expect(name, blobs)
        first.cancel_scope.cancel()

    pull = partial(store.fetch, IMAGE.digest)
    with store.arrivals.heard_by(lambda: seen.append(store.arrivals.of(second)), second):
        async with trio.open_nursery() as others, trio.open_nursery() as first:
            first.start_soon(partial(pull, Mock(open_blob=stalls), reference="web:1"))
            await asked.wait()
            monkeypatch.setattr(store.arrivals, "expect", cancel_first)
            others.start_soon(partial(pull, FakeSource(IMAGE.blobs), reference=second))
    assert seen
    assert [count for _, count in seen[-1]] == [len(IMAGE.config), len(LAYER)]
    assert store.arrivals.of(second) == []


def test_a_layer_that_is_unpacked_again_during_a_sync_is_not_settled(tmp_path, monkeypatch) -> None:
    layers = Layers(tmp_path, Limits(), boot="first")

    def unpack_anew(*_: object) -> None:
        layers.discard(())
        layers.unpack(io.BytesIO(LAYER), digest_of(LAYER), digest_of(LAYER), (), lambda: None)

    unpack_anew()
    monkeypatch.setattr("swarmlet.images.layers.sync_file_system", unpack_anew)
    layers.settle()
    assert not layers.is_settled
    after_power_cut = Layers(tmp_path, Limits(), boot="second")
    after_power_cut.recover()
    assert after_power_cut.find(digest_of(LAYER)) is None


async def test_an_image_that_is_taken_while_room_is_made_keeps_its_tag(
    tmp_path, monkeypatch
) -> None:
    store = await open_store(tmp_path)
    await store.fetch(IMAGE.digest, FakeSource(IMAGE.blobs), reference="web:1", by_hand=True)
    monkeypatch.setattr(eviction, "SPARED", -60)
    monkeypatch.setattr(eviction, "FREE_ENOUGH", 2)
    store.in_use = lambda: [IMAGE.digest]
    assert await eviction.relieve(store, tmp_path, (), AsyncMock()) == 0
    assert store.find(IMAGE.digest).references == ("web:1",)


async def test_the_registry_gives_up_old_manifests_on_a_full_disk(tmp_path, monkeypatch) -> None:
    store = await open_store(tmp_path)
    for digest, data in IMAGE.blobs.items():
        await store.ingest(digest, len(data), stream(data))
    await store.hosted.put("web", IMAGE.digest, IMAGE.manifest, OCI_MANIFEST)
    full = Mock(side_effect=OSError(errno.ENOSPC, "No space left on device"))
    monkeypatch.setattr("swarmlet.images.hosted.write_atomically", full)
    monkeypatch.setattr("swarmlet.images.hosted.UNTAGGED_AGE", -60)
    monkeypatch.setattr("swarmlet.images.store.ORPHAN_AGE", -60)
    await store.hosted.collect(())
    assert await store.sweep() > len(LAYER)
    assert not (await open_store(tmp_path)).hosted.entries()


async def test_the_registry_takes_blobs_whose_types_sound_like_manifests(tmp_path) -> None:
    store = await open_store(tmp_path)
    await store.ingest(digest_of(b"{}"), 2, stream(b"{}"))
    artifact = {
        "config": describe(b"{}", "application/vnd.amazon.soci.index.v1+json"),
        "layers": [describe(b"{}", "application/vnd.cncf.openpolicyagent.manifest.layer.v1+json")],
    }
    target = await store.hosted.put("web", "1", json.dumps(artifact).encode(), OCI_MANIFEST)
    assert (await open_store(tmp_path)).hosted.blobs() == {target.digest, digest_of(b"{}")}


async def test_a_piece_for_an_upload_that_was_just_cancelled_is_refused(tmp_path) -> None:
    uploads = (await open_store(tmp_path)).uploads
    upload = await uploads.begin()

    async def late() -> AsyncIterator[bytes]:
        uploads.cancel(upload.id)
        yield b"more"

    with pytest.raises(UploadNotFound):
        await uploads.append(upload, late())
    assert not list((tmp_path / "ingest").iterdir())


async def test_a_pushed_layer_is_described_as_its_own_image_has_it(tmp_path) -> None:
    store = await open_store(tmp_path)
    other = IMAGE.manifest.replace(OCI_LAYER.encode(), DOCKER_LAYER.encode())
    source = FakeSource({**IMAGE.blobs, digest_of(other): other})
    await pack(store, await store.fetch(digest_of(other), source))
    parcel = await pack(store, await store.fetch(IMAGE.digest, source))
    assert parcel.layers[0].blob.media_type == f"{OCI_LAYER}+gzip"


async def test_unrelated_images_cost_a_push_nothing(tmp_path, monkeypatch) -> None:
    store = await open_store(tmp_path)
    await store.import_rootfs(stream(tar_of(("other", b""))), reference="other")
    for number in range(push.SOURCES_MAX):
        await store.tag("other", f"localhost:5000/other{number}")
    await store.fetch(IMAGE.digest, FakeSource(IMAGE.blobs), reference="localhost:5000/base")
    await store.tag(IMAGE.digest, "localhost:5000/web")
    monkeypatch.setattr(push, "_Push", sent := Mock(return_value=AsyncMock()))
    await push.push(store, name := parse_reference("localhost:5000/web"))
    assert sent.call_args.args[3].get(digest_of(LAYER)) == ["base"]
    monkeypatch.setattr(store, "summary", None)  # it opens the file of each layer
    assert push.find_names(store, name, all_tags=False) == [name]


async def test_a_full_node_keeps_an_image_that_an_archive_named_by_digest(
    tmp_path, monkeypatch
) -> None:
    entry = describe(IMAGE.manifest, OCI_MANIFEST)
    entry["annotations"] = {FULL_NAME: f"localhost/web@{IMAGE.digest}"}
    archive = tar_of(
        ("oci-layout", LAYOUT),
        ("index.json", json.dumps({"schemaVersion": 2, "manifests": [entry]}).encode()),
        *((f"blobs/{digest.replace(':', '/')}", data) for digest, data in IMAGE.blobs.items()),
    )
    store = await open_store(tmp_path)
    await store.load(stream(archive))
    await store.tag(IMAGE.digest, "web:1")
    monkeypatch.setattr(eviction, "SPARED", -60)
    monkeypatch.setattr(eviction, "FREE_ENOUGH", 2)
    assert await eviction.relieve(await open_store(tmp_path), tmp_path, (), AsyncMock()) == 0


async def test_the_first_blob_of_a_slow_push_waits_for_the_last(
    tmp_path, monkeypatch, mock_clock
) -> None:
    store, began = await open_store(tmp_path), time.time()
    monkeypatch.setattr(time, "time", lambda: began + mock_clock.current_time())
    for data, seconds in (b"first", 0), (b"second", 3000), (b"third", 3000):
        upload = await store.uploads.begin()
        mock_clock.jump(seconds)
        await store.sweep()
        await store.uploads.append(upload, stream(data))
        await store.uploads.finish(upload, digest_of(data))
        await store.sweep()
    assert store.has(digest_of(b"first"))
    mock_clock.jump(600)  # and no manifest comes
    await store.sweep()
    assert not store.has(digest_of(b"first"))


def test_a_layer_that_cannot_be_moved_away_stays_in_use(tmp_path, monkeypatch) -> None:
    layers = Layers(tmp_path, Limits(), boot="first")
    layers.unpack(io.BytesIO(LAYER), digest_of(LAYER), digest_of(LAYER), (), lambda: None)
    monkeypatch.setattr(os, "rename", Mock(side_effect=OSError(errno.ENOSPC, "full")))
    assert layers.discard(()) == ([], 0)
    assert layers.find(digest_of(LAYER)) is not None
