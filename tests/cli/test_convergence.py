"""Convergence: when a create or update is over, and when it is hopeless."""

from __future__ import annotations

from typing import Any

import pytest

from swarmlet.model.specs import BACKOFF_LIMIT
from swarmlet.stack.convergence import (
    BARS_MAX,
    FAILURES_MAX,
    Convergence,
    Look,
    awaited_nodes,
    count_failures,
    waiting_places,
)

NODES = [
    {
        "ID": f"n{n}",
        "Spec": {"Availability": "active"},
        "Status": {"State": "ready"},
        "Description": {"Hostname": f"h{n}"},
    }
    for n in (1, 2, 3)
]


def service(replicas: int | None = 2, **changes: Any) -> dict[str, Any]:
    mode: dict[str, Any] = {"Global": {}} if replicas is None else {}
    mode = mode or {"Replicated": {"Replicas": replicas}}
    policy = changes.pop("policy", {"Condition": "any", "MaxAttempts": 0})
    monitor = int(changes.pop("monitor", 5.0) * 1e9)
    spec = {
        "Name": "web",
        "Mode": mode,
        "UpdateConfig": {"Monitor": monitor},
        "TaskTemplate": {"RestartPolicy": policy},
    }
    return {"ID": "s", "Spec": spec, **changes}


def task(
    slot: int, state: str = "running", *, id_: str = "", desired: str = "", error: str = ""
) -> dict[str, Any]:
    ended = state in ("complete", "shutdown", "failed", "rejected")
    status = {"State": state, "Message": "", **({"Err": error} if error else {})}
    return {
        "ID": id_ or f"t{slot}",
        "Slot": slot,
        "NodeID": f"n{slot}",
        "DesiredState": desired or ("shutdown" if ended else "running"),
        "Status": status,
        "CreatedAt": id_ or f"t{slot}",
    }


def texts(look: Look) -> list[str]:
    return [str(line) for line in look.lines]


def test_service_has_converged_when_all_ran_for_the_monitors_time() -> None:
    core = Convergence("web")
    look = core.step(service(), [task(1), task(2, "preparing")], NODES, 0.0)
    assert texts(look)[0] == "overall progress: 1 out of 2 tasks"
    assert not look.done
    look = core.step(service(), [task(1), task(2)], NODES, 1.0)
    assert texts(look)[-1] == "verify: Waiting 5 seconds to verify that tasks are stable..."
    look = core.step(service(), [task(1), task(2)], NODES, 5.9)
    assert (texts(look)[-1], look.done) == (
        "verify: Waiting 1 second to verify that tasks are stable...",
        False,
    )
    look = core.step(service(), [task(1), task(2)], NODES, 6.0)
    assert (texts(look)[-1], look.done, look.error) == (
        "verify: Service web converged",
        True,
        "",
    )


def test_failure_while_watching_starts_the_watch_again() -> None:
    core = Convergence("web")
    both = [task(1), task(2)]
    core.step(service(), both, NODES, 0.0)
    look = core.step(service(), [task(1), task(2, "failed")], NODES, 3.0)
    assert texts(look)[-1] == "verify: Detected task failure"
    assert not core.step(service(), both, NODES, 4.0).done
    assert not core.step(service(), both, NODES, 8.9).done
    assert core.step(service(), both, NODES, 9.0).done


def test_no_replicas_converge_at_once() -> None:
    core = Convergence("web")
    assert not core.step(service(0), [], NODES, 0.0).done
    assert core.step(service(0), [], NODES, 5.0).done
    look = Convergence("web").step(service(0), [task(1, "failed", error="exit 3")], NODES, 0.0)
    assert not [text for text in texts(look) if "1/0" in text]


def test_task_on_a_lost_node_does_not_count() -> None:
    nodes = [{**NODES[0]}, {**NODES[1], "Status": {"State": "down"}}]
    look = Convergence("web").step(service(), [task(1), task(2)], nodes, 0.0)
    assert texts(look)[0] == "overall progress: 1 out of 2 tasks"


def test_old_task_of_a_slot_gives_way_to_the_one_that_is_wanted() -> None:
    old = task(1, "running", id_="a", desired="shutdown")
    new = task(1, "starting", id_="b")
    look = Convergence("web").step(service(1), [old, new], NODES, 0.0)
    assert texts(look)[0] == "overall progress: 0 out of 1 tasks"
    assert "1/1: starting" in texts(look)[1]


