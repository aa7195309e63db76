"""Updates of services, as scenarios: how fast, what when they fail, and the way back."""

from __future__ import annotations

import dataclasses
from collections import Counter
from typing import Any

import pytest

from swarmlet.cluster.state import Draft
from swarmlet.model import (
    Availability,
    End,
    FailureAction,
    Global,
    OfflinePolicy,
    Placement,
    PortConfig,
    Replicated,
    ReplicatedJob,
    Resources,
    ServiceSpec,
    TaskState,
    UpdateConfig,
    UpdateOrder,
    UpdatePhase,
)
from swarmlet.model.specs import EndpointSpec
from swarmlet.model.validation import check_service
from tests.manager.world import World, on_network, service_spec, with_task


def rolling(**config: object) -> UpdateConfig:
    return UpdateConfig(monitor=2.0, **config)


def test_a_rolling_update_never_misses_more_than_its_parallelism() -> None:
    world = World(3)
    spec = dataclasses.replace(service_spec(replicas=6), update=rolling(parallelism=2))
    web = world.add_service(spec)
    world.tick(6)
    new = dataclasses.replace(service_spec(replicas=6, image="busybox:2"), update=spec.update)
    world.update(web, new)
    least = 6
    for _ in range(60):
        world.tick()
        least = min(least, len(world.running(web)))
    assert least == 4
    assert world.images(web) == ["busybox:2"] * 6
    status = world.state.services[web].update
    assert status
    assert status.phase is UpdatePhase.COMPLETED
    assert not world.state.revisions or len(world.state.revisions) == 1


def test_start_first_never_misses_any() -> None:
    world = World(3)
    config = rolling(order=UpdateOrder.START_FIRST)
    web = world.add_service(dataclasses.replace(service_spec(), update=config))
    world.tick(6)
    world.update(web, dataclasses.replace(service_spec(image="busybox:2"), update=config))
    for _ in range(60):
        world.tick()
        assert len(world.running(web)) >= 3
    assert world.images(web) == ["busybox:2"] * 3


def test_an_update_whose_task_ends_well_says_so():
    world = World(1)
    web = world.add_service(dataclasses.replace(service_spec(), update=rolling()))
    world.tick(6)
    old = set(world.state.tasks)
    world.update(web, dataclasses.replace(service_spec(image="busybox:2"), update=rolling()))
    for _ in range(20):
        world.tick()
        for task in {task.id for task in world.running(web)} - old:
            world.complete(task)
    status = world.state.services[web].update
    assert status
    assert status.message.endswith(": it ended with exit code 0")


def test_an_update_to_a_broken_image_pauses_and_says_why() -> None:
    world = World(3)
    world.broken.add("busybox:2")
    web = world.add_service(dataclasses.replace(service_spec(), update=rolling()))
    world.tick(6)
    world.update(web, dataclasses.replace(service_spec(image="busybox:2"), update=rolling()))
    world.tick(60)
    status = world.state.services[web].update
    assert status
    assert status.phase is UpdatePhase.PAUSED
    assert "non-zero exit (1)" in status.message
    assert world.images(web) == ["busybox:1"] * 2


def test_any_update_of_a_service_resumes_its_paused_update() -> None:
    world = World(3)
    world.broken.add("busybox:2")
    web = world.add_service(dataclasses.replace(service_spec(), update=rolling()))
    world.tick(6)
    wanted = dataclasses.replace(service_spec(image="busybox:2"), update=rolling())
    world.update(web, wanted)
    world.tick(60)
    world.broken.clear()
    world.update(web, dataclasses.replace(wanted, mode=Replicated(4)))  # a scale is one
    world.tick(60)
    status = world.state.services[web].update
    assert status
    assert status.phase is UpdatePhase.COMPLETED
    assert world.images(web) == ["busybox:2"] * 4


