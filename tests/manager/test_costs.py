"""The leader's loops with one large service: work is in proportion to its tasks, and done in steps.

Work is counted in calls of functions, which are the same on any machine.
"""

from __future__ import annotations

import copy
import dataclasses
import gc
import sys
from functools import cache, partial
from unittest.mock import Mock

import pytest
import trio

from swarmlet.cluster.state import Draft
from swarmlet.manager import leadership, networks, orchestrator, reaper, scheduler
from swarmlet.manager.assignmentitems import Endpoints
from swarmlet.manager.assignments import Assignments
from swarmlet.manager.decisions import TASKS_A_STEP, Decisions, at_once, straight
from swarmlet.manager.draining import Draining, Position
from swarmlet.manager.errors import Conflicting
from swarmlet.manager.nodetasks import by_node_of
from swarmlet.manager.ports import Ports
from swarmlet.manager.view import slot_key
from swarmlet.model import (
    EndpointSpec,
    NodeId,
    Placement,
    PortConfig,
    PublishMode,
    ReplicatedJob,
    Resources,
    TaskState,
    UpdateConfig,
)
from tests.manager.world import World, on_network, service_spec, with_task

MANY = 3 * TASKS_A_STEP


def calls_in(steps) -> list[int]:
    counts = [0]

    def count(frame, event, _argument):
        # That one only reads a field.
        counts[-1] += event == "call" and frame.f_code is not slot_key.__code__

    gc.disable()  # else what earlier tests have left may be finalized here
    sys.setprofile(count)
    try:
        for _ in steps:
            counts += [0]
    finally:
        sys.setprofile(None)
        gc.enable()
    return counts


@cache
def _running(replicas: int) -> World:
    world = World(10, start_ticks=0)
    network = world.add_network("shop", subnet="10.1.0.0/16")
    world.add_service(on_network(service_spec(replicas=replicas), network))
    world.tick()
    return world


def running(replicas: int) -> World:
    world = copy.copy(_running(replicas))
    world.change_leader()  # what it is told from now on is this one's alone
    assert len(world.running()) == replicas
    return world


def updated(replicas: int, **changes) -> World:
    world = running(replicas)
    (service,) = world.state.services.values()
    world.update(service.id, dataclasses.replace(service.spec, **changes))
    return world


def replaced(replicas: int) -> World:
    return updated(
        replicas, task=service_spec(image="busybox:2").task, update=UpdateConfig(parallelism=0)
    )


def reconciled(world: World):
    return orchestrator.reconcile_in_steps(world.view, straight)


def giving_up(replicas: int):
    return reconciled(updated(replicas, mode=service_spec(replicas=0).mode))


def replacing(replicas: int):
    return reconciled(replaced(replicas))


def waiting_for_the_old(replicas: int):
    world = replaced(replicas)
    world._enact(orchestrator.reconcile(world.view))
    assert len(world.state.tasks) == 2 * replicas
    return reconciled(world)


