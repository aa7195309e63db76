"""Updates that meet a place which cannot go along: its node is away, or its task fails or waits."""

from __future__ import annotations

import dataclasses
from typing import Any

import pytest

from swarmlet.manager.view import is_wanted
from swarmlet.model import (
    Availability,
    Desired,
    EndpointSpec,
    FailureAction,
    Global,
    NodeId,
    OfflinePolicy,
    Placement,
    PortConfig,
    PublishMode,
    Replicated,
    Resources,
    RestartCondition,
    RestartPolicy,
    ServiceId,
    TaskState,
    UpdateOrder,
    UpdatePhase,
)
from swarmlet.stack.convergence import Convergence
from tests.manager.test_updater import rolling, with_image
from tests.manager.world import World, service_spec, with_task


def started(world: World, task: dict[str, Any] | None = None, **fields: Any) -> ServiceId:
    spec = dataclasses.replace(service_spec(), **{"update": rolling(), **fields})
    web = world.add_service(with_task(spec, **task or {}))
    world.tick(6)
    return web


def update(world: World, web: ServiceId, image: str = "busybox:2", **task: Any) -> None:
    world.update(web, with_task(with_image(world.state.services[web].spec, image), **task))


@pytest.mark.parametrize("order", UpdateOrder)
def test_a_global_update_goes_on_when_a_node_is_lost_at_its_turn(order: UpdateOrder) -> None:
    world = World(3)
    web = started(world, mode=Global(), update=rolling(order=order))
    world.silent.add(NodeId("n1"))
    update(world, web)
    world.tick(3)
    world.lose("n1")
    world.tick(40)
    assert world.phase(web) is UpdatePhase.COMPLETED
    assert world.images(web) == ["busybox:2"] * 2
    world.find_again("n1")
    world.tick(20)
    assert world.images(web) == ["busybox:2"] * 3


def reserving(megabytes: int) -> dict[str, Any]:
    return {"reservations": Resources(memory_bytes=megabytes << 20)}


def fewest_running(world: World, web: ServiceId, seconds: int) -> int:
    counts = []
    for _ in range(seconds):
        world.tick()
        counts.append(len(world.running(web)))
    return min(counts)


ON_HOST = EndpointSpec(ports=(PortConfig(target=80, published=80, mode=PublishMode.HOST),))
one_a_node = pytest.mark.parametrize(
    "fields",
    [
        {"endpoint": ON_HOST},
        {"task": {"placement": Placement(max_replicas_per_node=1)}},
        {"task": reserving(600)},
    ],
    ids=["port", "limit", "memory"],
)


@one_a_node
@pytest.mark.parametrize("replicas", [4, 6])
def test_a_slot_that_fits_nowhere_does_not_hold_up_an_update(
    fields: dict[str, Any], replicas: int
) -> None:
    world = World(4)
    web = started(world, mode=Replicated(replicas), **fields)
    world.lose("n1")
    world.tick(3)
    for image in ("busybox:2", "busybox:3"):
        update(world, web, image)
        assert fewest_running(world, web, 60) == 2
        assert world.images(web) == [image] * 3
        assert world.phase(web) is UpdatePhase.COMPLETED
    world.find_again("n1")
    world.tick(10)
    assert world.images(web) == ["busybox:3"] * 4


@one_a_node
@pytest.mark.parametrize("replicas", [3, 4])
@pytest.mark.parametrize(
    "impossible", [{"placement": Placement(constraints=("node.hostname==none",))}, reserving(9000)]
)
def test_an_update_that_fits_nowhere_takes_down_one_task_at_most(
    fields: dict[str, Any], replicas: int, impossible: dict[str, Any]
) -> None:
    world = World(3)
    web = started(world, mode=Replicated(replicas), **fields)
    first = world.state.services[web].spec
    for image in ("busybox:2", "busybox:3"):
        update(world, web, image, **impossible)
        assert fewest_running(world, web, 60) == replicas - 1
        assert world.phase(web) is UpdatePhase.UPDATING
    world.update(web, first)
    world.tick(30)
    assert world.images(web) == ["busybox:1"] * 3
    assert world.phase(web) is UpdatePhase.COMPLETED


def test_an_update_does_not_give_the_room_of_task_after_task_to_another_service() -> None:
    world = World(3)
    web = started(world, reserving(600), mode=Replicated(4))
    started(world, reserving(600), name="other")
    update(world, web)
    assert fewest_running(world, web, 60) == 3


