"""Where a node gets an image that it lacks."""

from __future__ import annotations

import math
from pathlib import Path

import pytest
import trio

from swarmlet.agent.assignment import Assignment
from swarmlet.agent.imaging import Images, telling
from swarmlet.images.errors import ImageNotFound
from swarmlet.images.manifest import Descriptor
from swarmlet.images.reference import Digest
from swarmlet.images.store import ImageStore
from swarmlet.images.transfer import Arrivals
from swarmlet.model import NodeId
from swarmlet.session import ImageView, ItemKey, Kind, NodeView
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
