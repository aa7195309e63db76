"""What is shown of a task beside its last report: its earlier ends, its next start, its node."""

from __future__ import annotations

import dataclasses
from typing import Any

import pytest

from swarmlet.api.cluster.taskhistory import rows_of
from swarmlet.api.cluster.tasks import as_awaited
from swarmlet.cluster.state import Draft
from swarmlet.http.exchange import Peer
from swarmlet.model import (
    Desired,
    End,
    NodeId,
    NodeState,
    Object,
    OfflinePolicy,
    Outcome,
    Role,
    TaskId,
    TaskState,
)
from swarmlet.model.identifiers import row_id
from swarmlet.stack.convergence import count_failures
from tests.api.fake import H1, NOW
from tests.api.serving import Api
from tests.api.test_services import create


def ends(task: str, count: int, *, code: int | None = 1, error: str = "") -> tuple[End, ...]:
    """*count* ends, five seconds one after the other, the last of them now."""
    return tuple(
        End(
            attempt=number,
            at=NOW - 5 * (count - 1 - number),
            container=f"{task}.{number}",
            exit_code=code,
            error=error or f"task: non-zero exit ({code})",
            last_words="no such file",
        )
        for number in range(count)
    )


async def task_of(api: Api, **seen: Any) -> TaskId:
    """A service's one task, which was seen so."""
    await create(api)
    (id_,) = api.fake.cluster.observations
    see(api, id_, **seen)
    return id_


def see(api: Api, id_: TaskId, **seen: Any) -> None:
    observations = api.fake.cluster.observations
    observations[id_] = dataclasses.replace(observations[id_], **seen)


def put(api: Api, *changed: Object) -> None:
    draft = Draft(api.fake.cluster.state)
    for row in changed:
        draft.put(row)
    api.fake.cluster.commit(draft)


async def rows(api: Api, filters: str = "{}") -> list[dict[str, Any]]:
    """Newest first, as the clients sort them."""
    found: list[dict[str, Any]] = (await api.call("GET", f"/tasks?filters={filters}")).json
    return sorted(found, key=lambda row: str(row["CreatedAt"]), reverse=True)


@pytest.mark.parametrize(("told", "code"), [(127, 127), (None, 128)])
async def test_a_task_that_never_began_has_no_code_of_success(
    api: Api, told: int | None, code: int
) -> None:
    id_ = await task_of(api, state=TaskState.FAILED, exit_code=told, container="c", pid=0)
    shown = (await api.call("GET", f"/tasks/{id_}")).json
    assert shown["Status"]["ContainerStatus"]["ExitCode"] == code


async def test_each_end_is_a_row_of_its_own(api: Api) -> None:
    id_ = await task_of(api)
    see(api, id_, ends=ends(id_, 2), attempt=2)
    present, *past = await rows(api)
    assert (present["ID"], present["Status"]["State"]) == (id_, "running")
    assert "Err" not in present["Status"]
    assert len({present["ID"], *(row["ID"] for row in past)}) == 3
    for row, number in zip(past, (1, 0), strict=True):
        assert (row["DesiredState"], row["Status"]["State"]) == ("shutdown", "failed")
        assert row["Status"]["Err"] == "task: non-zero exit (1); last log line: no such file"
        status = row["Status"]["ContainerStatus"]
        assert (status["ContainerID"], status["ExitCode"]) == (f"{id_}.{number}", 1)
        assert (await api.call("GET", f"/tasks/{row['ID'][:12]}")).json == row
    assert [row["ID"] for row in await rows(api, '{"desired-state":["running"]}')] == [id_]


async def test_no_more_ends_are_listed_than_the_history_may_have(api: Api) -> None:
    id_ = await task_of(api)
    see(api, id_, ends=ends(id_, 8), attempt=8)
    present, *past = await rows(api)
    assert present["ID"] == id_
    sources = [row["Status"]["ContainerStatus"]["ContainerID"] for row in past]
    assert sources == [f"{id_}.{number}" for number in (7, 6, 5, 4, 3)]
    # By its id an older one is still found.
    assert (await api.call("GET", f"/tasks/{row_id(f'{id_}.0')}")).status == 200


async def test_the_next_start_is_announced_with_the_reason(api: Api) -> None:
    id_ = await task_of(api, ready=False, restarts_at=NOW + 4.2)
    see(api, id_, ends=ends(id_, 1))
    present, _ = await rows(api)
    assert present["Status"]["State"] == "ready"
    assert present["Status"]["Err"] == "restarts in 5 seconds, after exit code 1: no such file"


async def test_a_worker_is_shown_no_line_of_a_log(api: Api) -> None:
    id_ = await task_of(api, ready=False, restarts_at=NOW + 4.2)
    see(api, id_, ends=ends(id_, 1))
    shown = await api.call("GET", "/tasks", peer=Peer(H1, Role.WORKER))
    assert len(shown.json) == 2
    assert b"exit code 1" in shown.text
    assert b"no such file" not in shown.text


