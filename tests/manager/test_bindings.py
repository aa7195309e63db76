"""A replica stays on the node that has its data, or waits, until the user abandons that data."""

from dataclasses import replace

import pytest

from swarmlet.cluster.session import HostView
from swarmlet.cluster.state import SCHEMA, Draft
from swarmlet.manager.bindings import Bindings, abandon, bound_replicas, placement_warnings
from swarmlet.manager.errors import BadRequest
from swarmlet.model import (
    ACCESS,
    Availability,
    ContainerTemplate,
    Global,
    Mount,
    MountType,
    OfflinePolicy,
    Placement,
    Replicated,
    ReplicatedJob,
    Resources,
    UpdateOrder,
    UpdatePhase,
)
from swarmlet.model.localvolumes import Replica, data_volumes, volume_marks
from tests.manager.test_updater import rolling, with_image
from tests.manager.world import GIB, World, service_spec, with_task

DATA = Mount(type=MountType.VOLUME, source="data", target="/data")
CLAIM = replace(DATA, labels={ACCESS: "all"})
WITH_VOLUME = "postgres"  # an image that declares a VOLUME


class Site(World):
    """Its nodes report the volumes of the tasks that they start, as agents do."""

    def __init__(self, nodes):
        self.disks = {}  # what each node has, also while it cannot tell the leader
        self.remote = set()  # names of volumes that were created as NFS shares
        super().__init__(nodes)

    def _node(self, name):
        node = super()._node(name)
        self.hosts[node.id] = HostView()
        return replace(node, facts=replace(node.facts, schema=SCHEMA))

    def _agents(self):
        super()._agents()
        for task in self.running():
            if service := self.state.services.get(task.service):
                self._note(task, service)
        for node in self.state.nodes.keys() - self.silent:
            self.replicas[node] = tuple(self.disks.get(node, {}).values())

    def _note(self, task, service):
        name, template = service.spec.name, self.state.template_of(task)
        mounts = data_volumes(service.spec, service.replicated)
        volumes = [mount.source or f"{name}.{task.slot}" for mount in mounts]
        volumes += [f"{name}.{task.slot}"] * template.container.image.startswith(WITH_VOLUME)
        if volumes:
            self.disks.setdefault(task.node, {})[name, task.slot] = Replica(
                name,
                task.slot,
                task.id,
                volume_marks(template),
                service_id=service.id,
                volumes=tuple(one for one in volumes if one not in self.remote),
                has_anonymous=f"{name}.{task.slot}" in volumes,
                node=task.node,
            )

    def new_leader(self):
        self.replicas = {}
        self.change_leader(looks_first=True)

    def change(self, service, **fields):
        self.update(service, replace(self.state.services[service].spec, **fields))
        self.tick(30)

    def abandon(self, service, slot=None):
        draft = Draft(self.state)
        abandon(self.view, draft, self.state.services[service], slot)
        assert self.commit(draft.change())
        self.tick(10)

    def waiting(self, service):
        view, row = self.view, self.state.services[service]
        found = bound_replicas(view, Bindings(view), row, self.tasks(service))
        return [text for _, text in found if text]


def spec_of(mount=DATA, name="db", image="db:1", replicas=1, **fields):
    container = ContainerTemplate(image=image, mounts=(mount,) if mount else ())
    return replace(with_task(service_spec(name, replicas), container=container), **fields)


def start(site, spec):
    service = site.add_service(spec)
    site.tick(8)
    return service


def on_busy_node(spec=None, others=("n2",)):
    """The service runs on n1, and the scheduler would prefer any of the *others*."""
    site = Site(1)
    db = start(site, spec or spec_of())
    start(site, with_task(service_spec(), placement=only_on("n1")))
    for name in others:
        site.add_node(name)
    site.tick()
    return site, db


def only_on(node):
    return Placement(constraints=(f"node.hostname=={node}",))


