"""Updates that would put an empty volume in place of files, or start a second writer on them."""

from dataclasses import replace

import pytest

from swarmlet.api.cluster.volumechanges import empties, replacements, shared_by_replicas
from swarmlet.manager.volumeplacement import Survey
from swarmlet.model import Autoscale, Global, OfflinePolicy, Placement, Replicated
from swarmlet.model.localvolumes import SHARE_VOLUMES
from tests.manager.test_bindings import CLAIM, DATA, start
from tests.manager.test_volume_placement import DIRECTORY, READ, Shop, user
from tests.manager.world import with_task

NEW = replace(DATA, source="pgdata")
NFS = {"type": "nfs", "device": ":/data"}
COPIES = {"copies": "2", "size": "1g"}
UNNAMED = "db.1-data-sub-0badcafe"


def lost(shop, spec, files, declared=(), **more):
    current = shop.state.services[shop.id_of("db")]
    up = shop.state.nodes.keys() - shop.silent
    survey = Survey(dict.fromkeys(up, files), **more)
    found = replacements(shop.view, current, spec, declared)
    return {one.old for one in found if empties(shop.view, current, one, survey, {})}


@pytest.mark.parametrize(
    ("old", "new", "names"),
    [
        (DATA, [NEW], {"data"}),
        (READ, [replace(NEW, read_only=True)], {"data"}),
        (DATA, [replace(NEW, driver_options=COPIES)], {"data"}),
        (DATA, [replace(NEW, source="")], {"data"}),
        (DATA, [replace(NEW, source="data-{{.Task.Slot}}")], {"data"}),
        (DATA, [NEW, replace(DATA, target="/old")], {"data"}),
        (replace(DATA, target="/data/16"), [NEW], {"data"}),
        (replace(DIRECTORY, target="/data"), [NEW], {"/srv/db"}),
        (DATA, [replace(DATA, target="/elsewhere")], set()),
        (DATA, [DATA, replace(NEW, target="/data/more")], set()),
        (DATA, [replace(NEW, target="/database")], set()),
        (DATA, [replace(NEW, driver_options=NFS)], set()),
        (replace(DATA, driver_options=NFS), [NEW], set()),
    ],
)
def test_which_mounts_take_the_place_of_files(old, new, names):
    shop = Shop()
    start(shop, user("db", old))
    assert lost(shop, user("db", *new), {"data": True, "/srv/db": True}) == names


@pytest.mark.parametrize("mode", [Replicated(1), Replicated(0), Replicated(3), Global()])
def test_it_depends_on_the_files_of_both_volumes(mode):
    shop = Shop()
    db = start(shop, user("db", DATA, mode=Replicated(1) if mode == Replicated(0) else mode))
    shop.change(db, mode=mode)
    spec = user("db", NEW, mode=mode)
    assert lost(shop, spec, {"data": True, "pgdata": False}) == {"data"}
    assert not lost(shop, spec, {"data": False})
    assert not lost(shop, spec, {"data": True, "pgdata": True})
    assert not lost(shop, spec, {"data": True}, remote={"pgdata"})
    assert not lost(shop, replace(spec, offline=OfflinePolicy.MOVE), {"data": True})
    shop.lose("n2")
    assert lost(shop, spec, {}) == {"data"}, "a node that is down may have files"


def test_a_named_volume_does_not_hide_the_files_of_the_images_volume():
    shop = Shop()
    start(shop, user("db", image="postgres"))
    shop.write(replace(shop.state.bindings["db.1"], volumes=(UNNAMED,)))
    assert lost(shop, user("db", DATA), {UNNAMED: True}) == {UNNAMED}
    assert not lost(shop, user("db", replace(DATA, source=UNNAMED)), {UNNAMED: True})
    assert not lost(shop, user("db", replace(DATA, target="/dat")), {UNNAMED: True})


def test_the_images_volume_does_not_take_the_place_of_a_mount_that_is_removed():
    shop = Shop()
    start(shop, user("db", DATA))
    assert lost(shop, user("db"), {"data": True}, ["/data/", "/other"]) == {"data"}
    assert not lost(shop, user("db"), {"data": True}, ["/other"])
    assert not lost(shop, user("db", DATA), {"data": True}, ["/data/sub"])


def test_the_previous_file_can_be_deployed_again():
    shop = Shop()
    shop.deploy(user("db", DATA))
    shop.deploy(user("db", NEW))
    assert not lost(shop, user("db", DATA), {"pgdata": True, "data": False})
    assert lost(shop, user("db", DATA), {"pgdata": True}) == {"pgdata"}


def test_the_note_of_a_replaced_volume_ends_with_a_rollback():
    shop = Shop()
    db = start(shop, user("db", image="postgres"))
    shop.update(db, user("db", DATA, image="postgres"))
    shop.write(replace(shop.state.services[db], replaced_volumes=("db.1",)))
    assert [id_ for id_, _ in shop.conditions()] == ["volume-replaced/db"]
    shop.roll_back(db)
    assert not shop.conditions()


def second_writers(shop, spec):
    current = shop.state.services[shop.id_of("db")]
    return shared_by_replicas(shop.view, current, replace(current, spec=spec))


def two(*mounts, **fields):
    return user("db", *mounts, replicas=2, **fields)


def apart(spec):
    return with_task(spec, placement=Placement(max_replicas_per_node=1))


@pytest.mark.parametrize(
    ("spec", "is_refused"),
    [
        (two(DATA), True),
        (two(replace(DATA, driver_options=COPIES)), True),
        (two(replace(DATA, source="{{.Service.Name}}")), True),
        (two(DATA, labels={SHARE_VOLUMES: "false"}), True),
        (apart(two(replace(DATA, driver_options=COPIES))), True),
        (apart(two(CLAIM)), True),
        (apart(two(DATA)), False),
        (two(DATA, labels={SHARE_VOLUMES: "true"}), False),
        (two(READ), False),
        (two(replace(DATA, driver_options=NFS)), False),
        (two(replace(DATA, source="data-{{.Task.Slot}}")), False),
        (two(replace(DATA, source="")), False),
        (two(DATA, autoscale=Autoscale(most=3)), False),
    ],
)
def test_which_volumes_get_a_second_writer(spec, is_refused):
    shop = Shop()
    start(shop, user("db", DATA))
    assert bool(second_writers(shop, spec)) == is_refused


def test_a_service_that_had_several_replicas_can_have_them_again():
    shop = Shop()
    db = start(shop, two(DATA))
    for replicas in (1, 0, 1):
        shop.change(db, mode=Replicated(replicas))
    shop.disks.clear()
    shop.tick(5)
    assert not second_writers(shop, two(DATA))
    shop.write(replace(shop.state.services[db], had_several=False))
    assert second_writers(shop, two(DATA)) == ["data"]
