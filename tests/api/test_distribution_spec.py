"""The node's registry against the rules of the OCI distribution spec, asked over plain HTTP."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from dataclasses import dataclass
from email.message import Message
from http.client import HTTPConnection
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest
import trio

from swarmlet.api.distribution.repositories import Repository
from swarmlet.images import hosted
from swarmlet.images.blobs import Blobs
from swarmlet.images.errors import NoSpace
from swarmlet.images.manifest import OCI_INDEX, OCI_MANIFEST, Descriptor
from swarmlet.images.reference import digest_of
from swarmlet.images.store import ImageStore
from tests.api.test_distribution import Alone, index_of, new_store, served

pytestmark = pytest.mark.level5

DIGITS = b"0123456789"


@dataclass
class Reply:
    status: int
    headers: Message
    body: bytes


@dataclass
class Shop:
    """A client of the repository `shop`."""

    store: ImageStore
    port: int

    async def ask(self, method: str, path: str, body: bytes = b"", **headers: str) -> Reply:
        def ask() -> Reply:
            connection = HTTPConnection("127.0.0.1", self.port, timeout=60)
            named = {name.replace("_", "-"): value for name, value in headers.items()}
            connection.request(method, path if path[0] == "/" else f"/v2/shop/{path}", body, named)
            answer = connection.getresponse()
            reply = Reply(answer.status, answer.headers, answer.read())
            connection.close()
            return reply

        return await trio.to_thread.run_sync(ask)

    async def status(self, method: str, path: str, body: bytes = b"", **headers: str) -> int:
        return (await self.ask(method, path, body, **headers)).status

    async def begin(self) -> str:
        reply = await self.ask("POST", "blobs/uploads/")
        assert reply.status == 202
        return reply.headers["Location"]

    async def push(self, tag: str = "", algorithm: str = "sha256", **more: Any) -> bytes:
        """Push an artifact, by its digest if it has no *tag*, and return its manifest."""
        digest = digest_of(b"{}", algorithm)
        assert await self.status("POST", f"blobs/uploads/?digest={digest}", b"{}") == 201
        config = {"mediaType": "a/config", "digest": digest, "size": 2}
        data = json.dumps({"schemaVersion": 2, "config": config, "layers": [], **more}).encode()
        reply = await self.ask("PUT", f"manifests/{tag or digest_of(data, algorithm)}", data)
        assert reply.status == 201, reply.body
        assert reply.headers["OCI-Subject"] == more.get("subject", {}).get("digest")
        return data

    async def referrers(self, subject: str) -> list[dict[str, Any]]:
        reply = await self.ask("GET", f"referrers/{subject}")
        assert (reply.status, reply.headers["Content-Type"]) == (200, OCI_INDEX)
        assert ("OCI-Filters-Applied" in reply.headers) is ("?" in subject)
        return list(json.loads(reply.body)["manifests"])


@pytest.fixture
async def shop(tmp_path: Path) -> AsyncIterator[Shop]:
    store = await new_store(tmp_path / "images")
    async with served(store) as port:
        yield Shop(store, port)
    for upload in store.uploads.all():
        store.uploads.cancel(upload.id)


async def test_a_range_gets_its_bytes_or_the_whole_blob_or_416(shop: Shop) -> None:
    await shop.ask("POST", f"blobs/uploads/?digest={digest_of(DIGITS)}", DIGITS)
    path = f"blobs/{digest_of(DIGITS)}"
    for header, where, body in (
        ("bytes=2-4", "2-4", b"234"),
        ("bytes=0-0", "0-0", b"0"),
        ("bytes=7-", "7-9", b"789"),
        ("bytes=7-99999999999999999999", "7-9", b"789"),
        ("bytes=-3", "7-9", b"789"),
        ("bytes=-30", "0-9", DIGITS),
    ):
        reply = await shop.ask("GET", path, Range=header)
        assert (reply.status, reply.body) == (206, body)
        assert reply.headers["Content-Range"] == f"bytes {where}/10"
    for header in ("bytes=5-2", "bytes=10-", "bytes=-0"):
        reply = await shop.ask("GET", path, Range=header)
        assert (reply.status, reply.headers["Content-Range"]) == (416, "bytes */10")
    for header in ("bytes=0-1,4-5", "lines=1-2", "bytes=-"):
        reply = await shop.ask("GET", path, Range=header)
        assert (reply.status, reply.body) == (200, DIGITS)
    assert await shop.status("GET", path, Range="bytes=2-", If_Range='"other"') == 200
    assert (await shop.ask("HEAD", path, Range="bytes=2-")).headers["Content-Length"] == "10"


@pytest.mark.parametrize("method", ["PATCH", "PUT"])
async def test_a_chunk_out_of_order_leaves_the_upload_as_it_was(shop: Shop, method: str) -> None:
    upload = f"{await shop.begin()}?digest={digest_of(DIGITS)}"
    assert await shop.status("PATCH", upload, b"01234", Content_Range="0-4") == 202
    for wrong in ("7-9", "0-2", "5-9", "next"):
        reply = await shop.ask(method, upload, b"789", Content_Range=wrong)
        assert (reply.status, reply.headers["Range"]) == (416, "0-4")
    assert await shop.status("PUT", upload, b"56789", Content_Range="5-9") == 201


async def test_abandoned_uploads_give_way_to_new_ones(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(hosted, "UPLOADS_MAX", 3)
    first, second, _ = [await shop.begin() for _ in range(3)]
    await shop.ask("PATCH", first, b"still here")
    await shop.begin()
    assert [await shop.status("GET", one) for one in (first, second)] == [204, 404]
    for upload in shop.store.uploads.all():
        upload.turn.acquire_nowait()  # as while data comes
    reply = await shop.ask("POST", "blobs/uploads/")
    assert (reply.status, reply.headers["Retry-After"]) == (429, "5")


async def test_abandoned_uploads_give_up_their_disk_space(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    def check_space(_: Blobs, wanted: int) -> None:
        if wanted + sum(one.offset for one in shop.store.uploads.all()) > 15:
            raise NoSpace("the disk is full")

    monkeypatch.setattr(Blobs, "check_space", check_space)
    await shop.ask("PATCH", await shop.begin(), DIGITS)
    whole = ("POST", f"blobs/uploads/?digest={digest_of(DIGITS)}", DIGITS)
    assert await shop.status(*whole) >= 500  # its client may only be slow
    monkeypatch.setattr(hosted, "PAUSE_MAX", 0.0)
    assert await shop.status(*whole) == 201
    assert not shop.store.uploads.all()


async def test_a_manifest_deleted_by_digest_is_gone_until_it_is_pushed_again(
    shop: Shop, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    data = await shop.push("1")
    path = f"manifests/{digest_of(data)}"
    assert await shop.status("PUT", "/v2/other/manifests/1", data) == 201
    assert await shop.status("DELETE", path) == 202
    for method, where in (("GET", path), ("HEAD", path), ("DELETE", path), ("GET", "manifests/1")):
        assert await shop.status(method, where) == 404
    assert await shop.status("GET", f"/v2/other/{path}") == 200
    assert (await new_store(tmp_path / "images")).hosted.was_deleted("shop", digest_of(data))
    with monkeypatch.context() as elsewhere:  # pushed again to another node
        tags = {"2": Descriptor(digest_of(data), len(data), OCI_MANIFEST)}
        elsewhere.setattr(Alone, "find", AsyncMock(return_value=Repository(tags)))
        assert await shop.status("GET", path) == 200
    await shop.push("1")
    assert await shop.status("DELETE", "manifests/1") == 202
    assert await shop.status("GET", path) == 200  # only the tag was deleted
    assert await shop.status("DELETE", path) == 202


async def test_a_part_of_a_tagged_index_cannot_be_deleted(shop: Shop) -> None:
    part = await shop.push()
    assert await shop.status("PUT", "manifests/1", index_of(part)) == 201
    paths = [f"manifests/{digest_of(one)}" for one in (part, index_of(part), part)]
    assert [await shop.status("DELETE", path) for path in paths] == [405, 202, 202]


async def test_referrers_are_listed_filtered_kept_and_deleted(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    image = digest_of(b"an image that is pushed later")
    subject = {"mediaType": OCI_MANIFEST, "digest": image, "size": 1}
    assert await shop.referrers(image) == []
    assert await shop.status("GET", "referrers/sha256:short") == 400
    signature = await shop.push(subject=subject, artifactType="a/s+json", annotations={"by": "me"})
    assert await shop.referrers(f"{image}?artifactType=a/s%2Bjson") == [
        {
            "mediaType": OCI_MANIFEST,
            "digest": digest_of(signature),
            "size": len(signature),
            "artifactType": "a/s+json",
            "annotations": {"by": "me"},
        }
    ]

    async def attach(number: int) -> None:
        await shop.push(subject=subject, annotations={"number": str(number % 4)})

    async with trio.open_nursery() as nursery:
        for number in range(8):
            nursery.start_soon(attach, number)
    assert len(await shop.referrers(f"{image}?artifactType=a/config")) == 4
    monkeypatch.setattr(hosted, "UNTAGGED_AGE", -5.0)
    await shop.store.hosted.collect(())
    assert digest_of(signature) in shop.store.hosted.blobs()
    for left in reversed(range(5)):
        first, *_ = await shop.referrers(image)
        assert await shop.status("DELETE", f"manifests/{first['digest']}") == 202
        assert len(await shop.referrers(image)) == left
    assert shop.store.hosted.tags("shop") == {}


async def test_referrers_that_a_client_has_listed_under_a_tag_are_found(shop: Shop) -> None:
    image, older = digest_of(b"image"), await shop.push()
    await shop.ask("PUT", f"manifests/{image.replace(':', '-')}", index_of(older))
    newer = await shop.push(subject={"mediaType": OCI_MANIFEST, "digest": image, "size": 5})
    listed = [one["digest"] for one in await shop.referrers(image)]
    assert listed == [digest_of(older), digest_of(newer)]


async def test_content_may_be_named_by_sha512(
    shop: Shop, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    digest = digest_of(DIGITS, "sha512")
    for query in ("", "?digest-algorithm=sha512"):
        upload = (await shop.ask("POST", f"blobs/uploads/{query}")).headers["Location"]
        await shop.ask("PATCH", upload, DIGITS[:5])
        assert await shop.status("PUT", f"{upload}?digest={digest}", DIGITS[5:]) == 201
    assert (await shop.ask("GET", f"blobs/{digest}")).body == DIGITS
    for query in (f"digest={digest}", "digest=md5:00", "digest-algorithm=md5"):
        assert await shop.status("POST", f"blobs/uploads/?{query}", b"other") == 400
    data = await shop.push(algorithm="sha512")
    name = digest_of(data, "sha512")
    reply = await shop.ask("GET", f"manifests/{name}")
    assert (reply.body, reply.headers["Docker-Content-Digest"]) == (data, name)
    assert await shop.status("GET", "tags/list") == 404
    assert (await new_store(tmp_path / "images")).hosted.entries() == shop.store.hosted.entries()
    # Another node fetches it with its blobs, and finds them again after a restart.
    monkeypatch.setattr(Alone, "find", AsyncMock(return_value=Repository({}, [shop.store])))
    other = await new_store(tmp_path / "other")
    async with served(other) as port:
        assert (await Shop(other, port).ask("GET", f"manifests/{name}")).body == data
        assert await Shop(other, port).status("PUT", "manifests/1", data) == 201
    assert (await new_store(tmp_path / "other")).has(digest_of(b"{}", "sha512"))
