"""Jobs: tasks that are to end well, each once in a run."""

from __future__ import annotations

import dataclasses
import random
from datetime import UTC, datetime
from typing import Any

import pytest

from swarmlet.fields.errors import SpecError
from swarmlet.manager.jobs import DOWN_NODE_HOLDS_UP
from swarmlet.manager.logretention import kept_for_their_logs
from swarmlet.manager.view import is_wanted
from swarmlet.model import (
    Availability,
    ClusterSpec,
    Desired,
    GlobalJob,
    Mount,
    MountType,
    OfflinePolicy,
    Overlap,
    Placement,
    ReplicatedJob,
    RestartCondition,
    RestartPolicy,
    Schedule,
    ServiceId,
    ServiceMode,
    ServiceSpec,
    TaskState,
)
from swarmlet.model.schedules import check_schedule, last_due, next_due
from swarmlet.model.specs import BACKOFF_LIMIT
from tests.manager.world import World, service_spec, with_task
from tests.seeds import fresh

ON_FAILURE = RestartPolicy(condition=RestartCondition.ON_FAILURE, delay=0.0)


def job(mode: ServiceMode, restart: RestartPolicy = ON_FAILURE) -> ServiceSpec:
    return with_task(dataclasses.replace(service_spec("job"), mode=mode), restart=restart)


def movable(spec: ServiceSpec) -> ServiceSpec:
    return dataclasses.replace(spec, offline=OfflinePolicy.MOVE)


def completed(world: World, service: ServiceId) -> list[str]:
    """The nodes on which a task of this run ended well."""
    version = world.state.services[service].spec_version
    done = [t for t in world.tasks(service) if t.completed and t.spec_version == version]
    return sorted(task.node for task in done)


def run_to_the_end(world: World, service: ServiceId, *, most: int) -> None:
    """Let tasks end well one by one; no more than *most* run at a time, ever."""
    for _ in range(60):
        world.tick(2)
        running = world.running(service)
        assert len(running) <= most
        if running:
            world.complete(running[0].id)


def test_so_many_tasks_end_well_and_so_many_run_at_a_time() -> None:
    world = World(3)
    one = world.add_service(job(ReplicatedJob(completions=7, concurrent=2)))
    world.tick(5)
    assert len(world.running(one)) == 2
    run_to_the_end(world, one, most=2)
    assert len(completed(world, one)) == 7
    changes = world.changes
    world.tick(1000)
    assert world.changes == changes, "what ended well is not started again"


def test_a_job_runs_again_when_it_is_updated_and_what_still_runs_of_it_stops_first() -> None:
    world = World(2)
    spec = job(ReplicatedJob(completions=3, concurrent=3))
    one = world.add_service(spec)
    world.tick(5)
    world.complete(world.running(one)[0].id)
    world.tick(3)
    world.update(one, with_task(spec, force_update=1))
    assert world.state.services[one].update is None
    for _ in range(10):
        world.tick(1)
        assert len(world.running(one)) <= 3
    assert {task.spec_version for task in world.running(one)} == {2}
    run_to_the_end(world, one, most=3)
    assert len(completed(world, one)) == 3


@pytest.mark.parametrize("change", ["label", "limit", "nothing"])
def test_a_job_runs_again_for_another_label_but_not_for_another_limit(change: str) -> None:
    world = World(1)
    spec = job(ReplicatedJob(completions=1, concurrent=1))
    one = world.add_service(spec)
    run_to_the_end(world, one, most=1)
    changed = {
        "label": dataclasses.replace(spec, labels={"run": "2"}),
        "limit": with_task(spec, limits=dataclasses.replace(spec.task.limits, nano_cpus=10**9)),
        "nothing": spec,
    }
    world.update(one, changed[change])
    world.tick(5)
    assert len(world.running(one)) == (change == "label")


def test_more_completions_are_asked_of_the_same_run() -> None:
    world = World(2)
    spec = job(ReplicatedJob(completions=2, concurrent=1))
    one = world.add_service(spec)
    run_to_the_end(world, one, most=1)
    world.update(one, dataclasses.replace(spec, mode=ReplicatedJob(completions=3, concurrent=1)))
    world.tick(5)
    assert len(world.running(one)) == 1
    run_to_the_end(world, one, most=1)
    assert len(completed(world, one)) == 3


