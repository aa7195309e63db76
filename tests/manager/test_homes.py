"""A task with a volume of its node is replaced on that node, where nothing speaks against it."""

from dataclasses import replace

import pytest

from swarmlet.model import (
    ContainerTemplate,
    EndpointSpec,
    Mount,
    MountType,
    PortConfig,
    PublishMode,
    UpdateOrder,
    UpdatePhase,
)
from tests.manager.test_updater import rolling
from tests.manager.world import World, service_spec, with_task

DATA = Mount(type=MountType.VOLUME, source="data", target="/data")
HOST_PORTS = (PortConfig(target=1, published=1, mode=PublishMode.HOST),)


def start(world, replicas=1, mount=DATA, ports=(), **update):
    container = ContainerTemplate(image="db:1", mounts=(mount,))
    spec = with_task(service_spec("db", replicas=replicas), container=container)
    db = world.add_service(
        replace(spec, endpoint=EndpointSpec(ports=ports), update=rolling(**update))
    )
    world.tick(6)
    return db


def places(world, db):
    return {task.slot: task.node for task in world.running(db)}


def updated(world, db):
    world.update(db, with_task(world.state.services[db].spec, force_update=1))
    world.tick(100)
    assert world.phase(db) is UpdatePhase.COMPLETED
    return places(world, db)


def on_a_busy_node(**options):
    """Its one task is on n1, and n2 has less to do."""
    world = World(1)
    db = start(world, **options)
    world.add_service(service_spec())
    world.tick(6)
    world.add_node("n2")
    return world, db


@pytest.mark.parametrize("replicas", [2, 6, 7])
def test_slots_that_are_updated_together_do_not_swap(replicas):
    world = World(3)
    db = start(world, replicas, parallelism=0)
    assert places(world, db) == updated(world, db)


@pytest.mark.parametrize(
    ("options", "node"),
    [
        ({}, "n1"),
        ({"ports": HOST_PORTS}, "n1"),
        ({"order": UpdateOrder.START_FIRST}, "n2"),
        ({"mount": replace(DATA, source="")}, "n2"),
        ({"mount": replace(DATA, driver_options={"type": "nfs", "device": ":/data"})}, "n2"),
    ],
)
def test_data_counts_for_more_than_an_idle_node(options, node):
    assert updated(*on_a_busy_node(**options)) == {1: node}


def test_a_task_that_fails_stays_until_it_has_failed_too_often():
    (world, db), nodes = on_a_busy_node(), []
    for _ in range(5):
        world.fail(world.running(db)[0].id)
        world.tick(50)
        nodes += world.nodes_of(db)
    assert (nodes[0], nodes[-1]) == ("n1", "n2")


def test_a_predecessor_that_hangs_on_to_its_port_is_not_waited_for_without_end(monkeypatch):
    world, db = on_a_busy_node(ports=HOST_PORTS)
    (old,), act = world.running(db), world._agent
    monkeypatch.setattr(world, "_agent", lambda task: task.id == old.id or act(task))
    assert updated(world, db) == {1: "n2"}


def test_a_drain_moves_it():
    world, db = on_a_busy_node()
    world.drain("n1")
    world.tick(30)
    assert places(world, db) == {1: "n2"}


def test_a_forced_update_still_spreads_crowded_tasks():
    world = World(1)
    db = start(world, 4)
    world.add_node("n2")
    assert sorted(updated(world, db).values()) == ["n1", "n1", "n2", "n2"]