def test_a_node_that_returns_after_a_paused_update_runs_one_task_a_slot() -> None:
    world = World(2)
    world.broken.add("busybox:2")
    web = world.add_service(dataclasses.replace(service_spec(replicas=2), update=rolling()))
    world.tick(6)
    wanted = dataclasses.replace(service_spec(image="busybox:2", replicas=2), update=rolling())
    world.update(web, wanted)
    world.tick(60)
    (old,) = (t for t in world.running(web) if t.spec_version == 1)
    world.drain(next(name for name in world.state.nodes if name != old.node))
    world.lose(old.node)
    world.tick(10)
    assert [t.node for t in world.tasks(web) if t.slot == old.slot] == [old.node, ""]
    world.broken.clear()
    world.find_again(old.node)
    world.tick(60)
    assert sorted(t.slot for t in world.running(web)) == [1, 2]


def test_a_failed_update_rolls_back_by_itself_when_told_so() -> None:
    world = World(3)
    world.broken.add("busybox:2")
    config = rolling(failure_action=FailureAction.ROLLBACK)
    old = dataclasses.replace(service_spec(), update=config, rollback=rolling())
    web = world.add_service(old)
    world.tick(6)
    world.update(web, dataclasses.replace(old, task=service_spec(image="busybox:2").task))
    world.tick(90)
    status = world.state.services[web].update
    assert status
    assert status.phase is UpdatePhase.ROLLBACK_COMPLETED
    assert world.images(web) == ["busybox:1"] * 3
    assert world.state.services[web].previous_spec is None, "what failed is nothing to go back to"


def test_a_service_scaled_in_a_failing_update_is_rolled_back_at_its_new_size() -> None:
    world = World(3)
    world.broken.add("busybox:2")
    config = rolling(failure_action=FailureAction.ROLLBACK)
    old = dataclasses.replace(service_spec(), update=config, rollback=rolling())
    web = world.add_service(old)
    world.tick(6)
    new = dataclasses.replace(old, task=service_spec(image="busybox:2").task)
    world.update(web, new)
    world.tick(1)
    world.update(web, dataclasses.replace(new, mode=Replicated(4)))
    world.tick(90)
    assert world.images(web) == ["busybox:1"] * 4
    before = world.changes
    world.tick(600)
    assert world.changes == before


def test_an_update_that_scales_up_from_zero_watches_its_tasks():
    world = World(3)
    world.broken.add("busybox:2")
    web = world.add_service(service_spec(replicas=0))
    world.tick(6)
    world.update(web, service_spec(replicas=2, image="busybox:2"))
    world.tick(30)
    assert world.phase(web) is UpdatePhase.PAUSED


def published(port: int) -> EndpointSpec:
    return EndpointSpec(ports=(PortConfig(target=80, published=port),))


def test_an_update_that_cannot_be_rolled_back_pauses_and_says_why() -> None:
    world = World(3)
    world.broken.add("busybox:2")
    world.add_network("ingress", ingress=True)
    shop = world.add_network("shop")
    config = rolling(failure_action=FailureAction.ROLLBACK)
    old = dataclasses.replace(service_spec(), update=config, rollback=rolling())
    new = dataclasses.replace(old, task=service_spec(image="busybox:2").task)
    web = world.add_service(dataclasses.replace(old, endpoint=published(8080)))
    pay = world.add_service(dataclasses.replace(on_network(old, shop), name="pay"))
    world.tick(6)
    world.update(web, dataclasses.replace(new, endpoint=published(8081)))
    world.update(pay, dataclasses.replace(new, name="pay"))
    world.add_service(dataclasses.replace(service_spec("other"), endpoint=published(8080)))
    draft = Draft(world.state)
    draft.delete(shop)
    world.commit(draft.change())
    world.tick(90)
    for service, reason in (
        (web, "8080/tcp is already published by service other"),
        (pay, f"network {shop.id} was removed"),
    ):
        status = world.state.services[service].update
        assert status
        assert status.phase is UpdatePhase.PAUSED
        assert reason in status.message


@pytest.mark.parametrize("lost", ["n1", "n3"])
def test_an_update_of_a_global_service_waits_for_no_node_that_is_away(lost: str) -> None:
    world = World(3)
    old = dataclasses.replace(service_spec(), mode=Global(), update=rolling())
    web = world.add_service(old)
    world.tick(6)
    world.lose(lost)
    world.update(web, dataclasses.replace(old, task=service_spec(image="busybox:2").task))
    world.tick(60)
    status = world.state.services[web].update
    assert status
    assert status.phase is UpdatePhase.COMPLETED
    assert world.images(web) == ["busybox:2"] * 2
    for _ in range(24):
        world.now += 3600
        world.tick(10)
    world.find_again(lost)
    world.tick(30)
    assert world.images(web) == ["busybox:2"] * 3
    before = world.changes
    world.tick(600)
    assert world.changes == before


