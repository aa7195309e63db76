"""A task with a replicated volume runs on a copy that has every write, or it waits and says why."""

import random
from contextlib import suppress
from dataclasses import replace

import pytest

from swarmlet.cluster.state import Draft
from swarmlet.fields.errors import SpecError
from swarmlet.manager import levels, volumeconversions, volumemoves, volumerequests
from swarmlet.manager.errors import BadRequest, Conflicting
from swarmlet.manager.replication import by_name
from swarmlet.manager.volumecopies import REBUILD_AFTER, Storage, why_unavailable
from swarmlet.manager.volumeoptions import read_replication
from swarmlet.model import (
    Availability,
    ContainerTemplate,
    Global,
    OfflinePolicy,
    Placement,
    Replicated,
    Resources,
    UpdateConfig,
    UpdateOrder,
)
from swarmlet.model.replicatedvolumes import CopyReport, Proposal, StorageReport
from tests.manager.test_bindings import DATA, Site, only_on, spec_of, start
from tests.manager.test_updater import with_image
from tests.manager.world import GIB, with_task
from tests.seeds import fresh

OPTIONS = {"copies": "2", "size": "1g"}
COPIED = replace(DATA, driver_options=OPTIONS)


class Swarm(Site):
    """Its nodes keep copies as storage processes do. A copy is the number of writes that it has."""

    def __init__(self, nodes):
        self.copies = {}  # by node and the volume's id
        self.epochs = {}
        self.written = {}  # the writes that were acknowledged, by the volume's id
        self.free, self.errors, self.mute = {}, {}, set()
        self.half_built, self.inconsistent, self.outdated = set(), set(), set()  # nodes
        self.unmounted, self.with_plain_volume = set(), set()  # nodes
        self.has_containers = False  # the writer has standalone ones
        self.is_slow = False  # no copy catches up
        super().__init__(nodes)
        self.tick()

    def _agents(self):
        super()._agents()
        for node in sorted(self.state.nodes.keys() - self.silent - self.mute):
            reports = (self._serve(node, volume) for volume in self.state.volumes.values())
            copies, free = tuple(filter(None, reports)), self.free.get(node, 100 * GIB)
            self.told.see_storage(node, StorageReport(copies=copies, free_bytes=free))

    def _serve(self, node, volume):
        key = node, volume.id
        if node in volume.discarded:
            self.copies.pop(key, None)
        if node in volume.nodes:
            self.copies.setdefault(key, 0)
            self.epochs[key] = max(volume.epoch, self.epochs.get(key, 0))
        if key not in self.copies:
            return None
        report = CopyReport(
            volume=volume.id, epoch=self.epochs[key], error=self.errors.get(node, "")
        )
        report = replace(
            report,
            is_whole=node not in self.half_built,
            is_inconsistent=node in self.inconsistent,
            is_outdated=node in self.outdated,
        )
        if report.is_outdated and node in volume.in_sync and volume.epoch != volume.forced_epoch:
            report = replace(report, error="it is outdated")
        report = replace(report, is_name_taken=node in self.with_plain_volume)
        if node != volume.writer or report.error or report.epoch > volume.epoch:
            return report
        is_mounted = node not in self.unmounted
        report = replace(report, is_mounted=is_mounted, has_containers=self.has_containers)
        return replace(report, proposal=self._write(node, volume))

    def _write(self, node, volume):
        own = self.copies[node, volume.id]
        assert own == self.written.get(volume.id, 0), "a stale copy was promoted"
        asked = Proposal(epoch=volume.epoch, revision=volume.revision)
        there = [
            one
            for one in volume.nodes
            if one in self.state.nodes and one not in self.silent and one not in self.errors
            if one in volume.in_sync or not self.is_slow
        ]
        tasks = volumerequests.tasks_of(self.view, volume.name)
        writes = any(task in self.running() and task.node == node for task in tasks)
        if not volume.formatted:
            return replace(asked, formatted=True)
        if set(there) - set(volume.in_sync) or (writes and set(there) != set(volume.in_sync)):
            self.copies.update({(one, volume.id): own for one in there})
            return replace(asked, in_sync=tuple(there))
        if writes:
            self.written[volume.id] = own + 1
            self.copies.update({(one, volume.id): own + 1 for one in there})
        is_used = any(task.node == node for task in tasks)
        return replace(asked, released=True) if volume.next_writer and not is_used else None

    def volume(self, name="data"):
        return by_name(self.state)[name]

    def ask(self, request, *arguments, seconds=15, **options):
        draft = Draft(self.state)
        request(self.view, draft, *arguments, **options)
        assert self.commit(draft.change())
        self.tick(seconds)

    def create(self, name="data", near="n1", **options):
        asked = replace(read_replication(OPTIONS | options), id=f"id-{name}", name=name)
        self.ask(volumerequests.create, asked, near, seconds=3)

    def why(self):
        return " ".join(self.explanations.values())

    def remove_node(self, name):
        draft = Draft(self.state)
        draft.delete(self.state.nodes[name])
        assert self.commit(draft.change())


