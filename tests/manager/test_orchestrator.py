"""Orchestrator, updater, scheduler and reaper together, told as scenarios."""

from __future__ import annotations

import dataclasses
import itertools
import re

import pytest

from swarmlet.cluster.state import CHANGE_BYTES_MAX, Draft
from swarmlet.manager import orchestrator, reaper
from swarmlet.manager.changes import changes_of
from swarmlet.manager.constraints import is_met, parse_choice
from swarmlet.manager.decisions import TASKS_A_STEP, straight
from swarmlet.manager.imagepins import put_image
from swarmlet.manager.levels import OLDEST
from swarmlet.manager.orchestrator import SettledSlots, reconcile_in_steps
from swarmlet.model import (
    Availability,
    Desired,
    Global,
    NodeFacts,
    NodeId,
    NodeSpec,
    OfflinePolicy,
    Placement,
    Replicated,
    Resources,
    RestartCondition,
    RestartPolicy,
    Role,
    TaskState,
)
from swarmlet.util.codec import pack
from tests.manager.test_simulation import act
from tests.manager.world import World, service_spec, with_task


def test_replicas_spread_over_the_nodes() -> None:
    world = World(3)
    web = world.add_service(service_spec(replicas=3))
    world.tick(5)
    assert world.nodes_of(web) == ["n1", "n2", "n3"]