def test_an_update_that_may_fail_goes_on() -> None:
    world = World(3)
    world.broken.add("busybox:2")
    config = rolling(failure_action=FailureAction.CONTINUE)
    web = world.add_service(dataclasses.replace(service_spec(), update=config))
    world.tick(6)
    world.update(web, dataclasses.replace(service_spec(image="busybox:2"), update=config))
    world.tick(60)
    assert world.images(web) == []


def test_a_change_of_scale_forgets_an_update_that_is_over_and_no_other() -> None:
    world = World(3)
    spec = dataclasses.replace(service_spec(replicas=3), update=rolling())
    web = world.add_service(spec)
    world.tick(6)
    new = dataclasses.replace(service_spec(replicas=3, image="busybox:2"), update=rolling())
    world.update(web, new)
    world.tick(3)
    world.update(web, dataclasses.replace(new, mode=Replicated(4)))
    assert world.state.services[web].update, "it is under way: the rest is still to be replaced"
    world.tick(60)
    assert world.images(web) == ["busybox:2"] * 4
    world.update(web, dataclasses.replace(new, mode=Replicated(5)))
    assert world.state.services[web].update is None


def test_limits_change_under_the_running_tasks_but_less_memory_is_an_update() -> None:
    world = World(3)
    web = world.add_service(service_spec(replicas=3))
    world.tick(5)
    before = {task.id for task in world.running(web)}
    for cpus, memory, replaces in ((1, 0, False), (1, 64, True), (2, 128, False), (2, 64, True)):
        limits = Resources(nano_cpus=cpus * 10**9, memory_bytes=memory << 20)
        world.update(web, with_task(service_spec(replicas=3), limits=limits))
        world.tick(60)
        now = {task.id for task in world.running(web)}
        assert (now != before) is replaces, limits
        assert world.phase(web) is UpdatePhase.COMPLETED
        before = now
    # Docker's client stops waiting when it reads `completed`: not before the new tasks run.
    limits = dataclasses.replace(limits, nano_cpus=10**9)
    world.update(web, with_task(service_spec(replicas=4), limits=limits))
    assert world.phase(web) is UpdatePhase.UPDATING
    world.tick(60)
    assert world.phase(web) is UpdatePhase.COMPLETED
    assert before < {task.id for task in world.running(web)}


def test_force_update_replaces_every_task() -> None:
    world = World(3)
    web = world.add_service(dataclasses.replace(service_spec(), update=rolling()))
    world.tick(6)
    before = {task.id for task in world.running(web)}
    world.update(
        web, with_task(dataclasses.replace(service_spec(), update=rolling()), force_update=1)
    )
    world.tick(60)
    assert before.isdisjoint(task.id for task in world.running(web))
    assert len(world.running(web)) == 3


def with_image(spec: ServiceSpec, image: str) -> ServiceSpec:
    return with_task(spec, container=dataclasses.replace(spec.task.container, image=image))


@pytest.mark.parametrize("order", UpdateOrder)
def test_a_rollback_keeps_the_tasks_that_the_update_had_not_come_to(order: UpdateOrder) -> None:
    world = World(3)
    config = rolling(order=order)
    old = dataclasses.replace(service_spec(replicas=4), update=config, rollback=config)
    web = world.add_service(old)
    world.tick(6)
    first = {task.id for task in world.running(web)}
    world.update(web, with_image(old, "busybox:2"))
    while "busybox:2" not in world.images(web):
        world.tick()
    kept = first & {task.id for task in world.running(web)}
    world.roll_back(web)
    for _ in range(30):
        world.tick()
        assert kept <= {task.id for task in world.running(web)}
    assert world.phase(web) is UpdatePhase.ROLLBACK_COMPLETED
    assert world.images(web) == ["busybox:1"] * 4
    assert len(kept) >= 2
    world.roll_back(web)  # forward again
    world.tick(60)
    assert world.images(web) == ["busybox:2"] * 4