def passing_those_without_room(replicas: int):
    world = running(replicas)
    (service,) = world.state.services.values()
    spec = with_task(service.spec, placement=Placement(max_replicas_per_node=replicas // 10))
    world.write(dataclasses.replace(service, spec=spec))
    more = dataclasses.replace(spec, mode=service_spec(replicas=replicas + replicas // 10).mode)
    world.update(service.id, with_task(more, force_update=1))
    world.look()
    assert len(world.explanations) == replicas // 10
    return reconciled(world)


def beginning_a_job(replicas: int):
    world = World(1)
    world.add_service(
        dataclasses.replace(
            service_spec(), mode=ReplicatedJob(completions=replicas, concurrent=replicas)
        )
    )
    return reconciled(world)


def placing(replicas: int):
    world = World(replicas // 10)
    world.add_service(service_spec(replicas=replicas))
    world._enact(orchestrator.reconcile(world.view))
    return scheduler.schedule_in_steps(world.view, straight)


def reaping(replicas: int):
    world = running(replicas)
    for task in world.state.tasks:
        world.fail(task)
    return reaper.reap_in_steps(world.view, straight)


def telling(replicas: int):
    return Assignments(running(replicas).view, {}).prepare()


def listing(replicas: int):
    return by_node_of(running(replicas).view)


@pytest.mark.parametrize(
    "loop",
    [
        giving_up,
        replacing,
        waiting_for_the_old,
        passing_those_without_room,
        beginning_a_job,
        placing,
        reaping,
        telling,
        listing,
    ],
)
def test_ten_times_the_tasks_are_ten_times_the_work_in_several_steps(loop) -> None:
    few, many = calls_in(loop(MANY // 10)), calls_in(loop(MANY))
    assert 5 * sum(few) < sum(many) < 12 * sum(few)
    assert max(many) < 0.7 * sum(many)


@pytest.mark.parametrize("loop", [giving_up, listing])
def test_a_step_does_not_grow_with_the_tasks(loop) -> None:
    assert max(calls_in(loop(MANY))) < 1.5 * max(calls_in(loop(TASKS_A_STEP)))


def test_draining_costs_the_tasks_that_stop_and_the_nodes_but_not_each_pair() -> None:
    def calls(world: World, agents: list[Position]) -> int:
        for task in world.state.tasks:
            world.observe(task, TaskState.RUNNING, ready=True)
        view, draining = world.view, Draining()
        stopping = at_once(by_node_of(view)).stopping
        count = sum(calls_in(map(partial(draining.step, view, stopping.values(), agents), [0])))
        assert draining.leaving == dict.fromkeys(stopping, True)
        return count

    nodes = [Position(told=10**6, changed=1, applied=1)] * 100
    assert calls(running(MANY), nodes) < MANY / 10
    world = updated(MANY, mode=service_spec(replicas=0).mode)
    world._enact(orchestrator.reconcile(world.view))
    assert MANY < calls(world, nodes) < 10 * MANY


@pytest.mark.parametrize("spread", [(), ("node.hostname",)])
def test_ten_times_the_services_on_ten_times_the_nodes_are_ten_times_the_work(spread) -> None:
    def calls(count: int) -> int:
        """Each has a network, a port and a size of its own, and yet they ask the same of a node."""
        world = World(5 * count)
        for number in range(1, count + 1):
            port = PortConfig(target=80, published=number, mode=PublishMode.HOST)
            spec = with_task(
                on_network(service_spec(f"s{number}", 10), world.add_network(f"net{number}")),
                reservations=Resources(memory_bytes=number),
                placement=Placement(spread=spread, max_replicas_per_node=number),
            )
            world.add_service(dataclasses.replace(spec, endpoint=EndpointSpec(ports=(port,))))
        world._enact(orchestrator.reconcile(world.view))
        return sum(calls_in(scheduler.schedule_in_steps(world.view, straight)))

    assert calls(40) < 12 * calls(4)


def test_one_change_on_a_large_network_is_not_worked_out_for_all_tasks(monkeypatch) -> None:
    world = running(MANY)
    before = None
    for _ in range(2):  # also after a view in which nothing had changed
        before = Assignments(world.view, {}, before=before)
        list(before.prepare())
    world.observe(next(iter(world.state.tasks)), TaskState.RUNNING, ready=False)
    made = Mock(wraps=Endpoints._endpoint)
    monkeypatch.setattr(Endpoints, "_endpoint", lambda own, *more: made(own, *more))
    list(Assignments(world.view, {}, before=before).prepare())
    assert made.call_count == 1


def test_one_change_is_told_with_fewer_calls_than_there_are_tasks() -> None:
    world = running(MANY)
    for task in world.state.tasks:
        world.observe(task, TaskState.RUNNING, ready=True, listens=1)

    def tell(before):
        made.append(Assignments(world.view, holders, before=before))
        yield from made[-1].prepare()
        yield from map(made[-1].of, world.state.nodes)

    made: list[Assignments] = []
    holders: dict[str, frozenset[NodeId]] = {}
    list(tell(None))
    world.observe(task, TaskState.RUNNING, ready=False)
    assert sum(calls_in(tell(made[0]))) < MANY


def test_a_new_service_is_worked_out_for_its_node_and_for_no_other_network(monkeypatch) -> None:
    world = running(MANY // 10)
    holders: dict[str, frozenset[NodeId]] = {}
    before = Assignments(world.view, holders)
    assert all(len(before.of(node).shared) > 1 for node in world.state.nodes)
    small = world.add_service(service_spec(name="small", replicas=1))
    world.tick()
    (task,) = (task for task in world.state.tasks.values() if task.service == small)
    world.observe(task.id, TaskState.RUNNING, ready=True, listens=1)
    after = Assignments(world.view, holders, before=before)
    own, network = Mock(wraps=after._own), Mock(wraps=after._network_items)
    monkeypatch.setattr(after, "_own", own)
    monkeypatch.setattr(after, "_network_items", network)
    for node in world.state.nodes:
        after.of(node)
    assert [call.args[1] for call in own.call_args_list] == [task.node]
    assert not network.called


def test_a_change_of_one_service_packs_no_task_of_another(monkeypatch) -> None:
    world = running(MANY // 10)
    small = world.add_service(service_spec(name="small", replicas=1))
    world.tick()

    def told(before):
        assignments = Assignments(world.view, {}, before=before)
        for node in world.state.nodes:
            assignments.of(node)
        return assignments

    before = told(told(None))
    world.update(small, service_spec(name="small", replicas=2))
    world.tick()
    made = Mock(wraps=Assignments._assignment)
    monkeypatch.setattr(Assignments, "_assignment", lambda own, *more: made(own, *more))
    told(before)
    assert [call.args[1].service for call in made.call_args_list] == [small]


@pytest.mark.parametrize("mode", PublishMode)
def test_ten_times_the_ports_to_choose_are_ten_times_the_work(mode) -> None:
    def publish(count):
        world = World(1)
        ports = tuple(PortConfig(target=1 + number, mode=mode) for number in range(count))
        spec = dataclasses.replace(service_spec(replicas=1), endpoint=EndpointSpec(ports=ports))
        web = world.add_service(spec)
        world.tick(3)
        assert world.running(web)
        world.update(web, dataclasses.replace(spec, labels={"changed": ""}))
        yield

    assert sum(calls_in(publish(1000))) < 12 * sum(calls_in(publish(100)))


def test_a_service_that_needs_nothing_costs_a_look_few_calls() -> None:
    def calls(count: int) -> int:
        world = World(1, start_ticks=0)
        for number in range(count):
            world.add_service(service_spec(f"s{number}", 1))
        world.tick()
        world.look()
        return sum(
            calls_in(orchestrator.reconcile_in_steps(world.view, straight, world.task_index))
        )

    assert calls(110) - calls(10) < 100 * 8


def test_a_report_of_a_task_costs_no_look_at_the_image_of_each_service() -> None:
    def calls(count: int) -> int:
        world = World(1, start_ticks=0)
        for number in range(count):
            world.add_service(service_spec(f"s{number}", 1))
        world.tick()
        before = Assignments(world.view, {})
        list(before.prepare())
        world.observe(next(iter(world.state.tasks)), TaskState.RUNNING, ready=False)
        return sum(calls_in(Assignments(world.view, {}, before=before).prepare()))

    assert calls(110) - calls(10) < 100


async def test_others_have_their_turn_between_the_steps_of_a_role() -> None:
    happened = []

    def steps():
        for _ in range(5):
            happened.append("step")
            yield
        return Decisions()

    async def other():
        happened.append("other")

    async with trio.open_nursery() as nursery:
        nursery.start_soon(other)
        await leadership.in_turns(steps())
    assert happened[-1] == "step"


def test_a_prune_looks_at_the_tasks_once_for_all_networks():
    world = running(MANY)
    (shop,) = world.state.networks
    unused = [world.add_network(f"n{number}").id for number in range(10)]

    def prune(ids):
        yield networks.remove_all(world.state, Draft(world.state), ids)

    assert sum(calls_in(prune(unused))) < 2 * sum(calls_in(prune(unused[:1])))
    with pytest.raises(Conflicting, match="network shop is in use"):
        list(prune([*unused, shop]))


def test_a_service_without_ports_is_checked_without_a_look_at_the_tasks():
    world = running(MANY)
    tasks = Mock(wraps=world.state.tasks)
    state = Mock(wraps=world.state, tasks=tasks, services=world.state.services)
    state.cluster, state.nodes = world.state.cluster, world.state.nodes
    Ports(state).choose(service_spec("other"), None)
    assert not tasks.values.called
    published = EndpointSpec(ports=(PortConfig(target=80),))
    Ports(state).choose(dataclasses.replace(service_spec("other"), endpoint=published), None)
    assert tasks.values.call_count == 1


def test_a_change_of_one_task_makes_no_attempt_at_the_others_of_its_node() -> None:
    world = running(MANY // 10)
    holders: dict[str, frozenset[NodeId]] = {}
    task, *others = world.running()
    before = Assignments(world.view, holders)
    before.of(task.node)
    world.fail(task.id)
    world.tick()
    attempt = Mock(wraps=straight)
    after = Assignments(world.view, holders, attempt, before)
    assert after.of(task.node).own == Assignments(world.view, holders).of(task.node).own
    tried = {call.args[0].id for call in attempt.call_args_list}
    assert task.id in tried
    assert not tried & {other.id for other in others}