@pytest.mark.parametrize("order", UpdateOrder)
def test_a_node_without_room_does_not_hold_up_a_global_update(order: UpdateOrder) -> None:
    world = World(3)
    started(world, reserving(900), name="other", mode=Replicated(1))
    web = started(world, reserving(300), mode=Global(), update=rolling(order=order))
    update(world, web)
    world.tick(40)
    assert world.images(web) == ["busybox:2"] * 2
    assert world.phase(web) is UpdatePhase.COMPLETED


@pytest.mark.parametrize("mode", [Replicated(3), Global()])
@pytest.mark.parametrize("restart_ticks", [0, 5])
@pytest.mark.parametrize(
    "bearing", [{"failure_action": FailureAction.CONTINUE}, {"max_failure_ratio": 1.0}]
)
def test_start_first_tries_each_place_once_if_it_may_fail(
    mode: Any, restart_ticks: int, bearing: dict[str, Any]
) -> None:
    world = World(3, restart_ticks=restart_ticks)
    world.broken.add("busybox:2")
    web = started(world, mode=mode, update=rolling(order=UpdateOrder.START_FIRST, **bearing))
    update(world, web)
    world.tick(60)
    assert world.phase(web) is UpdatePhase.COMPLETED
    assert world.images(web) == ["busybox:1"] * 3
    assert len(world.tasks(web)) == 6
    before = world.changes
    world.tick(300)
    assert world.changes == before


@pytest.mark.parametrize("leave", [World.drain, World.lose])
def test_a_failing_successor_of_a_task_that_has_to_leave_is_tried_ever_more_slowly(
    leave: Any,
) -> None:
    world = World(2)
    web = started(world, mode=Replicated(1), update=rolling(order=UpdateOrder.START_FIRST))
    (old,) = world.running(web)
    world.broken.add("busybox:1")
    world.silent.add(old.node)  # so that this one does not fail
    leave(world, old.node)
    made = set()
    for _ in range(100):
        world.tick()
        made |= {task.id for task in world.tasks(web)}
    assert 3 < len(made) < 10
    world.broken.clear()
    world.tick(300)
    assert len(world.running(web)) == 1


def test_a_client_does_not_wait_for_a_place_that_a_completed_update_has_given_up() -> None:
    def error_in(state: str) -> str:
        spec: dict[str, Any] = {"Mode": {"Replicated": {"Replicas": 1}}, "TaskTemplate": {}}
        spec["UpdateConfig"] = {"Order": "start-first", "FailureAction": "continue"}
        status = {"State": "rejected", "Err": "no such image"}
        task = {"ID": "t", "Slot": 1, "CreatedAt": "", "DesiredState": "shutdown", "Status": status}
        service = {"Spec": spec, "UpdateStatus": {"State": state}}
        return Convergence("web").step(service, [task], [], 0.0).error

    assert not error_in("updating")
    assert "web.1 was not updated: no such image" in error_in("completed")


def homes(world: World, web: ServiceId) -> dict[int, str]:
    return {task.slot: task.node for task in world.running(web)}


def pinned(world: World, replicas: int = 2, **fields: Any) -> ServiceId:
    return started(world, mode=Replicated(replicas), offline=OfflinePolicy.PIN, **fields)


@pytest.mark.parametrize("order", UpdateOrder)
@pytest.mark.parametrize("replicas", [1, 2])
@pytest.mark.parametrize("away", ["down", "lost at its turn", "paused"])
def test_a_pinned_task_is_updated_when_its_node_is_back(
    order: UpdateOrder, replicas: int, away: str
) -> None:
    world = World(3)
    web = pinned(world, replicas, update=rolling(order=order))
    before = homes(world, web)
    node = before[1]
    update(world, web)
    if away == "lost at its turn":
        world.silent.add(NodeId(node))
        world.tick(3)
    if away == "paused":
        world.drain(node, Availability.PAUSE)
    else:
        world.lose(node)
    world.tick(40)
    assert world.images(web) == ["busybox:1"] * (away == "paused") + ["busybox:2"] * (replicas - 1)
    assert world.phase(web) is (UpdatePhase.COMPLETED if replicas > 1 else UpdatePhase.UPDATING)
    world.find_again(node)
    world.drain(node, Availability.ACTIVE)
    world.tick(20)
    assert world.images(web) == ["busybox:2"] * replicas
    assert homes(world, web) == before
    assert world.phase(web) is UpdatePhase.COMPLETED


