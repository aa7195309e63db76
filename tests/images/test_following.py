"""An image that is to run is unpacked while it comes."""

from __future__ import annotations

import random
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio

from swarmlet.images.errors import BlobNotFound
from swarmlet.images.peers import complete_image
from swarmlet.images.reference import Digest, digest_of
from swarmlet.images.store import ImageStore
from swarmlet.images.transfer import BlobStream, Take
from tests.images.fakesource import FakeSource
from tests.images.making import MadeImage, directory, make_image, tar_of
from tests.images.making import stream as stream_of
from tests.lab import eventually

FIRST = tar_of(directory("etc"), ("etc/first", b"1" * 3000), ("last", b"2" * 9000))
SECOND = tar_of(("etc/second", b"3" * 3000))
#: Of each layer: the whole of its first file, and less than all.
HALF = 6000


@pytest.fixture
def image() -> MadeImage:
    return make_image(FIRST, SECOND, compress=False)


@pytest.fixture
async def store(tmp_path: Path) -> ImageStore:
    store = ImageStore(tmp_path)
    await store.open()
    return store


class Halting(FakeSource):
    """Gives half of each layer, and the rest when *half* has come to an end."""

    def __init__(self, image: MadeImage, half: Callable[[bytes], Awaitable[object]]) -> None:
        super().__init__(image.blobs)
        self._half = half

    @asynccontextmanager
    async def open_blob(
        self,
        digest: Digest,
        *,
        offset: int = 0,
        media_type: str | None = None,
        urls: Sequence[str] = (),
    ) -> AsyncIterator[BlobStream]:
        data = self.blobs[digest]
        if data not in (FIRST, SECOND):
            async with super().open_blob(digest) as stream:
                yield stream
            return

        def pour(take: Take) -> None:
            take(memoryview(data)[:HALF])
            trio.from_thread.run(self._half, data)
            trio.from_thread.check_cancelled()
            take(memoryview(data)[HALF:])

        yield BlobStream(len(data), 0, stream_of(b""), pour)


def stored_bytes(folder: Path) -> int:
    """Of blobs, and of their beginnings."""
    return sum(path.stat().st_size for path in folder.glob("[bi]*/**/*") if path.is_file())


def unpacked(folder: Path) -> set[str]:
    return {path.name for path in folder.glob("layers/*/fs/**/*") if path.is_file()}


async def test_files_are_there_before_the_last_byte_is(
    store: ImageStore, image: MadeImage, tmp_path: Path
) -> None:
    async def wait(layer: bytes) -> None:
        name = "first" if layer == FIRST else "last"
        await eventually(lambda: unpacked(tmp_path), until=lambda names: name in names)

    await store.fetch(image.digest, Halting(image, wait), unpacks=True)
    assert unpacked(tmp_path) == {"first", "last", "second"}
    upper, _ = store.layers(image.digest)
    assert (upper / "etc/second").read_bytes() == b"3" * 3000


async def test_source_that_breaks_off_or_lies_leaves_the_rest_to_the_next(
    store: ImageStore, image: MadeImage, tmp_path: Path
) -> None:
    async def fail(_: bytes) -> None:
        await eventually(lambda: unpacked(tmp_path), until=lambda names: "first" in names)
        raise trio.BrokenResourceError("the cable")

    lies = {digest: data.replace(b"3", b"4") for digest, data in image.blobs.items()}
    lies[image.digest] = image.manifest
    sources = Halting(image, fail), FakeSource(lies), FakeSource(image.blobs)
    await store.fetch(image.digest, *sources, unpacks=True)
    upper, lower = await store.unpack(image.digest)
    assert (lower / "last").read_bytes() == b"2" * 9000
    assert (upper / "etc/second").read_bytes() == b"3" * 3000


@pytest.mark.parametrize("is_kept", [True, False])
async def test_fetch_that_is_given_up_ends_the_unpacking(
    store: ImageStore, image: MadeImage, tmp_path: Path, is_kept: bool
) -> None:
    with trio.CancelScope() as scope:

        async def leave(_: bytes) -> None:
            await eventually(lambda: unpacked(tmp_path), until=lambda names: "first" in names)
            scope.cancel()

        await store.fetch(image.digest, Halting(image, leave), unpacks=True, is_kept=is_kept)
    assert scope.cancelled_caught
    assert unpacked(tmp_path) == set()


@pytest.mark.parametrize("compress", [False, True])
async def test_layers_that_are_not_kept_are_written_once(
    store: ImageStore, tmp_path: Path, compress: bool
) -> None:
    noise = random.Random(1).randbytes(3 << 20)  # more than a pipe holds
    image = make_image(FIRST, tar_of(("noise", noise)), compress=compress)
    hosted = FakeSource(image.blobs)
    await store.fetch(image.digest, hosted, reference="shop:1", unpacks=True, is_kept=False)
    assert stored_bytes(tmp_path) < 10_000

    again = ImageStore(tmp_path)
    await again.open()
    await again.collect([image.digest])
    assert (again.is_unpacked(image.digest), again.is_complete(image.digest)) == (True, False)
    assert ((await again.unpack(image.digest))[0] / "noise").read_bytes() == noise
    with pytest.raises(BlobNotFound, match="no other node gives its layers"):
        await complete_image(again, image.digest)

    async def ask_others(name: str) -> bool:
        return bool(await again.fetch(image.digest, hosted, reference=name))

    again.ask_others = ask_others
    await complete_image(again, image.digest)
    assert again.is_complete(image.digest)


async def test_layers_that_are_not_kept_come_from_who_does_not_lie(
    store: ImageStore, image: MadeImage
) -> None:
    async def fail(_: bytes) -> None:
        raise trio.BrokenResourceError("the cable")

    lie = FakeSource({digest_of(FIRST): FIRST.replace(b"2", b"4")})
    endless = FakeSource({digest_of(FIRST): FIRST + bytes(4 << 20)})
    sources = Halting(image, fail), lie, endless, FakeSource(image.blobs)
    await store.fetch(image.digest, *sources, unpacks=True, is_kept=False)
    assert not store.has(digest_of(FIRST))
    assert (store.layers(image.digest)[1] / "last").read_bytes() == b"2" * 9000


async def test_to_wait_for_a_layer_does_not_store_those_before_it(
    store: ImageStore, image: MadeImage
) -> None:
    hosted = FakeSource({digest: data for digest, data in image.blobs.items() if data != SECOND})
    with pytest.raises(BlobNotFound):
        await store.fetch(image.digest, hosted, unpacks=True, is_kept=False)
    hosted.blobs = image.blobs
    await store.fetch(image.digest, hosted, unpacks=True, is_kept=False)
    assert store.is_unpacked(image.digest)
    assert not store.has(digest_of(FIRST))
    assert hosted.asked.count((digest_of(FIRST), 0)) == 1


async def test_on_a_bad_link_layers_are_kept_so_that_they_go_on(
    store: ImageStore, image: MadeImage
) -> None:
    async def fail(_: bytes) -> None:
        raise trio.BrokenResourceError("the cable")

    with pytest.raises(BlobNotFound, match="the cable"):
        await store.fetch(image.digest, Halting(image, fail), unpacks=True, is_kept=False)
    hosted = FakeSource(image.blobs)
    await store.fetch(image.digest, hosted, unpacks=True, is_kept=False)
    assert (digest_of(FIRST), HALF) in hosted.asked
    assert store.is_complete(image.digest)
