"""What users ask of the cluster, and what they are answered when it cannot be."""

from __future__ import annotations

import dataclasses
import logging
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from swarmlet.cluster.state import Draft
from swarmlet.fields.errors import SpecError
from swarmlet.manager import reaper
from swarmlet.manager.control import Control
from swarmlet.manager.errors import BadRequest, Conflicting, OutOfSequence, TooLarge
from swarmlet.manager.imagepins import Pinned
from swarmlet.manager.leadership import Leadership
from swarmlet.manager.lookup import cluster_of
from swarmlet.model import (
    Availability,
    ClusterSpec,
    ContainerTemplate,
    EndpointSpec,
    JoinToken,
    NetworkAttachment,
    NetworkSpec,
    NodeFacts,
    NodeId,
    NodeSpec,
    NodeState,
    Placement,
    PortConfig,
    Replicated,
    Role,
    ServiceSpec,
    Sidecar,
    UpdatePhase,
    UpdateStatus,
)
from swarmlet.swim.settings import read_settings
from tests.manager.leading import lead
from tests.manager.world import World, on_network, service_spec, with_task


async def pin(image: str, registry_auth: str, *, ask_registry: bool = True) -> Pinned:
    return Pinned(image)


def control_of(leadership: Leadership) -> Control:
    return Control(leadership, own=NodeId("n1"), pin_image=pin, check_gossip=read_settings)


async def test_a_spec_that_does_not_fit_into_the_log_is_refused_with_advice() -> None:
    control = control_of(lead(World(1)))
    container = ContainerTemplate(image="busybox:1", env=("CERTIFICATES=" + "x" * 600_000,))
    with pytest.raises(TooLarge, match="environment, its labels or its arguments"):
        await control.create_service(with_task(service_spec(), container=container))


async def test_a_service_with_300_kb_of_environment_can_be_changed() -> None:
    """Its row holds the previous spec, too."""
    leadership = lead(World(1))
    control = control_of(leadership)

    def large(letter: str) -> ServiceSpec:
        env = tuple(f"{name}={letter * 100_000}" for name in "ABC")
        return with_task(service_spec(), container=ContainerTemplate(image="busybox:1", env=env))

    await control.create_service(large("a"))
    for letter in "bc":
        (service,) = leadership.store.state.services.values()
        await control.update_service(service.id, large(letter), version=service.version)
    (service,) = leadership.store.state.services.values()
    assert service.spec.task.container.env == large("c").task.container.env


async def test_the_ingress_network_takes_no_name_from_another_and_its_removal_is_noted() -> None:
    leadership = lead(World(1))
    control = control_of(leadership)
    await control.create_network(NetworkSpec(name="ingress"))
    endpoint = EndpointSpec(ports=(PortConfig(target=80, published=8080),))
    service = await control.create_service(dataclasses.replace(service_spec(), endpoint=endpoint))
    made = leadership.store.state.ingress
    assert made is not None
    assert made.spec.name == "ingress-2"
    await control.remove_service(service.id)
    await control.remove_network(made.id)
    assert cluster_of(leadership.store.state).ingress_removed


async def test_an_ingress_network_takes_the_place_only_of_one_that_is_not_made_yet() -> None:
    """Docker wants `network rm ingress` first. Our first release had none to remove."""
    control = control_of(lead(World(1)))
    await control.create_network(NetworkSpec(name="own", ingress=True))
    with pytest.raises(Conflicting, match=r"ingress network \(own\) is already present.* rm own`"):
        await control.create_network(NetworkSpec(name="second", ingress=True))
    with pytest.raises(Conflicting, match="network with name own already exists"):
        await control.create_network(NetworkSpec(name="own"))


async def test_the_ingress_network_can_be_removed_before_it_is_made() -> None:
    leadership = lead(World(1))
    await control_of(leadership).asked_by("request").unlist_ingress()
    assert cluster_of(leadership.store.state).ingress_removed


async def test_a_service_that_is_as_large_as_may_be_can_be_changed() -> None:
    control = control_of(lead(World(1)))

    def spec(letter: str) -> ServiceSpec:
        container = ContainerTemplate(image="busybox:1", env=("TEXT=" + letter * 318 * 1024,))
        return with_task(service_spec(), container=container)

    service = await control.create_service(spec("a"))
    for letter in "bcb":
        changed = spec(letter)
        service = await control.update_service(service.id, changed, version=service.version)
        assert service.spec.task == changed.task


