"""The volumes of a task stay while it is meant to run, also between two of its containers."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
from trio.testing import MockClock, wait_all_tasks_blocked

from swarmlet.agent import taskvolumes
from swarmlet.cluster.assignment import Assignment
from swarmlet.cluster.session import ItemKey, Kind, TaskAssignment
from swarmlet.model import Desired, Mount, MountType
from tests.agent.test_worker_faults import VICTIM, Host, assigned, until


def with_volumes(desired: Desired) -> Assignment:
    (task,) = assigned(VICTIM, desired=desired).all(Kind.TASK, TaskAssignment)
    mounts = (
        Mount(type=MountType.VOLUME, target="/data", source="data-{{.Task.Slot}}"),
        Mount(type=MountType.VOLUME, target="/own"),
    )
    container = replace(task.template.container, mounts=mounts, userns="host")
    task = replace(task, template=replace(task.template, container=container))
    return Assignment(records={ItemKey(Kind.TASK, VICTIM): task})


@pytest.mark.parametrize("after", [with_volumes(Desired.SHUTDOWN), Assignment()])
async def test_a_task_that_waits_for_its_restart_keeps_its_volumes(
    autojump_clock: MockClock, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, after: Assignment
) -> None:
    monkeypatch.setattr(taskvolumes, "prepare_task_mounts", AsyncMock())
    host = Host(tmp_path)
    async with host.daemon(with_volumes(Desired.RUNNING)) as worker:
        await until(lambda: bool(host.runtime.starts))
        host.runtime.end("victim.0", code=1)
        await wait_all_tasks_blocked()
        assert worker.observations[VICTIM].restarts_at
        assert host.volumes.claims == {VICTIM: {"data-1", "victim-1"}}
        worker.assign(after)
        await wait_all_tasks_blocked()
        assert not host.volumes.claims