@pytest.mark.parametrize("order", UpdateOrder)
@pytest.mark.parametrize("fields", [{}, {"endpoint": ON_HOST}, {"task": reserving(600)}])
def test_a_pinned_task_stays_with_its_node(order: UpdateOrder, fields: dict[str, Any]) -> None:
    world = World(2)
    web = pinned(world, update=rolling(order=order), **fields)
    before = homes(world, web)
    started(world, name="other", mode=Replicated(4))
    world.add_node("n3")
    update(world, web)
    world.tick(40)
    assert (homes(world, web), world.images(web)) == (before, ["busybox:2"] * 2)
    world.fail(world.running(web)[0].id)
    world.tick(20)
    assert homes(world, web) == before


def reject_for(world: World, web: ServiceId, seconds: int) -> set[str]:
    """Return the nodes that were tried."""
    nodes: set[str] = set()
    for _ in range(seconds):
        world.now += 1
        world.look()
        for task in world.tasks(web):
            if task.node and task.outcome is None:
                world.observe(task.id, TaskState.REJECTED, error="no such path")
                nodes.add(task.node)
    return nodes


def test_a_pinned_task_remembers_its_node_over_more_rejections_than_the_history_has() -> None:
    world = World(3)
    web = pinned(world, 1)
    before = homes(world, web)
    update(world, web)
    world.tick()
    assert reject_for(world, web, 900) == {before[1]}
    update(world, web, "busybox:3")
    started(world, name="other", mode=Replicated(1))
    world.tick(300)
    assert homes(world, web) == before


def test_a_pinned_task_that_never_ran_is_tried_on_other_nodes() -> None:
    world = World(2)
    spec = dataclasses.replace(service_spec(replicas=1), offline=OfflinePolicy.PIN)
    web = world.add_service(spec)
    assert reject_for(world, web, 300) == {"n1", "n2"}


def test_a_pinned_task_that_is_rejected_after_it_has_run_keeps_its_node() -> None:
    world = World(2)
    web = pinned(world, 1)
    world.now += 3600
    assert reject_for(world, web, 300) == {"n1"}


@pytest.mark.parametrize("why", ["drained", "ruled out", "too small"])
def test_a_pinned_task_leaves_a_node_that_may_not_have_it(why: str) -> None:
    world = World(2)
    web = pinned(world, 1)
    assert world.nodes_of(web) == ["n1"]
    if why == "too small":
        facts = world.state.nodes[NodeId("n1")].facts
        world.edit_node("n1", facts=dataclasses.replace(facts, memory_bytes=1 << 20))
        update(world, web, **reserving(600))
    elif why == "drained":
        world.lose("n1")
        world.drain("n1")
    else:
        world.lose("n1")
        update(world, web, placement=Placement(constraints=("node.hostname!=n1",)))
    world.tick(20)
    assert world.nodes_of(web) == ["n2"]


@pytest.mark.parametrize("returns", [False, True])
def test_an_update_gives_a_node_its_time_to_come_back(returns: bool) -> None:
    world = World(3)
    web = started(world, replace_after=100.0)
    world.lose("n1")
    update(world, web)
    world.tick(40)
    assert world.images(web) == ["busybox:2"] * 2
    if returns:
        world.find_again("n1")
    world.tick(80)
    assert world.images(web) == ["busybox:2"] * 3


def test_the_slots_of_a_node_that_is_back_are_updated_one_after_the_other() -> None:
    world = World(2)
    web = started(world, mode=Replicated(6), offline=OfflinePolicy.PIN)
    world.drain("n1", Availability.PAUSE)
    update(world, web)
    world.tick(60)
    assert world.phase(web) is UpdatePhase.COMPLETED
    world.drain("n1", Availability.ACTIVE)
    for _ in range(60):
        world.tick()
        assert len(world.running(web)) >= 5
    assert (world.images(web), world.phase(web)) == (["busybox:2"] * 6, UpdatePhase.COMPLETED)


def test_a_rollback_goes_on_when_a_node_is_back() -> None:
    world = World(2)
    web = started(world, mode=Replicated(2), offline=OfflinePolicy.PIN)
    update(world, web)
    world.tick(60)
    world.drain("n1", Availability.PAUSE)
    world.roll_back(web)
    world.tick(60)
    assert world.images(web) == ["busybox:1", "busybox:2"]
    world.drain("n1", Availability.ACTIVE)
    world.tick(60)
    assert world.images(web) == ["busybox:1"] * 2
    assert world.phase(web) is UpdatePhase.ROLLBACK_COMPLETED


