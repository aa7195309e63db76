"""A census that has followed says what a new one says, and one change costs one change."""

from __future__ import annotations

import dataclasses
import gc
import sys
from unittest.mock import Mock

import pytest

from swarmlet.cluster.session import HostView
from swarmlet.manager import orchestrator, reaper, scheduler, taskindex
from swarmlet.manager.decisions import at_once
from swarmlet.manager.errorboundary import ErrorBoundary
from swarmlet.manager.filters import read_version
from swarmlet.manager.taskindex import ServiceTasks, TaskIndex, index_of
from swarmlet.manager.view import View
from swarmlet.model import ReplicatedJob, Resources
from tests.manager.leading import NO_FILES
from tests.manager.test_simulation import act
from tests.manager.world import World, on_network, service_spec, with_task
from tests.seeds import fresh


def contents(task_index: TaskIndex, view: View):
    found = {name: value for name, value in vars(task_index).items() if not name.startswith("_")}
    found["by_service"] = {
        id_: vars(service_tasks) for id_, service_tasks in task_index.by_service.items()
    }
    counted = list(at_once(task_index.loads(view)).items())
    return found, counted, vars(task_index._address_counts)


def assert_as_new(world: World) -> None:
    view = world.view
    followed, new = at_once(index_of(view, world.task_index)), at_once(index_of(view))
    assert contents(followed, view) == contents(new, view)


@pytest.mark.parametrize("seed", [*range(3), *fresh("census", 2)])
def test_it_is_as_a_new_one_whatever_has_happened(seed: int) -> None:
    world = World(4, seed=seed)
    world.add_network("shop")
    world.add_network("ingress", ingress=True)
    job = dataclasses.replace(service_spec("job"), mode=ReplicatedJob(completions=9, concurrent=2))
    world.add_service(job)
    rng = world.rng
    for number in range(120):
        act(world, number)
        if rng.random() < 0.3 and (running := world.running()):
            world.complete(rng.choice(running).id)
        if rng.random() < 0.1:
            world.hosts[rng.choice([*world.state.nodes])] = HostView(bridge_ports=number)
        world.tick(rng.randint(0, 3))
        assert_as_new(world)
        view = world.view
        for followed, new in (world.reap, reaper.reap), (world.reconcile, orchestrator.reconcile):
            # Places come in the order in which they were first seen.
            assert sorted(map(repr, followed(view))) == sorted(map(repr, new(view)))
        assert world.schedule(view) == scheduler.schedule(view)


def test_a_place_that_was_decided_but_not_written_takes_no_room() -> None:
    world = World(1)
    world.add_service(with_task(service_spec(replicas=1), reservations=Resources(nano_cpus=10**9)))
    world._enact(world.reconcile(world.view))
    for _ in range(2):
        places, reasons = world.schedule(world.view)
        assert (len(places), reasons) == (1, {})


def test_tasks_are_counted_again_if_their_version_takes_something_else() -> None:
    world = World(1)
    web = world.add_service(service_spec())
    world.tick(3)
    row = world.state.services[web]
    spec = with_task(row.spec, reservations=Resources(memory_bytes=100))
    world.write(dataclasses.replace(row, spec=spec))
    assert_as_new(world)
    (load,) = at_once(world.task_index.loads(world.view)).values()
    assert load.memory_bytes == 300


def test_one_that_failed_half_way_begins_again(monkeypatch) -> None:
    world = World(2)
    world.add_service(on_network(service_spec(), world.add_network("shop")))
    world.tick()
    with monkeypatch.context() as patch:
        patch.setattr(ServiceTasks, "change", Mock(side_effect=MemoryError))
        with pytest.raises(MemoryError):
            world.look()
    assert world.task_index.address_counts_in(world.state) is None
    assert_as_new(world)


def test_a_spec_that_cannot_be_read_stops_no_other_service(monkeypatch) -> None:
    def read(state, task):
        if task.service == bad:
            raise RecursionError
        return read_version(state, task)

    world = World(1)
    bad = world.add_service(service_spec("bad", 1))
    world.tick(4)
    world.change_leader()
    world.add_service(service_spec("good", 1))
    world._enact(world.reconcile(world.view))
    with monkeypatch.context() as patch:
        patch.setattr(taskindex, "read_version", read)
        attempts = ErrorBoundary(NO_FILES)
        places, _ = at_once(scheduler.schedule_in_steps(world.view, attempts, world.task_index))
    assert len(places) == 1
    assert [id_ for _, id_ in attempts.failed] == [task.id for task in world.tasks(bad)]
    assert_as_new(world)


def test_an_address_that_is_not_one_stops_no_other_task() -> None:
    world = World(1)
    web = world.add_service(on_network(service_spec(replicas=1), world.add_network("shop")))
    world.tick(4)
    (task,) = world.running()
    endpoint = dataclasses.replace(task.endpoints[0], address="nonsense")
    world.write(dataclasses.replace(task, endpoints=(endpoint,)))
    spec = world.state.services[web].spec
    world.update(web, dataclasses.replace(spec, mode=service_spec(replicas=2).mode))
    world.tick(4)
    assert len(world.running()) == 2


def lines_in(work) -> int:
    """Each round of a loop counts, also of one that calls nothing."""
    count = 0

    def trace(_frame, event, _argument):
        nonlocal count
        count += event == "line"
        return trace

    before = sys.gettrace()
    gc.disable()  # else what earlier tests have left may be finalized here
    sys.settrace(trace)
    try:
        work()
    finally:
        sys.settrace(before)
        gc.enable()
    return count


@pytest.mark.parametrize("mode", [None, ReplicatedJob])
def test_a_failed_task_is_replaced_without_a_look_at_the_others(mode) -> None:
    def lines(others: int) -> int:
        world = World(others // 100, start_ticks=0)
        for name, tasks in ("large", others), ("small", 1):
            spec = with_task(service_spec(name, tasks), reservations=Resources(memory_bytes=1))
            if mode:
                spec = dataclasses.replace(spec, mode=mode(completions=tasks, concurrent=tasks))
            spec = on_network(spec, world.add_network(name, subnet=f"10.{tasks % 99}.0.0/16"))
            small = world.add_service(spec)
        world.tick(2)
        world.look()
        (failed,) = world.tasks(small)
        world.fail(failed.id)
        count = lines_in(world.look)
        successor = world.tasks(small)[-1]
        assert world.state.tasks[failed.id].outcome
        assert successor.id != failed.id
        assert successor.endpoints
        return count

    assert lines(2000) - lines(200) < 1800