def database(nodes=3, spec=None, **options):
    """It runs on n1, with the other copy on n2."""
    swarm = Swarm(nodes)
    swarm.create(**options)
    db = start(swarm, spec or spec_of())
    assert swarm.nodes_of(db) == ["n1"]
    return swarm, db


def test_one_look_is_enough_for_a_failover():
    swarm, db = database()
    swarm.lose("n1")
    swarm.look()
    old, new = swarm.tasks(db)
    assert (new.node, swarm.volume().writer, swarm.volume().epoch) == ("n2", "n2", 2)
    assert old.desired > new.desired
    assert set(swarm.volume().in_sync) == {"n1", "n2"}
    swarm.look()
    assert swarm.volume().in_sync == ("n2",)  # the new writer does not wait for the old one
    swarm.tick(10)
    assert swarm.nodes_of(db) == ["n2"]
    assert not swarm.state.bindings


def test_an_idle_swarm_writes_nothing():
    swarm, _ = database()
    swarm.lose("n2")
    swarm.tick(5)
    before = swarm.changes
    swarm.new_leader()
    swarm.tick(60)
    assert swarm.changes == before


def test_a_stale_copy_is_used_only_at_an_operators_word():
    swarm, db = database()
    with pytest.raises(BadRequest, match="works on node n1"):
        swarm.ask(volumerequests.promote, "data", "n2")
    swarm.lose("n2")
    swarm.tick(5)
    left_at = swarm.volume().stale_since["n2"]
    swarm.lose("n1")
    swarm.find_again("n2")
    swarm.now += 86400
    swarm.tick(10)
    assert swarm.running(db) == []
    assert "`swarmlet volume promote data n2` uses a stale copy" in swarm.why()
    assert volumerequests.loss_of_promotion(swarm.view, swarm.volume(), "n2")[1] == left_at
    swarm.written["id-data"] = swarm.copies["n2", "id-data"]
    swarm.ask(volumerequests.promote, "data", "n2")
    assert swarm.nodes_of(db) == ["n2"]


def test_a_copy_that_was_catching_up_needs_a_word_of_its_own_and_displaces_the_other() -> None:
    swarm, db = database()
    swarm.lose("n2")
    swarm.tick(5)
    swarm.lose("n1")
    swarm.inconsistent.add("n2")
    swarm.find_again("n2")
    swarm.tick(10)
    assert "the copy on n2 was catching up, and is inconsistent" in swarm.why()
    with pytest.raises(Conflicting, match="--allow-inconsistent"):
        swarm.ask(volumerequests.promote, "data", "n2")
    swarm.written["id-data"] = swarm.copies["n2", "id-data"]
    swarm.ask(volumerequests.promote, "data", "n2", takes_inconsistent=True)
    volume = swarm.volume()
    assert (swarm.nodes_of(db), volume.displaced) == (["n2"], ("n1",))
    assert volume.forced_epoch == volume.inconsistent_epoch == volume.epoch
    swarm.find_again("n1")
    swarm.tick(5)
    assert swarm.volume().displaced == ()


