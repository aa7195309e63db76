"""The leader's loops in clusters of many shapes: one change costs one change, counted in calls."""

from __future__ import annotations

import dataclasses
from ipaddress import IPv4Network
from unittest.mock import Mock

import pytest

from swarmlet.manager import orchestrator, scheduler
from swarmlet.manager.allocator import Allocator
from swarmlet.manager.assignments import Assignments
from swarmlet.manager.decisions import at_once, straight
from swarmlet.manager.imagecopies import find_holders
from swarmlet.model import (
    Global,
    GlobalJob,
    NodeId,
    Placement,
    Replicated,
    ReplicatedJob,
    Resources,
    ServiceSpec,
    UpdateConfig,
)
from tests.manager.test_costs import calls_in, running
from tests.manager.world import World, on_network, service_spec, with_task


def calls_of(function, *arguments) -> int:
    return sum(calls_in(function(*arguments) for _ in range(1)))


def calls_again(role, view) -> int:
    """Of a look at which the census has nothing to follow."""
    role(view)
    return calls_of(role, view)


def constrained(number: int, constraint: str) -> ServiceSpec:
    placement = Placement(constraints=(constraint.format(number),))
    return with_task(service_spec(f"s{number}", 1), placement=placement)


def waiting(count: int, constraint: str, memory: int = 0) -> World:
    """So many nodes, and as many services whose tasks are not placed yet."""
    world, size = World(count), Resources(memory_bytes=memory)
    for number in range(1, count + 1):
        world.add_service(with_task(constrained(number, constraint), reservations=size))
    world._enact(orchestrator.reconcile(world.view))
    return world


def told(world: World, holders, before: Assignments | None = None) -> Assignments:
    assignments = Assignments(world.view, holders, before=before)
    list(assignments.prepare())
    for node in world.state.nodes:
        assignments.of(node)
    return assignments


@pytest.mark.parametrize(
    "asked", [("node.hostname==n{}",), ("node.labels.site{}==1",), ("node.id!=x", 1 << 60)]
)
def test_a_service_costs_the_scheduler_no_look_at_each_node(asked) -> None:
    few, many = (calls_of(scheduler.schedule, waiting(count, *asked).view) for count in (10, 100))
    assert many < 12 * few


def test_tasks_that_no_node_can_run_are_not_tried_again_for_another_service() -> None:
    world, misfits = waiting(10, "node.labels.site=={}"), scheduler.Misfits()
    list(scheduler.schedule_in_steps(world.view, straight, misfits=misfits))
    world.add_service(service_spec(replicas=1))
    world._enact(orchestrator.reconcile(world.view))
    attempt = Mock(wraps=straight)
    list(scheduler.schedule_in_steps(world.view, attempt, misfits=misfits))
    assert attempt.call_count == 1


@pytest.mark.parametrize("mode", [Global(), GlobalJob()])
def test_a_global_service_costs_only_the_nodes_that_it_is_for(mode) -> None:
    def calls(count: int) -> int:
        world = World(count)
        for number in range(1, count + 1):
            world.add_service(dataclasses.replace(constrained(number, "node.id==n{}"), mode=mode))
        return calls_of(orchestrator.reconcile, world.view)

    assert calls(100) < 12 * calls(10)


@pytest.mark.parametrize("constraint", ["node.id!=x", "node.id==x"])
@pytest.mark.parametrize(
    "mode", [Global(), Replicated(100), ReplicatedJob(completions=100, concurrent=100)]
)
def test_a_task_that_runs_or_waits_costs_a_look_few_calls(mode, constraint) -> None:
    world = World(100, start_ticks=0)
    world.add_service(dataclasses.replace(constrained(1, constraint), mode=mode))
    world.tick()
    assert calls_again(world.reconcile, world.view) < 100 * 20


def test_a_history_within_its_limit_costs_no_call_for_each_task() -> None:
    world = World(1, start_ticks=0)
    world.add_service(service_spec(replicas=200))
    world.tick()
    for task in world.state.tasks:
        world.fail(task)
    world.look()
    assert calls_again(world.reap, world.view) < 100