def test_a_rollback_of_a_scaled_service_says_so_though_it_replaces_no_task() -> None:
    world = World(3)
    web = world.add_service(service_spec(replicas=1))
    world.tick(6)
    world.update(web, service_spec(replicas=3))
    world.tick(6)
    assert world.phase(web) is None
    for replicas in (1, 3):
        world.roll_back(web)
        assert world.phase(web) is UpdatePhase.ROLLBACK_STARTED
        world.tick(10)
        assert world.phase(web) is UpdatePhase.ROLLBACK_COMPLETED
        assert len(world.running(web)) == replicas


def test_a_job_that_is_updated_back_runs_again() -> None:
    world = World(1)
    job = dataclasses.replace(service_spec(), mode=ReplicatedJob(completions=1))
    for number, image in enumerate(("busybox:1", "busybox:2", "busybox:1"), 1):
        if number == 1:
            id_ = world.add_service(job)
        else:
            world.update(id_, with_image(job, image))
        world.tick(5)
        (task,) = world.running(id_)
        world.complete(task.id)
        world.tick(5)
        assert world.state.services[id_].spec_version == number


def test_a_failure_is_noticed_before_the_task_is_started_again() -> None:
    world = World(3, restart_ticks=20)
    world.broken.add("busybox:2")
    old = dataclasses.replace(service_spec(), update=rolling())
    web = world.add_service(old)
    world.tick(6)
    world.update(web, with_image(old, "busybox:2"))
    world.tick(5)
    assert world.phase(web) is UpdatePhase.PAUSED


@pytest.mark.parametrize("restart_ticks", [0, 5])
def test_an_update_that_goes_on_after_a_pause_pauses_again_if_its_tasks_still_fail(
    restart_ticks: int,
) -> None:
    world = World(3, restart_ticks=restart_ticks)
    world.broken.add("busybox:2")
    old = dataclasses.replace(service_spec(), update=rolling())
    web = world.add_service(old)
    world.tick(6)
    wanted = with_image(old, "busybox:2")
    world.update(web, wanted)
    for _ in range(3):
        world.tick(10)
        assert world.phase(web) is UpdatePhase.PAUSED
        world.update(web, wanted)
        assert world.phase(web) is UpdatePhase.UPDATING
        world.tick(60)
        assert world.phase(web) is UpdatePhase.PAUSED
        assert world.images(web) == ["busybox:1"] * 2
    world.broken.clear()
    world.update(web, wanted)
    world.tick(300)  # what failed so often is tried again after a while
    assert world.images(web) == ["busybox:2"] * 3


def test_a_task_that_fails_after_it_was_watched_does_not_stop_the_update() -> None:
    world = World(3)
    old = dataclasses.replace(service_spec(), update=rolling(delay=20.0))
    web = world.add_service(old)
    world.tick(6)
    world.update(web, with_image(old, "busybox:2"))
    world.tick(15)
    (new,) = (task for task in world.running(web) if task.spec_version == 2)
    world.fail(new.id)
    world.tick(120)
    assert world.phase(web) is UpdatePhase.COMPLETED


def test_a_task_that_a_rollback_keeps_may_fail() -> None:
    world = World(3)
    old = dataclasses.replace(service_spec(), update=rolling(), rollback=rolling())
    web = world.add_service(old)
    world.tick(6)
    world.update(web, with_image(old, "busybox:2"))
    world.tick(4)
    world.roll_back(web)
    kept = next(task for task in world.running(web) if task.spec_version == 1)
    world.tick()
    world.fail(kept.id)
    world.tick(60)
    assert world.phase(web) is UpdatePhase.ROLLBACK_COMPLETED
    assert world.images(web) == ["busybox:1"] * 3


