"""A service goes to where its volumes have files, with those that share them, or is refused."""

from dataclasses import replace

import pytest

from swarmlet.api.monitoring.data import data_conditions
from swarmlet.api.monitoring.site import Severity
from swarmlet.manager.volumeplacement import DataPlan, Survey, is_being_placed, place, with_data
from swarmlet.model import (
    Availability,
    Global,
    Mount,
    MountType,
    OfflinePolicy,
    Replicated,
    ReplicatedJob,
    Resources,
    Service,
)
from swarmlet.model.localvolumes import MOVABLE_MOUNTS, Replica, is_system_path
from tests.manager.test_bindings import DATA, Site, only_on, spec_of, start
from tests.manager.world import GIB, service_spec, with_task

READ = replace(DATA, read_only=True)
DIRECTORY = Mount(type=MountType.BIND, source="/srv/db", target="/db")


class Refused(Exception):
    pass


class Shop(Site):
    """Services are checked before they are stored, as the API does. n1 is the busiest node."""

    def __init__(self, nodes=3):
        self.files = {}  # by node, the volumes and directories that have any
        super().__init__(nodes)
        start(self, with_task(service_spec(replicas=6), placement=only_on("n1")))

    def _note(self, task, service):
        super()._note(task, service)
        key, mounts = (service.spec.name, task.slot), self.state.template_of(task).container.mounts
        if paths := tuple(one.source for one in mounts if one.type is MountType.BIND):
            disk = self.disks.setdefault(task.node, {})
            empty = Replica(*key, task.id, (), service_id=service.id, volumes=(), node=task.node)
            disk[key] = replace(disk.get(key, empty), task=task.id, directories=paths)

    def check(self, *specs, **options):
        known = {one.spec.name: one for one in self.state.services.values()}
        services = [
            replace(known.get(one.name) or Service(id=one.name, spec=one), spec=one)
            for one in specs
        ]
        up = self.state.nodes.keys() - self.silent
        survey = Survey({node: dict.fromkeys(self.files.get(node, ()), True) for node in up})
        services = [replace(one, binds_directories=True) for one in services]
        placed = place(self.view, services, survey, **options)
        if placed.faults:
            raise Refused(*placed.faults)
        return placed

    def deploy(self, *specs, **options):
        """One after the other, each running before the next is known. Returns their nodes."""
        together, ids = self.check(*specs, **options).volume_nodes, []
        for spec in specs:
            chosen = min(together.get(spec.name, {}).values(), default="")
            nodes = self.check(spec, chosen=chosen, **options).volume_nodes
            if id_ := self.id_of(spec.name):
                self.update(id_, spec)
            id_ = id_ or self.add_service(spec)
            row = self.state.services[id_]
            plan = DataPlan(nodes.get(spec.name, row.volume_nodes))
            self.write(with_data(self.state, row, plan))
            self.tick(20)
            ids.append(row.id)
        return [node for id_ in ids for node in self.nodes_of(id_)]

    def id_of(self, name):
        return next((one.id for one in self.state.services.values() if one.spec.name == name), "")

    def conditions(self):
        return [(one.id, one.severity) for one in data_conditions(self.view)]


def user(name, *mounts, on="", **fields):
    spec = spec_of(None, name, **fields)
    spec = with_task(spec, container=replace(spec.task.container, mounts=mounts))
    return with_task(spec, placement=only_on(on)) if on else spec


def volume(name):
    return replace(DATA, source=name, target=f"/{name}")


@pytest.mark.parametrize(
    ("spec", "name"),
    [
        (user("db", DATA), "data"),
        (user("db", READ), "data"),
        (user("db", DATA, mode=ReplicatedJob()), "data"),
        (user("db", replace(DATA, source="{{.Service.Name}}-{{.Task.Slot}}")), "db-1"),
        (user("db", DIRECTORY), "/srv/db"),
    ],
    ids=["writer", "reader", "job", "template", "directory"],
)
def test_a_new_service_goes_to_the_files(spec, name):
    shop = Shop()
    shop.files["n1"] = {name}
    assert shop.deploy(spec) == ["n1"]
    changes = shop.changes
    shop.tick(20)
    assert shop.changes == changes


def test_a_reader_waits_for_the_only_files_until_they_are_abandoned():
    shop = Shop()
    shop.files["n1"] = {"data"}
    shop.deploy(user("site", READ))
    shop.drain("n1")
    shop.tick(20)
    site = shop.id_of("site")
    assert shop.waiting(site) == ["waits for volume data on node n1 (availability drain)"]
    shop.abandon(site)
    assert len(shop.running(site)) == 1


def test_a_reader_of_files_that_every_node_has_may_move():
    shop = Shop()
    shop.files = {node: {"data"} for node in shop.state.nodes}
    (first,) = shop.deploy(user("site", READ))
    shop.drain(first)
    shop.tick(20)
    assert len(shop.running(shop.id_of("site"))) == 1


