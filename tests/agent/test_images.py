"""Where a node gets an image that it lacks."""

from __future__ import annotations

import math
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from swarmlet.agent.images import FETCH_ATTEMPTS, READER_TIMEOUT, Images, telling
from swarmlet.cluster.assignment import Assignment
from swarmlet.cluster.session import ImageView, ItemKey, Kind, NodeView
from swarmlet.images.errors import BlobComing, BlobNotFound, ImageNotFound, NoPlatform
from swarmlet.images.manifest import Descriptor
from swarmlet.images.reference import Digest
from swarmlet.images.store import ImageStore
from swarmlet.images.transfer import Arrivals
from swarmlet.model import NodeId
from swarmlet.transport import FrameStream

DIGEST = "sha256:" + "ab" * 32
OTHER = NodeView(id=NodeId("h1"), name="h1", address="10.0.0.1", port=7947)
HOLDER = ImageView(digest=DIGEST, nodes=(OTHER.id,))


def near(node: NodeId) -> float:
    return 0.001


async def test_a_silent_registry_is_left_when_a_node_turns_out_to_have_the_image(
    tmp_path: Path,
) -> None:
    asked, dialled = trio.Event(), trio.Event()

    async def dial(node: NodeView) -> FrameStream:
        assert node == OTHER
        dialled.set()
        await trio.sleep_forever()
        raise AssertionError

    async def say_nothing(stream: trio.SocketStream) -> None:
        asked.set()
        await trio.sleep_forever()

    images = Images(ImageStore(tmp_path), NodeId("h2"), dial, near)
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    port = listener.socket.getsockname()[1]
    async with trio.open_nursery() as nursery:
        nursery.start_soon(trio.serve_listeners, say_nothing, [listener])
        nursery.start_soon(images.ensure, f"127.0.0.1:{port}/web:1@{DIGEST}")
        with trio.fail_after(10):
            await asked.wait()
            records = {ItemKey(Kind.NODE, OTHER.id): OTHER, ItemKey(Kind.IMAGE, DIGEST): HOLDER}
            images.assign(Assignment(records=records))
            await dialled.wait()
        nursery.cancel_scope.cancel()


async def test_the_nearest_node_is_asked_first(tmp_path: Path, autojump_clock: object) -> None:
    distances = {NodeId("h1"): 0.2, NodeId("h3"): math.inf, NodeId("h4"): 0.01}
    dialled: list[str] = []

    async def dial(node: NodeView) -> FrameStream:
        dialled.append(node.name)
        raise OSError("gone")

    records: dict[ItemKey, object] = {
        ItemKey(Kind.IMAGE, DIGEST): ImageView(digest=DIGEST, nodes=tuple(distances))
    }
    for id_ in distances:
        view = NodeView(id=id_, name=str(id_), address="10.0.0.1", port=7947)
        records[ItemKey(Kind.NODE, id_)] = view
    images = Images(ImageStore(tmp_path), NodeId("h2"), dial, distances.__getitem__)
    images.assign(Assignment(records=records))
    with pytest.raises(ImageNotFound):
        await images.ensure(f"web:1@{DIGEST}", ask_registry=False)
    assert dialled[:3] == ["h4", "h1", "h3"]


async def test_a_registry_is_left_out_if_it_is_not_to_be_asked(
    tmp_path: Path, autojump_clock: object
) -> None:
    images = Images(ImageStore(tmp_path), NodeId("h2"), _nobody, lambda _: 0.0)
    with pytest.raises(ImageNotFound, match="`--pull never` leaves out its registry"):
        await images.ensure(f"web:1@{DIGEST}", ask_registry=False)


async def test_a_task_says_how_far_its_image_is(autojump_clock: object) -> None:
    layer = Descriptor(Digest(DIGEST), 200_000_000, "application/x-tar")
    arrivals, told = Arrivals(), list[str]()
    with telling(arrivals, "web:1", told.append):
        arrivals.expect("web:1", [layer])
        for percent in (10, 25, 45):
            await trio.sleep(1.5)
            arrivals.note(layer.digest, percent * 2_000_000)
    assert told == ["fetching the image: 25% of 200 MB"]


async def test_a_transfer_tells_only_those_that_wait_for_its_blob(autojump_clock: object) -> None:
    layer = Descriptor(Digest(DIGEST), 100, "application/x-tar")
    arrivals, told = Arrivals(), list[str]()
    with telling(arrivals, "web:1", told.append):
        arrivals.expect("web:1", [])  # all of it is here, and is being unpacked
        arrivals.expect("db:1", [layer])
        await trio.sleep(10)
        arrivals.note(layer.digest, 50)
    assert told == []


async def _nobody(_: NodeView) -> FrameStream:
    raise AssertionError("no node has it")


async def test_a_node_that_gave_an_image_away_does_not_send_all_others_to_the_registry(
    tmp_path: Path, autojump_clock: object
) -> None:
    """The leader names a node that has just removed it, and soon after that the one that reads."""
    reader = NodeView(id=NodeId("h3"), name="h3", address="10.0.0.3", port=7947)
    dialled: list[str] = []

    async def dial(node: NodeView) -> FrameStream:
        dialled.append(node.name)
        if node == reader:
            await trio.sleep_forever()
        raise OSError("it does not have it")

    def assignment(view: ImageView) -> Assignment:
        nodes = {ItemKey(Kind.NODE, node.id): node for node in (OTHER, reader)}
        return Assignment(records={**nodes, ItemKey(Kind.IMAGE, DIGEST): view})

    images = Images(ImageStore(tmp_path), NodeId("h2"), dial, near)
    images.assign(assignment(HOLDER))
    with trio.move_on_after(60):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(images.ensure, f"127.0.0.1:1/web:1@{DIGEST}")
            await trio.sleep(1)
            images.assign(assignment(ImageView(digest=DIGEST, reader=reader.id)))
    assert dialled == ["h1", "h3"]


