"""A task whose volume is a cache is replaced on the same node, where nothing speaks against it."""

from dataclasses import replace

import pytest

from swarmlet.model import (
    Availability,
    ContainerTemplate,
    EndpointSpec,
    Mount,
    MountType,
    OfflinePolicy,
    Placement,
    PortConfig,
    PublishMode,
    Replicated,
    Resources,
    UpdateOrder,
    UpdatePhase,
)
from swarmlet.model.localvolumes import RAN_AFTER, Replica, volume_marks
from tests.manager.test_updater import rolling, with_image
from tests.manager.world import GIB, World, service_spec, with_task

DATA = Mount(type=MountType.VOLUME, source="data", target="/data")
MOVE = OfflinePolicy.MOVE
HOST_PORTS = (PortConfig(target=1, published=1, mode=PublishMode.HOST),)
SPREAD = {"placement": Placement(spread=("node.hostname",))}


def start(world, replicas=1, mount=DATA, ports=(), task=None, **update):
    container = ContainerTemplate(image="db:1", mounts=(mount,))
    spec = with_task(service_spec("db", replicas=replicas), container=container, **task or {})
    db = world.add_service(
        replace(spec, endpoint=EndpointSpec(ports=ports), update=rolling(**update), offline=MOVE)
    )
    world.tick(6)
    return db


def places(world, db):
    return {task.slot: task.node for task in world.running(db)}


def updated(world, db, image=""):
    spec = world.state.services[db].spec
    world.update(db, with_image(spec, image) if image else with_task(spec, force_update=1))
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
        ({"mount": replace(DATA, driver_options={"type": "cifs", "device": "//nas/a"})}, "n2"),
        ({"mount": replace(DATA, driver_options={"o": "bind", "device": "/srv/data"})}, "n1"),
        ({"task": {"placement": Placement(spread=("node.labels.rack",))}}, "n1"),
        ({"task": {"placement": Placement(max_replicas_per_node=1)}}, "n1"),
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


def test_a_new_node_takes_no_replica_from_its_data_at_a_crash_or_a_plain_update():
    world = World(1)
    db = start(world, 2)
    world.add_node("n2")
    world.fail(world.running(db)[0].id)
    world.tick(15)
    assert places(world, db) == updated(world, db, "db:2") == {1: "n1", 2: "n1"}


@pytest.mark.parametrize("task", [{}, SPREAD])
@pytest.mark.parametrize("parallelism", [0, 1])
@pytest.mark.parametrize("replicas", [3, 4, 7])
def test_force_gives_a_node_that_is_back_the_replicas_that_it_had(replicas, parallelism, task):
    world = World(3)
    db = start(world, replicas, task=task, parallelism=parallelism)
    before = places(world, db)
    world.drain("n3")
    world.tick(10)
    world.drain("n3", Availability.ACTIVE)
    assert updated(world, db) == before


@pytest.mark.parametrize("history", [0, 1, 5])
def test_a_rollback_finds_the_data_after_a_broken_version_has_tried_other_nodes(history):
    world, db = on_a_busy_node()
    cluster = world.state.cluster
    world.write(replace(cluster, spec=replace(cluster.spec, task_history=history)))
    world.broken.add("db:2")
    world.update(db, with_image(world.state.services[db].spec, "db:2"))
    world.tick(30)
    assert world.tasks(db)[-1].node == "n2"
    world.roll_back(db)
    world.tick(20)
    assert places(world, db) == {1: "n1"}


def test_a_rollback_waits_for_the_port_that_a_second_try_has():
    world, db = on_a_busy_node(ports=HOST_PORTS)
    world.broken.add("db:2")
    world.update(db, with_image(world.state.services[db].spec, "db:2"))
    world.tick(6)
    assert world.tasks(db)[-1].attempt == 1
    world.roll_back(db)
    world.tick(20)
    assert places(world, db) == {1: "n1"}


def test_a_replica_that_has_settled_elsewhere_after_failures_stays_there():
    world, db = on_a_busy_node()
    for _ in range(3):
        world.fail(world.running(db)[0].id)
        world.tick(30)
    world.now += RAN_AFTER
    assert places(world, db) == updated(world, db) == {1: "n2"}


