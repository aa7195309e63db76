"""A worker with many tasks begins and ends a few at a time."""

from __future__ import annotations

from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from swarmlet.agent.factory import CREATING_AT_ONCE, CREATING_TURN, ContainerFactory
from swarmlet.agent.worker import (
    ENDING_AT_ONCE,
    PARTING_AT_ONCE,
    PARTING_TURN,
    STOPPING_TURN,
    TaskWatcher,
    Worker,
)
from swarmlet.cluster.assignment import Assignment
from swarmlet.model import Desired, TaskId
from swarmlet.network.controller import AppliedVersion
from swarmlet.util.waiting import CROWD_AT_ONCE, FairSemaphore, Notifier
from tests.agent.test_worker_faults import Host, assigned, until
from tests.doubles import do_without_threads

IDS = [TaskId(f"t{number}") for number in range(3 * ENDING_AT_ONCE)]


async def test_networks_are_made_a_few_at_a_time(tmp_path, autojump_clock, monkeypatch) -> None:
    host, inside = Host(tmp_path), []
    host.network.turns = FairSemaphore(2)

    async def attach(sandbox, namespace=None):
        inside.append(sandbox)
        await trio.sleep_forever()

    monkeypatch.setattr(host.network, "attach", attach)
    async with host.daemon(assigned(*IDS)):
        await until(lambda: len(inside) >= 2)
        await trio.sleep(60)
    assert len(inside) == 2


@pytest.mark.parametrize("after", [assigned(*IDS, desired=Desired.SHUTDOWN), Assignment()])
async def test_tasks_that_are_slow_to_stop_delay_the_others_only_a_little(
    tmp_path, autojump_clock, monkeypatch, after
) -> None:
    host, signalled = Host(tmp_path), []

    async def stop(id_, *, grace=None):
        signalled.append(trio.current_time())
        await trio.sleep_forever()

    monkeypatch.setattr(host.runtime, "stop", stop)
    async with host.daemon(assigned(*IDS)) as worker:
        await until(lambda: len(host.runtime.starts) == len(IDS))
        worker.assign(after)
        await until(lambda: len(signalled) == len(IDS))
    turns = [round((at - signalled[0]) / STOPPING_TURN) for at in signalled]
    assert turns == sorted([0, 1, 2] * ENDING_AT_ONCE)


async def test_one_pass_of_the_network_takes_only_a_few_sandboxes_away(
    tmp_path, autojump_clock, monkeypatch
) -> None:
    host, passes = Host(tmp_path), Notifier()
    ids = [TaskId(f"t{number}") for number in range(2 * PARTING_AT_ONCE + 1)]
    monkeypatch.setattr(host.network, "wait_attached", lambda _: passes.wait())

    async def gone(after: float) -> int:
        await trio.sleep(after)
        ended = {id_ for id_ in ids if host.told[id_][-1].state.is_terminal}
        assert ended == set(ids) - host.network.attached
        return len(ended)

    async with host.daemon(assigned(*ids)) as worker:
        await until(lambda: len(host.runtime.starts) == len(ids))
        worker.assign(assigned(*ids, desired=Desired.SHUTDOWN))
        assert await gone(after=1) == PARTING_AT_ONCE
        passes.ring()
        assert await gone(after=1) == 2 * PARTING_AT_ONCE
        assert await gone(after=PARTING_TURN) == len(ids), "though the network hangs"


async def test_a_node_that_leaves_waits_while_one_task_after_the_other_ends(
    tmp_path, autojump_clock, monkeypatch
) -> None:
    host, pauses = Host(tmp_path), iter(range(5, 1000, 5))
    remove = host.runtime.remove

    async def remove_slowly(id_, *, force):
        await trio.sleep(next(pauses))
        await remove(id_, force=force)

    monkeypatch.setattr(host.runtime, "remove", remove_slowly)
    do_without_threads(monkeypatch)
    async with host.daemon(assigned(*IDS)) as worker:
        await until(lambda: len(host.runtime.starts) == len(IDS))
        await worker.stop_all()
        assert not worker.tasks


async def test_a_task_that_is_gone_costs_no_look_at_all_others(
    tmp_path, autojump_clock, monkeypatch
) -> None:
    host, looks = Host(tmp_path), []
    async with host.daemon(assigned(*IDS)) as worker:
        await until(lambda: len(host.runtime.starts) == len(IDS))
        worker.assign(assigned(IDS[0]))
        monkeypatch.setattr(Worker, "assign", lambda *_: looks.append(1))
        await until(lambda: len(worker.tasks) == 1)
    assert not looks


def changed(assignment: Assignment, **fields) -> Assignment:
    records = {key: replace(task, **fields) for key, task in assignment.records.items()}
    return replace(assignment, records=records)


async def test_a_change_of_all_tasks_wakes_a_few_in_each_round_and_a_label_none(
    tmp_path, autojump_clock, monkeypatch
) -> None:
    host, rounds, watched = Host(tmp_path), 0, []
    ids = [TaskId(f"t{number}") for number in range(5 * CROWD_AT_ONCE)]
    watch = TaskWatcher.run

    async def note(*arguments):
        watched.append(rounds)
        return await watch(*arguments)

    async with host.daemon(assigned(*ids)) as worker:
        await until(lambda: len(host.runtime.starts) == len(ids))
        await trio.sleep(60)
        monkeypatch.setattr(TaskWatcher, "run", note)
        worker.assign(changed(assigned(*ids), service_labels={"shift": "night"}))
        await trio.sleep(60)
        assert not watched
        assert all(entry.task and entry.task.service_labels for entry in worker.tasks.values())
        worker.assign(changed(assigned(*ids), spec_version=7))
        while len(watched) < len(ids):
            rounds += 1
            await trio.lowlevel.checkpoint()
    # The test's own count may be taken before or after them in a round.
    assert max(map(watched.count, watched)) <= 2 * CROWD_AT_ONCE


def test_an_index_is_applied_when_the_last_sandbox_has_it_though_changes_keep_coming() -> None:
    following, applied = AppliedVersion(), []
    for index, behind in enumerate(["", "bc", "ca", "ab", "bc", "ca", ""], 1):
        following.note(index, frozenset(behind))
        applied.append(following.applied)
    assert applied == [1, 1, 1, 2, 2, 4, 7]


async def test_containers_are_made_a_few_at_a_time_and_none_waits_for_one_that_hangs(
    tmp_path, autojump_clock, monkeypatch
) -> None:
    host, begun = Host(tmp_path), []
    ids = [TaskId(f"t{number}") for number in range(3 * CREATING_AT_ONCE)]

    async def make(*_):
        begun.append(trio.current_time())
        await trio.sleep_forever()

    monkeypatch.setattr(ContainerFactory, "make", make)
    # Its thread would let the clock jump.
    monkeypatch.setattr(
        ContainerFactory, "host_of", AsyncMock(return_value=Mock(users_refused="none"))
    )
    async with host.daemon(assigned(*ids)):
        await until(lambda: len(begun) == len(ids))
    turns = [round((at - begun[0]) / CREATING_TURN) for at in begun]
    assert turns == sorted([0, 1, 2] * CREATING_AT_ONCE)
