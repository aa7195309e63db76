"""Images on their way from the hub to a site.

POST /swarmlet/fleet/fetch?image=NAME@DIGEST      on a site: fetch what is missing of it
GET /swarmlet/fleet/sites/{name}/blobs/{digest}   on the hub: from ?offset=, if it is in an image
                                                  of a revision that this site is to run, or ran
"""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace

import trio

from swarmlet.api.fleet import processclient
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.rights import Right
from swarmlet.http.exchange import Answer, ApiError, Response, Send, Streamed
from swarmlet.http.upstream import Broken, Upstream
from swarmlet.images.errors import BlobNotFound, ImageNotFound
from swarmlet.images.peers import complete_image, find_image
from swarmlet.images.reference import Digest, parse_reference
from swarmlet.images.transfer import BlobStream
from swarmlet.manager.rollouts import by_stack, order_for, selects
from swarmlet.model import FleetRevision, Table

#: With a limit on the bandwidth, a piece is sent about so often a second.
PIECES_A_SECOND = 4


async def pinned(call: Call, name: str) -> str:
    """Return *name* with the digest of the hub's image. Raises ImageError."""
    image = await find_image(call.node.images, name)
    await complete_image(call.node.images, image.digest)
    reference = parse_reference(name)
    return (
        name if reference.digest else f"{name}{'' if reference.tag else ':latest'}@{image.digest}"
    )


async def _revision_with(call: Call, name: str, blob: Digest) -> FleetRevision:
    state, store = call.view.state, call.node.images
    site = state.find(Table.FLEET_SITE, name)
    for stack, revisions in by_stack(state).items():
        if not site or not (order := order_for(revisions, state.rows(Table.ROLLOUT)[stack], site)):
            continue
        # A site that is restored from a backup needs the revision that it ran then.
        earlier = [
            one
            for one in reversed(revisions)
            if one.number < order[0].number and one.is_complete and selects(one.selector, site)
        ]
        for image in dict.fromkeys(
            it for one in (order[0], *earlier) for it in one.images.values()
        ):
            digest = Digest(image.partition("@")[2])
            if not store.is_complete(digest):  # another manager led when it was deployed
                await store.ask_others(str(replace(parse_reference(image), tag=None)))
            try:
                content = store.find(digest).content
            except ImageNotFound:
                continue
            if store.has(blob) and any(one.digest == blob for one in content):
                return order[0]
    raise ApiError(404, "the hub has no such blob in an image of this site")


async def serve_blob(call: Call) -> Answer:
    digest = Digest(call.params["digest"])
    revision = await _revision_with(call, call.params["name"], digest)
    return send_blob(call, digest, revision.bandwidth)


def send_blob(call: Call, digest: Digest, bandwidth: int = 0) -> Answer:
    offset = call.request.query.number("offset", 0)

    async def produce(send: Send) -> None:
        """The first line has the blob's size, and the offset from which it follows."""
        async with call.node.images.open_blob(digest, offset=max(0, offset)) as blob:
            await send(json.dumps([blob.size, blob.offset]).encode() + b"\n")
            async for chunk in blob.chunks:
                size = bandwidth // PIECES_A_SECOND or len(chunk) or 1
                for start in range(0, len(chunk), size):
                    await send(piece := chunk[start : start + size])
                    await trio.sleep(len(piece) / bandwidth if bandwidth else 0)

    return Streamed(200, produce, may_refuse=True)


class HubSource:
    """The hub as a BlobSource, through this site's process."""

    def __init__(self, call: Call) -> None:
        self._node = call.node

    @asynccontextmanager
    async def open_blob(
        self,
        digest: Digest,
        *,
        offset: int = 0,
        media_type: str | None = None,
        urls: Sequence[str] = (),
    ) -> AsyncIterator[BlobStream]:
        upstream = Upstream(await processclient.connect(self._node))

        async def chunks(first: bytes) -> AsyncIterator[bytes]:
            if first:
                yield first
            while piece := await upstream.receive():
                yield piece

        try:
            head = await upstream.request("GET", f"/blobs/{digest}?offset={offset}")
            first = await upstream.receive()
            if head.status != 200:
                raise BlobNotFound(json.loads(first)["message"])
            while b"\n" not in first:
                if not (more := await upstream.receive()):
                    raise Broken("it has no size")
                first += more
            line, _, first = first.partition(b"\n")
            size, start = json.loads(line)
            yield BlobStream(size, start, chunks(first))
        except Broken:
            raise trio.BrokenResourceError("the link to the hub broke") from None
        finally:
            await upstream.aclose()

    def __str__(self) -> str:
        return "the hub"


async def fetch(call: Call) -> Answer:
    name, store = call.request.query.text("image"), call.node.images
    if (digest := parse_reference(name).digest) is None:
        raise ApiError(400, "image: give a name with its digest")
    if not (store.is_complete(digest) or await store.ask_others(name)):
        await store.fetch(digest, HubSource(call), reference=name)
    return Response(204)


ROUTES = (
    Route("POST", "/swarmlet/fleet/fetch", fetch, Right.RELAY),
    Route("GET", "/swarmlet/fleet/sites/{name}/blobs/{digest}", serve_blob, Right.MANAGE),
)
