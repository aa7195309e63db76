"""What a host keeps of a task's containers that ended, and that nothing of it stays for ever."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
import trio
from trio.testing import MockClock

from swarmlet.agent.exited import recall_failure
from swarmlet.agent.task import LocalTask
from swarmlet.cluster.assignment import Assignment
from swarmlet.cluster.session import ItemKey, Kind, TaskAssignment
from swarmlet.model import ENDS_KEPT, Desired, End, RestartCondition, RestartPolicy, TaskState
from tests.agent.test_worker_faults import VICTIM, Host, assigned, until


async def crash(host: Host, times: int) -> None:
    """The task's container ends, again and again, as soon as it runs."""
    for _ in range(times):
        await until(lambda: any(s.status.running for s in host.runtime.containers.values()))
        for id_, state in list(host.runtime.containers.items()):
            if state.status.running:
                host.runtime.end(id_, code=1)


async def test_the_last_ends_are_told_and_their_logs_kept(
    autojump_clock: MockClock, tmp_path: Path
) -> None:
    host = Host(tmp_path)
    async with host.daemon(assigned(VICTIM)) as worker:
        await crash(host, 2)
        await until(lambda: worker.observations[VICTIM].ready)
        first = worker.observations[VICTIM].ends
        assert [(end.container, end.exit_code) for end in first] == [
            (f"{VICTIM}.0", 1),
            (f"{VICTIM}.1", 1),
        ]
        assert first[0].last_words == "last words"
    async with host.daemon(assigned(VICTIM)) as worker:  # the next one finds them again
        assert worker.observations[VICTIM].ends == first
        worker.assign(Assignment())
        await until(lambda: not worker.observations)
    assert not host.runtime.containers


@pytest.mark.parametrize("code", [0, 1, None])
async def test_only_a_job_that_completed_keeps_its_files_also_with_the_next_daemon(
    autojump_clock: MockClock, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: int | None
) -> None:
    def job(desired: Desired) -> Assignment:
        (task,) = assigned(VICTIM, desired=desired).all(Kind.TASK, TaskAssignment)
        template = replace(task.template, restart=RestartPolicy(condition=RestartCondition.NONE))
        return Assignment(records={ItemKey(Kind.TASK, VICTIM): replace(task, template=template)})

    host, reduce, remove_groups = Host(tmp_path), AsyncMock(), AsyncMock()
    monkeypatch.setattr(host.runtime.table, "remove_groups", remove_groups)
    monkeypatch.setattr(host.runtime, "keep_log", reduce)
    async with host.daemon(job(Desired.RUNNING)) as worker:
        await until(lambda: worker.observations[VICTIM].ready)
        if code is not None:
            host.runtime.end(f"{VICTIM}.0", code=code)
            await until(lambda: worker.observations[VICTIM].state.is_terminal)
    async with host.daemon(job(Desired.SHUTDOWN)) as worker:  # as every task that is over
        await until(lambda: worker.observations[VICTIM].state.is_terminal)
        worker.assign(Assignment())
        await until(lambda: not worker.observations)
    assert reduce.called == (code != 0)
    assert remove_groups.called == (code == 0)


async def test_no_more_is_kept_however_often_a_task_crashes(
    autojump_clock: MockClock, tmp_path: Path
) -> None:
    host = Host(tmp_path)
    host.is_connected = False  # nobody takes the task back
    async with host.daemon(assigned(VICTIM)) as worker:
        await crash(host, 3 * ENDS_KEPT)
        await until(lambda: worker.observations[VICTIM].ready)
        assert len(worker.observations[VICTIM].ends) == ENDS_KEPT
        assert len(host.runtime.containers) == ENDS_KEPT + 1


async def test_a_task_that_is_stopped_after_it_failed_is_known_by_its_failure(
    autojump_clock: MockClock, tmp_path: Path
) -> None:
    """An update that went wrong is rolled back: what its tasks said is why."""
    host = Host(tmp_path)
    async with host.daemon(assigned(VICTIM)) as worker:
        await crash(host, 1)
        await until(lambda: worker.observations[VICTIM].ready)
        worker.assign(assigned(VICTIM, desired=Desired.SHUTDOWN))
        await until(lambda: worker.observations[VICTIM].state.is_terminal)
        seen = worker.observations[VICTIM]
    assert (seen.state, seen.error) == (TaskState.SHUTDOWN, "task: non-zero exit (1)")
    assert seen.log_tail == ("last words",)


@pytest.mark.parametrize(("code", "by_hand"), [(None, False), (137, True)])
def test_a_power_cut_or_a_kill_is_not_recalled_at_a_clean_stop(
    code: int | None, by_hand: bool
) -> None:
    end = End(attempt=0, at=time.time(), container="c", exit_code=code, error="x", by_hand=by_hand)
    entry = LocalTask(VICTIM, None, ends=(end,), exit_code=0)
    recall_failure(entry)
    assert (entry.error, entry.exit_code) == ("", 0)


async def test_what_a_program_wrote_is_quoted_without_its_colours(
    autojump_clock: MockClock, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    written = b"\x1b[38;5;214mno\adatabase\r\n\x1b[0m\n"

    async def log_pieces(id_: str, *, tail: int) -> AsyncIterator[object]:
        yield [("stdout", "", written.splitlines(keepends=True))]

    host = Host(tmp_path)
    monkeypatch.setattr(host.runtime, "log_pieces", log_pieces)
    async with host.daemon(assigned(VICTIM)) as worker:
        await crash(host, 1)
        await until(lambda: bool(worker.observations[VICTIM].ends))
        assert worker.observations[VICTIM].ends[0].last_words == "no database"


async def test_how_long_a_task_was_ready_is_told_by_a_daemon_that_saw_it_all(
    autojump_clock: MockClock, tmp_path: Path
) -> None:
    host = Host(tmp_path)
    async with host.daemon(assigned(VICTIM)) as worker:
        await until(lambda: worker.observations[VICTIM].ready)
        await trio.sleep(100)
        assert worker.observations[VICTIM].held == 0
        assert worker.observations[VICTIM].ready_at == pytest.approx(
            trio.current_time() - 100, abs=2
        )
        await crash(host, 2)
        await until(lambda: worker.observations[VICTIM].attempt == 2)
        assert worker.observations[VICTIM].held == pytest.approx(100, abs=2)
    async with host.daemon(assigned(VICTIM)) as worker:
        assert worker.observations[VICTIM].held is None


@pytest.mark.parametrize("condition", [RestartCondition.NONE, RestartCondition.ANY])
async def test_what_a_user_removes_stays_while_the_next_daemon_would_run_it_again(
    autojump_clock: MockClock, host: Host, condition: RestartCondition
) -> None:
    (task,) = assigned(VICTIM).all(Kind.TASK, TaskAssignment)
    template = replace(task.template, restart=RestartPolicy(condition=condition, delay=50))
    records = {ItemKey(Kind.TASK, VICTIM): replace(task, template=template)}
    first = f"{VICTIM}.0"
    async with host.daemon(Assignment(records=records)) as worker:
        await until(lambda: worker.observations[VICTIM].ready)
        worker._executor.records.expect(first, is_removed=True)
        host.runtime.end(first, code=137)
        await trio.sleep(20)
        assert list(host.runtime.containers) == [first]
        if condition is RestartCondition.NONE:
            worker.assign(assigned(VICTIM, desired=Desired.SHUTDOWN))
        await until(lambda: first not in host.runtime.containers)