def test_global_service_waits_for_its_first_tasks() -> None:
    core = Convergence("web")
    assert texts(core.step(service(None), [], NODES, 0.0)) == [
        "overall progress: waiting for new tasks"
    ]
    assert not core.step(service(None), [], NODES, 99.0).done
    tasks = [{**task(n), "Slot": 0} for n in (1, 2, 3)]
    look = core.step(service(None), tasks, NODES, 100.0)
    assert texts(look)[0] == "overall progress: 3 out of 3 tasks"
    assert texts(look)[1].startswith("h1: running")


def test_pending_task_shows_why_and_is_waited_for() -> None:
    core = Convergence("web")
    pending = {**task(1, "pending", error="no suitable node (3 nodes down)"), "NodeID": ""}
    for now in (0.0, 1000.0):
        look = core.step(service(1), [pending], NODES, now)
        assert texts(look)[1] == "1/1: no suitable node (3 nodes down)"
        assert not look.error


def test_task_that_fetches_its_image_says_how_far_it_is() -> None:
    fetching = task(1, "preparing")
    fetching["Status"]["Message"] = "fetching the image: 45% of 120 MB"
    look = Convergence("web").step(service(1), [fetching], NODES, 0.0)
    assert "1/1: preparing fetching the image: 45% of 120 MB" in texts(look)


def test_slot_that_fails_again_and_again_is_given_up_with_the_reason() -> None:
    core = Convergence("web")
    failed = [
        task(1, "failed", id_=f"t{n}", error="exit code 127: no\x1b such\nfile")
        for n in range(FAILURES_MAX)
    ]
    waiting = task(1, "ready", id_="t9")
    look = core.step(service(1), [*failed[:-1], waiting], NODES, 0.0)
    assert not look.error
    look = core.step(service(1), [*failed, waiting], NODES, 1.0)
    assert look.error.startswith(
        "web.1 failed 3 times: exit code 127: no such file. The swarm keeps trying"
    )
    assert "swarmlet service logs web" in look.error
    # A task that runs in the slot is hope, whatever came before.
    assert not Convergence("web").step(service(1), [*failed, task(1)], NODES, 0.0).error


@pytest.mark.parametrize(
    ("policy", "failures", "gives_up"),
    [
        ({"Condition": "none"}, 1, True),
        ({"Condition": "on-failure", "MaxAttempts": 1}, 1, False),
        ({"Condition": "on-failure", "MaxAttempts": 1}, 2, True),
        ({"Condition": "any"}, 2, False),
    ],
)
def test_restart_policy_that_is_used_up_ends_the_wait(
    policy: dict[str, Any], failures: int, gives_up: bool
) -> None:
    failed = [task(1, "failed", id_=f"t{n}", error="exit code 1") for n in range(failures)]
    look = Convergence("web").step(service(1, policy=policy), failed, NODES, 0.0)
    assert bool(look.error) is gives_up
    if gives_up:
        assert "Its restart policy does not start it again" in look.error


def test_task_that_its_node_starts_again_and_again_never_counts_as_stable() -> None:
    """Between two looks it always runs: only the count of its attempts tells."""

    def attempt(number: int) -> dict[str, Any]:
        looks = task(1)
        looks["Status"] |= {"Attempt": number, "Err": "task: non-zero exit (3)"}
        return looks

    core = Convergence("web")
    assert not core.step(service(1), [attempt(0)], NODES, 0.0).done
    look = core.step(service(1), [attempt(1)], NODES, 4.0)
    assert texts(look)[-1] == "verify: Detected task failure"
    core.step(service(1), [attempt(1)], NODES, 5.0)
    assert not core.step(service(1), [attempt(2)], NODES, 9.0).done
    core.step(service(1), [attempt(2)], NODES, 9.1)
    look = core.step(service(1), [attempt(3)], NODES, 11.0)
    said = "web.1 failed 3 times: task: non-zero exit (3). The swarm keeps trying"
    assert look.error.startswith(said)
    # Attempts of before the change are forgiven, and one that settles down has converged.
    core = Convergence("web", old_failures=count_failures([attempt(3)]))
    core.step(service(1), [attempt(3)], NODES, 0.0)
    assert core.step(service(1), [attempt(3)], NODES, 5.0).done


def test_the_seconds_until_the_next_start_are_no_news() -> None:
    def waits(seconds: int) -> list[str]:
        row = task(1, "ready", error=f"restarts in {seconds} seconds, after exit code 3")
        row["Status"]["Message"] = "ended: exit code 3"
        return texts(Convergence("web").step(service(1), [row], NODES, 0.0))

    assert waits(5) == waits(4)
    assert "1/1: ended: exit code 3" in waits(5)