def test_a_copy_in_sync_takes_over_though_it_was_being_compared() -> None:
    swarm, db = database()
    swarm.inconsistent.add("n2")
    swarm.lose("n1")
    swarm.tick(10)
    assert (swarm.nodes_of(db), swarm.volume().displaced) == (["n2"], ())


def test_an_outdated_writer_gives_way_or_else_waits_for_an_operator() -> None:
    swarm, db = database()
    swarm.outdated.add("n1")
    swarm.tick(10)
    assert swarm.nodes_of(db) == ["n2"]

    swarm, db = database(copies="1")
    swarm.write(replace(swarm.volume(), generation=(1, 5, 9)))
    swarm.outdated.add("n1")
    swarm.tick(10)
    assert "`swarmlet volume promote data n1` uses the outdated copy" in why_unavailable(
        Storage(swarm.view), swarm.volume()
    )
    assert "disk image" in volumerequests.loss_of_promotion(swarm.view, swarm.volume(), "n1").text
    swarm.ask(volumerequests.promote, "data", "n1")
    assert (swarm.nodes_of(db), swarm.volume().generation) == (["n1"], (0, 0, 0))


def test_generations_wait_until_no_node_of_the_volume_can_be_rolled_back() -> None:
    swarm, _ = database()
    for schema, has_generations in (levels.RELEASE_1_0, False), (levels.RELEASE_1_1, True):
        node = swarm.state.nodes["n2"]
        swarm.write(replace(node, facts=replace(node.facts, schema=schema)))
        swarm.tick(2)
        assert swarm.volume().has_generations == has_generations


def test_a_copy_that_is_empty_again_is_not_promoted_whatever_the_record_says():
    swarm, _ = database()
    swarm.half_built.add("n2")
    swarm.tick()
    swarm.lose("n1")
    swarm.tick(5)
    assert swarm.volume().writer == "n1"
    with pytest.raises(BadRequest, match="half built"):
        swarm.ask(volumerequests.promote, "data", "n2")


def test_a_copy_that_was_never_whole_cannot_be_promoted():
    swarm, _ = database(copies="1")
    swarm.is_slow = True
    swarm.ask(volumerequests.update, "data", copies=2, size=0, manual_failover=None)
    swarm.lose("n1")
    with pytest.raises(BadRequest, match="never complete"):
        swarm.ask(volumerequests.promote, "data", "n2")


@pytest.mark.parametrize(
    "fields", [{"epoch": 0}, {"revision": 0}, {"in_sync": ("n2",)}, {"in_sync": ("n1", "n3")}]
)
def test_a_proposal_that_is_late_or_wrong_changes_nothing(fields):
    swarm, _ = database()
    volume = swarm.volume()
    valid = Proposal(epoch=volume.epoch, revision=volume.revision, in_sync=("n1",))
    for node, proposal, revision in (
        ("n1", replace(valid, **fields), volume.revision),
        ("n2", valid, volume.revision),
        ("n1", replace(valid, in_sync=volume.in_sync), volume.revision + 1),
    ):
        copy = CopyReport(volume=volume.id, epoch=1, proposal=proposal)
        swarm.told.see_storage(node, StorageReport(copies=(copy,)))
        swarm.look()
        assert (swarm.volume().in_sync, swarm.volume().revision) == (volume.in_sync, revision)


def test_a_lost_copy_is_rebuilt_after_a_wait_and_the_old_one_deleted():
    swarm, _ = database()
    swarm.lose("n2")
    swarm.tick(30)
    assert swarm.volume().nodes == ("n1", "n2")
    assert swarm.replicate(swarm.view).wake_at == swarm.now - 30 + REBUILD_AFTER
    swarm.now += REBUILD_AFTER
    swarm.tick(5)
    assert (swarm.volume().in_sync, swarm.volume().discarded) == (("n1", "n3"), ("n2",))
    swarm.find_again("n2")
    swarm.tick(5)
    assert swarm.volume().discarded == ()
    assert ("n2", "id-data") not in swarm.copies


