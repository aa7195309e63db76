"""The roster, which follows the changes from view to view, and whose ports are the measure."""

from __future__ import annotations

import dataclasses

import pytest

from swarmlet.manager.decisions import at_once
from swarmlet.manager.filters import version_id
from swarmlet.manager.nodetasks import by_node_of
from swarmlet.manager.view import View
from swarmlet.model import Desired, ReplicatedJob, TaskState
from tests.manager.test_simulation import act
from tests.manager.world import World, service_spec


def made(view, before=None):
    return at_once(by_node_of(view, before))


def stirred(world: World) -> View:
    """The view after some tasks have told something else; of some nodes nothing may be known."""
    rng = world.rng
    for task in world.running():
        if rng.random() < 0.2:
            ready, listens = rng.random() < 0.8, rng.choice([None, 0, 1, 1, 2])
            world.observe(task.id, TaskState.RUNNING, ready=ready, listens=listens)
    view = world.view
    return dataclasses.replace(
        view,
        observations={id_: seen for id_, seen in view.observations.items() if rng.random() < 0.7},
        reported=frozenset(node for node in sorted(view.reported) if rng.random() < 0.7),
        led_from=rng.choice([view.led_from, 10**6, 10**6, 10**6]),
    )


@pytest.mark.parametrize("seed", range(5))
def test_a_group_is_the_one_of_before_just_if_nothing_in_it_has_changed(seed: int) -> None:
    world = World(4, seed=seed)
    world.add_network("shop")
    world.add_network("ingress", ingress=True)
    old = world.view
    before = made(old)
    for number in range(60):
        act(world, number)
        world.tick(world.rng.randint(0, 3))
        view = stirred(world)
        roster, anew = made(view, before), made(view)
        assert roster.on_node == anew.on_node
        assert roster.on_network == anew.on_network
        assert roster.stopping == anew.stopping
        assert roster.listens == anew.listens
        unended = {version_id(task) for task in view.state.tasks.values() if task.outcome is None}
        assert roster.unended == unended
        assert (roster.unended is before.unended) == (unended == before.unended) or (
            view.led_from != old.led_from
        )
        assert before.on_node == made(old).on_node, "it is still in use"
        for key, tasks in roster.on_network.items():
            were = before.on_network.get(key, {})
            is_same = tasks.keys() == were.keys() and all(
                task is were[id_][0]
                and view.is_ready(task) == old.is_ready(task)
                and view.is_presumed_ready(task) == old.is_presumed_ready(task)
                and view.is_lost(task) == old.is_lost(task)
                for id_, (task, _) in tasks.items()
            )
            assert (tasks is were) == (is_same and view.led_from == old.led_from)
        old, before = view, roster


def test_the_tasks_of_a_job_are_no_measure() -> None:
    world = World(1)
    mode = ReplicatedJob(completions=2, concurrent=1)
    world.add_service(dataclasses.replace(service_spec(), mode=mode))
    world.tick(8)
    (task,) = world.running()
    world.observe(task.id, TaskState.RUNNING, ready=True, listens=1)
    assert not made(world.view).listens


def test_a_task_that_was_given_up_with_its_node_is_no_measure() -> None:
    world = World(2)
    service = world.add_service(service_spec(replicas=1))
    world.tick(8)
    (lost,) = world.running()
    world.lose(lost.node)
    world.observe(lost.id, TaskState.RUNNING, ready=True, listens=1)
    before = made(world.view)
    assert before.listens == {service: 1}, "its replacement is waited for"
    world.write(dataclasses.replace(lost, desired=Desired.SHUTDOWN))
    assert not made(world.view, before).listens