def test_surplus_tasks_are_told_apart() -> None:
    look = Convergence("web").step(service(1), [task(1), task(2), task(3)], NODES, 0.0)
    assert texts(look)[0] == "overall progress: 3 tasks run, 1 are wanted"


def test_failures_of_before_are_forgiven() -> None:
    failed = [task(1, "failed", id_=f"t{n}") for n in range(FAILURES_MAX)]
    core = Convergence("web", old_failures=count_failures(failed))
    assert not core.step(service(1), failed, NODES, 0.0).error


def test_task_that_ended_well_and_is_not_started_again_is_done() -> None:
    for condition, done in (("none", True), ("on-failure", True), ("any", False)):
        core = Convergence("web")
        policy = {"Condition": condition}
        complete = task(1, "complete")
        core.step(service(1, policy=policy), [complete], NODES, 0.0)
        assert core.step(service(1, policy=policy), [complete], NODES, 9.0).done is done


def test_paused_and_rolled_back_updates_are_failures() -> None:
    def status(state: str) -> dict[str, Any]:
        return {"UpdateStatus": {"State": state, "Message": "task t1 failed"}}

    look = Convergence("web").step(service(**status("paused")), [], NODES, 0.0)
    assert look.error == "the update of web paused: task t1 failed"
    look = Convergence("web").step(service(**status("rollback_paused")), [], NODES, 0.0)
    assert look.error == "the rollback of web paused: task t1 failed"
    both = [task(1), task(2)]
    core = Convergence("web")
    look = core.step(service(**status("rollback_started")), both, NODES, 0.0)
    assert texts(look)[0] == "overall progress: rolling back update: 2 out of 2 tasks"
    assert not core.step(service(**status("rollback_started")), both, NODES, 5.0).done
    look = core.step(service(**status("rollback_completed")), both, NODES, 5.0)
    assert (look.done, look.error) == (True, "web was rolled back: task t1 failed")
    core = Convergence("web", wants_rollback=True)
    core.step(service(**status("rollback_started")), both, NODES, 0.0)
    look = core.step(service(**status("rollback_completed")), both, NODES, 5.0)
    assert (look.done, look.error) == (True, "")


def test_many_tasks_have_no_bars() -> None:
    count = BARS_MAX + 1
    tasks = [{**task(1), "Slot": n, "ID": str(n)} for n in range(1, count + 1)]
    look = Convergence("web").step(service(count), tasks, NODES, 0.0)
    assert len(look.lines) == 2


def test_a_pinned_task_on_a_node_that_is_away_is_named_and_not_waited_for() -> None:
    pinned = service()
    pinned["Spec"]["Swarmlet"] = {"Offline": "pin"}
    states = zip(NODES, ("active", "pause", "active"), strict=True)
    nodes = [{**node, "Spec": {"Availability": state}} for node, state in states]
    assert not awaited_nodes(service(), nodes)
    waiting = waiting_places([task(1), task(2)], awaited_nodes(pinned, nodes))
    core = Convergence("web")
    assert "later: web.2: when" in texts(core.step(pinned, [task(1)], nodes, 0.0, waiting))[-2]
    assert core.step(pinned, [task(1)], nodes, 6.0, waiting).done


def last_look(
    row: dict[str, Any], tasks: list[dict[str, Any]], nodes: Any = NODES, **more: Any
) -> Look:
    """What is said when nothing has changed for long."""
    core = Convergence("web", wants_rollback=more.pop("wants_rollback", False))
    core.step(row, tasks, nodes, 0.0, **more)
    return core.step(row, tasks, nodes, 1000.0, **more)


def on_nodes(*states: str) -> list[dict[str, Any]]:
    return [{**task(n, state), "Slot": 0} for n, state in enumerate(states, 1)]


@pytest.mark.parametrize("replicas", [None, 2])
@pytest.mark.parametrize("state", ["updating", "completed"])
def test_an_update_is_over_when_the_leader_says_so(replicas: int | None, state: str) -> None:
    """A new leader watches the last tasks anew, and may still go back."""
    tasks = [task(1), task(2)] if replicas else on_nodes("running", "running")
    look = last_look(service(replicas, UpdateStatus={"State": state}), tasks)
    assert look.done is (state == "completed")