async def test_a_crash_loop_is_called_one_until_its_task_holds(api: Api) -> None:
    id_ = await task_of(api, attempt=3, at=NOW - 2)
    see(api, id_, ends=ends(id_, 3))
    error = (await rows(api))[0]["Status"]["Err"]
    assert error.startswith("crash loop: ended 3 times in ")
    assert error.endswith("; the last time with exit code 1: no such file")
    see(api, id_, ends=tuple(dataclasses.replace(end, by_hand=True) for end in ends(id_, 3)))
    now, *past = (row["Status"] for row in await rows(api))
    assert "Err" not in now  # somebody stopped them
    assert {status["Err"] for status in past} == {"task: non-zero exit (1)"}
    see(api, id_, at=NOW - 3600, ends=ends(id_, 3))
    assert "Err" not in (await rows(api))[0]["Status"]


async def test_a_rejected_task_says_when_another_node_or_time_is_tried(api: Api) -> None:
    id_ = await task_of(api)
    task = api.fake.cluster.state.tasks[id_]
    outcome = Outcome(state=TaskState.REJECTED, at=NOW, error="image web: nobody has it")
    rejected = dataclasses.replace(task, outcome=outcome, created_at=NOW - 1, attempt=4)
    put(api, dataclasses.replace(rejected, updated_at=NOW))
    (row,) = await rows(api)
    assert row["Status"]["State"] == "rejected"
    assert row["Status"]["Err"].startswith("tried again in ")
    assert row["Status"]["Err"].endswith(": image web: nobody has it")


async def test_a_reboot_is_no_failure(api: Api) -> None:
    id_ = await task_of(api)
    see(api, id_, ends=ends(id_, 1, code=None, error="its host went down while it ran"))
    _, past = await rows(api)
    assert past["Status"]["State"] == "shutdown"
    assert past["Status"]["Err"].startswith("its host went down while it ran")


@pytest.mark.parametrize("offline", OfflinePolicy)
async def test_a_task_whose_node_is_away_does_not_run(api: Api, offline: OfflinePolicy) -> None:
    await task_of(api)
    cluster = api.fake.cluster
    (service,) = cluster.state.services.values()
    spec = dataclasses.replace(service.spec, offline=offline, replace_after=1e9)
    put(api, dataclasses.replace(service, spec=spec))
    cluster.set_down(H1)
    (row,) = await rows(api)
    if offline is OfflinePolicy.PIN:
        assert row["Status"]["State"] == "pending"
        assert row["Status"]["Err"] == "waits for its node h1, which is down"
    else:
        assert row["Status"]["State"] == "orphaned"
        assert row["Status"]["Err"].startswith("node h1 is down; started elsewhere in ")


async def test_dockers_client_is_not_shown_global_tasks_of_nodes_that_are_down(api):
    await create(api, Mode={"Global": {}})
    counts = []
    for node in list(api.fake.cluster.state.nodes.values()):
        put(api, dataclasses.replace(node, state=NodeState.DOWN))
        view = api.fake.cluster.view
        counts.append(len(list(as_awaited(view, rows_of(view, view.state.tasks.values())))))
    assert counts == [2, 1, 3], "with none it would report success"


async def test_a_task_that_was_moved_says_so(api: Api) -> None:
    id_ = await task_of(api)
    cluster = api.fake.cluster
    old = cluster.state.tasks[id_]
    new = dataclasses.replace(
        old, id=TaskId("new"), node=NodeId("h2"), created_at=old.created_at + 1
    )
    put(api, dataclasses.replace(old, desired=Desired.SHUTDOWN), new)
    cluster.set_down(H1)
    _, moved = await rows(api)
    assert moved["Status"]["State"] == "orphaned"
    assert moved["Status"]["Err"] == "moved off node h1, which is down"


async def test_failures_on_other_nodes_count_as_well(api: Api) -> None:
    id_ = await task_of(api, ready=False, at=NOW)
    cluster = api.fake.cluster
    task = cluster.state.tasks[id_]
    outcome = Outcome(
        state=TaskState.FAILED, at=NOW - 1, error="task: non-zero exit (7)", exit_code=7
    )
    for number in range(3):
        earlier = dataclasses.replace(
            task, id=TaskId(f"old{number}"), outcome=outcome, created_at=NOW - 60 + number
        )
        put(api, earlier)
    error = (await rows(api))[0]["Status"]["Err"]
    assert error == "crash loop: ended 3 times in about a minute; the last time with exit code 7"


@pytest.mark.parametrize(("code", "failures"), [(1, 3), (None, 0)])
async def test_a_command_that_waits_counts_no_power_cuts(
    api: Api, code: int | None, failures: int
) -> None:
    id_ = await task_of(api)
    see(api, id_, attempt=3, ends=ends(id_, 3, code=code))
    assert count_failures(await rows(api)).get(id_, 0) == failures


async def test_a_task_whose_end_is_found_at_a_boot_stays_below_its_successor(api: Api) -> None:
    id_ = await task_of(api)
    see(api, id_, ends=ends(id_, 1, code=None))
    old = dataclasses.replace(api.fake.cluster.state.tasks[id_], created_at=NOW - 60)
    new = dataclasses.replace(old, id=TaskId("successor"), created_at=NOW - 30)
    put(api, dataclasses.replace(old, desired=Desired.SHUTDOWN), new)
    assert [row["ID"] for row in await rows(api)] == [new.id, id_, row_id(f"{id_}.0")]