def test_what_fails_is_tried_again_and_what_is_given_up_holds_up_no_other() -> None:
    world = World(2)
    one = world.add_service(job(ReplicatedJob(completions=2, concurrent=1)))
    world.tick(5)
    world.fail(world.running(one)[0].id)
    run_to_the_end(world, one, most=1)
    assert len(completed(world, one)) == 2
    never = RestartPolicy(condition=RestartCondition.NONE)
    other = world.add_service(
        dataclasses.replace(job(ReplicatedJob(completions=3, concurrent=1), never), name="other")
    )
    world.tick(5)
    world.fail(world.running(other)[0].id)
    run_to_the_end(world, other, most=1)
    assert len(completed(world, other)) == 2


def test_the_task_of_a_lost_node_runs_elsewhere_and_ends_well_once() -> None:
    world = World(2)
    cluster = world.state.cluster
    assert cluster
    world.write(dataclasses.replace(cluster, spec=ClusterSpec(task_history=0)))
    one = world.add_service(movable(job(ReplicatedJob())))
    world.tick(5)
    (task,) = world.running(one)
    world.lose(task.node)
    world.tick(5)
    (other,) = world.running(one)
    assert other.node != task.node
    # The lost one ended well, and says so when its node is back.
    world.find_again(task.node)
    world.complete(task.id)
    world.tick(400)
    assert not world.running(one)
    assert completed(world, one) == [task.node]


def test_a_global_job_runs_once_on_every_node_and_on_those_that_join() -> None:
    world = World(2)
    one = world.add_service(job(GlobalJob()))
    world.tick(5)
    assert len(world.running(one)) == 2
    run_to_the_end(world, one, most=2)
    assert completed(world, one) == sorted(world.state.nodes)
    world.add_node("late")
    world.tick(5)
    assert world.nodes_of(one) == ["late"]
    run_to_the_end(world, one, most=1)
    assert "late" in completed(world, one)


def scheduled(overlap: Overlap = Overlap.ALLOW, **more: Any) -> ServiceSpec:
    """A job for each full minute."""
    schedule = Schedule(cron="* * * * *", overlap=overlap, **more)
    return dataclasses.replace(job(ReplicatedJob()), schedule=schedule)


def test_a_job_with_a_schedule_runs_when_it_is_due_and_not_before() -> None:
    world = World(2)
    one = world.add_service(scheduled(history=2))
    world.tick(int(59 - world.now % 60))
    assert not world.tasks(one)
    for _ in range(4):
        world.tick(5)
        (task,) = world.running(one)
        world.complete(task.id)
        world.tick(55)
    assert len([task for task in world.tasks(one) if task.completed]) == 2
    world.update(one, scheduled(suspended=True))
    run_to_the_end(world, one, most=1)
    before = world.changes
    world.tick(300)
    assert world.changes == before
    world.update(one, with_task(scheduled(suspended=True), force_update=1))
    world.tick(5)
    assert len(world.running(one)) == 1, "by hand it runs at once"


@pytest.mark.parametrize(("overlap", "count"), [("allow", 3), ("forbid", 1), ("replace", 1)])
def test_a_run_that_is_due_while_the_last_one_goes_on(overlap: str, count: int) -> None:
    world = World(2)
    one = world.add_service(scheduled(Overlap(overlap)))
    world.tick(int(70 - world.now % 60))
    first = world.running(one)
    world.tick(120)
    running = world.running(one)
    assert len(running) == count
    assert (first[0].id in {task.id for task in running}) == (overlap != "replace")


def in_its_first_run(spec: ServiceSpec) -> tuple[World, ServiceId]:
    world = World(2)
    one = world.add_service(spec)
    world.tick(int(70 - world.now % 60))
    return world, one


def changed(spec: ServiceSpec) -> ServiceSpec:
    return with_task(spec, container=dataclasses.replace(spec.task.container, image="busybox:2"))


def tied(spec: ServiceSpec, node: str) -> ServiceSpec:
    return with_task(spec, placement=Placement(constraints=(f"node.hostname=={node}",)))