class Site:
    """A node's images, with fetches that are pretended. Of the other nodes only h3 gives one."""

    def __init__(self, folder: Path, patch: pytest.MonkeyPatch) -> None:
        self.store = ImageStore(folder)
        self.images = Images(self.store, NodeId("h2"), _nobody, near)
        self.pulls: list[float] = []  # when the registry was asked
        self.pull_seconds = 100
        patch.setattr(self.store, "fetch", self._fetch)
        patch.setattr(self.store, "unpack", AsyncMock(return_value=()))
        patch.setattr(self.store, "find", Mock())
        patch.setattr(
            "swarmlet.agent.images.open_sources", lambda *_, **__: nullcontext(["registry"])
        )

    async def _fetch(self, digest: Digest, *sources: object, reference: str, **_: object) -> None:
        if sources == ("registry",):
            self.pulls.append(trio.current_time())
            self.store.arrivals.expect(reference, [Descriptor(digest, self.pull_seconds, "")])
            for seconds in range(0, self.pull_seconds, 20):
                await trio.sleep(20)
                self.store.arrivals.note(digest, seconds)
        elif "node h3" not in map(str, sources):
            raise BlobNotFound("not to be had") from BlobComing("not here", 0)

    async def ensure(self, *views: ImageView | None) -> None:
        """Meanwhile the leader tells one of the *views* every five seconds."""
        nodes = [replace(OTHER, id=NodeId(f"h{n}"), name=f"h{n}") for n in range(10)]
        known = {ItemKey(Kind.NODE, node.id): node for node in nodes}
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.images.ensure, f"localhost/web:1@{DIGEST}")
            for view in views:
                more = {ItemKey(Kind.IMAGE, DIGEST): view} if view else {}
                self.images.assign(Assignment(records={**known, **more}))
                await trio.sleep(5)


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Site:
    return Site(tmp_path, monkeypatch)


async def test_a_pull_is_not_left_for_a_node_that_has_failed_already(
    site: Site, autojump_clock: object
) -> None:
    await site.ensure(*[HOLDER] * 10)
    assert len(site.pulls) == 1


async def test_a_pull_goes_on_after_each_new_node_that_fails(
    site: Site, autojump_clock: object
) -> None:
    await site.ensure(*(replace(HOLDER, nodes=(NodeId(f"h{n}"),)) for n in range(4, 10)))
    assert len(site.pulls) == 6


async def test_a_pull_may_take_hours_while_it_gets_further(
    site: Site, autojump_clock: object
) -> None:
    site.pull_seconds = 7200
    await site.ensure()
    assert len(site.pulls) == 1


@pytest.mark.parametrize(
    "news",
    [
        pytest.param(ImageView(digest=DIGEST, reader=NodeId("h3")), id="another reads"),
        pytest.param(ImageView(digest=DIGEST, nodes=(NodeId("h3"),)), id="another has it"),
        pytest.param(None, id="this one reads"),
    ],
)
async def test_a_pull_through_a_reader_heeds_the_leader(
    site: Site, autojump_clock: object, news: ImageView | None
) -> None:
    await site.ensure(ImageView(digest=DIGEST, reader=OTHER.id), news)
    assert site.pulls == ([] if news else [pytest.approx(5, abs=1)])


async def test_a_pull_begins_when_the_reader_gets_no_further(
    site: Site, autojump_clock: object
) -> None:
    await site.ensure(*[ImageView(digest=DIGEST, reader=OTHER.id)] * 10)
    assert site.pulls == [READER_TIMEOUT]


@pytest.mark.parametrize("between", [None, ImageView(digest=DIGEST, reader=OTHER.id)])
async def test_a_node_that_has_failed_is_asked_when_it_has_the_image_again(
    site: Site, autojump_clock: object, monkeypatch: pytest.MonkeyPatch, between: ImageView | None
) -> None:
    given: list[object] = []

    async def fetch(digest: Digest, source: object, *, reference: str, **_: object) -> None:
        if source == "registry" or trio.current_time() < 10:
            await site._fetch(digest, source, reference=reference)
        given.append(str(source))

    monkeypatch.setattr(site.store, "fetch", fetch)
    await site.ensure(HOLDER, between, HOLDER)
    assert given == ["node h1"]


async def test_tasks_that_wait_for_one_image_share_its_failure(
    site: Site, autojump_clock: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    fetch = AsyncMock(side_effect=BlobNotFound("no such image"))
    monkeypatch.setattr(site.store, "fetch", fetch)

    async def fail(reason: str = "no such image", ask_registry: bool = True) -> None:
        with pytest.raises(ImageNotFound, match=reason):
            await site.images.ensure(f"localhost/web:1@{DIGEST}", ask_registry=ask_registry)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(fail)
        await trio.sleep(1)
        for _ in range(100):
            nursery.start_soon(fail)
        nursery.start_soon(fail, "--pull never", False)
    assert fetch.call_count == 2 * FETCH_ATTEMPTS
    await fail()
    assert fetch.call_count == 3 * FETCH_ATTEMPTS


async def test_an_image_for_other_processors_is_asked_for_once(
    site: Site, autojump_clock: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    fetch = AsyncMock(side_effect=NoPlatform("it is for linux/arm64"))
    monkeypatch.setattr(site.store, "fetch", fetch)
    with pytest.raises(ImageNotFound, match=r"linux/arm64\): a constraint on node.platform.arch"):
        await site.images.ensure(f"localhost/web:1@{DIGEST}")
    assert fetch.call_count == 1