@pytest.mark.parametrize("node", ["n1", "n2"])
@pytest.mark.parametrize("fault", ["removed", "disk", "drain"])
def test_a_node_that_cannot_keep_its_copy_is_replaced_at_once(node, fault):
    swarm, db = database()
    if fault == "removed":
        swarm.remove_node(node)
    elif fault == "disk":
        swarm.errors[node] = "the disk is full"
    else:
        swarm.drain(node)
    swarm.tick(20)
    other = "n2" if node == "n1" else "n1"
    assert swarm.nodes_of(db) == [other]
    assert swarm.volume().nodes == swarm.volume().in_sync == (other, "n3")


def test_a_drained_node_keeps_its_copy_if_no_other_can_take_it():
    swarm, db = database(nodes=2)
    swarm.drain("n1")
    swarm.tick(20)
    assert swarm.nodes_of(db) == ["n2"]
    assert set(swarm.volume().in_sync) == {"n1", "n2"}


def test_copies_avoid_nodes_that_cannot_or_may_not_have_them():
    swarm = Swarm(0)
    swarm.mute.add("old")
    swarm.free["small"] = GIB // 2
    for name in "a", "drained", "far", "old", "small", "witness":
        swarm.add_node(name)
    swarm.drain("drained")
    swarm.edit_node("witness", witness=True)
    swarm.tick()
    placement = Placement(constraints=("node.hostname!=far",))
    db = start(swarm, with_task(spec_of(COPIED), placement=placement))
    assert swarm.nodes_of(db) == list(swarm.volume().nodes) == ["a"]
    swarm.add_node("z")
    swarm.tick(5)
    assert swarm.volume().in_sync == ("a", "z")


def test_volumes_that_are_placed_together_do_not_overbook_a_disk():
    swarm = Swarm(1)
    swarm.free["n1"] = GIB * 3 // 2
    swarm.tick()
    swarm.add_service(spec_of(replace(COPIED, source="data-{{.Task.Slot}}"), replicas=2))
    swarm.look()
    assert sorted(len(one.nodes) for one in swarm.state.volumes.values()) == [0, 1]
    assert "not enough disk space on 1 node" in swarm.why()


def test_tasks_that_share_volumes_move_together():
    swarm = Swarm(4)
    swarm.create()
    swarm.create("wal", near="n3")
    both = ContainerTemplate(image="db:1", mounts=(DATA, replace(DATA, source="wal", target="/w")))
    db = start(swarm, with_task(spec_of(), container=both))
    readers = start(swarm, spec_of(replace(DATA, read_only=True), name="readers", replicas=2))
    swarm.tick(10)
    (node,) = swarm.nodes_of(db)
    assert swarm.nodes_of(readers) == [node, node]
    swarm.lose(node)
    swarm.tick(30)
    (other,) = swarm.nodes_of(db)
    assert swarm.nodes_of(readers) == [other, other]


def test_an_update_stops_first_and_a_new_constraint_takes_the_volume_along():
    update = UpdateConfig(order=UpdateOrder.START_FIRST)
    swarm, db = database(spec=spec_of(update=update))
    spec = with_image(swarm.state.services[db].spec, "db:2")
    for changed, node in (spec, "n1"), (with_task(spec, placement=only_on("n3")), "n3"):
        swarm.update(db, changed)
        for _ in range(40):
            swarm.tick()
            assert len(swarm.running(db)) <= 1
        assert (swarm.nodes_of(db), swarm.images(db)) == ([node], ["db:2"])
    assert len(swarm.volume().nodes) == 2


def test_a_move_stops_the_task_only_when_the_copy_is_there():
    swarm, db = database()
    swarm.is_slow = True
    swarm.ask(volumerequests.move, "data", "n3")
    assert [task.node for task in swarm.tasks(db)] == swarm.nodes_of(db) == ["n1"]
    swarm.is_slow = False
    swarm.tick(15)
    assert swarm.nodes_of(db) == ["n3"]
    assert (swarm.volume().nodes, swarm.volume().moving_to) == (("n2", "n3"), "")