EACH_KIND = pytest.mark.parametrize(
    "spec",
    [spec_of(), spec_of(replace(DATA, source="")), spec_of(None, image=WITH_VOLUME)],
    ids=["named", "unnamed", "image"],
)


@EACH_KIND
def test_a_replica_waits_for_its_node_however_long_that_is_down(spec):
    site, db = on_busy_node(replace(spec, replace_after=5.0))
    site.lose("n1")
    site.new_leader()
    site.now += 7 * 86400
    site.tick(20)
    (text,) = site.waiting(db)
    assert text.endswith(" on node n1 (down)")
    assert not site.running(db)
    site.find_again("n1")
    site.tick(8)
    assert (site.nodes_of(db), site.waiting(db)) == (["n1"], [])


@EACH_KIND
def test_a_drain_stops_it_until_the_node_is_active_again(spec):
    site, db = on_busy_node(spec)
    site.drain("n1")
    site.tick(20)
    assert not site.running(db)
    assert site.waiting(db)[0].endswith(" on node n1 (availability drain)")
    site.change(db, task=with_image(spec, f"{spec.task.container.image}-2").task)
    site.drain("n1", Availability.ACTIVE)
    site.tick(30)
    assert site.nodes_of(db) == ["n1"]
    assert site.images(db) == [f"{spec.task.container.image}-2"]


@EACH_KIND
def test_a_crash_loop_is_not_healed_by_an_empty_volume(spec):
    site, db = on_busy_node(spec)
    for _ in range(6):
        site.fail(site.running(db)[0].id)
        site.tick(5)
        site.now += 300
        site.tick(5)
        assert site.nodes_of(db) == ["n1"]


@EACH_KIND
def test_a_forced_start_first_update_stops_first_and_stays(spec):
    site, db = on_busy_node(replace(spec, update=rolling(order=UpdateOrder.START_FIRST)))
    site.update(db, with_task(site.state.services[db].spec, force_update=1))
    for _ in range(30):
        site.tick()
        started = [
            t for t in site.tasks(db) if (seen := site.observations.get(t.id)) and seen.ready
        ]
        assert len(started) <= 1
    assert (site.phase(db), site.nodes_of(db)) == (UpdatePhase.COMPLETED, ["n1"])


@EACH_KIND
@pytest.mark.parametrize("is_removed", [False, True], ids=["scaled to 0", "removed"])
def test_a_leader_that_never_heard_from_the_node_knows_where_the_data_is(spec, is_removed):
    site, db = on_busy_node(spec)
    if is_removed:
        site.remove_service(db)
    else:
        site.change(db, mode=Replicated(0))
    site.tick(10)
    assert not site.tasks(db)
    site.lose("n1")
    site.new_leader()
    if is_removed:
        db = site.add_service(spec)
    else:
        site.update(db, spec)
    site.tick(30)
    assert not site.running(db)
    site.find_again("n1")
    site.tick(10)
    assert site.nodes_of(db) == ["n1"]


def test_a_wrong_constraint_stops_one_replica_and_moves_none():
    site = Site(2)
    db = start(site, spec_of(replicas=2, update=rolling()))
    site.add_node("n3")
    site.change(db, task=replace(spec_of().task, placement=only_on("n3")))
    assert len(list(placement_warnings(site.view, site.state.services[db]))) == 2
    assert len(site.running(db)) == len(site.waiting(db)) == 1
    site.abandon(db)
    site.tick(30)
    assert (site.phase(db), site.nodes_of(db)) == (UpdatePhase.COMPLETED, ["n3", "n3"])


def test_it_waits_for_room_on_its_node():
    site, db = on_busy_node()
    site.change(db, task=replace(spec_of().task, reservations=Resources(memory_bytes=2 * GIB)))
    assert site.waiting(db) == ["waits for volume data on node n1 (insufficient memory)"]


