"""At each step of `volume move`, a replica runs on the one authoritative copy or waits."""

from dataclasses import replace

import pytest

from swarmlet.cluster.state import Draft
from swarmlet.manager.errors import BadRequest
from swarmlet.manager.volumemoves import Move, begin, cancel, commit, forget, volumes_of
from swarmlet.model import ContainerTemplate, Global, NodeId, Replicated
from tests.manager.test_bindings import DATA, on_busy_node, only_on, spec_of, start
from tests.manager.world import with_task

MOVE = Move("data", NodeId("n1"), NodeId("n2"), "first")


def take(site, step, move=MOVE, seconds=10):
    draft = Draft(site.state)
    step(site.view, draft, move)
    assert site.commit(draft.change())
    site.tick(seconds)


def test_the_replica_waits_during_the_copy_and_then_follows():
    site, db = on_busy_node()
    take(site, begin)
    site.new_leader()
    site.tick(600)
    assert site.running(db) == []
    assert "`swarmlet volume move data n2`" in site.waiting(db)[0]
    take(site, begin, replace(MOVE, id="repeated"))  # it keeps its id
    take(site, commit)
    assert site.nodes_of(db) == ["n2"]
    row = site.state.bindings["db.1"]
    assert (row.node, row.abandoned, row.is_unreported) == ("n2", ("n1",), False)


def test_a_service_without_tasks_finds_its_moved_volume_later():
    site, db = on_busy_node(others=("n2", "n3"))
    site.change(db, mode=Replicated(0))
    take(site, begin, replace(MOVE, target="n3"))
    take(site, commit, replace(MOVE, target="n3"))
    site.disks["n1"].clear()
    site.new_leader()
    site.tick(60)
    assert site.state.bindings["db.1"].node == "n3"
    site.change(db, mode=Replicated(1))
    assert site.nodes_of(db) == ["n3"]


def test_a_new_service_does_not_start_on_a_volume_that_is_being_copied():
    site, _ = on_busy_node()
    take(site, begin)
    other = start(site, spec_of(name="other"))
    assert site.running(other) == []
    take(site, commit)
    assert site.nodes_of(other) == ["n2"]


def test_a_cancelled_move_cannot_be_committed_and_a_committed_one_not_cancelled():
    site, db = on_busy_node()
    take(site, begin)
    take(site, cancel)
    assert site.nodes_of(db) == ["n1"]
    second = replace(MOVE, id="second")
    take(site, begin, second)
    for stale in (MOVE, replace(MOVE, id="")):
        with pytest.raises(BadRequest, match="was cancelled"):
            take(site, commit, stale)
    take(site, commit, second)
    with pytest.raises(BadRequest, match="no replica waits"):
        take(site, cancel, second)
    with pytest.raises(BadRequest, match="abandoned"):
        take(site, begin)


def test_the_binding_does_not_change_before_the_task_has_stopped():
    site, _ = on_busy_node()
    take(site, begin, seconds=0)
    with pytest.raises(BadRequest, match="has not stopped"):
        take(site, commit)


def test_a_second_move_of_the_same_volume_is_refused():
    site, _ = on_busy_node(others=("n2", "n3"))
    take(site, begin)
    with pytest.raises(BadRequest, match="another move"):
        take(site, begin, replace(MOVE, target="n3"))


TWO = ContainerTemplate(image="db:1", mounts=(DATA, replace(DATA, source="wal", target="/wal")))


def test_the_volumes_of_a_replica_move_together_with_all_that_use_them():
    site, db = on_busy_node(with_task(spec_of(), container=TWO))
    archiver = start(site, spec_of(TWO.mounts[1], name="archiver"))
    assert volumes_of(site.state, MOVE) == ["data", "wal"]
    take(site, begin)
    take(site, commit)
    assert site.nodes_of(db) == site.nodes_of(archiver) == ["n2"]


def test_no_replica_starts_on_what_a_cancelled_move_may_have_left():
    site, db = on_busy_node()
    take(site, begin)
    site.lose("n2")
    take(site, cancel)
    site.find_again("n2")
    site.lose("n1")
    site.new_leader()
    site.tick(10)
    site.abandon(db)
    assert site.running(db) == []
    assert "`swarmlet volume move --cancel data n2`" in " ".join(site.explanations.values())
    take(site, forget)
    assert site.nodes_of(db) == ["n2"]


@pytest.mark.parametrize(
    ("spec", "prepare", "reason"),
    [
        (spec_of(), lambda site: site.drain("n2"), "availability drain"),
        (spec_of(), lambda site: site.lose("n2"), "down"),
        (spec_of(), lambda site: site.edit_node("n2", witness=True), "witness"),
        (with_task(spec_of(), placement=only_on("n1")), lambda _: None, "constraint"),
        (spec_of(mode=Global()), lambda _: None, "would not follow"),
    ],
)
def test_refusals(spec, prepare, reason):
    site, _ = on_busy_node(spec)
    prepare(site)
    with pytest.raises(BadRequest, match=reason):
        take(site, begin)