def test_a_failover_prefers_the_copy_whose_node_has_room():
    spec = with_task(spec_of(), reservations=Resources(memory_bytes=GIB))
    swarm, db = database(spec=spec, copies="3")
    start(
        swarm,
        with_task(
            spec_of(None, name="hog"), reservations=spec.task.reservations, placement=only_on("n2")
        ),
    )
    start(swarm, with_task(spec_of(None, name="many", replicas=3), placement=only_on("n3")))
    swarm.lose("n1")
    swarm.tick(8)
    assert (swarm.nodes_of(db), swarm.volume().epoch) == (["n3"], 2)


WITH_PLAIN = ContainerTemplate(image="db:1", mounts=(DATA, replace(DATA, source="x", target="/x")))


@pytest.mark.parametrize(
    ("spec", "options"),
    [
        (with_task(spec_of(), container=WITH_PLAIN), {}),
        (spec_of(offline=OfflinePolicy.PIN), {}),
        (spec_of(), {"failover": "manual"}),
    ],
    ids=["plain volume", "pinned", "manual"],
)
def test_some_replicas_wait_for_their_node(spec, options):
    swarm, db = database(spec=spec, **options)
    swarm.lose("n1")
    swarm.now += 86400
    swarm.tick(20)
    assert (swarm.running(db), swarm.volume().writer) == ([], "n1")
    swarm.find_again("n1")
    swarm.tick(20)
    assert swarm.nodes_of(db) == ["n1"]


def test_each_slot_gets_a_volume_of_its_own_like_the_others():
    swarm = Swarm(3)
    swarm.create("db-0")
    db = start(swarm, spec_of(replace(DATA, source="{{.Service.Name}}-{{.Task.Ordinal}}")))
    swarm.change(db, mode=Replicated(3))
    assert sorted(by_name(swarm.state)) == ["db-0", "db-1", "db-2"]
    assert len(swarm.running(db)) == 3


def test_a_global_service_runs_on_the_writer_alone():
    swarm, _ = database(spec=spec_of(mode=Global()))
    assert "the task needs node n2" in swarm.why()


def test_a_name_that_holds_plain_data_is_never_taken():
    swarm = Swarm(2)
    start(swarm, spec_of())
    with pytest.raises(Conflicting, match="plain volume on node n1"):
        swarm.create()
    other = start(swarm, spec_of(COPIED, name="other"))
    assert (swarm.running(other), dict(swarm.state.volumes)) == ([], {})
    assert "node n1 has a plain volume of that name" in swarm.why()


def test_the_default_is_for_new_volumes_of_single_replicas():
    swarm = Swarm(1)
    start(swarm, spec_of(replace(DATA, source="old"), name="other"))
    cluster = swarm.state.cluster
    swarm.write(replace(cluster, spec=replace(cluster.spec, volume_copies=2, volume_size=GIB)))

    def applies(spec):
        return bool(list(volumerequests.mounts_by_default(swarm.state, spec)))

    assert applies(spec_of())
    assert applies(spec_of(replace(DATA, source="data-{{.Task.Slot}}"), replicas=3))
    for spec in (
        spec_of(replicas=2),
        spec_of(mode=Global()),
        spec_of(offline=OfflinePolicy.MOVE),
        *(
            spec_of(replace(DATA, source=name))
            for name in ("", "old", "{{.Task.ID}}", "a{{.Service.ID}}")
        ),
        spec_of(replace(DATA, driver_options={"size": "1g"})),
        spec_of(replace(DATA, driver_options={"type": "nfs", "device": ":/data"})),
    ):
        assert not applies(spec)


def test_a_converted_replica_waits_until_the_old_volume_is_gone_and_is_then_free_or_bound():
    swarm = Swarm(2)
    db = start(swarm, spec_of())
    move = volumemoves.Move("data", "n1", "n1", "first")
    swarm.create("copy")
    swarm.ask(volumemoves.begin, move)
    swarm.ask(volumeconversions.replicate, move, copy="copy", holder="held")
    assert (swarm.running(db), dict(swarm.state.bindings)) == ([], {})
    swarm.ask(volumerequests.hold, "data", "")
    swarm.lose("n1")
    swarm.tick(10)
    assert swarm.nodes_of(db) == ["n2"]

    swarm.find_again("n1")
    move = volumemoves.Move("data", "n2", "n2", "second")
    swarm.ask(volumerequests.hold, "data", "second")
    swarm.ask(volumeconversions.unreplicate, move, aside="aside")
    swarm.new_leader()
    swarm.tick(30)
    assert swarm.running(db) == []
    swarm.ask(volumeconversions.finish, move, aside="aside")
    assert (swarm.nodes_of(db), dict(swarm.state.volumes)) == (["n2"], {})
    swarm.lose("n2")
    swarm.tick(30)
    assert swarm.running(db) == []