@pytest.mark.parametrize("is_changed", [False, True])
@pytest.mark.parametrize("overlap", [Overlap.ALLOW, Overlap.FORBID])
def test_a_run_gets_all_its_tasks_though_the_next_is_due(overlap: Overlap, is_changed: bool):
    mode = ReplicatedJob(completions=4, concurrent=1)
    spec = dataclasses.replace(scheduled(overlap, history=1), mode=mode)
    world, one = in_its_first_run(spec)
    if is_changed:
        world.update(one, changed(spec))
    slots: dict[int, list[int]] = {}
    for _ in range(9):
        world.tick(35)
        running = world.running(one)
        assert len(running) == len({task.spec_version for task in running})
        assert len(running) == 1 or overlap is Overlap.ALLOW
        for task in running:
            slots.setdefault(task.spec_version, []).append(task.slot)
            world.complete(task.id)
    assert list(slots.values())[:2] == [[1, 2, 3, 4]] * 2


@pytest.mark.parametrize("end", [World.complete, World.fail])
def test_a_task_is_not_made_again_because_an_earlier_run_ends_after_it(end) -> None:
    never = RestartPolicy(condition=RestartCondition.NONE)
    spec = with_task(scheduled(history=1), restart=never)
    spec = dataclasses.replace(spec, mode=ReplicatedJob(completions=2, concurrent=2))
    world, one = in_its_first_run(spec)
    world.tick(60)
    if end is World.complete:
        world.update(one, changed(spec))
        world.tick()
    _, earlier, beside, later = sorted(world.tasks(one), key=lambda t: (t.spec_version, t.slot))
    known = set(world.state.tasks)
    for task in (later, earlier, beside):
        end(world, task.id)
        world.tick(3)
    assert world.state.tasks.keys() <= known


def test_a_change_does_not_revive_a_run_that_was_replaced() -> None:
    mode = ReplicatedJob(completions=4, concurrent=1)
    spec = dataclasses.replace(scheduled(Overlap.FORBID), mode=mode)
    world, one = in_its_first_run(spec)
    world.update(one, changed(spec))
    world.complete(world.running(one)[0].id)
    for version in (changed(spec), spec):
        world.tick(5)
        world.update(one, with_task(version, force_update=1))
    world.tick(5)
    assert len(world.running(one)) == 1


def test_a_job_that_is_given_a_schedule_finishes_its_run() -> None:
    spec = job(ReplicatedJob(completions=3, concurrent=1))
    world, one = in_its_first_run(spec)
    world.update(one, dataclasses.replace(spec, schedule=Schedule(cron="@yearly")))
    run_to_the_end(world, one, most=1)
    assert len(completed(world, one)) == 3


def test_more_completions_do_not_revive_a_run_that_is_over() -> None:
    world, one = in_its_first_run(scheduled())
    world.complete(world.running(one)[0].id)
    world.tick(2)
    more = ReplicatedJob(completions=2)
    world.update(one, dataclasses.replace(changed(scheduled()), mode=more))
    world.tick(10)
    assert len(world.tasks(one)) == 1


@pytest.mark.parametrize("fault", [World.drain, World.lose])
def test_a_run_leaves_a_node_though_its_job_was_changed(fault) -> None:
    world, one = in_its_first_run(movable(scheduled()))
    (task,) = world.running(one)
    world.update(one, movable(changed(scheduled())))
    fault(world, task.node)
    world.tick(10)
    (other,) = world.running(one)
    assert other.node != task.node
    assert world.images(one) == ["busybox:1"]


def test_the_version_before_a_change_is_not_tried_again_and_again() -> None:
    world, one = in_its_first_run(movable(scheduled()))
    world.update(one, movable(changed(scheduled())))
    world.lose(world.running(one)[0].node)
    world.broken.add("busybox:1")
    world.tick(40)
    assert len(world.tasks(one)) == 2
    assert not any(map(is_wanted, world.tasks(one)))