async def test_only_a_change_of_the_spec_puts_a_user_out_of_sequence() -> None:
    leadership = lead(World(1))
    control = control_of(leadership)
    service = await control.create_service(service_spec())
    node = leadership.store.state.nodes[NodeId("n1")]
    update = UpdateStatus(phase=UpdatePhase.COMPLETED)
    facts = dataclasses.replace(node.facts, hostname="renamed")
    by_managers = Draft(leadership.store.state)
    by_managers.put(dataclasses.replace(service, update=update))
    by_managers.put(dataclasses.replace(node, facts=facts))
    await leadership.commit(by_managers)
    changed = dataclasses.replace(service.spec, labels={"a": "b"})
    drained = dataclasses.replace(node.spec, availability=Availability.DRAIN)
    await control.update_service(service.id, changed, version=service.version)
    assert (await control.update_node(node.id, drained, version=node.version)).facts == facts
    with pytest.raises(OutOfSequence):
        await control.update_service(service.id, service.spec, version=service.version)
    with pytest.raises(OutOfSequence):
        await control.update_node(node.id, node.spec, version=node.version)


async def test_autoscaling_keeps_what_to_go_back_to_and_resumes_no_update() -> None:
    leadership = lead(World(1))
    control = control_of(leadership)
    first = await control.create_service(service_spec())
    spec = service_spec(image="busybox:2")
    second = await control.update_service(first.id, spec, version=first.version)
    paused = UpdateStatus(phase=UpdatePhase.PAUSED)
    by_managers = Draft(leadership.store.state)
    by_managers.put(dataclasses.replace(second, update=paused))
    await leadership.commit(by_managers)
    spec = dataclasses.replace(spec, mode=Replicated(8), labels={"used": "8"})
    scaled = await control.update_service(first.id, spec, version=second.version, autoscaled=True)
    assert (scaled.spec, scaled.update) == (spec, paused)
    assert scaled.previous_spec == dataclasses.replace(first.spec, mode=Replicated(8))


async def test_any_change_counts_where_an_older_release_did_not_keep_that_of_the_spec() -> None:
    leadership = lead(World(1))
    stored = dataclasses.replace(leadership.store.state.nodes[NodeId("n1")], settled_after=-1)
    for _ in range(2):
        draft = Draft(leadership.store.state)
        draft.put(stored)
        await leadership.commit(draft)
    latest = leadership.store.state.nodes[stored.id].version
    control = control_of(leadership)
    with pytest.raises(OutOfSequence):
        await control.update_node(stored.id, stored.spec, version=latest - 1)
    await control.update_node(stored.id, stored.spec, version=latest)


async def test_a_service_names_a_network_by_the_beginning_of_its_id() -> None:
    control = control_of(lead(World(1)))
    shop = await control.create_network(NetworkSpec(name="shop"))
    named = await control.create_network(NetworkSpec(name=shop.id[:11]))

    async def found(target: str) -> str:
        spec = with_task(service_spec(f"on{target}"), networks=(NetworkAttachment(target=target),))
        return (await control.create_service(spec)).spec.task.networks[0].target

    assert await found(shop.id[:12]) == shop.id
    assert await found(shop.id[:11]) == named.id  # a name comes first


async def test_a_full_network_is_a_conflict_and_says_what_to_do() -> None:
    world = World(1)
    control = control_of(lead(world))
    network = await control.create_network(NetworkSpec(name="tiny", subnet="10.9.0.0/29"))

    async def fill() -> None:
        for number in range(8):
            await control.create_service(on_network(service_spec(f"s{number}"), network))

    with pytest.raises(Conflicting, match="no free address; remove tasks from it"):
        await fill()


async def test_a_network_can_be_removed_while_a_node_that_had_tasks_on_it_is_away(
    autojump_clock: MockClock,
) -> None:
    world = World(2)
    shop = world.add_network("shop")
    web = world.add_service(on_network(service_spec(replicas=2), shop))
    world.tick(5)
    world.lose("n2")
    world.remove_service(web)
    world.tick(5)
    control = control_of(lead(world))
    await control.remove_network(shop.id)
    assert not control.view.state.networks