def test_a_restore_replaces_a_volume_only_if_no_node_may_have_it():
    swarm, db = database(nodes=4)
    swarm.create("restored", near="n3")
    swarm.lose("n1")
    swarm.lose("n2")
    with pytest.raises(Conflicting, match="copy on node n1, n2"):
        swarm.ask(volumerequests.replace_lost, "data", "restored")
    swarm.remove_node("n1")
    swarm.remove_node("n2")
    swarm.ask(volumerequests.replace_lost, "data", "restored")
    assert (swarm.nodes_of(db), swarm.volume().id) == (["n3"], "id-restored")


@pytest.mark.parametrize(
    "options",
    [
        {"copies": "0"},
        {"copies": "4"},
        {"size": "1m"},
        {"size": "x"},
        {"type": "nfs"},
        {"failover": ""},
    ],
)
def test_wrong_options_are_refused(options):
    with pytest.raises(SpecError, match=next(iter(options))):
        read_replication(OPTIONS | options)


def test_a_removed_volume_is_forgotten_when_its_last_copy_is():
    swarm, db = database()
    with pytest.raises(Conflicting, match="in use by service db"):
        swarm.ask(volumerequests.remove, "data")
    swarm.remove_service(db)
    swarm.tick(5)
    swarm.lose("n2")
    swarm.ask(volumerequests.remove, "data")
    assert [one.discarded for one in swarm.state.volumes.values()] == [("n2",)]
    swarm.find_again("n2")
    swarm.tick(3)
    assert (dict(swarm.state.volumes), swarm.copies) == ({}, {})


def test_recovered_managers_promote_nothing_by_an_old_record():
    swarm, db = database()
    old = swarm.volume()
    swarm.lose("n2")
    swarm.tick(5)
    swarm.lose("n1")
    swarm.find_again("n2")
    swarm.write(old, replace(swarm.state.cluster, epoch=7))  # n2 seems to be in sync again
    swarm.tick(20)
    assert swarm.running(db) == []
    assert "cannot tell which copy is the newest" in swarm.why()
    swarm.find_again("n1")
    swarm.tick(20)
    assert (swarm.nodes_of(db), len(swarm.volume().in_sync)) == (["n1"], 2)


@pytest.mark.parametrize("seed", fresh("replication", 8))
def test_no_order_of_faults_loses_a_write(seed):
    rng = random.Random(seed)
    swarm, db = database(nodes=4, copies=str(rng.randint(1, 3)))
    nodes = sorted(swarm.state.nodes)
    for _ in range(40):
        node, act = rng.choice(nodes), rng.randrange(8)
        if act < 3:
            (swarm.find_again if node in swarm.silent else swarm.lose)(node)
        elif act == 3:
            swarm.drain(node, rng.choice([Availability.DRAIN, Availability.ACTIVE]))
        elif act == 4:
            swarm.now += REBUILD_AFTER
        elif act == 5:
            swarm.new_leader()
        elif act == 6:
            swarm.is_slow = not swarm.is_slow
        else:
            with suppress(BadRequest):
                swarm.ask(volumerequests.move, "data", node, seconds=0)
        swarm.tick(rng.randint(1, 4))
    swarm.is_slow = False
    for node in nodes:
        swarm.find_again(node)
        swarm.drain(node, Availability.ACTIVE)
    swarm.tick(40)
    volume, changes = swarm.volume(), swarm.changes
    assert swarm.nodes_of(db) == [volume.writer]
    assert len(swarm.copies) == len(volume.nodes) == len(volume.in_sync) == volume.copies
    swarm.tick(10)
    assert swarm.changes == changes