def test_a_pulled_image_and_a_new_service_cost_no_look_at_other_tasks(monkeypatch) -> None:
    world = World(3, start_ticks=0)
    world.add_service(service_spec(image="busybox:1@sha256:a"))
    world.tick()
    before = told(world, {"sha256:a": frozenset({"n1"})})
    world.add_service(service_spec("other", 0))
    monkeypatch.delattr(Assignments, "_task_items")
    after = told(world, {"sha256:a": frozenset({"n1", "n2"})}, before)
    puts, removes = after.news(before.of(NodeId("n2")), after.of(NodeId("n2")))
    assert not puts
    assert "sha256:a" in [key.id for key in removes]


def test_a_new_service_costs_no_look_at_each_service_for_each_network() -> None:
    def calls(count: int) -> int:
        world = World(1, start_ticks=0)
        for name in map("s{}".format, range(count)):
            world.add_service(on_network(service_spec(name, 1), world.add_network(name)))
        world.tick()
        before = told(world, {})
        world.add_service(service_spec())
        return calls_of(told, world, {}, before)

    assert calls(100) < 12 * calls(10)


def test_an_image_that_needs_a_copy_costs_no_look_at_each_node() -> None:
    def calls(count: int) -> int:
        state = World(count).state
        holders = {f"sha256:{node}": frozenset({node}) for node in state.nodes}
        return calls_of(find_holders, state, dict.fromkeys(holders, "name"), holders)

    assert calls(100) < 12 * calls(10)


def test_a_virtual_ip_costs_no_call_for_each_that_is_taken() -> None:
    world = World(1)
    network = world.add_network("shop")
    for number in range(200):
        id_ = world.add_service(on_network(service_spec(f"s{number}", 0), network))
        world.write(dataclasses.replace(world.state.services[id_], created_at=number))
    assert calls_of(Allocator(world.state, world.rng).address, network.id) < 200


def test_what_a_network_uses_costs_no_call_for_the_tasks_of_others() -> None:
    world = World(1, start_ticks=0)
    small, large = world.add_network("small"), world.add_network("large")
    world.add_service(on_network(service_spec("small", 1), small))
    world.add_service(on_network(service_spec("large", 200), large))
    world.tick()
    assert calls_of(Allocator(world.state, world.rng).in_use, small) < 200


def test_a_new_subnet_parses_no_other_again(monkeypatch) -> None:
    world = World(1)
    for number in range(20):
        world.add_network(f"net{number}")
    made = Mock(wraps=IPv4Network.__init__)
    monkeypatch.setattr(IPv4Network, "__init__", lambda own, *more: made(own, *more))
    world.add_network("more")
    assert made.call_count < 10


@pytest.mark.parametrize("asked", [("node.labels.site=={}",), ("node.id!=x", 1 << 60)])
def test_a_new_node_has_no_spec_of_a_waiting_task_read_again(monkeypatch, asked) -> None:
    world, misfits = waiting(10, *asked), scheduler.Misfits()
    list(scheduler.schedule_in_steps(world.view, straight, misfits=misfits))
    world.add_node("n11")
    expected = scheduler.schedule(world.view)
    monkeypatch.delattr(scheduler, "read_version")
    assert at_once(scheduler.schedule_in_steps(world.view, straight, misfits=misfits)) == expected


def test_an_update_costs_no_call_for_places_that_are_done_or_far_from_their_turn() -> None:
    world, config = World(2, start_ticks=0), UpdateConfig(parallelism=250, monitor=1.0)
    web = world.add_service(service_spec(replicas=500))
    world.tick()
    spec = service_spec(replicas=500, image="busybox:2")
    world.update(web, dataclasses.replace(spec, update=config))
    world.look()
    world.update(web, dataclasses.replace(spec, update=UpdateConfig(monitor=1.0)))
    world.tick(8)
    assert 250 < world.images(web).count("busybox:2") < 300
    assert calls_again(world.reconcile, world.view) < 500


def test_tasks_that_were_given_up_with_their_node_cost_no_call_each() -> None:
    world = World(2, start_ticks=0)
    world.add_service(service_spec(replicas=200))
    world.tick()
    world.lose("n1")
    world.tick(3)
    assert calls_again(world.reconcile, world.view) < 100


def test_an_update_whose_task_finds_no_node_costs_no_call_for_each_place() -> None:
    world = running(3000)
    (web,) = world.state.services.values()
    world.tick()
    world.update(web.id, with_task(web.spec, reservations=Resources(memory_bytes=1 << 60)))
    world.look()
    assert world.explanations
    assert calls_again(world.reconcile, world.view) < 3000
    assert calls_again(world.schedule, world.view) < 3000