@pytest.mark.parametrize("phase", [UpdatePhase.PAUSED, UpdatePhase.UPDATING])
async def test_a_network_that_only_older_tasks_are_on_is_waited_for_while_their_update_goes_on(
    autojump_clock: MockClock, phase
) -> None:
    world = World(2)
    shop = world.add_network("shop")
    web = world.add_service(on_network(service_spec(replicas=2), shop))
    world.tick(5)
    world.update(web, service_spec(replicas=2), phase)
    with pytest.raises(Conflicting, match="in use by service web: a task of an earlier version"):
        await control_of(lead(world)).remove_network(shop.id)
    assert (trio.current_time() > 0) == (phase is UpdatePhase.UPDATING)


async def test_what_cannot_be_allocated_is_said_of_the_task_and_once_in_the_log(
    autojump_clock: MockClock, caplog: pytest.LogCaptureFixture
) -> None:
    """A node that has no room for a day would else write a day's worth of lines to its disk."""
    world = World(1)
    leadership = lead(world)
    control = control_of(leadership)
    small = await control.create_network(NetworkSpec(name="small", subnet="10.1.0.0/29"))
    spec = dataclasses.replace(on_network(service_spec(), small), mode=Replicated(20))
    await control.create_service(spec)
    caplog.set_level(logging.WARNING)
    with trio.move_on_after(3600):
        await leadership.run_roles()
    reason = "network small (10.1.0.0/29) has no free address"
    assert caplog.text.count(reason) == 1
    view = leadership.view
    tasks = view.state.tasks.values()
    assert len(tasks) == 20
    assert all(reason in view.status_of(task).error for task in tasks if not task.node)
    assert 0 < sum(bool(task.node) for task in tasks) < 6


async def test_each_change_of_the_unlock_key_has_every_log_sealed_anew() -> None:
    control = control_of(lead(World(1)))

    async def update(*, autolock: bool, rotate: bool = False) -> tuple[int, str]:
        cluster = control.view.state.cluster
        assert cluster is not None
        spec = dataclasses.replace(cluster.spec, autolock=autolock)
        made = await control.update_cluster(spec, version=cluster.version, unlock_key=rotate)
        return made.log_key, control.unlock_key()

    assert await update(autolock=False) == (0, "")
    number, first = await update(autolock=True)
    assert (number, first[:9]) == (1, "SWLKEY-1-")
    assert await update(autolock=True) == (1, first)
    number, second = await update(autolock=True, rotate=True)
    assert number == 2
    assert second != first
    assert await update(autolock=False) == (3, "")
    with pytest.raises(BadRequest, match="`swarmlet update --autolock` turns it on"):
        await update(autolock=False, rotate=True)


async def test_nonsense_of_an_older_release_in_the_log_hinders_no_other_change() -> None:
    world = World(1)
    before = world.state.cluster
    assert before is not None
    old = dataclasses.replace(before.spec, gossip_knobs={"helpers": "1000000"})
    world.write(dataclasses.replace(before, spec=old))
    control = control_of(lead(world))

    async def update(**changes: Any) -> ClusterSpec:
        cluster = control.view.state.cluster
        assert cluster is not None
        spec = dataclasses.replace(cluster.spec, **changes)
        return (await control.update_cluster(spec, version=cluster.version)).spec

    assert (await update(task_history=3)).gossip_knobs == old.gossip_knobs
    with pytest.raises(
        SpecError, match=r"^gossip_knobs: helpers: 1000000 is more than 20, the most"
    ):
        await update(gossip_preset="edge")
    assert (await update(gossip_knobs={"helpers": ""})).gossip_knobs == {}


def test_join_tokens_are_forgotten_a_while_after_they_ended() -> None:
    world = World(1)
    ends = world.now + 3600
    token = JoinToken(id="t1", role=Role.WORKER, secret_digest=b"", expires_at=ends, uses_left=1)
    world.write(token)
    world.tick(2 * 3600)
    assert world.state.join_tokens, "whoever uses it now is told that it has ended"
    world.now += reaper.TOKEN_KEPT
    world.tick(1)
    assert not world.state.join_tokens


def test_a_node_whose_join_was_broken_off_is_forgotten_and_one_that_is_away_is_not() -> None:
    world = World(3)
    world.edit_node("n2", state=NodeState.DOWN, state_since=world.now, created_at=world.now)
    world.tick(1)
    world.lose("n3")
    world.now += reaper.NEWCOMER_TIMEOUT
    world.tick(1)
    assert list(world.state.nodes) == ["n1", "n3"]