@pytest.mark.parametrize("mode", [ReplicatedJob(), GlobalJob()])
def test_a_node_that_is_lost_amid_a_run_forbids_no_later_run(mode: ServiceMode) -> None:
    world, one = in_its_first_run(dataclasses.replace(scheduled(Overlap.FORBID), mode=mode))
    world.lose(world.running(one)[0].node)
    world.tick(10)
    if mode == ReplicatedJob():
        world.tick(120)
        assert not world.running(one), "its task may still be running"
        world.now += DOWN_NODE_HOLDS_UP
        world.tick(10)
    for _ in range(3):
        (task,) = world.running(one)
        world.complete(task.id)
        world.tick(60)


@pytest.mark.parametrize("node", ["misspelt", "n1"])
@pytest.mark.parametrize("overlap", list(Overlap))
def test_runs_that_fit_nowhere_neither_pile_up_nor_hold_up_a_mended_job(overlap, node) -> None:
    world, one = in_its_first_run(tied(scheduled(overlap), node))
    world.lose("n1")
    world.now += DOWN_NODE_HOLDS_UP
    world.tick(300)
    assert 1 <= sum(not task.node for task in world.tasks(one)) <= 2
    world.update(one, tied(scheduled(overlap), "n2"))
    world.tick(60)
    assert world.nodes_of(one) == ["n2"]


@pytest.mark.parametrize("is_forced", [False, True])
def test_the_next_run_finds_the_volume_of_the_last(is_forced: bool) -> None:
    spec, volume = scheduled(), Mount(type=MountType.VOLUME, source="certs", target="/certs")
    spec = with_task(spec, container=dataclasses.replace(spec.task.container, mounts=(volume,)))
    world, one = in_its_first_run(spec)
    (first,) = world.running(one)
    world.complete(first.id)
    world.add_service(tied(service_spec(), first.node))
    world.tick(5)
    if is_forced:
        world.update(one, with_task(spec, force_update=1))
    world.tick(5 if is_forced else 55)
    assert world.nodes_of(one) == [first.node]


def disturb(world: World, one: ServiceId, rng: random.Random) -> None:
    spec, node = world.state.services[one].spec, rng.choice(["n1", "n2"])
    running = world.running(one)
    match rng.randrange(12):
        case 0:
            world.lose(node)
        case 1:
            world.drain(node)
        case 2 | 3:
            world.find_again(node)
            world.drain(node, Availability.ACTIVE)
        case 4:
            world.update(one, tied(spec, rng.choice([node, "*", "misspelt"])))
        case 5:
            world.update(one, with_task(spec, force_update=spec.task.force_update + 1))
        case 6:
            world.change_leader(looks_first=True)
        case 7 if running:
            world.fail(rng.choice(running).id)
        case _ if running:
            world.complete(rng.choice(running).id)


@pytest.mark.parametrize("mode", [ReplicatedJob(completions=3, concurrent=2), GlobalJob()])
@pytest.mark.parametrize("overlap", list(Overlap))
@pytest.mark.parametrize("seed", fresh("schedules", 2))
def test_after_any_trouble_a_schedule_gets_whole_runs_again(overlap, mode, seed: int) -> None:
    rng = random.Random(seed)
    spec = dataclasses.replace(scheduled(overlap, history=rng.choice([1, 5])), mode=mode)
    world, one = in_its_first_run(spec)
    for _ in range(30):
        disturb(world, one, rng)
        world.now += rng.randrange(20)
        world.tick(rng.randrange(5))
    world.add_node("n3")
    world.update(one, tied(world.state.services[one].spec, "n3"))
    world.now += DOWN_NODE_HOLDS_UP + 60 - world.now % 60
    for _ in range(175):
        world.tick()
        for task in world.running(one):
            world.complete(task.id)
    assert world.now - world.state.services[one].due_at < 60
    assert completed(world, one) == ["n3"] * getattr(mode, "completions", 1)


def test_nodes_keep_the_logs_of_earlier_runs() -> None:
    world, one = in_its_first_run(scheduled())
    (task,) = world.running(one)
    world.complete(task.id)
    world.tick(60)
    assert [kept.id for kept in kept_for_their_logs(world.state, world.tasks(one))] == [task.id]


