"""Whether another node still has an image that a full node would delete."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import AsyncMock, Mock, patch

from swarmlet.agent.images import Images, serve_blobs
from swarmlet.cluster.session import HeldImage
from swarmlet.daemon.imagesharing import NodeSharing
from swarmlet.model import NodeId
from swarmlet.transport import FrameStream
from tests.agent.test_peers import opened, peer_that
from tests.images.making import make_image, oci_archive, stream, tar_of

IMAGE = make_image(tar_of(("a", b"1")))


async def test_a_copy_counts_if_its_node_has_the_tag_and_gives_the_image(tmp_path: Path) -> None:
    there, here = await opened(tmp_path / "there"), await opened(tmp_path / "here")
    await there.load(stream(oci_archive(IMAGE, "db:1")))
    image = await here.fetch(IMAGE.digest, there, reference="db:1", by_hand=True)

    async def serve(frames: FrameStream) -> None:
        await serve_blobs(there, frames, await frames.receive())

    async with peer_that(serve) as peer:
        node, leadership = Mock(), Mock(hear_nodes=AsyncMock())
        node.agent.images = Images(here, NodeId("here"), peer.dial, lambda _: 0.0)
        leadership.observations.lacks = {}
        named = leadership.observations.images_named
        sharing = NodeSharing(node, Mock(known=lambda _: {IMAGE.digest}), leadership)
        with patch.object(sharing, "holders", return_value=(peer.node,)):
            named.return_value = []
            assert not await sharing.is_elsewhere(image), "without a tag it is soon collected"
            named.return_value = [(peer.node.id, HeldImage(IMAGE.digest))]
            assert await sharing.is_elsewhere(image)
            there.leaving = IMAGE.digest
            assert not await sharing.is_elsewhere(image), "that node is full, too"
            there.leaving = None
            await there.remove("db:1")
            assert not await sharing.is_elsewhere(image), "the leader has not heard of it yet"