def test_an_update_passes_over_the_replicas_of_a_lost_node():
    site = Site(2)
    db = start(site, spec_of(replicas=2, update=rolling()))
    site.lose("n1")
    site.change(db, task=with_image(spec_of(), "db:2").task)
    assert (site.phase(db), site.images(db)) == (UpdatePhase.COMPLETED, ["db:2"])
    site.find_again("n1")
    site.tick(30)
    assert (site.nodes_of(db), site.images(db)) == (["n1", "n2"], ["db:2", "db:2"])


@pytest.mark.parametrize(
    "spec",
    [
        spec_of(offline=OfflinePolicy.MOVE),
        spec_of(replace(DATA, read_only=True)),
        spec_of(replace(DATA, driver_options={"type": "nfs", "device": ":/data"})),
        spec_of(replace(DATA, source="{{.Task.ID}}-scratch")),
        spec_of(Mount(type=MountType.TMPFS, target="/data")),
    ],
    ids=["cache", "read-only", "nfs", "emptyDir", "tmpfs"],
)
def test_other_mounts_do_not_bind(spec):
    site, db = on_busy_node(spec)
    site.lose("n1")
    site.tick(10)
    assert site.nodes_of(db) == ["n2"]


def test_a_name_that_the_node_knows_as_a_share_does_not_bind():
    site = Site(2)
    site.remote.add("data")
    db = start(site, spec_of())
    site.lose(*site.nodes_of(db))
    site.tick(10)
    assert len(site.running(db)) == 1


@EACH_KIND
def test_a_global_service_runs_on_each_node_and_stops_first(spec):
    site = Site(2)
    update = rolling(order=UpdateOrder.START_FIRST)
    db = start(site, replace(spec, mode=Global(), update=update))
    site.update(db, with_task(site.state.services[db].spec, force_update=1))
    for _ in range(40):
        site.tick()
        assert len(set(site.nodes_of(db))) == len(site.running(db))
    assert (site.nodes_of(db), site.state.bindings) == (["n1", "n2"], {})


@EACH_KIND
def test_abandoned_data_is_never_served_again(spec):
    site, db = on_busy_node(spec)
    site.lose("n1")
    site.abandon(db)
    assert site.nodes_of(db) == ["n2"]
    site.find_again("n1")
    site.tick(10)
    site.lose("n2")
    site.tick(10)
    assert not site.running(db), "abandoning holds once"
    site.abandon(db, 1)
    assert not site.running(db)
    assert "node n1 has an abandoned copy" in next(iter(site.explanations.values()))
    site.disks["n1"].clear()  # volume rm
    site.tick(10)
    assert site.nodes_of(db) == ["n1"]


def test_neither_another_slot_nor_another_service_gets_the_abandoned_copy():
    site = Site(1)
    db = start(site, spec_of())
    site.add_node("n2")
    site.lose("n1")
    site.abandon(db)
    site.find_again("n1")
    site.change(db, mode=Replicated(2))
    assert (
        site.nodes_of(db) == site.nodes_of(start(site, spec_of(name="b", replicas=2))) == ["n2"] * 2
    )


def test_only_what_waits_is_abandoned():
    site = Site(3)
    db = start(site, spec_of(replicas=3))
    before = {task.node: task.slot for task in site.running(db)}
    for slot in (None, 1, 9):
        with pytest.raises(BadRequest):
            site.abandon(db, slot)
    site.lose("n1")
    site.lose("n2")
    site.abandon(db, before["n1"])
    assert sorted(task.slot for task in site.running(db)) == sorted([before["n1"], before["n3"]])
    site.abandon(db)
    assert site.nodes_of(db) == ["n3"] * 3


def remove_node(site, name):
    site.lose(name)
    draft = Draft(site.state)
    draft.delete(site.state.nodes[name])
    site.commit(draft.change())
    site.tick(10)


def test_after_node_rm_it_waits_and_names_the_way_out():
    site, db = on_busy_node()
    remove_node(site, "n1")
    (text,) = site.waiting(db)
    assert "data on node n1, which was removed" in text
    assert "--abandon-data db.1" in text
    site.abandon(db)
    assert site.nodes_of(db) == ["n2"]