def test_runs_that_were_missed_are_made_up_for_by_one() -> None:
    world = World(1)
    one = world.add_service(scheduled())
    world.now += 3600
    world.tick(5)
    (task,) = world.running(one)
    world.complete(task.id)
    world.tick(5)
    assert len(world.tasks(one)) == 1


def test_a_schedule_follows_the_clocks_of_its_place() -> None:
    night = Schedule(cron="30 2 * * *", time_zone="Europe/Berlin")
    winter = datetime(2026, 1, 5, 12, tzinfo=UTC).timestamp()
    summer = datetime(2026, 7, 5, 12, tzinfo=UTC).timestamp()
    hours = [datetime.fromtimestamp(next_due(night, at), UTC).hour for at in (winter, summer)]
    assert hours == [1, 0]
    repeated_hour = datetime(2026, 10, 25, 1, 10, tzinfo=UTC).timestamp()
    assert next_due(night, repeated_hour) == repeated_hour + 86400 + 20 * 60
    assert next_due(Schedule(cron="0 13 ? * *"), winter) == winter + 3600
    for bad in (Schedule(cron="* * *"), Schedule(cron="0 0 31 2 *"), Schedule(cron="@often")):
        with pytest.raises(SpecError, match="is not a schedule"):
            check_schedule(bad, "schedule")
    with pytest.raises(SpecError, match="tzdata"):
        check_schedule(Schedule(cron="@daily", time_zone="Europe/Atlantis"), "schedule")


def test_a_removed_job_leaves_nothing() -> None:
    world = World(2)
    one = world.add_service(job(ReplicatedJob(completions=3, concurrent=2)))
    world.tick(5)
    world.complete(world.running(one)[0].id)
    world.tick(3)
    world.remove_service(one)
    world.tick(5)
    assert not world.tasks(one)
    assert all(t.desired is not Desired.REMOVE for t in world.state.tasks.values())
    assert not any(seen.state is TaskState.RUNNING for seen in world.observations.values())


@pytest.mark.parametrize("failures", [2, 3])
def test_a_backoff_limit_counts_the_failures_of_all_slots_together(failures: int) -> None:
    world = World(2)
    spec = job(
        ReplicatedJob(completions=6, concurrent=3), dataclasses.replace(ON_FAILURE, max_attempts=2)
    )
    one = world.add_service(dataclasses.replace(spec, labels={BACKOFF_LIMIT: "2"}))
    for slot in range(1, failures + 1):
        world.tick(10)
        world.fail(next(task.id for task in world.running(one) if task.slot == slot))
    world.tick(10)
    run_to_the_end(world, one, most=3)
    assert len(completed(world, one)) == (6 if failures == 2 else 0)
    assert not any(map(is_wanted, world.tasks(one)))
    changes = world.changes
    world.tick(100)
    assert world.changes == changes


@pytest.mark.parametrize("noon", ["2027-03-27", "2027-10-30"])
@pytest.mark.parametrize("line", ["30 2 * * *", "0,30 1-3 * * *", "*/20 * * * *"])
def test_seconds_only_shift_a_schedule_also_when_the_clocks_change(noon: str, line: str) -> None:
    five, six = (Schedule(cron=cron, time_zone="Europe/Berlin") for cron in (line, f"15 {line}"))
    due = next_due(five, datetime.fromisoformat(f"{noon}T12:00Z").timestamp())
    for _ in range(60):
        following = next_due(five, due)
        assert next_due(six, due) == due + 15
        assert next_due(six, due + 15) == following + 15
        assert last_due(five, following - 1) == due
        assert last_due(six, following + 14) == last_due(six, due + 15) == due + 15
        due = following


def test_a_schedule_of_every_so_long() -> None:
    schedule = Schedule(cron="@every 1h30m")
    assert [next_due(schedule, now) for now in (5399.5, 5400.0)] == [5400.0, 10_800.0]
    assert [last_due(schedule, now) for now in (10_799.5, 10_800.0)] == [5400.0, 10_800.0]
    for text in ("@every", "@every 0s", "@every soon", "@every 9999999999999h"):
        with pytest.raises(SpecError, match="is not a schedule"):
            check_schedule(Schedule(cron=text), "schedule")
