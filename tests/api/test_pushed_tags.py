"""What a node's registry keeps when tags move or go, and when the swarm does not agree."""

from __future__ import annotations

from collections.abc import Collection
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from swarmlet.api.distribution.repositories import Repository
from swarmlet.api.distribution.server import Registry
from swarmlet.http.exchange import ApiError, Response
from swarmlet.images.manifest import Descriptor
from swarmlet.images.reference import Digest
from swarmlet.images.store import ImageStore
from tests.images.making import MadeImage, make_image, stream, tar_of

OLD, NEW = (make_image(tar_of((name, b"1"))) for name in ("old", "new"))


class Site:
    """A registry with the repository `shop`, and the swarm that keeps its tags."""

    swarm = "one"

    def __init__(self, store: ImageStore) -> None:
        self.store = store
        self.tags: dict[str, Descriptor] = {}
        self.hears = self.answers = True

    async def names(self) -> list[str]:
        return ["shop"]

    async def find(self, name: str) -> Repository:
        return Repository(dict(self.tags))

    async def put(self, name: str, tag: str, target: Descriptor) -> None:
        if self.hears:
            self.tags[tag] = target
        if not self.answers:
            raise ApiError(503, "no leader")

    async def remove(self, name: str, tags: Collection[str]) -> None:
        for tag in tags:
            del self.tags[tag]

    async def ask(self, method: str, reference: str, data: bytes = b"") -> int:
        async def read(_: int) -> bytes:
            return data

        path, body = f"/v2/shop/manifests/{reference}", SimpleNamespace(read=read)
        request: Any = SimpleNamespace(method=method, path=path, headers={}, body=body)
        answer = await Registry(self.store, self).respond(request)
        assert isinstance(answer, Response)
        return answer.status

    async def push(self, image: MadeImage) -> int:
        for digest, data in image.blobs.items():
            await self.store.ingest(digest, len(data), stream(data))
        return await self.ask("PUT", "1", image.manifest)

    async def left(self, *pins: Digest) -> list[MadeImage]:
        """The images that are whole after a collection."""
        current = {f"shop:{tag}": target.digest for tag, target in self.tags.items()}
        await self.store.hosted.collect(pins, self.swarm, current)
        await self.store.collect(pins)
        return [image for image in (OLD, NEW) if all(map(self.store.has, image.blobs))]


@pytest.fixture
async def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Site:
    monkeypatch.setattr("swarmlet.images.hosted.UNTAGGED_AGE", -5.0)
    monkeypatch.setattr("swarmlet.images.store.ORPHAN_AGE", -5.0)
    site = Site(ImageStore(tmp_path))
    await site.store.open()
    assert await site.push(OLD) == 201
    return site


@pytest.mark.parametrize(("hears", "answers"), [(False, False), (True, False), (True, True)])
async def test_the_image_stays_that_the_swarm_means(site: Site, hears: bool, answers: bool) -> None:
    site.hears, site.answers = hears, answers
    assert await site.push(NEW) == (201 if answers else 503)
    assert site.store.hosted.tags("shop")["1"].digest == (NEW if answers else OLD).digest
    assert await site.left() == [NEW if hears else OLD]
    assert len(site.store.hosted.entries()) == 1


@pytest.mark.parametrize("reference", ["1", OLD.digest])
async def test_a_deleted_image_stays_while_a_service_needs_it(site: Site, reference: str) -> None:
    site.store.in_use = lambda: [OLD.digest]
    assert await site.ask("DELETE", reference) == 202
    assert await site.ask("GET", "1") == 404
    assert await site.left(OLD.digest) == [OLD]
    assert await site.left() == []
