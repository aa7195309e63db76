"""Blobs from node to node, over real connections."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

import pytest
import trio

from swarmlet.agent.images import Images, PeerSource, serve_blob, serve_blobs
from swarmlet.cluster.assignment import Assignment
from swarmlet.cluster.session import BlobAnswer, BlobRequest, ImageView, ItemKey, Kind, NodeView
from swarmlet.images.errors import BlobNotFound
from swarmlet.images.manifest import OCI_LAYER, Descriptor
from swarmlet.images.reference import digest_of
from swarmlet.images.store import ImageStore
from swarmlet.model import NodeId
from swarmlet.transport import Framed, FrameStream, Protocol
from tests.identity.makers import Cluster
from tests.images.making import tar_of
from tests.transport.makers import manager_of, serving, worker_of

DATA = os.urandom(3_000_001)
BLOB = Descriptor(digest_of(DATA), len(DATA), OCI_LAYER)


async def pieces(data: bytes) -> AsyncIterator[bytes]:
    yield data


async def opened(folder: Path) -> ImageStore:
    store = ImageStore(folder)
    await store.open()
    return store


class Peer(NamedTuple):
    node: NodeView
    dial: Callable[[NodeView], Awaitable[FrameStream]]
    streams: list[FrameStream]  # all that were dialled


@asynccontextmanager
async def peer_that(serve: Callable[[FrameStream], Awaitable[None]]) -> AsyncIterator[Peer]:
    cluster = Cluster()
    server, client = manager_of(cluster), worker_of(cluster)
    streams: list[FrameStream] = []
    async with serving(server, {Protocol.SYNC: Framed(serve)}) as address:

        async def dial(node: NodeView) -> FrameStream:
            streams.append(await client.transport.connect(address, Protocol.SYNC))
            return streams[-1]

        node = NodeView(id=NodeId(server.id), name="there", address=address[0], port=address[1])
        yield Peer(node, dial, streams)


@pytest.mark.parametrize("with_threads", [True, False])
async def test_blob_goes_on_where_it_broke_off(
    tmp_path: Path, with_threads: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    there, here = await opened(tmp_path / "there"), await opened(tmp_path / "here")
    await there.ingest(BLOB.digest, BLOB.size, pieces(DATA))
    (tmp_path / "here/ingest" / BLOB.digest[7:]).write_bytes(DATA[:1_000_000])
    offsets = []
    if not with_threads:  # all of them have a blob to wait for
        monkeypatch.setattr("swarmlet.images.transfer.Workers.can_pour", False)

    async def serve(stream: FrameStream) -> None:
        request = await stream.receive()
        assert isinstance(request, BlobRequest)
        offsets.append(request.offset)
        await serve_blob(there, stream, request)

    async with peer_that(serve) as peer:
        source = PeerSource(peer.node, peer.dial)
        await here.fetch_blob(BLOB, [source])
        assert offsets == [1_000_000]
        async with here.open_blob(BLOB.digest) as stream:
            assert b"".join([piece async for piece in stream.chunks]) == DATA
        # One that was damaged there since does not get in.
        new = await opened(tmp_path / "new")
        (tmp_path / "there/blobs/sha256" / BLOB.digest[7:]).write_bytes(bytes(len(DATA)))
        with pytest.raises(BlobNotFound):
            await new.fetch_blob(BLOB, [source])
        assert not new.has(BLOB.digest)


@pytest.mark.parametrize("with_threads", [True, False])
@pytest.mark.parametrize("is_older", [False, True])
async def test_an_image_comes_by_one_connection_unless_the_node_hangs_up(
    tmp_path: Path, with_threads: bool, is_older: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    there, here = await opened(tmp_path / "there"), await opened(tmp_path / "here")
    image = await there.import_rootfs(pieces(tar_of(("data", DATA))), reference="shop")
    monkeypatch.setattr("swarmlet.images.transfer.Workers.can_pour", with_threads)

    async def serve(stream: FrameStream) -> None:
        await (serve_blob if is_older else serve_blobs)(there, stream, await stream.receive())

    async with peer_that(serve) as peer:
        images = Images(here, NodeId("here"), peer.dial, lambda _: 0.0)
        assert await images.bring("shop", image.digest, [peer.node])
        assert len(peer.streams) == (3 if is_older else 1)
        for stream in peer.streams:
            with pytest.raises(OSError, match="closed on this side"):
                await stream.receive()


async def test_transfer_in_a_thread_ends_when_it_is_given_up(tmp_path: Path) -> None:
    here = await opened(tmp_path)
    begun = trio.Event()

    async def serve(stream: FrameStream) -> None:
        await stream.receive()
        await stream.send(BlobAnswer(BLOB.size))
        await stream.send_bodies([DATA[:100_000]])
        begun.set()
        await trio.sleep_forever()

    async with peer_that(serve) as peer:
        source = PeerSource(peer.node, peer.dial)
        with trio.fail_after(60):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(partial(here.fetch_blob, BLOB, [source]))
                await begun.wait()
                nursery.cancel_scope.cancel()


async def test_a_layer_that_turns_out_damaged_is_fetched_again(tmp_path: Path) -> None:
    there, here = await opened(tmp_path / "there"), await opened(tmp_path / "here")
    image = await there.import_rootfs(pieces(tar_of(("data", b"whole"))), reference="shop")
    (layer,) = (await here.fetch(image.digest, there)).manifest.layers
    (tmp_path / "here/blobs/sha256" / layer.digest[7:]).write_bytes(bytes(layer.size))

    async def serve(stream: FrameStream) -> None:
        await serve_blobs(there, stream, await stream.receive())

    async with peer_that(serve) as peer, trio.open_nursery() as tasks:
        images = Images(here, NodeId("here"), peer.dial, lambda _: 0.0)
        records = {
            ItemKey(Kind.NODE, peer.node.id): peer.node,
            ItemKey(Kind.IMAGE, image.digest): ImageView(
                digest=image.digest, nodes=(peer.node.id,)
            ),
        }
        images.assign(Assignment(records=records))
        for _ in range(3):
            tasks.start_soon(partial(images.ensure, f"shop@{image.digest}", ask_registry=False))
    assert (here.layers(image.digest)[0] / "data").read_bytes() == b"whole"