def test_a_look_at_many_services_lets_others_have_their_turn() -> None:
    world = World(1)
    for number in range(4):
        world.add_service(service_spec(f"s{number}", replicas=TASKS_A_STEP // 2))
    assert len(list(reconcile_in_steps(world.view, straight))) == 2


def test_a_settled_cluster_writes_nothing() -> None:
    world = World(3)
    world.add_service(service_spec(replicas=3))
    world.tick(10)
    before = world.changes
    world.tick(3600)
    assert world.changes == before


def test_scaling_down_takes_the_fullest_node_and_forgets_the_task() -> None:
    world = World(2)
    web = world.add_service(service_spec(replicas=3))
    world.tick(5)
    world.update(web, service_spec(replicas=2))
    world.tick(5)
    assert world.nodes_of(web) == ["n1", "n2"]
    assert len(world.tasks(web)) == 2


def test_scaling_down_takes_what_does_not_run_first() -> None:
    world = World(1)
    spec = with_task(service_spec(replicas=3), placement=Placement(max_replicas_per_node=2))
    web = world.add_service(spec)
    world.tick(5)
    running = {task.id for task in world.running(web)}
    world.update(web, dataclasses.replace(spec, mode=Replicated(2)))
    world.tick(3)
    assert {task.id for task in world.tasks(web)} == running


def test_scaling_changes_no_task_that_stays() -> None:
    world = World(3)
    web = world.add_service(service_spec(replicas=2))
    world.tick(5)
    before = {task.id for task in world.running(web)}
    world.update(web, service_spec(replicas=5))
    world.tick(5)
    assert before < {task.id for task in world.running(web)}


def test_a_lost_nodes_tasks_run_elsewhere() -> None:
    world = World(3)
    web = world.add_service(service_spec(replicas=3))
    world.tick(5)
    world.lose("n3")
    world.tick(5)
    assert len(world.nodes_of(web)) == 3
    assert "n3" not in world.nodes_of(web)


def test_a_node_back_before_the_replacement_runs_keeps_its_task() -> None:
    world = World(3, start_ticks=10)
    web = world.add_service(service_spec(replicas=3))
    world.tick(15)
    (mine,) = [task.id for task in world.running(web) if task.node == "n3"]
    world.lose("n3")
    world.tick(3)
    world.find_again("n3")
    world.tick(15)
    assert mine in {task.id for task in world.running(web)}
    assert len(world.running(web)) == 3


def test_a_node_back_after_the_replacement_runs_stops_the_surplus_copy() -> None:
    world = World(3)
    web = world.add_service(service_spec(replicas=3))
    world.tick(5)
    world.lose("n3")
    world.tick(8)
    survivors = {task.id for task in world.running(web)}
    world.find_again("n3")
    world.tick(5)
    assert {task.id for task in world.running(web)} == survivors


def test_a_pinned_service_waits_for_its_node() -> None:
    world = World(3)
    web = world.add_service(dataclasses.replace(service_spec(), offline=OfflinePolicy.PIN))
    world.tick(5)
    before = {task.id for task in world.running(web)}
    world.lose("n3")
    world.tick(600)
    assert len(world.running(web)) == 2
    world.find_again("n3")
    world.tick(2)
    assert {task.id for task in world.running(web)} == before


def test_replacement_waits_for_replace_after() -> None:
    world = World(3)
    web = world.add_service(dataclasses.replace(service_spec(), replace_after=60.0))
    world.tick(5)
    world.lose("n3")
    world.tick(59)
    assert len(world.tasks(web)) == 3
    world.tick(6)
    assert len(world.running(web)) == 3


def test_a_drained_node_loses_its_tasks_one_stopping_before_the_next_starts() -> None:
    world = World(3)
    web = world.add_service(service_spec(replicas=3))
    world.tick(5)
    world.drain("n1")
    world.look()
    (new,) = [t for t in world.tasks(web) if t.desired is Desired.READY]
    (old,) = [t for t in world.tasks(web) if t.node == "n1"]
    assert (old.desired, old.slot) == (Desired.SHUTDOWN, new.slot)
    world.tick(6)
    assert "n1" not in world.nodes_of(web)
    assert len(world.running(web)) == 3


def test_a_paused_node_keeps_its_tasks_and_gets_no_new_ones() -> None:
    world = World(2)
    web = world.add_service(service_spec(replicas=2))
    world.tick(5)
    world.drain("n1", Availability.PAUSE)
    world.update(web, service_spec(replicas=4))
    world.tick(5)
    assert world.nodes_of(web) == ["n1", "n2", "n2", "n2"]


def test_removing_a_service_stops_and_forgets_its_tasks() -> None:
    world = World(2)
    web = world.add_service(service_spec(replicas=2))
    world.tick(5)
    world.remove_service(web)
    world.tick(3)
    assert world.tasks(web) == []


def test_tasks_of_a_removed_node_are_orphaned_and_replaced() -> None:
    world = World(2)
    web = world.add_service(service_spec(replicas=2))
    world.tick(5)
    (mine,) = [task for task in world.running(web) if task.node == "n2"]
    world.silent.add(NodeId("n2"))
    draft = Draft(world.state)
    draft.delete(world.state.nodes[NodeId("n2")])
    assert world.commit(draft.change())
    world.tick(4)
    orphan = world.state.tasks[mine.id].outcome
    assert orphan
    assert orphan.state is TaskState.ORPHANED
    assert world.nodes_of(web) == ["n1", "n1"]


def test_a_failing_task_is_tried_again_later_and_later() -> None:
    world = World(1)
    world.broken.add("busybox:1")
    web = world.add_service(service_spec(replicas=1))
    world.tick(60)
    starts = [task.created_at for task in world.tasks(web)]
    assert 3 <= len(starts) <= 6
    attempts = [task.attempt for task in world.tasks(web)]
    assert attempts == sorted(attempts)
    waits = [task.not_before - task.created_at for task in world.tasks(web)][1:]
    assert waits == sorted(waits)


def test_a_task_that_nodes_reject_goes_to_another_at_once_and_then_waits() -> None:
    world = World(2)
    web = world.add_service(service_spec(replicas=1))
    rejected: list[float] = []
    for _ in range(60):
        world.tick(1)
        for task in world.tasks(web):
            if task.outcome is None and task.node:
                rejected.append(world.now)
                world.observe(task.id, TaskState.REJECTED, error="no such mount")
    waits = [after - before for before, after in itertools.pairwise(rejected)]
    assert waits[:2] == [1, 1]
    assert waits[2] >= 5
    assert waits[3] >= 2 * 5
    assert len(rejected) <= 6


def test_a_rejected_task_is_tried_at_once_when_its_image_has_come() -> None:
    world = World(1)
    web = world.add_service(service_spec(replicas=1))
    for _ in range(200):
        world.tick(1)
        for task in world.tasks(web):
            if task.outcome is None and task.node:
                world.observe(task.id, TaskState.REJECTED, error="No such image")
    draft = Draft(world.state)
    put_image(draft, world.state.services[web], "busybox:1", "busybox:1@sha256:1", world.now)
    assert world.commit(draft.change())
    world.tick(6)
    assert world.images(web) == ["busybox:1@sha256:1"]


def test_a_task_that_held_is_tried_again_as_if_for_the_first_time() -> None:
    world = World(1)
    web = world.add_service(service_spec(replicas=1))
    for _ in range(5):
        world.tick(400)
        (task,) = world.running(web)
        world.fail(task.id)
    world.tick(8)
    assert world.running(web)


def test_max_attempts_ends_the_tries() -> None:
    world = World(1)
    world.broken.add("busybox:1")
    policy = RestartPolicy(delay=0.0, max_attempts=2)
    web = world.add_service(with_task(service_spec(replicas=1), restart=policy))
    world.tick(60)
    assert [task.attempt for task in world.tasks(web)] == [0, 1, 2]


def test_a_task_that_fails_at_once_is_not_tried_all_the_time_without_a_delay() -> None:
    world = World(1)
    world.broken.add("busybox:1")
    policy = RestartPolicy(delay=0.0)
    web = world.add_service(with_task(service_spec(replicas=1), restart=policy))
    world.tick(600)
    assert max(task.attempt for task in world.tasks(web)) < 15


def test_restart_condition_none_lets_an_ended_task_rest() -> None:
    world = World(1)
    policy = RestartPolicy(condition=RestartCondition.NONE)
    web = world.add_service(with_task(service_spec(replicas=1), restart=policy))
    world.tick(5)
    (task,) = world.running(web)
    world.fail(task.id)
    world.tick(60)
    assert len(world.tasks(web)) == 1


def test_restart_on_failure_leaves_a_completed_task() -> None:
    world = World(1)
    policy = RestartPolicy(condition=RestartCondition.ON_FAILURE, delay=1.0)
    web = world.add_service(with_task(service_spec(replicas=1), restart=policy))
    world.tick(5)
    (task,) = world.running(web)
    world.observe(task.id, TaskState.COMPLETE, exit_code=0)
    world.tick(60)
    assert len(world.tasks(web)) == 1


def test_history_is_kept_short_and_addresses_are_free_again() -> None:
    world = World(1)
    web = world.add_service(with_task(service_spec(replicas=1), restart=RestartPolicy(delay=0.0)))
    for _ in range(20):
        world.tick(6)
        for task in world.running(web):
            world.fail(task.id)
    assert len(world.tasks(web)) <= 6


def test_a_global_service_runs_once_on_each_node_and_on_new_ones() -> None:
    world = World(2)
    web = world.add_service(dataclasses.replace(service_spec(), mode=Global()))
    world.tick(5)
    assert world.nodes_of(web) == ["n1", "n2"]
    world.write(world._node("n3"))
    world.tick(5)
    assert world.nodes_of(web) == ["n1", "n2", "n3"]
    world.drain("n2")
    world.tick(5)
    assert world.nodes_of(web) == ["n1", "n3"]
    world.drain("n2", Availability.ACTIVE)
    world.tick(6)
    assert world.nodes_of(web) == ["n1", "n2", "n3"]


def test_a_global_services_task_survives_the_absence_of_its_node() -> None:
    world = World(2)
    web = world.add_service(dataclasses.replace(service_spec(), mode=Global()))
    world.tick(5)
    before = {task.id for task in world.running(web)}
    world.lose("n2")
    world.tick(60)
    world.find_again("n2")
    world.tick(3)
    assert {task.id for task in world.running(web)} == before


def test_constraints_decide_where_and_moving_a_label_moves_the_task() -> None:
    world = World(3)
    for name, zone in (("n1", "north"), ("n2", "south"), ("n3", "south")):
        world.edit_node(name, spec=NodeSpec(role=Role.WORKER, labels={"zone": zone}))
    placement = Placement(constraints=("node.labels.zone == south",))
    web = world.add_service(with_task(service_spec(replicas=2), placement=placement))
    world.tick(5)
    assert world.nodes_of(web) == ["n2", "n3"]
    world.edit_node("n3", spec=NodeSpec(role=Role.WORKER, labels={"zone": "north"}))
    world.tick(6)
    assert world.nodes_of(web) == ["n2", "n2"]


def test_architectures_go_by_both_of_their_names() -> None:
    world = World(2)
    world.edit_node("n1", facts=NodeFacts(schema=OLDEST, hostname="n1", architecture="amd64"))
    world.edit_node("n2", facts=NodeFacts(schema=OLDEST, hostname="n2", architecture="arm64"))
    nodes = [world.state.nodes[NodeId(name)] for name in ("n1", "n2")]

    def met(text: str) -> list[bool]:
        return [any(is_met(one, node) for one in parse_choice(text)) for node in nodes]

    assert met("node.platform.arch==x86_64") == met("node.platform.arch == AMD64") == [True, False]
    assert met("node.platform.arch!=x86_64") == met("node.platform.arch==aarch*") == [False, True]
    assert met("node.role==none || node.platform.arch==x86_64") == [True, False]


def test_a_pending_task_says_why() -> None:
    world = World(3)
    world.drain("n2")
    spec = with_task(
        service_spec(replicas=1),
        reservations=Resources(memory_bytes=8 << 30),
        placement=Placement(constraints=("node.hostname != n1",)),
    )
    web = world.add_service(spec)
    world.tick(2)
    (task,) = world.tasks(web)
    seen = world.view.status_of(task)
    assert seen.state is TaskState.PENDING
    assert seen.error == (
        "no suitable node (availability drain on 1 node, constraint node.hostname!=n1 on 1 node, "
        "insufficient memory on 1 node)"
    )


def test_reservations_are_never_exceeded() -> None:
    world = World(2)
    spec = with_task(service_spec(replicas=5), reservations=Resources(memory_bytes=400 << 20))
    web = world.add_service(spec)
    world.tick(5)
    assert world.nodes_of(web) == ["n1", "n1", "n2", "n2"]


def test_the_last_words_of_many_tasks_fit_into_the_log() -> None:
    world = World(2)
    world.add_service(service_spec(replicas=200))
    world.tick(5)
    for task in world.running():
        world.observe(task.id, TaskState.FAILED, log_tail=("ärger " * 33,) * 10)
    decisions = reaper.reap(world.view)
    changes = [
        change
        for change, _ in changes_of(world.state, decisions, term=1, now=world.now, rng=world.rng)
    ]
    assert max(len(pack(change)) for change in changes) < CHANGE_BYTES_MAX
    assert all(world.commit(change) for change in changes)
    assert all(task.outcome for task in world.state.tasks.values())


@pytest.mark.parametrize("seed", range(3))
def test_a_service_that_is_passed_over_as_settled_needs_nothing(seed: int, monkeypatch) -> None:
    world = World(4, seed=seed)
    world.add_network("shop")
    world.add_network("ingress", ingress=True)
    for number in range(60):
        act(world, number)
        quick = orchestrator.reconcile(world.view)
        with monkeypatch.context() as patch:
            patch.setattr(SettledSlots, "is_settled", lambda *_: False)
            thorough = orchestrator.reconcile(world.view)
        assert (quick, quick.wake_at) == (thorough, thorough.wake_at)
        world.tick(world.rng.randint(0, 6))


def test_scaling_down_takes_a_task_without_a_node_before_one_that_starts() -> None:
    world = World(1, start_ticks=30)
    placement = Placement(max_replicas_per_node=2)
    web = world.add_service(with_task(service_spec(replicas=3), placement=placement))
    world.tick(5)
    starting = [task for task in world.tasks(web) if task.node]
    world.update(web, with_task(service_spec(replicas=2), placement=placement))
    world.tick(5)
    assert world.tasks(web) == starting


def test_scaling_down_keeps_a_slot_that_serves_beside_a_task_that_does_not() -> None:
    world = World(2)
    web = world.add_service(service_spec(replicas=2))
    world.tick(5)
    first, second = sorted(world.tasks(web), key=lambda task: task.slot)
    world.lose(second.node)
    world.tick(3)
    (successor,) = (task for task in world.running(web) if task.slot == second.slot)
    world.observe(first.id, TaskState.RUNNING, ready=False)
    world.update(web, service_spec(replicas=1))
    world.look()
    assert world.running(web) == [successor]


@pytest.mark.parametrize("most", [3, 5])
@pytest.mark.parametrize(("lasts", "goes_on"), [(1, False), (40, True)])
def test_only_the_restarts_within_the_window_count(most: int, lasts: int, goes_on: bool) -> None:
    world = World(1)
    policy = RestartPolicy(max_attempts=most, window=130.0)
    web = world.add_service(with_task(service_spec(replicas=1), restart=policy))
    failures = 0
    for _ in range(600):
        world.tick()
        for task in world.running(web):
            if world.now >= task.updated_at + lasts:
                world.fail(task.id)
                failures += 1
    assert failures > most + 1 if goes_on else failures == most + 1


@pytest.mark.parametrize("kind", [{"mode": Global()}, {"offline": OfflinePolicy.PIN}])
def test_a_lost_task_that_is_never_replaced_lets_the_leader_rest(kind) -> None:
    world = World(3)
    world.add_service(dataclasses.replace(service_spec(), replace_after=5, **kind))
    world.tick(5)
    world.lose("n1")
    world.tick(10)
    assert orchestrator.reconcile(world.view).wake_at is None


@pytest.mark.parametrize("history", [1, 5])
def test_the_restart_policy_holds_for_a_task_that_outlived_its_replacement(history: int) -> None:
    world = World(2)
    cluster = world.state.cluster
    assert cluster
    spec = dataclasses.replace(cluster.spec, task_history=history)
    world.write(dataclasses.replace(cluster, spec=spec))
    never = RestartPolicy(condition=RestartCondition.NONE)
    once = world.add_service(with_task(service_spec(replicas=1), restart=never))
    world.tick(5)
    (task,) = world.running(once)
    world.lose(task.node)
    world.tick()
    world.find_again(task.node)
    world.tick(5)
    world.complete(task.id)
    world.tick(15)
    assert not world.running(once)


def test_the_id_of_a_task_is_hexadecimal():
    world = World(1)
    world.add_service(service_spec(replicas=20))
    world.tick(2)
    form = re.compile("[0-9][acdf][0-9a-f]{23}")
    assert len([*filter(form.fullmatch, world.state.tasks)]) == 20


def test_scaling_down_takes_the_highest_of_tasks_that_are_named_by_number() -> None:
    world, spec = World(2), service_spec(replicas=3)
    named = dataclasses.replace(spec.task.container, hostname="db-{{.Task.Ordinal}}")
    spec = with_task(spec, container=named)
    db = world.add_service(spec)
    world.tick(5)
    first = min(world.tasks(db), key=lambda task: task.slot)
    world.observe(first.id, TaskState.RUNNING, ready=False)
    world.update(db, dataclasses.replace(spec, mode=Replicated(1)))
    world.look()
    world.tick(5)
    assert [task.id for task in world.tasks(db)] == [first.id]
