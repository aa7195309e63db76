"""A daemon ends in the middle of its work on a task, and the next one goes on."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from swarmlet.agent.assignment import Assignment
from swarmlet.images.errors import ImageError
from swarmlet.model import Companion, ContainerTemplate, Hook, RestartPolicy, TaskState
from tests.agent.test_worker_faults import VICTIM, Host, assigned, until
from tests.doubles import Session, do_without_threads

((KEY, TASK),) = assigned(VICTIM).records.items()
CHECKED, PLAIN = TASK.template.container, ContainerTemplate(image="web:1")
either_container = pytest.mark.parametrize("is_companion", [False, True])


@pytest.fixture
def host(monkeypatch, tmp_path: Path) -> Host:
    def place_of(container: str) -> SimpleNamespace:
        (tmp_path / container).mkdir(exist_ok=True)
        return SimpleNamespace(run=tmp_path / container)

    do_without_threads(monkeypatch)
    made = Host(tmp_path)
    made.runtime.table = SimpleNamespace(place_of=place_of)
    return made


def with_one(container: ContainerTemplate, is_companion: bool = False, **more: Any) -> Assignment:
    if is_companion:
        container, more["companions"] = PLAIN, (Companion(name="side", container=container),)
    template = replace(TASK.template, container=container, **more)
    return Assignment(records={KEY: replace(TASK, template=template)})


async def run_daemon(host: Host, assignment: Assignment, seconds: float = 1) -> None:
    async with host.daemon(assignment):
        await trio.sleep(seconds)


@either_container
async def test_a_start_that_was_cut_off_spares_no_check(autojump_clock, host, is_companion):
    start, given = host.runtime.start, with_one(CHECKED, is_companion)

    async def start_unanswered(container):
        await start(container)
        if ("side" in container) == is_companion:
            await trio.sleep_forever()

    host.runtime.start = start_unanswered
    await run_daemon(host, given)
    async with host.daemon(given) as worker:
        assert not worker.observations[VICTIM].ready
        await until(lambda: worker.observations[VICTIM].ready)
        assert worker.observations[VICTIM].state is TaskState.RUNNING


@either_container
async def test_a_hook_is_run_until_it_has_ended_once(autojump_clock, host, is_companion):
    ends = []

    async def enter(container, process):
        await trio.sleep(5)
        ends.append(process.args)
        return Session()

    host.runtime.enter = enter
    given = with_one(replace(PLAIN, post_start=(Hook(command=("fill",)),)), is_companion)
    for seconds in 1, 6, 6:
        await run_daemon(host, given, seconds)
    assert ends == [("fill",)]


async def test_a_task_is_not_ready_while_a_companion_waits_for_its_image(autojump_clock, host):
    ensure = host.images.ensure

    async def fetch(image, *more, **named):
        await trio.sleep(5 if image == "large" else 0)
        return await ensure(image, *more, **named)

    host.images.ensure = fetch
    given = with_one(ContainerTemplate(image="large"), True)
    await run_daemon(host, given)
    await run_daemon(host, given)
    assert not any(seen.ready for seen in host.told[VICTIM])
    await run_daemon(host, given, 6)
    assert host.told[VICTIM][-1].ready


@pytest.mark.parametrize("is_the_images", [False, True])
async def test_a_task_gets_ready_though_its_image_has_lost_its_name(
    autojump_clock, host, is_the_images
):
    await run_daemon(host, with_one(CHECKED))
    host.images.ensure = AsyncMock(side_effect=ImageError("no such image"))
    host.images.config = Mock(side_effect=ImageError("no such image"))
    await run_daemon(host, with_one(PLAIN if is_the_images else CHECKED), 6)
    seen = host.told[VICTIM][-1]
    assert (seen.ready, seen.state) == (True, TaskState.RUNNING)


async def test_an_end_keeps_its_time(autojump_clock, host):
    given = with_one(PLAIN, restart=RestartPolicy(delay=3600))
    await run_daemon(host, given)
    host.runtime.end(f"{VICTIM}.0", code=1)
    await run_daemon(host, given)
    assert host.told[VICTIM][-1].at == host.runtime.containers[f"{VICTIM}.0"].exit.finished_at


@pytest.mark.parametrize(("seconds_alone", "starts"), [(3, 1), (60, 2)])
async def test_limited_restarts_are_left_to_a_leader_that_comes_soon(
    autojump_clock, host, seconds_alone, starts
):
    given = with_one(PLAIN, restart=RestartPolicy(delay=0, max_attempts=1))
    await run_daemon(host, given)
    host.runtime.end(f"{VICTIM}.0", code=1)
    host.is_connected = False
    async with host.daemon(given):
        await trio.sleep(seconds_alone)
        host.is_connected = True
        await trio.sleep(60)
    assert len(host.runtime.starts) == starts