@pytest.mark.parametrize("order", UpdateOrder)
@pytest.mark.parametrize("parallelism", [0, 1, 2])
@pytest.mark.parametrize("replicas", [3, 6])
def test_an_update_keeps_the_spread(order: UpdateOrder, parallelism: int, replicas: int) -> None:
    world = World(3)
    other = world.add_service(service_spec("other", replicas=2))
    config = rolling(order=order, parallelism=parallelism)
    spec = dataclasses.replace(service_spec(replicas=replicas), update=config)
    web = world.add_service(spec)
    world.tick(6)
    assert len(world.running(other)) == 2
    for number in range(2, 6):
        world.update(web, with_image(spec, f"busybox:{number}"))
        world.tick(60)
        assert world.images(web) == [f"busybox:{number}"] * replicas
        assert Counter(world.nodes_of(web)) == dict.fromkeys(["n1", "n2", "n3"], replicas // 3)


@pytest.mark.parametrize("mode", [Replicated(6), Global()])
def test_another_constraint_replaces_only_the_tasks_that_it_rules_out(mode: Any) -> None:
    world = World(3)
    spec = dataclasses.replace(service_spec(), mode=mode, update=rolling())
    web = world.add_service(spec)
    world.tick(6)
    fitting = {task.id for task in world.running(web) if task.node != "n3"}
    world.update(web, with_task(spec, placement=Placement(constraints=("node.hostname!=n3",))))
    for _ in range(40):
        world.tick()
        assert fitting <= {task.id for task in world.running(web)}
        assert isinstance(mode, Global) or len(world.running(web)) >= 5
    assert set(world.nodes_of(web)) == {"n1", "n2"}
    assert world.phase(web) is UpdatePhase.COMPLETED
    version = world.state.services[web].spec_version
    assert {task.spec_version for task in world.running(web)} == {version}

    running = {task.id for task in world.running(web)}
    world.roll_back(web)
    world.tick(40)
    assert running <= {task.id for task in world.running(web)}
    assert world.phase(web) is UpdatePhase.ROLLBACK_COMPLETED


@pytest.mark.parametrize(
    "more",
    [
        {"force_update": 1},
        {"container": service_spec(image="busybox:2").task.container},
        {"placement": Placement(max_replicas_per_node=1)},
    ],
)
def test_an_update_of_more_than_constraints_replaces_all_tasks(more: dict[str, Any]) -> None:
    world = World(3)
    spec = dataclasses.replace(service_spec(), update=rolling())
    web = world.add_service(spec)
    world.tick(6)
    before = {task.id for task in world.running(web)}
    placement = Placement(constraints=("node.role==worker",))
    world.update(web, with_task(spec, **{"placement": placement, **more}))
    world.tick(40)
    assert len({task.id for task in world.running(web)} - before) == 3


@pytest.mark.parametrize("order", list(UpdateOrder))
def test_a_global_service_may_be_limited_to_one_task_a_node(order: UpdateOrder) -> None:
    world = World(3)
    spec = dataclasses.replace(service_spec(), mode=Global(), update=rolling(order=order))
    spec = with_task(spec, placement=Placement(max_replicas_per_node=1))
    check_service(spec)
    web = world.add_service(spec)
    world.tick(6)
    before = {task.id for task in world.running(web)}
    world.update(web, with_task(spec, force_update=1))
    world.tick(60)
    assert world.phase(web) is UpdatePhase.COMPLETED
    assert len({task.id for task in world.running(web)} - before) == 3


def test_a_paused_node_keeps_its_global_task_until_it_is_active_again() -> None:
    world = World(3)
    spec = dataclasses.replace(service_spec(), mode=Global(), update=rolling())
    web = world.add_service(spec)
    world.tick(6)
    world.drain("n2", Availability.PAUSE)
    world.update(web, with_task(spec, container=service_spec(image="busybox:2").task.container))
    world.tick(40)
    assert world.phase(web) is UpdatePhase.COMPLETED
    assert sorted(world.images(web)) == ["busybox:1", "busybox:2", "busybox:2"]
    world.drain("n2", Availability.ACTIVE)
    world.tick(20)
    assert world.images(web) == ["busybox:2"] * 3


def restarted_in_an_update(config: UpdateConfig, *ends: End) -> tuple[list[str], Any]:
    """The first new task gets another container. Return what runs in the end, and the phase."""
    world = World(3)
    web = world.add_service(dataclasses.replace(service_spec(replicas=1), update=config))
    world.tick(6)
    (old,) = world.running(web)
    spec = service_spec(replicas=1, image="busybox:2")
    world.update(web, dataclasses.replace(spec, update=config))
    world.tick(2)
    (new,) = (task for task in world.tasks(web) if task.id != old.id)
    world.observe(new.id, TaskState.PREPARING, attempt=len(ends) or 1, ends=ends)
    world.look()
    world.tick(30)
    return world.images(web), world.phase(web)


@pytest.mark.parametrize("ends", [(), (End(attempt=0, at=0),)], ids=["half made", "lost"])
@pytest.mark.parametrize("order", UpdateOrder)
@pytest.mark.parametrize("action", FailureAction)
def test_a_power_cut_is_not_a_failure_of_the_new_version(action, order, ends) -> None:
    found = restarted_in_an_update(rolling(failure_action=action, order=order), *ends)
    assert found == (["busybox:2"], UpdatePhase.COMPLETED)


def test_a_power_cut_hides_no_crash_before_it() -> None:
    ends = End(attempt=0, at=0, exit_code=1), End(attempt=1, at=0)
    assert restarted_in_an_update(rolling(), *ends)[1] is UpdatePhase.PAUSED


def hosts_go_down(times: int, config: UpdateConfig, **more: Any) -> tuple[World, Any]:
    """Each host is away for longer than tasks are watched, as soon as the new version runs."""
    world = World(3)
    web = world.add_service(dataclasses.replace(service_spec(replicas=1), update=config, **more))
    world.tick(6)
    spec = service_spec(replicas=1, image="busybox:2")
    world.update(web, dataclasses.replace(spec, update=config, **more))
    for number in range(1, times + 1):
        for _ in range(20):
            if world.images(web) != ["busybox:2"]:
                world.tick()
        (task,) = world.running(web)
        world.lose(task.node)
        if more:  # the task waits for its node
            world.tick(30)
            world.find_again(task.node)
            ends = tuple(End(attempt=attempt, at=0) for attempt in range(number))
            world.observe(task.id, TaskState.RUNNING, ready=True, attempt=number, ends=ends)
    world.tick(30)
    return world, web


@pytest.mark.parametrize("more", [{}, {"offline": OfflinePolicy.PIN}], ids=["moves", "pinned"])
@pytest.mark.parametrize(("times", "image"), [(1, "busybox:2"), (2, "busybox:1")])
def test_a_version_that_takes_its_host_down_again_is_rolled_back(times, image, more) -> None:
    world, web = hosts_go_down(times, rolling(failure_action=FailureAction.ROLLBACK), **more)
    assert world.images(web) == [image]


def test_an_update_that_lost_hosts_have_paused_can_go_on() -> None:
    world, web = hosts_go_down(2, rolling())
    assert "hosts went down 2 times" in str(world.state.services[web].update)
    world.update(web, world.state.services[web].spec)
    world.tick(30)
    assert world.phase(web) is UpdatePhase.COMPLETED


def test_a_new_task_that_is_killed_leaves_the_old_one_to_start_first() -> None:
    config = rolling(failure_action=FailureAction.CONTINUE, order=UpdateOrder.START_FIRST)
    killed = End(attempt=0, at=0, exit_code=137, by_hand=True)
    assert restarted_in_an_update(config, killed) == (["busybox:1"], UpdatePhase.COMPLETED)


@pytest.mark.parametrize("spread", [(), ("node.hostname",)])
def test_stop_first_leaves_evenly_spread_slots_with_their_volumes(spread: tuple[str, ...]) -> None:
    world = World(3)
    spec = dataclasses.replace(service_spec(replicas=12), update=rolling(parallelism=1))
    spec = with_task(spec, placement=Placement(spread=spread))
    web = world.add_service(spec)
    world.tick(6)
    before = {task.slot: task.node for task in world.running(web)}
    world.update(web, with_image(spec, "busybox:2"))
    world.tick(150)
    assert world.phase(web) is UpdatePhase.COMPLETED
    assert {task.slot: task.node for task in world.running(web)} == before