@pytest.mark.parametrize("was_abandoned", [False, True])
def test_a_node_that_joins_again_is_known_by_its_volumes(was_abandoned):
    site, db = on_busy_node()
    remove_node(site, "n1")
    if was_abandoned:
        site.abandon(db)
    site.disks["again"] = site.disks.pop("n1")
    site.add_node("again")
    site.tick(10)
    if was_abandoned:
        site.lose("n2")
        site.abandon(db)
    assert site.nodes_of(db) == ([] if was_abandoned else ["again"])


def test_the_binding_goes_with_the_volume_and_an_idle_swarm_writes_nothing():
    site, db = on_busy_node()
    changes = site.changes
    site.tick(30)
    assert site.changes == changes
    site.remove_service(db)
    site.tick(10)
    assert list(site.state.bindings) == ["db.1"]
    site.disks["n1"].clear()
    site.tick(2)
    assert not site.state.bindings
    assert site.nodes_of(start(site, spec_of())) == ["n2"]


def test_a_new_service_of_the_same_name_with_another_volume_is_free():
    site, db = on_busy_node()
    site.remove_service(db)
    site.lose("n1")
    assert site.nodes_of(start(site, spec_of(replace(DATA, source="other")))) == ["n2"]


def test_a_replica_is_bound_before_all_managers_are_upgraded():
    site = Site(1)
    site.write(replace(site.state.cluster, level=24))
    db = start(site, spec_of())
    site.add_node("n2")
    site.drain("n1")
    site.tick(20)
    assert (site.running(db), site.state.bindings) == ([], {})


@pytest.mark.parametrize("at_once", [False, True])
def test_workloads_that_share_a_claim_run_on_one_node(at_once):
    site = Site(3)
    specs = [
        spec_of(CLAIM, replicas=3),
        spec_of(replace(CLAIM, read_only=True), name="reader", replicas=2),
        spec_of(CLAIM, name="backup", mode=ReplicatedJob()),
    ]
    for spec in specs:
        site.add_service(spec)
        site.tick(0 if at_once else 8)
    site.tick(8)
    assert len(site.running()) == 6
    assert len({task.node for task in site.running()}) == 1


@pytest.mark.parametrize("mode", [Replicated(1), ReplicatedJob()])
def test_a_single_replica_or_job_follows_a_named_volume_unless_it_is_meant_for_elsewhere(mode):
    site, _ = on_busy_node()
    backup = spec_of(replace(DATA, read_only=True), name="backup", mode=mode)
    assert site.nodes_of(start(site, backup)) == ["n1"]
    second = with_task(spec_of(name="second", mode=mode), placement=only_on("n2"))
    assert site.nodes_of(start(site, second)) == ["n2"]


@pytest.mark.parametrize(("mount", "node"), [(DATA, "n1"), (replace(DATA, source=""), "n2")])
def test_a_job_is_bound_only_by_a_named_volume(mount, node):
    site, job = on_busy_node(spec_of(mount, mode=ReplicatedJob()))
    site.complete(site.running(job)[0].id)
    site.tick(3)
    site.change(job, task=replace(spec_of(mount).task, force_update=1))
    assert site.nodes_of(job) == [node]


@pytest.mark.parametrize("fields", [{}, {"offline": OfflinePolicy.MOVE}, {"replace_after": 5.0}])
def test_the_task_of_a_job_is_not_repeated_while_it_may_still_run(fields):
    site, job = on_busy_node(spec_of(None, mode=ReplicatedJob(), **fields))
    site.lose("n1")
    site.tick(20)
    assert site.nodes_of(job) == (["n2"] if fields else [])
    site.drain("n1")
    site.now += 7 * 86400
    site.tick(20)
    assert site.nodes_of(job) == (["n2"] if fields else [])
    remove_node(site, "n1")
    assert site.nodes_of(job) == ["n2"]
