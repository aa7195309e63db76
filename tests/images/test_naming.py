"""Which names an image gets as it comes, and what keeps one that has none."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from swarmlet.agent.images import Images
from swarmlet.api.distribution.mirror import Mirror
from swarmlet.http.exchange import Response
from swarmlet.images import eviction, registry
from swarmlet.images.errors import BadReference, ImageNotFound, RegistryDenied, RegistryUnavailable
from swarmlet.images.manifest import Descriptor
from swarmlet.images.pull import pull
from swarmlet.images.reference import parse_reference
from swarmlet.images.store import ImageStore
from swarmlet.model import NodeId
from tests.images.fakesource import FakeSource
from tests.images.making import MadeImage, make_image, oci_archive, stream, tar_of
from tests.images.test_store import open_store

OLD, NEW = (make_image(tar_of((name, b"1"))) for name in ("old", "new"))


class Outside(FakeSource):
    """A registry at which every name means one image, unless it fails."""

    means: MadeImage | Exception = OLD

    async def resolve(self) -> Descriptor:
        if isinstance(self.means, Exception):
            raise self.means
        return Descriptor(self.means.digest, 0, "")


@pytest.fixture
async def store(tmp_path: Path) -> ImageStore:
    return await open_store(tmp_path)


@pytest.fixture
def outside(monkeypatch: pytest.MonkeyPatch) -> Outside:
    source = Outside(OLD.blobs | NEW.blobs)

    @asynccontextmanager
    async def open_sources(*_: object, **__: object) -> AsyncIterator[list[Outside]]:
        yield [source]

    # These import it lazily, and would keep this test's function for all later tests.
    for module in ("agent.images", "api.distribution.mirror", "build.bases"):
        monkeypatch.setattr(f"swarmlet.{module}.open_sources", open_sources)
    monkeypatch.setattr(registry, "open_sources", open_sources)
    return source


@pytest.mark.parametrize("source", ["a registry", "a node"])
async def test_an_image_is_never_without_its_tag_for_a_prune_to_take(
    store: ImageStore, outside: Outside, monkeypatch: pytest.MonkeyPatch, source: str
) -> None:
    seen: list[tuple[str, ...]] = []
    monkeypatch.setattr(
        type(store.changed), "ring", lambda _: seen.extend(one.references for one in store.images())
    )
    if source == "a registry":
        await pull(store, parse_reference("app:1"))
    else:
        unused: Callable[..., Any] = print
        images = Images(store, NodeId("h1"), unused, unused)
        monkeypatch.setattr(images, "sources_of", lambda _: [outside])
        assert await images.bring("app:1", OLD.digest, [])
    assert set(seen) == {("app:1",)}


async def test_a_pull_by_digest_moves_no_tag(store: ImageStore, outside: Outside) -> None:
    await store.load(stream(oci_archive(NEW, "app:1")))
    assert (await pull(store, parse_reference(f"app:1@{OLD.digest}"))).digest == OLD.digest
    assert store.resolve("app:1").digest == NEW.digest


@pytest.mark.parametrize("how", ["load", "pull"])
async def test_what_a_user_brought_without_a_tag_waits_for_a_prune(
    store: ImageStore, outside: Outside, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, how: str
) -> None:
    if how == "load":
        await store.load(stream(oci_archive(OLD)))
    else:
        await pull(store, parse_reference(f"app@{OLD.digest}"))
    await store.fetch(NEW.digest, outside, reference="app:2")  # as for a task
    again = await open_store(tmp_path)
    assert (await again.collect((), by_hand=False)).deleted == (NEW.id,)
    monkeypatch.setattr(eviction, "FREE_ENOUGH", 2.0)
    assert await eviction.relieve(again, tmp_path, (), AsyncMock()) == 0  # it has just come
    assert (await again.collect(())).deleted == (OLD.id,)


async def test_an_image_goes_that_got_a_tag_and_lost_it_to_the_next(store: ImageStore) -> None:
    for image in (OLD, NEW):  # as builds do it: the name comes last
        await store.load(stream(oci_archive(image)))
        await store.tag(image.digest, "app:1")
    assert (await store.collect((), by_hand=False)).deleted == (OLD.id,)


async def mirrored(store: ImageStore) -> bytes | None:
    """The manifest that the mirror gives for app:1."""
    path, query = "/v2/library/app/manifests/1", SimpleNamespace(text=lambda _: "")
    request: Any = SimpleNamespace(method="GET", path=path, query=query)
    answer = await Mirror(store).respond(request)
    assert isinstance(answer, Response)
    return answer.body if answer.status == 200 else None


async def test_the_mirror_stands_in_for_a_registry_that_is_away_but_not_for_a_login(
    store: ImageStore, outside: Outside
) -> None:
    await pull(store, parse_reference("app:1"))
    outside.means = RegistryUnavailable("no route")
    assert await mirrored(store) == OLD.manifest
    outside.means = RegistryDenied("401")
    assert await mirrored(store) is None
    await store.load(stream(oci_archive(NEW, "app:1")))
    assert await mirrored(store) == NEW.manifest, "Docker Hub refuses what it does not know, too"


@pytest.mark.parametrize("how", ["load", "pull"])
async def test_the_mirror_moves_only_tags_that_came_from_the_registry(
    store: ImageStore, outside: Outside, how: str
) -> None:
    if how == "load":
        await store.load(stream(oci_archive(OLD, "app:1")))
    else:
        await pull(store, parse_reference("app:1"))
    outside.means = NEW
    for _ in ("it is fetched", "it is here"):
        assert await mirrored(store) == NEW.manifest
        assert store.resolve("app:1").digest == (OLD if how == "load" else NEW).digest


@pytest.mark.parametrize(
    ("texts", "names"),
    [
        ([f"app@{OLD.digest}"], [("app:latest",)]),
        ([f"{OLD.id[7:19]}@{OLD.digest}"], [()]),
        ([OLD.id[7:19]], [()]),
        ([f"app:2@{OLD.digest}"], [("app:2",)]),
        ([f"app:1@{NEW.digest}", f"app:1@{OLD.digest}"], [("app:1",), ()]),
        ([f"app:1@{OLD.digest}", f"app:1@{NEW.digest}"], [(), ("app:1",)]),
    ],
)
async def test_a_bundle_invents_no_tag_and_gives_none_twice(
    store: ImageStore, tmp_path: Path, texts: list[str], names: list[tuple[str, ...]]
) -> None:
    for image in (OLD, NEW):
        await store.load(stream(oci_archive(image, "app:1")))
    other = await open_store(tmp_path / "other")
    await other.load(store.save(texts, whole=True))
    await other.collect((), by_hand=False)
    assert [image.references for image in other.images()] == names


@pytest.mark.parametrize("force", [False, True])
@pytest.mark.parametrize(
    ("name", "gone"), [("copy", ("copy:1", "copy:2")), ("copy:1", ("copy:1",))]
)
async def test_a_name_with_a_digest_is_removed_without_those_of_other_repositories(
    store: ImageStore, name: str, gone: tuple[str, ...], force: bool
) -> None:
    await store.load(stream(oci_archive(OLD, "app:1", "copy:1", "copy:2")))
    removal = await store.remove(f"{name}@{OLD.digest}", force=force)
    assert (removal.untagged, removal.deleted) == (gone, ())
    with pytest.raises(ImageNotFound):
        await store.remove(f"{name}@{OLD.digest}", force=force)
    assert (await store.remove(f"app@{OLD.digest}")).untagged == ("app:1",)


@pytest.mark.parametrize("by_hand", [False, True])
async def test_an_image_goes_with_the_name_that_a_service_has_for_it(
    store: ImageStore, outside: Outside, by_hand: bool
) -> None:
    await store.fetch(OLD.digest, outside, reference="app:1", by_hand=by_hand)
    assert (await store.remove(f"app:1@{OLD.digest}")).deleted == (OLD.id,)


@pytest.mark.parametrize("by_hand", [False, True])
async def test_an_image_stays_as_it_was_for_its_digest_in_another_repository(
    store: ImageStore, outside: Outside, by_hand: bool
) -> None:
    await store.fetch(OLD.digest, outside, reference=f"other@{OLD.digest}", by_hand=by_hand)
    await store.fetch(OLD.digest, outside, reference="app:1")
    assert (await store.remove(f"app@{OLD.digest}")).deleted == ()
    assert (await store.collect((), by_hand=False)).deleted == (() if by_hand else (OLD.id,))


async def test_a_repository_goes_with_its_last_tag(store: ImageStore, outside: Outside) -> None:
    await pull(store, parse_reference("app:1"))
    for name in ("app:2", "copy:1"):
        await store.tag("app:1", name)
    assert (await store.remove("app:1")).untagged == ("app:1",)
    assert (await store.remove("app:2")).untagged == ("app:2", f"app@{OLD.digest}")
    assert [image.repositories for image in store.images()] == [("copy",)]


async def test_an_image_that_was_pulled_by_its_digest_outlives_a_tag_of_another_repository(
    store: ImageStore, outside: Outside
) -> None:
    await pull(store, parse_reference(f"app@{OLD.digest}"))
    await store.tag(OLD.digest, "copy:1")
    assert (await store.remove("copy:1")).deleted == ()
    assert (await store.remove(f"app@{OLD.digest}")).deleted == (OLD.id,)


async def test_no_name_is_given_that_reads_as_an_id(store: ImageStore) -> None:
    await store.load(stream(oci_archive(OLD, "app:1")))
    with pytest.raises(BadReference, match="reads as the id"):
        await store.tag("app:1", NEW.id[:19])
