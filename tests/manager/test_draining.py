"""A task hears that it is to stop when no load balancer sends to it any more."""

from __future__ import annotations

import math
from dataclasses import replace

import pytest

from swarmlet.cluster.session import ItemKey, Kind, TaskAssignment
from swarmlet.cluster.state import SCHEMA
from swarmlet.manager.assignments import Assignments
from swarmlet.manager.decisions import at_once
from swarmlet.manager.draining import HELD_SECONDS_MAX, Draining, Position
from swarmlet.manager.nodetasks import by_node_of
from swarmlet.model import Desired, NodeState, Task
from swarmlet.util.codec import unpack_untrusted
from tests.manager.world import World, on_network, service_spec


def leaving() -> tuple[World, Task]:
    """A world in which a task is to stop that was ready; its agent knows nothing of it yet."""
    world = World(3)
    shop = world.add_network("shop")
    service = world.add_service(on_network(service_spec(replicas=2), shop))
    world.tick(8)
    before = {task.id: task for task in world.running(service)}
    world.update(service, on_network(service_spec(replicas=1), shop))
    world.look()
    (task,) = (
        t for t in world.state.tasks.values() if t.id in before and t.desired > Desired.RUNNING
    )
    return world, task


def step(draining: Draining, world: World, agents: list[Position], now: float) -> None:
    draining.step(world.view, at_once(by_node_of(world.view)).stopping.values(), agents, now)


def told(world: World, task: Task, draining: Draining) -> TaskAssignment:
    plan = Assignments(world.view, {}, leaving=draining.leaving).of(task.node)
    return unpack_untrusted(TaskAssignment, plan.items()[ItemKey(Kind.TASK, task.id)])


def test_it_waits_for_the_slowest_load_balancer() -> None:
    world, task = leaving()
    draining, version = Draining(), task.version
    quick = Position(told=version, changed=version, applied=version)
    slow = Position(told=version, changed=version, applied=version - 1)
    unconcerned = Position(told=version + 5, changed=1, applied=1)
    step(draining, world, [quick, slow, unconcerned], 0.0)
    assert draining.is_waiting
    assert told(world, task, draining).desired is Desired.RUNNING
    slow.applied = version
    step(draining, world, [quick, slow, unconcerned], 1.0)
    assert not draining.is_waiting
    assert told(world, task, draining).desired is Desired.REMOVE
    assert told(world, task, draining).drained
    unconcerned.changed = version + 5
    step(draining, world, [quick, slow, unconcerned], 1.1)
    assert told(world, task, draining).desired is Desired.REMOVE, "later news do not take it back"


def test_it_does_not_wait_for_one_that_hangs_or_never_says() -> None:
    world, task = leaving()
    draining, version = Draining(), task.version
    hangs = Position(told=version, changed=version, applied=1)
    step(draining, world, [hangs], 0.0)
    assert told(world, task, draining).desired is Desired.RUNNING
    step(draining, world, [hangs], HELD_SECONDS_MAX)
    assert told(world, task, draining).desired is Desired.REMOVE
    assert not told(world, task, draining).drained, "so its node waits for a moment"
    older = Position(told=version, changed=version)
    step(draining, world, [older], 0.0)
    assert told(world, task, draining).desired is Desired.REMOVE


def test_one_that_hangs_is_waited_for_once_until_it_has_caught_up() -> None:
    world, task = leaving()
    first, version = Draining(), task.version
    hangs = Position(told=version, changed=version, applied=1)
    step(first, world, [hangs], 5.0)
    assert first.deadline == 5.0 + HELD_SECONDS_MAX
    step(first, world, [hangs], first.deadline)
    assert first.deadline == math.inf

    second, slow = Draining(), Position(told=version, changed=version, applied=1)
    step(second, world, [hangs, slow], 20.0)
    assert second.is_waiting, "others are still waited for"
    slow.applied = version
    step(second, world, [hangs, slow], 20.1)
    assert told(world, task, second).desired is Desired.REMOVE
    assert not told(world, task, second).drained

    hangs.overdue, hangs.applied = version - 1, version - 1  # it has caught up, and lags again
    step(second, world, [hangs, slow], 20.2)
    assert told(world, task, second).desired is Desired.REMOVE, "a stop is not taken back"
    third = Draining()
    step(third, world, [hangs, slow], 30.0)
    assert third.is_waiting


@pytest.mark.parametrize("end", ["it follows", "it is down", "it is late", "an older release"])
def test_a_node_whose_daemon_restarts_is_waited_for(end):
    world, task = leaving()
    draining, version = Draining(), task.version
    away = next(node for node in world.state.nodes.values() if node.id != task.node)
    world.write(replace(away, facts=replace(away.facts, schema=SCHEMA)))
    followed = Position(told=version, changed=version, applied=version)
    sessions = dict.fromkeys(world.state.nodes.keys() - {away.id}, followed)

    def waits(now=0.0):
        step(draining, world, draining.positions(world.view, sessions), now)
        return draining.is_waiting

    assert waits()
    sessions[away.id] = Position()  # it is back, and has said nothing yet
    assert waits()
    if end == "it follows":
        sessions[away.id] = followed
    elif end == "it is down":
        del sessions[away.id]
        world.write(replace(away, state=NodeState.DOWN))
    elif end == "an older release":
        world.write(replace(away, facts=replace(away.facts, schema=7)))
    assert not waits(HELD_SECONDS_MAX if end == "it is late" else 1.0)
    assert told(world, task, draining).drained is (end in ("it follows", "it is down"))
