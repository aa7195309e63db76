"""Which image a name means when a service is created or updated."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from unittest.mock import Mock

import pytest
import trio
from trio.testing import MockClock

from swarmlet.cluster.session import HeldImage
from swarmlet.daemon import imagepinning
from swarmlet.daemon.imagepinning import ImagePinner
from swarmlet.daemon.imagesharing import NodeSharing
from swarmlet.images.errors import ImageNotFound, RegistryDenied, RegistryError, RegistryUnavailable
from swarmlet.images.manifest import Descriptor
from swarmlet.images.reference import Digest, Reference, parse_reference
from swarmlet.images.store import ImageStore
from swarmlet.manager.errors import ControlError, NoSuchImage
from swarmlet.manager.leadership import REPORTS_TIMEOUT, Leadership
from swarmlet.model import (
    Connection,
    ContainerTemplate,
    ImageTag,
    NodeId,
    NodeState,
    Role,
    Sidecar,
)
from tests.images.fakesource import FakeSource
from tests.images.making import make_image, oci_archive, stream, tar_of
from tests.manager.leading import lead
from tests.manager.world import World, service_spec, with_task

#: At a registry that refuses every connection.
NAME = "127.0.0.1:1/web:1"
OLD, NEW, PUSHED = (Digest(f"sha256:{digit * 64}") for digit in "abc")


class FakeTags:
    """A registry that says what it is told to, or why it does not."""

    def __init__(self, said: Digest | Exception) -> None:
        self.said = said
        self.asked = 0

    async def resolve(
        self, reference: Reference, registry_auth: str = "", *, insists: bool = True
    ) -> Descriptor:
        self.asked += 1
        if isinstance(self.said, Exception):
            raise self.said
        return Descriptor(self.said, 0, "")


def pinner_of(
    folder: Path, said: Digest | Exception, roles: Iterable[Role] = (Role.MANAGER, Role.MANAGER)
) -> tuple[ImagePinner, Leadership]:
    """A leader over nodes n1, n2… of these roles, whose registry answers with *said*."""
    roles = list(roles)
    world = World(len(roles))
    for number, role in enumerate(roles, 1):
        world.edit_node(f"n{number}", role=role)
    leadership = lead(world)
    store = ImageStore(folder)
    store.tags = FakeTags(said)
    return ImagePinner(store, lambda: leadership), leadership


def hold(leadership: Leadership, node: str, digest: Digest, at: float) -> None:
    leadership.observations.hold_images(NodeId(node), [HeldImage(digest, (NAME,), at)])


async def test_the_registry_says_what_a_tag_means_whatever_the_nodes_have(tmp_path: Path) -> None:
    pinner, leadership = pinner_of(tmp_path, PUSHED)
    hold(leadership, "n1", OLD, 5.0)
    hold(leadership, "n2", NEW, 5.0)
    pinned = await pinner.choose(NAME, "")
    assert (pinned.image, pinned.warning) == (f"{NAME}@{PUSHED}", "")


@pytest.mark.parametrize(("auth", "is_told"), [("", True), ("e30", False)])
async def test_a_denied_image_names_the_flag_for_logins(
    tmp_path: Path, auth: str, is_told: bool
) -> None:
    pinner, _ = pinner_of(tmp_path, RegistryDenied("no"))
    with pytest.raises(NoSuchImage) as refused:
        await pinner.choose(NAME, auth)
    assert ("--with-registry-auth" in str(refused.value)) is is_told


async def test_an_id_of_this_node_is_not_asked_of_a_registry(tmp_path: Path) -> None:
    pinner, _ = pinner_of(tmp_path, PUSHED)
    image = make_image(tar_of(("a", b"1")))
    await pinner._store.open()
    await pinner._store.load(stream(oci_archive(image)))
    short = image.id.removeprefix("sha256:")[:12]
    pinned = await pinner.choose(short, "")
    assert (pinned.image, pinned.warning) == (f"{short}@{image.digest}", "")


@pytest.mark.parametrize(
    "fault",
    [
        RegistryUnavailable("it cannot be reached; load it"),
        RegistryError("it answered 500"),
        ImageNotFound("it has no web:1"),
    ],
)
async def test_without_its_registry_a_tag_means_what_was_called_so_last(
    fault: Exception, tmp_path: Path
) -> None:
    pinner, leadership = pinner_of(tmp_path, fault)
    with pytest.raises(NoSuchImage):
        await pinner.choose(NAME, "")
    hold(leadership, "n1", OLD, 5.0)
    hold(leadership, "n2", NEW, 6.0)
    pinned = await pinner.choose(NAME, "")
    assert pinned.image == f"{NAME}@{NEW}"
    assert str(fault).partition(";")[0] in pinned.warning
    assert NEW[:19] in pinned.warning
    hold(leadership, "n1", OLD, 6.0)
    with pytest.raises(ControlError, match="means different images"):
        await pinner.choose(NAME, "")


async def test_what_a_service_runs_is_not_replaced_by_what_a_manager_got_before(
    tmp_path: Path,
) -> None:
    """A manager has pulled a version once; the registry, away now, gave the service a newer one."""
    world = World(2)
    world.edit_node("n1", role=Role.MANAGER)
    web = world.add_service(service_spec(image=f"{NAME}@{OLD}"))
    world.tick(10)
    spec = service_spec(image=f"{NAME}@{NEW}")
    world.update(web, spec)
    world.tick(10)
    world.update(web, with_task(spec, force_update=1))  # which says nothing of the image
    leadership = lead(world)
    store = ImageStore(tmp_path)
    store.tags = FakeTags(RegistryUnavailable("away"))
    pinner = ImagePinner(store, lambda: leadership)
    leadership.observations.hold_images(NodeId("n2"), [HeldImage(NEW)])
    chosen = world.state.services[web].image_at
    hold(leadership, "n1", OLD, chosen - 1)
    assert (await pinner.choose(NAME, "")).image == f"{NAME}@{NEW}"
    hold(leadership, "n1", PUSHED, chosen + 1)
    assert (await pinner.choose(NAME, "")).image == f"{NAME}@{PUSHED}", (
        "somebody has loaded it since"
    )


async def test_the_image_of_a_side_car_is_known_without_its_registry(tmp_path: Path) -> None:
    world = World(1)
    side = Sidecar(name="side", container=ContainerTemplate(image=f"{NAME}@{NEW}"))
    world.add_service(with_task(service_spec(), sidecars=(side,)))
    leadership = lead(world)
    leadership.observations.hold_images(NodeId("n1"), [HeldImage(NEW)])
    assert ImagePinner(ImageStore(tmp_path), lambda: leadership).known(NAME) == {NEW}


async def test_a_registry_is_not_asked_where_nobody_wants_to_know(tmp_path: Path) -> None:
    pinner, leadership = pinner_of(tmp_path, PUSHED)
    assert await pinner.pin(f"{NAME}@{OLD}", "") == f"{NAME}@{OLD}"
    hold(leadership, "n1", NEW, 5.0)
    pinned = await pinner.choose(NAME, "", ask_registry=False)
    assert (pinned.image, pinned.warning) == (f"{NAME}@{NEW}", "")
    assert pinner._store.tags.asked == 0
    other = NAME.replace("web", "shop")
    assert (await pinner.choose(other, "", ask_registry=False)).image == f"{other}@{PUSHED}"


async def test_a_worker_does_not_say_what_a_name_means_if_a_manager_does(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    world = World(2)
    world.edit_node("n1", role=Role.MANAGER)
    leadership = lead(world)
    pinner = ImagePinner(ImageStore(tmp_path), lambda: leadership)
    with pytest.raises(NoSuchImage):
        await pinner.choose(NAME, "")
    hold(leadership, "n2", NEW, 6.0)
    assert (await pinner.choose(NAME, "")).image == f"{NAME}@{NEW}"  # nobody else knows it
    hold(leadership, "n1", OLD, 5.0)
    assert (await pinner.choose(NAME, "")).image == f"{NAME}@{OLD}"


async def report_late(leadership: Leadership) -> None:
    await trio.sleep(2)
    hold(leadership, "n1", NEW, 6.0)
    leadership.observations.set_connections({NodeId("n1"): Connection.READY})


@pytest.mark.parametrize("ask_registry", [True, False])
@pytest.mark.parametrize("has_older", [True, False])
async def test_a_new_leader_hears_the_nodes_before_it_says_what_a_name_means(
    has_older: bool, ask_registry: bool, tmp_path: Path, autojump_clock: MockClock
) -> None:
    pinner, leadership = pinner_of(tmp_path, RegistryUnavailable("offline"))
    leadership.observations.set_connections({NodeId("n1"): Connection.UNKNOWN})
    if has_older:
        hold(leadership, "n2", OLD, 5.0)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(report_late, leadership)
        assert (await pinner.choose(NAME, "", ask_registry=ask_registry)).image == f"{NAME}@{NEW}"
    assert trio.current_time() == 2


async def test_a_new_leader_hears_the_nodes_before_it_tells_run_that_none_has_the_image(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    pinner, leadership = pinner_of(tmp_path, RegistryUnavailable("offline"))
    leadership.observations.set_connections({NodeId("n1"): Connection.UNKNOWN})
    async with trio.open_nursery() as nursery:
        nursery.start_soon(report_late, leadership)
        found = await NodeSharing(None, pinner, leadership).find(NAME)
    assert found is not None
    assert [node.id for node in found.nodes] == ["n1"]


async def test_the_only_node_with_an_image_is_waited_for_between_two_sessions(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    pinner, leadership = pinner_of(tmp_path, RegistryUnavailable("offline"))
    hold(leadership, "n1", NEW, 6.0)
    leadership.observations.leave(NodeId("n1"))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(report_late, leadership)
        assert (await pinner.choose(NAME, "")).image == f"{NAME}@{NEW}"
    leadership.observations.leave(NodeId("n1"))
    with pytest.raises(NoSuchImage):
        await pinner.choose(NAME, "")


async def test_a_node_that_never_reports_is_waited_for_once(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    pinner, leadership = pinner_of(tmp_path, RegistryUnavailable("offline"))
    with pytest.raises(NoSuchImage):
        await pinner.choose(NAME, "")
    assert trio.current_time() == 0, "nobody is waited for"
    leadership.observations.set_connections({NodeId("n1"): Connection.UNKNOWN})
    for _ in range(2):
        with pytest.raises(NoSuchImage):
            await pinner.choose(NAME, "")
        assert trio.current_time() == REPORTS_TIMEOUT


async def test_a_name_that_many_services_have_is_read_once(tmp_path: Path, monkeypatch) -> None:
    world = World(1)
    for number in range(20):
        world.add_service(service_spec(f"s{number}", image=f"{NAME}@{NEW}"))
    leadership = lead(world)
    leadership.observations.hold_images(NodeId("n1"), [HeldImage(NEW)])
    parse = Mock(wraps=parse_reference)
    monkeypatch.setattr(imagepinning, "parse_reference", parse)
    assert ImagePinner(ImageStore(tmp_path), lambda: leadership).known(NAME) == {NEW}
    assert parse.call_count < 5


async def test_the_image_before_an_update_is_known_if_nothing_else_has_its_name(
    tmp_path: Path,
) -> None:
    world = World(1)
    web = world.add_service(service_spec(image=f"{NAME}@{OLD}"))
    world.update(web, service_spec(image=f"{NAME}.1@{NEW}"))
    leadership = lead(world)
    pinner = ImagePinner(ImageStore(tmp_path), lambda: leadership)
    assert not pinner.known(NAME)
    leadership.observations.hold_images(NodeId("n1"), [HeldImage(OLD)])
    assert pinner.known(NAME) == {OLD}
    leadership.observations.hold_images(NodeId("n1"), [HeldImage(OLD), HeldImage(PUSHED, (NAME,))])
    assert pinner.known(NAME) == {PUSHED}


@pytest.mark.parametrize("end", ["", f"@{PUSHED}"], ids=["by us", "by Docker's client"])
@pytest.mark.parametrize("node", ["n1", "n2", "removed"])
async def test_a_pushed_image_that_went_with_its_node_gets_a_warning(
    tmp_path: Path, node: str, end: str, autojump_clock: MockClock
) -> None:
    world, store = World(2), ImageStore(tmp_path)
    world.write(ImageTag(id="web:1", digest=PUSHED, node=NodeId(node)))
    world.edit_node("n2", state=NodeState.DOWN)
    leadership, store.hosted.port = lead(world), 1
    pinner = ImagePinner(store, lambda: leadership)
    pinned = await pinner.choose(NAME + end, "", ask_registry=False)
    assert pinned.image == f"{NAME}@{PUSHED}"
    assert ("push it again" in pinned.warning) == (node != "n1")
    hold(leadership, "n1", PUSHED, 1.0)
    assert not (await pinner.choose(NAME + end, "", ask_registry=False)).warning


async def test_a_node_that_is_down_is_not_asked_what_an_image_runs_on(tmp_path: Path) -> None:
    image = make_image(tar_of(("a", b"1")), architecture="arm64")
    world = World(3)
    world.edit_node("n2", state=NodeState.DOWN)
    leadership, store = lead(world), ImageStore(tmp_path)
    await store.open()
    for name in ("n2", "n3"):
        leadership.observations.hold_images(NodeId(name), [HeldImage(image.digest)])
    images = Mock(store=store, has=lambda _: False)
    images.sources_of.return_value = [FakeSource(image.blobs)]
    pinner = ImagePinner(store, lambda: leadership)
    sharing = NodeSharing(Mock(agent=Mock(images=images)), pinner, leadership)
    assert await sharing.runs_on(f"localhost/web@{image.digest}", "") == {"arm64"}
    assert [node.id for node in images.sources_of.call_args.args[0]] == ["n3"]


def test_the_services_are_gone_through_once_until_they_change(tmp_path, monkeypatch) -> None:
    world = World(1)
    web = world.add_service(service_spec(image=f"{NAME}@{OLD}"))
    leadership = lead(world)
    pinner = ImagePinner(ImageStore(tmp_path), lambda: leadership)
    monkeypatch.setattr(imagepinning, "_used_by", looks := Mock(wraps=imagepinning._used_by))
    assert pinner.known(NAME) == pinner.known("other:1") == set()
    assert looks.call_count == 1
    leadership.observations.hold_images(NodeId("n1"), [HeldImage(OLD)])
    assert pinner.known(NAME) == {OLD}
    world.remove_service(web)
    leadership = lead(world)
    leadership.observations.hold_images(NodeId("n1"), [HeldImage(OLD)])
    assert pinner.known(NAME) == set()