@pytest.mark.parametrize("state", ["updating", "rollback_started"])
def test_what_cannot_end_until_a_node_is_back_is_not_waited_for(state: str) -> None:
    row = service(1, UpdateStatus={"State": state, "Message": "task t1 failed"})
    is_rollback = state == "rollback_started"
    look = last_look(row, [], waiting={"1"}, wants_rollback=is_rollback)
    assert (look.done, look.error) == (True, "")
    assert bool(last_look(row, [], waiting={"1"}).error) is is_rollback


def test_a_global_service_does_not_wait_for_a_node_that_it_was_taken_off() -> None:
    """By a drain or a label. The task that was stopped there stays in the list."""
    tasks = on_nodes("running", "shutdown")
    look = last_look(service(None), tasks)
    assert (texts(look)[0], look.done) == ("overall progress: 1 out of 1 tasks", True)
    row = service(None, UpdateStatus={"State": "completed"})
    row["Spec"]["UpdateConfig"] |= {"Order": "start-first", "FailureAction": "continue"}
    assert "web.n2 was not updated" in last_look(row, tasks).error


@pytest.mark.parametrize("availability", ["active", "drain"])
def test_a_global_job_does_not_wait_for_a_drained_node(availability: str) -> None:
    job = service()
    job["Spec"]["Mode"] = {"GlobalJob": {}}
    nodes = [{**node, "Spec": {"Availability": availability}} for node in NODES]
    look = last_look(job, on_nodes("complete", "shutdown"), nodes)
    assert look.done is (availability == "drain")


@pytest.mark.parametrize("state", ["preparing", "failed"])
def test_the_turn_of_the_next_node_is_no_failure(state: str) -> None:
    row, core = service(None, UpdateStatus={"State": "updating"}), Convergence("web")
    core.step(row, on_nodes("running"), NODES, 0.0)
    look = core.step(row, on_nodes("running", state), NODES, 6.0)
    assert ("verify: Detected task failure" in texts(look)) is (state == "failed")


@pytest.mark.parametrize("nodes", [[], [{**NODES[0], "Status": {"State": "down"}}]])
@pytest.mark.parametrize("mode", ["Replicated", "Global", "ReplicatedJob", "GlobalJob"])
def test_what_has_ended_well_stays_done_without_its_node(mode: str, nodes: Any) -> None:
    row = service(policy={"Condition": "none"})
    row["Spec"]["Mode"] = {mode: {"Replicas": 1, "TotalCompletions": 1}}
    assert last_look(row, [task(1, "complete")], nodes).done


@pytest.mark.parametrize("desired", [0, 1])
def test_a_global_job_is_given_up_when_no_node_is_to_run_it(desired: int) -> None:
    job = service(ServiceStatus={"DesiredTasks": desired})
    job["Spec"]["Mode"] = {"GlobalJob": {}}
    assert not Convergence("web").step(job, [], NODES, 100.0).error
    assert ("no node can run web" in last_look(job, []).error) is (desired == 0)


@pytest.mark.parametrize("policy", [{"Condition": "none"}, {"Condition": "any", "MaxAttempts": 1}])
def test_a_task_that_was_given_up_before_the_change_is_not_waited_for(policy) -> None:
    dead = task(1, "failed", error="task: non-zero exit (1)")
    core, web = Convergence("web", old_failures=count_failures([dead])), service(policy=policy)
    for now in (0.0, 60.0):
        assert not core.step(web, [dead, task(2, "preparing")], NODES, now).error
    assert not core.step(web, [dead, task(2)], NODES, 61.0).error
    error = core.step(web, [dead, task(2)], NODES, 70.0).error
    assert "web.1 failed: task: non-zero exit (1). Its restart policy does not start" in error


def test_a_rejected_task_that_will_be_tried_again_is_waited_for() -> None:
    rejected = task(1, "rejected", error="tried again in 2 minutes: no such mount")
    core = Convergence("web", old_failures=count_failures([rejected]))
    web = service(1, policy={"Condition": "any", "MaxAttempts": 9})
    assert not any(core.step(web, [rejected], NODES, now).error for now in (0.0, 60.0))


def test_a_job_ends_when_its_slots_together_exceed_the_backoff_limit() -> None:
    job = service()
    job["Spec"] |= {"Mode": {"ReplicatedJob": {"TotalCompletions": 3}}}
    job["Spec"]["Labels"] = {BACKOFF_LIMIT: "1"}
    core = Convergence("web")
    assert not core.step(job, [task(1, "failed"), task(2)], NODES, 0.0).error
    look = core.step(job, [task(1, "failed"), task(2, "failed")], NODES, 1.0)
    assert "does not start it again" in look.error
