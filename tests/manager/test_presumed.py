"""What a leader makes of the tasks of nodes that have told it nothing yet."""

from __future__ import annotations

from dataclasses import replace

import pytest

from swarmlet.agent.persistence import NOTHING, UnreadyNote
from swarmlet.cluster.assignment import Assignment, Receiver, load
from swarmlet.cluster.session import Assign, EndpointView, Item, Kind
from swarmlet.manager.assignments import Assignments
from swarmlet.manager.view import View
from swarmlet.model import Desired, NodeId, TaskState
from tests.manager.world import World, on_network, service_spec


def serving() -> World:
    world = World(2)
    world.add_service(on_network(service_spec("web", replicas=2), world.add_network("shop")))
    world.tick(8)
    world.led_from = world.state.index + 1
    return world


def unheard(world: World) -> View:
    return replace(world.view, observations={}, reported=frozenset())


def whole(assignments: Assignments) -> Assign:
    items = assignments.of(NodeId("n1")).items()
    puts = tuple(Item(key.kind, key.id, body) for key, body in items.items())
    return Assign(sequence=1, epoch=1, index=1, full=True, done=True, puts=puts)


@pytest.mark.parametrize("is_from_disk", [False, True])
def test_nodes_go_by_the_last_leader_until_the_new_one_has_heard(is_from_disk: bool) -> None:
    world, node = serving(), Receiver(Assignment())
    cold = world.running()[0].id

    def unready() -> list[str]:
        return [e.task for e in node.current.all(Kind.ENDPOINT, EndpointView) if not e.ready]

    world.observe(cold, TaskState.RUNNING, ready=False)
    node.receive(whole(Assignments(world.view, {})))
    node.current = replace(node.current, remembered=is_from_disk)
    guessed = Assignments(unheard(world), {})
    assert node.receive(whole(guessed)) == NOTHING or is_from_disk
    assert unready() == ([] if is_from_disk else [cold])

    world.observe(cold, TaskState.RUNNING, ready=True)
    heard = node.receive(whole(Assignments(world.view, {}, before=guessed)))
    assert unready() == []
    assert (heard == NOTHING) == is_from_disk


@pytest.mark.parametrize("has_rebooted", [False, True])
def test_a_daemon_goes_by_what_the_last_one_was_told(tmp_path, has_rebooted):
    world, node = serving(), Receiver(Assignment())
    first, second = (task.id for task in world.running())
    world.observe(first, TaskState.RUNNING, ready=False)
    node.receive(whole(Assignments(world.view, {})))
    on_disk = load(1, 1, node.current.items)
    world.observe(first, TaskState.RUNNING, ready=True)
    world.observe(second, TaskState.RUNNING, ready=False)
    node.receive(whole(Assignments(world.view, {})))
    UnreadyNote(tmp_path, "boot").keep(node.current)

    node = Receiver(UnreadyNote(tmp_path, "other" if has_rebooted else "boot").complete(on_disk))
    node.receive(whole(Assignments(unheard(world), {})))
    ready = {e.task: e.ready for e in node.current.all(Kind.ENDPOINT, EndpointView)}
    assert ready == {first: True, second: has_rebooted}


def test_a_task_that_waits_for_its_start_does_not_run() -> None:
    world = serving()
    view, task = unheard(world), replace(world.running()[0], desired=Desired.READY)
    assert not view.is_ready(task)
    assert view.status_of(task).state < TaskState.RUNNING