async def test_a_locked_manager_does_not_count_when_another_is_demoted() -> None:
    world = World(3)
    for name in world.state.nodes:
        world.edit_node(name, spec=NodeSpec(role=Role.MANAGER), role=Role.MANAGER)
    world.edit_node("n3", facts=NodeFacts(raft_fault="it is locked"))
    leadership = lead(world)
    leadership.observations.set_connections(world.view.connections)
    nodes, control = world.state.nodes, control_of(leadership)
    sound, locked = nodes[NodeId("n2")], nodes[NodeId("n3")]
    with pytest.raises(BadRequest, match="only 1 of 2 managers"):
        await control.update_node(sound.id, NodeSpec(role=Role.WORKER), version=sound.version)
    await control.update_node(locked.id, NodeSpec(role=Role.WORKER), version=locked.version)


async def test_autolock_is_turned_off_though_another_key_is_asked_for() -> None:
    control = control_of(lead(World(1)))

    async def rotate(*, autolock: bool) -> str:
        spec, version = ClusterSpec(autolock=autolock), cluster_of(control.view.state).version
        await control.update_cluster(spec, version=version, unlock_key=True)
        return control.unlock_key()

    assert await rotate(autolock=True)
    assert not await rotate(autolock=False)
    with pytest.raises(BadRequest, match="no unlock key"):
        await rotate(autolock=False)


async def test_a_constraint_on_a_malformed_address_is_taken_with_a_warning() -> None:
    control = control_of(lead(World(1)))
    constraints = ("node.ip != 10.0.0.*", "node.ip==10.0.0.7/24 || node.ip==h1", "node.id!=x")
    spec = with_task(service_spec(), placement=Placement(constraints=constraints))
    web = await control.create_service(spec)
    await control.update_service(web.id, spec, version=web.version)
    assert [text.partition(":")[0] for text in control.warnings] == [
        "every node meets 'node.ip!=10.0.0.*'",
        "no node meets 'node.ip==h1'",
    ] * 2


async def test_the_registry_of_a_side_car_does_not_get_the_login_for_another() -> None:
    shown = {}

    async def note(image: str, registry_auth: str, *, ask_registry: bool = True) -> Pinned:
        shown[image] = registry_auth
        return Pinned(image)

    control = Control(lead(World(1)), own=NodeId("n1"), pin_image=note, check_gossip=read_settings)
    side = Sidecar(name="side", container=ContainerTemplate(image="b.example/b"))
    spec = with_task(service_spec(image="a.example/a"), sidecars=(side,))
    await control._pinned(spec, "login", ask_registry=True)
    assert shown == {"a.example/a": "login", "b.example/b": ""}


async def test_a_rollback_takes_back_the_labels_of_an_update_and_no_later_ones() -> None:
    control = control_of(lead(World(1)))
    web = await control.create_service(dataclasses.replace(service_spec(), labels={"port": "80"}))
    for labels in ({"port": "90"}, {"port": "90", "team": "a"}):
        spec = dataclasses.replace(service_spec(image="busybox:2"), labels=labels)
        web = await control.update_service(web.id, spec, version=web.version)
    web = await control.update_service(web.id, spec, version=web.version, rollback=True)
    assert web.spec.labels == {"port": "80", "team": "a"}


async def test_a_look_for_newer_images_that_finds_none_is_no_update() -> None:
    control = control_of(lead(World(1)))
    web = await control.create_service(service_spec())
    for image, is_update in ("busybox:1", False), ("busybox:2", True):
        web = await control.update_service(
            web.id,
            service_spec(image=image),
            version=web.version,
            if_changed=True,
            registry_auth=image,
        )
        assert (web.previous_spec is not None, web.registry_auth) == (is_update, image)


async def test_such_a_look_with_the_same_login_writes_nothing(caplog) -> None:
    caplog.set_level("INFO")
    control = control_of(leadership := lead(World(1)))
    web = await control.create_service(service_spec(), registry_auth="login")
    before = leadership.store.state
    for login in "", "login":
        asked: Any = {"version": web.version, "if_changed": True, "registry_auth": login}
        once = control.asked_by(f"request {login}")
        assert await once.update_service(web.id, service_spec(), **asked) == web
    assert leadership.store.state is before
    assert "service updated" not in caplog.text
    leadership.store._unsettled = leadership.term  # an update that timed out may still come
    await control.update_service(web.id, service_spec(), **asked)
    assert leadership.store.state is not before
