"""Events of the containers of tasks."""

from __future__ import annotations

import math
from pathlib import Path

import pytest
import trio
import trio.testing

from swarmlet.daemon.events import CHECKS_WAITING_MAX, PAST_CHARACTERS_MAX, EventBus, TaskEvents
from swarmlet.engine.health.checker import OF_CHECK
from swarmlet.engine.records import event_attributes
from swarmlet.runtime.spec import ContainerSpec, Process, Root
from swarmlet.runtime.state import ContainerState, Status
from swarmlet.runtime.supervisor import Supervisor
from swarmlet.runtime.table import Record
from swarmlet.util.boundary import Boundary


async def test_what_an_earlier_daemon_left_is_no_news(
    tmp_path: Path, nursery: trio.Nursery
) -> None:
    supervisor = Supervisor(run_dir=tmp_path, state_dir=tmp_path, cgroup_parent="none")
    table, boundary = supervisor.table, Boundary(tmp_path)
    spec = ContainerSpec(process=Process(args=("true",)), root=Root(layers=("/nowhere",)))
    for id_, status in (("runs", Status.RUNNING), ("ended", Status.EXITED)):
        table.records[id_] = Record(ContainerState(id=id_, spec=spec, status=status, created_at=0))
    bus = EventBus(boundary)
    nursery.start_soon(TaskEvents(bus, supervisor, lambda _: {}, boundary).run)
    await trio.testing.wait_all_tasks_blocked()
    table.change(table.records["runs"], status=Status.EXITED)
    await trio.testing.wait_all_tasks_blocked()
    assert [(event.id, event.action) for event in bus.past(0, math.inf)] == [("runs", "die")]

    # One that is over before anybody looks has had a whole life all the same.
    table.add(ContainerState(id="quick", spec=spec, status=Status.CREATED, created_at=0))
    await table._hear(
        {"id": "quick", "exec": "", "wait_status": 0, "started_at": 1, "exited_at": 3}
    )
    await trio.testing.wait_all_tasks_blocked()
    _, *told = bus.past(0, math.inf)
    assert [event.action for event in told] == ["create", "start", "die"]
    assert [event.attributes.get("execDuration") for event in told] == [None, None, "2"]


async def test_health_checks_leave_room_for_other_events(tmp_path: Path) -> None:
    bus = EventBus(Boundary(tmp_path))
    async with bus.subscribe() as stream:
        for _ in range(2 * CHECKS_WAITING_MAX):
            bus.tell("container", "exec_die", "c", {OF_CHECK: "true"})
        bus.tell("container", "die", "c", {})
        assert stream.statistics().current_buffer_used == CHECKS_WAITING_MAX + 1


async def test_a_long_command_is_told_whole_and_remembered_in_part(tmp_path: Path) -> None:
    bus, action = EventBus(Boundary(tmp_path)), "exec_create: echo " + "x" * 100_000
    async with bus.subscribe() as stream:
        bus.tell("container", action, "c", {})
        assert stream.receive_nowait().action == action
    assert [event.action for event in bus.past(0, math.inf)] == [action[:PAST_CHARACTERS_MAX]]


@pytest.mark.parametrize("count", [1, 500])
async def test_large_labels_bound_what_waits_and_what_is_remembered(count: int) -> None:
    bus = EventBus()
    async with bus.subscribe() as stalled, bus.subscribe() as reading:
        for number in range(60):
            labels = {str(key): "x" * (400_000 // count) for key in range(count)}
            bus.tell("container", "create", str(number), event_attributes(labels, {}))
            assert reading.receive_nowait().id == str(number)
        assert bus.listeners == 1
        assert 25 < len([event async for event in stalled]) < 35
    past = bus.past(0, math.inf)
    assert 5 < len(past) < 15
    assert past[-1].id == "59"


async def test_labels_that_events_share_count_once() -> None:
    bus, of_service = EventBus(), "x" * 400_000
    of_container = {str(key): "x" * 800 for key in range(500)}
    async with bus.subscribe():
        for _ in range(60):
            bus.tell("container", "die", "task", {"label": of_service})
            bus.tell("container", "die", "c", event_attributes(of_container, {}))
        assert bus.listeners == 1
    assert len(bus.past(0, math.inf)) == 120


async def test_small_events_count_too_but_those_of_a_thousand_removals_fit() -> None:
    bus = EventBus()
    async with bus.subscribe():
        for listeners in (1, 0):
            for number in range(5000):
                labels = {"note": f"{number:700}"}
                bus.tell("container", "die", "c", event_attributes(labels, {"name": "web"}))
            assert bus.listeners == listeners