def test_files_on_several_nodes_need_a_choice():
    shop = Shop()
    shop.files = {"n1": {"data"}, "n3": {"data"}}
    with pytest.raises(Refused, match=r"data has files on nodes n1, n3; choose .*hostname==n1"):
        shop.deploy(user("db", DATA))
    with pytest.raises(Refused, match="n1, n3, and db may run only on node n2"):
        shop.deploy(user("db", DATA, on="n2"))
    assert shop.deploy(user("db", DATA, on="n3")) == ["n3"]
    assert shop.deploy(user("backup", READ)) == ["n3"], "the copy that is in use is meant"


def test_a_service_may_be_told_to_start_without_the_files():
    shop = Shop()
    shop.files["n1"] = {"data"}
    assert shop.deploy(user("db", DATA, on="n2"), start_empty={"db": {"data"}}) == ["n2"]


@pytest.mark.parametrize(
    "fields", [{"mode": Global()}, {"replicas": 3}, {"offline": OfflinePolicy.MOVE}]
)
def test_other_services_keep_a_volume_on_each_node(fields):
    shop = Shop()
    shop.files = {"n1": {"data"}, "n3": {"data"}}
    assert "n2" in shop.deploy(user("db", DATA, **fields))


@pytest.mark.parametrize("is_removed", [False, True], ids=["stopped", "removed"])
def test_a_volume_that_was_restored_elsewhere_wins_over_an_empty_one(is_removed):
    shop = Shop()
    assert shop.deploy(user("db", DATA)) == ["n2"]
    if is_removed:
        shop.remove_service(shop.id_of("db"))
        shop.tick(10)
    else:
        shop.deploy(user("db", DATA, replicas=0))
    shop.files["n1"] = {"data"}
    assert shop.deploy(user("db", DATA)) == ["n1"]
    assert shop.state.bindings["db.1"].node == "n1"
    assert not shop.state.services[shop.id_of("db")].volume_nodes


def test_a_stopped_service_returns_to_its_own_files():
    shop = Shop()
    shop.deploy(user("db", DATA))
    shop.deploy(user("db", DATA, replicas=0))
    shop.files = {"n1": {"data"}, "n2": {"data"}}
    assert shop.deploy(user("db", DATA)) == ["n2"]


def test_the_files_of_a_node_that_is_down_count_and_abandoned_ones_do_not():
    shop = Shop()
    shop.deploy(user("db", DATA))
    shop.files["n2"] = {"data"}
    shop.lose("n2")
    assert "node n2 did not say" in shop.check(user("other", volume("other"))).warnings[0]
    shop.abandon(shop.id_of("db"))
    shop.remove_service(shop.id_of("db"))
    shop.find_again("n2")
    shop.files["n3"] = {"data"}
    shop.tick(10)
    assert shop.deploy(user("renamed", DATA)) == ["n3"]
    shop.remove_service(shop.id_of("renamed"))
    shop.lose("n3")
    assert shop.deploy(user("again", DATA)) == []


def test_a_running_service_that_gains_a_volume_goes_to_it_unless_it_has_other_data():
    shop = Shop()
    shop.files["n1"] = {"data"}
    assert shop.deploy(user("app"), user("db", volume("own"))) == ["n2", "n3"]
    with pytest.raises(Refused, match=r"db has other data on node n3; .*swarmlet volume move"):
        shop.deploy(user("db", volume("own"), DATA))
    assert shop.deploy(user("app", DATA)) == ["n1"]


GROUPS = {
    "a later one has a constraint": [user("db", DATA), user("backup", READ, on="n1")],
    "a reader is first": [user("site", READ), user("db", DATA)],
    "a bound reader is first": [user("site", volume("own"), READ), user("db", DATA)],
    "two readers are first": [user("a", READ), user("b", READ), user("db", DATA)],
    "the last one links the others": [
        user("a", volume("x")),
        user("b", volume("y")),
        user("both", volume("x"), volume("y")),
    ],
    "a job is first": [user("init", DATA, mode=ReplicatedJob()), user("db", DATA, on="n1")],
}


@pytest.mark.parametrize("name", GROUPS)
def test_single_replicas_that_share_a_volume_get_one_node(name):
    shop = Shop()
    nodes = shop.deploy(*GROUPS[name])
    assert (len(nodes), len(set(nodes))) == (len(GROUPS[name]), 1)
    assert not shop.conditions()


