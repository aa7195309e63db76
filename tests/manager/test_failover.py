"""`healthy` means that another node could take over now, and a host that shuts down hands over."""

from dataclasses import replace

import pytest

from swarmlet.api.cluster.replicatedvolumes import describe_all
from swarmlet.cluster.session import HeldImage, HostView
from swarmlet.manager.imagecopies import find_standby_images
from swarmlet.model import Availability, ReplicatedJob, Resources, Schedule
from tests.manager.test_bindings import WITH_VOLUME, only_on, spec_of, start
from tests.manager.test_replication import Swarm, database
from tests.manager.world import GIB, service_spec, with_task

DIGEST = "sha256:" + "a" * 64
PINNED = f"db:1@{DIGEST}"


def health(swarm):
    (status,) = (volume["Status"] for volume in describe_all(swarm.view))
    return f"{status['Health']} {status['Message']}".strip()


def give_image(swarm, *nodes, lacks=()):
    for node in nodes:
        swarm.told.hold_images(node, [HeldImage(DIGEST, (), 0.0, lacks)])


def standbys(swarm):
    """The nodes that are to fetch the image, each with whether it reads the registry."""
    found = find_standby_images(swarm.state, swarm.told.holders, swarm.told.lacks)
    return {node: views[DIGEST].registry_auth is not None for node, views in found.items()}


def shut_down(swarm, *nodes, unmounts=True):
    swarm.hosts.update(dict.fromkeys(nodes, HostView(shuts_down=True)))
    swarm.unmounted.update(nodes if unmounts else ())
    swarm.tick(6)


def test_the_other_copy_gets_the_image_and_the_volume_is_degraded_until_then():
    swarm, _ = database(spec=spec_of(image=PINNED))
    assert standbys(swarm) == {}, "its task is reading the registry"
    give_image(swarm, "n1", "n3")
    assert standbys(swarm) == {"n2": False}
    assert health(swarm).startswith(
        "degraded it cannot fail over to n2 (it does not have the image"
    )
    give_image(swarm, "n2")
    assert (standbys(swarm), health(swarm)) == ({}, "healthy")


def test_a_copy_on_another_architecture_reads_its_part_from_the_registry():
    swarm, _ = database(spec=spec_of(image=PINNED))
    swarm.edit_node("n2", facts=replace(swarm.state.nodes["n2"].facts, architecture="arm64"))
    give_image(swarm, "n1", "n2", lacks=("arm64",))
    assert standbys(swarm) == {"n2": True}
    assert "does not have the image" in health(swarm)


@pytest.mark.parametrize(
    "fields",
    [{"replicas": 0}, {"mode": ReplicatedJob(), "schedule": Schedule(cron="0 3 1 1 *")}],
    ids=["stopped", "scheduled"],
)
def test_one_allowed_node_reads_the_image_of_a_service_without_tasks(fields):
    swarm = Swarm(3)
    start(swarm, with_task(spec_of(mount=None, image=PINNED, **fields), placement=only_on("n3")))
    assert standbys(swarm) == {"n3": True}
    give_image(swarm, "n1")
    assert standbys(swarm) == {}


def test_what_would_keep_the_tasks_from_the_other_node_is_named():
    swarm, _ = database(2)
    assert health(swarm) == "healthy"
    swarm.drain("n2", Availability.PAUSE)
    assert "n2 (availability pause)" in health(swarm)
    swarm.drain("n2", Availability.ACTIVE)
    swarm.with_plain_volume.add("n2")
    swarm.tick()
    assert "n2 (it has a plain volume data" in health(swarm)

    swarm, _ = database(2, with_task(spec_of(), placement=only_on("n1")))
    assert "n2 (constraint node.hostname==n1)" in health(swarm)

    swarm, _ = database(2, spec_of(image=WITH_VOLUME))
    assert health(swarm).startswith(
        "degraded it cannot fail over: db.1 is bound to node n1 by db.1"
    )

    most = Resources(memory_bytes=GIB * 3 // 4)
    swarm, _ = database(2, with_task(spec_of(), reservations=most))
    assert health(swarm) == "healthy"
    start(swarm, with_task(service_spec("other", 1), reservations=most))
    assert "n2 (insufficient memory)" in health(swarm)


def test_the_writer_stays_while_a_conversion_has_not_removed_the_plain_volume():
    swarm = Swarm(3)
    swarm.create()
    swarm.with_plain_volume.add("n1")
    swarm.tick()
    assert swarm.nodes_of(start(swarm, spec_of())) == ["n1"]


def test_manual_failover_promises_nothing():
    swarm, _ = database(2, with_task(spec_of(), placement=only_on("n1")), failover="manual")
    assert health(swarm) == "healthy"


def test_of_two_other_copies_the_one_that_can_start_the_task_takes_over():
    for able, unable in (("n2", "n3"), ("n3", "n2")):
        swarm, db = database(spec=spec_of(image=PINNED), copies="3")
        give_image(swarm, "n1", able)
        assert health(swarm) == "healthy", unable
        swarm.lose("n1")
        swarm.tick(6)
        assert swarm.nodes_of(db) == [able]


@pytest.mark.parametrize("has_containers", [False, True])
def test_an_idle_volume_goes_to_another_copy_unless_standalone_containers_mount_it(has_containers):
    swarm = Swarm(3)
    swarm.has_containers = has_containers
    swarm.create()
    swarm.lose("n1")
    swarm.new_leader()
    swarm.tick(3)
    assert health(swarm).split()[0] == ("unavailable" if has_containers else "degraded")


def test_a_writer_that_shuts_down_hands_over_once_it_has_unmounted():
    swarm, db = database()
    shut_down(swarm, "n1", unmounts=False)
    assert (swarm.volume().writer, swarm.volume().leaving) == ("n1", ())
    shut_down(swarm, "n1")
    assert (swarm.volume().writer, swarm.volume().leaving) == ("n2", ("n1",))
    assert swarm.nodes_of(db) == ["n2"]
    swarm.hosts["n1"] = HostView()
    swarm.tick()
    assert swarm.volume().leaving == ()


@pytest.mark.parametrize("spec", [spec_of(image=PINNED), spec_of(image=WITH_VOLUME)])
def test_it_keeps_its_tasks_if_no_other_node_could_run_them(spec):
    swarm, db = database(spec=spec)
    (task,) = swarm.tasks(db)
    shut_down(swarm, "n1")
    assert (swarm.volume().writer, swarm.volume().leaving) == ("n1", ("n1",))
    assert swarm.tasks(db) == [task]


def test_in_a_site_that_shuts_down_nothing_moves_and_the_replica_stays_for_the_last_flush():
    swarm, db = database()
    tasks = swarm.tasks(db)
    shut_down(swarm, "n1", "n2", "n3", unmounts=False)
    assert swarm.volume().leaving == ()
    shut_down(swarm, "n1", "n2", "n3")
    volume = swarm.volume()
    assert (volume.writer, set(volume.leaving), len(volume.in_sync)) == ("n1", {"n1", "n2"}, 2)
    assert swarm.tasks(db) == tasks