@pytest.mark.parametrize("offline", list(OfflinePolicy))
@pytest.mark.parametrize("slow", [0, 1])
def test_the_room_of_a_task_goes_to_its_own_successor(monkeypatch, slow, offline):
    world = World(1)
    db = start(world, 2, task={"reservations": Resources(memory_bytes=GIB // 2)}, parallelism=0)
    world.update(db, replace(world.state.services[db].spec, offline=offline))
    world.add_node("n2")
    old, act, until = world.running(db)[slow], world._agent, world.now + 8
    monkeypatch.setattr(world, "_agent", lambda t: (t.id == old.id and world.now < until) or act(t))
    assert updated(world, db, "db:2") == {1: "n1", 2: "n1"}


def tell_of_volumes(world, db):
    for task in world.running(db):
        marks = volume_marks(world.state.template_of(task))
        since = world.state.cluster.epoch, world.state.index
        known = world.replicas.get(task.node, ())
        replica = Replica("db", task.slot, task.id, marks, since, db)
        world.replicas[task.node] = (*known, replica)


def removed(world, db, seconds=5):
    """Remove the service, and return its spec."""
    tell_of_volumes(world, db)
    spec = world.state.services[db].spec
    world.remove_service(db)
    world.tick(seconds)
    return spec


def made(world, spec):
    db = world.add_service(spec)
    world.tick(8)
    return places(world, db)


@pytest.mark.parametrize("offline", list(OfflinePolicy))
def test_a_replica_that_was_scaled_away_finds_its_volume_again(offline):
    world, db = on_a_busy_node()
    tell_of_volumes(world, db)
    for count in (0, 1):
        spec = world.state.services[db].spec
        world.update(db, replace(spec, mode=Replicated(replicas=count), offline=offline))
        world.tick(8)
        assert len(world.tasks(db)) == count
    assert places(world, db) == {1: "n1"}


@pytest.mark.parametrize(("source", "node"), [("data", "n1"), ("other", "n2")])
def test_so_does_that_of_a_service_made_again_with_the_same_volume(source, node):
    world, db = on_a_busy_node()
    removed(world, db)
    assert places(world, start(world, mount=replace(DATA, source=source))) == {1: node}


@pytest.mark.parametrize(("source", "second"), [("data-{{.Task.Slot}}", "n1"), ("data", "n2")])
def test_replicas_come_back_together_only_if_each_has_its_own_volume(source, second):
    world, db = on_a_busy_node(replicas=2, mount=replace(DATA, source=source))
    assert made(world, removed(world, db)) == {1: "n1", 2: second}


@pytest.mark.parametrize(("past", "epoch"), [((), 7), ((7,), 3), ((), 3)])
def test_of_two_volumes_a_replica_gets_the_one_that_it_used_last(past, epoch):
    world = World(2)
    world.write(replace(world.state.cluster, epoch=7))
    world.drain("n1")
    db = start(world)
    tell_of_volumes(world, db)
    world.write(replace(world.state.cluster, epoch=epoch, past_epochs=past))  # a recovery
    world.drain("n1", Availability.ACTIVE)
    world.drain("n2")
    made(world, service_spec())
    world.drain("n2", Availability.ACTIVE)
    assert made(world, removed(world, db)) == {1: "n1"}


def test_it_waits_until_the_removed_task_has_left_the_volume(monkeypatch):
    world, db = on_a_busy_node(ports=HOST_PORTS)
    (old,), act = world.running(db), world._agent
    with monkeypatch.context() as slow:
        slow.setattr(world, "_agent", lambda task: task.id == old.id or act(task))
        db = world.add_service(removed(world, db, 0))
        world.tick(8)
        assert [*world.explanations.values()] == [
            "waits for its node n1 (an earlier task still uses its volume)"
        ]
    world.tick(8)
    assert places(world, db) == {1: "n1"}


@pytest.mark.parametrize(("offline", "found"), [(MOVE, {1: "n2"}), (OfflinePolicy.PIN, {})])
def test_only_a_pinned_one_waits_for_a_former_node_that_is_away(offline, found):
    world, db = on_a_busy_node(mount=replace(DATA, read_only=True))
    spec = replace(world.state.services[db].spec, offline=offline)
    tell_of_volumes(world, db)
    world.update(db, replace(spec, mode=Replicated(replicas=0)))
    world.tick(8)
    world.lose("n1")
    world.update(db, spec)
    world.tick(8)
    assert places(world, db) == found
    assert made(world, removed(world, db)) == {1: "n2"}  # a new service does not


@pytest.mark.parametrize(("seconds", "node"), [(5, "n1"), (15, "n2")])
def test_a_new_leader_waits_a_while_to_hear_who_has_the_volume(seconds, node):
    world, db = on_a_busy_node()
    db = world.add_service(removed(world, db))
    told, world.replicas, world.unheard = world.replicas, {}, {"n1"}
    world.tick(seconds)
    world.replicas, world.unheard = told, set()
    world.tick(8)
    assert places(world, db) == {1: node}


def test_a_volume_that_goes_with_its_task_does_not_keep_replicas_together():
    world = World(1)
    scratch = replace(DATA, source="{{.Task.ID}}-scratch", target="/scratch")
    container = ContainerTemplate(image="db:1", mounts=(DATA, scratch))
    spec = with_task(service_spec("db", replicas=2), container=container)
    db = world.add_service(replace(spec, offline=MOVE))
    world.tick(6)
    world.add_node("n2")
    assert made(world, removed(world, db)) == {1: "n1", 2: "n2"}