def test_a_group_goes_where_all_of_it_fits():
    shop = Shop()
    half = Resources(memory_bytes=GIB // 2)
    start(shop, with_task(user("big", on="n2"), reservations=half))
    start(shop, with_task(service_spec("small", 3), placement=only_on("n3")))
    group = [with_task(user(name, DATA), reservations=half) for name in "ab"]
    assert shop.deploy(*group) == ["n3", "n3"]


def test_a_group_that_no_node_suits_is_refused():
    shop = Shop()
    with pytest.raises(Refused, match="a may run only on node n1, and b may run only on node n2"):
        shop.deploy(user("a", DATA, on="n1"), user("b", READ, on="n2"))
    assert shop.deploy(user("db", DATA), user("backup", READ)) == ["n2", "n2"]
    for name in ("backup", "new"):
        with pytest.raises(Refused, match="service db uses volume data on node n2"):
            shop.deploy(user(name, READ, on="n1"))


@pytest.mark.parametrize("on", ["n2", "nowhere"])
def test_a_change_waits_until_the_scheduler_has_seen_an_earlier_user_of_its_volume(on):
    shop = Shop()
    shop.add_service(user("db", DATA, on=on))
    assert is_being_placed(shop.view, {"data"}, 3)
    assert not is_being_placed(shop.view, {"other"}, 3)
    shop.look()
    assert not is_being_placed(shop.view, {"data"}, 3)


@pytest.mark.parametrize("mode", [Replicated(1), ReplicatedJob()])
def test_a_split_volume_is_named_and_nothing_moves(mode):
    shop = Shop()
    db, backup = user("db", DATA), user("backup", READ, on="n1", mode=mode)
    start(shop, db)
    start(shop, backup)
    assert shop.conditions() == [("volume-split/data", Severity.WARNING)]
    assert "backup on node n1, db on node n2" in next(data_conditions(shop.view)).cause
    assert shop.deploy(with_task(db, force_update=1), backup) == ["n2", "n1"]


def test_services_that_each_have_their_own_files_can_be_created_again():
    shop = Shop()
    shop.files = {"n1": {"data"}, "n2": {"data"}}
    assert shop.deploy(user("a", DATA, on="n1"), user("b", DATA, on="n2")) == ["n1", "n2"]
    assert shop.conditions() == [("volume-split/data", Severity.NOTE)]


# Directories of the host.


def test_a_directory_binds_through_a_drain_a_loss_and_a_removal():
    shop = Shop()
    shop.files = {node: {"/srv/db"} for node in shop.state.nodes}
    assert shop.deploy(user("db", DIRECTORY)) == ["n2"]
    shop.drain("n2")
    shop.tick(30)
    waits = "waits for volume /srv/db on node n2 (availability drain)"
    assert shop.waiting(shop.id_of("db")) == [waits]
    shop.drain("n2", Availability.ACTIVE)
    shop.remove_service(shop.id_of("db"))
    shop.tick(10)
    shop.lose("n2")
    shop.new_leader()
    assert shop.deploy(user("db", DIRECTORY)) == []
    shop.abandon(shop.id_of("db"))
    assert shop.nodes_of(shop.id_of("db")) == ["n3"]


@pytest.mark.parametrize(
    "spec",
    [
        user("db", replace(DIRECTORY, read_only=True)),
        user("db", replace(DIRECTORY, source="/var/log/db")),
        user("db", DIRECTORY, labels={MOVABLE_MOUNTS: "/other, /db/"}),
        user("db", DIRECTORY, offline=OfflinePolicy.MOVE),
        user("db", DIRECTORY, replicas=2),
    ],
    ids=["read-only", "system", "opted out", "move", "several"],
)
def test_other_directories_do_not_bind(spec):
    shop = Shop()
    nodes = shop.deploy(spec)
    shop.lose(nodes[0])
    shop.tick(20)
    assert len(shop.running(shop.id_of("db"))) == len(nodes)
    assert not shop.state.bindings


def test_a_replica_that_waits_moves_once_its_mount_opts_out():
    shop = Shop()
    shop.deploy(user("db", DIRECTORY))
    shop.drain("n2")
    shop.tick(20)
    assert shop.deploy(user("db", DIRECTORY, labels={MOVABLE_MOUNTS: "/db"})) == ["n3"]


def test_a_service_of_the_last_release_is_bound_by_its_next_update():
    shop = Shop()
    db = start(shop, user("db", DIRECTORY))
    assert shop.conditions() == [("service-unbound/db", Severity.NOTE)]
    shop.drain("n2")
    shop.tick(20)
    shop.drain("n2", Availability.ACTIVE)
    (task,) = shop.running(db)
    assert shop.deploy(user("db", DIRECTORY)) == ["n3"]
    assert (shop.running(db), shop.conditions()) == ([task], [])
    shop.lose("n3")
    shop.tick(20)
    assert not shop.running(db)


def test_the_directories_of_the_system_are_known():
    assert all(map(is_system_path, ["/", "//", "/etc", "/var/run/x", "/srv/../tmp/", "//usr/lib"]))
    assert not any(map(is_system_path, ["/srv", "/etcd", "/var/lib/db", "/var/logs", "/library"]))