@pytest.mark.parametrize("offline", OfflinePolicy)
def test_a_write_to_a_node_does_not_try_again_what_an_update_gave_up(offline) -> None:
    world = World(2)
    config = dataclasses.replace(
        rolling(), order=UpdateOrder.START_FIRST, failure_action=FailureAction.CONTINUE
    )
    web = started(world, update=config, offline=offline)
    world.broken.add("busybox:2")
    update(world, web)
    world.tick(60)
    before = set(world.state.tasks)
    world.drain("n1", Availability.ACTIVE)
    world.tick(60)
    assert (set(world.state.tasks), world.images(web)) == (before, ["busybox:1"] * 3)


def test_a_lost_task_is_replaced_though_its_first_successor_is_rejected() -> None:
    world = World(2)
    never = RestartPolicy(condition=RestartCondition.NONE)
    web = started(world, {"restart": never}, mode=Replicated(1))
    (old,) = world.running(web)
    world.lose(old.node)
    world.tick()
    (first,) = (task for task in world.tasks(web) if task.id != old.id)
    world.observe(first.id, TaskState.REJECTED, error="the registry does not answer")
    world.tick(30)
    assert len(world.running(web)) == 1


@pytest.mark.parametrize("mode", [Replicated(1), Global()])
def test_updates_that_give_way_to_each_other_do_not_pile_up_tasks(mode) -> None:
    world = World(1, start_ticks=30)
    config = rolling(order=UpdateOrder.START_FIRST)
    web = started(world, mode=mode, update=config)
    world.tick(30)
    (first,) = world.running(web)
    for number in range(2, 7):
        update(world, web, f"busybox:{number}")
        world.tick(4)
        assert sum(task.outcome is None for task in world.tasks(web)) == 2
        assert world.running(web) == [first]
    world.tick(40)
    assert world.images(web) == ["busybox:6"]


@pytest.mark.parametrize("seconds", range(5))
def test_stop_first_has_one_task_whenever_its_node_is_drained(seconds) -> None:
    world = World(3)
    web = started(world, mode=Replicated(1), update=rolling(parallelism=2))
    (first,) = world.running(web)
    update(world, web)
    world.tick(seconds)
    world.drain(first.node)
    for _ in range(10):
        world.tick()
        assert sum(map(is_wanted, world.tasks(web))) == 1
    assert world.images(web) == ["busybox:2"]


def test_start_first_stops_a_successor_whose_node_is_drained_before_it_is_ready() -> None:
    world = World(3, start_ticks=30)
    web = started(world, mode=Replicated(1), update=rolling(order=UpdateOrder.START_FIRST))
    world.tick(30)
    (first,) = world.running(web)
    for _ in range(2):
        world.drain(max(world.tasks(web), key=lambda task: task.created_at).node)
        world.tick(4)
        assert sum(map(is_wanted, world.tasks(web))) == 2
        assert world.running(web) == [first]


@pytest.mark.parametrize("is_updated", [False, True])
def test_a_task_that_waits_for_its_restart_does_not_begin_on_a_drained_node(is_updated) -> None:
    world = World(2, start_ticks=10)
    web = started(world, mode=Replicated(1), update=rolling(order=UpdateOrder.START_FIRST))
    world.tick(10)
    world.fail(world.running(web)[0].id)
    world.tick(2)
    (waiting,) = filter(is_wanted, world.tasks(web))
    if is_updated:
        world.drain(waiting.node, Availability.PAUSE)
        update(world, web)
        world.tick()
    world.drain(waiting.node)
    for _ in range(15):
        world.tick()
        assert world.state.tasks[waiting.id].desired is not Desired.RUNNING
    (successor,) = world.running(web)
    assert successor.node != waiting.node


def test_a_pinned_task_is_updated_when_its_node_is_back_that_left_before_the_successor_ran():
    world = World(2, start_ticks=10)
    config = rolling(order=UpdateOrder.START_FIRST)
    web = started(world, mode=Replicated(2), update=config, offline=OfflinePolicy.PIN)
    world.tick(10)
    update(world, web)
    while not (second := [t for t in world.tasks(web) if (t.slot, t.spec_version) == (2, 2)]):
        world.tick()
    world.lose(second[0].node)
    world.tick(20)
    assert world.phase(web) is UpdatePhase.COMPLETED
    world.find_again(second[0].node)
    world.tick(30)
    assert world.images(web) == ["busybox:2"] * 2
